//! The membership thread: drives SWIM, publishes the cluster view, and persists the state needed after a restart.

mod health;
mod persister;

use self::persister::Persister;
use crate::calls::CallHandler;

use crate::entrance::LocalNode;
use crate::error::{ClaimError, EXPELLED};
use crate::hello::Standing;
use crate::identity::{Identity, Known};
use crate::links::Links;
use crate::probing::Arrival;
use crate::repeats::Repeats;
use crate::seeds::look_up;
use crate::shard_ports::ShardPorts;
use crate::view::{UnderlayMetrics, View, ViewCell};
use bifro_core::ids::{ClusterId, NodeId};
use bifro_core::pause::PauseDetector;

use bifro_core::rng::Prng;
use bifro_core::roles::{Duties, Roles};
use bifro_core::time::Instant;
use bifro_core::timing::SEED_CALL_INTERVAL;
use bifro_core::version::FeatureLevel;
use bifro_health::{Monitor, Vitals};
use bifro_swim::{Announcement, Config, Effect, Event, Health, Incarnation, Key, Member, Status, Swim};
use bifro_transport::clock::Clock;

use std::net::SocketAddr;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;
use tokio::sync::{broadcast, mpsc, oneshot};
use tokio::time::{MissedTickBehavior, interval, sleep};

/// Capacity of the queue of admin requests.
const REQUESTS: usize = 16;
/// Admin commands and their answers that wait for a reader. One that is dropped is sent again.
const COMMANDS: usize = 256;
/// Most messages handled before timeouts are checked.
const BATCH: usize = 1_024;
/// How often the view is published without an event.
const VIEW_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time this node spends announcing that it leaves.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the last messages get to arrive before connections are closed.
const LINGER: Duration = Duration::from_millis(200);

/// What a node needs to join, in addition to its [`crate::Place`].
pub struct Settings {
    /// The node's cluster, or `None` if the node has no storage.
    pub cluster: Option<ClusterId>,
    /// The stored start count and peers.
    pub identity: Identity,
    /// Timings.
    pub swim: Config,
    /// Shards of this node.
    pub shards: u16,
    /// Their ports.
    pub shard_ports: ShardPorts,
    /// The node's roles.
    pub roles: Roles,
    /// The text of this node's record. Membership does not interpret it.
    pub place: String,
    /// The node's feature level at its start.
    pub level: FeatureLevel,
    /// The founders, if this process has founded the cluster. Such a cluster has no upgrade to finish.
    pub founders: Vec<NodeId>,

    /// Answers the calls of other nodes.
    pub calls: CallHandler,
    /// Starts a graceful shutdown at an operator's request. Called on the underlay's thread.
    pub end: Box<dyn Fn() + Send>,
    /// The node expects no others, so it does not wait for them to test its ports.
    pub is_first: bool,
    /// Reads the node's counters. Called several times a second, on the underlay's thread.
    pub vitals: Box<dyn Fn() -> Vitals + Send>,
    /// Called on the underlay's thread when the membership may have changed.
    pub watcher: Box<dyn FnMut(&View) + Send>,
    /// Called when this process must exit, with the reason.
    pub fatal: Arc<dyn Fn(&str) + Send + Sync>,
}

/// A handle to the running underlay. Clones share their state.
#[derive(Clone, Debug)]
pub struct Handle {
    /// The current cluster view.
    pub view: ViewCell,
    /// Membership metrics.
    pub metrics: Arc<UnderlayMetrics>,
    /// The admin commands that nodes of release 0.5 send, and their answers to ours.
    pub commands: broadcast::Sender<Effect>,
    requests: mpsc::Sender<Request>,
    links: Links,
    runtime: tokio::runtime::Handle,
}

impl Handle {
    /// Runs `change` on the underlay's thread. Returns false if `change` does, or if the underlay has stopped.
    pub async fn with_swim(&self, change: SwimChange) -> bool {
        self.request(|agent, done| {
            let is_changed = change(&mut agent.swim, agent.clock.now());
            let _ = done.send(is_changed);
        })
        .await
    }

    async fn request(&self, request: impl FnOnce(&mut Agent, Done) + Send + 'static) -> bool {
        let (done, outcome) = oneshot::channel();
        self.requests.send(Box::new(|agent| request(agent, done))).await.is_ok() && outcome.await.unwrap_or_default()
    }

    /// Removes a member that is dead or has left. If expelled, it can never rejoin ([`Swim::remove`]). Returns false if
    /// there is no such member.
    pub async fn remove(&self, id: NodeId, is_expelled: bool) -> bool {
        self.with_swim(Box::new(move |swim, now| swim.remove(id, is_expelled, now))).await
    }

    /// Replicates a record to all nodes. Returns false if there is no room for it.
    pub async fn put_record(&self, key: Key, text: String) -> bool {
        self.with_swim(Box::new(|swim, _| swim.put_record(key, text))).await
    }

    /// Updates this node's record. Blocks while the request queue is full, so do not call it from an async task.
    pub fn set_place(&self, place: String) {
        // Fails only if the underlay has stopped.
        let _ = self.requests.blocking_send(Box::new(|agent| agent.describe(place, agent.level)));
    }

    /// Announces a new feature level of this node.
    pub async fn set_level(&self, level: FeatureLevel) {
        // Fails only if the underlay has stopped.
        let _ = self.requests.send(Box::new(move |agent| agent.describe(agent.place.clone(), level))).await;
    }

    /// Makes all nodes refuse the previous release from now on. Returns false if that cannot be recorded.
    pub async fn finish_upgrade(&self) -> bool {
        self.with_swim(Box::new(|swim, _| swim.finish_upgrade())).await
    }

    /// Starts or ends the drain of this node, and waits until the view shows that. Returns false if the underlay has
    /// stopped.
    pub async fn set_draining(&self, is_draining: bool) -> bool {
        self.request(move |agent, done| agent.set_draining(is_draining, done)).await
    }

    /// Calls [`Settings::end`], if this node is draining and has not done so before.
    pub async fn end_if_draining(&self) {
        // Fails only if the underlay has stopped.
        let _ = self.requests.send(Box::new(Agent::end_if_draining)).await;
    }

    /// Sends a request to the [`Settings::calls`] of another node, once. Without an answer in time, the request may
    /// have arrived or not.
    pub async fn call(&self, to: Announcement, request: Vec<u8>, within: Duration) -> Option<Vec<u8>> {
        let links = self.links.clone();
        // A new connection is driven by the runtime on which it is made.
        let called = self.runtime.spawn(async move { links.call(&to, &request, within).await });
        called.await.ok().flatten()
    }
}

/// A change to the membership, which gets the time, and says whether it was possible.
pub type SwimChange = Box<dyn FnOnce(&mut Swim, Instant) -> bool + Send>;

/// Receives the outcome of a request. Its caller may have given up.
type Done = oneshot::Sender<bool>;

/// A request from a [`Handle`], which runs on the underlay's thread.
type Request = Box<dyn FnOnce(&mut Agent) + Send>;

/// The running underlay. Dropping it stops it without notifying peers; see [`Self::leave`].
pub struct Underlay {
    pub(crate) address: SocketAddr,
    pub(crate) handle: Handle,
    pub(crate) leave: oneshot::Sender<()>,
    pub(crate) thread: JoinHandle<()>,
}

impl Underlay {
    /// The listen address.
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// The handle for the cluster view and admin commands.
    pub const fn handle(&self) -> &Handle {
        &self.handle
    }

    /// Announces that this node leaves, and stops the thread.
    pub fn leave(self) {
        let _ = self.leave.send(());
        let _ = self.thread.join();
    }
}

/// The thread's input channels.
pub(crate) struct Inputs {
    messages: mpsc::Receiver<Arrival>,
    asked: mpsc::Receiver<Request>,
    persisted: mpsc::Receiver<(bool, Done)>,

    leave_requested: oneshot::Receiver<()>,
}

/// The thread's state.
pub(crate) struct Agent {
    swim: Swim,
    place: String,
    level: FeatureLevel,
    founders: Vec<NodeId>,
    monitor: Monitor,
    pauses: PauseDetector,
    clock: Clock,
    links: Links,
    view: ViewCell,
    metrics: Arc<UnderlayMetrics>,
    persister: Persister,
    commands: broadcast::Sender<Effect>,
    end: Box<dyn Fn() + Send>,
    is_ending: bool,
    shard_ports: ShardPorts,
    /// Set once this node has announced that it leaves.
    leaves_by: Option<Instant>,
    vitals: Box<dyn Fn() -> Vitals + Send>,
    watcher: Box<dyn FnMut(&View) + Send>,
    fatal: Arc<dyn Fn(&str) + Send + Sync>,
    /// Rate-limits warnings about duplicate identities and addresses, per node.
    repeats: Repeats<NodeId>,
}

impl Agent {
    /// Returns the agent, its inputs, its handle, and the sender that makes it leave.
    pub(crate) fn new(
        place: &LocalNode,
        links: Links,
        runtime: tokio::runtime::Handle,
        messages: mpsc::Receiver<Arrival>,
        settings: Settings,
    ) -> (Self, Inputs, Handle, oneshot::Sender<()>) {
        let me = Announcement {
            id: place.id,
            incarnation: Incarnation { start: settings.identity.starts(), word: 0 },
            nonce: place.nonce,
            address: place.advertised,
            shards: settings.shards,
            health: Health::Well,
            duties: Duties::new(settings.roles, settings.identity.is_draining()),
        };
        links.enter(settings.cluster.map_or(Standing::Any, Standing::Of));
        let (requests, asked) = mpsc::channel(REQUESTS);
        let (on_persisted, persisted) = mpsc::channel(REQUESTS);
        let commands = broadcast::Sender::new(COMMANDS);
        let (clock, config) = (Clock::start(), bifro_health::Config::new(&settings.swim, settings.is_first));
        let monitor = Monitor::new(config, me.clone(), Prng::new(place.nonce).derive(1), clock.now());
        let verdicts = monitor.verdicts().clone();
        let view = ViewCell::new(View { verdicts, ..View::new(settings.cluster, me.clone(), Vec::new()) });
        let handle = Handle {
            view: view.clone(),
            metrics: place.metrics.clone(),
            commands: commands.clone(),
            requests,
            links: links.clone(),
            runtime,
        };
        links.calls().serve_with(settings.calls);
        let (leave, leave_requested) = oneshot::channel();
        let known = settings.identity.known().clone();
        let mut swim = Swim::new(settings.swim, me, known.peers, Prng::new(place.nonce), clock.now());
        swim.restore_expelled(&known.expelled, clock.now());
        swim.restore_records(known.records);
        swim.describe(&settings.place, settings.level);
        let agent = Self {
            swim,
            place: settings.place,
            level: settings.level,
            founders: settings.founders,
            monitor,
            pauses: PauseDetector::new(clock.read()),
            clock,
            links,
            view,
            metrics: place.metrics.clone(),
            persister: Persister::new(settings.identity, on_persisted),
            commands,
            end: settings.end,
            is_ending: false,
            shard_ports: settings.shard_ports,
            leaves_by: None,
            vitals: settings.vitals,
            watcher: settings.watcher,
            fatal: settings.fatal,
            repeats: Repeats::default(),
        };
        (agent, Inputs { messages, asked, persisted, leave_requested }, handle, leave)
    }

    pub(crate) async fn run(&mut self, seeds: Vec<String>, inputs: Inputs) {
        let Inputs { mut messages, mut asked, mut persisted, mut leave_requested } = inputs;
        let (resolved, mut addresses) = mpsc::channel(1);
        let metrics = self.metrics.clone();
        tokio::spawn(look_up(seeds, resolved, move || metrics.addresses_lost.read() > 0));
        let mut tick = interval(VIEW_INTERVAL);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let (mut seeds, mut seed_call) = (Vec::new(), interval(SEED_CALL_INTERVAL));
        seed_call.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let due = self.swim.next_timeout().unwrap_or(Instant::NEVER).min(self.monitor.next_timeout());
            self.pauses.sleep_until(due);
            let mut is_tick = false;
            tokio::select! {
                biased;
                requested = &mut leave_requested, if self.leaves_by.is_none() => {
                    if requested.is_err() {
                        return;
                    }
                    self.swim.leave();
                    self.leaves_by = Some(self.clock.now() + LEAVE_TIMEOUT);
                }
                Some(request) = asked.recv() => request(self),
                Some((is_draining, done)) = persisted.recv() => {
                    self.swim.set_draining(is_draining);
                    // The caller reads the view next.
                    self.execute_effects(false);
                    let _ = done.send(true);
                }
                Some(message) = messages.recv() => self.handle_arrival(message),
                Some(echo) = self.shard_ports.answers.recv() => {
                    self.monitor.handle_link_answer(self.clock.now(), echo.nonce, echo.shard, echo.sent_at);
                }
                Some(found) = addresses.recv() => {
                    seeds = found.into_iter().flatten().collect();
                    self.swim.set_seeds(seeds.clone(), self.clock.now());
                }
                _ = seed_call.tick(), if self.leaves_by.is_none() => self.call_missing(&seeds),
                _ = tick.tick() => is_tick = true,
                () = sleep(due.since(self.clock.now())) => {}
            }
            // Handle received messages before timeouts, to avoid false suspicions.
            for _ in 0..BATCH {
                let Ok(message) = messages.try_recv() else { break };
                self.handle_arrival(message);
            }
            let now = self.clock.now();
            if self.swim.next_timeout().is_some_and(|due| due <= now) {
                self.swim.handle_timeout(now);
            }
            self.check_health(now);
            self.execute_effects(is_tick);
            if self.leaves_by.is_some_and(|deadline| self.swim.has_announced_leave() || now >= deadline) {
                sleep(LINGER).await;
                self.links.close().await;
                return;
            }
        }
    }

    fn handle_arrival(&mut self, arrival: Arrival) {
        let now = self.clock.now();
        match arrival {
            Arrival::Membership(message) => self.swim.handle_message(message, now),
            Arrival::Health(message) => self.monitor.handle_message(now, message),
            Arrival::FullNetwork(nonce) => self.monitor.handle_full_network(now, nonce),
            Arrival::Answer(echo) => self.monitor.handle_answer(now, echo.nonce, echo.shard, echo.sent_at),
        }
    }

    fn call_missing(&self, seeds: &[SocketAddr]) {
        for &seed in seeds.iter().filter(|&&seed| seed != self.swim.me().address) {
            let there = self.swim.members().filter(|member| member.announcement.address == seed);
            // A seed that is no member's address may be another address of a member, or of this node.
            let is_there = there.map(|member| member.status.is_present()).max();
            if !is_there.unwrap_or_else(|| self.links.is_open(seed)) {
                self.links.renew(seed);
            }
        }
    }

    fn describe(&mut self, place: String, level: FeatureLevel) {
        self.swim.describe(&place, level);
        (self.place, self.level) = (place, level);
    }

    fn set_draining(&self, is_draining: bool, done: Done) {
        if is_draining == self.swim.me().duties.is_draining {
            let _ = done.send(true);
        } else {
            self.persister.persist_draining(is_draining, done);
        }
    }

    fn end_if_draining(&mut self) {
        if self.swim.me().duties.is_draining && !self.is_ending {
            self.is_ending = true;
            (self.end)();
        }
    }

    /// Executes SWIM's effects. `is_tick` is set once a second, to also publish changes that raise no event.
    fn execute_effects(&mut self, is_tick: bool) {
        let mut happened = false;
        while let Some(effect) = self.swim.poll_effect() {
            match effect {
                Effect::Send { address, message } => self.links.send(address, &message),
                // Without a reader it is lost, as a datagram may be.
                Effect::Execute { .. } | Effect::Answered { .. } => _ = self.commands.send(effect),
                Effect::Event(event) => {
                    happened = true;
                    self.report(event);
                }
            }
        }
        if happened || is_tick {
            self.monitor.set_members(self.clock.now(), self.swim.members());
            self.swim.finish_founding(&self.founders);
            if self.swim.is_upgrade_finished() {
                self.links.refuse_previous_release();
            }
        }
        self.execute_health_effects();
        self.metrics.addresses_lost.set(self.swim.lost() as u64);
        self.metrics.local_health.set(self.swim.local_health().into());
        let is_new = happened || self.view.get().me != *self.swim.me();
        self.persister.changed |= is_new;
        if is_new || is_tick || self.view.get().verdicts != *self.monitor.verdicts() {
            self.publish_view();
        }
        self.persister.persist(self.swim.me().incarnation.start, || Known {
            peers: self.swim.peers(),
            expelled: self.swim.expelled(),
            records: self.swim.records(),
        });
    }

    /// Publishes the cluster view to the rest of the process.
    fn publish_view(&mut self) {
        let members: Vec<Member> = self.swim.members().cloned().collect();
        let count = |status| members.iter().filter(|member| member.status == status).count() as u64;
        self.metrics.members_present.set(self.swim.present() as u64);
        self.metrics.members_suspect.set(count(Status::Suspect));
        self.metrics.members_dead.set(count(Status::Dead));
        let (me, records) = (self.swim.me().clone(), self.swim.records());
        let unseen = self.swim.unseen().copied().collect();
        let verdicts = self.monitor.verdicts().clone();
        let view = View { cluster: self.links.cluster(), me, members, unseen, records, verdicts };
        self.report_verdicts(&view);
        (self.watcher)(&view);
        self.view.set(view);
    }

    /// Logs an event and reacts to it.
    fn report(&self, event: Event) {
        let address = |id: NodeId| self.swim.member(id).map(|member| member.announcement.address);
        let place = |id: NodeId| address(id).map_or_else(String::new, |address| address.to_string());
        match event {
            Event::Joined(id) => tracing::info!(node = %id, address = place(id), "a node has joined"),
            Event::Changed(id) => {
                tracing::info!(node = %id, address = place(id), "a node has updated its description")
            }
            Event::Suspected(id) => {
                self.metrics.suspicions.add(1);
                tracing::info!(node = %id, address = place(id), "a node does not answer");
                // The node may have restarted, and then cannot answer on the old connection.
                if let Some(address) = address(id) {
                    self.links.renew(address);
                }
            }
            Event::Refuted(id) => tracing::info!(node = %id, "the node lives"),
            Event::Died(id) => {
                self.metrics.deaths.add(1);
                tracing::warn!(node = %id, address = place(id), "a node is dead; this node keeps checking whether it is back");
            }
            Event::Evicted(id) => {
                tracing::warn!(node = %id, "a node is evicted after a long absence; other nodes take its place")
            }
            Event::Left(id) => tracing::info!(node = %id, "a node has left"),
            Event::Removed(id) => {
                tracing::warn!(node = %id, "an operator has removed a node; other nodes take its place")
            }
            Event::Recorded => tracing::debug!("the cluster's records have changed"),
            Event::AddressTaken(old, new) => {
                if let Some(times) = self.repeats.count(old) {
                    tracing::warn!(%old, %new, address = place(new), times, "two nodes claim the same address: the later claim wins");
                }
            }
            Event::Outlasted(other) => {
                if let Some(times) = self.repeats.count(self.swim.me().id) {
                    tracing::warn!(
                        address = %other, times,
                        "another process with this node's identity was started, probably with a copy of its data \
                         directory: that process is told to stop, and this one continues. To experiment with a copy, \
                         start it as a separate cluster: `bifro-uring --as-new-cluster NAME`"
                    );
                }
            }
            Event::Expelled => (self.fatal)(EXPELLED),
            Event::Superseded => (self.fatal)(
                "another process with this node's identity is running, and the other nodes know that process. One \
                 data directory is probably a copy of the other, but each node needs its own. To experiment with a \
                 copy, start it as a separate cluster: `bifro-uring --as-new-cluster NAME`",
            ),
            Event::Outdated(known) => {
                let me = self.swim.me();
                let outdated = ClaimError::Outdated { me: me.id, ours: me.incarnation.start, known };
                (self.fatal)(&outdated.to_string());
            }
        }
    }
}
