//! Moves the border between the messages of a queue that are in memory and those that are paged out.

use super::{Content, Queue, Queued, Resident, Stage, Stored, seconds};
use crate::inbox::paged_out::PagedOut;
use alloc::collections::BTreeMap;
use bifro_core::changes::RecordError;
use bifro_core::ids::InboxSeq;
use bifro_core::sparse::Empty;
use bifro_core::time::Instant;

impl Queue {
    #[inline]
    pub(in crate::inbox) fn paged_out(&self) -> &PagedOut {
        &self.content.paged_out
    }

    /// `None` if no message is paged out.
    #[inline]
    pub(in crate::inbox) fn paged_out_mut(&mut self) -> Option<&mut PagedOut> {
        self.content.get_mut()?.paged_out.get_mut()
    }

    /// Messages that wait and are in memory.
    pub(in crate::inbox) fn resident_waiting(&self) -> usize {
        self.content.waiting
    }

    /// Whether a message in memory may have a record.
    pub(in crate::inbox) fn may_hold_stored(&self) -> bool {
        self.content.entries.len() > self.content.waiting_qos0.len()
    }

    /// Whether at least `count` messages wait before the first one that is paged out.
    pub(in crate::inbox) fn has_waiting_in_front(&self, count: usize) -> bool {
        let end = self.paged_out().from;
        let front = self.content.entries.range(InboxSeq(self.content.cursor).min(end)..end);
        front.filter(|(_, queued)| queued.stage == Stage::Waiting).nth(count - 1).is_some()
    }

    /// Appends a message of which only the record is kept.
    pub(in crate::inbox) fn put_paged_out(
        &mut self,
        seq: InboxSeq,
        now: Option<Instant>,
        bytes: u64,
        expiry_at: Option<Instant>,
    ) {
        self.next = seq.0 + 1;
        self.content.to_mut().paged_out.to_mut().push(seq, bytes, expiry_at, seconds(now));
    }

    pub(in crate::inbox) fn restore_paged_out(&mut self, paged_out: PagedOut) {
        if !paged_out.is_empty() {
            self.skip_to(paged_out.to);
            *self.content.to_mut().paged_out.to_mut() = paged_out;
        }
    }

    /// Makes a hole for the record of a message in memory, if it needs one.
    pub(super) fn keep_out_of_paged_out(&mut self, seq: InboxSeq, stored: Stored) {
        if let Some(paged_out) = self.paged_out_mut().filter(|it| stored != Stored::Nowhere && seq >= it.from)
            && let Err(at) = paged_out.holes.binary_search(&seq)
        {
            paged_out.holes.insert(at, seq);
            paged_out.is_changed = true;
        }
    }

    /// Call it only before a fetch begins: an earlier one may still find those records.
    pub(in crate::inbox) fn forget_deleted_holes(&mut self) {
        if let Some(Content { entries, paged_out, .. }) = self.content.get_mut()
            && let Some(PagedOut { holes, from, .. }) = paged_out.get_mut()
        {
            holes.retain(|hole| hole >= from && entries.contains_key(hole));
        }
    }

    /// Pages out all waiting messages that have a record, and passes each one's place to `left`. If there are any, the
    /// fetch in progress is void.
    pub(in crate::inbox) fn page_out_all(&mut self, mut left: impl FnMut(Stored)) {
        let Some(content) = self.content.get_mut().filter(|it| it.waiting > it.waiting_qos0.len()) else { return };
        let is_idle =
            |queued: &Queued| queued.stage == Stage::Waiting && queued.stored != Stored::Nowhere && !queued.held;
        let mut moved = PagedOut::default();
        for (seq, queued) in content.entries.extract_if(.., |_, queued| is_idle(queued)) {
            moved.push(seq, queued.bytes.into(), queued.expiry_at, queued.queued_s);
            content.unloaded_bytes -= queued.unloaded_bytes();
            left(queued.stored);
        }
        if moved.is_empty() {
            return;
        }
        (content.waiting, content.bytes) = (content.waiting - moved.messages, content.bytes - moved.bytes);
        if content.entries.is_empty() {
            // An empty map keeps a node.
            (content.entries, content.expiry_hint) = (BTreeMap::new(), None);
        }
        let paged_out = content.paged_out.to_mut();
        paged_out.join(&moved);
        let behind = content.entries.range(paged_out.from..).filter(|(_, queued)| queued.stored != Stored::Nowhere);
        paged_out.holes = behind.map(|(seq, _)| *seq).collect();
    }

    /// Takes a paged-out message into memory. Call [`Self::begin_paged_out_at`] after the last one.
    pub(in crate::inbox) fn page_in(
        &mut self,
        seq: InboxSeq,
        resident: Resident,
        stored: Stored,
    ) -> Result<(), RecordError> {
        let paged_out = self.content.to_mut().paged_out.to_mut();
        let queued = Queued::new(paged_out.first_queued_s, resident, stored);
        paged_out.take(queued.bytes.into())?;
        paged_out.expiries.earliest = paged_out.expiries.earliest_after(queued.expiry_at);
        self.put(seq, queued);
        Ok(())
    }

    /// All messages below `from` are in memory or deleted.
    ///
    /// # Errors
    /// If that does not agree with their count.
    pub(in crate::inbox) fn begin_paged_out_at(&mut self, from: InboxSeq) -> Result<(), RecordError> {
        let content = self.content.to_mut();
        let paged_out = content.paged_out.to_mut();
        (paged_out.from, paged_out.is_changed) = (from, true);
        let is_right = if paged_out.is_empty() { paged_out.bytes == 0 } else { from < paged_out.to };
        content.paged_out.trim();
        is_right.ok_or(RecordError::Missing("a queued message"))
    }
}
