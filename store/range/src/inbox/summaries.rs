//! The records that let a new leader leave the paged-out messages unread.
//!
//! | key after [`PREFIX`] | value |
//! |---|---|
//! | mark | the last term for which these records are valid; a number above those of all shared messages |
//! | summary, slot | the session's [`PagedOut`]; whether it may have other messages with a record |
//! | readers, number | how many sessions have this [shared message](super::shared) paged out |
//!
//! A session has a summary if it has paged-out messages, or if it is absent and has any message with a record. The mark
//! exists while some session has one. They change in the same log entry as the messages that they describe.
//!
//! Release 0.3 changes queues without these records, and could run between two leaders of 0.4. So the marks of 0.4 and
//! 0.5 name their leader's term, and count only if no later leader has changed the range. Without a valid mark, the
//! [load](super::load) reads all messages and writes the summaries. That changes no message, so it can be repeated.

use super::accounts::{Key, Kind};
use super::paged_out::PagedOut;
use super::session::{Inbox, Presence};
use super::table::InboxTable;
use crate::record::{Reader, Writer};
use alloc::collections::BTreeSet;
use bifro_core::changes::RecordError;
use bifro_core::ids::Slot;

/// Among the keys of chunks, it is that of a slot which no table reaches.
pub(super) const PREFIX: [u8; 2] = [Kind::Chunk as u8, u8::MAX];
pub(super) const MARK: u8 = 0;
pub(super) const SUMMARY: u8 = 1;
pub(super) const READERS: u8 = 2;

/// The term in a new mark. Every release that can open the data from now on keeps the summaries.
const ALL_TERMS: u64 = u64::MAX;

/// Numbers of shared messages that one write of the mark reserves.
const SHARED_RESERVED: u64 = if cfg!(test) { 3 } else { 1 << 20 };

pub(super) fn key_of(kind: u8, rest: &[&[u8]]) -> Key {
    let mut key = Key::from([PREFIX[0], PREFIX[1], kind]);
    rest.iter().for_each(|part| key.extend_from_slice_copy(part));
    key
}

pub(super) fn key_of_readers(number: u64) -> Key {
    key_of(READERS, &[&number.to_be_bytes()])
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Mark {
    pub(super) term: u64,
    pub(super) shared_below: u64,
}

impl Mark {
    pub(super) fn read(value: &mut Reader<'_>) -> Result<Self, RecordError> {
        Ok(Self { term: value.u64()?, shared_below: value.u64()? })
    }
}

/// Which summary a session has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Summary {
    /// It covers all messages with a record, unless the session is connected.
    Whole,
    /// A load must read the others.
    Part,
    /// No message is paged out, so it only says that a load must read the others.
    Empty,
}

impl Summary {
    pub(super) fn read(value: &mut Reader<'_>) -> Result<(Self, PagedOut), RecordError> {
        let (has_others, paged_out) = (value.flag()?, PagedOut::read(value)?);
        Ok((Self::of(&paged_out, has_others).ok_or(RecordError::Value("summary of a queue"))?, paged_out))
    }

    #[inline]
    fn of(paged_out: &PagedOut, has_others: bool) -> Option<Self> {
        match paged_out.first() {
            Some(_) => Some(if has_others { Self::Part } else { Self::Whole }),
            None => has_others.then_some(Self::Empty),
        }
    }
}

/// The state of these records in a table.
#[derive(Debug, Default)]
pub(super) struct Summaries {
    /// As it is stored.
    pub(super) mark: Option<Mark>,
    /// Sessions that have a summary.
    pub(super) count: usize,
    /// Sessions whose summary must be written or deleted.
    pub(super) changed: BTreeSet<Slot>,
}

impl Summaries {
    fn is_mark_outdated(&self, last_shared: u64) -> bool {
        match self.mark {
            Some(Mark { term, shared_below }) => self.count == 0 || term != ALL_TERMS || shared_below <= last_shared,
            None => self.count > 0,
        }
    }
}

impl Inbox {
    /// The summary that the session needs in a durable table.
    #[inline]
    pub(super) fn needed_summary(&self) -> Option<Summary> {
        // A load reads the messages of a connected session anyway.
        let is_absent = matches!(self.presence, Presence::Detached { .. });
        Summary::of(self.queue.paged_out(), is_absent && self.queue.may_hold_stored())
    }

    /// Has the summary written at the end of the turn, if it has changed.
    #[inline]
    pub(super) fn update_summary(&mut self, summaries: &mut Summaries) {
        let needed = self.needed_summary();
        let is_changed = self.queue.paged_out_mut().is_some_and(|paged_out| core::mem::take(&mut paged_out.is_changed));
        if is_changed || needed != self.activity.summary {
            let before = core::mem::replace(&mut self.activity.to_mut().summary, needed);
            summaries.count = summaries.count + usize::from(needed.is_some()) - usize::from(before.is_some());
            summaries.changed.insert(self.slot);
        }
    }
}

impl InboxTable {
    /// Whether [`Self::seal_summaries`] would write something.
    #[inline]
    pub(super) fn has_summaries_to_seal(&self) -> bool {
        let (summaries, shared) = (&self.accounts.summaries, &self.accounts.shared);
        let are_outdated = !summaries.changed.is_empty() || summaries.is_mark_outdated(shared.last);
        are_outdated || shared.has_changes()
    }

    /// Writes what has changed of these records.
    pub(super) fn seal_summaries(&mut self) {
        let accounts = &mut self.accounts;
        let (Some(changes), summaries) = (&mut accounts.changes, &mut accounts.summaries) else { return };
        accounts.shared.seal(accounts.fetches.last(), accounts.fetches.oldest(), changes);
        while let Some(slot) = summaries.changed.pop_first() {
            let key = key_of(SUMMARY, &[&slot.index.to_be_bytes(), &slot.generation.to_be_bytes()]);
            match self.inboxes.occupant(slot).and_then(|inbox| Some((inbox.activity.summary?, &inbox.queue))) {
                None => changes.delete(&key),
                Some((summary, queue)) => changes.put(&key, false, |out| {
                    let mut writer = Writer::dated(out, accounts.calendar);
                    writer.u8(u8::from(summary != Summary::Whole));
                    queue.paged_out().write(&mut writer);
                }),
            }
        }
        if !summaries.is_mark_outdated(accounts.shared.last) {
            return;
        }
        let mark = Mark { term: ALL_TERMS, shared_below: accounts.shared.last + SHARED_RESERVED };
        summaries.mark = (summaries.count > 0).then_some(mark);
        match summaries.mark {
            None => changes.delete(&key_of(MARK, &[])),
            Some(Mark { term, shared_below }) => changes.put(&key_of(MARK, &[]), false, |out| {
                let mut writer = Writer::begin(out);
                writer.u64(term);
                writer.u64(shared_below);
            }),
        }
    }
}
