//! Holds a shard's outgoing messages until the writes they depend on are durable.

use crate::limits::MESSAGES_HELD_MAX;
use crate::message::{Body, Message};
use crate::types::{Index, WriteId};
use alloc::vec::Vec;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::range_map::RangeMap;

/// A shard's outgoing messages.
///
/// A message may be sent only when its write is reported durable. A group's messages keep their order, except that
/// those which need not wait overtake those which do.
#[derive(Debug, Default)]
pub struct HeldMessages {
    ready: Vec<(NodeId, RangeId, Message)>,
    /// A group keeps its buffer, because a follower holds a message for every append.
    held: RangeMap<Vec<Held>>,
}

#[derive(Debug)]
struct Held {
    to: NodeId,
    message: Message,
    after: WriteId,
}

impl HeldMessages {
    /// Queues an [`crate::Effect::Send`]. If the group has [`MESSAGES_HELD_MAX`] messages waiting, it is dropped, which
    /// the protocol treats as message loss.
    #[inline]
    pub fn push(&mut self, range: RangeId, to: NodeId, message: Message, after: WriteId) {
        if after == WriteId::NONE {
            return self.ready.push((to, range, message));
        }
        let held = Held { to, message, after };
        match self.held.get_mut(&range) {
            Some(all) if all.len() < MESSAGES_HELD_MAX => all.push(held),
            Some(_) => {}
            None => _ = self.held.insert(range, alloc::vec![held]),
        }
    }

    /// Releases the messages that waited for `write`.
    pub fn handle_durable(&mut self, range: RangeId, write: WriteId) {
        if let Some(held) = self.held.get_mut(&range) {
            self.ready.extend(held.extract_if(.., |it| it.after <= write).map(|it| (it.to, range, it.message)));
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

    pub(super) const fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Moves the messages that may be sent now into `out`, which must be empty.
    #[inline]
    pub fn take_messages(&mut self, out: &mut Vec<(NodeId, RangeId, Message)>) {
        debug_assert!(out.is_empty());
        core::mem::swap(out, &mut self.ready);
    }
}
