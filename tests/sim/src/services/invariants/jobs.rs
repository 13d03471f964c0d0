//! The promises of a queue to its workers.
//!
//! - A worker finishes every acknowledged job, or the job is a dead letter. Only a bad job becomes one, and only once.
//! - While only planned operations happen, no job is repeated, and a bad one gets exactly its deliveries. A key is with
//!   one worker at a time, and its jobs come in order: each only when the one before is finished or given up.

use super::super::messages::{ConnId, Mark};
use bifro_core::queue::{Batch, EntryId};
use std::collections::{BTreeMap, BTreeSet};

/// The queue's `max_deliveries`.
pub(crate) const DELIVERIES_MAX: u32 = 4;

/// What a job does to every worker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Nature {
    Good,
    Refused,
    Crashes,
    Unanswered,
}

/// Checks the promises in the module documentation.
#[derive(Debug, Default)]
pub(crate) struct Jobs {
    /// Nothing fails, and there is one publisher.
    pub(crate) is_calm: bool,
    deliveries: BTreeMap<Mark, u32>,
    /// The jobs that workers have now. Only while it is calm.
    held: BTreeMap<Mark, ConnId>,
    ended: BTreeSet<Mark>,
    /// The place of each dead letter.
    letters: BTreeMap<EntryId, u64>,
}

impl Jobs {
    pub(crate) const fn nature(&self, mark: Mark) -> Nature {
        match (mark.seq + mark.topic) % 64 {
            5 | 26 | 47 => Nature::Refused,
            12 if !self.is_calm => Nature::Crashes,
            9 if !self.is_calm && mark.publisher == 0 && mark.seq < 64 => Nature::Unanswered,
            _ => Nature::Good,
        }
    }

    pub(crate) fn received(&mut self, conn: ConnId, mark: Mark) {
        if !self.is_calm {
            return;
        }
        let most = if self.nature(mark) == Nature::Good { 1 } else { DELIVERIES_MAX };
        let later = self.deliveries.range(mark..).next().filter(|(it, _)| it.topic == mark.topic && it.seq > mark.seq);
        let other = self.held.iter().find(|&(it, &with)| it.topic == mark.topic && *it != mark && with != conn);
        let count = self.deliveries.get(&mark).map_or(1, |count| count + 1);
        assert!(count <= most, "a job is repeated although nothing has failed: {mark:?}");
        assert!(other.is_none(), "a key is with two workers: {mark:?} with {conn:?}, and {other:?}");
        assert!(later.is_none(), "{mark:?} comes for the first time after {later:?}");
        let is_open = |&(it, &count): &(&Mark, &u32)| {
            let is_retried = self.nature(*it) == Nature::Refused && count < DELIVERIES_MAX;
            it.topic == mark.topic && (is_retried || self.held.contains_key(it))
        };
        let earlier = self.deliveries.range(..mark).find(is_open);
        assert!(earlier.is_none(), "{mark:?} overtakes a job of its key: {earlier:?}");
        self.deliveries.insert(mark, count);
        self.held.insert(mark, conn);
    }

    pub(crate) fn answered(&mut self, mark: Mark) {
        self.held.remove(&mark);
        if self.nature(mark) == Nature::Good {
            self.ended.insert(mark);
        }
    }

    /// Checks dead letters. Returns how many of them are new.
    pub(crate) fn read_letters(&mut self, batch: &Batch) -> u64 {
        let before = self.letters.len();
        for (letter, behind) in batch.iter() {
            let (mark, place) = (Mark::of(letter.payload), behind.messages);
            assert_ne!(self.nature(mark), Nature::Good, "a good job is blamed: {mark:?}, {}", letter.reason);
            assert_eq!(*self.letters.entry(letter.id).or_insert(place), place, "{mark:?} is a dead letter twice");
            assert!(!self.is_calm || self.deliveries[&mark] == DELIVERIES_MAX, "{mark:?} is given up too early");
            self.ended.insert(mark);
        }
        (self.letters.len() - before) as u64
    }

    /// Describes one of these jobs that has not ended.
    pub(crate) fn missing(&self, mut promised: impl Iterator<Item = Mark>) -> Option<String> {
        let mark = promised.find(|mark| !self.ended.contains(mark))?;
        Some(format!("{mark:?} was acknowledged, and no worker has finished it"))
    }
}
