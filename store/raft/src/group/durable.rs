//! Tracks which writes are durable.

use super::Group;
use crate::types::{Index, WriteId};
use bifro_core::time::Instant;

/// A write that the host has not reported as durable.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingWrite {
    pub(super) write: WriteId,
    /// The last index that the write makes durable. Lowered if entries are replaced meanwhile.
    pub(super) last: Index,
}

impl Group {
    /// Reports that `write` and all earlier writes are synced.
    ///
    /// # Panics
    /// If the group never issued the write, which means that the host has confused two groups.
    pub fn handle_durable(&mut self, now: Instant, write: WriteId) {
        self.advance(now);
        assert!(write <= self.last_write, "only what was handed out can be durable");
        self.durable_write = self.durable_write.max(write);
        while let Some(done) = self.writes.pop_front_if(|pending| pending.write <= write) {
            self.log.mark_durable(done.last);
        }
        self.count_own_vote();
        self.advance_commit();
        self.evict();
    }

    /// Reports that the log refused the entries from `first` on, for lack of space. The next turn issues them again in
    /// a new write. The host still reports the original writes as durable, which then covers only their other content.
    ///
    /// # Panics
    /// If they are durable.
    pub fn handle_refused(&mut self, now: Instant, first: Index) {
        self.advance(now);
        self.log.unwrite(first);
        self.limit_pending_writes(first.previous());
    }

    /// Removes the entries from `index` on. Pending writes no longer make those indexes durable.
    pub(super) fn truncate_from(&mut self, index: Index) {
        self.log.truncate_from(index);
        self.limit_pending_writes(index.previous());
        if self.members.truncate_from(index) {
            self.note_members_changed();
        }
    }

    pub(super) fn limit_pending_writes(&mut self, last: Index) {
        self.writes.iter_mut().for_each(|pending| pending.last = pending.last.min(last));
    }
}
