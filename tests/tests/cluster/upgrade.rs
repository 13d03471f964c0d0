//! A rolling upgrade from the previous release and a rollback, while clients publish and receive with QoS 1 and 2 on
//! all nodes. Nodes of older releases are refused, but their data opens.

use super::replication::resume;
use super::storm::{Addresses, Clients, addresses_of, moved, under};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::{Packet, PacketId, Publish, PublishProperties};
use bifro_tests::client::{AckKind, Client};
use bifro_tests::cluster::free_address;
use bifro_tests::history::{Checker, Event, Guarantee, Mark, Order, Promise};
use bifro_tests::process::{Crashed, binaries};
use bifro_tests::release::{Release, begin, released, three, until_served};
use bifro_tests::seccomp::{self, Action, IO_URING};
use bifro_tests::{Broker, PATIENCE};
use std::collections::{BTreeMap, HashSet};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::sleep;
use std::time::{Duration, Instant};

/// How long a client waits for an answer before it tries another node.
const SHORT: Duration = Duration::from_secs(3);
/// Sessions that nobody is connected to.
const AWAY: usize = 8;

/// A client that publishes or receives with QoS 2 wherever a node takes it, and keeps its session.
struct Roamer<'a> {
    id: &'a str,
    addresses: &'a Addresses,
    at: usize,
    was_there: bool,
}

impl Roamer<'_> {
    /// Connects to the next node that takes the client, which must have its session.
    fn enter(&mut self) -> Client {
        loop {
            self.at += 1;
            let address = {
                let addresses = self.addresses.lock().expect("nobody panics with it");
                addresses[self.at % addresses.len()]
            };
            if let Ok(stream) = TcpStream::connect_timeout(&address, SHORT) {
                let mut client = Client::over(Box::new(stream), Version::V5);
                client.send_bytes(&super::replication::kept(self.id).encode());
                let answer = client.recv_within(SHORT).flatten();
                if let Some(Packet::ConnAck(ack)) = answer.as_ref().map(|answer| answer.packet())
                    && !ack.reason.is_error()
                {
                    assert!(ack.session_present || !self.was_there, "the session of {} is gone", self.id);
                    self.was_there = true;
                    return client;
                }
            }
            sleep(Duration::from_millis(20));
        }
    }

    /// Publishes numbers, each until its exchange is over. Returns how many, and the longest that one took.
    fn publish(mut self, is_over: &AtomicBool) -> (u32, Duration) {
        let (mut client, mut sent, mut worst) = (self.enter(), 0, Duration::ZERO);
        while !is_over.load(Ordering::Relaxed) {
            let packet_id = PacketId::new(u16::try_from(sent % 60_000).expect("less than that") + 1).expect("not zero");
            let (begun, payload) = (Instant::now(), Mark { stream: 0, seq: sent }.payload(Mark::BYTES));
            let (mut dup, mut is_released) = (false, false);
            loop {
                if is_released {
                    client.ack(AckKind::PubRel, packet_id);
                } else {
                    let (properties, payload) = (PublishProperties::default(), &*payload);
                    let (qos, topic, packet_id) = (QoS::ExactlyOnce, "once", Some(packet_id));
                    let publish = Publish { dup, qos, retain: false, topic, packet_id, properties, payload };
                    client.send(&Packet::Publish(publish));
                }
                let answer = client.recv_within(SHORT).flatten();
                match answer.as_ref().map(|answer| answer.packet()) {
                    Some(Packet::PubRec(ack)) => {
                        assert!(!ack.reason.is_error(), "{sent} is refused: {answer:?}");
                        is_released = true;
                    }
                    Some(Packet::PubComp(_)) => break,
                    _ => (client, dup) = (self.enter(), true),
                }
            }
            worst = worst.max(begun.elapsed());
            sent += 1;
        }
        (sent, worst)
    }

    /// Lists the messages that an application gets (method B of QoS 2), until it has all that were sent and nothing
    /// more comes.
    fn receive(mut self, sent: &OnceLock<u32>) -> Vec<Mark> {
        let (mut client, mut heard) = (self.enter(), Vec::new());
        let (mut held, mut quiet_since) = (HashSet::new(), Instant::now());
        loop {
            match client.recv_within(Duration::from_millis(100)) {
                Some(Some(received)) => match received.packet() {
                    Packet::Publish(publish) => {
                        quiet_since = Instant::now();
                        let packet_id = publish.packet_id.expect("QoS 2 has one");
                        if held.insert(packet_id) {
                            heard.push(Mark::parse(publish.payload).expect("payloads arrive whole"));
                        }
                        client.ack(AckKind::PubRec, packet_id);
                    }
                    Packet::PubRel(ack) => {
                        held.remove(&ack.packet_id);
                        client.ack(AckKind::PubComp, ack.packet_id);
                    }
                    Packet::Disconnect(_) => {}
                    other => panic!("not expected: {other:?}"),
                },
                Some(None) => client = self.enter(),
                None => {}
            }
            if let Some(&sent) = sent.get() {
                let patience = if heard.len() < sent as usize { 20 } else { 1 };
                if quiet_since.elapsed() > Duration::from_secs(patience) {
                    return heard;
                }
            }
        }
    }
}

/// Creates state that must survive the upgrade: sessions with queued messages, and retained messages.
fn leave_things(node: &Broker) {
    let mut publisher = Client::connect(node.tcp(), Version::V5, "leaves-things");
    for n in 0..AWAY {
        let (mut client, _) = resume(node, &format!("away-{n}"));
        client.subscribe(&format!("away/{n}"), QoS::AtLeastOnce);
        client.disconnect();
        assert!(!publisher.publish_acked(&format!("away/{n}"), b"before").is_error());
        let id = publisher.publish(&format!("kept/{n}"), format!("{n}").as_bytes(), QoS::AtLeastOnce, true);
        let answer = publisher.recv();
        assert!(matches!(answer.packet(), Packet::PubAck(ack) if Some(ack.packet_id) == id && !ack.reason.is_error()));
    }
}

fn find_things(nodes: &[Broker]) {
    let mut publisher = Client::connect(nodes[0].tcp(), Version::V5, "finds-things");
    for n in 0..AWAY {
        assert!(!publisher.publish_acked(&format!("away/{n}"), b"after").is_error());
        let (mut client, present) = resume(&nodes[n % 3], &format!("away-{n}"));
        assert!(present, "session {n}");
        assert_eq!(super::replication::payload(&mut client), "before", "session {n}");
        // QoS 1 is stored again if it meets a change of leader.
        let next = (0..3).map(|_| super::replication::payload(&mut client)).find(|next| next != "before");
        assert_eq!(next.as_deref(), Some("after"), "session {n}");
    }
    for node in nodes {
        let mut client = Client::connect(node.tcp(), Version::V5, "looks-for-what-is-kept");
        client.subscribe("kept/#", QoS::AtMostOnce);
        let mut found: Vec<String> = (0..AWAY).map(|_| super::replication::payload(&mut client)).collect();
        found.sort_unstable();
        assert_eq!(found, (0..AWAY).map(|n| n.to_string()).collect::<Vec<_>>());
    }
}

/// Replaces each node's program in turn.
fn replace_all(nodes: &mut Vec<Broker>, addresses: &Addresses, program: &Path) {
    for at in 0..nodes.len() {
        let start = Instant::now();
        let stopped = nodes.remove(at).stop();
        nodes.insert(at, stopped.restart_as(program));
        moved(addresses, nodes, at);
        until_served(nodes);
        eprintln!("node {at} runs {} after {:?}", program.display(), start.elapsed());
        sleep(Duration::from_secs(1));
    }
}

/// When the publisher with QoS 2 is to end, and how much it has sent then. Everybody ends if the test fails.
#[derive(Default)]
struct Course {
    is_over: AtomicBool,
    sent: OnceLock<u32>,
}

struct Alarm<'a>(&'a Course);

impl Drop for Alarm<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.is_over.store(true, Ordering::Relaxed);
            let _ = self.0.sent.set(0);
        }
    }
}

#[test]
fn nodes_are_upgraded_one_by_one_and_taken_back_and_nothing_is_lost() {
    let Some(before) = &released() else { return };
    let this = binaries().join("bifro-uring");
    let mut nodes = three(before);
    leave_things(&nodes[0]);
    resume(&nodes[0], "receives-once").0.subscribe("once", QoS::ExactlyOnce);
    let (addresses, course) = (addresses_of(&nodes), Course::default());
    let roamer = |id, was_there| Roamer { id, addresses: &addresses, at: 0, was_there };
    std::thread::scope(|scope| {
        let _alarm = Alarm(&course);
        let received = scope.spawn(|| roamer("receives-once", true).receive(&course.sent));
        let published = scope.spawn(|| roamer("publishes-once", false).publish(&course.is_over));
        under(&addresses, 1, Clients::AtHome, |_| {
            replace_all(&mut nodes, &addresses, &this);
            nodes.iter().for_each(|node| _ = node.wait_for_metric("bifro_links_older", |older| older == 0.0));
            find_things(&nodes);
            leave_things(&nodes[1]);
            replace_all(&mut nodes, &addresses, before);
            find_things(&nodes);
        });
        course.is_over.store(true, Ordering::Relaxed);
        let (count, worst) = published.join().expect("it ends");
        course.sent.set(count).expect("only here");
        let heard = received.join().expect("it ends");
        eprintln!("{count} messages of QoS 2; the longest took {worst:?}");
        let mut checker = Checker::new([Promise::new(0, 0, Guarantee::ExactlyOnce, Order::Gapless)]);
        for mark in (0..count).map(|seq| Mark { stream: 0, seq }) {
            checker.record(Event::Published { mark });
            checker.record(Event::Acknowledged { mark });
        }
        heard.into_iter().for_each(|mark| checker.record(Event::received(0, mark)));
        checker.assert_kept();
    });
}

/// The contents of the files below `path`, except the lock.
fn files_in(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    match std::fs::read_dir(path) {
        Ok(entries) => entries.flatten().flat_map(|entry| files_in(&entry.path())).collect(),
        Err(_) if path.ends_with("LOCK") => BTreeMap::new(),
        Err(_) => [(path.to_owned(), std::fs::read(path).expect("a file"))].into(),
    }
}

/// The releases that cannot share a cluster with this one.
fn older_releases() -> impl Iterator<Item = PathBuf> {
    [Release::V0_4, Release::V0_3, Release::V0_2, Release::V0_1].into_iter().filter_map(Release::broker)
}

#[test]
fn a_node_does_not_join_nodes_before_0_5_and_changes_nothing() {
    for old in [Release::V0_4, Release::V0_3].into_iter().filter_map(Release::broker) {
        let mut nodes = three(&old);
        leave_things(&nodes[0]);
        let stopped = nodes.remove(2).stop();
        let copy = stopped.copy();
        let before = files_in(&copy.dir.join("data"));
        let mut early = copy.begin_again();
        assert!(!early.wait(PATIENCE).success());
        early.wait_for_log("the remedy", |line| line.contains("Upgrade all nodes to 0.5 first"));
        let after = files_in(&early.dir.join("data"));
        let changed = before.keys().chain(after.keys()).filter(|path| before.get(*path) != after.get(*path));
        assert_eq!(Vec::from_iter(changed), [""; 0].map(Path::new));

        let newcomer = begin(&binaries().join("bifro-uring"), free_address(), nodes[0].address("cluster"));
        newcomer.wait_for_log("the reason", |line| line.contains("0.6 accepts only 0.5"));
        nodes.push(stopped.restart_as(&old));
        until_served(&nodes);
        find_things(&nodes);
    }
}

#[test]
fn old_nodes_that_start_later_are_refused_and_do_not_wait_for_this_one() {
    for old in older_releases() {
        let mut stopped = Vec::from_iter(three(&old).into_iter().map(Broker::crash));
        let early = stopped.remove(2).restart();
        let begun = Vec::from_iter(stopped.into_iter().map(|node| node.begin_as(&old)));
        let nodes = Vec::from_iter(begun.into_iter().map(Broker::until_ready));
        early.wait_for_log("the refusal", |line| line.contains("docs/compatibility.md"));
        let mut publisher = Client::connect(nodes[0].tcp(), Version::V5, "goes-on");
        assert!(!publisher.publish_acked("elsewhere", b"").is_error());
        assert_eq!(early.metric("bifro_cluster_members_present"), 1.0);
    }
}

#[test]
fn a_stopped_cluster_of_any_release_starts_with_all_its_data() {
    for old in older_releases().chain(released()) {
        let nodes = three(&old);
        leave_things(&nodes[0]);
        let stopped = Vec::from_iter(nodes.into_iter().map(Broker::stop));
        find_things(&served(stopped.into_iter().map(Crashed::begin_again).collect()));
    }
}

#[test]
fn a_cluster_that_has_not_finished_its_last_upgrade_is_upgraded_node_by_node() {
    let Some((old, previous)) = Release::V0_4.broker().zip(released()) else { return };
    let stopped = Vec::from_iter(three(&old).into_iter().map(Broker::stop));
    let mut nodes = served(stopped.into_iter().map(|node| node.begin_as(&previous)).collect());
    leave_things(&nodes[0]);
    for _ in 0..nodes.len() {
        assert_eq!(nodes[0].metric("bifro_data_format"), 2.0);
        let node = nodes.remove(0).stop().restart();
        assert_eq!(node.metric("bifro_data_format"), 3.0);
        nodes.push(node);
        until_served(&nodes);
        // Nodes of both releases lead the ranges that store these.
        let mut lamp = Client::connect(nodes[2].tcp(), Version::V5, "lamp");
        lamp.subscribe("lamp/+", QoS::AtLeastOnce);
        let mut sender = Client::connect(nodes[2].tcp(), Version::V5, "sender");
        (0..AWAY).for_each(|n| assert!(!sender.publish_acked(&format!("$delayed/1/lamp/{n}"), b"on").is_error()));
        lamp.recv_publishes(AWAY);
    }
    find_things(&nodes);
}

fn served(begun: Vec<Broker>) -> Vec<Broker> {
    let nodes = Vec::from_iter(begun.into_iter().map(Broker::until_ready));
    until_served(&nodes);
    nodes
}

/// A skipped test counts as passed, so only its notice tells the two apart.
#[test]
fn a_skipped_upgrade_is_announced_although_output_is_captured() {
    const UPGRADE: &str = "cluster::upgrade::nodes_are_upgraded_one_by_one_and_taken_back_and_nothing_is_lost";
    let mut command = Command::new(std::env::current_exe().expect("a test knows its own path"));
    seccomp::refuse(&mut command, &IO_URING, Action::Errno(libc::EPERM));
    let run = command.args(["--exact", UPGRADE]).env_remove("RUST_TEST_NOCAPTURE").output().expect("the test runs");
    assert!(run.status.success(), "{run:?}");
    assert_eq!(
        String::from_utf8_lossy(&run.stderr),
        format!("SKIPPED {UPGRADE}: the earlier release needs io_uring\n")
    );
}
