//! Starts, drives and ends the dispatchers of the partitions that this shard serves.
//!
//! Every shard knows all workers of the cluster. So a new leader can greet them at once. A dispatcher may be ended at
//! any time, because the next one learns from the partition and the supervisors what it has known.

use super::JobMessage;
use crate::context::Context;
use crate::dist::DistService;
use crate::inbox::InboxService;
use bifro_core::admin::Reply;
use bifro_core::ids::{RangeIdx, TenantIdx};
use bifro_core::jobs::{JobCatalog, JobCommand, JobReport, JobTerms, Offer, Trouble};
use bifro_core::queue::{LogKind, PartitionId, PartitionOp, PartitionOutcome, QueueSelector, Share};
use bifro_core::tenant::{TenantCtx, TenantName};
use bifro_core::time::Instant;
use bifro_range::jobs::limits::OPEN_BYTES_MAX;
use bifro_range::jobs::{Dispatcher, DispatcherEffect, DispatcherRef, FromWorker, Order, Site, ToWorker, WorkerRef};
use litemap::LiteMap;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// The open jobs of all dispatchers share this part of the shard's memory budget.
const BUDGET_DIVISOR: u64 = 16;

/// Dispatchers that take a step in one turn of the shard. Those that have waited longest come first.
const STEPS_PER_TURN: usize = 16;

/// How often a dispatcher logs that it makes dead letters.
const LETTER_LOG_INTERVAL: Duration = Duration::from_secs(60);

type QueueName = (TenantName, Arc<str>);

/// A queue that has workers, or dispatchers on this shard.
struct Queue {
    tenant: Arc<TenantCtx>,
    workers: BTreeMap<WorkerRef, Offer>,
    dispatchers: LiteMap<Share, u64>,
}

/// A dispatcher, and what its driver needs.
struct Running {
    me: DispatcherRef,
    queue: QueueName,
    partition: PartitionId,
    range: RangeIdx,
    terms: JobTerms,
    /// `None` until the partition is claimed.
    machine: Option<Dispatcher>,
    /// It takes one step in a turn, so the next one is not before this.
    rests_until: Instant,
    /// Its entry in [`Dispatchers::due`].
    due_at: Option<Instant>,
    /// Operators that wait for the dead letter of the job with this ordinal.
    skips: Vec<(u64, Reply<PartitionOutcome>)>,
    is_crowded: bool,
    logs_letters_at: Instant,
}

/// The outcomes of operations on partitions, each with the number of its dispatcher.
struct Outcomes(mpsc::Sender<(u64, PartitionOutcome)>, mpsc::Receiver<(u64, PartitionOutcome)>);

impl Default for Outcomes {
    fn default() -> Self {
        let (sender, receiver) = mpsc::channel();
        Self(sender, receiver)
    }
}

#[derive(Default)]
pub(crate) struct Dispatchers {
    catalog: Arc<JobCatalog>,
    queues: BTreeMap<QueueName, Queue>,
    running: BTreeMap<u64, Running>,
    last_number: u64,
    /// When each dispatcher must advance.
    due: BTreeSet<(Instant, u64)>,
    /// The queues that may lack dispatchers, or have outdated ones.
    unreviewed: Option<QueueSelector>,
    /// Operations that are to be begun.
    operations: Vec<(u64, PartitionOp)>,
    outcomes: Outcomes,
    /// The time of the last turn, and the steps in it.
    turn: (Instant, usize),
    budget_bytes: u64,
    knows_all_workers: bool,
}

impl Running {
    fn schedule(&mut self, due: &mut BTreeSet<(Instant, u64)>, at: Option<Instant>) {
        let at = at.map(|at| at.max(self.rests_until));
        if let Some(before) = std::mem::replace(&mut self.due_at, at) {
            due.remove(&(before, self.me.number));
        }
        due.extend(at.map(|at| (at, self.me.number)));
    }

    /// Returns the machine for a call, after which its next step is due.
    fn touch(&mut self, due: &mut BTreeSet<(Instant, u64)>) -> Option<&mut Dispatcher> {
        self.schedule(due, Some(Instant::default()));
        self.machine.as_mut()
    }

    fn tell(&self, cx: &mut Context, WorkerRef { site, number }: WorkerRef, order: Order) {
        let order = ToWorker { worker: number, from: self.me, share: self.partition.share, order };
        cx.out.send(site.gateway, JobMessage::Order(site, order));
    }

    fn handle_committed(&mut self, now: Instant, had_room: bool) {
        let Some(machine) = &mut self.machine else { return };
        if machine.handle_committed(now, had_room) > 0 && self.logs_letters_at <= now {
            self.logs_letters_at = now + LETTER_LOG_INTERVAL;
            let (tenant, queue) = (&*self.queue.0, &*self.queue.1);
            tracing::warn!(
                tenant,
                queue,
                "a job is a dead letter: `bifroctl queue messages NAME --tenant TENANT --dead` says why"
            );
        }
        for (_, reply) in self.skips.extract_if(.., |(ordinal, _)| !had_room || !machine.is_dying(*ordinal)) {
            reply.send(if had_room { PartitionOutcome::Done(1) } else { PartitionOutcome::Full });
        }
    }
}

impl Dispatchers {
    pub(crate) const fn set_memory_budget(&mut self, bytes: u64) {
        self.budget_bytes = bytes / BUDGET_DIVISOR;
    }

    pub(crate) fn set_catalog(&mut self, catalog: Arc<JobCatalog>) {
        self.catalog = catalog;
        self.review_all();
    }

    /// Call it when this shard begins or ceases to serve a range.
    pub(crate) fn review_all(&mut self) {
        self.unreviewed = (!self.queues.is_empty()).then(QueueSelector::default);
    }

    fn review_one(&mut self, (tenant, name): &QueueName) {
        let only = QueueSelector { tenant: Some(tenant.to_string()), name: Some(name.to_string()) };
        let has_others =
            self.unreviewed.as_ref().is_some_and(|it| (&it.tenant, &it.name) != (&only.tenant, &only.name));
        self.unreviewed = Some(if has_others { QueueSelector::default() } else { only });
    }

    pub(super) fn handle(
        &mut self,
        cx: &Context,
        now: Instant,
        tenant: Option<TenantIdx>,
        worker: WorkerRef,
        message: FromWorker,
    ) {
        match (message, tenant.and_then(|tenant| cx.tenants.get(tenant))) {
            (FromWorker::Reports { to, are_all, reports }, _) => {
                let running = self.running.get_mut(&to.number).filter(|running| running.me == to);
                if let Some(machine) = running.and_then(|running| running.touch(&mut self.due)) {
                    machine.handle_reports(now, worker, are_all, &reports);
                }
            }
            (FromWorker::Offers(offer), Some(tenant)) => {
                let name = (tenant.name.clone(), offer.queue.clone());
                if self.queues.get(&name).is_none_or(|queue| queue.workers.is_empty()) {
                    self.review_one(&name);
                }
                self.for_each(&name, |machine| machine.handle_offer(worker, offer.window));
                let new = || Queue { tenant: tenant.clone(), workers: BTreeMap::new(), dispatchers: LiteMap::new() };
                self.queues.entry(name).or_insert_with(new).workers.insert(worker, offer);
            }
            (FromWorker::Gone(queue), Some(tenant)) => self.remove_worker(&(tenant.name.clone(), queue), worker),
            (_, None) => {}
        }
    }

    pub(super) fn lose(&mut self, site: Site) {
        let (mut lost, its) = (Vec::new(), WorkerRef { site, number: 0 }..=WorkerRef { site, number: u64::MAX });
        for (name, queue) in &self.queues {
            lost.extend(queue.workers.range(its.clone()).map(|(&worker, _)| (name.clone(), worker)));
        }
        lost.into_iter().for_each(|(name, worker)| self.remove_worker(&name, worker));
    }

    fn remove_worker(&mut self, name: &QueueName, worker: WorkerRef) {
        self.for_each(name, |machine| machine.remove_worker(worker));
        self.shrink(name, |queue| _ = queue.workers.remove(&worker));
    }

    /// Takes something from a queue, and forgets the queue if that was all.
    fn shrink(&mut self, name: &QueueName, take: impl FnOnce(&mut Queue)) {
        let Some(queue) = self.queues.get_mut(name) else { return };
        take(queue);
        if queue.workers.is_empty() && queue.dispatchers.is_empty() {
            self.queues.remove(name);
        }
    }

    fn for_each(&mut self, name: &QueueName, mut call: impl FnMut(&mut Dispatcher)) {
        for number in self.queues.get(name).into_iter().flat_map(|queue| queue.dispatchers.values()) {
            self.running.get_mut(number).and_then(|it| it.touch(&mut self.due)).into_iter().for_each(&mut call);
        }
    }

    /// Somebody else operates on a partition. It may be new, or its dispatcher may no longer have the right jobs.
    pub(crate) fn notice(&mut self, cx: &mut Context, tenant: &TenantCtx, id: &PartitionId, op: &PartitionOp) {
        use PartitionOp::{Claim, Clear, Declare, Delete, Prune, Restore, Resume, Rewind};
        let name = (tenant.name.clone(), id.queue.as_str().into());
        match (self.queues.get(&name).map(|queue| queue.dispatchers.get(&id.share)), op) {
            (Some(None), Declare(..) | Restore(..)) => self.review_one(&name),
            (Some(Some(&number)), Claim | Resume | Rewind { .. } | Clear(LogKind::Backlog) | Delete | Prune) => {
                self.restart(cx, number);
            }
            _ => {}
        }
    }

    pub(crate) fn administer(&mut self, cx: &Context, command: JobCommand) {
        match command {
            JobCommand::Report(reply) => reply.send(self.queues.iter().map(|it| self.report(it)).collect()),
            JobCommand::Skip(tenant, id, reply) => {
                let name = cx.tenants.get(tenant).map(|tenant| (tenant.name.clone(), id.queue.into()));
                let number = name.and_then(|name| self.queues.get(&name)?.dispatchers.get(&id.share));
                let running = number.and_then(|number| self.running.get_mut(number));
                match running.and_then(|running| Some((running.touch(&mut self.due)?.skip()?, running))) {
                    Some((ordinal, running)) => running.skips.push((ordinal, reply)),
                    None => reply.send(PartitionOutcome::Done(0)),
                }
            }
        }
    }

    fn report(&self, ((tenant, name), queue): (&QueueName, &Queue)) -> JobReport {
        let trouble = |it: &Running| {
            let trouble = it.machine.as_ref()?.trouble().or(it.is_crowded.then_some(Trouble::Crowded))?;
            Some((it.partition.clone(), trouble))
        };
        JobReport {
            tenant: tenant.clone(),
            queue: name.clone(),
            workers: queue.workers.values().filter(|offer| offer.window > 0).count(),
            troubles: queue.dispatchers.values().filter_map(|number| trouble(&self.running[number])).collect(),
        }
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        if self.unreviewed.is_some() { Some(Instant::default()) } else { self.due.first().map(|&(at, _)| at) }
    }

    /// Whether [`Self::advance`] can be left out.
    #[inline]
    pub(crate) fn is_unused(&self) -> bool {
        self.running.is_empty() && self.unreviewed.is_none()
    }

    /// Does what is due. Call it at the end of a turn, so that a worker gets its jobs in one message.
    pub(crate) fn advance(
        &mut self,
        cx: &mut Context,
        now: Instant,
        inbox: &mut InboxService,
        dist: &mut DistService,
        knows_all_workers: bool,
    ) {
        self.take_outcomes(cx, now);
        if let Some(which) = self.unreviewed.take() {
            self.review(cx, inbox, &which);
        }
        if !std::mem::replace(&mut self.knows_all_workers, knows_all_workers) && knows_all_workers {
            self.running.values_mut().for_each(|running| _ = running.touch(&mut self.due));
        }
        self.turn = self.turn.max((now, 0));
        while let Some(&(_, number)) = self.due.first().filter(|(at, _)| *at <= now && self.turn.1 < STEPS_PER_TURN) {
            self.turn.1 += 1;
            self.advance_one(cx, now, number);
        }
        for (number, op) in self.operations.drain(..) {
            let Some(Running { queue, partition, .. }) = self.running.get(&number) else { continue };
            let outcomes = self.outcomes.0.clone();
            let reply = Reply::new(move |outcome| _ = outcomes.send((number, outcome)));
            inbox.operate(cx, now, dist, (&self.queues[queue].tenant, partition), op, reply);
        }
        self.take_outcomes(cx, now);
    }

    fn advance_one(&mut self, cx: &mut Context, now: Instant, number: u64) {
        let bytes_max = (self.budget_bytes / self.running.len() as u64).min(OPEN_BYTES_MAX as u64) as usize;
        let running = self.running.get_mut(&number).expect("a dispatcher that has ended is not due");
        let Some(machine) = &mut running.machine else { return running.schedule(&mut self.due, None) };
        if machine.is_needless() {
            return self.end(cx, number);
        }
        let mut effects = Vec::new();
        machine.advance(now, bytes_max, self.knows_all_workers, &mut effects);
        let (is_crowded, due_at) = (machine.is_crowded(bytes_max), machine.next_timeout());
        let was_crowded = std::mem::replace(&mut running.is_crowded, is_crowded);
        cx.metrics.jobs_crowded.add((is_crowded && !was_crowded).into());
        running.rests_until = now + Duration::from_micros(1);
        running.schedule(&mut self.due, due_at);
        for effect in effects {
            match effect {
                DispatcherEffect::Read(epoch, from) => self.operations.push((number, PartitionOp::Ahead(epoch, from))),
                DispatcherEffect::Commit(it) => self.operations.push((number, PartitionOp::Settle(Box::new(it)))),
                DispatcherEffect::Tell(worker, order) => running.tell(cx, worker, order),
            }
        }
    }

    /// Gives the dispatchers what their partitions have answered.
    fn take_outcomes(&mut self, cx: &mut Context, now: Instant) {
        while let Ok((number, outcome)) = self.outcomes.1.try_recv() {
            let Some(running) = self.running.get_mut(&number) else { continue };
            match (outcome, running.touch(&mut self.due)) {
                (PartitionOutcome::Resumed(epoch, note), _) => {
                    let mut machine = Dispatcher::new(now, running.partition.share, running.terms, epoch, *note);
                    let workers = &self.queues[&running.queue].workers;
                    workers.iter().for_each(|(&worker, offer)| machine.handle_offer(worker, offer.window));
                    running.machine = Some(machine);
                }
                (PartitionOutcome::Batch(batch), Some(machine)) => machine.handle_batch(*batch),
                (PartitionOutcome::Done(_), _) => running.handle_committed(now, true),
                (PartitionOutcome::Full, _) => running.handle_committed(now, false),
                _ => self.restart(cx, number),
            }
        }
    }

    /// Ends the dispatchers that have lost their range or their declaration, and starts the missing ones.
    fn review(&mut self, cx: &mut Context, inbox: &InboxService, which: &QueueSelector) {
        let catalog = self.catalog.clone();
        let terms_of = |(tenant, name): &QueueName| catalog.terms(tenant, name);
        let mut outdated = Vec::new();
        for running in self.running.values_mut().filter(|it| which.has(&it.queue.0, &it.queue.1)) {
            let is_current = inbox.term(cx, running.range) == Some(running.me.term)
                && !catalog.is_waiting(&running.queue.0, &running.partition);
            match terms_of(&running.queue).filter(|terms| is_current && terms.keeps_order == running.terms.keeps_order)
            {
                Some(terms) => {
                    running.terms = terms;
                    running.machine.iter_mut().for_each(|machine| machine.set_terms(terms));
                }
                None => outdated.push(running.me.number),
            }
        }
        outdated.into_iter().for_each(|number| self.end(cx, number));
        for (range, term) in cx.layout.local_ranges().filter_map(|range| Some((range, inbox.term(cx, range)?))) {
            for found in inbox.table(cx, range).partitions(which) {
                let name = (found.tenant, found.id.queue.as_str().into());
                let Some((queue, terms)) = self.queues.get_mut(&name).zip(terms_of(&name)) else { continue };
                let has_dispatcher = queue.dispatchers.contains_key(&found.id.share);
                if queue.workers.is_empty() || has_dispatcher || catalog.is_waiting(&name.0, &found.id) {
                    continue;
                }
                self.last_number += 1;
                queue.dispatchers.insert(found.id.share, self.last_number);
                let running = Running {
                    me: DispatcherRef { term, number: self.last_number, shard: cx.layout.shard },
                    queue: name,
                    partition: found.id,
                    range,
                    terms,
                    machine: None,
                    rests_until: Instant::default(),
                    due_at: None,
                    skips: Vec::new(),
                    is_crowded: false,
                    logs_letters_at: Instant::default(),
                };
                self.running.insert(self.last_number, running);
                self.operations.push((self.last_number, PartitionOp::Resume));
            }
        }
    }

    fn restart(&mut self, cx: &mut Context, number: u64) {
        self.review_one(&self.running[&number].queue.clone());
        self.end(cx, number);
    }

    fn end(&mut self, cx: &mut Context, number: u64) {
        let Some(mut running) = self.running.remove(&number) else { return };
        running.schedule(&mut self.due, None);
        running.skips.drain(..).for_each(|(_, reply)| reply.send(PartitionOutcome::Elsewhere));
        // The unsent jobs may have been purged.
        self.queues[&running.queue].workers.keys().for_each(|&worker| running.tell(cx, worker, Order::Recall));
        self.shrink(&running.queue, |queue| _ = queue.dispatchers.remove(&running.partition.share));
    }

    pub(crate) fn validate(&self) {
        assert_eq!(self.queues.values().map(|queue| queue.dispatchers.len()).sum::<usize>(), self.running.len());
        self.running.values().flat_map(|running| &running.machine).for_each(Dispatcher::validate);
    }
}
