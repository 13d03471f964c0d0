//! One turn of the services, and their timers.
//!
//! [`RangeServices::end_turn`] hands the changes of the ranges to the host. It and [`RangeServices::poll`] release the
//! answers whose changes are durable.

use crate::RangeServices;
use crate::blobs::BlobService;
use bifro_core::ids::{RangeId, RangeKind};
use bifro_core::pause::Pause;
use bifro_core::time::{Instant, earlier};
use bifro_store::host::{Host, ReadDone};

/// Router state that is kept between turns.
#[derive(Debug, Default)]
pub(crate) struct Turn {
    /// The routes of the sessions loaded at startup have been added.
    is_recovered: bool,
    /// Something may have changed since the last turn. Most turns only deliver messages, and skip the services.
    pub(super) is_touched: bool,
    /// The first timeout at the end of the last turn that was touched. Until the next, no timeout moves ahead of it.
    due_at: Option<Instant>,
    /// The same for the host alone.
    host_due_at: Option<Instant>,
    /// Scratch space for the ranges whose changes have become durable.
    reached: Vec<RangeId>,
}

impl Turn {
    /// Before the first turn.
    pub(super) fn new() -> Self {
        Self { is_touched: true, ..Self::default() }
    }
}

impl RangeServices {
    /// Begins a turn, and expires leases. All client input of the turn must have been sent before `now`. Returns true
    /// if there is something to drain.
    #[inline]
    pub fn begin_turn(&mut self, now: Instant) -> bool {
        self.cx.links.is_clustered() && self.begin_clustered_turn(now)
    }

    fn begin_clustered_turn(&mut self, now: Instant) -> bool {
        let has_granted = self.dist.grants.begin_turn(&mut self.cx, now);
        let have_expired = self.leases.begin_turn(&mut self.cx, now);
        let has_answered = self.dist.ranges(&mut self.cx).is_some_and(|mut ranges| ranges.begin_turn(now));
        if have_expired || has_answered {
            self.run_local(now);
        } else if let Some(leaderships) = &mut self.leaderships {
            leaderships.follow_table(&mut self.cx, now, &mut self.dist);
        }
        has_granted || have_expired || has_answered
    }

    /// The shard has stood still. The leases that this may have outlasted end now.
    pub fn handle_pause(&mut self, pause: Pause) {
        if pause.is_hidden {
            self.cx.lease_clock.void_until(pause.ended_at);
        }
        self.retain.requests.handle_pause(pause);
        if pause.may_be_long() {
            self.dict.handle_pause(pause.ended_at);
        }
        if pause.may_be_long() && self.leaderships.is_some() {
            self.jobs.with_supervisor(&mut self.cx, |supervisor| supervisor.hold());
        }
        self.begin_turn(pause.ended_at);
        self.run_local(pause.ended_at);
    }

    /// The shard has had no input until `now`. It has no effects.
    pub fn note_idle(&mut self, now: Instant) {
        self.cx.ack_wait.idle_at = now;
    }

    /// Fires what is due.
    pub fn handle_timeout(&mut self, now: Instant) {
        self.dict.handle_timeout(&mut self.cx, now);
        if self.cx.links.is_clustered() {
            self.handle_cluster_timeout(now);
        }
        let is_ending = self.cx.is_stopping && self.is_handed_over();
        self.inbox.handle_timeout(&mut self.cx, now, &mut self.dist, is_ending);
        self.retain.handle_timeout(&mut self.cx, now);
        self.blobs.handle_timeout(&mut self.cx, now);
        self.jobs.with_supervisor(&mut self.cx, |supervisor| supervisor.handle_timeout(now));
        self.run_local(now);
    }

    /// When [`Self::handle_timeout`] should be called next.
    #[inline]
    pub fn next_timeout(&self) -> Option<Instant> {
        if self.turn.is_touched {
            return self.first_timeout(self.host_timeout());
        }
        let first = || self.first_timeout(self.host_timeout());
        debug_assert_eq!(earlier(self.turn.due_at, first()), self.turn.due_at, "whatever sets a timer touches");
        self.turn.due_at
    }

    /// Whether a timeout of an earlier turn is due. One that this turn has set waits for the next.
    #[inline]
    pub fn is_due(&self, now: Instant) -> bool {
        self.turn.due_at.is_some_and(|at| at <= now)
    }

    /// Takes the results of the storage. Returns true if there were any.
    #[inline]
    pub fn poll(&mut self, now: Instant) -> bool {
        let is_due = self.turn.is_touched || !self.is_quiet() || self.turn.host_due_at.is_some_and(|at| at <= now);
        is_due && self.poll_host(now)
    }

    fn poll_host(&mut self, now: Instant) -> bool {
        let has_worked = self.cx.host.as_mut().is_some_and(|host| host.poll(now));
        if has_worked {
            self.blobs.poll(&mut self.cx, now);
            self.release_durable(now);
            self.take_reads(now);
            self.follow_host();
            self.run_local(now);
        }
        has_worked
    }

    /// Ends a turn, and hands its changes to the storage. Returns true if there is something to drain. Then drain it
    /// and call this again, because the next turn may be far away.
    #[inline]
    pub fn end_turn(&mut self, now: Instant) -> bool {
        (self.turn.is_touched || !self.turn.is_recovered) && self.end_touched_turn(now)
    }

    fn end_touched_turn(&mut self, now: Instant) -> bool {
        // Confirmed routes give work to the steps below.
        self.publish_routes(now);
        if let Some(leaderships) = self.leaderships.as_mut().filter(|leaderships| leaderships.has_transfers()) {
            leaderships.advance_holds(&mut self.cx, now, &mut self.inbox);
            self.run_local(now);
        }
        if let Some(leaderships) = &mut self.leaderships {
            leaderships.open_loaded(&mut self.cx, now, &mut self.inbox, &mut self.dist);
        }
        self.take_reads(now);
        if let Some(host) = &mut self.cx.host {
            host.catch_up(now);
        }
        self.release_durable(now);
        self.advance_jobs(now);
        self.inbox.fanouts.settle(self.cx.host.as_ref());
        if let Some(leaderships) = self.leaderships.as_mut().filter(|leaderships| leaderships.is_transferring()) {
            leaderships.advance_transfers(&mut self.cx, now, &mut self.inbox, &mut self.dist);
            self.run_local(now);
        }
        self.hand_over_blobs();
        if let Some(host) = &mut self.cx.host {
            self.inbox.ranges.record(host, &self.cx.metrics);
            self.retain.ranges.record(host, &self.cx.metrics);
            host.end_turn(now);
            self.cx.ack_wait.write_time = host.write_time(now);
            self.cx.metrics.store_held_bytes.set(host.held_bytes());
        }
        // A keeper on this shard may answer at once, and then the host has more to do.
        let has_asked = BlobService::follow_host(&mut self.cx);
        if !self.turn.is_recovered {
            self.inbox.restore_routes(&mut self.cx, &mut self.dist);
            self.run_local(now);
            self.turn.is_recovered = !self.dist.is_adding();
        }
        self.follow_host();
        self.run_local(now);
        if let Some(mut ranges) = self.dist.ranges(&mut self.cx) {
            ranges.end_turn();
            if self.cx.out.has_local() {
                self.run_local(now);
            }
        }
        self.inbox.forget_answered(&self.cx);
        self.retain.trim_cache(&self.cx);
        self.update_metrics();
        let has_more =
            has_asked || !self.dist.table.is_published() || self.cx.host.as_ref().is_some_and(Host::has_reads);
        self.turn.is_touched = self.has_loaded() || has_more;
        self.turn.host_due_at = self.host_timeout();
        self.turn.due_at = self.first_timeout(self.turn.host_due_at);
        !self.cx.out.is_empty() || has_more
    }

    fn publish_routes(&mut self, now: Instant) {
        while !self.dist.table.is_published() {
            self.dist.publish(&mut self.cx);
            self.run_local(now);
        }
    }

    /// Whether [`Self::poll`] would find nothing. Call it after announcing a park and before parking.
    #[inline]
    pub fn is_quiet(&self) -> bool {
        self.cx.host.as_ref().is_none_or(Host::is_quiet)
    }

    /// Whether the state of an earlier process is restored. Clients are admitted when this holds on all shards.
    pub fn is_recovered(&self) -> bool {
        self.turn.is_recovered
    }

    /// Carries out the effects whose changes have become durable.
    fn release_durable(&mut self, now: Instant) {
        let Some(host) = &mut self.cx.host else { return };
        if !host.has_reached() {
            return;
        }
        host.take_reached(&mut self.turn.reached);
        for (kind, range) in self.turn.reached.drain(..).filter_map(RangeId::parts) {
            match kind {
                RangeKind::Inbox => self.inbox.release(&mut self.cx, &mut self.dist, range),
                RangeKind::Retain => self.retain.release(&mut self.cx, now, range),
            }
        }
        self.run_local(now);
    }

    /// Gives the ranges the records that were read from disk for them.
    #[inline]
    fn take_reads(&mut self, now: Instant) {
        while let Some(host) = self.cx.host.as_mut().filter(|host| host.has_reads()) {
            host.take_reads().into_iter().for_each(|read| self.take_read(now, read));
        }
    }

    #[inline(never)]
    fn take_read(&mut self, now: Instant, read: ReadDone) {
        match read.range.parts() {
            Some((RangeKind::Inbox, range)) => self.inbox.take_read(&mut self.cx, now, &mut self.dist, range, read),
            Some((RangeKind::Retain, range)) => self.retain.take_read(&mut self.cx, now, range, &read),
            None => {}
        }
    }

    pub(super) fn follow_host(&mut self) {
        if let Some(leaderships) = &mut self.leaderships {
            leaderships.follow_host(&mut self.cx, &mut self.inbox, &mut self.dist);
        }
    }

    pub(super) fn has_loaded(&self) -> bool {
        self.leaderships.as_ref().is_some_and(|leaderships| leaderships.has_loaded())
    }

    fn host_timeout(&self) -> Option<Instant> {
        self.cx.host.as_ref()?.next_timeout()
    }

    /// The first timeout of any service, or else that of the `host`.
    fn first_timeout(&self, host: Option<Instant>) -> Option<Instant> {
        let ranges = earlier(self.inbox.next_timeout(&self.cx), self.retain.ranges_timeout());
        let others = earlier(earlier(self.jobs.next_timeout(), self.blobs.next_timeout()), self.dict.next_timeout());
        let here = earlier(earlier(host, ranges), others);
        if self.cx.links.is_clustered() { earlier(here, self.cluster_timeout()) } else { here }
    }

    fn update_metrics(&mut self) {
        let metrics = &*self.cx.metrics;
        self.inbox.update_metrics(metrics);
        self.retain.update_metrics(&self.cx, self.blobs.offers.unconfirmed_handovers());
        metrics.store_stalled.set(self.cx.host.as_ref().is_some_and(Host::is_stalled).into());
        if let Some(leaderships) = &self.leaderships {
            metrics.ranges_unled.set(leaderships.table().unled() as u64);
        }
    }
}
