//! The reader of a partition whose entries go to workers.
//!
//! ```text
//!         its key and a worker are free       done, expired
//! Waiting ────────────────────────────► Out ────────────────► settled
//!    ▲◄─ returned, or its worker ended ──┤                       ▲ commit
//!    └─────── Pausing ◄───── failed ─────┴─ failed for good ─► Dying
//! ```
//! A worker gets the waiting jobs of a free key as one run, which is no longer than its window. The key is free again
//! when all of them have ended. So a key is with one worker at a time, and does not stay with a slow one.

mod storage;

use super::keys::{Claim, Keys};
use super::limits::{DOUBLINGS_MAX, GREETING_TIMEOUT, ORDER_BYTES_MAX, RECALL_AFTER, STEP_MAX};
use super::pool::Pool;
use super::{Job, JobRef, Order, Report, WorkerRef};
use crate::inbox::Mutation;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::jobs::{Failure, Fate, JobTerms, Trouble};
use bifro_core::queue::{Note, Position, Settlement, Share};
use bifro_core::time::Instant;
use storage::Storage;

/// What a [`Dispatcher`] asks of its driver.
#[derive(Debug, PartialEq, Eq)]
pub enum DispatcherEffect {
    /// Read the backlog from a place on, for the reader with this epoch. Answer with [`Dispatcher::handle_batch`].
    Read(u64, Position),
    /// Commit. Answer with [`Dispatcher::handle_committed`].
    Commit(Settlement),
    /// Send an order to a worker.
    Tell(WorkerRef, Order),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    Waiting,
    Out {
        worker: WorkerRef,
        since: Instant,
        is_alone: bool,
    },
    Pausing {
        until: Instant,
    },
    /// It leaves when its dead letter is durable. Until then its key waits, because a new leader would retry it.
    Dying,
}

impl State {
    fn claim(self) -> Claim {
        match self {
            Self::Waiting => Claim::Waits,
            Self::Out { .. } if Mutation::LeaveKeysFree.is_planted() => Claim::None,
            Self::Out { .. } | Self::Pausing { .. } | Self::Dying => Claim::Binds,
        }
    }
}

/// A job that is not settled.
#[derive(Debug)]
struct Open {
    /// The place before it.
    place: Position,
    stamp: u64,
    key: u64,
    entry: Arc<[u8]>,
    state: State,
    is_suspect: bool,
    is_on_trial: bool,
    was_returned: bool,
}

/// Hands out the jobs of one partition.
///
/// # Contract
/// Call [`Self::advance`] after any number of the other calls, and at [`Self::next_timeout`]. Only it has effects.
/// Messages to and from a worker arrive in order, or the worker is removed.
#[derive(Debug)]
pub struct Dispatcher {
    share: Share,
    terms: JobTerms,
    /// By ordinal.
    jobs: BTreeMap<u64, Open>,
    keys: Keys,
    pool: Pool,
    pauses: BTreeSet<(Instant, u64)>,
    /// The jobs that are being retried, each with its last failure if this dispatcher has seen one.
    failing: BTreeMap<u64, Option<Failure>>,
    /// The reasons of the dying jobs.
    dying: BTreeMap<u64, String>,
    note: Note,
    storage: Storage,
    /// Reports about jobs that are not read yet.
    early: BTreeMap<u64, Vec<(WorkerRef, Report)>>,
    /// Orders for the next [`Self::advance`].
    orders: Vec<(WorkerRef, Order)>,
    /// Set while workers may have jobs that this dispatcher does not know of.
    gathers_until: Option<Instant>,
    recall_at: Option<Instant>,
    /// The last step has reached its limit.
    has_more: bool,
}

impl Dispatcher {
    /// The reader that has claimed a partition with this epoch, and has found this note.
    pub fn new(now: Instant, share: Share, terms: JobTerms, epoch: u64, note: Note) -> Self {
        Self {
            share,
            terms,
            jobs: BTreeMap::new(),
            keys: Keys::default(),
            pool: Pool::default(),
            pauses: BTreeSet::new(),
            failing: BTreeMap::new(),
            dying: BTreeMap::new(),
            note,
            storage: Storage::new(epoch),
            early: BTreeMap::new(),
            orders: Vec::new(),
            gathers_until: Some(now + GREETING_TIMEOUT),
            recall_at: None,
            has_more: false,
        }
    }

    /// The declaration has changed, but not in [`JobTerms::keeps_order`].
    pub const fn set_terms(&mut self, terms: JobTerms) {
        self.terms = terms;
    }

    /// A worker is new, or has another window.
    pub fn handle_offer(&mut self, worker: WorkerRef, window: u16) {
        if !self.pool.has(worker) {
            self.orders.push((worker, Order::Greet));
        }
        self.pool.offer(worker, window, self.terms.is_paced, self.share.index);
    }

    /// A worker is gone, or cannot be reached. That is not the fault of its jobs.
    pub fn remove_worker(&mut self, gone: WorkerRef) {
        let is_its = |job: &Open| matches!(job.state, State::Out { worker, .. } if worker == gone);
        for ordinal in Vec::from_iter(self.jobs.iter().filter(|(_, job)| is_its(job)).map(|(&ordinal, _)| ordinal)) {
            self.set_state(ordinal, State::Waiting);
        }
        self.pool.remove(gone);
    }

    /// See [`FromWorker::Reports`](super::FromWorker::Reports).
    pub fn handle_reports(&mut self, now: Instant, worker: WorkerRef, are_all: bool, reports: &[Report]) {
        for &report in reports {
            if self.storage.has_read(report.0.ordinal) {
                self.apply(now, worker, report);
            } else {
                self.early.entry(report.0.ordinal).or_default().push((worker, report));
            }
        }
        if are_all {
            self.pool.note_answer(worker);
        }
    }

    /// Gives up the oldest job that is being retried, and returns its ordinal.
    pub fn skip(&mut self) -> Option<u64> {
        let ordinal = *self.failing.first_key_value()?.0;
        self.give_up(ordinal, "an operator has skipped it".into());
        Some(ordinal)
    }

    /// Whether the dead letter of a job is not durable yet.
    pub fn is_dying(&self, ordinal: u64) -> bool {
        self.dying.contains_key(&ordinal)
    }

    /// What an operator should know.
    pub fn trouble(&self) -> Option<Trouble> {
        let retrying = self.failing.values().next().map(|&failure| Trouble::Retrying(failure));
        self.storage.are_letters_full().then_some(Trouble::LettersFull).or(retrying)
    }

    /// Whether it has no worker, and knows nothing that the partition does not know.
    pub fn is_needless(&self) -> bool {
        self.pool.workers().next().is_none()
            && self.storage.is_committed()
            && self.failing.is_empty()
            && self.dying.is_empty()
            && self.jobs.keys().all(|&ordinal| self.note.deliveries(ordinal) == 0)
    }

    /// Whether a worker has room, but the limits of open jobs keep further keys from being read.
    pub fn is_crowded(&self, bytes_max: usize) -> bool {
        !self.has_room(bytes_max) && self.keys.next_ready().is_none() && self.pool.next_free().is_some()
    }

    /// When [`Self::advance`] is due without another call.
    pub fn next_timeout(&self) -> Option<Instant> {
        let pause = self.pauses.first().map(|&(until, _)| until);
        [self.has_more.then(Instant::default), pause, self.gathers_until, self.recall_at, self.next_commit()]
            .into_iter()
            .flatten()
            .min()
    }

    /// Takes a step. The open jobs may have `bytes_max`. `knows_all` says that every node has named its workers.
    pub fn advance(&mut self, now: Instant, bytes_max: usize, knows_all: bool, out: &mut Vec<DispatcherEffect>) {
        self.has_more = false;
        self.read(now, bytes_max, out);
        while let Some(&(_, ordinal)) = self.pauses.first().filter(|(until, _)| *until <= now) {
            self.set_state(ordinal, State::Waiting);
        }
        self.gathers_until.take_if(|until| *until <= now || knows_all && self.pool.have_all_answered());
        if self.gathers_until.is_none() {
            self.hand_out(now);
        }
        if self.recall_at.is_some_and(|at| at <= now) {
            self.orders.extend(self.pool.recall(now).into_iter().map(|worker| (worker, Order::Recall)));
            self.recall_at = self.pool.may_have_unsent().then_some(now + RECALL_AFTER);
        }
        out.extend(self.orders.drain(..).map(|(worker, order)| DispatcherEffect::Tell(worker, order)));
        self.commit(now, out);
    }

    fn hand_out(&mut self, now: Instant) {
        let mut given = BTreeMap::<WorkerRef, (Vec<Job>, usize)>::new();
        for _ in 0..STEP_MAX {
            let Some((first, (worker, window))) = self.keys.next_ready().zip(self.pool.next_free()) else { break };
            let Open { key, was_returned: goes_first, .. } = self.jobs[&first];
            let (jobs, bytes) = given.entry(worker).or_default();
            let first_bytes = self.jobs[&first].entry.len();
            if !jobs.is_empty() && *bytes + first_bytes > ORDER_BYTES_MAX {
                self.orders.push((worker, Order::Take(core::mem::take(jobs))));
                *bytes = 0;
            }
            *bytes += first_bytes;
            jobs.push(self.give(now, worker, first, goes_first));
            let followers = if self.may_fail(first) { 0 } else { window - 1 };
            for _ in 0..followers {
                let Some(next) = self.keys.first_waiting(key).filter(|&it| !self.may_fail(it)) else {
                    break;
                };
                // A key stays within one order, because the supervisor may return its jobs before the next order
                // arrives.
                *bytes += self.jobs[&next].entry.len();
                if *bytes > ORDER_BYTES_MAX {
                    break;
                }
                jobs.push(self.give(now, worker, next, goes_first));
            }
            self.recall_at.get_or_insert(now + RECALL_AFTER);
        }
        self.has_more |= self.keys.next_ready().and(self.pool.next_free()).is_some();
        self.orders.extend(given.into_iter().map(|(worker, (jobs, _))| (worker, Order::Take(jobs))));
    }

    /// Such a job is no part of a run, because a suspect must be alone, and the rest would probably be returned.
    fn may_fail(&self, ordinal: u64) -> bool {
        self.jobs[&ordinal].is_suspect || self.failing.contains_key(&ordinal)
    }

    fn give(&mut self, now: Instant, worker: WorkerRef, ordinal: u64, goes_first: bool) -> Job {
        let &Open { stamp, is_suspect, is_on_trial, ref entry, .. } = &self.jobs[&ordinal];
        let id = JobRef { ordinal, stamp, delivery: self.note.deliveries(ordinal).saturating_add(1) };
        let job = Job { id, is_suspect, is_on_trial, goes_first, entry: entry.clone() };
        self.set_state(ordinal, State::Out { worker, since: now, is_alone: is_suspect });
        job
    }

    /// A report may come twice, or be about what an earlier dispatcher has handed out.
    fn apply(&mut self, now: Instant, from: WorkerRef, (id, fate): Report) {
        if fate.is_some_and(|fate| fate != Fate::Returned) {
            self.storage.confirm_later(from, id);
        }
        let JobRef { ordinal, stamp, delivery } = id;
        let is_news = delivery > self.note.deliveries(ordinal);
        let Some(job) = self.jobs.get_mut(&ordinal).filter(|job| job.stamp == stamp && is_news) else { return };
        match (job.state, fate) {
            (State::Dying, _) => return,
            (State::Out { worker, .. }, _) if worker != from => return,
            (State::Out { since, .. }, Some(Fate::Done)) if self.terms.is_paced => {
                self.pool.note_pace(from, now.since(since))
            }
            (State::Out { .. }, Some(Fate::Returned)) => self.pool.note_busy(now, from),
            _ => {}
        }
        job.was_returned = fate == Some(Fate::Returned);
        job.is_on_trial |= job.is_suspect && matches!(fate, Some(Fate::Suspected | Fate::Failed(Failure::Left)));
        job.is_suspect |= match fate {
            Some(Fate::Suspected | Fate::Failed(Failure::Crashed | Failure::Left)) => true,
            // Its last delivery must show whether it is the cause.
            Some(Fate::Interrupted) => delivery.saturating_add(1) >= self.terms.deliveries_max,
            _ => false,
        };
        let is_alone = job.is_suspect;
        match fate {
            None if !self.pool.has(from) || Mutation::IgnoreHeldJobs.is_planted() => {}
            None => {
                self.note.set_deliveries(ordinal, delivery - 1);
                self.set_state(ordinal, State::Out { worker: from, since: now, is_alone });
            }
            Some(Fate::Done) => self.settle(ordinal),
            Some(Fate::Expired) => {
                self.storage.count_expired();
                self.settle(ordinal);
            }
            Some(Fate::Returned) => self.set_state(ordinal, State::Waiting),
            Some(Fate::Suspected) if Mutation::SettleSuspects.is_planted() => self.settle(ordinal),
            Some(Fate::Interrupted | Fate::Suspected) => {
                self.note.set_deliveries(ordinal, delivery);
                self.set_state(ordinal, State::Waiting);
            }
            Some(Fate::Failed(failure @ Failure::TooLarge)) => self.give_up(ordinal, failure.to_string()),
            Some(Fate::Failed(failure)) if delivery >= self.terms.deliveries_max => {
                self.give_up(ordinal, format!("in delivery {delivery}, {failure}"));
            }
            Some(Fate::Failed(failure)) => {
                self.note.set_deliveries(ordinal, delivery);
                self.retry_later(now, ordinal, Some(failure));
            }
        }
    }

    fn retry_later(&mut self, now: Instant, ordinal: u64, failure: Option<Failure>) {
        let doublings = (self.note.deliveries(ordinal) - 1).min(DOUBLINGS_MAX);
        self.failing.insert(ordinal, failure);
        self.set_state(ordinal, State::Pausing { until: now + self.terms.retry_delay * (1 << doublings) });
    }

    fn give_up(&mut self, ordinal: u64, reason: String) {
        self.set_state(ordinal, State::Dying);
        self.failing.remove(&ordinal);
        self.dying.insert(ordinal, reason);
    }

    fn settle(&mut self, ordinal: u64) {
        let job = self.jobs.remove(&ordinal).expect("only an open job is settled");
        self.leave_state(ordinal, job.key, job.state);
        self.keys.change(job.key, ordinal, job.state.claim(), Claim::None);
        self.failing.remove(&ordinal);
        self.dying.remove(&ordinal);
        self.note.settle(ordinal);
        self.storage.open_bytes -= job.entry.len();
    }

    fn leave_state(&mut self, ordinal: u64, key: u64, state: State) {
        match state {
            State::Out { worker, is_alone, .. } => self.pool.take_back(worker, key, is_alone),
            State::Pausing { until } => _ = self.pauses.remove(&(until, ordinal)),
            State::Waiting | State::Dying => {}
        }
    }

    /// Changes the state of a job, and all that is derived from it.
    fn set_state(&mut self, ordinal: u64, state: State) {
        let job = self.jobs.get_mut(&ordinal).expect("the indexes have only open jobs");
        let (key, before) = (job.key, core::mem::replace(&mut job.state, state));
        self.leave_state(ordinal, key, before);
        match state {
            State::Out { worker, since, is_alone } => self.pool.give(since, worker, key, is_alone),
            State::Pausing { until } => _ = self.pauses.insert((until, ordinal)),
            State::Waiting | State::Dying => {}
        }
        self.keys.change(key, ordinal, before.claim(), state.claim());
    }

    /// Checks the invariants.
    ///
    /// # Panics
    /// If one does not hold.
    pub fn validate(&self) {
        let count = |is_in: fn(State) -> bool| self.jobs.values().filter(|job| is_in(job.state)).count();
        assert_eq!(
            count(|state| matches!(state, State::Out { .. })),
            self.pool.jobs(),
            "a job that is out has a worker"
        );
        assert_eq!(count(|state| matches!(state, State::Pausing { .. })), self.pauses.len(), "each pause ends");
        assert_eq!(count(|state| state == State::Dying), self.dying.len(), "each dead letter has a reason");
        assert_eq!(self.jobs.values().map(|job| job.entry.len()).sum::<usize>(), self.storage.open_bytes);
        assert!(!self.jobs.keys().any(|&ordinal| self.note.is_settled(ordinal)), "no open job is settled");
    }
}
