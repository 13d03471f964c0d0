//! Devices with persistent sessions that publish all the time. They reconnect and resend as MQTT prescribes.

use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::AckKind;
use bifro_mqtt::packet::{Packet, PacketId, Publish, PublishProperties};
use bifro_mqtt::property::{PropertyId, PropertyWriter};
use bifro_tests::history::{Event, Mark};
use bifro_tests::{Broker, Client, ConnectOptions, PATIENCE};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const DEVICES: usize = 4;

/// Topics of each device. In each round it publishes `[2 * round, -1, 2 * round + 1]` on all of them.
const TOPICS: usize = 8;

const PAUSE: Duration = Duration::from_millis(100);

/// Further pauses before each round, while the load is held.
const HELD_PAUSES: usize = 30;

/// The streams of the load: one for each topic.
pub(crate) const STREAMS: u32 = (DEVICES * TOPICS) as u32;

fn topic_of(stream: u32) -> String {
    format!("load/{}/{}", stream as usize / TOPICS, stream as usize % TOPICS)
}

/// The stream of a topic, if the load has that topic.
pub(crate) fn stream_of(topic: &str) -> Option<u32> {
    (0..STREAMS).find(|stream| topic_of(*stream) == topic)
}

/// Publishes on `load/DEVICE/N` until it is finished or dropped.
pub(crate) struct Load {
    plan: Arc<Plan>,
    devices: Vec<JoinHandle<Vec<Event>>>,
}

struct Plan {
    qos: QoS,
    addresses: Mutex<Vec<SocketAddr>>,
    is_held: AtomicBool,
    has_ended: AtomicBool,
}

impl Load {
    pub(crate) fn start(nodes: &[Broker], qos: QoS) -> Self {
        let addresses = Mutex::new(nodes.iter().map(Broker::tcp).collect());
        let plan = Arc::new(Plan { qos, addresses, is_held: false.into(), has_ended: false.into() });
        let start = |index| {
            let device = Device { plan: plan.clone(), index, attempts: 0, open: Vec::new(), events: Vec::new() };
            std::thread::spawn(|| device.run())
        };
        Self { devices: (0..DEVICES).map(start).collect(), plan }
    }

    /// From now on, devices connect to these nodes.
    pub(crate) fn direct_to(&self, nodes: &[Broker]) {
        *self.plan.addresses.lock().unwrap() = nodes.iter().map(Broker::tcp).collect();
    }

    /// While the load is held, devices begin a round only every few seconds.
    pub(crate) fn hold(&self, is_held: bool) {
        self.plan.is_held.store(is_held, Ordering::Relaxed);
    }

    /// Completes the open exchanges, and returns what has happened to the numbers, except -1.
    pub(crate) fn finish(mut self) -> Vec<Event> {
        self.plan.has_ended.store(true, Ordering::Relaxed);
        self.devices.drain(..).flat_map(|device| device.join().unwrap()).collect()
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.plan.has_ended.store(true, Ordering::Relaxed);
        self.plan.addresses.lock().unwrap().clear();
    }
}

struct Exchange {
    id: PacketId,
    /// The first of the two numbers in the message.
    first: Mark,
    was_sent: bool,
    /// PUBREC has come.
    is_released: bool,
}

struct Device {
    plan: Arc<Plan>,
    index: usize,
    attempts: usize,
    open: Vec<Exchange>,
    events: Vec<Event>,
}

impl Device {
    fn run(mut self) -> Vec<Event> {
        let (mut client, mut ids) = (None, (1..=u16::MAX).cycle().filter_map(PacketId::new));
        for round in 0.. {
            for _ in (0..HELD_PAUSES).take_while(|_| self.plan.is_held.load(Ordering::Relaxed)) {
                std::thread::sleep(PAUSE);
            }
            if self.plan.has_ended.load(Ordering::Relaxed) {
                break;
            }
            let messages =
                (0..TOPICS).map(|topic| Mark { stream: (self.index * TOPICS + topic) as u32, seq: 2 * round });
            let exchange = |(first, id)| Exchange { id, first, was_sent: false, is_released: false };
            self.open = messages.zip(&mut ids).map(exchange).collect();
            let began = Instant::now();
            while !self.open.is_empty() && !self.plan.addresses.lock().unwrap().is_empty() {
                assert!(began.elapsed() < 6 * PATIENCE, "device {} gets no acknowledgement", self.index);
                client = client.or_else(|| self.connect()).and_then(|client| self.complete(client));
                std::thread::sleep(PAUSE);
            }
        }
        self.events
    }

    /// Tries the next node.
    fn connect(&mut self) -> Option<Client> {
        self.attempts += 1;
        let address = *self.plan.addresses.lock().unwrap().iter().cycle().nth(self.index + self.attempts)?;
        let stream = TcpStream::connect(address).and_then(|stream| stream.set_nodelay(true).map(|()| stream));
        let mut client = Client::over(Box::new(stream.ok()?), Version::V5);
        let mut options = ConnectOptions::new(Version::V5, &format!("device-{}", self.index));
        options.clean = false;
        PropertyWriter::new(&mut options.properties).u32(PropertyId::SessionExpiryInterval, 3_600);
        client.send_bytes(&options.encode());
        let answer = client.recv_within(PATIENCE)??;
        matches!(answer.packet(), Packet::ConnAck(ack) if !ack.reason.is_error()).then_some(client)
    }

    /// Completes the open exchanges. `None` if the connection is lost. A refused message is given up.
    fn complete(&mut self, mut client: Client) -> Option<Client> {
        for Exchange { id, first, was_sent, is_released } in &mut self.open {
            if *is_released {
                client.ack(AckKind::PubRel, *id);
                continue;
            }
            let (dup, qos) = (std::mem::replace(was_sent, true), self.plan.qos);
            let (topic, text) = (&*topic_of(first.stream), format!("[{}, -1, {}]", first.seq, first.next().seq));
            let (packet_id, properties, payload) = (Some(*id), PublishProperties::default(), text.as_bytes());
            client.send(&Packet::Publish(Publish { dup, qos, retain: false, topic, packet_id, properties, payload }));
        }
        while !self.open.is_empty() {
            let received = client.recv_within(PATIENCE)??;
            let packet = received.packet();
            let (Packet::PubAck(ack) | Packet::PubRec(ack) | Packet::PubComp(ack)) = &packet else { return None };
            let at = self.open.iter().position(|open| open.id == ack.packet_id).expect("an open exchange");
            let Exchange { first, is_released, .. } = self.open[at];
            let is_taken = !ack.reason.is_error() && !is_released;
            if !is_released {
                for mark in [first, first.next()] {
                    let answer = if is_taken { Event::Acknowledged { mark } } else { Event::Refused { mark } };
                    self.events.extend([Event::Published { mark }, answer]);
                }
            }
            if is_taken && self.plan.qos == QoS::ExactlyOnce {
                self.open[at].is_released = true;
                client.ack(AckKind::PubRel, ack.packet_id);
            } else {
                self.open.remove(at);
            }
        }
        Some(client)
    }
}
