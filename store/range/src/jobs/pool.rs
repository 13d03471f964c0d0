//! The workers as one dispatcher sees them, and which of them gets the next job.
//!
//! A window counts keys, because a worker has one job of each at a time. Later jobs of these keys fill the dispatcher's
//! memory, so a slow worker must have few keys. Its window halves when a job takes much longer than usual, and
//! otherwise grows with each job.
//! With `jobs_per_worker` the window is fixed, because a worker that answers in batches would look slow.

use super::WorkerRef;
use super::limits::{BUSY_FOR, FIRST_WINDOW, RECALL_AFTER, SLOW_FACTOR, SLOW_FROM};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use bifro_core::queue::PARTITIONS_MAX;
use bifro_core::time::Instant;
use core::time::Duration;
use hashbrown::HashMap;

/// The usual time of a job is an average over about this many.
const AVERAGED_JOBS: u32 = 64;

/// Among workers with equally many keys, the lowest turn is next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    at: Instant,
    number: u64,
}

#[derive(Debug, Default)]
struct Member {
    /// The window that the worker has offered, and the one that its capacity allows.
    offered: u16,
    window: u16,
    /// The number of its jobs, by key.
    keys: HashMap<u64, usize>,
    suspects: usize,
    turn: Turn,
    has_answered: bool,
    /// When it last got a job, if its supervisor may not have sent all of them.
    given_at: Option<Instant>,
}

impl Member {
    fn keys_max(&self) -> usize {
        self.window.min(self.offered).into()
    }

    /// Its place in [`Pool::free`], if it has room.
    fn place(&self, worker: WorkerRef) -> Option<(usize, Turn, WorkerRef)> {
        let has_room = self.has_answered && self.suspects == 0 && self.keys.len() < self.keys_max();
        has_room.then_some((self.keys.len(), self.turn, worker))
    }
}

#[derive(Debug, Default)]
pub(super) struct Pool {
    members: BTreeMap<WorkerRef, Member>,
    /// The members with room, by the number of their keys and by their turn.
    free: BTreeSet<(usize, Turn, WorkerRef)>,
    given: u64,
    usual: Option<Duration>,
}

impl Pool {
    pub(super) fn workers(&self) -> impl Iterator<Item = WorkerRef> {
        self.members.keys().copied()
    }

    pub(super) fn has(&self, worker: WorkerRef) -> bool {
        self.members.contains_key(&worker)
    }

    pub(super) fn have_all_answered(&self) -> bool {
        self.members.values().all(|member| member.has_answered)
    }

    /// The free worker with the fewest keys, and its window.
    pub(super) fn next_free(&self) -> Option<(WorkerRef, usize)> {
        self.free.first().map(|&(.., worker)| (worker, self.members[&worker].keys_max()))
    }

    /// Adds or changes a worker. Each `partition` of a queue begins with another one.
    pub(super) fn offer(&mut self, worker: WorkerRef, window: u16, is_paced: bool, partition: u8) {
        let number = (self.members.len() as u64).wrapping_sub(partition.into()) % u64::from(PARTITIONS_MAX);
        let turn = Turn { number, ..Turn::default() };
        self.members.entry(worker).or_insert(Member { window: FIRST_WINDOW, turn, ..Member::default() });
        self.change(worker, |member| {
            (member.offered, member.window) = (window, if is_paced { member.window } else { window });
        });
    }

    pub(super) fn remove(&mut self, worker: WorkerRef) {
        self.change(worker, |member| member.offered = 0);
        self.members.remove(&worker);
    }

    pub(super) fn note_answer(&mut self, worker: WorkerRef) {
        self.change(worker, |member| member.has_answered = true);
    }

    pub(super) fn give(&mut self, now: Instant, worker: WorkerRef, key: u64, is_suspect: bool) {
        self.given += 1;
        let turn = Turn { at: now, number: self.given };
        self.change(worker, |member| {
            let jobs = member.keys.entry(key).or_default();
            *jobs += 1;
            // A run takes one turn.
            if *jobs == 1 {
                member.turn = turn;
            }
            member.suspects += usize::from(is_suspect);
            member.given_at = Some(now);
        });
    }

    pub(super) fn take_back(&mut self, worker: WorkerRef, key: u64, is_suspect: bool) {
        self.change(worker, |member| {
            let jobs = member.keys.get_mut(&key).expect("the worker was given the job");
            *jobs -= 1;
            if *jobs == 0 {
                member.keys.remove(&key);
            }
            member.suspects -= usize::from(is_suspect);
            member.given_at.take_if(|_| member.keys.is_empty());
        });
    }

    /// A worker has finished a job this long after it was given.
    pub(super) fn note_pace(&mut self, worker: WorkerRef, took: Duration) {
        let usual = self.usual.unwrap_or(took);
        self.usual = Some((usual * (AVERAGED_JOBS - 1) + took) / AVERAGED_JOBS);
        let is_slow = took > SLOW_FROM.max(usual * SLOW_FACTOR);
        self.change(worker, |member| {
            let window = if is_slow { member.window / 2 } else { member.window.saturating_add(1) };
            member.window = window.min(member.offered).max(1);
        });
    }

    /// A worker has returned a job. If another partition keeps it busy, each of its turns would cost a key a recall.
    pub(super) fn note_busy(&mut self, now: Instant, worker: WorkerRef) {
        self.change(worker, |member| member.turn.at = now + BUSY_FOR);
    }

    pub(super) fn may_have_unsent(&self) -> bool {
        self.members.values().any(|member| member.given_at.is_some())
    }

    /// The workers that should return their unsent jobs, because others have none. Each return makes jobs cross the
    /// network again, so they are no more than the idle ones. Those that have had their jobs for longest come first.
    pub(super) fn recall(&mut self, now: Instant) -> Vec<WorkerRef> {
        let idle = self.free.iter().take_while(|&&(keys, ..)| keys == 0).count();
        let given = self.members.iter().filter_map(|(&worker, member)| Some((member.given_at?, worker)));
        let mut due = Vec::from_iter(given.filter(|&(at, _)| at + RECALL_AFTER <= now));
        bifro_core::sort::ascending(&mut due);
        let recalled = Vec::from_iter(due.into_iter().take(idle).map(|(_, worker)| worker));
        for &worker in &recalled {
            self.change(worker, |member| member.given_at = None);
        }
        recalled
    }

    fn change(&mut self, worker: WorkerRef, change: impl FnOnce(&mut Member)) {
        let Some(member) = self.members.get_mut(&worker) else { return };
        let before = member.place(worker);
        change(member);
        let after = member.place(worker);
        if before != after {
            if let Some(place) = before {
                self.free.remove(&place);
            }
            self.free.extend(after);
        }
    }

    pub(super) fn jobs(&self) -> usize {
        self.members.values().flat_map(|member| member.keys.values()).sum()
    }
}
