//! Publishes retained messages to the target, within the limits of its CONNACK.

use super::Failures;
use super::endpoint::Endpoint;
use super::fetch::Message;
use crate::CtlError;
use crate::connection::{Connection, success};
use crate::progress::Progress;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::encode;
use bifro_mqtt::packet::{Packet, PacketId, Publish, PublishProperties};
use bifro_mqtt::property::{Properties, PropertyId, PropertyWriter};
use std::collections::HashMap;
use std::time::Instant;

/// Messages after which all responses are awaited. This paces QoS 0, and frees packet identifiers before their reuse.
const BATCH: usize = 1_000;

/// Publishes in flight to an MQTT 3 broker, which cannot announce its limit: mosquitto's default.
const MQTT_3_WINDOW: u16 = 20;

/// Publishes the messages that have not expired, and adds those that the target refuses to `failures`.
pub(super) fn store(
    target: &Endpoint,
    messages: &[&Message],
    failures: &mut Failures,
    progress: &mut Progress<'_>,
) -> Result<(), CtlError> {
    let connection = target.connect()?;
    let (limits, is_v5) = (connection.limits, connection.version == Version::V5);
    if !limits.retain {
        // [MQTT5-3.2.2-14]
        return Err(CtlError::Usage(format!("{target}: the broker retains no messages; enable that first")));
    }
    let lowered = messages.iter().filter(|message| message.qos > limits.qos).count();
    if lowered > 0 {
        progress.note(&format!("warning: messages lowered to the target's maximum QoS: {lowered}"));
    }
    let with_properties = messages.iter().filter(|one| !one.properties.is_empty() || one.expires_at.is_some()).count();
    if !is_v5 && with_properties > 0 {
        progress.note(&format!("warning: messages that lose properties or expiry in MQTT 3.1.1: {with_properties}"));
    }
    let window = usize::from(if is_v5 { limits.receive_maximum } else { MQTT_3_WINDOW });
    let mut writer = Writer { connection, in_flight: HashMap::new(), awaits_ping: false, failures };
    for (message, count) in messages.iter().zip(1..) {
        // [MQTT5-3.3.4-7]
        while writer.in_flight.len() >= window {
            writer.receive()?;
        }
        writer.publish(message)?;
        if count % BATCH == 0 {
            writer.drain()?;
        }
        progress.update(|| format!("writing to {target}: {count} of {}", messages.len()));
    }
    writer.drain()?;
    writer.connection.close()
}

struct Writer<'a> {
    connection: Connection,
    /// Topics by packet identifier.
    in_flight: HashMap<PacketId, &'a str>,
    awaits_ping: bool,
    failures: &'a mut Failures,
}

impl<'a> Writer<'a> {
    fn publish(&mut self, message: &'a Message) -> Result<(), CtlError> {
        let Message { topic, payload, .. } = message;
        let mut properties = message.properties.clone();
        if let Some(at) = message.expires_at {
            let Some(left) = at.checked_duration_since(Instant::now()) else { return Ok(()) };
            let seconds = u32::try_from(left.as_secs() + 1).unwrap_or(u32::MAX);
            PropertyWriter::new(&mut properties).u32(PropertyId::MessageExpiryInterval, seconds);
        }
        let limits = self.connection.limits;
        let qos = message.qos.min(limits.qos); // [MQTT5-3.2.2-11]
        // At other levels the target says for itself whether it minds.
        if message.is_mislabelled && qos == QoS::AtMostOnce && self.connection.version == Version::V5 {
            self.failures.insert(topic.clone(), "its payload is marked as UTF-8, but is not".to_owned());
            return Ok(());
        }
        let packet_id = (qos != QoS::AtMostOnce).then(|| self.connection.next_packet_id());
        let properties = PublishProperties { all: Properties::new(&properties), ..PublishProperties::default() };
        let publish = Publish { dup: false, qos, retain: true, topic, packet_id, properties, payload };
        let mut bytes = Vec::new();
        encode(&Packet::Publish(publish), self.connection.version, &mut bytes);
        if bytes.len() > limits.packet_bytes as usize {
            // [MQTT5-3.2.2-15]
            let reason = format!("its packet has {} bytes, the target accepts {}", bytes.len(), limits.packet_bytes);
            self.failures.insert(topic.clone(), reason);
            return Ok(());
        }
        self.in_flight.extend(packet_id.map(|id| (id, topic.as_str())));
        self.connection.queue_bytes(&bytes)
    }

    /// Waits until the target has read and acknowledged everything sent so far.
    fn drain(&mut self) -> Result<(), CtlError> {
        self.connection.queue(&Packet::PingReq);
        self.awaits_ping = true;
        while self.awaits_ping || !self.in_flight.is_empty() {
            self.receive()?;
        }
        Ok(())
    }

    fn receive(&mut self) -> Result<(), CtlError> {
        const DOING: &str = "waiting for acknowledgements";
        let mut release = None;
        let received = self.connection.receive(DOING, self.connection.timeout, |packet| match packet {
            Packet::PubRec(ack) if !ack.reason.is_error() => release = Some(ack.packet_id),
            Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubComp(ack) => {
                if let Some(topic) = self.in_flight.remove(&ack.packet_id).filter(|_| ack.reason.is_error()) {
                    self.failures.insert(topic.to_owned(), format!("the target refused it: {}", ack.reason));
                }
            }
            Packet::PingResp => self.awaits_ping = false,
            _ => {}
        })?;
        if let Some(id) = release {
            self.connection.queue(&Packet::PubRel(success(id)));
        }
        received.ok_or_else(|| self.connection.timed_out(DOING))
    }
}
