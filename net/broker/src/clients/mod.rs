//! The connections of one shard with their sessions, subscriptions, output and timers.
//!
//! [`Clients`] knows nothing of services, other shards or other nodes. A session's requests to them wait in
//! [`Clients::effects`] for `broker/effects.rs`.
//!
//! | files | job |
//! |---|---|
//! | [`conn`], [`activity`], [`lifecycle`] | the table of connections, and their deadlines |
//! | [`stages`] | takes PROXY, TLS and WebSocket off the input |
//! | [`backpressure`], [`throttle`], [`shaping`], [`budget`] | limits that pause a connection |
//! | [`fanout`], [`delivery`], [`burst`], [`blobs`], [`replies`] | deliver a message to this shard's subscribers |
//! | [`outboxes`], [`flush`], [`parts`] | send the output |
//! | [`pace`], [`progress`] | subscribers that are slow, or do not read |
//! | [`tenants`], [`observers`] | this shard's copy of the tenants; what operators watch |

pub(super) mod activity;
mod backpressure;
mod blobs;
pub(super) mod budget;
pub(super) mod burst;
pub(super) mod conn;
mod delivery;
pub(super) mod fanout;
mod flush;
mod lifecycle;
mod observers;
mod outboxes;
mod pace;
mod parts;
mod progress;
pub(super) mod replies;
mod shaping;
pub(super) mod stages;
pub(super) mod tenants;
mod throttle;

use activity::Deadline;
use bifro_core::client::Client;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::{ConnRef, NodeIdx, PublisherKey, ShardId, Slot, TenantIdx, publisher_key};
use bifro_core::message::QoS;
use bifro_core::metrics::ShardMetrics;
use bifro_core::plugin::Authorizer;
use bifro_core::rng::Prng;
use bifro_core::settings::Resource;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::{Calendar, Instant};
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::{Cx, Effect, Expulsion, Outbox, PublishRequest, Session, Tally};
use bifro_process::{BrokerSettings, EventSink, Observed, Observers};
use bifro_transport::wheel::Wheel;
pub(super) use blobs::BlobKey;
use budget::Budget;
use conn::{ConnTable, PauseReasons, RingOp};
use fanout::FanoutTable;
use observers::terms_of;
use outboxes::Outboxes;
use shaping::Shaper;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tenants::TenantTable;

/// Resolution of timers: keep-alive and deadlines may be late by this much.
const TICK: Duration = Duration::from_millis(20);

/// The clients of one shard.
pub(crate) struct Clients {
    pub(super) shard: ShardId,
    pub(super) now: Instant,
    /// No session times out before this.
    pub(super) excused_until: Instant,
    /// When a slowed publisher was last reported.
    slowed_at: Instant,
    pub(super) conns: ConnTable,
    /// Subscriptions of the sessions without an inbox.
    fanout: FanoutTable,
    pub(super) replies: replies::Replies,
    pub(super) tenants: TenantTable,
    pub(super) authorizer: Arc<dyn Authorizer>,
    /// See [`Cx::delays`].
    pub(super) delays: Option<Calendar>,
    pub(super) budget: Budget,
    pub(super) blobs: blobs::HeldBlobs,
    pub(super) wheel: Wheel<Slot>,
    /// Pending effects of sessions, in order.
    pub(super) effects: VecDeque<(Slot, Effect)>,
    /// Connections that were touched in this turn, each once.
    pub(super) dirty: Vec<Slot>,
    /// Connections whose session takes packets again.
    pub(super) resumable: Vec<Slot>,
    /// Connections that are paused because the shard is over its budget, each once.
    pub(super) starved: Vec<Slot>,
    starved_check_at: Instant,
    /// Closed connections whose subscriptions are still being removed.
    pub(super) leaving: VecDeque<Slot>,
    /// What the ring has to do at the end of the turn.
    pub(super) ring_ops: VecDeque<RingOp>,
    /// Work done in this turn; `TURN_WORK` in `shard/mod.rs` bounds it.
    pub(super) work: usize,
    pub(super) slow: pace::SlowReceivers,
    gathered: burst::Gathered,
    pub(super) settings: Arc<BrokerSettings>,
    pub(super) metrics: Arc<ShardMetrics>,
    events: EventSink,
    pub(super) observers: Observers,
    pub(super) rng: Prng,
    pub(super) outboxes: Outboxes,
    // Buffers that are empty between calls.
    scratch: Vec<u8>,
    merged: Vec<fanout::Merged>,
    others: Vec<fanout::Subscriber>,
    acks: Vec<RingOp>,
    /// Bytes that the stages have framed in this turn.
    framed_bytes: usize,
}

impl Clients {
    pub(super) fn new(
        shard: ShardId,
        settings: Arc<BrokerSettings>,
        metrics: Arc<ShardMetrics>,
        events: EventSink,
        tenants: TenantTable,
        authorizer: Arc<dyn Authorizer>,
        now: Instant,
    ) -> Self {
        Self {
            shard,
            now,
            rng: Prng::new(settings.nonce).derive(shard.0.into()),
            excused_until: now,
            slowed_at: Instant::default(),
            conns: ConnTable::default(),
            fanout: FanoutTable::default(),
            replies: replies::Replies::default(),
            outboxes: Outboxes::new(settings.turn_bytes_per_conn, tenants.traffic_table()),
            tenants,
            authorizer,
            delays: None,
            blobs: blobs::HeldBlobs::default(),
            budget: Budget::new(settings.shard_budget_bytes, settings.write_high_water_bytes, settings.shards),
            wheel: Wheel::new(now, TICK),
            effects: VecDeque::new(),
            dirty: Vec::new(),
            resumable: Vec::new(),
            starved: Vec::new(),
            starved_check_at: Instant::default(),
            ring_ops: VecDeque::new(),
            leaving: VecDeque::new(),
            work: 0,
            slow: pace::SlowReceivers::default(),
            gathered: burst::Gathered::default(),
            observers: Observers::default(),
            settings,
            metrics,
            events,
            scratch: Vec::new(),
            merged: Vec::new(),
            others: Vec::new(),
            acks: Vec::new(),
            framed_bytes: 0,
        }
    }

    /// What a session of this tenant would be told, if memory were plenty.
    pub(super) fn cx(&self, tenant: TenantIdx) -> Cx<'_> {
        let (tenant, authorizer) = (self.tenants.ctx(tenant), &*self.authorizer);
        Cx { now: self.now, tenant, authorizer, over_budget: false, delays: self.delays.as_ref() }
    }

    pub(super) const fn fanout(&self) -> &FanoutTable {
        &self.fanout
    }

    /// The only way to change subscriptions. A waiting burst first goes to those who subscribed when it was published.
    pub(super) fn change_fanout<R>(
        &mut self,
        of: Slot,
        change: impl FnOnce(&mut FanoutTable, &mut ConnTable) -> R,
    ) -> R {
        self.deliver_burst();
        let before = self.fanout.bytes();
        let result = change(&mut self.fanout, &mut self.conns);
        if let Some(conn) = self.conns.get(of) {
            self.tenants.ctx(conn.session.tenant()).quota.recount_filters(before as u64, self.fanout.bytes() as u64);
        }
        result
    }

    /// The state of an entry's route.
    pub(super) fn route_mut(&mut self, place: Slot) -> Option<&mut fanout::Route> {
        self.fanout.entry_mut(place).map(|entry| &mut entry.route)
    }

    /// Calls the session of a connection and queues its effects. Its output and timer follow at the end of the turn.
    pub(crate) fn with_session<R>(
        &mut self,
        slot: Slot,
        call: impl FnOnce(&mut Session, &Cx<'_>, &mut Outbox<'_>) -> R,
    ) -> Option<R> {
        self.deliver_burst();
        let conn = self.conns.get_mut(slot)?;
        let tenant = self.tenants.ctx(conn.session.tenant());
        let over_budget = self.budget.is_exhausted(tenant);
        let cx = Cx { now: self.now, tenant, authorizer: &*self.authorizer, over_budget, delays: self.delays.as_ref() };
        conn.congested = conn.congested || conn.outgoing_bytes() > self.budget.high_water_bytes();
        let (session, mut out) = self.outboxes.lend(conn);
        let result = call(session, &cx, &mut out);
        conn.mark_dirty(&mut self.dirty);
        if conn.paused.has(PauseReasons::BLOCKED) && conn.session.wants_packets() {
            self.resumable.push(slot);
        }
        if !conn.admitted && conn.session.is_connected() {
            conn.admitted = true;
            // Cancel the CONNECT deadline.
            conn.activity.to_mut().deadline = Deadline::None;
            self.metrics.sessions.add(1);
            self.metrics.connects_accepted.add(1);
            self.outboxes.traffic.of(conn.session.tenant()).sessions_connected.add(conn.session.is_persistent().into());
            self.metrics.connect_seconds.observe(self.now.since(conn.traffic.since));
            if let (Some(observer), Some(client)) = (&self.observers.presence, conn.session.client()) {
                observer.observe(Observed::Connected(client, slot, &terms_of(conn, &self.settings)));
            }
        }
        self.queue_effects(slot);
        Some(result)
    }

    /// Passes a packet to its session. Returns the message to route, if there is one.
    ///
    /// Call [`Self::queue_effects`] next. If that were done here, the result would be copied, which is slow.
    #[inline(always)]
    pub(crate) fn handle_packet<'p>(&mut self, slot: Slot, packet: &Packet<'p>) -> Option<PublishRequest<'p>> {
        if !matches!(packet, Packet::Publish(publish) if publish.qos == QoS::AtMostOnce) {
            self.deliver_burst();
        }
        if let Some(observer) = &self.observers.packets {
            observer.observe(Observed::Received(self.conns.get(slot)?.session.client(), packet));
        }
        let conn = self.conns.get_mut(slot)?;
        let tenant = self.tenants.ctx(conn.session.tenant());
        if let Packet::Publish(publish) = packet
            && conn.admitted
        {
            conn.has_sent_qos0 |= publish.qos == QoS::AtMostOnce;
            conn.traffic.publishes_received += 1;
            let bytes = (publish.topic.len() + publish.payload.len()) as u64;
            tenant.quota.charge(Resource::TotalInboundBytesPerSecond, bytes, self.now);
            self.budget.note_publish(tenant.idx, bytes);
        }
        let over_budget = match packet {
            // Its tenant is not known yet.
            Packet::Connect(_) => self.budget.is_exhausted_for_all(),
            _ => self.budget.is_exhausted(tenant),
        };
        let cx = Cx { now: self.now, tenant, authorizer: &*self.authorizer, over_budget, delays: self.delays.as_ref() };
        conn.mark_dirty(&mut self.dirty);
        let (session, mut out) = self.outboxes.lend(conn);
        session.handle_packet(&cx, packet, &mut out)
    }

    /// Assigns an authenticated session to its tenant. [`Self::with_session`] would still pass the default tenant.
    pub(crate) fn identify(&mut self, slot: Slot, tenant: &Arc<TenantCtx>, key: PublisherKey) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        conn.activity.to_mut().shaper = Shaper::new(&tenant.settings, self.now);
        if let Some(bytes) = conn.activity.shaper.as_ref().and_then(|shaper| shaper.receive_bytes_max()) {
            self.ring_ops.push_back(RingOp::Limit(slot, bytes));
        }
        let unidentified = self.tenants.ctx(conn.session.tenant()).idx;
        self.budget.recount(unidentified, &mut conn.activity.to_mut().accounted_bytes, 0);
        // A stored session's memory is freed only if its client can return.
        let may_resume = conn.session.asks_to_resume() && self.budget.admits_returning(tenant);
        let over_budget = self.budget.is_exhausted(tenant) && !may_resume;
        let cx = Cx { now: self.now, tenant, authorizer: &*self.authorizer, over_budget, delays: self.delays.as_ref() };
        let (session, mut out) = self.outboxes.lend(conn);
        session.handle_identified(&cx, tenant.idx, key, &mut out);
        self.recount(slot);
        self.queue_effects(slot);
    }

    /// Ends a session.
    pub(crate) fn close(&mut self, slot: Slot, reason: Reason) {
        self.with_session(slot, |session, cx, out| session.close(cx, reason, None, out));
    }

    /// Ends a session, and gives the cause to the client and to the log.
    pub(crate) fn put_out(&mut self, slot: Slot, reason: Reason, event: Event) {
        self.with_session(slot, |session, cx, out| session.put_out(cx, reason, event, out));
    }

    /// Ends or refuses a session; see [`Expulsion`].
    pub(crate) fn expel(&mut self, slot: Slot, reason: Reason, kind: EventKind, detail: &str, publishes_will: bool) {
        let expulsion = Expulsion { reason, kind, detail, server_reference: None, publishes_will };
        self.with_session(slot, |session, cx, out| session.expel(cx, &expulsion, out));
    }

    /// Ends the sessions at these indexes of the table.
    pub(super) fn close_all(&mut self, indexes: std::ops::Range<u32>, reason: Reason) {
        for index in indexes {
            if let Some(slot) = self.conns.at(index) {
                self.close(slot, reason);
            }
        }
    }

    /// Moves a session's new effects from the scratch buffer to the queue.
    #[inline]
    pub(super) fn queue_effects(&mut self, slot: Slot) {
        if !self.outboxes.effects.is_empty() {
            self.move_effects(slot);
        }
    }

    #[inline(never)]
    fn move_effects(&mut self, slot: Slot) {
        for effect in self.outboxes.effects.drain(..) {
            self.effects.push_back((slot, effect));
        }
    }

    /// Adds the sessions' counters to the metrics.
    pub(crate) fn count_tally(&mut self) {
        let tally = self.outboxes.take_tally();
        let metrics = &self.metrics;
        metrics.publishes_sent.add(tally.publishes_sent.into());
        // Most turns drop and refuse nothing.
        if tally == (Tally { publishes_sent: tally.publishes_sent, ..Tally::default() }) {
            return;
        }
        metrics.dropped_qos0_slow.add(tally.dropped_slow.into());
        metrics.dropped_queue_full.add(tally.dropped_queue_full.into());
        metrics.dropped_payload_lost.add(tally.dropped_payload_lost.into());
        metrics.dropped_oversize.add(tally.dropped_oversize.into());
        metrics.dropped_expired.add(tally.dropped_expired.into());
        metrics.dropped_permission.add(tally.dropped_permission.into());
        metrics.delayed_refused.add(tally.delayed_refused.into());
        metrics.publish_rate_exceeded.add(tally.publish_rate_exceeded.into());
    }

    pub(crate) fn identity(&self, slot: Slot) -> Option<(Client, TenantIdx)> {
        let session = &self.conns.get(slot)?.session;
        Some((session.client()?.clone(), session.tenant()))
    }

    /// As [`Self::identity`], for an effect that only an authenticated session has. A connection stays in the table
    /// until its last effect is carried out.
    pub(crate) fn identified(&self, slot: Slot) -> (Client, TenantIdx) {
        self.identity(slot).expect("the effect is of an authenticated session")
    }

    /// Updates the memory charged for a connection, in the shard's budget and in the tenant's quota if it has a limit.
    pub(crate) fn recount(&mut self, slot: Slot) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let (held, tenant) = (conn.held_bytes(), self.tenants.ctx(conn.session.tenant()));
        if held != u64::from(conn.activity.accounted_bytes) {
            self.budget.recount(tenant.idx, &mut conn.activity.to_mut().accounted_bytes, held);
        }
        if conn.session.is_connected() && tenant.quota.limit(Resource::TotalSessionMemoryBytes) != 0 {
            let unsent = conn.outgoing_bytes() + conn.session.queued_bytes();
            let all = unsent + conn.activity.partial.len() + conn.session.memory_bytes();
            let [unsent, all] = [unsent, all].map(|bytes| u32::try_from(bytes).unwrap_or(u32::MAX));
            let activity = conn.activity.to_mut();
            let counted = std::mem::replace(&mut activity.quota_bytes, all);
            tenant.quota.recount(Resource::TotalSessionMemoryBytes, counted.into(), all.into());
            let counted = std::mem::replace(&mut activity.quota_unsent_bytes, unsent);
            tenant.quota.recount_unsent(counted.into(), unsent.into());
        }
    }

    /// Frees what a connection needs only while it is active, unless it is.
    pub(crate) fn trim(&mut self, slot: Slot) {
        if let Some(conn) = self.conns.get_mut(slot).filter(|conn| !conn.dirty) {
            conn.activity.trim();
        }
    }

    /// Marks a connection to be flushed at the end of the turn.
    pub(crate) fn mark_dirty(&mut self, slot: Slot) {
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.mark_dirty(&mut self.dirty);
        }
    }

    pub(super) const fn conn_ref(&self, slot: Slot) -> ConnRef {
        ConnRef { node: NodeIdx::HERE, shard: self.shard, slot }
    }

    /// Includes the user in the publisher key. Other users may have sessions with the same client id, and must count as
    /// different publishers.
    pub(super) fn scope_publisher_to_user(&mut self, slot: Slot) {
        let Some(conn) = self.conns.get_mut(slot) else { return };
        let Some(id) = conn.session.client().map(|client| client.id_of_user()) else { return };
        let tenant = &self.tenants.ctx(conn.session.tenant()).name;
        conn.session.set_publisher_key(publisher_key(self.settings.seed, tenant, &id));
    }

    /// The request a session's handshake waited for has been answered.
    pub(super) fn handshake_answered(&mut self, slot: Slot) {
        if let Some(conn) = self.conns.get_mut(slot) {
            conn.take_awaited();
        }
    }

    /// Panics if an invariant is broken at the end of a turn.
    pub(super) fn validate(&self) {
        let live = || self.conns.iter();
        assert_eq!(live().count(), self.conns.len());
        assert_eq!(self.metrics.connections.read(), self.conns.len() as u64);
        assert_eq!(self.metrics.receive_paused.read(), live().filter(|conn| conn.recv_paused).count() as u64);
        assert_eq!(self.metrics.sessions.read(), live().filter(|conn| conn.session.is_connected()).count() as u64);
        assert!(self.dirty.is_empty() && self.effects.is_empty() && self.outboxes.effects.is_empty());
        for conn in live() {
            assert_eq!(conn.recv_paused, conn.paused.any() && !conn.closing, "{:?}: {:?}", conn.slot, conn.paused);
            assert_eq!(u64::from(conn.activity.accounted_bytes), conn.held_bytes(), "{:?}", conn.slot);
        }
        self.budget.validate(self.blobs.bytes() + live().map(conn::Conn::held_bytes).sum::<u64>());
        self.fanout.validate(&self.conns);
    }
}
