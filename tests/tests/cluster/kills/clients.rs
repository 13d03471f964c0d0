//! The clients of the kill test. Those with a session continue their QoS 2 exchanges on the next connection.

use super::super::replication::kept;
use super::tally::{Audience, Tally};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_core::rng::Prng;
use bifro_mqtt::packet::{Packet, PacketId, Publish, PublishProperties};
use bifro_mqtt::reason::Reason;
use bifro_tests::client::AckKind;
use bifro_tests::history::{Event, Mark};
use bifro_tests::{Broker, Client, ConnectOptions, Received};
use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A client that is not served for so long fails the test.
const OUTAGE_MAX: Duration = Duration::from_secs(40);
/// How often a receiver looks whether it should go on.
const GLANCE: Duration = Duration::from_millis(100);

/// What all clients have in common.
pub(super) struct World {
    /// `None` while a node is down: another test may get its port.
    addresses: Mutex<Vec<Option<SocketAddr>>>,
    tally: Mutex<Tally>,
    /// All receivers stay connected.
    pub(super) is_counting: AtomicBool,
}

impl World {
    pub(super) fn new(nodes: &[Broker]) -> Self {
        let addresses = Mutex::new(nodes.iter().map(|node| Some(node.tcp())).collect());
        Self { addresses, tally: Mutex::new(Tally::new()), is_counting: AtomicBool::new(false) }
    }

    pub(super) fn tally(&self) -> MutexGuard<'_, Tally> {
        self.tally.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn move_node(&self, at: usize, address: Option<SocketAddr>) {
        self.addresses.lock().expect("nobody panics with it")[at] = address;
    }

    /// Tries random nodes until one accepts the client. `options` is called for each CONNECT.
    fn connect(&self, rng: &mut Prng, mut options: impl FnMut() -> ConnectOptions) -> Client {
        let deadline = Instant::now() + OUTAGE_MAX;
        loop {
            let options = options();
            if let Some(client) = self.open(rng).and_then(|stream| log_in(stream, &options)) {
                return client;
            }
            assert!(Instant::now() < deadline, "no node accepts {}", options.client_id);
            pause(rng, 10..50);
        }
    }

    fn open(&self, rng: &mut Prng) -> Option<TcpStream> {
        let addresses = self.addresses.lock().expect("nobody panics with it");
        TcpStream::connect(addresses[rng.below(addresses.len() as u64) as usize]?).ok()
    }
}

pub(super) fn pause(rng: &mut Prng, ms: Range<u64>) {
    std::thread::sleep(Duration::from_micros(1_000 * ms.start + rng.below(1_000 * (ms.end - ms.start))));
}

/// The next packet. `None` if the connection ends.
fn answer(client: &mut Client, about: &str) -> Option<Received> {
    let received = client.recv_within(OUTAGE_MAX).unwrap_or_else(|| panic!("{about} gets no answer"));
    received.filter(|received| !matches!(received.packet(), Packet::Disconnect(_)))
}

fn log_in(stream: TcpStream, options: &ConnectOptions) -> Option<Client> {
    stream.set_nodelay(true).ok()?;
    let mut client = Client::over(Box::new(stream), options.version);
    client.send_bytes(&options.encode());
    let received = answer(&mut client, &options.client_id)?;
    matches!(received.packet(), Packet::ConnAck(ack) if ack.reason == Reason::SUCCESS).then_some(client)
}

/// Ends a member's session with a Clean Start.
pub(super) fn end_session(id: &str, world: &World, mut rng: Prng) {
    world.connect(&mut rng, || ConnectOptions::new(Version::V5, id));
    world.tally().members_left += 1;
}

/// A publish that is not complete. All have the same packet identifier, so that stale state in a broker shows.
struct Exchange {
    mark: Mark,
    qos: QoS,
    was_sent: bool,
    has_pubrec: bool,
}

impl Exchange {
    /// Goes on from where the last connection ended [MQTT-4.4.0-1]. `None` if this one ends too.
    fn complete(&mut self, client: &mut Client, topic: &str, world: &World) -> Option<()> {
        let about = format!("{:?} on {topic}", self.mark);
        if !self.has_pubrec {
            let dup = std::mem::replace(&mut self.was_sent, true);
            let (qos, payload) = (self.qos, &*self.mark.payload(Mark::BYTES));
            let (packet_id, properties) = (Some(PacketId::MIN), PublishProperties::default());
            client.send(&Packet::Publish(Publish { dup, qos, retain: false, topic, packet_id, properties, payload }));
            let received = answer(client, &about)?;
            let (Packet::PubAck(ack) | Packet::PubRec(ack)) = received.packet() else { panic!("{received:?}") };
            if ack.reason.is_error() {
                world.tally().refused += 1;
                return Some(());
            }
            world.tally().record(Event::Acknowledged { mark: self.mark });
            self.has_pubrec = qos == QoS::ExactlyOnce;
        }
        if self.has_pubrec {
            client.ack(AckKind::PubRel, PacketId::MIN);
            let received = answer(client, &about)?;
            assert!(matches!(received.packet(), Packet::PubComp(_)), "{about}: {received:?}");
        }
        Some(())
    }
}

/// Connects with a will, publishes a little and breaks the connection, again and again. The bits of `kind` select
/// QoS 2, a persistent session and MQTT 3.
pub(super) fn device(id: &str, kind: u64, world: &World, is_over: &AtomicBool, mut rng: Prng) {
    let qos = if kind & 1 == 0 { QoS::AtLeastOnce } else { QoS::ExactlyOnce };
    let mut options = if kind & 2 == 0 { ConnectOptions::new(Version::V5, id) } else { kept(id) };
    if kind & 4 != 0 {
        (options.version, options.properties) = (Version::V311, Vec::new());
    }
    let (topic, mut open, mut _taken_over) = (format!("kills/{id}"), None, None);
    let [mut messages, mut wills] =
        ["messages", "wills"].map(|what| world.tally().add_stream(format!("{what} of {id}"), qos));
    let publish = |next: &mut Mark| {
        let mark = std::mem::replace(next, next.next());
        world.tally().record(Event::Published { mark });
        mark
    };
    while !is_over.load(Ordering::Relaxed) {
        // Each attempt has its own will, and only the last one is owed.
        let mut last_will = wills;
        let mut client = world.connect(&mut rng, || {
            last_will = publish(&mut wills);
            let will = Some((topic.clone(), last_will.payload(Mark::BYTES), qos, false, Vec::new()));
            ConnectOptions { will, ..options.clone() }
        });
        open = open.filter(|_| !options.clean);
        for _ in 0..rng.below(6) + u64::from(open.is_some()) {
            let begin = || Exchange { mark: publish(&mut messages), qos, was_sent: false, has_pubrec: false };
            let exchange = open.get_or_insert_with(begin);
            if exchange.complete(&mut client, &topic, world).is_none() {
                break;
            }
            open = None;
            pause(&mut rng, 0..200);
        }
        world.tally().owe_will(last_will);
        _taken_over = (rng.below(4) == 0).then_some(client);
        if rng.below(2) == 0 {
            pause(&mut rng, 0..200);
        }
    }
}

/// A subscriber with a persistent session.
pub(super) struct Receiver {
    id: String,
    audience: Audience,
    /// A PUBLISH with one of these identifiers is no new message [MQTT5-4.3.3-10].
    unreleased: BTreeSet<PacketId>,
}

impl Receiver {
    pub(super) const fn new(id: String, audience: Audience) -> Self {
        Self { id, audience, unreleased: BTreeSet::new() }
    }

    /// Members of the group are mostly away. Only then do the members that will leave get a backlog.
    pub(super) fn run(mut self, world: &World, is_over: &AtomicBool, mut rng: Prng) {
        let is_member = self.audience == Audience::Group;
        let stays = || !is_member || world.is_counting.load(Ordering::Relaxed);
        while !is_over.load(Ordering::Relaxed) {
            if !stays() && rng.below(20) > 0 {
                std::thread::sleep(GLANCE);
                continue;
            }
            let mut client = world.connect(&mut rng, || ConnectOptions { keep_alive: 0, ..kept(&self.id) });
            let until = Instant::now() + 3 * GLANCE;
            while !is_over.load(Ordering::Relaxed) && (stays() || Instant::now() < until) {
                match client.recv_within(GLANCE) {
                    Some(Some(received)) => self.handle(&received, &mut client, world),
                    Some(None) => break,
                    None => {}
                }
            }
        }
    }

    fn handle(&mut self, received: &Received, client: &mut Client, world: &World) {
        match received.packet() {
            Packet::Publish(Publish { qos, packet_id: Some(id), payload, .. }) => {
                let is_once = qos == QoS::ExactlyOnce;
                if !is_once || self.unreleased.insert(id) {
                    let mark = Mark::parse(payload).expect("payloads arrive whole");
                    world.tally().record(Event::received(self.audience as u32, mark));
                }
                client.ack(if is_once { AckKind::PubRec } else { AckKind::PubAck }, id);
            }
            Packet::PubRel(ack) => {
                self.unreleased.remove(&ack.packet_id);
                client.ack(AckKind::PubComp, ack.packet_id);
            }
            Packet::Disconnect(_) => {}
            other => panic!("{} does not expect {other:?}", self.id),
        }
    }
}
