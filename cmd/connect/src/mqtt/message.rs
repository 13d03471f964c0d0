//! A message for the far side, and its PUBLISH packet.

use super::dial::Welcome;
use super::wire::PACKET_BYTES_MAX;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::encode;
use bifro_mqtt::packet::{Packet, PacketId, Publish, PublishProperties};
use bifro_mqtt::property::{Properties, PropertyId, PropertyWriter};

/// The fixed header, two lengths, the packet identifier and the expiry.
const HEADER_BYTES_MAX: usize = 5 + 2 + 4 + 2 + 5;

/// A message for the far side, before its limits are applied.
#[derive(Debug)]
pub(super) struct Message {
    pub(super) topic: String,
    pub(super) properties: Vec<u8>,
    pub(super) payload: Vec<u8>,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    pub(super) expires_at_us: Option<u64>,
}

/// What differs between two transmissions of a message.
pub(super) struct Head {
    pub(super) qos: QoS,
    pub(super) packet_id: Option<PacketId>,
    pub(super) dup: bool,
    /// The time until it expires.
    pub(super) left_us: Option<u64>,
}

impl Message {
    /// It stands for an entry that could not be mapped.
    pub(super) const NONE: Self = Self {
        topic: String::new(),
        properties: Vec::new(),
        payload: Vec::new(),
        qos: QoS::AtMostOnce,
        retain: false,
        expires_at_us: None,
    };

    /// Appends a PUBLISH, unless it is too large for the far side [MQTT5-3.2.2-15].
    pub(super) fn encode(&self, head: Head, far: &Welcome, out: &mut Vec<u8>) -> Result<(), String> {
        let too_large =
            || format!("the message is larger than the {} bytes that the far side accepts", far.packet_bytes);
        // The encoder must not get more than MQTT can express.
        if self.topic.len() + self.properties.len() + self.payload.len() + HEADER_BYTES_MAX > PACKET_BYTES_MAX as usize
        {
            return Err(too_large());
        }
        let mut with_expiry = Vec::new();
        if let Some(left_us) = head.left_us.filter(|_| far.version == Version::V5) {
            let seconds = u32::try_from(left_us.div_ceil(1_000_000).max(1)).unwrap_or(u32::MAX);
            PropertyWriter::new(&mut with_expiry).u32(PropertyId::MessageExpiryInterval, seconds);
            with_expiry.extend_from_slice(&self.properties);
        }
        let all = Properties::new(if with_expiry.is_empty() { &self.properties } else { &with_expiry });
        let publish = Publish {
            dup: head.dup,
            qos: head.qos,
            retain: self.retain && far.retain,
            topic: &self.topic,
            packet_id: head.packet_id,
            properties: PublishProperties { all, ..PublishProperties::default() },
            payload: &self.payload,
        };
        let start = out.len();
        encode(&Packet::Publish(publish), far.version, out);
        if out.len() - start > far.packet_bytes {
            out.truncate(start);
            return Err(too_large());
        }
        Ok(())
    }
}
