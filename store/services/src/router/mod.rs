//! Routes events between the driver and the services, and decides the order in which the services see them.
//!
//! This file has the messages between shards. [`turn`] has the turn and the timers, [`ports`] the driver's requests,
//! [`cluster`] the events from other nodes, and [`admin`] the operator's commands.

mod admin;
mod blobs;
mod cluster;
mod inspect;
mod jobs;
mod open;
mod ports;
mod routes;
mod turn;

pub use open::{Cells, Placement};
pub(super) use turn::Turn;

use super::absences::Reported;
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
use bifro_core::ids::{NodeIdx, ShardId, TenantIdx};
use bifro_core::nodes::Nodes;
use bifro_core::pause::LeaseClock;
use bifro_core::ports::{ClusterView, Completion, DictAnswer, InboxAnswer, Out, Policy, Via};
use bifro_core::tenant::TenantCtx;
use bifro_core::time::{Calendar, Instant};
use bifro_core::timing::ROUTE_LEASE_OVER;
use bifro_core::version::LinkVersion;
use bifro_store::host::Host;
use std::sync::Arc;
use std::time::Duration;

impl RangeServices {
    /// The clock of this shard's leases.
    pub const fn lease_clock(&self) -> LeaseClock {
        self.cx.lease_clock
    }

    /// Takes a message from the services of another shard.
    pub fn receive(&mut self, now: Instant, from: ShardId, message: Message) {
        self.dispatch(now, from, message);
        self.run_local(now);
    }

    /// Access rules or queues have changed.
    pub fn set_policy(&mut self, policy: Policy) {
        self.turn.is_touched = true;
        self.cx.policy = Some(policy);
    }

    /// Moves all effects since the last call into `out`. Call it after every call that may have effects.
    #[inline]
    pub fn drain(&mut self, out: &mut Out<Message>) {
        self.cx.out.drain(out);
    }

    /// Tenant settings and quotas have changed.
    pub fn set_tenant(&mut self, tenant: Arc<TenantCtx>) {
        self.turn.is_touched = true;
        self.dict.set_tenant(&tenant);
        self.cx.tenants.set(tenant);
    }

    /// See [`Host::resident_bytes`].
    #[inline]
    pub fn storage_bytes(&self) -> u64 {
        self.cx.host.as_ref().map_or(0, Host::resident_bytes)
    }

    /// Sets the shard's memory budget. The match cache, the backlogs that are being delivered, the retained payloads
    /// and the write buffers each keep to a part of it.
    pub fn set_memory_budget(&mut self, bytes: u64) {
        self.turn.is_touched = true;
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
        self.cx.host.iter_mut().for_each(Host::stop_sparing);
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
        self.turn.is_touched = true;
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
}
