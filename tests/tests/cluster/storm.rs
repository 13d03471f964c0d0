//! Nodes are killed, stopped and restarted repeatedly while clients publish and receive on all of them. Then the
//! messages are counted. `BIFRO_STORM_ROUNDS` makes the test longer.

use super::replication::{kept, replicated_with, sum, until_replicated};
use bifro_core::message::QoS;
use bifro_core::rng::Prng;
use bifro_mqtt::packet::Packet;
use bifro_tests::client::{AckKind, Client, ConnectOptions};
use bifro_tests::cluster::LONG_QUEUES;
use bifro_tests::history::{Checker, Counts, Event, Guarantee, Mark, Order, Promise};
use bifro_tests::{Broker, until};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

const SUBSCRIBERS: usize = 6;
const PUBLISHERS: usize = 3;
/// How long a client waits for an answer before it tries another node.
const SHORT: Duration = Duration::from_secs(3);

/// Where the nodes are reached now: a node that was started again is somewhere else.
pub(crate) type Addresses = Arc<Mutex<Vec<SocketAddr>>>;

/// Where clients connect.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Clients {
    /// To whichever node takes them.
    Anywhere,
    /// Each to a node of its own.
    AtHome,
}

/// What all clients have in common.
struct World {
    clients: Clients,
    addresses: Addresses,
    is_over: AtomicBool,
    /// The publishers have ended, so nothing more is acknowledged.
    is_all_sent: AtomicBool,
    /// A publisher's number is its stream, and a subscriber's number is its audience.
    checker: Mutex<Checker>,
}

impl World {
    fn new(clients: Clients, addresses: Addresses) -> Self {
        let promise = |to, stream| Promise::new(to, stream, Guarantee::AtLeastOnceUnmarked, Order::Gapless);
        let promises = (0..SUBSCRIBERS as u32).flat_map(|to| (0..PUBLISHERS as u32).map(move |of| promise(to, of)));
        let checker = Mutex::new(Checker::new(promises));
        Self { clients, addresses, is_over: false.into(), is_all_sent: false.into(), checker }
    }

    fn checker(&self) -> MutexGuard<'_, Checker> {
        self.checker.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Has everybody end when whoever holds it fails: a test that fails says so at once.
struct Alarm<'a>(&'a World);

impl Drop for Alarm<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.is_over.store(true, Ordering::Relaxed);
            self.0.is_all_sent.store(true, Ordering::Relaxed);
        }
    }
}

/// Connects to a node that takes the client, which is the `n`th.
fn connect(world: &World, n: usize, options: &ConnectOptions, rng: &mut Prng) -> Client {
    loop {
        let address = {
            let addresses = world.addresses.lock().expect("nobody panics with it");
            let at = match world.clients {
                Clients::Anywhere => rng.below(addresses.len() as u64) as usize,
                Clients::AtHome => n % addresses.len(),
            };
            addresses[at]
        };
        if let Ok(stream) = TcpStream::connect_timeout(&address, SHORT) {
            let mut client = Client::over(Box::new(stream), options.version);
            client.send_bytes(&options.encode());
            let answer = client.recv_within(SHORT).flatten();
            if let Some(Packet::ConnAck(ack)) = answer.as_ref().map(|answer| answer.packet())
                && !ack.reason.is_error()
            {
                return client;
            }
        }
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// What a client has seen.
#[derive(Debug, Default)]
pub(crate) struct Sent {
    pub(crate) messages: u64,
    disconnects: u32,
    /// For each message, the time from its first attempt to its acknowledgement.
    waits: Vec<Range<Instant>>,
}

impl Sent {
    /// The longest wait, without the time for which the client's node did not listen.
    fn worst(&self, down: &Range<Instant>) -> Duration {
        let excused =
            |wait: &Range<Instant>| wait.end.min(down.end).saturating_duration_since(wait.start.max(down.start));
        self.waits.iter().map(|wait| wait.end - wait.start - excused(wait)).max().unwrap_or_default()
    }
}

/// Publishes numbered messages, each until it is acknowledged.
fn publisher(n: usize, world: &World) -> Sent {
    let mut rng = Prng::new(n as u64);
    let options = kept(&format!("publisher-{n}"));
    let mut client = connect(world, n, &options, &mut rng);
    let mut seen = Sent::default();
    let mut begun = Instant::now();
    while !world.is_over.load(Ordering::Relaxed) {
        let mark = Mark { stream: n as u32, seq: seen.messages as u32 };
        world.checker().record(Event::Published { mark });
        client.publish(&format!("storm/{n}"), &mark.payload(Mark::BYTES), QoS::AtLeastOnce, false);
        let answer = client.recv_within(SHORT).flatten();
        match answer.as_ref().map(|answer| answer.packet()) {
            Some(Packet::PubAck(ack)) if !ack.reason.is_error() => {
                world.checker().record(Event::Acknowledged { mark });
                seen.messages += 1;
                seen.waits.push(begun..Instant::now());
                begun = Instant::now();
            }
            Some(Packet::PubAck(_)) => {}
            _ => {
                seen.disconnects += 1;
                client = connect(world, n, &options, &mut rng);
            }
        }
    }
    seen
}

/// Receives on a session, resuming it on any available node. Returns the number of disconnects.
fn subscriber(n: usize, world: &World) -> u32 {
    let mut rng = Prng::new(1_000 + n as u64);
    let options = kept(&format!("subscriber-{n}"));
    let mut client = connect(world, n, &options, &mut rng);
    let (mut disconnects, mut over_since) = (0, None);
    loop {
        match client.recv_within(Duration::from_millis(200)) {
            Some(Some(received)) => match received.packet() {
                Packet::Publish(publish) => {
                    let mark = Mark::parse(publish.payload).expect("payloads arrive whole");
                    world.checker().record(Event::received(n as u32, mark));
                    if let Some(id) = publish.packet_id {
                        client.ack(AckKind::PubAck, id);
                    }
                }
                Packet::Disconnect(_) => {}
                other => panic!("not expected: {other:?}"),
            },
            Some(None) => {
                disconnects += 1;
                client = connect(world, n, &options, &mut rng);
            }
            None => {}
        }
        // Some go now and then and come back, to another node mostly.
        if world.clients == Clients::Anywhere && rng.below(2_000) == 0 {
            client = connect(world, n, &options, &mut rng);
        }
        if world.is_all_sent.load(Ordering::Relaxed) {
            let since = *over_since.get_or_insert_with(Instant::now);
            if world.checker().has_all(n as u32) || since.elapsed() > Duration::from_secs(20) {
                return disconnects;
            }
        }
    }
}

/// Clients on all of these nodes while `weather` changes them; then every session must have every message, in order.
pub(crate) fn under(addresses: &Addresses, seed: u64, clients: Clients, weather: impl FnOnce(&mut Prng)) -> Vec<Sent> {
    let world = World::new(clients, addresses.clone());
    let mut rng = Prng::new(seed);
    for n in 0..SUBSCRIBERS {
        let mut client = connect(&world, n, &kept(&format!("subscriber-{n}")), &mut rng);
        client.subscribe("storm/#", QoS::AtLeastOnce);
    }
    std::thread::scope(|scope| {
        let world = &world;
        let subscribers: Vec<_> = (0..SUBSCRIBERS).map(|n| scope.spawn(move || subscriber(n, world))).collect();
        let publishers: Vec<_> = (0..PUBLISHERS).map(|n| scope.spawn(move || publisher(n, world))).collect();
        let alarm = Alarm(world);
        weather(&mut rng);
        drop(alarm);
        world.is_over.store(true, Ordering::Relaxed);
        let mut seen: Vec<Sent> = publishers.into_iter().map(|publisher| publisher.join().expect("it ends")).collect();
        world.is_all_sent.store(true, Ordering::Relaxed);
        for subscriber in subscribers {
            seen.push(Sent { disconnects: subscriber.join().expect("it ends"), ..Sent::default() });
        }
        world.checker().assert_kept();
        let Counts { acknowledged, repeated, .. } = world.checker().counts();
        eprintln!("{acknowledged} messages acknowledged, none lost to {SUBSCRIBERS} sessions; {repeated} came again");
        seen
    })
}

/// Waits until these nodes have got more messages from publishers that wait for each answer.
pub(crate) fn until_traffic(nodes: &[Broker]) {
    let received = || sum(nodes, "bifro_publishes_received_total");
    let before = received();
    until("the publishers go on", || received() >= before + 50.0);
}

/// Three nodes, and where they are.
fn three() -> (Vec<Broker>, Addresses) {
    // What is published while a client asks a node that stands still is more than a session may have by default.
    let nodes = replicated_with(3, LONG_QUEUES);
    let addresses = addresses_of(&nodes);
    (nodes, addresses)
}

/// Where these are reached now.
pub(crate) fn addresses_of(nodes: &[Broker]) -> Addresses {
    Arc::new(Mutex::new(nodes.iter().map(|node| node.tcp()).collect()))
}

pub(crate) fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().and_then(|number| number.parse().ok()).unwrap_or(default)
}

/// The node is somewhere else now.
pub(crate) fn moved(addresses: &Addresses, nodes: &[Broker], at: usize) {
    addresses.lock().expect("nobody panics with it")[at] = nodes[at].tcp();
}

#[test]
fn sessions_live_through_a_storm() {
    let (mut nodes, addresses) = three();
    under(&addresses, number("BIFRO_STORM_SEED", 1), Clients::Anywhere, |rng| {
        for round in 0..number("BIFRO_STORM_ROUNDS", 6) {
            std::thread::sleep(Duration::from_millis(500 + rng.below(1_000)));
            let victim = rng.below(3) as usize;
            if rng.below(3) == 0 {
                eprintln!("round {round}: node {victim} stands still");
                nodes[victim].signal(libc::SIGSTOP);
                std::thread::sleep(Duration::from_millis(500 + rng.below(4_000)));
                nodes[victim].signal(libc::SIGCONT);
            } else {
                eprintln!("round {round}: node {victim} is killed");
                let killed = nodes.remove(victim).crash();
                std::thread::sleep(Duration::from_millis(rng.below(4_000)));
                nodes.insert(victim, killed.restart());
                moved(&addresses, &nodes, victim);
            }
            until_replicated(&nodes);
        }
    });
}

/// Each node is restarted gracefully in turn. Each client uses one node, and only the clients of the restarting node
/// are disconnected.
#[test]
fn a_rolling_restart_loses_nothing_and_disconnects_each_client_once() {
    let (mut nodes, addresses) = three();
    let mut down = Vec::new();
    let seen = under(&addresses, 1, Clients::AtHome, |_| {
        for at in 0..3 {
            until_traffic(&nodes);
            let since = Instant::now();
            let ended = nodes.remove(at).stop();
            nodes.insert(at, ended.restart());
            down.push(since..Instant::now());
            moved(&addresses, &nodes, at);
            until_replicated(&nodes);
        }
    });
    for (publisher, down) in seen[..PUBLISHERS].iter().zip(&down) {
        let (Sent { messages, disconnects, .. }, worst) = (publisher, publisher.worst(down));
        eprintln!("{messages} messages, {disconnects} disconnects, the longest took {worst:?}");
        assert!(worst < Duration::from_secs(5), "a message has waited {worst:?} while its node listened");
    }
    assert!(seen.iter().all(|seen| seen.disconnects <= 1), "a client is disconnected at most once");
}
