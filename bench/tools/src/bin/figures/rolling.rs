//! The effect on clients of a rolling restart, upgrade and rollback of three nodes under load.
//!
//! Each publisher sends to a persistent session of its own, on another node. Clients know one node each and connect to
//! it again as soon as it is back, so a client is away for as long as its node is.

use crate::cluster::until_led;
use crate::{Row, choose};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::{Packet, PacketId};
use bifro_tests::client::{AckKind, ConnectOptions};
use bifro_tests::cluster::{LONG_QUEUES, cluster_with, wait_for};
use bifro_tests::history::{Checker, Counts, Event, Guarantee, Mark, Order, Promise};
use bifro_tests::load::{Incoming, Sender, Swarm};
use bifro_tests::process::{DEFAULT_RANGES, binaries};
use bifro_tests::release::{released, three};
use bifro_tests::{Broker, PATIENCE};
use std::collections::{HashMap, HashSet, VecDeque};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const PUBLISHERS: usize = 20;
/// Maximum number of unacknowledged messages. Further messages wait until there is room.
const WINDOW: usize = 256;
const PAYLOAD_BYTES: usize = 256;
/// Stalls of this length are reported.
const LONG: Duration = Duration::from_millis(500);
const BETWEEN_ATTEMPTS: Duration = Duration::from_millis(20);

/// The combined load of the publishers.
#[derive(Clone, Copy)]
struct Traffic {
    per_s: u32,
    /// One for each publisher, in turn.
    qos: &'static [QoS],
}

/// The address of each node; `None` while it is down.
type Addresses = Mutex<[Option<SocketAddr>; 3]>;

/// A publisher's or subscriber's session on a node.
struct Session {
    home: usize,
    options: ConnectOptions,
    key: Option<usize>,
    is_connected: bool,
    next_attempt: Instant,
    disconnects: u32,
    /// Connections refused by CONNACK or closed before it.
    refused: u32,
}

impl Session {
    fn new(home: usize, id: &str) -> Self {
        let options = ConnectOptions { clean: false, ..ConnectOptions::new(Version::V311, id) };
        let next_attempt = Instant::now();
        Self { home, options, key: None, is_connected: false, next_attempt, disconnects: 0, refused: 0 }
    }

    /// Tries to connect if it is time to. Returns the new connection's key.
    fn attempt(&mut self, swarm: &mut Swarm, addresses: &[Option<SocketAddr>; 3]) -> Option<usize> {
        if self.key.is_some() || Instant::now() < self.next_attempt {
            return None;
        }
        self.next_attempt = Instant::now() + BETWEEN_ATTEMPTS;
        self.key = swarm.try_connect(addresses[self.home]?, &self.options).ok();
        self.key
    }

    fn closed(&mut self) {
        *(if self.is_connected { &mut self.disconnects } else { &mut self.refused }) += 1;
        (self.key, self.is_connected) = (None, false);
    }
}

struct Publisher {
    session: Session,
    topic: String,
    qos: QoS,
    interval: Duration,
    in_flight: VecDeque<(PacketId, Mark)>,
    /// The messages in flight that have received PUBREC.
    released: HashSet<PacketId>,
    /// When the next message is due, and its mark. The stream has the number of the publisher.
    due: Instant,
    next: Mark,
    begun: Instant,
    last_answer: Instant,
    /// The connection was lost since the last acknowledgement.
    was_away: bool,
    /// The longest gaps between acknowledgements, excluding and including time offline.
    stall: Duration,
    stall_away: Duration,
}

impl Publisher {
    fn new(n: usize, traffic: Traffic) -> Self {
        let now = Instant::now();
        Self {
            session: Session::new(n % 3, &format!("publisher-{n}")),
            topic: format!("rolling/{n}"),
            qos: traffic.qos[n % traffic.qos.len()],
            interval: Duration::from_secs(PUBLISHERS as u64) / traffic.per_s,
            in_flight: VecDeque::new(),
            released: HashSet::new(),
            due: now,
            next: Mark { stream: n as u32, seq: 0 },
            begun: now,
            last_answer: now,
            was_away: false,
            stall: Duration::ZERO,
            stall_away: Duration::ZERO,
        }
    }

    fn fill(&mut self, sender: &mut Sender, checker: &mut Checker) {
        let now = Instant::now();
        while self.due <= now && self.in_flight.len() < WINDOW {
            let id = loop {
                let id = sender.packet_id();
                if self.in_flight.iter().all(|(other, _)| *other != id) {
                    break id;
                }
            };
            self.in_flight.push_back((id, self.next));
            checker.record(Event::Published { mark: self.next });
            self.send(sender, id, self.next, false);
            self.due += self.interval;
            self.next = self.next.next();
        }
    }

    fn send(&self, sender: &mut Sender, id: PacketId, mark: Mark, dup: bool) {
        if self.released.contains(&id) {
            return sender.ack(AckKind::PubRel, id);
        }
        sender.publish(&self.topic, &mark.payload(PAYLOAD_BYTES), self.qos, Some(id), dup);
    }

    fn handle(&mut self, sender: &mut Sender, packet: &Packet<'_>, checker: &mut Checker) {
        match packet {
            Packet::ConnAck(ack) if !ack.reason.is_error() => {
                self.session.is_connected = true;
                self.in_flight.iter().for_each(|&(id, mark)| self.send(sender, id, mark, true));
            }
            Packet::PubRec(ack) => {
                self.released.insert(ack.packet_id);
                sender.ack(AckKind::PubRel, ack.packet_id);
            }
            Packet::PubAck(ack) | Packet::PubComp(ack) => {
                self.released.remove(&ack.packet_id);
                let Some(at) = self.in_flight.iter().position(|(id, _)| *id == ack.packet_id) else { return };
                let (_, mark) = self.in_flight.remove(at).expect("it was just found");
                checker.record(Event::Acknowledged { mark });
                let since = self.last_answer.elapsed();
                let longest = if self.was_away { &mut self.stall_away } else { &mut self.stall };
                *longest = since.max(*longest);
                if since > LONG {
                    let how = if self.was_away { "away" } else { "connected" };
                    eprintln!("{:.2?}: {} had no answer for {since:.2?}, {how}", self.begun.elapsed(), self.topic);
                }
                (self.last_answer, self.was_away) = (Instant::now(), false);
            }
            _ => {}
        }
    }
}

struct Subscriber {
    session: Session,
    filter: String,
    is_subscribed: bool,
    /// It has the number of its publisher.
    audience: u32,
    unreleased: HashSet<PacketId>,
    /// When the last message came, and the longest time between two.
    silence: (Instant, Duration),
}

impl Subscriber {
    fn new(n: usize) -> Self {
        let session = Session::new((n + 1) % 3, &format!("subscriber-{n}"));
        Self {
            session,
            filter: format!("rolling/{n}"),
            is_subscribed: false,
            audience: n as u32,
            unreleased: HashSet::new(),
            silence: (Instant::now(), Duration::ZERO),
        }
    }

    fn handle(&mut self, sender: &mut Sender, packet: &Packet<'_>, checker: &mut Checker) {
        match packet {
            Packet::ConnAck(ack) if !ack.reason.is_error() => {
                self.session.is_connected = true;
                assert_eq!(ack.session_present, self.is_subscribed, "{}", self.filter);
                if !self.is_subscribed {
                    sender.subscribe([(&*self.filter, QoS::ExactlyOnce)]);
                }
            }
            Packet::SubAck(_) => self.is_subscribed = true,
            Packet::PubRel(ack) => {
                self.unreleased.remove(&ack.packet_id);
                sender.ack(AckKind::PubComp, ack.packet_id);
            }
            Packet::Publish(publish) => {
                let (id, is_once) = (publish.packet_id.expect("QoS 1 or 2"), publish.qos == QoS::ExactlyOnce);
                sender.ack(if is_once { AckKind::PubRec } else { AckKind::PubAck }, id);
                if is_once && !self.unreleased.insert(id) {
                    return;
                }
                self.silence = (Instant::now(), self.silence.1.max(self.silence.0.elapsed()));
                checker.record(Event::received(self.audience, Mark::parse(publish.payload).expect("it is whole")));
            }
            _ => {}
        }
    }
}

#[derive(Clone, Copy)]
enum Role {
    Publisher(usize),
    Subscriber(usize),
}

/// All clients on one thread.
struct Load {
    swarm: Swarm,
    roles: HashMap<usize, Role>,
    publishers: Vec<Publisher>,
    subscribers: Vec<Subscriber>,
    checker: Checker,
}

impl Load {
    fn new(any: SocketAddr, traffic: Traffic) -> Self {
        let publishers = Vec::from_iter((0..PUBLISHERS).map(|n| Publisher::new(n, traffic)));
        let promise =
            |(n, of): (u32, &Publisher)| Promise::new(n, n, Guarantee::through_failures(of.qos), Order::Rising);
        let checker = Checker::new((0..).zip(&publishers).map(promise));
        let subscribers = (0..PUBLISHERS).map(Subscriber::new).collect();
        Self { swarm: Swarm::new(any), roles: HashMap::new(), publishers, subscribers, checker }
    }

    /// Reconnects clients, sends the messages that are due if `are_publishing`, and handles incoming packets.
    fn turn(&mut self, addresses: &Addresses, are_publishing: bool) {
        let addresses = *addresses.lock().expect("nobody panics with it");
        let Self { swarm, roles, publishers, subscribers, checker } = self;
        for (n, subscriber) in subscribers.iter_mut().enumerate() {
            let key = subscriber.session.attempt(swarm, &addresses);
            roles.extend(key.map(|key| (key, Role::Subscriber(n))));
        }
        let are_subscribed = subscribers.iter().all(|subscriber| subscriber.is_subscribed);
        for (n, publisher) in publishers.iter_mut().enumerate() {
            let key = publisher.session.attempt(swarm, &addresses);
            roles.extend(key.map(|key| (key, Role::Publisher(n))));
            if publisher.session.is_connected
                && are_subscribed
                && are_publishing
                && let Some(sender) = publisher.session.key.and_then(|key| swarm.sender(key))
            {
                publisher.fill(sender, checker);
            }
        }
        swarm.turn(Duration::from_millis(1), |key, sender, incoming| match (roles.get(&key), incoming) {
            (Some(Role::Publisher(n)), Incoming::Packet(packet)) => publishers[*n].handle(sender, &packet, checker),
            (Some(Role::Subscriber(n)), Incoming::Packet(packet)) => subscribers[*n].handle(sender, &packet, checker),
            (Some(Role::Publisher(n)), Incoming::Closed) => {
                publishers[*n].was_away = true;
                publishers[*n].session.closed();
            }
            (Some(Role::Subscriber(n)), Incoming::Closed) => subscribers[*n].session.closed(),
            (None, _) => {}
        });
    }

    /// Starts measuring stalls. Called before the first publish.
    fn begin(&mut self) {
        let now = Instant::now();
        for publisher in &mut self.publishers {
            (publisher.due, publisher.begun, publisher.last_answer) = (now, now, now);
        }
    }

    fn lost(&self) -> usize {
        self.checker.missing().count()
    }

    fn in_flight(&self) -> usize {
        self.publishers.iter().map(|publisher| publisher.in_flight.len()).sum()
    }
}

/// Restarts the nodes with this program, one after the other. Returns how long each was down.
fn restart_all(nodes: &mut Vec<Broker>, addresses: &Addresses, program: &Path) -> Vec<Duration> {
    let start = Instant::now();
    let place = |at: usize, address| addresses.lock().expect("nobody panics with it")[at] = address;
    let mut down = Vec::new();
    for at in 0..nodes.len() {
        std::thread::sleep(choose(Duration::from_secs(10), Duration::from_secs(3)));
        let node = nodes.remove(at);
        place(at, None);
        let began = Instant::now();
        let stopped = node.stop();
        let ended = began.elapsed();
        nodes.insert(at, stopped.restart_as(program));
        down.push(began.elapsed());
        eprintln!(
            "{:.2?}: a node ended in {ended:.2?} and was ready {:.2?} later",
            start.elapsed(),
            began.elapsed() - ended
        );
        place(at, Some(nodes[at].tcp()));
        for node in &*nodes {
            wait_for(node, &["alive"; 3]);
        }
        until_led(nodes);
    }
    std::thread::sleep(choose(Duration::from_secs(10), Duration::from_secs(3)));
    down
}

pub(crate) fn measure() -> Vec<Row> {
    let nodes = cluster_with(3, &format!("{DEFAULT_RANGES}{LONG_QUEUES}"));
    roll(nodes, &[&binaries().join("bifro-uring")], Traffic { per_s: 10_000, qos: &[QoS::AtLeastOnce] })
}

pub(crate) fn upgrade() -> Vec<Row> {
    let Some(before) = released() else { return Vec::new() };
    let traffic = Traffic { per_s: 2_000, qos: &[QoS::AtLeastOnce, QoS::ExactlyOnce] };
    roll(three(&before), &[&binaries().join("bifro-uring"), &before], traffic)
}

/// Rolls each of `programs` out to all nodes, in order.
fn roll(mut nodes: Vec<Broker>, programs: &[&Path], traffic: Traffic) -> Vec<Row> {
    until_led(&nodes);
    let reached = |at: usize| Some(nodes[at].tcp());
    let addresses = Mutex::new([reached(0), reached(1), reached(2)]);
    let mut load = Load::new(nodes[0].tcp(), traffic);
    while !load.subscribers.iter().all(|subscriber| subscriber.is_subscribed) {
        load.turn(&addresses, false);
    }
    let is_over = AtomicBool::new(false);
    let began = Instant::now();
    load.begin();
    let down = std::thread::scope(|scope| {
        let weather = scope.spawn(|| {
            let down: Vec<_> =
                programs.iter().flat_map(|program| restart_all(&mut nodes, &addresses, program)).collect();
            is_over.store(true, Ordering::Relaxed);
            down
        });
        while !is_over.load(Ordering::Relaxed) && !weather.is_finished() {
            load.turn(&addresses, true);
        }
        weather.join().expect("the nodes come back")
    });
    let lasted = began.elapsed();
    let deadline = Instant::now() + 3 * PATIENCE;
    while (load.in_flight() > 0 || load.lost() > 0) && Instant::now() < deadline {
        (0..200).for_each(|_| load.turn(&addresses, false));
    }
    assert_eq!(load.checker.found().first(), None, "only a loss is a figure");
    rows(&load, lasted, &down)
}

fn rows(load: &Load, lasted: Duration, down: &[Duration]) -> Vec<Row> {
    let Counts { acknowledged, repeated, .. } = load.checker.counts();
    let sessions = || {
        let publishers = load.publishers.iter().map(|publisher| &publisher.session);
        publishers.chain(load.subscribers.iter().map(|subscriber| &subscriber.session))
    };
    let most = sessions().map(|session| session.disconnects).max().unwrap_or_default();
    let disconnects: u32 = sessions().map(|session| session.disconnects).sum();
    let refused: u32 = sessions().map(|session| session.refused).sum();
    let worst = |stall: fn(&Publisher) -> Duration| load.publishers.iter().map(stall).max().unwrap_or_default();
    let silence = load.subscribers.iter().map(|subscriber| subscriber.silence.1).max().unwrap_or_default();
    let rate = acknowledged as f64 / lasted.as_secs_f64();
    let down: Vec<String> = down.iter().map(|time| format!("{time:.2?}")).collect();
    vec![
        Row::new(
            format!("{} restarts of three nodes in turn, under {PUBLISHERS} publishers: acknowledged", down.len()),
            format!("{acknowledged} ({rate:.0}/s over {lasted:.0?})"),
        ),
        Row::new("acknowledged and lost; without an answer", format!("{}; {}", load.lost(), load.in_flight())),
        Row::new("QoS 1 that came more than once", repeated.to_string()),
        Row::new(
            format!("disconnections of a client at most; of {} altogether; refused attempts", 2 * PUBLISHERS),
            format!("{most}; {disconnects}; {refused}"),
        ),
        Row::new(
            "longest time without an acknowledgement, of publishers that stayed connected",
            format!("{:.2?}", worst(|publisher| publisher.stall)),
        ),
        Row::new(
            format!("the same of those whose node was restarted (down for {})", down.join(", ")),
            format!("{:.2?}", worst(|publisher| publisher.stall_away)),
        ),
        Row::new("longest time without a message for a subscriber", format!("{silence:.2?}")),
    ]
}
