//! The workers of one shard.
//!
//! ```text
//!  subscribes          unsubscribes, or disconnects            all its deliveries are confirmed
//! ───────────► active ─────────────────────────────► retired ─────────────────────────────────► gone
//! ```
//! A retired worker offers a window of 0. So a new dispatcher still greets it, and learns what it has done.

use super::keys::key_of;
use super::limits::{DEADLINE_TICK, FATES_KEPT_FOR, RESTOCK_WITHIN};
use super::workload::{Task, Workload};
use super::{DispatcherRef, FromWorker, Job, JobRef, Order, ToWorker};
use crate::inbox::Mutation;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec;
use alloc::vec::Vec;
use bifro_core::ids::{InboxSeq, NodeIdx, Slot, TenantIdx};
use bifro_core::jobs::{Departure, Failure, Fate, Handout, JobTerms, Offer};
use bifro_core::queue::{PartitionEntry, Share};
use bifro_core::time::{Instant, earlier};

/// What a [`Supervisor`] asks of its driver.
#[derive(Debug, PartialEq, Eq)]
pub enum SupervisorEffect {
    /// Send a message about the worker with this number to all nodes.
    Announce(TenantIdx, u64, FromWorker),
    /// The same, to one node.
    Tell(NodeIdx, u64, FromWorker),
    /// Send jobs to a client. Answer with [`Supervisor::finish`].
    Send(Handout),
    /// Close a connection that has stopped answering.
    Dismiss(Slot),
}

/// A partition that has greeted a worker.
#[derive(Debug)]
struct Source {
    node: NodeIdx,
    dispatcher: DispatcherRef,
    /// What may not be durable yet.
    fates: BTreeMap<JobRef, Fate>,
}

#[derive(Debug)]
struct Worker {
    conn: Slot,
    tenant: TenantIdx,
    offer: Offer,
    terms: JobTerms,
    sources: BTreeMap<Share, Source>,
    /// Set when it is retired and has no job left.
    kept_until: Option<Instant>,
}

/// Passes jobs from dispatchers to the connections of a shard, and their fates back.
#[derive(Debug, Default)]
pub struct Supervisor {
    workers: BTreeMap<u64, Worker>,
    workloads: BTreeMap<Slot, Workload>,
    last_number: u64,
    /// No deadline is earlier.
    check_at: Option<Instant>,
    /// The connections whose next jobs wait for more answers, and until when.
    stocked: BTreeSet<Slot>,
    restock_at: Option<Instant>,
    /// See [`Self::hold`].
    is_held: bool,
    effects: Vec<SupervisorEffect>,
}

impl Supervisor {
    /// Takes the effects of the calls so far.
    pub fn effects(&mut self) -> impl Iterator<Item = SupervisorEffect> {
        self.effects.drain(..)
    }

    /// All workers, for a node that knows none of them.
    pub fn offers(&self) -> impl Iterator<Item = (TenantIdx, u64, &Offer)> {
        self.workers.iter().map(|(&number, worker)| (worker.tenant, number, &worker.offer))
    }

    /// Sets the queues that a connection works for, each with its terms.
    pub fn set_offers(&mut self, now: Instant, conn: Slot, tenant: TenantIdx, offers: Vec<(Offer, JobTerms)>) {
        let workload = self.workloads.entry(conn).or_default();
        let mut before = core::mem::take(&mut workload.workers);
        for (offer, terms) in offers {
            let known = before.extract_if(.., |number| self.workers[number].offer.queue == offer.queue).next();
            self.last_number += u64::from(known.is_none());
            let number = known.unwrap_or(self.last_number);
            let old = self.workers.remove(&number);
            if old.as_ref().is_none_or(|old| old.offer != offer) {
                self.effects.push(SupervisorEffect::Announce(tenant, number, FromWorker::Offers(offer.clone())));
            }
            let sources = old.map_or_default(|old| old.sources);
            self.workers.insert(number, Worker { conn, tenant, offer, terms, sources, kept_until: None });
            workload.workers.push(number);
        }
        before.into_iter().for_each(|number| self.retire(now, number));
        self.send(now, conn);
    }

    /// A connection has ended.
    pub fn close(&mut self, now: Instant, conn: Slot, departure: Departure) {
        let fate = match departure {
            Departure::SentAway => Fate::Returned,
            Departure::Orderly if self.workloads.get(&conn).is_some_and(Workload::may_have_had_enough) => {
                Fate::Suspected
            }
            Departure::Orderly => Fate::Failed(Failure::Left),
            Departure::Abrupt => Fate::Failed(Failure::Crashed),
        };
        self.clear_workload(now, conn, fate);
    }

    /// The deliveries with these tickets have ended.
    pub fn finish(&mut self, now: Instant, conn: Slot, tickets: impl IntoIterator<Item = InboxSeq>, fate: Fate) {
        for ticket in tickets {
            if let Some(task) = self.workloads.get_mut(&conn).and_then(|workload| workload.finish(now, ticket, fate)) {
                self.end_delivery(now, conn, task, fate);
            }
        }
        // One write for each job would cost more than all else.
        if self.workloads.get(&conn).is_some_and(Workload::is_stocked) {
            self.stocked.insert(conn);
            self.restock_at.get_or_insert(now + RESTOCK_WITHIN);
        } else {
            self.send(now, conn);
        }
    }

    /// Takes an order from a dispatcher on `node`.
    pub fn handle_order(&mut self, now: Instant, node: NodeIdx, message: ToWorker) {
        let ToWorker { worker: number, from, share, order } = message;
        let Some(worker) = self.workers.get_mut(&number) else { return };
        let (conn, window) = (worker.conn, worker.offer.window);
        let JobTerms { ack_timeout, is_paced, keeps_order, .. } = worker.terms;
        let source = worker.sources.entry(share).or_insert(Source { node, dispatcher: from, fates: BTreeMap::new() });
        if from < source.dispatcher {
            return;
        }
        let is_its = |task: &Task| (task.worker, task.share) == (number, share);
        match order {
            Order::Greet => {
                (source.node, source.dispatcher) = (node, from);
                let mut reports = Vec::from_iter(source.fates.iter().map(|(&job, &fate)| (job, Some(fate))));
                if let Some(workload) = self.workloads.get_mut(&conn) {
                    workload.take_unsent(is_its);
                    reports.extend(workload.sent().filter(|task| is_its(task)).map(|task| (task.job.id, None)));
                }
                let answer = FromWorker::Reports { to: from, are_all: true, reports };
                self.effects.push(SupervisorEffect::Tell(node, number, answer));
            }
            Order::Take(jobs) => {
                for (job, followers) in runs(share, jobs, keeps_order) {
                    let task = Task { worker: number, share, job, followers, window, is_paced, ack_timeout };
                    match self.workloads.get_mut(&conn).filter(|_| window > 0) {
                        Some(workload) => workload.push(task),
                        None => self.return_run(task),
                    }
                }
            }
            // A suspect would never get a busy worker to itself if it moved on.
            Order::Recall => self.return_unsent(conn, |task| is_its(task) && !task.job.is_suspect),
            Order::Forget(jobs) => {
                jobs.iter().for_each(|job| _ = source.fates.remove(job));
                return self.remove_if_done(now, number);
            }
        }
        self.send(now, conn);
    }

    /// The link to a node has ended. Its dispatchers give the unsent jobs to other workers.
    pub fn link_down(&mut self, now: Instant, node: NodeIdx) {
        for workload in self.workloads.values_mut() {
            workload.take_unsent(|task| self.workers[&task.worker].sources[&task.share].node == node);
        }
        Vec::from_iter(self.workloads.keys().copied()).into_iter().for_each(|conn| self.send(now, conn));
    }

    /// Sends no jobs until [`Self::release`], because the shard has stood still. Other workers may have done these jobs
    /// meanwhile, and later ones with the same keys.
    pub const fn hold(&mut self) {
        self.is_held = true;
    }

    /// Whether it waits for [`Self::release`].
    pub const fn is_held(&self) -> bool {
        self.is_held
    }

    /// No outdated order can come any more. Returns the unsent jobs, so that only current dispatchers hand them out.
    pub fn release(&mut self, now: Instant) {
        self.is_held = false;
        for conn in Vec::from_iter(self.workloads.keys().copied()) {
            self.return_unsent(conn, |_| true);
            self.send(now, conn);
        }
    }

    /// When [`Self::handle_timeout`] is due.
    #[inline]
    pub fn next_timeout(&self) -> Option<Instant> {
        earlier(self.check_at, self.restock_at)
    }

    /// Sends the jobs that have waited for more answers, and ends the deliveries that are overdue.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.restock_at.take_if(|at| *at <= now).is_some() {
            core::mem::take(&mut self.stocked).into_iter().for_each(|conn| self.send(now, conn));
        }
        if self.check_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        for conn in Vec::from_iter(self.workloads.keys().copied()) {
            while let Some(workload) =
                self.workloads.get_mut(&conn).filter(|it| it.deadline().is_some_and(|at| at <= now))
            {
                if let Some(task) = workload.take_overdue() {
                    self.end_delivery(now, conn, task, Fate::Failed(Failure::Overdue));
                } else {
                    self.effects.push(SupervisorEffect::Dismiss(conn));
                    self.clear_workload(now, conn, Fate::Failed(Failure::Overdue));
                }
            }
            self.send(now, conn);
        }
        Vec::from_iter(self.workers.keys().copied()).into_iter().for_each(|number| self.remove_if_done(now, number));
    }

    fn check_by(&mut self, deadline: Option<Instant>) {
        self.check_at = earlier(self.check_at, deadline.map(|at| at.next_tick(DEADLINE_TICK)));
    }

    fn send(&mut self, now: Instant, conn: Slot) {
        let Some(workload) = self.workloads.get_mut(&conn).filter(|_| !self.is_held) else { return };
        while let Some((ticket, Task { worker, job, .. })) = workload.send_next(now) {
            let (queue, job) = (&self.workers[worker].offer.queue, (job.id.delivery, job.entry.clone()));
            match self.effects.last_mut() {
                Some(SupervisorEffect::Send(last)) if last.conn == conn && last.queue == *queue => last.jobs.push(job),
                _ => {
                    let handout = Handout { conn, queue: queue.clone(), first: ticket, jobs: vec![job] };
                    self.effects.push(SupervisorEffect::Send(handout));
                }
            }
        }
        let deadline = workload.deadline().or(workload.trial_at());
        self.check_by(deadline);
    }

    fn end_delivery(&mut self, now: Instant, conn: Slot, mut task: Task, fate: Fate) {
        self.report(&task, fate);
        if let Some(rest) = task.take_rest() {
            if matches!(fate, Fate::Done | Fate::Expired) || Mutation::OvertakeFailedJobs.is_planted() {
                self.workloads.get_mut(&conn).expect("the job came from this workload").push(rest);
            } else {
                self.return_run(rest);
            }
        }
        self.remove_if_done(now, task.worker);
    }

    fn return_unsent(&mut self, conn: Slot, is_meant: impl Fn(&Task) -> bool) {
        let Some(workload) = self.workloads.get_mut(&conn) else { return };
        workload.take_unsent(is_meant).into_iter().for_each(|task| self.return_run(task));
    }

    fn return_run(&mut self, first: Task) {
        let mut next = Some(first);
        while let Some(mut task) = next {
            self.report(&task, Fate::Returned);
            next = task.take_rest();
        }
    }

    fn report(&mut self, task: &Task, fate: Fate) {
        let source = self.workers.get_mut(&task.worker).and_then(|worker| worker.sources.get_mut(&task.share));
        let Source { node, dispatcher, fates } = source.expect("a worker stays while it has jobs");
        if fate != Fate::Returned {
            fates.insert(task.job.id, fate);
        }
        let report = (task.job.id, Some(fate));
        for effect in self.effects.iter_mut().rev() {
            let SupervisorEffect::Tell(at, worker, FromWorker::Reports { to, reports, .. }) = effect else { break };
            if (*at, *worker, *to) == (*node, task.worker, *dispatcher) {
                return reports.push(report);
            }
        }
        let reports = FromWorker::Reports { to: *dispatcher, are_all: false, reports: vec![report] };
        self.effects.push(SupervisorEffect::Tell(*node, task.worker, reports));
    }

    /// Ends all work of a connection.
    fn clear_workload(&mut self, now: Instant, conn: Slot, fate: Fate) {
        let Some(workload) = self.workloads.get_mut(&conn) else { return };
        core::mem::take(&mut workload.workers).into_iter().for_each(|number| self.retire(now, number));
        let sent = Vec::from_iter(self.workloads.remove(&conn).into_iter().flat_map(Workload::into_sent));
        for (nth, task) in sent.iter().enumerate() {
            let own = match fate {
                // Only a job that was alone is blamed.
                _ if sent.len() == 1 => fate,
                Fate::Returned => fate,
                // The worker may have had too many jobs. Suspects will show its capacity.
                Fate::Failed(Failure::Overdue) => Fate::Suspected,
                // Most workers end for reasons of their own, and each suspect occupies all threads of another one.
                _ if nth > 0 && task.job.id.delivery == 1 => Fate::Interrupted,
                _ => Fate::Suspected,
            };
            self.report(task, own);
        }
        sent.iter().for_each(|task| self.remove_if_done(now, task.worker));
    }

    fn retire(&mut self, now: Instant, number: u64) {
        let Some(Worker { conn, tenant, offer, .. }) = self.workers.get_mut(&number) else { return };
        offer.window = 0;
        self.effects.push(SupervisorEffect::Announce(*tenant, number, FromWorker::Offers(offer.clone())));
        let conn = *conn;
        self.return_unsent(conn, |task| task.worker == number);
        self.remove_if_done(now, number);
    }

    fn remove_if_done(&mut self, now: Instant, number: u64) {
        let Some(worker) = self.workers.get_mut(&number).filter(|worker| worker.offer.window == 0) else { return };
        if self.workloads.get(&worker.conn).is_some_and(|workload| workload.sent().any(|task| task.worker == number)) {
            return;
        }
        let kept_until = *worker.kept_until.get_or_insert(now + FATES_KEPT_FOR);
        if now < kept_until && worker.sources.values().any(|source| !source.fates.is_empty()) {
            return self.check_by(Some(kept_until));
        }
        let gone = FromWorker::Gone(worker.offer.queue.clone());
        self.effects.push(SupervisorEffect::Announce(worker.tenant, number, gone));
        self.workers.remove(&number);
    }
}

/// Divides an order into runs, each as its first job and the others. The jobs of a key are side by side.
fn runs(share: Share, jobs: Vec<Job>, keeps_order: bool) -> impl Iterator<Item = (Job, VecDeque<Job>)> {
    let keyed = move |job: Job| {
        let entry = PartitionEntry::read(&mut &*job.entry).expect("an entry is checked when it reaches a node");
        (key_of(share, entry.topic), job)
    };
    let mut jobs = jobs.into_iter().map(keyed).peekable();
    core::iter::from_fn(move || {
        let (key, first) = jobs.next()?;
        let followers = core::iter::from_fn(|| jobs.next_if(|(next, _)| keeps_order && *next == key));
        Some((first, followers.map(|(_, job)| job).collect()))
    })
}
