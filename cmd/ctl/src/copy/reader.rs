//! A subscriber that yields retained messages, and detects when the broker has no more to send.

use super::endpoint::Endpoint;
use crate::CtlError;
use crate::connection::{Connection, success};
use bifro_core::message::QoS;
use bifro_mqtt::packet::{
    Packet, PacketId, Publish, Subscribe, SubscribeFilter, SubscribeFilters, Unsubscribe, UnsubscribeFilters,
};
use bifro_mqtt::property::Properties;
use bifro_mqtt::reason::Reason;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// What [`Reader::next`] found.
pub(super) enum Event<T> {
    Retained(T),
    /// The broker refused the subscription to this filter.
    Refused(String, Reason),
    /// No retained message arrived for the idle time, and none before the response to a PINGREQ sent after that.
    Idle,
}

/// One connection with a clean session.
pub(super) struct Reader {
    pub(super) connection: Connection,
    idle: Duration,
    /// The first filter of each SUBSCRIBE that awaits its SUBACK.
    subscribing: HashMap<PacketId, String>,
    pings_in_flight: usize,
}

impl Reader {
    pub(super) fn open(endpoint: &Endpoint) -> Result<Self, CtlError> {
        let connection = endpoint.connect()?;
        Ok(Self { connection, idle: endpoint.idle, subscribing: HashMap::new(), pings_in_flight: 0 })
    }

    /// Subscribes in one packet. Only a refusal of the first filter is reported.
    pub(super) fn subscribe(&mut self, filters: &[&str], qos: QoS) {
        let (packet_id, mut scratch) = (self.connection.next_packet_id(), Vec::new());
        self.subscribing.insert(packet_id, filters[0].to_owned());
        let filters = filters.iter().map(|filter| SubscribeFilter {
            filter,
            qos,
            no_local: false,
            // Live messages then arrive without RETAIN, as in MQTT 3 [MQTT5-3.3.1-12].
            retain_as_published: false,
            retain_handling: 0,
        });
        let filters = SubscribeFilters::encode(filters, &mut scratch);
        self.connection.queue(&Packet::Subscribe(Subscribe { packet_id, properties: Properties::default(), filters }));
    }

    pub(super) fn unsubscribe(&mut self, filter: &str) {
        let (packet_id, mut scratch) = (self.connection.next_packet_id(), Vec::new());
        let (filters, properties) = (UnsubscribeFilters::encode([filter], &mut scratch), Properties::default());
        self.connection.queue(&Packet::Unsubscribe(Unsubscribe { packet_id, properties, filters }));
    }

    /// Waits for the next event. Live messages are acknowledged and skipped.
    pub(super) fn next<T>(&mut self, extract: impl Fn(&Publish<'_>) -> T) -> Result<Event<T>, CtlError> {
        const DOING: &str = "reading retained messages";
        let (mut since, mut pinged) = (Instant::now(), false);
        loop {
            self.pings_in_flight += usize::from(self.connection.keep_alive()?);
            if pinged && self.pings_in_flight == 0 {
                return Ok(Event::Idle);
            }
            let awaits_response = pinged || !self.subscribing.is_empty();
            let limit = if awaits_response { self.connection.timeout } else { self.idle };
            let Some(left) = limit.checked_sub(since.elapsed()) else {
                if awaits_response {
                    return Err(self.connection.timed_out(DOING));
                }
                // A broker that was merely stalled sends its backlog before the PINGRESP.
                self.connection.queue(&Packet::PingReq);
                self.pings_in_flight += 1;
                (since, pinged) = (Instant::now(), true);
                continue;
            };
            let (mut event, mut reply) = (None, None);
            let wait = left.min(self.connection.idle_time());
            self.connection.receive(DOING, wait, |packet| match packet {
                Packet::Publish(publish) => {
                    let kind = if publish.qos == QoS::ExactlyOnce { Packet::PubRec } else { Packet::PubAck };
                    reply = publish.packet_id.map(success).map(kind);
                    event = (publish.retain && !publish.payload.is_empty()).then(|| Event::Retained(extract(publish)));
                }
                Packet::PubRel(ack) => reply = Some(Packet::PubComp(success(ack.packet_id))),
                Packet::SubAck(ack) => {
                    let refusal = ack.codes.first().map(|code| Reason(*code)).filter(|reason| reason.is_error());
                    let filter = self.subscribing.remove(&ack.packet_id);
                    event = filter.zip(refusal).map(|(filter, reason)| Event::Refused(filter, reason));
                    since = Instant::now();
                }
                Packet::PingResp => self.pings_in_flight = self.pings_in_flight.saturating_sub(1),
                _ => {}
            })?;
            if let Some(reply) = reply {
                self.connection.queue(&reply);
            }
            if let Some(event) = event {
                return Ok(event);
            }
        }
    }
}
