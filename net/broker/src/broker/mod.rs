//! The [`Broker`] owns the parts of a shard, and passes everything that happens to the part that it concerns.
//!
//! | file | dispatches |
//! |---|---|
//! | this one | the turn and its timers |
//! | [`sockets`], [`packets`] | input from clients |
//! | [`peers`] | input from other shards and nodes |
//! | [`commands`] | input from other threads |
//! | [`effects`] | what sessions ask for |
//! | [`completions`] | what the services answer |
//!
//! Only these files run effects. A part calls a session or the services, and leaves their effects queued.

pub(crate) mod commands;
mod completions;
mod effects;
mod packets;
mod peers;
mod sockets;

use crate::admin::connections::SubscriptionChanges;
use crate::announce::held::Held;
use crate::announce::presence::Presence;
use crate::clients::Clients;
use crate::clients::conn::RingOp;
use crate::clients::tenants::TenantTable;
use crate::cluster::Cluster;
use crate::cluster::stale::REATTACHED_PER_TURN;
use crate::connect::admission::Admission;
use crate::disconnect::drain::Drain;
use crate::disconnect::ending::Endings;
use crate::disconnect::shutdown::{self, Shutdown};
use crate::disconnect::wills::KeptWills;
use crate::hub::Hub;
use crate::hub::peers::ShardMessage;
use crate::mutation::Mutation;
use crate::publish::Event;
use crate::session::decisions::TopicService;
use crate::session::revocation::Revocation;
use crate::session::subscriptions;
use crate::session::workers::Workers;
use bifro_core::ids::{ShardId, Slot};
use bifro_core::metrics::ShardMetrics;
use bifro_core::pause::Pause;
use bifro_core::plugin::{Authenticator, Authorizer};
use bifro_core::ports::DuePublish;
use bifro_core::time::{Calendar, Instant, earlier};
use bifro_process::{BrokerSettings, EventSink, TenantRegistry};
use bifro_services::RangeServices;
use std::sync::Arc;

/// What a [`Broker`] is made of.
pub struct BrokerParts {
    /// Which shard.
    pub shard: ShardId,
    /// Settings.
    pub settings: Arc<BrokerSettings>,
    /// Its metrics.
    pub metrics: Arc<ShardMetrics>,
    /// Where events go.
    pub events: EventSink,
    /// Gets the tenant of each new subscriber to `$SYS`.
    pub wants_sys: Box<dyn Fn(&str)>,
    /// Its end of the services.
    pub services: RangeServices,
    /// Its authentication chain.
    pub authenticator: Box<dyn Authenticator>,
    /// Checks permissions.
    pub authorizer: Arc<dyn Authorizer>,
    /// All tenants.
    pub tenants: Arc<TenantRegistry>,
}

/// Everything of a shard except its I/O.
///
/// A turn is these calls, in this order. Time never goes back.
/// 1. [`Self::begin_turn`], [`Self::note_idle`] and [`Self::set_clock`] if they are due, [`Self::poll_services`].
/// 2. What has come in: [`Self::open`], [`Self::receive`], the `handle_*` methods, `Uplinks::turn`, and last
///    [`Self::end_read_empty`] and [`Self::hear_unread`].
/// 3. If latency matters: [`Self::flush_ahead`], [`Self::next_ring_op`], [`Self::finish_last_send`].
/// 4. [`Self::continue_shutdown`], [`Self::end_turn`].
/// 5. What goes out: `Uplinks::flush`, [`Self::drain_to_peers`], [`Self::next_ring_op`].
/// 6. For sends that have completed already: [`Self::finish_last_send`].
///
/// The next turn is due at once if [`Self::has_more`], and otherwise at [`Self::next_deadline`].
pub struct Broker {
    pub(crate) hub: Hub,
    pub(crate) cluster: Cluster,

    // A connection begins.
    admission: Admission,
    // It lasts.
    topic_service: Option<Arc<dyn TopicService>>,
    workers: Workers,
    revocation: Revocation,
    changes: SubscriptionChanges,
    wants_sys: Box<dyn Fn(&str)>,
    // It ends.
    endings: Endings,
    wills: KeptWills,
    /// Set while clients are being sent to other nodes.
    drain: Option<Drain>,
    /// Set while the process is stopping.
    shutdown: Option<Shutdown>,

    // The broker publishes for it.
    presence: Presence,
    held: Held,
    /// Messages that fell due before all shards had recovered; `None` afterwards.
    pub(crate) early: Option<Vec<DuePublish>>,

    // Buffers that are reused: timers that are due, and bytes that TLS or WebSocket have unwrapped.
    due: Vec<Slot>,
    app: Vec<u8>,
}

impl Broker {
    /// A broker without connections.
    pub fn new(parts: BrokerParts, now: Instant) -> Self {
        let admission = Admission::new(parts.authenticator, parts.settings.shards);
        let BrokerParts { shard, settings, metrics, events, authorizer, tenants, .. } = parts;
        let clients = Clients::new(shard, settings, metrics, events, TenantTable::new(tenants), authorizer, now);
        let (mut hub, presence) = (Hub::new(clients, parts.services), Presence::default());
        presence.share_policy(&hub.clients, &mut hub.services);
        hub.update_delays();
        Self {
            hub,
            cluster: Cluster::alone(),
            admission,
            topic_service: None,
            workers: Workers::default(),
            revocation: Revocation::default(),
            changes: SubscriptionChanges::default(),
            wants_sys: parts.wants_sys,
            endings: Endings::default(),
            wills: KeptWills::default(),
            drain: None,
            shutdown: None,
            presence,
            held: Held::default(),
            early: Some(Vec::new()),
            due: Vec::new(),
            app: Vec::new(),
        }
    }

    /// Its end of the services.
    pub const fn services(&self) -> &RangeServices {
        self.hub.services.peek()
    }

    pub(crate) fn metrics(&self) -> &ShardMetrics {
        &self.hub.clients.metrics
    }

    pub(crate) const fn now(&self) -> Instant {
        self.hub.clients.now
    }

    pub(crate) const fn set_now(&mut self, now: Instant) {
        self.hub.clients.now = now;
    }

    /// Begins a turn.
    pub fn begin_turn(&mut self, now: Instant) {
        let Hub { clients, router, services, .. } = &mut self.hub;
        (clients.now, clients.work) = (now, 0);
        clients.budget.exchange(&clients.settings.stored);
        router.begin_turn();
        services.begin_turn(now);
        self.run_effects();
    }

    /// The shard has stood still. Call it before any other method gets a time after the pause.
    #[cold]
    pub fn handle_pause(&mut self, pause: Pause) {
        if pause.is_hidden && Mutation::TrustStoppedClock.is_planted() {
            return;
        }
        self.set_now(pause.ended_at);
        self.metrics().pauses.add(1);
        self.hub.clients.excuse_silence(pause);
        self.cluster.handle_pause(&mut self.hub, pause);
        self.run_effects();
    }

    /// The shard has had no input from its last turn until this one.
    pub fn note_idle(&mut self) {
        self.hub.services.quietly().note_idle(self.hub.clients.now);
    }

    /// Whether it is time to call [`Self::set_clock`].
    pub fn is_clock_due(&self) -> bool {
        self.cluster.clocks.is_due(self.now())
    }

    /// Records a reading of the wall clock.
    pub fn set_clock(&mut self, reading: Calendar) {
        self.admission.set_clock(reading);
        self.cluster.clocks.set_own(&mut self.hub, &self.cluster.nodes, reading);
        self.metrics().links_older.set(self.hub.remotes.older());
    }

    /// Collects storage completions. Returns true if there were any.
    pub fn poll_services(&mut self) -> bool {
        let worked = self.hub.services.poll(self.now());
        self.run_effects();
        worked
    }

    /// Lets the deliveries of a quiet turn leave before its timers, bookkeeping and acknowledgements, which take
    /// microseconds after a sleep, when caches are cold. Returns true if [`Self::next_ring_op`] has something.
    pub fn flush_ahead(&mut self) -> bool {
        let Hub { clients, peers, remotes, .. } = &mut self.hub;
        // A send takes longer than that, and would hold up what waits for other shards and nodes.
        let is_quiet = peers.queued.is_empty() && !remotes.has_requests() && clients.flush_ahead();
        self.run_effects();
        is_quiet
    }

    pub(crate) const fn is_shutting_down(&self) -> bool {
        self.shutdown.is_some()
    }

    /// Ends the next few sessions of a stopping shard. Returns true when the deadline has passed or no shard has
    /// connections left.
    #[inline]
    pub fn continue_shutdown(&mut self) -> bool {
        let Some(shutdown) = &mut self.shutdown else { return false };
        if shutdown.is_overdue(self.hub.clients.now) {
            return true;
        }
        shutdown.close_next(&mut self.hub.clients);
        self.run_effects();
        let shutdown = self.shutdown.as_mut().expect("a shutdown is never cancelled");
        shutdown.finish(&mut self.hub, &self.cluster.nodes, &self.held)
    }

    /// Fires timers and prepares the output of this turn. `mesh_bytes` wait for room in the mesh.
    pub fn end_turn(&mut self, mesh_bytes: u64) {
        self.handle_timers();
        self.continue_scans();
        self.resume_sessions();
        self.admission.admit_waiting(&mut self.hub.clients, &self.cluster);
        self.hub.clients.release_blobs();
        self.hub.count_memory(mesh_bytes);
        self.hub.clients.resume_starved();
        self.hub.advance_pace();
        loop {
            self.run_effects();
            let Hub { clients, services, .. } = &mut self.hub;
            self.workers.enrol(clients, services);
            // An answer of the services may lead to a new request, which must not wait for the next turn.
            if services.end_turn(clients.now) {
                continue;
            }
            clients.flush();
            if clients.effects.is_empty() {
                break;
            }
        }
        self.hub.route(Event::EndOfTurn);
        let Hub { clients, services, .. } = &mut self.hub;
        let cluster = services.peek().cluster();
        self.admission.arrivals.note_leaders(clients.now, cluster.are_ranges_led);
        clients.metrics.nodes_unheard.set(cluster.unsynced.len() as u64);
        clients.metrics.routes_unknown.set((!cluster.are_ranges_known).into());
        clients.count_tally();
    }

    fn handle_timers(&mut self) {
        let now = self.now();
        self.hub.clients.wheel.advance(now, &mut self.due);
        for at in 0..self.due.len() {
            self.handle_alarm(self.due[at]);
        }
        self.due.clear();
        self.hub.route(Event::Timeout);
        while let Some(slot) = self.endings.pop_overdue(&self.hub.clients, &self.hub.router) {
            self.hurry(slot);
        }
        let Hub { clients, services, router, last_words, .. } = &mut self.hub;
        last_words.expire(clients, services, router);
        if services.peek().is_due(now) {
            services.ask().handle_timeout(now);
        }
        self.run_effects();
    }

    /// Does the next share of each job that is too long for one turn.
    fn continue_scans(&mut self) {
        if let Some(drain) = &mut self.drain {
            drain.advance(&mut self.hub.clients, &self.cluster.nodes);
            if drain.is_over() {
                self.drain = None;
            }
            self.run_effects();
        }
        let Hub { clients, services, peers, .. } = &mut self.hub;
        self.cluster.gaps.advance(clients, services.peek(), peers, &self.cluster.nodes);
        self.run_effects();
        self.continue_catching_up();
        self.held.release(&mut self.hub);
        if self.revocation.is_scanning() {
            self.revocation.scan(&mut self.hub.clients);
            self.run_effects();
        }
        subscriptions::continue_leaving(&mut self.hub.clients, &mut self.hub.services);
    }

    /// Lets go on what has waited since a pause for the reports or for the rights.
    pub(crate) fn continue_catching_up(&mut self) {
        self.cluster.stale.settle(&mut self.hub.clients, &self.cluster.gaps);
        if self.revocation.is_scanning() {
            return;
        }
        for _ in 0..REATTACHED_PER_TURN {
            let Some(conn) = self.cluster.stale.pop_current(&self.hub.clients) else { return };
            self.reattach(conn);
            self.run_effects();
        }
    }

    pub(crate) const fn has_for_peers(&self) -> bool {
        !self.hub.peers.queued.is_empty()
    }

    pub(crate) fn has_ring_ops(&self) -> bool {
        !self.hub.clients.ring_ops.is_empty()
    }

    /// Takes the messages for other shards, in order.
    pub fn drain_to_peers(&mut self) -> impl Iterator<Item = (ShardId, ShardMessage)> {
        self.metrics().mesh_sent.add(self.hub.peers.queued.len() as u64);
        self.hub.peers.queued.drain(..)
    }

    /// The next thing to do with a socket. A connection is forgotten when its close is returned.
    #[inline]
    pub fn next_ring_op(&mut self) -> Option<RingOp> {
        self.hub.clients.next_ring_op()
    }

    /// Whether work is left that no event will wake the shard for.
    pub fn has_more(&self) -> bool {
        let Hub { clients, router, .. } = &self.hub;
        self.revocation.is_scanning()
            || self.cluster.gaps.is_closing()
            || self.endings.has_news()
            || !clients.leaving.is_empty()
            || !clients.resumable.is_empty()
            || !clients.dirty.is_empty()
            || router.can_resume(&self.services().cluster())
    }

    /// When the next turn is due even if nothing arrives.
    pub fn next_deadline(&self) -> Option<Instant> {
        let Hub { clients, router, last_words, remotes, .. } = &self.hub;
        // Nothing wakes this shard when another frees the memory of a tenant's quota, or when the node has caught up.
        let is_polling = self.is_shutting_down()
            || self.drain.is_some() && clients.conns.len() > 0
            || !clients.starved.is_empty()
            || !self.held.is_empty()
            || self.cluster.stale.is_polling();
        let poll = is_polling.then_some(clients.now + shutdown::STEP);
        let open = earlier(clients.wheel.next(), clients.slow.next_timeout());
        let ending = earlier(self.endings.next_timeout(), last_words.next_timeout());
        let conns = earlier(earlier(open, ending), self.admission.arrivals.next_timeout());
        let publishes = earlier(router.next_timeout(), remotes.next_timeout());
        earlier(earlier(conns, poll), earlier(publishes, self.services().next_timeout()))
    }

    /// Checks the invariants after a turn.
    ///
    /// # Panics
    /// If one is broken.
    pub fn validate(&self) {
        self.hub.clients.validate();
        self.hub.router.validate();
        self.hub.remotes.validate();
    }

    /// What this turn has counted against its budget.
    pub const fn work(&self) -> usize {
        self.hub.clients.work
    }

    /// Whether no publish is under way.
    pub fn is_idle(&self) -> bool {
        self.hub.router.is_idle()
    }

    /// The session of a connection.
    pub fn session(&self, slot: Slot) -> Option<&bifro_mqtt::session::Session> {
        self.hub.clients.conns.get(slot).map(|conn| &conn.session)
    }
}
