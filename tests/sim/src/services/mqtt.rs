//! Encodes and decodes the MQTT packets of a simulated client.

use super::delays::delay_of;
use super::messages::{FILTERS, Login, Mark, TOPICS, ToClient, ToServer};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::{DecodeOptions, decode, encode};
use bifro_mqtt::packet::{
    Ack, Connect, Disconnect, Packet, PacketId, Publish, PublishProperties, Subscribe, SubscribeFilter,
    SubscribeFilters, Unsubscribe, UnsubscribeFilters, Will,
};
use bifro_mqtt::property::Properties;
use bifro_mqtt::reason::Reason;
use std::collections::BTreeMap;

/// The property Session Expiry Interval: never.
const SESSION_NEVER_EXPIRES: [u8; 5] = [0x11, 0xff, 0xff, 0xff, 0xff];
/// The property Session Expiry Interval: at once.
const SESSION_ENDS: [u8; 5] = [0x11, 0, 0, 0, 0];
const RECEIVE_MAXIMUM: u8 = 0x21;
const WILL_DELAY_INTERVAL: u8 = 0x18;
/// Packet identifiers up to this one are for QoS 2, where clients choose them.
const LAST_CHOSEN_ID: u16 = 100;

/// The client library of one connection.
#[derive(Debug)]
pub(super) struct Mqtt {
    version: Version,
    delays: bool,
    last_id: u16,
    /// Unanswered QoS 1 publishes.
    publishes: BTreeMap<PacketId, Mark>,
    /// The filters of unanswered SUBSCRIBE and UNSUBSCRIBE packets.
    filters: BTreeMap<PacketId, usize>,
}

fn id(packet_id: u16) -> PacketId {
    PacketId::new(packet_id).expect("packet identifiers begin with 1")
}

fn ack(packet_id: u16) -> Ack<'static> {
    Ack { packet_id: id(packet_id), reason: Reason::SUCCESS, properties: Properties::default() }
}

fn connect<'a>(login: &'a Login, [properties, of_will, payload]: &'a mut [Vec<u8>; 3]) -> Packet<'a> {
    if login.is_persistent && login.version == Version::V5 {
        properties.extend(SESSION_NEVER_EXPIRES);
    }
    if let Some(most) = login.receive_max {
        properties.push(RECEIVE_MAXIMUM);
        properties.extend(most.to_be_bytes());
    }
    let will = login.will.map(|will| {
        if !will.delay.is_zero() {
            of_will.push(WILL_DELAY_INTERVAL);
            of_will.extend((will.delay.as_secs() as u32).to_be_bytes());
        }
        payload.extend(will.mark.payload());
        let (topic, retain) = (TOPICS[will.mark.topic as usize], will.mark.is_retained());
        Will { topic, payload, qos: will.qos, retain, properties: Properties::new(of_will) }
    });
    Packet::Connect(Connect {
        version: login.version,
        bridge: false,
        clean_start: login.starts_clean || !login.is_persistent,
        keep_alive: 0,
        properties: Properties::new(properties),
        client_id: &login.client_id,
        will,
        username: login.user,
        password: None,
    })
}

fn publish(mark: Mark, packet_id: Option<PacketId>, dup: bool, payload: &mut Vec<u8>) -> Packet<'_> {
    payload.extend(mark.payload());
    Packet::Publish(Publish {
        dup,
        qos: packet_id.map_or(QoS::AtMostOnce, |_| if mark.once { QoS::ExactlyOnce } else { QoS::AtLeastOnce }),
        retain: mark.is_retained(),
        topic: TOPICS[mark.topic as usize],
        packet_id,
        properties: PublishProperties::default(),
        payload,
    })
}

impl Mqtt {
    pub(super) const fn new(&Login { version, delays, .. }: &Login) -> Self {
        Self { version, delays, last_id: LAST_CHOSEN_ID, publishes: BTreeMap::new(), filters: BTreeMap::new() }
    }

    fn next_id(&mut self) -> PacketId {
        self.last_id = self.last_id.checked_add(1).unwrap_or(LAST_CHOSEN_ID + 1);
        id(self.last_id)
    }

    /// Encodes a client's packet. `None` if the client breaks the connection instead.
    pub(super) fn encode(&mut self, request: &ToServer) -> Option<Vec<u8>> {
        let (packet_id, properties, mut scratch) = (self.next_id(), Properties::default(), Vec::new());
        let mut parts = Default::default();
        let topic;
        let mut packet = match *request {
            ToServer::Connect(ref login) => connect(login, &mut parts),
            ToServer::PublishAtMostOnce(mark) => publish(mark, None, false, &mut scratch),
            ToServer::Subscribe(filter) | ToServer::ReadRetained(filter) => {
                self.filters.insert(packet_id, filter);
                let wants_retained = matches!(request, ToServer::ReadRetained(_));
                let (qos, retain_handling) = if wants_retained { (QoS::AtMostOnce, 0) } else { (QoS::ExactlyOnce, 2) };
                let filter = FILTERS[filter];
                let filter =
                    SubscribeFilter { filter, qos, no_local: false, retain_as_published: false, retain_handling };
                let filters = SubscribeFilters::encode([filter], &mut scratch);
                Packet::Subscribe(Subscribe { packet_id, properties, filters })
            }
            ToServer::Unsubscribe(filter) => {
                self.filters.insert(packet_id, filter);
                let filters = UnsubscribeFilters::encode([FILTERS[filter]], &mut scratch);
                Packet::Unsubscribe(Unsubscribe { packet_id, properties, filters })
            }
            ToServer::Publish(mark) => {
                self.publishes.insert(packet_id, mark);
                publish(mark, Some(packet_id), false, &mut scratch)
            }
            ToServer::PublishOnce { mark, packet_id, is_repeated } => {
                publish(mark, Some(id(packet_id)), is_repeated, &mut scratch)
            }
            ToServer::Acknowledge { packet_id, once: false } => Packet::PubAck(ack(packet_id)),
            ToServer::Acknowledge { packet_id, once: true } => Packet::PubRec(ack(packet_id)),
            ToServer::Refuse { packet_id } => {
                Packet::PubAck(Ack { reason: Reason::UNSPECIFIED_ERROR, ..ack(packet_id) })
            }
            ToServer::Release { packet_id } => Packet::PubRel(ack(packet_id)),
            ToServer::Complete { packet_id } => Packet::PubComp(ack(packet_id)),
            ToServer::Disconnect => Packet::Disconnect(Disconnect { reason: Reason::SUCCESS, properties }),
            ToServer::EndSession => {
                Packet::Disconnect(Disconnect { reason: Reason::SUCCESS, properties: Properties::new(&SESSION_ENDS) })
            }
            ToServer::Broken => return None,
        };
        let mut bytes = Vec::new();
        if let (Packet::Publish(publish), true) = (&mut packet, self.delays) {
            topic = format!("$delayed/{}/{}", delay_of(Mark::of(publish.payload)).as_secs(), publish.topic);
            publish.topic = &topic;
        }
        encode(&packet, self.version, &mut bytes);
        Some(bytes)
    }

    /// Takes the first packet off `bytes`. `None` if it only announces the end of the connection.
    pub(super) fn decode(&mut self, bytes: &mut &[u8]) -> Option<ToClient> {
        let options = DecodeOptions { version: Some(self.version), packet_bytes_max: u32::MAX };
        let (packet, length) = decode(bytes, &options).expect("packets are well formed").expect("packets are whole");
        *bytes = &bytes[length..];
        let mut filter = |packet_id| self.filters.remove(&packet_id).expect("a request is answered once");
        Some(match packet {
            Packet::ConnAck(ack) if ack.reason != Reason::SUCCESS => return None,
            Packet::ConnAck(ack) => ToClient::Accepted { present: ack.session_present, filters: None },
            Packet::SubAck(ack) => ToClient::Subscribed(filter(ack.packet_id), !Reason(ack.codes[0]).is_error()),
            Packet::UnsubAck(ack) => ToClient::Unsubscribed(filter(ack.packet_id)),
            Packet::Publish(publish) => {
                let mark = Mark::of(publish.payload);
                assert_eq!(publish.topic, TOPICS[mark.topic as usize]);
                ToClient::Message { mark, packet_id: publish.packet_id.map_or(0, PacketId::get) }
            }
            Packet::PubAck(ack) => {
                let mark = self.publishes.remove(&ack.packet_id).expect("a publish is answered once");
                ToClient::Published(mark, !ack.reason.is_error())
            }
            Packet::PubRec(ack) => ToClient::Received { packet_id: ack.packet_id.get(), taken: !ack.reason.is_error() },
            Packet::PubRel(ack) => ToClient::Released { packet_id: ack.packet_id.get() },
            Packet::PubComp(ack) => ToClient::Completed { packet_id: ack.packet_id.get() },
            Packet::Disconnect(Disconnect { reason, .. }) => {
                assert!(![Reason::PROTOCOL_ERROR, Reason::MALFORMED_PACKET].contains(&reason), "a client is blamed");
                return None;
            }
            other => panic!("a broker does not send {other:?}"),
        })
    }
}
