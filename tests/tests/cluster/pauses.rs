//! A machine stands still for a few seconds, as in a live migration.

use super::faults::{CLOCK, all_alive, shim, shimmed};
use super::replication::{payload, replicated_with, resume, until_replicated};
use super::roles::Workloads;
use super::wills::{await_topics, with_will};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_core::timing::ROUTE_LEASE_OVER;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::api::Api;
use bifro_tests::client::{Client, ConnectOptions};
use bifro_tests::cluster::{cluster_of, wait_for};
use bifro_tests::{Broker, until};
use serde_json::json;
use std::fs;
use std::path::PathBuf;
use std::time::Instant;

/// Sets the monotonic clock and the boot clock back by the nanoseconds in `CLOCK_OFFSET_FILE`.
const STOPPED_CLOCK: &str = r#"
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdlib.h>
#include <sys/mman.h>
#include <time.h>
static const char *text = "0";
__attribute__((constructor)) static void map(void) {
    text = mmap(0, 32, PROT_READ, MAP_SHARED, open(getenv("CLOCK_OFFSET_FILE"), O_RDONLY), 0);
}
int clock_gettime(clockid_t id, struct timespec *time) {
    static int (*real)(clockid_t, struct timespec *);
    if (!real) real = dlsym(RTLD_NEXT, "clock_gettime");
    if (id != CLOCK_MONOTONIC && id != CLOCK_BOOTTIME) return real(id, time);
    long missed, shown;
    do {
        missed = atol(text);
        real(id, time);
    } while (missed != atol(text));
    shown = time->tv_sec * 1000000000 + time->tv_nsec - missed;
    *time = (struct timespec){shown / 1000000000, shown % 1000000000};
    return 0;
}
"#;

/// Three nodes, and the file that sets the clock of the last one.
fn with_clock(name: &str, source: &str) -> (Vec<Broker>, PathBuf) {
    let library = shim(name, source);
    let files = ["0", "1", "2"].map(|node| library.with_file_name(node));
    files.iter().for_each(|file| fs::write(file, "0").expect("a file"));
    let nodes = shimmed(&library, &files.each_ref().map(|file| format!("CLOCK_OFFSET_FILE={}", file.display())));
    all_alive(&nodes);
    (nodes, files[2].clone())
}

/// Stops a node, and waits until all its threads stand still.
fn stop(node: &Broker) {
    node.signal(libc::SIGSTOP);
    until("it stands still", || {
        let mut threads = fs::read_dir(format!("/proc/{}/task", node.pid())).expect("it runs").flatten();
        threads.all(|thread| fs::read_to_string(thread.path().join("stat")).is_ok_and(|stat| stat.contains(") T ")))
    });
}

fn expect_success(publisher: &mut Client) {
    let received = publisher.recv();
    assert!(matches!(received.packet(), Packet::PubAck(ack) if !ack.reason.is_error()), "{received:?}");
}

#[test]
fn leases_end_in_a_pause_that_only_the_wall_clock_has_counted() {
    let (nodes, clock) = with_clock("stopped-clock", STOPPED_CLOCK);
    let mut publisher = Client::connect(nodes[2].tcp(), Version::V5, "publisher");
    let mut subscribers = [resume(&nodes[0], "kept").0, Client::connect(nodes[0].tcp(), Version::V5, "clean")];
    assert!(!publisher.publish_acked("news", b"with all leases").is_error());
    stop(&nodes[2]);
    let stopped_at = Instant::now();
    wait_for(&nodes[0], &["alive", "alive", "dead"]);
    subscribers.iter_mut().for_each(|client| assert_eq!(client.subscribe("news", QoS::AtLeastOnce), 1));
    publisher.publish("news", b"after SUBACK", QoS::AtLeastOnce, false);
    fs::write(clock, stopped_at.elapsed().as_nanos().to_string()).expect("a file");
    nodes[2].signal(libc::SIGCONT);
    expect_success(&mut publisher);
    subscribers.iter_mut().for_each(|client| assert_eq!(payload(client), "after SUBACK"));
}

#[test]
fn a_step_of_the_wall_clock_costs_no_client() {
    let (nodes, clock) = with_clock("stepped-clock", CLOCK);
    let client = |id| Client::connect(nodes[2].tcp(), Version::V5, id);
    let (mut publisher, mut subscribers) = (client("publisher"), [resume(&nodes[2], "kept").0, client("clean")]);
    subscribers.iter_mut().for_each(|client| _ = client.subscribe("news", QoS::AtLeastOnce));
    for offset_s in ["5", "-600", "600"] {
        fs::write(&clock, offset_s).expect("a file");
        client("newcomer").disconnect();
        publisher.publish("news", offset_s.as_bytes(), QoS::AtLeastOnce, true);
        expect_success(&mut publisher);
        subscribers.iter_mut().for_each(|client| assert_eq!(payload(client), offset_s));
    }
    assert!(nodes[2].metric("bifro_pauses_total") >= 2.0);
}

/// No test waits for its end.
const LONG_GRACE: &str = "connection_grace_s = 600\n";

fn subscribed(node: &Broker, options: &ConnectOptions, filter: &str) -> Client {
    let (mut client, _) = Client::connect_with(node.tcp(), options);
    assert_eq!(client.subscribe(filter, QoS::AtLeastOnce), 1);
    client
}

fn clean(id: &str) -> ConnectOptions {
    ConnectOptions::new(Version::V5, id)
}

/// Pauses one of so many nodes again and again, each time until `other` and all `leaders` have gone on without it.
fn keeps_its_clients(paused: &Broker, other: &Broker, leaders: &[Broker], nodes: usize) {
    // A copy of the routes counts as complete only after a lease. Until then, a pause costs every clean subscriber.
    for node in leaders.iter().chain([paused, other]) {
        node.wait_for_metric("bifro_nodes_unheard", |unheard| unheard == 0.0);
    }
    std::thread::sleep(ROUTE_LEASE_OVER);
    let (mut office, mut publisher) =
        (subscribed(other, &clean("office"), "gone/#"), Client::connect(other.tcp(), Version::V5, "publisher"));
    let persistent = |n| ConnectOptions { clean: false, ..with_will(n) };
    let mut sessions = Vec::from_iter((0..8).map(|n| subscribed(paused, &persistent(n), "news")));
    sessions.extend((8..16).map(|n| subscribed(paused, &ConnectOptions { will: None, ..persistent(n) }, "news")));
    let mut idle = Vec::from_iter((16..24).map(|n| subscribed(paused, &with_will(n), "calm")));
    let mut passed_over =
        [subscribed(paused, &persistent(24), "$share/g/jobs"), subscribed(paused, &with_will(25), "$share/g/jobs")];
    let mut member = subscribed(other, &clean("member"), "$share/g/jobs");
    // All connect before the first pause. A CONNECT right after one may have waited through it, and is refused.
    let rounds = ["first", "second", "third"].map(|round| {
        let filters = [format!("+/{round}"), format!("$share/alone/missed/{round}")];
        (round, filters.map(|filter| subscribed(paused, &clean(&filter), &filter)))
    });
    for (round, mut missing) in rounds {
        stop(paused);
        for node in leaders.iter().chain([other]) {
            wait_for(node, &[vec!["alive"; nodes - 1], vec!["dead"]].concat());
        }
        ["news", &format!("missed/{round}")]
            .into_iter()
            .for_each(|topic| assert!(!publisher.publish_acked(topic, round.as_bytes()).is_error()));
        for _ in 0..8 {
            assert_eq!(publisher.publish_acked("jobs", round.as_bytes()), Reason::SUCCESS);
            assert_eq!(payload(&mut member), round);
        }
        idle[0].publish("state", round.as_bytes(), QoS::AtLeastOnce, true);
        paused.signal(libc::SIGCONT);
        expect_success(&mut idle[0]);
        missing.iter_mut().for_each(|client| client.expect_disconnect(Reason::SERVER_BUSY));
        sessions.iter_mut().for_each(|client| assert_eq!(payload(client), round));
        assert_eq!(publisher.publish_acked("calm", round.as_bytes()), Reason::SUCCESS);
        idle.iter_mut().for_each(|client| assert_eq!(payload(client), round));
    }
    passed_over.iter_mut().chain([&mut office]).for_each(Client::expect_silence);
}

#[test]
fn pauses_cost_a_node_only_the_clean_sessions_that_have_missed_a_message() {
    let nodes = cluster_of(3, 2, LONG_GRACE);
    until_replicated(&nodes);
    keeps_its_clients(&nodes[0], &nodes[1], &nodes[1..], 3);
}

#[test]
fn pauses_cost_a_front_end_no_more() {
    let cluster = Workloads::start();
    keeps_its_clients(&cluster.front_ends[0], &cluster.front_ends[1], &cluster.stores, 6);
}

#[test]
fn a_new_connection_or_a_restart_ends_the_grace() {
    let mut nodes = replicated_with(3, LONG_GRACE);
    let mut office = subscribed(&nodes[1], &clean("office"), "gone/#");
    let _clients = Vec::from_iter((0..16).map(|n| Client::connect_with(nodes[0].tcp(), &with_will(n))));
    let killed = nodes.remove(0).crash();
    wait_for(&nodes[0], &["alive", "alive", "dead"]);
    let _moved = Vec::from_iter((0..8).map(|n| Client::connect_with(nodes[1].tcp(), &with_will(n))));
    await_topics(&mut office, 8);
    office.expect_silence();
    let _restarted = killed.restart();
    await_topics(&mut office, 8);
}

#[test]
fn a_client_that_is_banned_during_a_pause_gets_no_queued_message() {
    let nodes = replicated_with(3, LONG_GRACE);
    let (mut banned, _) = resume(&nodes[2], "banned");
    banned.subscribe("news", QoS::AtLeastOnce);
    stop(&nodes[2]);
    wait_for(&nodes[0], &["alive", "alive", "dead"]);
    Api::of(&nodes[0]).ok("POST /bans", &json!({ "kind": "client_id", "value": "banned" }));
    assert!(!Client::connect(nodes[0].tcp(), Version::V5, "publisher").publish_acked("news", b"secret").is_error());
    nodes[2].signal(libc::SIGCONT);
    let received = banned.recv();
    assert!(matches!(received.packet(), Packet::Disconnect(_)), "{received:?}");
}

#[test]
fn qos_0_that_is_sent_during_a_pause_arrives_and_so_does_a_disconnect() {
    let nodes = replicated_with(3, LONG_GRACE);
    let mut office = subscribed(&nodes[0], &clean("office"), "#");
    let (mut sensor, _) = Client::connect_with(nodes[2].tcp(), &with_will(0));
    stop(&nodes[2]);
    wait_for(&nodes[0], &["alive", "alive", "dead"]);
    sensor.publish("heat", b"21", QoS::AtMostOnce, false);
    sensor.publish("state", b"sleeping", QoS::AtMostOnce, true);
    sensor.send_bytes(&[0xe0, 0]);
    nodes[2].signal(libc::SIGCONT);
    assert_eq!([payload(&mut office), payload(&mut office)], ["21", "sleeping"]);
    office.expect_silence();
}

#[test]
fn a_node_that_starts_during_the_pause_of_another_keeps_the_grace() {
    let mut nodes = replicated_with(3, LONG_GRACE);
    let mut office = resume(&nodes[0], "office").0;
    office.subscribe("gone/#", QoS::AtLeastOnce);
    office.disconnect();
    let _clients = Vec::from_iter((0..32).map(|n| Client::connect_with(nodes[2].tcp(), &with_will(n))));
    stop(&nodes[2]);
    // Both restart, so that no leader has seen the third node.
    let killed = [nodes.remove(0), nodes.remove(0)].map(Broker::crash);
    let restarted = std::thread::scope(|scope| {
        killed.map(|node| scope.spawn(|| node.restart())).map(|node| node.join().expect("it starts"))
    });
    let mut office = resume(&restarted[0], "office").0;
    std::thread::sleep(2 * bifro_core::timing::REATTACH_WITHIN);
    office.expect_silence();
}
