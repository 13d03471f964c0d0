//! Several QoS 0 messages for the same subscribers, encoded once for each protocol version.

use super::{Fanout, PublishSpec};
use crate::wire::{SharedBytes, Wire};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::client::Version;
use bifro_core::message::{Message, MessageView, QoS};
use bifro_core::time::Instant;

/// A burst is full at this size, so that it stays in the cache while it is sent.
const BYTES_MAX: usize = 32 << 10;
/// Larger payloads gain little from a burst.
const PAYLOAD_BYTES_MAX: usize = 2 << 10;
/// From this size on, subscribers refer to the packets instead of copying them.
const SHARED_BYTES_MIN: usize = 2 << 10;
/// The most that a PUBLISH adds to topic, properties and payload: first byte and three lengths.
const HEADER_BYTES_MAX: usize = 1 + 4 + 2 + 4;

/// Messages whose packets are the same for all ordinary subscribers of a version.
#[derive(Debug, Default)]
pub struct Burst {
    messages: Vec<Arc<Message>>,
    /// The packets for MQTT 3 and for MQTT 5, once a subscriber has needed them.
    encoded: [Option<Arc<[u8]>>; 2],
    scratch: Wire,
    bytes: usize,
}

impl Burst {
    /// Whether a message can be part of a burst.
    #[inline]
    pub const fn admits(view: &MessageView<'_>) -> bool {
        let is_plain = matches!(view.qos, QoS::AtMostOnce) && !view.retain && view.expiry_at.is_none();
        is_plain && view.blob.is_none() && view.payload.len() <= PAYLOAD_BYTES_MAX
    }

    /// Appends a message that [`Self::admits`] accepts.
    pub fn push(&mut self, message: Arc<Message>) {
        let view = message.view();
        debug_assert!(Self::admits(&view) && self.encoded.iter().all(Option::is_none));
        self.bytes += HEADER_BYTES_MAX + view.topic.len() + view.properties.len() + view.payload.len();
        self.messages.push(message);
    }

    /// The messages, in order.
    pub fn messages(&self) -> &[Arc<Message>] {
        &self.messages
    }

    /// An upper bound of the size of all packets together.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether it should be delivered before another message is added.
    pub const fn is_full(&self) -> bool {
        self.bytes >= BYTES_MAX
    }

    /// Appends the packets for a subscriber without topic aliases and subscription identifiers.
    pub fn append(&mut self, version: Version, now: Instant, wire: &mut Wire) {
        let packets = self.encoded[usize::from(version == Version::V5)].get_or_insert_with(|| {
            let spec = PublishSpec {
                version,
                dup: false,
                qos: QoS::AtMostOnce,
                retain: false,
                packet_id: None,
                alias: None,
                subscription_ids: &[],
                packet_bytes_max: 0,
            };
            self.scratch.clear();
            for message in &self.messages {
                Fanout::of(message, now).append(&spec, &mut self.scratch);
            }
            self.scratch.bytes.as_slice().into()
        });
        if packets.len() < SHARED_BYTES_MIN {
            wire.bytes.extend_from_slice(packets);
        } else {
            wire.push_shared(SharedBytes::Packets(Arc::clone(packets), 0..packets.len()));
        }
    }

    /// Removes all messages.
    pub fn clear(&mut self) {
        self.messages.clear();
        self.encoded = [None, None];
        self.bytes = 0;
    }
}
