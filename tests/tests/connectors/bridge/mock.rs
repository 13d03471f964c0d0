//! A far side whose every packet the test chooses.

use super::publish_in;
use crate::connectors::nodes::until;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::{Ack, ConnAck, Connect, Packet, PacketId, Publish, PublishProperties, SubAck};
use bifro_mqtt::property::Properties;
use bifro_mqtt::reason::Reason;
use bifro_tests::client::AckKind;
use bifro_tests::{Client, Received};
use std::net::{SocketAddr, TcpListener, TcpStream};

pub(super) struct Mock(TcpListener);

/// A connection of the bridge.
pub(super) struct Peer {
    pub(super) client: Client,
    hello: Received,
    /// The PINGREQs that it has answered.
    pub(super) pings: usize,
}

impl Mock {
    pub(super) fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        Self(listener)
    }

    pub(super) fn address(&self) -> SocketAddr {
        self.0.local_addr().unwrap()
    }

    /// The next connection, unread.
    pub(super) fn stream(&self) -> TcpStream {
        let mut accepted = None;
        until("the bridge connects", || {
            accepted = self.0.accept().ok();
            accepted.is_some()
        });
        accepted.unwrap().0
    }

    /// The next connection, whose CONNECT is not answered yet.
    pub(super) fn accept(&self) -> Peer {
        let stream = self.stream();
        stream.set_nodelay(true).unwrap();
        let mut client = Client::over(Box::new(stream), Version::V5);
        let mut peer = Peer { hello: client.recv(), client, pings: 0 };
        peer.client.version = peer.hello().version;
        peer
    }

    /// The next connection, accepted without limits.
    pub(super) fn welcome(&self, has_session: bool) -> Peer {
        let mut peer = self.accept();
        peer.answer(Reason::SUCCESS, has_session, &[]);
        peer
    }
}

impl Peer {
    pub(super) fn hello(&self) -> Connect<'_> {
        let Packet::Connect(connect) = self.hello.packet() else { panic!("not a CONNECT: {:?}", self.hello) };
        connect
    }

    pub(super) fn answer(&mut self, reason: Reason, session_present: bool, properties: &[u8]) {
        let properties = Properties::new(properties);
        self.client.send(&Packet::ConnAck(ConnAck { session_present, reason, properties }));
    }

    /// The next packet, or none if the bridge has closed. A PINGREQ is answered as well.
    pub(super) fn any(&mut self) -> Option<Received> {
        let received = self.client.try_recv()?;
        if received.packet() == Packet::PingReq {
            self.pings += 1;
            self.client.send(&Packet::PingResp);
        }
        Some(received)
    }

    /// The next packet other than PINGREQ, or none if the bridge has closed.
    pub(super) fn try_next(&mut self) -> Option<Received> {
        let began = std::time::Instant::now();
        std::iter::from_fn(|| self.any()).find(|received| {
            assert!(began.elapsed() < 3 * bifro_tests::PATIENCE, "the bridge sends nothing but PINGREQ");
            received.packet() != Packet::PingReq
        })
    }

    pub(super) fn next(&mut self) -> Received {
        self.try_next().expect("the bridge has closed the connection")
    }

    /// Asserts that the bridge sends nothing but PINGREQ until it has sent one more.
    pub(super) fn expect_only_ping(&mut self) {
        assert_eq!(self.any().as_ref().map(Received::packet), Some(Packet::PingReq));
    }

    /// Answers PUBRELs, and returns their identifiers and the next other packet.
    pub(super) fn complete_releases(&mut self) -> (Vec<PacketId>, Received) {
        let mut released = Vec::new();
        loop {
            let received = self.next();
            let Packet::PubRel(ack) = received.packet() else { return (released, received) };
            released.push(ack.packet_id);
            self.client.ack(AckKind::PubComp, ack.packet_id);
        }
    }

    /// Answers a PUBLISH with PUBACK or PUBREC.
    pub(super) fn acknowledge(&mut self, received: &Received, reason: Reason) {
        let publish = publish_in(received);
        let ack = Ack { packet_id: publish.packet_id.unwrap(), reason, properties: Properties::default() };
        self.client.send(&if publish.qos == QoS::ExactlyOnce { Packet::PubRec(ack) } else { Packet::PubAck(ack) });
    }

    /// Answers the next packet, which must be a SUBSCRIBE, and returns it.
    pub(super) fn answer_subscription(&mut self, code: u8) -> Received {
        let received = self.next();
        let Packet::Subscribe(subscribe) = received.packet() else { panic!("not a SUBSCRIBE: {received:?}") };
        let (packet_id, properties) = (subscribe.packet_id, Properties::default());
        self.client.send(&Packet::SubAck(SubAck { packet_id, properties, codes: &[code] }));
        received
    }

    /// Sends a PUBLISH.
    pub(super) fn deliver(&mut self, topic: &str, payload: &[u8], qos: QoS, id: u16, dup: bool) {
        let (packet_id, properties) = (PacketId::new(id), PublishProperties::default());
        self.client.send(&Packet::Publish(Publish { dup, qos, retain: false, topic, packet_id, properties, payload }));
    }

    /// Asserts that the next packet is this acknowledgement.
    #[track_caller]
    pub(super) fn expect_ack(&mut self, kind: AckKind, id: u16) {
        let mut expected = Vec::new();
        bifro_mqtt::codec::encode_ack(kind, PacketId::new(id).unwrap(), &mut expected);
        let received = self.next();
        assert_eq!(received.bytes(), expected, "{received:?}");
    }
}
