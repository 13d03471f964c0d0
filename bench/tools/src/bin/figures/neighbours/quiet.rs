//! The quiet tenant. It sends a steady stream between the nodes, and does a customer's other work in rounds.
//!
//! Nothing that a node does to it causes a panic. A failure is counted, and printed with the nodes' log lines.

use super::{Noise, PASSWORD, Setting, Site, refusal};
use crate::isolation::precede_others;
use bifro_core::message::QoS;
use bifro_mqtt::codec::AckKind;
use bifro_mqtt::packet::{Packet, Subscribe, SubscribeFilter, SubscribeFilters};
use bifro_mqtt::property::Properties;
use bifro_tests::load::{Incoming, Swarm};
use bifro_tests::{Client, ConnectOptions};
use serde_json::json;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The time between the starts of two rounds, unless a round takes longer.
pub(super) const ROUND: Duration = Duration::from_millis(250);
const MESSAGES_PER_S: u32 = 300;
/// A longer wait counts as a refusal. It is longer than the nodes' own deadlines, so that their reason is seen.
const ANSWER_DEADLINE: Duration = Duration::from_secs(6);

/// What has happened to the tenant.
#[derive(Default)]
pub(super) struct Experience {
    /// Also requests without an answer, and messages that did not arrive.
    pub(super) refused: usize,
    pub(super) disconnected: usize,
    pub(super) slowest_login: Duration,
    /// When each message of the stream was due, and how much later it arrived.
    deliveries: Vec<(Instant, Duration)>,
}

impl Experience {
    /// Of the messages that were due in this time.
    pub(super) fn p99(&self, time: Range<Instant>) -> Duration {
        let within = self.deliveries.iter().filter(|(due, _)| time.contains(due));
        let mut latencies = Vec::from_iter(within.map(|&(_, latency)| latency));
        latencies.sort_unstable();
        latencies.get(latencies.len() * 99 / 100).copied().unwrap_or(ANSWER_DEADLINE)
    }
}

struct Failure {
    client_id: String,
    what: String,
    is_disconnect: bool,
}

impl Failure {
    fn refused(client_id: &str, what: String) -> Self {
        Self { client_id: client_id.into(), what, is_disconnect: false }
    }

    /// The failure that this is, if it is one.
    fn of(client_id: &str, incoming: &Incoming<'_>) -> Option<Self> {
        let (what, is_disconnect) = match incoming {
            Incoming::Packet(packet) => (refusal(packet)?, matches!(packet, Packet::Disconnect(_))),
            Incoming::Closed => ("closed".into(), true),
        };
        Some(Self { client_id: client_id.into(), what, is_disconnect })
    }
}

/// Runs until the noise is over.
pub(super) fn live(site: &Site, noise: &Noise) -> Experience {
    let (mut experience, mut failures) = (Experience::default(), Vec::new());
    std::thread::scope(|scope| {
        let steady = scope.spawn(|| stream(site, noise));
        while !noise.is_over() {
            // Sessions and retained messages stay in a cluster, so each round has new names.
            static ROUNDS: AtomicUsize = AtomicUsize::new(0);
            let (began, round) = (Instant::now(), ROUNDS.fetch_add(1, Ordering::Relaxed));
            failures.extend(use_sessions(site, round, &mut experience.slowest_login).err());
            failures.extend(use_api(site, round));
            std::thread::sleep(ROUND.saturating_sub(began.elapsed()));
        }
        let (deliveries, failed) = steady.join().expect("the stream reports its failures");
        experience.deliveries = deliveries;
        failures.extend(failed);
    });
    report(site, &failures);
    experience.disconnected = failures.iter().filter(|failure| failure.is_disconnect).count();
    experience.refused = failures.len() - experience.disconnected;
    experience
}

fn report(site: &Site, failures: &[Failure]) {
    let mut told = std::collections::HashSet::new();
    for Failure { client_id, what, .. } in failures.iter().filter(|failure| told.insert(&failure.what)).take(10) {
        let times = failures.iter().filter(|failure| failure.what == *what).count();
        eprintln!("the quiet tenant has failed {times} times, first as {client_id}: {what}");
        let quoted = format!("\"{client_id}\"");
        for (number, node) in site.nodes.iter().enumerate() {
            let lines = node.log_lines();
            let own = lines.iter().rev().filter(|line| line.contains(&quoted)).take(3);
            let warnings = lines.iter().rev().filter(|line| line.contains("\"WARN\"") && !line.contains("loud"));
            own.chain(warnings.take(3)).for_each(|line| eprintln!("  node {number}: {line:.500}"));
        }
    }
}

/// A client on each node publishes with QoS 1 to the client on the next. Latency counts from when a message was due.
fn stream(site: &Site, noise: &Noise) -> (Vec<(Instant, Duration)>, Vec<Failure>) {
    precede_others();
    let (mut swarm, count) = (Swarm::new(site.tcp(0)), site.nodes.len());
    let id = |key: usize| format!("quiet-stream-{key}");
    for key in 0..count {
        swarm.set_broker(site.tcp(key));
        assert_eq!(swarm.connect(&site.quiet.options(&id(key))), key);
    }
    let (mut deliveries, mut failures) = (Vec::new(), Vec::new());
    let (epoch, interval) = (Instant::now(), Duration::from_secs(1) / MESSAGES_PER_S);
    let (mut subscribed, mut sent, mut due) = (0, 0, epoch);
    while !noise.is_over() || deliveries.len() < sent && failures.is_empty() && due.elapsed() < ANSWER_DEADLINE {
        if subscribed < count {
            due = Instant::now();
        }
        while subscribed == count && due <= Instant::now() && !noise.is_over() {
            if let Some(sender) = swarm.sender(sent % count) {
                let (stamp, packet_id) = ((due - epoch).as_nanos().to_be_bytes(), sender.packet_id());
                sender.publish(&id((sent + 1) % count), &stamp, QoS::AtLeastOnce, Some(packet_id), false);
            }
            (sent, due) = (sent + 1, due + interval);
        }
        let wait = due.checked_duration_since(Instant::now()).unwrap_or(interval / 10);
        swarm.turn(wait, |key, sender, incoming| {
            failures.extend(Failure::of(&id(key), &incoming));
            match incoming {
                Incoming::Packet(Packet::ConnAck(_)) => drop(sender.subscribe([(&*id(key), QoS::AtLeastOnce)])),
                Incoming::Packet(Packet::SubAck(_)) => subscribed += 1,
                Incoming::Packet(Packet::Publish(publish)) => {
                    sender.ack(AckKind::PubAck, publish.packet_id.expect("QoS 1"));
                    let stamp = u128::from_be_bytes(publish.payload.try_into().expect("a stamp"));
                    let due = epoch + Duration::from_nanos(stamp as u64);
                    deliveries.push((due, due.elapsed()));
                }
                _ => {}
            }
        });
    }
    if failures.is_empty() && (subscribed < count || deliveries.len() < sent) {
        let what = format!("{subscribed} of {count} subscribed, {} of {sent} messages arrived", deliveries.len());
        failures.push(Failure::refused(&id(0), what));
    }
    (deliveries, failures)
}

/// A device subscribes and leaves. A person logs in on another node, and retains a message. Both must receive it.
fn use_sessions(site: &Site, round: usize, slowest_login: &mut Duration) -> Result<(), Failure> {
    let (topic, device) = (format!("round/{round}"), site.quiet.persistent(&format!("quiet-device-{round}")));
    let is_message = |packet: &Packet<'_>| matches!(packet, Packet::Publish(_));
    let mut sleeper = Visitor::connect(site.tcp(round), &device)?;
    sleeper.subscribe(&topic);
    sleeper.expect("SUBACK", |packet| matches!(packet, Packet::SubAck(_)))?;
    drop(sleeper);

    let credentials = Some(("quiet/person".into(), PASSWORD.into()));
    let options = ConnectOptions { credentials, ..site.quiet.options(&format!("quiet-person-{round}")) };
    let began = Instant::now();
    let person = Visitor::connect(site.tcp(round + 1), &options);
    *slowest_login = began.elapsed().max(*slowest_login);
    let mut person = person?;
    person.client.publish(&topic, &[b's'; 1_000], QoS::AtLeastOnce, true);
    person.expect("PUBACK", |packet| matches!(packet, Packet::PubAck(_)))?;
    person.subscribe(&topic);
    person.expect("the retained message", is_message)?;

    // Without disks, a session exists only on the node where it was made.
    let node = if site.setting == Setting::Volatile { round } else { round + 2 };
    Visitor::connect(site.tcp(node), &device)?.expect("the queued message", is_message)
}

/// A client of one round.
struct Visitor {
    client: Client,
    id: String,
}

impl Visitor {
    fn connect(node: SocketAddr, options: &ConnectOptions) -> Result<Self, Failure> {
        let mut visitor = Self { client: Client::open(node, options.version), id: options.client_id.clone() };
        visitor.client.send_bytes(&options.encode());
        visitor.expect("CONNACK", |packet| matches!(packet, Packet::ConnAck(_))).map(|()| visitor)
    }

    fn subscribe(&mut self, filter: &str) {
        let (qos, mut scratch) = (QoS::AtLeastOnce, Vec::new());
        let filter = SubscribeFilter { filter, qos, no_local: false, retain_as_published: false, retain_handling: 0 };
        let (packet_id, filters) = (self.client.packet_id(), SubscribeFilters::encode([filter], &mut scratch));
        self.client.send(&Packet::Subscribe(Subscribe { packet_id, properties: Properties::default(), filters }));
    }

    /// Reads up to the packet that is wanted.
    fn expect(&mut self, name: &str, is_wanted: impl Fn(&Packet<'_>) -> bool) -> Result<(), Failure> {
        loop {
            let received = self.client.recv_within(ANSWER_DEADLINE);
            let received = received.ok_or_else(|| Failure::refused(&self.id, format!("{name} did not come")))?;
            let incoming = received.as_ref().map_or(Incoming::Closed, |received| Incoming::Packet(received.packet()));
            if let Some(failure) = Failure::of(&self.id, &incoming) {
                return Err(Failure { what: format!("{}, instead of {name}", failure.what), ..failure });
            }
            let Incoming::Packet(packet) = incoming else { continue };
            if let Packet::Publish(publish) = packet {
                self.client.ack(AckKind::PubAck, publish.packet_id.expect("QoS 1"));
            }
            if is_wanted(&packet) {
                return Ok(());
            }
        }
    }
}

/// One request, of another kind than in the previous round.
fn use_api(site: &Site, round: usize) -> Option<Failure> {
    let api = &site.quiet.apis[round % site.nodes.len()];
    let request = match round % 4 {
        0 => api.request("GET /clients", &json!({})),
        1 => api.request("POST /publish", &json!({ "topic": "report", "payload": "p".repeat(100_000) })),
        2 => api.request("GET /streams/tail", &json!({ "filter": "alarms" })),
        _ => "GET /healthz HTTP/1.0\r\n\r\n".into(),
    };
    let (mut socket, mut status) = (TcpStream::connect(api.address).expect("the admin listens"), String::new());
    socket.set_read_timeout(Some(ANSWER_DEADLINE)).expect("a timeout");
    let outcome = socket.write_all(request.as_bytes()).and_then(|()| BufReader::new(socket).read_line(&mut status));
    let line = request.lines().next().unwrap_or_default();
    (!status.contains(" 200 ")).then(|| Failure::refused("its key", format!("{line}: {status:?} {:?}", outcome.err())))
}
