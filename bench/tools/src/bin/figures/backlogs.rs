//! What the backlogs of sessions cost when they are drained, when a node fails, and when a node is replaced.

use crate::cpus::{cpu_of, cpu_of_threads};
use crate::durable::{PAYLOAD_BYTES, away, io_counter, make_sessions, send_all};
use crate::{Row, choose};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::AckKind;
use bifro_mqtt::packet::Packet;
use bifro_tests::cluster::{SECRET, begin, free_address, id};
use bifro_tests::load::{Incoming, Swarm};
use bifro_tests::process::{DEFAULT_RANGES, binaries};
use bifro_tests::{Broker, Client};
use std::net::SocketAddr;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Enough sessions to be in nearly every range.
pub(crate) const WATCHED: u32 = 1_000;
pub(crate) const PATIENCE: Duration = Duration::from_secs(60);

/// One node fills a backlog, and all its sessions return at once with a cold page cache.
pub(crate) fn drained() -> Vec<Row> {
    let (sessions, small) = choose((10_000, 200), (1_000, 50));
    let mut rows = Vec::new();
    for (shards, each, bytes) in [(1, small, PAYLOAD_BYTES), (16, small, PAYLOAD_BYTES), (16, 5, 20_000)] {
        let broker = Broker::start(shards, DEFAULT_RANGES);
        make_sessions(&broker, sessions + 1);
        let (cpu, before) = (cpu_of(broker.pid()), written(&broker));
        let count = fill(&broker, sessions, each, bytes);
        forget_pages(&broker.dir);
        let (first, watch) = watch(broker.tcp(), sessions..sessions + 1, 0, || drain(&broker, sessions, count));
        let what = format!("{count} messages of {bytes} B in {sessions} sessions, {shards} shards");
        let mut add = |name: &str, figure| rows.push(Row::new(format!("{what}: {name}"), figure));
        add("CPU time to fill and drain", format!("{:.1?}", cpu_of(broker.pid()) - cpu));
        let [files, pages] =
            [0, 1].map(|at| (written(&broker)[at] - before[at]) as f64 / (count as usize * bytes) as f64);
        add("bytes per byte of payload: written to files; in changed pages", format!("{files:.2}; {pages:.2}"));
        add("the busiest storage thread", busiest_storage_thread(&broker));
        add("the last session's first message; a bystander's wait", format!("{first:.2?}; {:.2?}", watch.longest));
        add("peak memory", format!("{} MiB", peak_mib(&broker)));
    }
    rows
}

/// A node is killed and another is stopped, without and with a backlog.
pub(crate) fn failover() -> Vec<Row> {
    let (sessions, backlog) = choose((10_000, 1_000), (WATCHED, 50));
    let (_, mut nodes) = three_nodes("");
    make_sessions(&nodes[0], sessions);
    let mut rows = Vec::new();
    for each in [0, backlog] {
        let count = fill(&nodes[0], sessions, each, PAYLOAD_BYTES);
        rows.extend(waits_at_failures(&mut nodes, &format!("{count} queued messages")));
    }
    rows
}

/// Kills a node, and later stops it. The first [`WATCHED`] sessions must exist.
pub(crate) fn waits_at_failures(nodes: &mut Vec<Broker>, load: &str) -> [Row; 2] {
    [("killed", Broker::crash as fn(_) -> _), ("stopped", Broker::stop)].map(|(event, end)| {
        until_settled(nodes);
        let node = nodes.pop().expect("there are three");
        let (ended, watch) = watch(nodes[0].tcp(), 0..WATCHED, 0, || {
            let ended = end(node);
            std::thread::sleep(Duration::from_secs(5));
            ended
        });
        nodes.push(ended.restart());
        Row::new(
            format!("{load}: the longest wait of a publisher when a node is {event}"),
            format!("{:.2?}", watch.longest),
        )
    })
}

/// A node with 5 GB of backlog dies, and an empty one takes its place. Then a second node dies.
pub(crate) fn replaced() -> Vec<Row> {
    const BYTES: usize = 20_000;
    let settings = "[node]\nmemory_budget_mib = 512\n";
    let (seeds, mut nodes) = three_nodes(settings);
    make_sessions(&nodes[0], WATCHED);
    let count = fill(&nodes[0], WATCHED, choose(250, 10), BYTES);
    let (began, mut peaks) = (Instant::now(), vec![peak_mib(&nodes[2])]);
    let ((), watch) = watch(nodes[0].tcp(), 0..WATCHED, count, || {
        let dead = id(&nodes[2]);
        drop(nodes.pop());
        until_accepted(&nodes[0], &["node", "remove", &dead]);
        nodes.push(begin(free_address(), &seeds, &cluster_settings(settings), SECRET).until_ready());
        until_settled(&nodes);
    });
    let took = began.elapsed();
    peaks.push(peak_mib(&nodes.remove(0)));
    drain(&nodes[1], WATCHED, count + watch.count);
    peaks.extend(nodes.iter().map(peak_mib));
    let what = format!("{:.1} GB of backlog on each of three nodes", count as f64 * BYTES as f64 / 1e9);
    let figure =
        format!("{took:.0?}, with {} more messages; longest wait {:.2?}; none lost", watch.count, watch.longest);
    vec![
        Row::new(format!("{what}: replacing a node"), figure),
        Row::new(format!("{what}: peak memory of the four nodes, with a budget of 512 MiB"), format!("{peaks:?} MiB")),
    ]
}

fn cluster_settings(node: &str) -> String {
    format!("{node}{DEFAULT_RANGES}")
}

pub(crate) fn three_nodes(settings: &str) -> ([SocketAddr; 3], Vec<Broker>) {
    let seeds = [(); 3].map(|()| free_address());
    let nodes = seeds.map(|bind| begin(bind, &seeds, &cluster_settings(settings), SECRET));
    let nodes = Vec::from(nodes.map(Broker::until_ready));
    until_settled(&nodes);
    (seeds, nodes)
}

/// Waits until every node has all replicas, and the last one has taken over the ranges that it should lead.
fn until_settled(nodes: &[Broker]) {
    nodes.iter().for_each(|node| until_accepted(&nodes[0], &["node", "can-stop", &id(node)]));
    let last = nodes.last().expect("there are nodes");
    let led = || last.metric("bifro_ranges_led");
    until("the leaders stay", || {
        let before = led();
        std::thread::sleep(Duration::from_secs(3));
        before > 0.0 && led() == before
    });
}

fn until_accepted(by: &Broker, arguments: &[&str]) {
    let mut command = Command::new(binaries().join("bifroctl"));
    command.args(arguments).args(["--admin", &by.address("admin").to_string()]);
    until(&arguments.join(" "), || command.output().expect("bifroctl runs").status.success());
}

fn until(what: &str, mut is_done: impl FnMut() -> bool) {
    let began = Instant::now();
    while !is_done() {
        assert!(began.elapsed() < 20 * PATIENCE, "{what}: it takes too long");
        std::thread::sleep(Duration::from_millis(500));
    }
}

fn fill(broker: &Broker, sessions: u32, each: u32, bytes: usize) -> u64 {
    let topics = (0..each).flat_map(|_| 0..sessions).map(|n| format!("away/{n}"));
    send_all(broker.tcp(), topics, bytes, (QoS::AtLeastOnce, false))
}

/// Connects all sessions, and receives the messages with the numbers below `count`. Returns the longest time from a
/// CONNECT to its first message.
fn drain(broker: &Broker, sessions: u32, count: u64) -> Duration {
    let mut swarm = Swarm::new(broker.tcp());
    let (mut connected_at, mut longest) = (Vec::new(), Duration::ZERO);
    let (mut has_come, mut missing, mut last_at) = (vec![false; count as usize], count, Instant::now());
    while missing > 0 {
        for n in (connected_at.len() as u32..sessions).take(500) {
            assert_eq!(swarm.connect(&away(n)), connected_at.len());
            connected_at.push(Some(Instant::now()));
        }
        swarm.turn(Duration::from_millis(5), |key, sender, incoming| match incoming {
            Incoming::Packet(Packet::ConnAck(_)) => {}
            Incoming::Packet(Packet::Publish(publish)) => {
                let number = u64::from_be_bytes(*publish.payload.first_chunk().expect("a number"));
                missing -= u64::from(!std::mem::replace(&mut has_come[number as usize], true));
                last_at = Instant::now();
                longest = longest.max(connected_at[key].take().map_or(Duration::ZERO, |at| last_at - at));
                sender.ack(AckKind::PubAck, publish.packet_id.expect("QoS 1"));
            }
            other => panic!("unexpected {other:?}"),
        });
        assert!(last_at.elapsed() < PATIENCE, "{missing} of {count} messages are lost");
    }
    longest
}

/// What a publisher has seen.
#[derive(Default)]
pub(crate) struct Watch {
    count: u64,
    /// The longest time until one message for each session was acknowledged.
    pub(crate) longest: Duration,
}

/// Publishes to these sessions ten times a second while `event` runs. The numbers of the messages begin at `first`.
pub(crate) fn watch<T>(address: SocketAddr, sessions: Range<u32>, first: u64, event: impl FnOnce() -> T) -> (T, Watch) {
    let (mut client, is_over) = (Client::connect(address, Version::V5, "watch"), AtomicBool::new(false));
    let publish = || {
        let mut watch = Watch::default();
        while !is_over.load(Ordering::Relaxed) {
            let began = Instant::now();
            for n in sessions.clone() {
                client.publish(&format!("away/{n}"), &(first + watch.count).to_be_bytes(), QoS::AtLeastOnce, false);
                watch.count += 1;
            }
            for answer in sessions.clone().map(|_| client.recv_within(PATIENCE).flatten().expect("an answer")) {
                assert!(matches!(answer.packet(), Packet::PubAck(ack) if !ack.reason.is_error()), "{answer:?}");
            }
            watch.longest = watch.longest.max(began.elapsed());
            std::thread::sleep(Duration::from_millis(100));
        }
        watch
    };
    std::thread::scope(|scope| {
        let publisher = scope.spawn(publish);
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(event));
        is_over.store(true, Ordering::Relaxed);
        (outcome.expect("the event ends"), publisher.join().expect("no publish fails"))
    })
}

/// The bytes in the broker's calls of `write`, and those of the cached pages that the calls have changed.
fn written(broker: &Broker) -> [u64; 2] {
    ["wchar", "write_bytes"].map(|name| io_counter(broker, name))
}

/// Removes the files from the kernel's page cache.
fn forget_pages(dir: &Path) {
    for path in std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()) {
        if path.is_dir() {
            forget_pages(&path);
        } else if let Ok(file) = std::fs::File::open(path) {
            // SAFETY: the descriptor is the file's, which is open until after the call.
            assert_eq!(unsafe { libc::posix_fadvise(file.as_raw_fd(), 0, 0, libc::POSIX_FADV_DONTNEED) }, 0);
        }
    }
}

fn busiest_storage_thread(broker: &Broker) -> String {
    let threads = cpu_of_threads(broker.pid());
    let named = |prefixes: &'static [&str]| {
        threads.iter().filter(move |(name, _)| prefixes.iter().any(|prefix| name.starts_with(prefix)))
    };
    let shard = named(&["shard"]).map(|(_, cpu)| *cpu).sum::<Duration>() / named(&["shard"]).count() as u32;
    let (name, cpu) = named(&["kv-", "wal-", "fjall"]).max_by_key(|(_, cpu)| *cpu).expect("there are some");
    format!("`{name}`, {:.2} times the CPU time of an average shard", cpu.div_duration_f64(shard))
}

pub(crate) fn peak_mib(broker: &Broker) -> u64 {
    broker.peak_resident_bytes() >> 20
}
