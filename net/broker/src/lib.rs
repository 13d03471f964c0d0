//! The MQTT broker of one shard.
//!
//! ```text
//! Shard ─┬─ ring, mesh, clock         all the I/O
//!        ├─ Uplinks                   keeps the links to other nodes up
//!        └─ Broker ─┬─ Clients        connections, sessions, local subscriptions
//!                   ├─ Router         publishes
//!                   ├─ Remotes        frames for other nodes
//!                   └─ RangeServices  session dict, dist, inbox, retain
//! ```
//! The four parts of a [`Broker`] do not call each other; the broker passes requests between them. It does no I/O and
//! reads no clock, so tests and the simulator run the code that ships. Code that neither routes nor runs effects
//! should belong to the owner of its state, and take the rest as arguments.
//!
//! # Invariants
//! - A connection lives and dies on the shard that accepted it.
//! - Effects of a session are carried out in order and before the next packet of that session is decoded.
//! - Nothing here blocks, and nothing here is shared: what other shards need travels over the mesh.
//! - A turn is bounded in bytes received and messages delivered. It exceeds the bounds by at most one publish.

mod admin;
mod announce;
mod broker;
mod clients;
mod cluster;
mod connect;
mod disconnect;
mod frames;
mod hub;
mod mutation;
mod process;
mod publish;
#[cfg(test)]
#[path = "../../../tests/fixtures/recorded.rs"]
mod recorded;
mod session;
mod shard;

pub use admin::{
    AdminCommand, Bans, ClientAction, ClientReport, Decisions, Disconnection, ExpectedReply, IdPlace, Receivers,
    SubscriptionChange, TopicService,
};
pub use announce::presence::QueueHooks;
pub use broker::commands::{Command, RangeReply, Reload};
pub use clients::budget::StoredMemory;
pub use clients::conn::{RingOp, Traffic};
pub use clients::observers::{ConnectionTerms, Observed, Observer, Observers};
pub use hub::peers::ShardMessage;
#[doc(hidden)]
pub use mutation::Mutation;
pub use process::settings::{BrokerSettings, ListenerSettings};
pub use process::tenants::{TenantPolicy, TenantRegistry};
pub use publish::{LargeWindow, PeerMessage};
pub use session::revocation::RevokedUsers;
pub use shard::opening::Gate;
pub use shard::uplinks::Uplinks;
pub use shard::{HEARTBEAT, Shard, ShardParts};

use bifro_core::event::Event;
use bifro_core::ids::{NodeId, ShardId, Slot};
use bifro_core::metrics::ShardMetrics;
use bifro_core::nodes::Nodes;
use bifro_core::pause::Pause;
use bifro_core::plugin::{Authenticator, Authorizer};
use bifro_core::ports::Completion;
use bifro_core::time::{Instant, earlier};
use bifro_services::RangeServices;
use broker::completions::Port;
use clients::Clients;
use hub::remotes::Remotes;
use publish::Router;
use std::sync::Arc;

/// Where typed events go.
pub type EventSink = Arc<dyn Fn(&Event) + Send + Sync>;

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
/// 2. What has come in: [`Self::open`], [`Self::receive`], the `handle_*` methods, [`Uplinks::turn`], and last
///    [`Self::end_read_empty`].
/// 3. If latency matters: [`Self::flush_ahead`], [`Self::next_ring_op`].
/// 4. [`Self::continue_shutdown`], [`Self::end_turn`].
/// 5. What goes out: [`Uplinks::flush`], [`Self::drain_to_peers`], [`Self::next_ring_op`].
///
/// The next turn is due at once if [`Self::has_more`], and otherwise at [`Self::next_deadline`].
pub struct Broker {
    shard: ShardId,
    now: Instant,
    settings: Arc<BrokerSettings>,
    metrics: Arc<ShardMetrics>,
    clients: Clients,
    router: Router,
    remotes: Remotes,
    services: Port,
    authenticator: Box<dyn Authenticator>,
    wants_sys: Box<dyn Fn(&str)>,
    arrivals: connect::arrivals::Arrivals,
    /// Messages for other shards, handed to the mesh once per turn.
    to_peers: Vec<(ShardId, ShardMessage)>,
    /// The nodes of the cluster, and which tenants each one serves.
    nodes: Arc<Nodes>,
    clocks: cluster::clocks::Clocks,
    gaps: cluster::gaps::Gaps,
    stale: cluster::stale::Stale,
    wills: disconnect::wills::KeptWills,
    held: announce::rights::Held,
    endings: disconnect::ending::Endings,
    /// Messages that fell due before all shards had recovered; `None` afterwards.
    early: Option<Vec<Completion>>,
    /// Set while the process is stopping.
    shutdown: Option<disconnect::shutdown::Shutdown>,
    /// Other shards that are stopping and have no connections left.
    peers_emptied: u16,
    /// Set while clients are being sent to other nodes.
    drain: Option<disconnect::drain::Drain>,
    revocation: session::revocation::Revocation,
    admin: admin::Admin,
    queues: announce::presence::Queues,
    senders: hub::senders::SenderBuffers,
    workers: session::workers::Workers,
    // Buffers that are reused: timers that are due, and bytes that TLS or WebSocket have unwrapped.
    due: Vec<Slot>,
    app: Vec<u8>,
}

impl Broker {
    /// A broker without connections.
    pub fn new(parts: BrokerParts, now: Instant) -> Self {
        let BrokerParts {
            shard,
            settings,
            metrics,
            events,
            wants_sys,
            mut services,
            authenticator,
            authorizer,
            tenants,
        } = parts;
        metrics.memory_budget_bytes.set(settings.shard_budget_bytes);
        services.set_memory_budget(settings.shard_budget_bytes);
        let tenants = process::tenants::TenantTable::new(tenants);
        tenants.all().for_each(|tenant| services.set_tenant(tenant.clone()));
        let clients = Clients::new(shard, settings.clone(), metrics.clone(), events, tenants, authorizer, now);
        let mut broker = Self {
            shard,
            now,
            router: Router::new(shard, settings.clone(), metrics.clone(), clients.rng.derive(1)),
            clients,
            remotes: Remotes::default(),
            services: Port::new(services),
            arrivals: connect::arrivals::Arrivals::new(settings.shards),
            settings,
            metrics,
            authenticator,
            wants_sys,
            to_peers: Vec::new(),
            nodes: Arc::new(Nodes::alone(NodeId(0))),
            clocks: cluster::clocks::Clocks::default(),
            gaps: cluster::gaps::Gaps::default(),
            stale: cluster::stale::Stale::default(),
            wills: disconnect::wills::KeptWills::default(),
            held: announce::rights::Held::new(),
            endings: disconnect::ending::Endings::default(),
            early: Some(Vec::new()),
            shutdown: None,
            peers_emptied: 0,
            drain: None,
            revocation: session::revocation::Revocation::default(),
            admin: admin::Admin::default(),
            queues: announce::presence::Queues::default(),
            senders: hub::senders::SenderBuffers::default(),
            workers: session::workers::Workers::default(),
            due: Vec::new(),
            app: Vec::new(),
        };
        broker.share_policy();
        broker.update_delays();
        broker
    }

    /// Its end of the services.
    pub const fn services(&self) -> &RangeServices {
        self.services.peek()
    }

    /// Begins a turn.
    pub fn begin_turn(&mut self, now: Instant) {
        self.set_now(now);
        self.clients.work = 0;
        self.clients.budget.exchange(&self.settings.stored);
        self.router.begin_turn();
        self.services.begin_turn(now);
        self.run_effects();
    }

    /// The shard has stood still. Call it before any other method gets a time after the pause.
    #[cold]
    pub fn handle_pause(&mut self, pause: Pause) {
        if pause.is_hidden && Mutation::TrustStoppedClock.is_planted() {
            return;
        }
        self.set_now(pause.ended_at);
        self.metrics.pauses.add(1);
        self.clients.excuse_silence(pause);
        self.services.ask().handle_pause(pause);
        self.gaps.handle_pause(pause, &self.nodes);
        if pause.is_long() {
            self.router.handle_pause(self.now);
        }
        if pause.may_be_long() && !self.nodes.others.is_empty() {
            self.stale.handle_pause(pause, &mut self.clients);
        }
        self.run_effects();
    }

    /// The shard has had no input from its last turn until this one.
    pub fn note_idle(&mut self) {
        self.services.note_idle(self.now);
    }

    const fn set_now(&mut self, now: Instant) {
        (self.now, self.clients.now) = (now, now);
    }

    /// Collects storage completions. Returns true if there were any.
    pub fn poll_services(&mut self) -> bool {
        let worked = self.services.poll(self.now);
        self.run_effects();
        worked
    }

    /// Lets the deliveries of a quiet turn leave before its timers, bookkeeping and acknowledgements, which take
    /// microseconds after a sleep, when caches are cold. Returns true if [`Self::next_ring_op`] has something.
    pub fn flush_ahead(&mut self) -> bool {
        // A send takes longer than that, and would hold up what waits for other shards and nodes.
        let is_quiet = self.to_peers.is_empty() && !self.remotes.has_requests() && self.clients.flush_ahead();
        self.run_effects();
        is_quiet
    }

    /// Fires timers and prepares the output of this turn. `mesh_bytes` wait for room in the mesh.
    pub fn end_turn(&mut self, mesh_bytes: u64) {
        self.handle_timers();
        self.continue_drain();
        self.continue_gaps();
        self.continue_catching_up();
        self.release_held();
        if self.revocation.is_scanning() {
            self.revocation.scan(&mut self.clients);
            self.run_effects();
        }
        self.requests().continue_leaving();
        self.resume_sessions();
        self.admit_waiting();
        self.clients.release_blobs();
        // A staged blob counts in both.
        let moving_bytes =
            self.router.queued_bytes().max(self.services().offered_bytes()) + self.remotes.bytes() + mesh_bytes;
        self.clients.budget.observe(
            moving_bytes,
            self.services().storage_bytes(),
            &self.metrics,
            &self.settings.stored,
        );
        self.clients.resume_starved();
        self.advance_pace();
        loop {
            self.run_effects();
            self.enrol_workers();
            // An answer of the services may lead to a new request, which must not wait for the next turn.
            if self.services.end_turn(self.now) {
                continue;
            }
            self.clients.flush();
            if self.clients.effects.is_empty() {
                break;
            }
        }
        self.route(publish::Event::EndOfTurn);
        let cluster = self.services.peek().cluster();
        self.arrivals.note_leaders(self.now, cluster.are_ranges_led);
        self.metrics.nodes_unheard.set(cluster.unsynced.len() as u64);
        self.metrics.routes_unknown.set((!cluster.are_ranges_known).into());
        self.clients.count_tally();
    }

    /// Takes the messages for other shards, in order.
    pub fn drain_to_peers(&mut self) -> impl Iterator<Item = (ShardId, ShardMessage)> {
        self.metrics.mesh_sent.add(self.to_peers.len() as u64);
        self.to_peers.drain(..)
    }

    /// The next thing to do with a socket. A connection is forgotten when its close is returned.
    pub fn next_ring_op(&mut self) -> Option<RingOp> {
        self.clients.next_ring_op()
    }

    /// Whether work is left that no event will wake the shard for.
    pub fn has_more(&self) -> bool {
        self.revocation.is_scanning()
            || self.gaps.is_closing()
            || self.endings.has_news()
            || !self.clients.leaving.is_empty()
            || !self.clients.resumable.is_empty()
            || !self.clients.dirty.is_empty()
            || self.router.can_resume(&self.services().cluster())
    }

    /// When the next turn is due even if nothing arrives.
    pub fn next_deadline(&self) -> Option<Instant> {
        // Nothing wakes this shard when another frees the memory of a tenant's quota, or when the node has caught up.
        let is_polling = self.is_shutting_down()
            || self.is_draining()
            || !self.clients.starved.is_empty()
            || !self.held.is_empty()
            || self.stale.is_polling();
        let poll = is_polling.then_some(self.now + disconnect::shutdown::STEP);
        let clients = earlier(self.clients.wheel.next(), self.clients.slow.next_timeout());
        let clients = earlier(clients, earlier(self.endings.next_timeout(), self.arrivals.next_timeout()));
        earlier(earlier(clients, poll), earlier(self.router.next_timeout(), self.services().next_timeout()))
    }
}

impl Broker {
    /// Checks the invariants after a turn.
    ///
    /// # Panics
    /// If one is broken.
    pub fn validate(&self) {
        self.clients.validate();
        self.router.validate();
        self.remotes.validate();
    }

    /// What this turn has counted against its budget.
    pub const fn work(&self) -> usize {
        self.clients.work
    }

    /// Whether no publish is under way.
    pub fn is_idle(&self) -> bool {
        self.router.is_idle()
    }

    /// The session of a connection.
    pub fn session(&self, slot: Slot) -> Option<&bifro_mqtt::session::Session> {
        self.clients.conns.get(slot).map(|conn| &conn.session)
    }
}

#[cfg(test)]
mod tests;
