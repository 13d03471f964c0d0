//! The messages that come in. They are published in batches, and acknowledged only afterwards.

use super::mapping::Mapping;
use crate::Inlet;
use bifro_core::ids::keyed_hash;
use bifro_core::message::QoS;
use bifro_core::queue::{Entries, PartitionEntry};
use bifro_mqtt::codec::{AckKind, encode_ack};
use bifro_mqtt::packet::{PacketId, Publish};
use std::collections::HashMap;
use std::future::pending;
use std::mem::take;
use std::sync::Arc;
use tokio::task::JoinSet;

/// Bytes that wait for the inlet, from which on the connection is not read.
const WAITING_BYTES_MAX: usize = 4 << 20;

pub(super) struct Arrivals {
    inlet: Option<Arc<dyn Inlet>>,
    /// The next batch, as encoded entries.
    waiting: Vec<u8>,
    /// The packets that acknowledge it.
    waiting_acks: Vec<u8>,
    /// The task that publishes a batch. It goes on between connections.
    publishing: JoinSet<()>,
    publishing_acks: Vec<u8>,
    /// A hash of each QoS 2 message whose PUBREL is due. The identifier alone does not show a repetition, because a
    /// bridge on another node may have completed that exchange.
    unreleased: HashMap<PacketId, u64>,
}

impl Arrivals {
    pub(super) fn new(inlet: Option<Arc<dyn Inlet>>) -> Self {
        let (waiting, waiting_acks, publishing_acks) = Default::default();
        Self { inlet, waiting, waiting_acks, publishing: JoinSet::new(), publishing_acks, unreleased: HashMap::new() }
    }

    /// Begins a connection. The far side repeats what the last one has not acknowledged.
    pub(super) fn connected(&mut self, has_session: bool) {
        self.waiting_acks.clear();
        self.publishing_acks.clear();
        if !has_session {
            self.unreleased.clear();
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.waiting.len() + self.waiting_acks.len() < WAITING_BYTES_MAX
    }

    /// Takes a message. If no filter of `incoming` matches it, it is only acknowledged.
    pub(super) fn receive(&mut self, publish: &Publish<'_>, mapping: &Mapping, now_us: u64) {
        match publish.packet_id {
            Some(id) if publish.qos == QoS::ExactlyOnce => {
                encode_ack(AckKind::PubRec, id, &mut self.waiting_acks);
                // [MQTT-4.3.3-2] [MQTT5-4.3.3-10]
                let hash = keyed_hash(0, &[publish.topic.as_bytes(), publish.payload]);
                if self.unreleased.insert(id, hash) == Some(hash) {
                    return;
                }
            }
            Some(id) => encode_ack(AckKind::PubAck, id, &mut self.waiting_acks),
            None => {}
        }
        if mapping.wants(publish.topic) {
            let topic = mapping.local_topic(publish.topic);
            let entry = PartitionEntry {
                expires_at_us: publish.properties.message_expiry.map(|left_s| now_us + u64::from(left_s) * 1_000_000),
                properties: &publish.properties.forward(),
                qos: publish.qos,
                retain: publish.retain && mapping.retain,
                reason: if topic.is_some() { "" } else { "its topic does not begin with remote_prefix" },
                ..PartitionEntry::new(topic.as_deref().unwrap_or(publish.topic), publish.payload)
            };
            entry.write(&mut self.waiting);
        }
    }

    /// Takes a PUBREL.
    pub(super) fn release(&mut self, id: PacketId, out: &mut Vec<u8>) {
        self.unreleased.remove(&id);
        encode_ack(AckKind::PubComp, id, out);
    }

    /// Publishes a batch, and returns its acknowledgements. It can be cancelled without loss.
    pub(super) async fn publish(&mut self) -> Vec<u8> {
        if self.publishing.is_empty() {
            match self.inlet.clone() {
                _ if self.waiting.is_empty() && !self.waiting_acks.is_empty() => return take(&mut self.waiting_acks),
                Some(inlet) if !self.waiting.is_empty() => {
                    let batch = Entries::stored(take(&mut self.waiting));
                    self.publishing_acks = take(&mut self.waiting_acks);
                    self.publishing.spawn(async move { inlet.publish(&Vec::from_iter(batch.iter())).await });
                }
                _ => pending().await,
            }
        }
        match self.publishing.join_next().await {
            Some(Ok(())) => take(&mut self.publishing_acks),
            Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // The runtime is shutting down.
            _ => pending().await,
        }
    }
}
