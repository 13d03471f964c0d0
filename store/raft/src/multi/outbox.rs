//! Holds a shard's outgoing messages until the writes they depend on are durable, then batches them per peer.

use super::batch::Batch;
use crate::limits::MESSAGES_HELD_MAX;
use crate::message::{Body, Message};
use crate::types::{Index, WriteId};
use alloc::collections::{BTreeMap, VecDeque};
use bifro_core::ids::{NodeId, RangeId};

/// A shard's outgoing messages.
///
/// A message enters a batch only when its write is reported durable. A group's messages keep their order, except that
/// those which need not wait overtake those which do.
#[derive(Debug, Default)]
pub struct Outbox {
    batches: BTreeMap<NodeId, Batch>,
    held: BTreeMap<RangeId, VecDeque<Held>>,
}

#[derive(Debug)]
struct Held {
    to: NodeId,
    message: Message,
    after: WriteId,
}

impl Outbox {
    /// Queues an [`crate::Effect::Send`]. If the group has [`MESSAGES_HELD_MAX`] messages waiting, it is dropped, which
    /// the protocol treats as message loss.
    pub fn push(&mut self, range: RangeId, to: NodeId, message: Message, after: WriteId) {
        if after == WriteId::NONE {
            self.batches.entry(to).or_default().push(range, message);
            return;
        }
        let held = self.held.entry(range).or_default();
        if held.len() < MESSAGES_HELD_MAX {
            held.push_back(Held { to, message, after });
        }
    }

    /// Releases the messages that waited for `write`.
    pub fn handle_durable(&mut self, range: RangeId, write: WriteId) {
        let Some(held) = self.held.get_mut(&range) else { return };
        let waiting = held.len();
        for _ in 0..waiting {
            let Some(message) = held.pop_front() else { break };
            if message.after <= write {
                self.batches.entry(message.to).or_default().push(range, message.message);
            } else {
                held.push_back(message);
            }
        }
        if held.is_empty() {
            self.held.remove(&range);
        }
    }

    /// Drops the acknowledgements of entries from `first` on, because their writes did not include them. The leader
    /// retries.
    pub fn handle_refused(&mut self, range: RangeId, first: Index) {
        if let Some(held) = self.held.get_mut(&range) {
            held.retain(|held| !matches!(held.message.body, Body::Accepted { matched, .. } if matched >= first));
        }
    }

    /// Drops the held messages of a group that was removed or restarted.
    pub fn forget(&mut self, range: RangeId) {
        self.held.remove(&range);
    }

    /// Takes the messages that may be sent now, one batch per peer.
    pub fn take_batches(&mut self) -> impl Iterator<Item = (NodeId, Batch)> + use<> {
        core::mem::take(&mut self.batches).into_iter()
    }
}
