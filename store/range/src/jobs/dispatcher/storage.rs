//! How a dispatcher reads its partition, and commits what has become of the jobs. One read and one commit can be open.

use super::{Dispatcher, DispatcherEffect, Open, State};
use crate::jobs::keys::{Claim, key_of};
use crate::jobs::limits::{COMMIT_INTERVAL, LETTER_BYTES_MAX, LETTERS_RETRY, OPEN_JOBS_MAX, STEP_MAX};
use crate::jobs::{JobRef, Order, WorkerRef};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use bifro_core::queue::{Batch, PartitionEntry, Position, Settlement};
use bifro_core::time::Instant;
use core::mem::take;

/// What a commit makes durable, beside the note.
#[derive(Debug, Default)]
struct Progress {
    /// The deliveries that supervisors remember.
    reported: BTreeMap<WorkerRef, Vec<JobRef>>,
    expired: u64,
    /// The ordinals of the dead letters.
    letters: Vec<u64>,
}

#[derive(Debug, Default)]
pub(super) struct Storage {
    epoch: u64,
    /// The entries behind the open jobs that are in memory already.
    unread: Batch,
    is_reading: bool,
    pub(super) open_bytes: usize,
    /// The commits that have succeeded.
    commits: u64,
    uncommitted: Progress,
    committing: Option<Progress>,
    /// Entries were passed that an earlier reader has settled, so the head may move.
    has_passed: bool,
    commit_at: Instant,
    /// When dead letters are tried again, if the last ones had no room.
    letters_at: Option<Instant>,
}

impl Storage {
    pub(super) fn new(epoch: u64) -> Self {
        Self { epoch, ..Self::default() }
    }

    pub(super) const fn has_read(&self, ordinal: u64) -> bool {
        ordinal < self.unread.from.messages
    }

    pub(super) fn confirm_later(&mut self, worker: WorkerRef, job: JobRef) {
        self.uncommitted.reported.entry(worker).or_default().push(job);
    }

    pub(super) const fn count_expired(&mut self) {
        self.uncommitted.expired += 1;
    }

    pub(super) const fn are_letters_full(&self) -> bool {
        self.letters_at.is_some()
    }

    pub(super) fn is_committed(&self) -> bool {
        self.committing.is_none() && self.uncommitted.reported.is_empty() && !self.has_passed
    }
}

impl Open {
    fn entry(&self) -> PartitionEntry<'_> {
        PartitionEntry::read(&mut &*self.entry).expect("the dispatcher has encoded it")
    }
}

impl Dispatcher {
    /// Answers [`DispatcherEffect::Read`].
    pub fn handle_batch(&mut self, batch: Batch) {
        (self.storage.unread, self.storage.is_reading) = (batch, false);
    }

    /// Answers [`DispatcherEffect::Commit`]. If the dead letters had no room, nothing was committed. Returns the number
    /// of new dead letters.
    pub fn handle_committed(&mut self, now: Instant, had_room: bool) -> usize {
        let storage = &mut self.storage;
        let Progress { reported, expired, letters } = storage.committing.take().unwrap_or_default();
        if !had_room {
            storage.letters_at = Some(now + LETTERS_RETRY);
            storage.uncommitted.expired += expired;
            for (worker, jobs) in reported {
                storage.uncommitted.reported.entry(worker).or_default().extend(jobs);
            }
            return 0;
        }
        storage.commits += 1;
        storage.letters_at.take_if(|_| !letters.is_empty());
        letters.iter().for_each(|&ordinal| self.settle(ordinal));
        self.orders.extend(reported.into_iter().map(|(worker, jobs)| (worker, Order::Forget(jobs))));
        letters.len()
    }

    pub(super) fn has_room(&self, bytes_max: usize) -> bool {
        self.jobs.len() < OPEN_JOBS_MAX && self.storage.open_bytes <= bytes_max
    }

    /// Opens as many jobs as there is room for.
    pub(super) fn read(&mut self, now: Instant, bytes_max: usize, out: &mut Vec<DispatcherEffect>) {
        let mut batch = take(&mut self.storage.unread);
        let (mut place, mut buffer) = (batch.from, Vec::new());
        let jobs_max = self.jobs.len() + STEP_MAX;
        self.apply_early(now, place);
        for (entry, behind) in batch.iter() {
            if self.note.is_settled(place.messages) {
                self.storage.has_passed = true;
            } else if self.has_room(bytes_max) && self.jobs.len() < jobs_max {
                self.open(now, place, &entry, &mut buffer);
            } else {
                self.has_more = self.has_room(bytes_max);
                break;
            }
            place = behind;
            self.apply_early(now, place);
        }
        batch.chunks.drain(..(place.chunk - batch.from.chunk) as usize);
        batch.from = place;
        if batch.chunks.is_empty() && !self.storage.is_reading && self.has_room(bytes_max) {
            self.storage.is_reading = true;
            out.push(DispatcherEffect::Read(self.storage.epoch, place));
        }
        self.storage.unread = batch;
    }

    fn open(&mut self, now: Instant, place: Position, entry: &PartitionEntry<'_>, buffer: &mut Vec<u8>) {
        buffer.clear();
        entry.write(buffer);
        // The note does not say how the earlier deliveries have ended.
        let (ordinal, is_suspect) = (place.messages, self.note.deliveries(place.messages) > 0);
        let job = Open {
            place,
            stamp: entry.id.incarnation ^ entry.id.number,
            key: if self.terms.keeps_order { key_of(self.share, entry.topic) } else { ordinal },
            entry: buffer[..].into(),
            state: State::Waiting,
            is_suspect,
            is_on_trial: false,
            was_returned: false,
        };
        self.storage.open_bytes += buffer.len();
        self.keys.change(job.key, ordinal, Claim::None, Claim::Waits);
        self.jobs.insert(ordinal, job);
        if is_suspect {
            self.retry_later(now, ordinal, None);
        }
    }

    fn apply_early(&mut self, now: Instant, before: Position) {
        while let Some(reports) = self.early.first_entry().filter(|it| *it.key() < before.messages) {
            reports.remove().into_iter().for_each(|(worker, report)| self.apply(now, worker, report));
        }
    }

    pub(super) fn next_commit(&self) -> Option<Instant> {
        let Storage { commit_at, letters_at, .. } = self.storage;
        match self.storage.committing {
            Some(_) => None,
            None if !self.storage.is_committed() => Some(commit_at),
            None => (!self.dying.is_empty()).then_some(letters_at.unwrap_or(commit_at)),
        }
    }

    pub(super) fn commit(&mut self, now: Instant, out: &mut Vec<DispatcherEffect>) {
        if self.next_commit().is_none_or(|at| at > now) {
            return;
        }
        let storage = &mut self.storage;
        let (mut progress, mut note) = (take(&mut storage.uncommitted), self.note.clone());
        let mut room = if storage.letters_at.is_none_or(|at| at <= now) { LETTER_BYTES_MAX } else { 0 };
        let mut dead = Vec::new();
        for (&ordinal, reason) in &self.dying {
            if room == 0 {
                break;
            }
            let letter = PartitionEntry { reason, ..self.jobs[&ordinal].entry() };
            room = room.saturating_sub(letter.bytes());
            dead.push(letter);
            note.settle(ordinal);
            progress.letters.push(ordinal);
        }
        let oldest = self.jobs.values().find(|job| !note.is_settled(job.place.messages));
        let upto = oldest.map_or(storage.unread.from, |job| job.place);
        note.forget_before(upto.messages);
        self.note.forget_before(self.jobs.keys().next().copied().unwrap_or(upto.messages));
        out.push(DispatcherEffect::Commit(Settlement {
            journal: None,
            epoch: storage.epoch,
            serial: storage.commits + 1,
            upto,
            oldest_at_us: oldest.map(|job| job.entry().received_at_us),
            note,
            dead: dead.into_iter().collect(),
            expired: progress.expired,
            ..Settlement::default()
        }));
        (storage.committing, storage.has_passed, storage.commit_at) = (Some(progress), false, now + COMMIT_INTERVAL);
    }
}
