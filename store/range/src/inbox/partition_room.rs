//! How much a partition may hold: what the other partitions of its queue leave of the queue's bound.
//!
//! A new leader knows nothing of the others for a moment. It assumes that they are empty, so that a change of leader
//! refuses and drops nothing.

use super::partition::Partition;
use crate::limits::{DROPPING_EXCESS_BYTES_MAX, RESERVE_DIVISOR};
use bifro_core::queue::LogKind;
use bifro_core::settings::Resource;

pub(super) const SPACE: Resource = Resource::TotalPersistentSessionSpaceBytes;

/// The part of a bound that kept and copied entries may fill. So a replay leaves room for publishers.
const fn without_reserve(bytes: u64) -> u64 {
    bytes - bytes / RESERVE_DIVISOR
}

impl Partition {
    fn queue_bytes_max(&self) -> u64 {
        self.bytes_max.saturating_mul(self.owner.as_ref().map_or(1, |owner| owner.id.share.partitions.into()))
    }

    /// The bound of a log as of now. Some room is certain, so that a full partition does not stop the others. Where the
    /// oldest entries are dropped, that is the whole share, and the larger partitions give way.
    pub(super) fn room(&self, kind: LogKind) -> u64 {
        let others_give_way = self.drops_oldest && kind == LogKind::Backlog;
        let certain = if others_give_way { self.bytes_max } else { self.bytes_max / RESERVE_DIVISOR };
        self.queue_bytes_max().saturating_sub(self.stake.others()[kind as usize]).max(certain)
    }

    /// Whether the backlog takes no more. That does not depend on the next message, so a small one cannot overtake a
    /// large one, and any size fits at some time.
    pub(super) fn is_full(&self) -> bool {
        match self.drops_oldest {
            true => self.must_drop_above(self.queue_bytes_max().saturating_add(DROPPING_EXCESS_BYTES_MAX)),
            false => self.backlog.state.bytes() >= self.room(LogKind::Backlog),
        }
    }

    /// Whether a full backlog still takes a presence event. Nobody would send it again after a refusal.
    pub(super) fn has_reserve(&self) -> bool {
        self.backlog.state.bytes() < self.room(LogKind::Backlog).saturating_add(self.bytes_max / RESERVE_DIVISOR)
    }

    /// Whether the oldest entry must go, so that the backlog shrinks to `bytes`. The newest entry always stays, or a
    /// message that is larger than the bound could never be read.
    pub(super) const fn must_drop_above(&self, bytes: u64) -> bool {
        self.drops_oldest && self.backlog.state.bytes() > bytes && self.backlog.state.messages() > 1
    }

    /// What the backlogs of the queue leave for kept and copied entries.
    fn spare_in_queue(&self) -> u64 {
        let [backlogs, ..] = self.stake.others();
        without_reserve(self.queue_bytes_max()).saturating_sub(backlogs + self.backlog.state.bytes())
    }

    /// The bytes that copies from another queue may add now.
    pub(super) fn room_for_copies(&self) -> u64 {
        let Some(owner) = self.owner.as_ref().filter(|owner| owner.quota.has_room(SPACE, 1)) else { return 0 };
        match owner.quota.limit(SPACE) {
            0 => self.spare_in_queue(),
            limit => self.spare_in_queue().min(without_reserve(limit).saturating_sub(owner.quota.used(SPACE))),
        }
    }

    /// Ends the kept entries that are too old, or whose room is needed. Returns whether there were any.
    pub(super) fn shrink_kept(&mut self, now_us: u64) -> bool {
        let Some(owner) = self.owner.as_ref().filter(|_| self.backlog.kept.first().is_some()) else { return false };
        let ([.., kept_by_others], spare) = (self.stake.others(), self.spare_in_queue());
        let mut room = spare.saturating_sub(kept_by_others).max(spare / u64::from(owner.id.share.partitions));
        if let limit @ 1.. = owner.quota.limit(SPACE) {
            let taken = owner.quota.used(SPACE) + owner.quota.kept_bytes() - owner.kept;
            room = room.min(without_reserve(limit).saturating_sub(taken));
        }
        let has_shrunk = self.backlog.kept.shrink(self.backlog.state.head, now_us, room);
        self.recount();
        has_shrunk
    }

    /// Brings the note, the tenant's quota and the queue's pool up to date with the logs.
    pub(super) fn recount(&mut self) {
        self.progress.note.forget_before(self.backlog.state.head.messages);
        let (backlog, dead_letters) = (self.backlog.state.bytes(), self.dead_letters.state.bytes());
        let kept = self.backlog.state.head.bytes - self.backlog.first().bytes;
        self.stake.set([backlog, dead_letters, kept]);
        if let Some(owner) = &mut self.owner {
            owner.charge(backlog + dead_letters, kept);
        }
    }
}
