//! Routes events between the driver and the services, and decides the order in which the services see them.
//!
//! This file has the turn, the timers and the messages between shards. [`ports`] has the driver's requests,
//! [`cluster`] the events from other nodes, and [`admin`] the operator's commands.
//!
//! [`RangeServices::end_turn`] hands the changes of the ranges to the host. It and [`RangeServices::poll`] release the
//! answers whose changes are durable.

mod admin;
mod blobs;
mod cluster;
mod inspect;
mod jobs;
mod open;
mod ports;
mod routes;

pub use open::{Cells, Placement};

use super::absences::Reported;
use super::blobs::BlobService;
use super::dict::DictMessage;
use super::dist::{Added, RangeEvent, Requester};
use super::leaderships::{Announcement, LeadershipMessage};
use super::leases::LeaseMessage;
use super::links::Peer;
use super::mutation::Mutation;
use super::wire::{Arrival, Remote};
use super::{Message, RangeServices};
use bifro_core::admin::StoreCommand;
use bifro_core::delayed::ClockLead;
use bifro_core::ids::{NodeIdx, RangeId, RangeKind, ShardId, TenantIdx};
use bifro_core::nodes::Nodes;
use bifro_core::pause::{LeaseClock, Pause};
use bifro_core::ports::{ClusterView, Completion, DictAnswer, InboxAnswer, Out, Policy, Via};
use bifro_core::tenant::TenantCtx;
use bifro_core::time::{Calendar, Instant, earlier};
use bifro_core::timing::ROUTE_LEASE_OVER;
use bifro_core::version::LinkVersion;
use bifro_store::host::Host;
use std::sync::Arc;
use std::time::Duration;

/// Router state that is kept between turns.
#[derive(Debug, Default)]
pub(super) struct Turn {
    /// The routes of the sessions loaded at startup have been added.
    is_recovered: bool,
    /// Something may have changed since the last turn. Most turns only deliver messages, and skip the services.
    is_touched: bool,
    /// The timeout of the ranges at the end of the last turn. Valid while nothing is touched.
    ranges_due_at: Option<Instant>,
    /// Scratch space for the ranges whose changes have become durable.
    reached: Vec<RangeId>,
}

impl RangeServices {
    /// Begins a turn, and expires leases. All client input of the turn must have been sent before `now`. Returns true
    /// if there is something to drain.
    pub fn begin_turn(&mut self, now: Instant) -> bool {
        if !self.cx.links.is_clustered() {
            return false;
        }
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

    /// The clock of this shard's leases.
    pub const fn lease_clock(&self) -> LeaseClock {
        self.cx.lease_clock
    }

    /// The shard has had no input until `now`. It has no effects.
    pub fn note_idle(&mut self, now: Instant) {
        self.cx.ack_wait.idle_at = now;
    }

    /// Takes a message from the services of another shard.
    pub fn receive(&mut self, now: Instant, from: ShardId, message: Message) {
        self.dispatch(now, from, message);
        self.run_local(now);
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
    pub fn next_timeout(&self) -> Option<Instant> {
        let ranges = if self.turn.is_touched { self.ranges_timeout() } else { self.turn.ranges_due_at };
        debug_assert_eq!(ranges, self.ranges_timeout(), "whatever moves a timer touches the services");
        let here = earlier(self.dict.next_timeout(), ranges);
        if self.cx.links.is_clustered() { earlier(here, self.cluster_timeout()) } else { here }
    }

    /// Takes the results of the storage. Returns true if there were any.
    pub fn poll(&mut self, now: Instant) -> bool {
        if !self.turn.is_touched && self.is_quiet() && self.turn.ranges_due_at.is_none_or(|at| at > now) {
            return false;
        }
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
    pub fn end_turn(&mut self, now: Instant) -> bool {
        if !self.turn.is_touched && self.turn.is_recovered {
            return false;
        }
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
            self.run_local(now);
        }
        self.inbox.forget_answered(&self.cx);
        self.retain.trim_cache(&self.cx);
        self.update_metrics();
        let has_more =
            has_asked || !self.dist.table.is_published() || self.cx.host.as_ref().is_some_and(Host::has_reads);
        self.turn.is_touched = self.has_loaded() || has_more;
        self.turn.ranges_due_at = self.ranges_timeout();
        !self.cx.out.is_empty() || has_more
    }

    fn publish_routes(&mut self, now: Instant) {
        while !self.dist.table.is_published() {
            self.dist.publish(&mut self.cx);
            self.run_local(now);
        }
    }

    /// Whether [`Self::poll`] would find nothing. Call it after announcing a park and before parking.
    pub fn is_quiet(&self) -> bool {
        self.cx.host.as_ref().is_none_or(Host::is_quiet)
    }

    /// Whether the state of an earlier process is restored. Clients are admitted when this holds on all shards.
    pub fn is_recovered(&self) -> bool {
        self.turn.is_recovered
    }

    /// Access rules or queues have changed.
    pub fn set_policy(&mut self, policy: Policy) {
        self.cx.policy = Some(policy);
    }

    /// Moves all effects since the last call into `out`. Call it after every call that may have effects.
    pub fn drain(&mut self, out: &mut Out<Message>) {
        self.cx.out.drain(out);
    }

    /// Tenant settings and quotas have changed.
    pub fn set_tenant(&mut self, tenant: Arc<TenantCtx>) {
        self.dict.set_tenant(&tenant);
        self.cx.tenants.set(tenant);
    }

    /// See [`Host::resident_bytes`].
    pub fn storage_bytes(&self) -> u64 {
        self.cx.host.as_ref().map_or(0, Host::resident_bytes)
    }

    /// Sets the shard's memory budget. The match cache, the backlogs that are being delivered, the retained payloads
    /// and the write buffers each keep to a part of it.
    pub fn set_memory_budget(&mut self, bytes: u64) {
        self.inbox.set_memory_budget(bytes);
        self.jobs.dispatchers.set_memory_budget(bytes);
        self.dist.table.set_memory_budget(bytes);
        self.retain.set_memory_budget(bytes);
        self.blobs.set_memory_budget(bytes);
        self.cx.host.iter_mut().for_each(|host| host.set_memory_budget(bytes));
    }

    /// Sets the calendar for stored dates. Until the first call, dates equal `now`.
    pub fn set_calendar(&mut self, calendar: Calendar) {
        self.turn.is_touched = true;
        self.inbox.set_calendar(calendar);
        self.retain.set_calendar(calendar);
    }

    /// Says how far that calendar may be ahead of those of other nodes.
    pub const fn set_clock_lead(&mut self, lead: ClockLead) {
        self.turn.is_touched = true;
        self.inbox.clock_lead = lead;
    }

    /// Takes the time of a round trip to a node. Call it about once a second for each node, on one shard.
    pub fn note_round_trip(&mut self, node: NodeIdx, time: Duration) {
        if let Some((leaderships, node)) = self.leaderships.as_mut().zip(self.cx.links.nodes().get(node)) {
            leaderships.balancer.distances.add_sample(node.id, time);
        }
    }

    /// The membership has changed.
    pub fn set_nodes(&mut self, now: Instant, nodes: &Arc<Nodes>) {
        if self.cx.links.is_clustered() {
            self.handle_nodes(now, nodes);
            self.blobs.review(&mut self.cx, now, None);
            self.run_local(now);
        }
    }

    /// A link is up. Nothing that an earlier link carried is assumed to have arrived.
    pub fn link_up(&mut self, now: Instant, via: Via, version: LinkVersion) {
        if !self.cx.links.is_clustered() {
            return;
        }
        self.cx.links.set_version(via.node(), version);
        match via {
            Via::To(node) => self.handle_link_up(now, node),
            Via::From(node, shard) => self.handle_peer_up(now, Peer { node, shard }),
        }
        self.blobs.review(&mut self.cx, now, Some(via));
        self.run_local(now);
    }

    /// A link has ended.
    pub fn link_down(&mut self, now: Instant, via: Via) {
        if !self.cx.links.is_clustered() {
            return;
        }
        match via {
            Via::To(node) => self.handle_link_down(now, node),
            Via::From(node, shard) => self.handle_peer_down(Peer { node, shard }),
        }
        self.blobs.review(&mut self.cx, now, Some(via));
        self.run_local(now);
    }

    /// Takes a message from another node. Returns false if it is invalid. Then the link must be closed.
    pub fn receive_remote(&mut self, now: Instant, via: Via, tenant: Option<TenantIdx>, bytes: &[u8]) -> bool {
        let tenant_name = tenant.and_then(|tenant| self.cx.tenants.get(tenant)).map(|tenant| &tenant.name);
        let message = Remote::decode(bytes, Arrival { now, via, tenant, tenant_name });
        let is_valid = message.is_some_and(|message| self.dispatch_remote(now, via, tenant, message));
        if is_valid {
            self.run_local(now);
        }
        is_valid
    }

    /// The node is to stop `within` this time: writes what was postponed, and transfers its leaderships to other nodes.
    pub fn hand_over(&mut self, now: Instant, within: Duration) {
        self.cx.is_stopping = true;
        self.inbox.ranges.hasten();
        self.retain.ranges.hasten();
        if let Some(leaderships) = &mut self.leaderships {
            leaderships.balancer.begin_stop(&self.cx, now, &self.inbox, within);
        }
        self.run_local(now);
    }

    /// Whether [`Self::hand_over`] is finished, or impossible. If the node stops earlier, the others lead its ranges
    /// only after they notice its silence.
    pub fn is_handed_over(&self) -> bool {
        self.leaderships.as_ref().is_none_or(|leaderships| !leaderships.is_transferring())
    }

    /// The node has no work left, and lets its leases run out. Returns for how long the shard should still answer other
    /// nodes, which would otherwise wait for these leases.
    pub fn retire(&mut self) -> Duration {
        self.leases.retire();
        if let Some(mut ranges) = self.dist.ranges(&mut self.cx) {
            ranges.retire();
        }
        if self.cx.links.up().is_empty() { Duration::ZERO } else { ROUTE_LEASE_OVER }
    }

    /// Answers [`Completion::SettleRange`].
    pub fn range_settled(&mut self, token: u64) {
        self.turn.is_touched = true;
        if let Some(leaderships) = &mut self.leaderships {
            leaderships.holds.driver_settled(token);
        }
    }

    /// Executes an operator's command on the stored data of this shard.
    pub fn administer(&mut self, now: Instant, command: StoreCommand) {
        let cx = &mut self.cx;
        match command {
            StoreCommand::LoadBlob(id, reply) => self.load_for_operator(now, id, reply),
            StoreCommand::StoreBlob(blob, reply) => self.store_for_operator(now, blob, reply),
            StoreCommand::Ranges(reply) => reply.send(self.inbox.served_ranges(cx)),
            StoreCommand::Sessions(range, scan, reply) => {
                reply.send(self.inbox.serves_here(cx, range).then(|| self.inbox.table(cx, range).scan(&scan)));
            }
            StoreCommand::HandBacks(only, reply) => reply.send(self.inbox.hand_backs(cx, only)),
            StoreCommand::Filling(reply) => reply.send(self.inbox.filling(cx)),
            StoreCommand::Connections(key, reply) => {
                reply.send(self.dict.find(cx, now, &key).filter(|_| self.leases.unsynced().is_empty()));
            }
            StoreCommand::Retained(scan, reply) => {
                self.retain.follow_leases(cx, now, self.leases.unsynced());
                self.retain.list_when_fresh(cx, now, scan, reply);
                self.run_local(now);
            }
            StoreCommand::Partitions(which, reply) => reply.send(self.inbox.served_partitions(cx, &which)),
            StoreCommand::Partition(tenant, id, op, reply) => {
                self.jobs.dispatchers.notice(cx, &tenant, &id, &op);
                self.inbox.operate(cx, now, &mut self.dist, (&tenant, &id), op, reply);
                self.run_local(now);
            }
            StoreCommand::Schedules(tenant, reply) => {
                reply.send(self.inbox.served_schedules(&self.cx, &tenant, self.can_delay()));
            }
            StoreCommand::Delayed(tenant, range, op, reply) => {
                self.inbox.operate_on_delayed(cx, now, &mut self.dist, (&tenant, range), op, reply);
                self.run_local(now);
            }
            StoreCommand::Jobs(command) => {
                self.jobs.dispatchers.administer(cx, command);
                self.run_local(now);
            }
            StoreCommand::Session(key, op, reply) => {
                self.inbox.administer(cx, now, &mut self.dist, &key, op, reply);
                self.run_local(now);
            }
        }
    }

    /// What routing has to know of the cluster.
    #[inline]
    pub fn cluster(&self) -> ClusterView<'_> {
        let table = self.leaderships.as_ref().map(|leaderships| leaderships.table());
        ClusterView {
            is_replicated: table.is_some(),
            are_ranges_led: table.is_none_or(|table| table.unled() == 0),
            are_ranges_known: self.are_ranges_known() || self.cx.is_planted(Mutation::RouteWithoutLease),
            leads: table.map_or(&[], |table| table.leads()),
            leads_version: table.map_or(0, |table| table.changes()),
            transfers: self.leaderships.as_ref().map_or(&[], |leaderships| leaderships.holds.ranges()),
            unsynced: self.leases.awaited(),
            copying: self.leases.copying(),
            inbox_ranges: self.cx.layout.ranges,
        }
    }

    /// Handles this shard's messages to itself until none is left. Every call that may send must end with this.
    pub(super) fn run_local(&mut self, now: Instant) {
        self.turn.is_touched = true;
        loop {
            while let Some(message) = self.cx.out.pop_local() {
                self.dispatch(now, self.cx.layout.shard, message);
            }
            if let Some(leaderships) = &mut self.leaderships {
                leaderships.follow_table(&mut self.cx, now, &mut self.dist);
            }
            if let Some(event) = self.dist.pop_range_event() {
                self.dispatch_range_event(event);
            } else if self.inbox.has_resumptions_to_start() {
                self.inbox.start_resumption(&mut self.cx, now);
            } else if !self.cx.out.has_local() {
                return self.retain.follow_leases(&self.cx, now, self.leases.unsynced());
            }
        }
    }

    fn dispatch_range_event(&mut self, event: RangeEvent) {
        match event {
            RangeEvent::Opened { range, term } => {
                let leaderships = self.leaderships.as_mut().expect("only a leadership opens a range");
                leaderships.routes_added(&mut self.cx, &mut self.inbox, range, term);
            }
            RangeEvent::Confirmed((to, result)) => self.inbox.answer(&mut self.cx, to, InboxAnswer::Subscribed(result)),
        }
    }

    #[inline]
    fn are_ranges_known(&self) -> bool {
        self.leaderships.as_ref().is_none_or(|leaderships| leaderships.are_ranges_known() && !self.leases.is_cut_off())
    }

    fn dispatch(&mut self, now: Instant, from: ShardId, message: Message) {
        let cx = &mut self.cx;
        match message {
            Message::Blob(message) => self.dispatch_blob(now, from, message),
            Message::Dict(message) => {
                if let DictMessage::Answer(DictAnswer::Registered { conn, .. }) = message
                    && conn.node == NodeIdx::HERE
                    && let Some(client) = self.dict.client(conn.slot)
                {
                    self.absences.note_client(cx, client, self.leases.unsynced());
                }
                self.dict.handle(cx, now, message);
            }
            Message::Dist(message) => {
                if let Some(added) = self.dist.handle(cx, from, message) {
                    self.dispatch_added(added);
                }
            }
            Message::Range(message) => {
                if let Some(mut ranges) = self.dist.ranges(cx) {
                    ranges.handle(message);
                }
            }
            Message::Inbox(envelope) => self.inbox.handle(cx, now, &mut self.dist, from, envelope),
            Message::Job(message) => self.jobs.handle(cx, now, message),
            Message::Retain(message) => {
                self.retain.follow_leases(cx, now, self.leases.unsynced());
                self.retain.handle(cx, now, from, message);
            }
            Message::Leadership(message) => {
                if from == cx.layout.shard
                    && let LeadershipMessage::Announcement(Announcement::Leads { .. } | Announcement::Ends { .. }) =
                        message
                {
                    self.jobs.dispatchers.review_all();
                }
                if let Some(leaderships) = &mut self.leaderships {
                    leaderships.handle(cx, now, &mut self.inbox, &mut self.dist, from, message);
                }
            }
            Message::Lease(message) => {
                if let LeaseMessage::Report { peer, state } = message {
                    self.dict.set_sync_state(now, peer.node, state);
                }
                self.leases.handle(cx, from, message);
                self.update_peers();
            }
            Message::Reported(Reported { by, missed, passed_until }) => {
                cx.out.complete(Completion::Missed(missed));
                if let Some(until) = passed_until {
                    self.copies.note_use(cx, now, by, until);
                }
            }
        }
    }

    /// Passes the result of adding a route to its requester.
    fn dispatch_added(&mut self, Added { requester, result }: Added) {
        let cx = &mut self.cx;
        match requester {
            Requester::Driver(req) => cx.out.complete(Completion::RouteAdded { req, result }),
            Requester::Inbox { range, inbox, subscription } => {
                self.inbox.call(cx, &mut self.dist, range, |table, _, effects| {
                    table.route_added(inbox, subscription, result, effects);
                });
            }
            Requester::Copy { range, step } => {
                self.dist.ranges(cx).expect("a copy has added the route").route_added(range, step);
            }
            Requester::Peer { peer, generation, token } => {
                self.dist.imports.confirm(cx, peer, generation, token);
                self.dist.imports.advance(cx, &mut self.leases, peer);
            }
        }
    }

    /// Carries out the effects whose changes have become durable.
    fn release_durable(&mut self, now: Instant) {
        let Some(host) = &mut self.cx.host else { return };
        host.take_reached(&mut self.turn.reached);
        if self.turn.reached.is_empty() {
            return;
        }
        for (kind, range) in self.turn.reached.drain(..).filter_map(RangeId::parts) {
            match kind {
                RangeKind::Inbox => self.inbox.release(&mut self.cx, &mut self.dist, range),
                RangeKind::Retain => self.retain.release(&mut self.cx, now, range),
            }
        }
        self.run_local(now);
    }

    /// Gives the ranges the records that were read from disk for them.
    fn take_reads(&mut self, now: Instant) {
        while let Some(reads) = self.cx.host.as_mut().map(Host::take_reads).filter(|reads| !reads.is_empty()) {
            for read in reads {
                match read.range.parts() {
                    Some((RangeKind::Inbox, range)) => {
                        self.inbox.take_read(&mut self.cx, now, &mut self.dist, range, read)
                    }
                    Some((RangeKind::Retain, range)) => self.retain.take_read(&mut self.cx, now, range, &read),
                    None => {}
                }
            }
        }
    }

    fn follow_host(&mut self) {
        if let Some(leaderships) = &mut self.leaderships {
            leaderships.follow_host(&mut self.cx, &mut self.inbox, &mut self.dist);
        }
    }

    fn has_loaded(&self) -> bool {
        self.leaderships.as_ref().is_some_and(|leaderships| leaderships.has_loaded())
    }

    /// The first timeout of a range, of jobs or of the host.
    fn ranges_timeout(&self) -> Option<Instant> {
        let host = earlier(self.cx.host.as_ref().and_then(Host::next_timeout), self.jobs.next_timeout());
        let ranges = earlier(self.inbox.next_timeout(&self.cx), self.retain.ranges_timeout());
        earlier(earlier(host, self.blobs.next_timeout()), ranges)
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
