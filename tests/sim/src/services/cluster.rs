//! The event loop of a simulated cluster of brokers.

use super::connections::Conn;
use super::endings::{Actor, Endings};
use super::endpoint::{LinkInput, LinkOutput, Note, Parcel};
use super::health::Datagram;
use super::invariants::Checks;
use super::invariants::endings::Promise;
use super::invariants::liveness::Seen;
use super::links::{Link, Place};
use super::listener::Listener;
use super::messages::{ConnId, MIXED, SESSIONS, ToClient, ToServer};
use super::node::{self, Node};
use super::options::{CLIENTS_STOP_AFTER, FAULTY, FOUNDERS_MAX, Kind, Options, Settings, Weather};
use super::publisher::Publisher;
use super::queues::{Bound, QueueEvent, Queues};
use super::report::Report;
use super::scripts::Script;
use super::shard::{Outputs, Shard};
use super::subscriber::Subscriber;
use crate::clock::Clock;
use crate::network::Network;
use crate::options::{around, within};
use crate::queue::{Moment, Queue};
use crate::trace::Trace;
use bifro_core::event::EventKind;
use bifro_core::ids::ShardId;
use bifro_core::rng::Prng;
use bifro_core::time::Instant;
use bifro_genesis::ClusterGenesis;
use bifro_swim::Message as Membership;
use bifro_transport::links::{Lane, LinkId, LinkVersion};
use std::collections::BTreeMap;
use std::time::Duration;

/// The initial reading of the clocks. It is Unix time, as on a real node.
pub(super) const EPOCH: Instant = Instant::from_micros(1_700_000_000_000_000);
/// How far a clock may be ahead.
const SKEW: Duration = Duration::from_secs(600);
/// Interval between liveness checks after healing.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A scheduled event.
#[derive(Debug)]
pub(crate) enum Event {
    /// A shard runs a turn.
    Turn(Place),
    /// A write to a node's log is done.
    Written {
        node: usize,
        boot: u64,
        took: Duration,
    },
    /// A job of a node's engine is done.
    Job {
        node: usize,
        boot: u64,
    },
    /// A node's membership timer fires.
    Membership {
        node: usize,
        boot: u64,
    },
    /// A message of the underlay arrives.
    Gossip {
        to: usize,
        message: Box<Membership>,
    },
    /// A datagram of a health monitor arrives. If its receiver is paused, `HealthRead` follows.
    Health {
        from: usize,
        to: usize,
        datagram: Datagram,
    },
    HealthRead {
        from: usize,
        to: usize,
        datagram: Datagram,
    },
    /// See [`super::links`].
    Call {
        link: LinkId,
        from: Place,
        to: usize,
        shard: u16,
    },
    Parcel {
        link: LinkId,
        way: usize,
        lane: Lane,
    },
    Link(Place, Box<LinkInput>),
    Note {
        link: LinkId,
        way: usize,
        note: Note,
    },
    /// A packet from a client arrives.
    ToServer {
        conn: ConnId,
        what: ToServer,
    },
    /// A packet for a client arrives.
    ToClient {
        conn: ConnId,
        what: ToClient,
    },
    /// A client acknowledges a message.
    Acknowledge {
        conn: ConnId,
        packet_id: u16,
        once: bool,
    },
    /// A client takes its next step.
    Subscriber {
        index: usize,
    },
    Publisher {
        index: usize,
    },
    Listener {
        index: usize,
    },
    Actor(Actor),
    /// See [`super::queues`].
    Queue(Box<QueueEvent>),
    /// A node starts.
    Start {
        node: usize,
    },
    /// Injects the next fault. `Flap` injects the next cut of a series.
    Fault,
    Flap,
    /// A process that is stopping or leaving exits.
    End(usize, u64),
    /// The episode's faults end.
    Heal,
    /// Clients stop starting operations.
    Quiesce,
    /// Checks liveness.
    CheckLiveness {
        healed: Moment,
    },
}

/// Everything but nodes, links and clients.
pub(crate) struct World {
    pub(crate) link_version: LinkVersion,
    pub(crate) options: Options,
    pub(crate) settings: Settings,
    pub(crate) weather: Weather,
    pub(crate) queue: Queue<Event>,
    pub(crate) network: Network,
    pub(crate) rng: Prng,
    pub(crate) trace: Trace,
    pub(crate) report: Report,
}

impl World {
    /// Prints an event if narration is on.
    pub(crate) fn narrate(&self, what: impl FnOnce() -> String) {
        let now = self.queue.now();
        if self.options.narrate_from.is_some_and(|from| now.0 >= from * 1_000_000) {
            eprintln!("{now}: {}", what());
        }
    }
}

/// The whole cluster.
pub(crate) struct Simulation {
    pub(crate) world: World,
    pub(crate) nodes: Vec<Node>,
    pub(super) genesis: ClusterGenesis,
    pub(super) links: BTreeMap<LinkId, Link>,
    pub(super) conns: BTreeMap<ConnId, Conn>,
    pub(crate) subscribers: Vec<Subscriber>,
    pub(crate) publishers: Vec<Publisher>,
    pub(crate) listeners: Vec<Listener>,
    pub(crate) queues: Queues,
    pub(crate) endings: Endings,
    /// What the clients of a script have received, and when.
    pub(super) heard: BTreeMap<ConnId, Vec<(Moment, ToClient)>>,
    pub(crate) checks: Checks,
    boots: u64,
    /// Faults are being injected.
    pub(super) faulty: bool,
    pub(super) heals_at: Moment,
    /// Clients may start new operations.
    pub(crate) clients_begin: bool,
    pub(crate) seen: Seen,
}

fn rng_of(seed: u64, options: &Options) -> Prng {
    Prng::new(seed).derive(options.nodes as u64).derive(7)
}

impl Simulation {
    pub(crate) fn new(seed: u64, options: Options) -> Self {
        let mut settings = Settings::random(&mut rng_of(seed, &options).derive(1));
        settings.ranges *= options.nodes.div_ceil(FOUNDERS_MAX) as u16;
        settings.has_endings &= !options.has_queue && !options.has_zones() && !options.without.contains(&Kind::Endings);
        settings.has_one_clock = settings.has_endings && rng_of(seed, &options).derive(8).below(2) == 0;
        if options.has_queue {
            // Sessions may get a refused message twice, which their invariants forbid. More clients only cost time.
            let subscribers = if Bound::of(seed) == Bound::Refuses { 0 } else { settings.subscribers.min(2) };
            settings = Settings { subscribers, members: 0, listeners: 0, ..settings };
        }
        Self::with_settings(seed, options, settings)
    }

    pub(super) fn with_settings(seed: u64, options: Options, mut settings: Settings) -> Self {
        settings.has_one_clock |= options.nodes == 1 || options.without.contains(&Kind::Clocks);
        let rng = rng_of(seed, &options);
        let (mut draws, mut callers) = (rng.derive(2), rng.derive(5));
        let nodes = (0..options.nodes).map(|index| {
            let shards = 1 + draws.below(settings.shards_max) as u16;
            let skew = within(&mut draws, if settings.has_one_clock { Duration::ZERO } else { SKEW });
            Node::new(index, shards, Clock::new(EPOCH + skew))
        });
        let nodes = nodes.collect();
        let mut world = World {
            link_version: super::links::version_for(seed, &options),
            network: Network::new(options.nodes, rng.derive(3)),
            rng: rng.derive(4),
            weather: Weather::fair(),
            queue: Queue::new(),
            trace: Trace::default(),
            report: Report::default(),
            settings,
            options,
        };
        let Settings { subscribers, members, publishers, listeners, ranges, .. } = world.settings;
        let groups = (0..members).map(|index| Some(if index % 2 == 0 { SESSIONS } else { MIXED }));
        let groups: Vec<_> = std::iter::repeat_n(None, subscribers).chain(groups).collect();
        for node in 0..world.options.nodes {
            let joins_after = if node < FOUNDERS_MAX { Duration::ZERO } else { within(&mut world.rng, FAULTY / 2) };
            world.queue.at(Moment(0) + joins_after, Event::Start { node });
        }
        (0..groups.len()).for_each(|index| world.queue.at(Moment(1), Event::Subscriber { index }));
        (0..publishers).for_each(|index| world.queue.at(Moment(2), Event::Publisher { index }));
        (0..listeners).for_each(|index| world.queue.at(Moment(3), Event::Listener { index }));
        let bound = world.options.has_queue.then_some(world.options.script.map_or(Bound::of(seed), Script::bound));
        if bound.is_some() {
            world.queue.at(Moment(4), Event::Queue(Box::new(QueueEvent::Round)));
        }
        Self {
            genesis: node::genesis(world.options.nodes.min(FOUNDERS_MAX), ranges, draws.next_u64()),
            world,
            nodes,
            links: BTreeMap::new(),
            conns: BTreeMap::new(),
            heard: BTreeMap::new(),
            checks: Checks::new(groups.len()),
            subscribers: groups.into_iter().enumerate().map(|(index, group)| Subscriber::new(index, group)).collect(),
            publishers: (0..publishers).map(|index| Publisher::random(index, &mut callers)).collect(),
            listeners: (0..listeners).map(|_| Listener::default()).collect(),
            queues: Queues::new(bound, rng.derive(6)),
            endings: Endings::default(),
            boots: 0,
            faulty: false,
            heals_at: Moment(0),
            clients_begin: true,
            seen: Seen::default(),
        }
    }

    /// Runs every episode.
    pub(crate) fn run(&mut self) {
        for _ in 0..self.world.options.episodes {
            self.episode();
        }
    }

    fn episode(&mut self) {
        if self.world.settings.has_endings {
            self.begin_endings(Promise::Safe, self.nodes.len());
            self.endings.accounts.faults_begin();
        }
        let begin = self.world.queue.now();
        self.world.weather = Weather::random(&mut self.world.rng, &self.world.options);
        (self.faulty, self.clients_begin, self.seen) = (true, true, Seen::default());
        let healed = begin + FAULTY;
        self.heals_at = healed;
        let (weather, pace) = (&self.world.weather, self.world.weather.pace);
        self.world.narrate(|| format!("{weather:?}"));
        self.world.queue.after(pace, Event::Fault);
        self.world.queue.at(healed, Event::Heal);
        self.world.queue.at(healed + CLIENTS_STOP_AFTER, Event::Quiesce);
        self.world.queue.at(healed + CHECK_INTERVAL, Event::CheckLiveness { healed });
        // The liveness check panics at its deadlines.
        while !self.seen.all {
            let event = self.world.queue.pop().expect("nodes always look again");
            self.handle_event(event);
        }
        self.world.report.episodes += 1;
    }

    /// Runs for a time, with no faults but those of the caller.
    pub(super) fn run_for(&mut self, time: Duration) {
        let until = self.now() + time;
        while self.now() < until {
            let event = self.world.queue.pop().expect("nodes always look again");
            self.handle_event(event);
        }
    }

    /// The virtual time.
    pub(crate) fn now(&self) -> Moment {
        self.world.queue.now()
    }

    fn handle_event(&mut self, event: Event) {
        self.world.report.events += 1;
        match event {
            Event::Turn(place) => self.turn(place),
            Event::Written { node, boot, took } => self.written(node, boot, took),
            Event::Job { node, boot } => self.do_job(node, boot),
            Event::Membership { node, boot } => self.handle_swim_timeout(node, boot),
            Event::Gossip { to, message } => self.handle_gossip(to, message),
            Event::Health { from, to, datagram } => self.handle_health(from, to, datagram),
            Event::HealthRead { from, to, datagram } => self.read_health(from, to, datagram),
            Event::Call { link, from, to, shard } => self.call_arrives(link, from, to, shard),
            Event::Parcel { link, way, lane } => self.parcel_arrives(link, way, lane),
            Event::Link(to, input) => self.deliver_link_input(to, *input),
            Event::Note { link, way, note } => self.note_arrives(link, way, note),
            Event::ToServer { conn, what } => self.deliver_to_server(conn, what),
            Event::ToClient { conn, what } => self.deliver_to_client(conn, what),
            Event::Acknowledge { conn, packet_id, once } => {
                if !once {
                    self.checks.resending.acknowledged(conn, packet_id);
                }
                self.send_to_server(conn, ToServer::Acknowledge { packet_id, once })
            }
            Event::Subscriber { index } => self.subscriber_acts(index),
            Event::Publisher { index } => self.publisher_acts(index),
            Event::Listener { index } => self.listener_acts(index),
            Event::Actor(actor) => self.actor_acts(actor),
            Event::Queue(event) => self.handle_queue_event(*event),
            Event::Start { node } => self.start(node),
            Event::Fault => self.fault(),
            Event::Flap => self.flap_once(),
            Event::End(node, boot) => self.end_left(node, boot),
            Event::Heal => self.heal(),
            Event::Quiesce => {
                self.clients_begin = false;
                self.finish_endings();
            }
            Event::CheckLiveness { healed } => {
                self.check_liveness(healed);
                if !self.seen.all {
                    self.world.queue.after(CHECK_INTERVAL, Event::CheckLiveness { healed });
                }
            }
        }
    }

    pub(super) fn shard(&self, place: Place) -> Option<&Shard> {
        let process = self.nodes[place.node].process.as_ref().filter(|process| process.boot == place.boot)?;
        process.shards.get(usize::from(place.shard))
    }

    pub(super) fn shard_mut(&mut self, place: Place) -> Option<&mut Shard> {
        let process = self.nodes[place.node].process.as_mut().filter(|process| process.boot == place.boot)?;
        process.shards.get_mut(usize::from(place.shard))
    }

    /// Schedules a turn for a shard that has new input.
    pub(super) fn wake(&mut self, node: usize, shard: u16) {
        let delay = within(&mut self.world.rng, self.world.weather.turn);
        self.turn_at(node, shard, self.world.queue.now() + delay);
    }

    fn turn_at(&mut self, node: usize, shard: u16, at: Moment) {
        let Some(process) = &mut self.nodes[node].process else { return };
        let next = &mut process.turns[usize::from(shard)];
        if next.is_none_or(|next| at < next) {
            *next = Some(at);
            let boot = process.boot;
            self.world.queue.at(at, Event::Turn(Place { node, boot, shard }));
        }
    }

    fn turn(&mut self, place: Place) {
        let now = self.world.queue.now();
        let Place { node, boot, shard } = place;
        let paused_until = self.nodes[node].paused_until(Some(shard));
        let clock = self.nodes[node].reading(now);
        let Some(process) = self.nodes[node].process.as_mut().filter(|process| process.boot == boot) else { return };
        let index = usize::from(shard);
        if process.turns[index] != Some(now) || process.shards[index].has_stopped {
            return;
        }
        process.turns[index] = None;
        if paused_until > now {
            return self.turn_at(node, shard, paused_until);
        }
        process.counters.turns[index] += 1;
        let turning = &mut process.shards[index];
        let inquired = turning.metrics.publishes_inquired.read();
        let spared = turning.metrics.inbox_writes_spared.read();
        let retried = turning.metrics.publishes_retried.read();
        let outputs = turning.turn(clock);
        if turning.metrics.publishes_retried.read() > retried {
            self.publishers.iter().flat_map(|it| it.waits_for()).for_each(|mark| self.checks.delivery.resent(mark));
        }
        // A check looks at every peer, and every peer causes turns. So large clusters are checked less often.
        if self.world.report.turns.is_multiple_of(self.world.options.nodes.div_ceil(FOUNDERS_MAX).pow(2) as u64) {
            turning.validate();
        }
        self.world.report.turns += 1;
        self.world.report.inquired += turning.metrics.publishes_inquired.read() - inquired;
        self.world.report.spared += turning.metrics.inbox_writes_spared.read() - spared;
        let links = std::mem::take(&mut turning.uplinks.transport_mut().outputs);
        let (next, has_stopped) = (turning.next_turn(clock.now), turning.has_stopped);
        for event in process.losses.try_iter() {
            self.world.narrate(|| format!("n{node} reports {event:?}"));
            if event.kind == EventKind::WillDistError {
                self.endings.accounts.will_given_up(event.client_id().unwrap_or_default(), now);
            }
        }
        // The output leaves at once. The cost delays the next turn, and whatever arrives meanwhile piles up.
        self.nodes[node].stalled_until[index] = now + self.world.weather.work * outputs.work as u32;
        self.hand_over(place, outputs, links);
        self.take_queue_answers();
        self.begin_storing(node);
        if has_stopped {
            return self.shard_stopped(place);
        }
        // A minimum delay makes time advance even if the shard is always busy.
        let at = self.nodes[node].clock.when(next).max(now + Duration::from_micros(100));
        self.turn_at(node, shard, at);
    }

    fn hand_over(&mut self, place: Place, outputs: Outputs, links: Vec<LinkOutput>) {
        let Outputs { clients, mesh, given_up, work: _ } = outputs;
        let now = self.world.queue.now().0;
        let sent = [place.node, place.shard.into(), clients.len(), mesh.len(), links.len()].map(|word| word as u64);
        self.world.trace.note(&[now]);
        self.world.trace.note(&sent);
        for (to, message) in mesh {
            let from = ShardId(place.shard);
            if let Some(shard) = self.shard_mut(Place { shard: to.0, ..place }) {
                shard.inputs.mesh.push_back((from, message));
                self.wake(place.node, to.0);
            }
        }
        for output in &links {
            if let LinkOutput::Parcel(_, Parcel::Run(lane, run)) = output {
                self.world.report.batches += 1;
                self.world.report.link_bytes += run.len() as u64;
                self.world.report.bulk += u64::from(*lane == Lane::Bulk);
                self.world.trace.note(&[run.len() as u64]);
            }
        }
        self.handle_link_outputs(place, links);
        given_up.into_iter().for_each(|mark| self.checks.delivery.given_up(mark));
        for (conn, what) in clients {
            self.send_to_client(conn, what);
        }
    }

    /// Starts the writes and jobs that the shards have queued for the storage.
    fn begin_storing(&mut self, node: usize) {
        let now = self.world.queue.now();
        let stall = Duration::from_micros(self.nodes[node].unsynced_until.0.saturating_sub(now.0));
        let slow = if self.nodes[node].slow_until > now { Duration::from_secs(2) } else { Duration::ZERO };
        let Some(process) = &mut self.nodes[node].process else { return };
        let boot = process.boot;
        if !process.is_writing && process.storage.begin_write() {
            process.is_writing = true;
            let took = within(&mut self.world.rng, self.world.weather.sync + slow) + stall;
            self.world.queue.after(took, Event::Written { node, boot, took });
        }
        if !process.does_jobs && process.storage.has_jobs() {
            process.does_jobs = true;
            let took = within(&mut self.world.rng, self.world.weather.job + slow);
            self.world.queue.after(took, Event::Job { node, boot });
        }
    }

    fn written(&mut self, node: usize, boot: u64, took: Duration) {
        let Some(process) = self.nodes[node].process.as_mut().filter(|process| process.boot == boot) else { return };
        process.storage.finish_write();
        process.is_writing = false;
        process.counters.syncs += 1;
        process.counters.sync_time += took;
        self.stored(node);
    }

    fn do_job(&mut self, node: usize, boot: u64) {
        let Some(process) = self.nodes[node].process.as_mut().filter(|process| process.boot == boot) else { return };
        process.storage.do_job();
        process.does_jobs = false;
        self.stored(node);
    }

    fn stored(&mut self, node: usize) {
        (0..self.nodes[node].shards).for_each(|shard| self.wake(node, shard));
        self.begin_storing(node);
    }

    pub(super) fn start(&mut self, node: usize) {
        if self.nodes[node].process.is_some() {
            return;
        }
        self.boots += 1;
        let boot = self.boots;
        self.nodes[node].start(boot, &self.genesis, &self.world);
        self.world.narrate(|| format!("n{node} starts, as process {boot}"));
        (0..self.nodes[node].shards).for_each(|shard| self.wake(node, shard));
        self.follow_membership(node);
    }

    /// Kills a process and schedules the node's restart.
    pub(super) fn crash(&mut self, node: usize) {
        if self.nodes[node].process.is_none() {
            return;
        }
        self.kill(node);
        let stays = crate::options::pick(&mut self.world.rng, &[300, 2_000, 8_000, 60_000]);
        let down = around(&mut self.world.rng, Duration::from_millis(stays));
        self.world.narrate(|| format!("n{node} is killed, for {down:?}"));
        self.world.queue.after(down, Event::Start { node });
    }

    pub(super) fn kill(&mut self, node: usize) {
        let Some(process) = self.nodes[node].process.take() else { return };
        self.world.report.crashes += 1;
        let kept = self.world.rng.below(3) as usize;
        process.storage.cut_write(kept);
        let boot = process.boot;
        drop(process);
        self.close_all_of(boot);
    }

    fn heal(&mut self) {
        self.faulty = false;
        self.world.narrate(|| "everything heals".to_owned());
        self.world.network.heal();
        self.world.weather = Weather::fair();
        let now = self.world.queue.now();
        for node in 0..self.nodes.len() {
            let of = &mut self.nodes[node];
            (of.frozen_until, of.slow_until) = (now, now);
            of.stalled_until.fill(now);
            self.start(node);
            self.set_draining(node, false);
            (0..self.nodes[node].shards).for_each(|shard| self.wake(node, shard));
        }
    }
}
