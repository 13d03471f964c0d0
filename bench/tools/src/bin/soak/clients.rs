//! Publishers and subscribers on one thread. They connect to any running node, reconnect after a failure, and resend
//! unacknowledged messages.

use crate::model::Stream;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_core::rng::Prng;
use bifro_mqtt::codec::AckKind;
use bifro_mqtt::packet::{Packet, PacketId};
use bifro_tests::client::ConnectOptions;
use bifro_tests::history::{Checker, Counts, Event, Guarantee, Order, Promise, Violation};
use bifro_tests::load::{Incoming, Sender, Swarm};
use std::collections::{HashMap, HashSet, VecDeque};
use std::fmt;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

const PUBLISHERS: u32 = 8;
/// Subscribers that stay connected and receive all messages.
const PRESENT: u32 = 2;
/// Subscribers that connect intermittently and receive only from the slower publishers.
const PASSING: u32 = 4;
/// The number of one more publisher, which uses only QoS 1. So its messages go ahead of the disk.
const COMMANDER: u32 = PUBLISHERS;
/// The number of its only subscriber. That one acknowledges at once, until it hangs and forgets what it receives.
const DEVICE: u32 = PRESENT + PASSING;
/// When the device hangs, and when it gives up the connection, both counted from CONNACK.
const HANGS_AFTER: (Duration, Duration) = (Duration::from_millis(1_500), Duration::from_secs(6));
/// Maximum number of unacknowledged messages.
const WINDOW: usize = 40;
/// Maximum lead of the fastest publisher over the permanent subscribers, in messages. Without a limit their queues stay
/// at a gigabyte and dominate the disk load.
const LEAD_MAX: u32 = 40;
const BETWEEN_ATTEMPTS: Duration = Duration::from_millis(50);
/// A client that has received nothing for this long tries another node.
const PATIENCE: Duration = Duration::from_secs(8);
/// How long everything may take to arrive at the end.
const DELIVERY: Duration = Duration::from_secs(120);

/// State shared between the clients and the thread that controls the nodes.
#[derive(Debug)]
pub(crate) struct Fleet {
    /// The address of each node; `None` while it is down.
    addresses: Mutex<Vec<Option<SocketAddr>>>,
    is_over: AtomicBool,
    is_done: AtomicBool,
    has_failed: AtomicBool,
    /// Bytes of payload acknowledged.
    bytes: AtomicU64,
    /// The longest time without an acknowledgement while a node was up, in milliseconds, since it was last read.
    pause_ms: AtomicU64,
}

impl Fleet {
    pub(crate) fn new(nodes: usize) -> Self {
        Self {
            addresses: Mutex::new(vec![None; nodes]),
            is_over: AtomicBool::new(false),
            is_done: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
            bytes: AtomicU64::new(0),
            pause_ms: AtomicU64::new(0),
        }
    }

    /// Records a node's new address, or that it is down.
    pub(crate) fn set(&self, node: usize, address: Option<SocketAddr>) {
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner)[node] = address;
    }

    fn up(&self) -> Vec<SocketAddr> {
        self.addresses.lock().unwrap_or_else(PoisonError::into_inner).iter().flatten().copied().collect()
    }

    /// Stops the publishers. Subscribers continue until all messages have arrived.
    pub(crate) fn end(&self) {
        self.is_over.store(true, Ordering::Release);
    }

    /// Aborts the clients because the nodes are gone.
    pub(crate) fn give_up(&self) {
        self.has_failed.store(true, Ordering::Release);
    }

    /// Whether the run has failed.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Acquire)
    }

    /// The clients have ended.
    pub(crate) fn is_done(&self) -> bool {
        self.is_done.load(Ordering::Acquire)
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    pub(crate) fn take_pause(&self) -> Duration {
        Duration::from_millis(self.pause_ms.swap(0, Ordering::Relaxed))
    }
}

/// A persistent session and its connection.
#[derive(Debug)]
struct Session {
    options: ConnectOptions,
    key: Option<usize>,
    is_connected: bool,
    exists: bool,
    attempted: Instant,
    heard: Instant,
    pinged: Instant,
}

impl Session {
    fn new(id: String) -> Self {
        let options = ConnectOptions { clean: false, keep_alive: 0, ..ConnectOptions::new(Version::V311, &id) };
        let now = Instant::now();
        Self { options, key: None, is_connected: false, exists: false, attempted: now, heard: now, pinged: now }
    }

    /// Connects if there is no connection, and drops a connection that has timed out.
    fn tend(&mut self, swarm: &mut Swarm, up: &[SocketAddr], rng: &mut Prng) -> Option<usize> {
        if let Some(key) = self.key {
            if self.heard.elapsed() > PATIENCE {
                swarm.cut(key);
                self.closed();
            } else if self.is_connected && self.pinged.elapsed() > PATIENCE / 4 {
                self.pinged = Instant::now();
                swarm.sender(key)?.packet(&Packet::PingReq);
            }
            return None;
        }
        if up.is_empty() || self.attempted.elapsed() < BETWEEN_ATTEMPTS {
            return None;
        }
        (self.attempted, self.heard) = (Instant::now(), Instant::now());
        self.key = swarm.try_connect(up[rng.below(up.len() as u64) as usize], &self.options).ok();
        self.key
    }

    const fn closed(&mut self) {
        (self.key, self.is_connected) = (None, false);
    }

    /// Handles CONNACK and returns whether the session was accepted. After a refusal the broker closes the connection.
    fn greeted(&mut self, refused: bool, present: bool) -> Result<bool, String> {
        if refused {
            return Ok(false);
        }
        if self.exists && !present {
            return Err(format!("the session of {} is gone", self.options.client_id));
        }
        (self.is_connected, self.exists) = (true, true);
        Ok(true)
    }
}

#[derive(Clone, Copy, Debug)]
struct Flight {
    id: PacketId,
    stream: Stream,
    seq: u32,
    bytes: u64,
    /// PUBREC was received.
    released: bool,
}

#[derive(Debug)]
struct Publisher {
    session: Session,
    /// Its streams, each with the next sequence number.
    streams: Vec<(Stream, u32)>,
    in_flight: VecDeque<Flight>,
    /// Between two messages.
    interval: Duration,
    due: Instant,
}

fn streams_of(publisher: u32) -> impl Iterator<Item = Stream> {
    let levels = [QoS::AtLeastOnce, QoS::ExactlyOnce].into_iter().take(if publisher == COMMANDER { 1 } else { 2 });
    levels.map(move |qos| Stream { publisher, qos })
}

impl Publisher {
    fn new(number: u32) -> Self {
        Self {
            session: Session::new(format!("publisher-{number}")),
            streams: streams_of(number).map(|stream| (stream, 0)).collect(),
            in_flight: VecDeque::new(),
            // The first sends as fast as it can.
            interval: [0, 2, 10, 30, 100, 400, 1_500, 5_000, 20].map(Duration::from_millis)[number as usize],
            due: Instant::now(),
        }
    }

    fn fill(&mut self, sender: &mut Sender, checker: &mut Checker) {
        let is_near = |(stream, next): (Stream, u32), checker: &Checker| {
            (0..PRESENT).all(|subscriber| next < checker.next(subscriber, stream.number()) + LEAD_MAX)
        };
        while self.in_flight.len() < WINDOW
            && (!self.interval.is_zero() || is_near(self.streams[0], checker))
            && self.due <= Instant::now()
        {
            self.due = if self.interval.is_zero() { self.due } else { Instant::now() + self.interval };
            let id = loop {
                let id = sender.packet_id();
                if self.in_flight.iter().all(|flight| flight.id != id) {
                    break id;
                }
            };
            self.streams.rotate_left(1);
            let (stream, next) = &mut self.streams[0];
            let flight = Flight { id, stream: *stream, seq: *next, bytes: 0, released: false };
            *next += 1;
            checker.record(Event::Published { mark: flight.stream.mark(flight.seq) });
            self.in_flight.push_back(flight);
            let bytes = send(sender, flight, false);
            if let Some(flight) = self.in_flight.back_mut() {
                flight.bytes = bytes;
            }
        }
    }

    /// Handles a packet and returns the number of bytes that it acknowledges.
    fn handle(&mut self, sender: &mut Sender, packet: &Packet<'_>, checker: &mut Checker) -> Result<u64, String> {
        match packet {
            Packet::ConnAck(ack) => {
                if self.session.greeted(ack.reason.0 != 0, ack.session_present)? {
                    for flight in &self.in_flight {
                        if flight.released {
                            sender.ack(AckKind::PubRel, flight.id);
                        } else {
                            send(sender, *flight, true);
                        }
                    }
                }
                Ok(0)
            }
            Packet::PubRec(ack) => {
                sender.ack(AckKind::PubRel, ack.packet_id);
                let flight = self.in_flight.iter_mut().find(|flight| flight.id == ack.packet_id && !flight.released);
                Ok(flight.map_or(0, |flight| {
                    flight.released = true;
                    flight.bytes
                }))
            }
            Packet::PubAck(ack) | Packet::PubComp(ack) => {
                let at = self.in_flight.iter().position(|flight| flight.id == ack.packet_id);
                let flight = at.and_then(|at| self.in_flight.remove(at));
                let flight = flight.ok_or_else(|| format!("{}: stray {packet:?}", self.session.options.client_id))?;
                checker.record(Event::Acknowledged { mark: flight.stream.mark(flight.seq) });
                Ok(if flight.released { 0 } else { flight.bytes })
            }
            Packet::PingResp => Ok(0),
            other => Err(format!("{} got {other:?}", self.session.options.client_id)),
        }
    }
}

fn send(sender: &mut Sender, flight: Flight, dup: bool) -> u64 {
    let payload = flight.stream.payload(flight.seq);
    sender.publish(&flight.stream.topic(), &payload, flight.stream.qos, Some(flight.id), dup);
    payload.len() as u64
}

#[derive(Debug)]
struct Subscriber {
    session: Session,
    /// It is also its audience.
    number: u32,
    /// The publishers to which it subscribes.
    publishers: Range<u32>,
    unreleased: HashSet<PacketId>,
    /// For an intermittent subscriber, when it next connects or disconnects.
    passing: Option<Instant>,
    /// For the device, when it has connected.
    greeted_at: Option<Instant>,
    is_subscribed: bool,
}

impl Subscriber {
    fn new(number: u32) -> Self {
        let (publishers, is_passing) = match number {
            0..PRESENT => (0..PUBLISHERS, false),
            PRESENT..DEVICE => (2..PUBLISHERS, true),
            DEVICE.. => (COMMANDER..COMMANDER + 1, false),
        };
        Self {
            session: Session::new(format!("subscriber-{number}")),
            number,
            publishers,
            unreleased: HashSet::new(),
            passing: is_passing.then(Instant::now),
            greeted_at: (number == DEVICE).then(Instant::now),
            is_subscribed: false,
        }
    }

    fn promises(&self) -> impl Iterator<Item = Promise> {
        self.publishers.clone().flat_map(streams_of).map(|stream| {
            Promise::new(self.number, stream.number(), Guarantee::through_failures(stream.qos), Order::Gapless)
        })
    }

    fn is_device_connected_for(&self, time: Duration) -> bool {
        self.session.is_connected && self.greeted_at.is_some_and(|at| at.elapsed() > time)
    }

    fn handle(&mut self, sender: &mut Sender, packet: &Packet<'_>, checker: &mut Checker) -> Result<(), String> {
        match packet {
            Packet::ConnAck(ack) => {
                self.greeted_at = self.greeted_at.map(|_| Instant::now());
                if self.session.greeted(ack.reason.0 != 0, ack.session_present)? && !self.is_subscribed {
                    let filters =
                        Vec::from_iter(self.publishers.clone().map(|publisher| format!("soak/{publisher}/+")));
                    sender.subscribe(filters.iter().map(|filter| (&**filter, QoS::ExactlyOnce)));
                }
            }
            Packet::SubAck(_) => self.is_subscribed = true,
            Packet::Publish(_) if self.is_device_connected_for(HANGS_AFTER.0) => {}
            Packet::Publish(publish) => {
                let name = &self.session.options.client_id;
                let (Some(mark), Some(id)) = (Stream::parse(publish.payload), publish.packet_id) else {
                    return Err(format!("{name}: not as sent: {publish:?}"));
                };
                let is_new = publish.qos != QoS::ExactlyOnce || self.unreleased.insert(id);
                if is_new {
                    checker.record(Event::received(self.number, mark));
                }
                let kind = if publish.qos == QoS::ExactlyOnce { AckKind::PubRec } else { AckKind::PubAck };
                sender.ack(kind, id);
            }
            Packet::PubRel(ack) => {
                self.unreleased.remove(&ack.packet_id);
                sender.ack(AckKind::PubComp, ack.packet_id);
            }
            Packet::PingResp => {}
            other => return Err(format!("{} got {other:?}", self.session.options.client_id)),
        }
        Ok(())
    }
}

/// The results of a run.
#[derive(Debug, Default)]
pub(crate) struct Totals {
    counts: Counts,
    bytes: u64,
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { counts: Counts { acknowledged: messages, received, repeated }, bytes } = self;
        let gigabytes = *bytes as f64 / 1e9;
        write!(
            f,
            "{messages} messages acknowledged ({gigabytes:.2} GB), {received} received, none lost, none of QoS 2 twice"
        )?;
        write!(f, ", {repeated} of QoS 1 again")
    }
}

#[derive(Debug)]
struct Crowd {
    swarm: Swarm,
    publishers: Vec<Publisher>,
    subscribers: Vec<Subscriber>,
    checker: Checker,
    /// The client index of each connection. Publishers are numbered first.
    owners: HashMap<usize, usize>,
    rng: Prng,
    /// The time of the last acknowledgement, or when a node became available.
    acknowledged: Instant,
}

/// Publishes and receives until the end, and until everything has arrived.
///
/// # Errors
/// If the broker violates a guarantee.
pub(crate) fn run(fleet: &Fleet, seed: u64) -> Result<Totals, String> {
    let subscribers = Vec::from_iter((0..=DEVICE).map(Subscriber::new));
    let mut crowd = Crowd {
        // Each connection names its broker.
        swarm: Swarm::new(SocketAddr::from(([127, 0, 0, 1], 0))),
        publishers: (0..=COMMANDER).map(Publisher::new).collect(),
        checker: Checker::new(subscribers.iter().flat_map(Subscriber::promises)),
        subscribers,
        owners: HashMap::new(),
        rng: Prng::new(seed),
        acknowledged: Instant::now(),
    };
    let result = crowd.live(fleet);
    fleet.has_failed.store(result.is_err(), Ordering::Release);
    fleet.is_done.store(true, Ordering::Release);
    result.map(|()| Totals { counts: crowd.checker.counts(), bytes: fleet.bytes() })
}

impl Crowd {
    fn live(&mut self, fleet: &Fleet) -> Result<(), String> {
        let mut over_since = None;
        loop {
            if fleet.has_failed() {
                return Err("the nodes failed".to_owned());
            }
            let is_over = fleet.is_over.load(Ordering::Acquire);
            self.turn(fleet, is_over)?;
            if let Some(violation) = self.checker.found().first() {
                return Err(describe(violation));
            }
            if is_over {
                let since = *over_since.get_or_insert_with(Instant::now);
                match self.missing() {
                    None => return Ok(()),
                    Some(missing) if since.elapsed() > DELIVERY => return Err(missing),
                    Some(_) => {}
                }
            }
        }
    }

    fn turn(&mut self, fleet: &Fleet, is_over: bool) -> Result<(), String> {
        let up = fleet.up();
        let Self { swarm, publishers, subscribers, checker, owners, rng, acknowledged } = self;
        // Publishing starts once all subscribers have subscribed.
        let may_publish = !is_over && subscribers.iter().all(|subscriber| subscriber.is_subscribed);
        for (number, publisher) in publishers.iter_mut().enumerate() {
            owners.extend(publisher.session.tend(swarm, &up, rng).map(|key| (key, number)));
            let key = publisher.session.key.filter(|_| may_publish && publisher.session.is_connected);
            if let Some(sender) = key.and_then(|key| swarm.sender(key)) {
                publisher.fill(sender, checker);
            }
        }
        for (number, subscriber) in subscribers.iter_mut().enumerate() {
            if let Some(until) = subscriber.passing.filter(|_| subscriber.is_subscribed && !is_over)
                && until <= Instant::now()
            {
                // Drop the connection for up to half a minute, or connect for a few seconds.
                let goes = subscriber.session.key.take().inspect(|&key| swarm.cut(key)).is_some();
                subscriber.session.closed();
                let time = if goes { rng.below(30_000) } else { 1_000 + rng.below(5_000) };
                subscriber.passing = Some(Instant::now() + Duration::from_millis(time));
                if goes {
                    subscriber.session.attempted = Instant::now() + Duration::from_millis(time);
                }
            }
            if let Some(key) = subscriber.session.key.filter(|_| subscriber.is_device_connected_for(HANGS_AFTER.1)) {
                swarm.cut(key);
                subscriber.session.closed();
            }
            let key = subscriber.session.tend(swarm, &up, rng);
            owners.extend(key.map(|key| (key, publishers.len() + number)));
        }
        let mut fault = None;
        swarm.turn(Duration::from_millis(5), |key, sender, incoming| {
            let Some(&owner) = owners.get(&key) else { return };
            let count = publishers.len();
            let session = match owner.checked_sub(count) {
                None => &mut publishers[owner].session,
                Some(number) => &mut subscribers[number].session,
            };
            if session.key != Some(key) {
                return;
            }
            session.heard = Instant::now();
            let Incoming::Packet(packet) = incoming else {
                owners.remove(&key);
                return session.closed();
            };
            let result = match owner.checked_sub(count) {
                None => publishers[owner].handle(sender, &packet, checker),
                Some(number) => subscribers[number].handle(sender, &packet, checker).map(|()| 0),
            };
            match result {
                Ok(0) => {}
                Ok(bytes) => {
                    fleet.bytes.fetch_add(bytes, Ordering::Relaxed);
                    let pause = u64::try_from(acknowledged.elapsed().as_millis()).unwrap_or(u64::MAX);
                    fleet.pause_ms.fetch_max(pause, Ordering::Relaxed);
                    *acknowledged = Instant::now();
                }
                Err(why) => fault = fault.take().or(Some(why)),
            }
        });
        if up.is_empty() || is_over {
            *acknowledged = Instant::now();
        }
        fault.map_or(Ok(()), Err)
    }

    /// Describes the messages that are still missing, if any.
    fn missing(&self) -> Option<String> {
        if let Some(publisher) = self.publishers.iter().find(|publisher| !publisher.in_flight.is_empty()) {
            return Some(format!("{} waits for {:?}", publisher.session.options.client_id, publisher.in_flight[0]));
        }
        self.checker.missing().next().map(|(audience, mark)| describe(&Violation::Lost { audience, mark }))
    }
}

fn describe(violation: &Violation) -> String {
    let (audience, mark) = violation.concerns().expect("the soak records no connections");
    let stream = Stream::of(mark.stream).expect("only streams have marks");
    format!("subscriber-{audience}, {}: {violation:?}", stream.topic())
}
