//! Runs the brokers and injects faults. Also checks the state besides the streams: idle sessions, retained messages and
//! short-lived sessions.

use crate::Plan;
use crate::clients::Fleet;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_core::rng::Prng;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::client::ConnectOptions;
use bifro_tests::cluster::{LONG_QUEUES, cluster_of};
use bifro_tests::curve::{Curve, Line};
use bifro_tests::process::DEFAULT_RANGES;
use bifro_tests::release::{all_upgraded_from, released};
use bifro_tests::repeater::Repeater;
use bifro_tests::{Broker, Client};
use serde_json::json;
use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// Sessions that have one message and are left alone until the end.
const IDLE: u32 = 20;
const RETAINED: u64 = 40;
/// Rounds after which a short-lived session is deleted.
const LIVES: u32 = 3;
/// One restart in this many follows a long outage.
const LONG_ABSENCE_EVERY: usize = 50;
/// How long a cluster may take to have all replicas where they belong.
const SETTLING: Duration = Duration::from_secs(180);
/// The file from which libfaketime reads the time; `scripts/soak.sh` sets it where the library is installed.
const CLOCK: &str = "FAKETIME_TIMESTAMP_FILE";

/// The expected state besides the streams.
#[derive(Debug, Default)]
struct Kept {
    retained: BTreeMap<String, String>,
    round: u32,
}

fn session(id: &str, clean: bool) -> ConnectOptions {
    ConnectOptions { clean, keep_alive: 0, ..ConnectOptions::new(Version::V311, id) }
}

/// Creates an offline session that is subscribed to the topic `id`.
fn leave_session(node: &Broker, id: &str) {
    let (mut client, _) = Client::connect_with(node.tcp(), &session(id, false));
    client.subscribe(id, QoS::ExactlyOnce);
    client.disconnect();
}

impl Kept {
    fn begin(node: &Broker) -> Self {
        let mut publisher = Repeater::new(node.tcp(), "keeper");
        for n in 0..IDLE {
            let id = format!("idle/{n}");
            leave_session(node, &id);
            publisher.publish(&id, id.as_bytes(), false);
        }
        Self::default()
    }

    /// Replaces some retained messages, creates one session and deletes one.
    fn change(&mut self, node: &Broker, rng: &mut Prng) {
        let mut publisher = Repeater::new(node.tcp(), "keeper");
        for _ in 0..5 {
            let topic = format!("kept/{}", rng.below(RETAINED));
            // A start keeps the longest values on the disk.
            let value = format!("round {} ", self.round).repeat([1, 100, 10_000][rng.below(3) as usize]);
            publisher.publish(&topic, value.as_bytes(), true);
            self.retained.insert(topic, value);
        }
        let id = format!("passing/{}", self.round);
        leave_session(node, &id);
        for _ in 0..20 {
            publisher.publish(&id, &[b'x'; 5_000], false);
        }
        if let Some(old) = self.round.checked_sub(LIVES) {
            let (client, hello) = Client::connect_with(node.tcp(), &session(&format!("passing/{old}"), false));
            assert!(is_present(hello.packet()), "the session passing/{old} is gone");
            drop(client);
            Client::connect_with(node.tcp(), &session(&format!("passing/{old}"), true)).0.disconnect();
        }
        self.round += 1;
    }

    /// Checks that exactly the expected retained messages exist.
    fn check(&self, node: &Broker) {
        let mut client = Client::connect(node.tcp(), Version::V311, "reader");
        client.subscribe("kept/#", QoS::AtMostOnce);
        let found = client.recv_publishes(self.retained.len());
        let found = found.iter().map(|received| match received.packet() {
            Packet::Publish(publish) => {
                (publish.topic.to_owned(), String::from_utf8_lossy(publish.payload).into_owned())
            }
            other => panic!("not a PUBLISH: {other:?}"),
        });
        assert_eq!(found.collect::<BTreeMap<_, _>>(), self.retained, "retained messages");
        client.expect_silence();
    }

    /// Checks that each idle session still has its message.
    fn end(&self, node: &Broker) {
        for id in (0..IDLE).map(|n| format!("idle/{n}")) {
            let (mut client, hello) = Client::connect_with(node.tcp(), &session(&id, false));
            assert!(is_present(hello.packet()), "the session {id} is gone");
            let received = client.recv_publish();
            assert!(matches!(received.packet(), Packet::Publish(publish) if publish.payload == id.as_bytes()), "{id}");
        }
    }
}

fn is_present(hello: Packet<'_>) -> bool {
    matches!(hello, Packet::ConnAck(ack) if ack.session_present)
}

/// Restarts nodes until the time is up. Panics if a node fails to start or has lost state.
///
/// # Errors
/// If the cluster does not stabilise, or if the run has not tested messages that are never written.
pub(crate) fn weather(fleet: &Fleet, plan: Plan) -> Result<Curve, String> {
    let (begin, mut rng) = (Instant::now(), Prng::new(plan.seed ^ 0x50a4));
    // Queues must hold the messages that arrive while a subscriber reconnects.
    let queues = format!("{LONG_QUEUES}inbox_bytes_max = {}\nmqtt_3_qos2_send_maximum = 64\n", 1_u64 << 30);
    // All clients share one busy thread, so they seldom acknowledge within the default time.
    let config = format!("{DEFAULT_RANGES}ack_wait_ms = 50\n{queues}");
    let mut previous =
        plan.changes_releases.then(|| released().ok_or("the previous release is missing")).transpose()?;
    let mut nodes = match plan.nodes {
        1 => vec![Broker::start(plan.shards.unwrap_or(2), &config)],
        count => cluster_of(count, plan.shards.unwrap_or(1), &config),
    };
    if let Some(previous) = &previous {
        nodes = all_upgraded_from(previous, nodes);
    }
    settle(&nodes)?;
    let mut kept = Kept::begin(&nodes[0]);
    (0..).zip(&nodes).for_each(|(at, node)| fleet.set(at, Some(node.tcp())));
    let (mut curve, mut has_spared) = (Curve::begin(), false);
    while begin.elapsed() < plan.time && !fleet.has_failed() {
        disturb(&nodes, &mut rng);
        std::thread::sleep(Duration::from_millis(2_000 + rng.below(6_000)));
        kept.change(&nodes[rng.below(plan.nodes as u64) as usize], &mut rng);
        has_spared |= nodes.iter().any(|node| node.metric("bifro_inbox_writes_spared_total") > 0.0);
        let at = rng.below(plan.nodes as u64) as usize;
        // The step fails while a node runs the previous release.
        let finish = || Api::of(&nodes[at]).call("POST /nodes/finish-upgrade", &json!({})).0 == 200;
        if previous.take_if(|_| begin.elapsed() > plan.time / 2 && finish()).is_some() {
            std::thread::sleep(Duration::from_millis(1_000 + rng.below(500)));
        }
        // The other nodes continue without this one, sometimes for a gigabyte of traffic.
        let is_long = curve.restarts() % LONG_ABSENCE_EVERY == 2;
        let absence = if is_long { (1 << 30, plan.time / 10) } else { (64 << 20, Duration::from_secs(3)) };
        let start = restart(&mut nodes, at, (plan.shards, previous.as_deref()), absence, fleet, &mut rng);
        settle(&nodes)?;
        kept.check(&nodes[rng.below(plan.nodes as u64) as usize]);
        curve.push(Line {
            time: begin.elapsed(),
            bytes: fleet.bytes(),
            memory_bytes: nodes.iter().map(Broker::resident_bytes).sum(),
            disk_bytes: nodes.iter().map(|node| size(&node.dir)).sum(),
            files: nodes.iter().map(files).sum(),
            start,
            pause: fleet.take_pause(),
            ..Line::default()
        });
    }
    assert!(previous.is_none() || fleet.has_failed(), "the upgrade was never finished");
    kept.end(&nodes[0]);
    fleet.end();
    // Keep the nodes running until the clients have received everything.
    while !fleet.is_done() {
        std::thread::sleep(Duration::from_millis(50));
    }
    if has_spared || fleet.has_failed() { Ok(curve) } else { Err("every message was written".to_owned()) }
}

/// Occasionally makes the clock jump, or pauses one node of a cluster.
fn disturb(nodes: &[Broker], rng: &mut Prng) {
    match rng.below(6) {
        0 => jump(rng),
        1 if nodes.len() > 1 => {
            let node = &nodes[rng.below(nodes.len() as u64) as usize];
            node.signal(libc::SIGSTOP);
            std::thread::sleep(Duration::from_millis(500 + rng.below(5_000)));
            node.signal(libc::SIGCONT);
        }
        _ => {}
    }
}

/// Stops a node in a random way and restarts it, possibly with a different core count, clock and release. In a cluster
/// it stays down for `most` bytes of traffic, or for `patience`. Returns the startup time.
fn restart(
    nodes: &mut Vec<Broker>,
    at: usize,
    (shards, previous): (Option<u16>, Option<&Path>),
    (most, patience): (u64, Duration),
    fleet: &Fleet,
    rng: &mut Prng,
) -> Duration {
    fleet.set(at, None);
    let node = nodes.remove(at);
    let is_orderly = rng.below(2) == 0;
    let ended = if is_orderly { node.stop() } else { node.crash() };
    if nodes.is_empty() {
        jump(rng);
    } else {
        let (bytes, since) = (fleet.bytes(), Instant::now());
        while fleet.bytes() < bytes + most && since.elapsed() < patience {
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    let begun = Instant::now();
    let shards = shards.unwrap_or_else(|| 1 + u16::from(rng.below(2) == 1));
    let node = match previous.filter(|_| is_orderly && rng.below(2) == 0) {
        Some(previous) => Broker::launch(Command::new(previous), shards, ended.dir).until_ready(),
        None => ended.restart_on(shards),
    };
    let start = begun.elapsed();
    fleet.set(at, Some(node.tcp()));
    nodes.insert(at, node);
    start
}

/// Sets the clock to another time, up to an hour from the right one.
fn jump(rng: &mut Prng) {
    let Some(file) = std::env::var_os(CLOCK) else { return };
    let offset = i64::try_from(rng.below(7_200)).expect("two hours") - 3_600;
    let (file, new) = (Path::new(&file), Path::new(&file).with_extension("new"));
    std::fs::write(&new, format!("{offset:+}\n")).and_then(|()| std::fs::rename(&new, file)).expect("the clock's file");
}

/// Waits until every range has a leader and all replicas are where they belong.
fn settle(nodes: &[Broker]) -> Result<(), String> {
    let since = Instant::now();
    loop {
        let lacks = |name: &str| nodes.iter().map(|node| node.metric(name)).sum::<f64>();
        let (unled, moving) = (lacks("bifro_ranges_unled"), lacks("bifro_ranges_moving"));
        if unled + moving == 0.0 {
            return Ok(());
        }
        if since.elapsed() > SETTLING {
            return Err(format!(
                "after {SETTLING:?} {unled} ranges have no leader and {moving} are not in their places"
            ));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn size(path: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(path) else { return std::fs::metadata(path).map_or(0, |file| file.len()) };
    entries.flatten().map(|entry| size(&entry.path())).sum()
}

/// Open files, without tables that still exist. Those are in a bounded cache, which fills as more ranges get data.
fn files(node: &Broker) -> usize {
    let open = std::fs::read_dir(format!("/proc/{}/fd", node.pid())).into_iter().flatten().flatten();
    let is_cached = |file: &Path| file.parent().is_some_and(|folder| folder.ends_with("tables")) && file.exists();
    open.filter_map(|fd| std::fs::read_link(fd.path()).ok()).filter(|file| !is_cached(file)).count()
}
