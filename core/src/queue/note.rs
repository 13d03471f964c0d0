//! What a reader stores about the entries that it handles out of order.
//!
//! An entry is named by its *ordinal*: the number of entries that its log has had before it.

use super::{Entries, Position};
use alloc::collections::BTreeMap;
use core::ops::Range;
use serde::{Deserialize, Serialize};

/// Runs of settled entries that a partition stores, and as many counts. The next reader repeats what is beyond.
pub const NOTE_ITEMS_MAX: usize = 4_096;

/// Which entries of a backlog are settled, and how often others were delivered. If it is lost, entries are repeated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// The start of each run, and its exclusive end. Runs do not touch.
    runs: BTreeMap<u64, u64>,
    deliveries: BTreeMap<u64, u32>,
}

impl Note {
    /// Marks an entry as needing no more delivery.
    pub fn settle(&mut self, ordinal: u64) {
        self.settle_run(ordinal..ordinal + 1);
    }

    /// As [`Self::settle`], for several entries.
    pub fn settle_run(&mut self, Range { mut start, mut end }: Range<u64>) {
        if start >= end {
            return;
        }
        self.deliveries.extract_if(start..end, |_, _| true).for_each(drop);
        while let Some((&from, &to)) = self.runs.range(..=end).next_back().filter(|(_, to)| **to >= start) {
            self.runs.remove(&from);
            (start, end) = (start.min(from), end.max(to));
        }
        self.runs.insert(start, end);
    }

    /// Whether an entry is settled.
    pub fn is_settled(&self, ordinal: u64) -> bool {
        self.first_open(ordinal) != ordinal
    }

    /// The first entry from this one on that is not settled.
    pub fn first_open(&self, from: u64) -> u64 {
        self.runs.range(..=from).next_back().map_or(from, |(_, &end)| end.max(from))
    }

    /// The number of settled entries.
    pub fn settled(&self) -> u64 {
        self.runs().map(|run| run.end.saturating_sub(run.start)).sum()
    }

    /// The settled entries, in order.
    pub fn runs(&self) -> impl ExactSizeIterator<Item = Range<u64>> {
        self.runs.iter().map(|(&start, &end)| start..end)
    }

    /// How often an entry was delivered.
    pub fn deliveries(&self, ordinal: u64) -> u32 {
        self.deliveries.get(&ordinal).copied().unwrap_or(0)
    }

    /// Sets that count.
    pub fn set_deliveries(&mut self, ordinal: u64, count: u32) {
        match count {
            0 => self.deliveries.remove(&ordinal),
            _ => self.deliveries.insert(ordinal, count),
        };
    }

    /// The entries that have a count, in order.
    pub fn counts(&self) -> impl ExactSizeIterator<Item = (u64, u32)> {
        self.deliveries.iter().map(|(&ordinal, &count)| (ordinal, count))
    }

    /// Forgets the entries before this one.
    pub fn forget_before(&mut self, ordinal: u64) {
        let cut = self.runs.extract_if(..ordinal, |_, _| true).last();
        self.runs.extend(cut.filter(|&(_, end)| end > ordinal).map(|(_, end)| (ordinal, end)));
        self.deliveries.extract_if(..ordinal, |_, _| true).for_each(drop);
    }

    /// Forgets this entry and all later ones.
    pub fn forget_from(&mut self, ordinal: u64) {
        self.runs.split_off(&ordinal);
        self.deliveries.split_off(&ordinal);
        if let Some(end) = self.runs.values_mut().next_back() {
            *end = ordinal.min(*end);
        }
    }

    /// Whether it says nothing.
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty() && self.deliveries.is_empty()
    }

    /// Whether it has reached [`NOTE_ITEMS_MAX`].
    pub fn is_full(&self) -> bool {
        self.runs.len().max(self.deliveries.len()) >= NOTE_ITEMS_MAX
    }

    /// A copy without what is beyond [`NOTE_ITEMS_MAX`].
    pub fn stored(&self) -> Self {
        let runs = self.runs().take(NOTE_ITEMS_MAX).map(|run| (run.start, run.end)).collect();
        Self { runs, deliveries: self.counts().take(NOTE_ITEMS_MAX).collect() }
    }
}

/// A reader's progress. A partition applies all of it, or nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Settlement {
    /// The epoch of the reader.
    pub epoch: u64,
    /// Counts from 1 within the epoch, so that a repetition has no effect.
    pub serial: u64,
    /// The new head of the backlog, unless the head is there already or beyond.
    pub upto: Position,
    /// When the entry at that place was received, if the reader has read it.
    pub oldest_at_us: Option<u64>,
    /// Replaces the stored note.
    pub note: Note,
    /// New dead letters.
    pub dead: Entries,
    /// Entries that have expired since the last settlement.
    pub expired: u64,
    /// Entries that a connector has left out since then.
    pub left_out: u64,
    /// What the reader has learnt since then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub journal: Option<JournalEntry>,
}

/// An addition to a reader's journal. To shorten the journal, the reader appends a *copy* of all that it still needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JournalEntry {
    /// One entry, whose payload only the reader understands.
    pub entry: Entries,
    /// It is the first entry of a copy.
    pub begins_copy: bool,
    /// It is the last one, so the entries before the copy are deleted.
    pub ends_copy: bool,
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn a_note_is_a_set_with_the_fewest_runs() {
        for (bits, cut) in (0..256_u32).flat_map(|bits| (0..9).map(move |cut| (bits, cut))) {
            let mut note = Note::default();
            [3, 0, 7, 5, 4, 1, 6, 2, 4].into_iter().filter(|at| bits >> at & 1 == 1).for_each(|at| note.settle(at));
            let (mut front, mut back) = (note.clone(), note.clone());
            front.forget_from(cut);
            back.forget_before(cut);
            for (note, bits) in [(note, bits), (front, bits % (1 << cut)), (back, bits >> cut << cut)] {
                assert!((0..9).all(|at| note.first_open(at) == at + u64::from((bits >> at).trailing_ones())));
                let starts = (bits & !(bits << 1)).count_ones();
                assert_eq!((note.settled(), note.runs().len()), (bits.count_ones().into(), starts as usize));
            }
        }
    }

    #[test]
    fn only_open_entries_have_counts() {
        let mut note = Note::default();
        (0..5).for_each(|ordinal| note.set_deliveries(ordinal, 2));
        note.forget_before(1);
        note.settle(1);
        note.set_deliveries(3, 0);
        note.forget_from(4);
        assert_eq!(Vec::from_iter(note.counts()), [(2, 2)]);
    }
}
