//! Draining a node while the cluster keeps serving, and removing a dead node.

use super::kills::Curtain;
use super::replication::{payload, replicated, resume, sum, until_replicated};
use super::storm::until_traffic;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_core::timing::{PLACEMENT_INTERVAL, VOTERS_KEPT_FOR};
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::client::{Client, ConnectOptions};
use bifro_tests::cluster::{LONG_QUEUES, SECRET, begin, cluster_with_ids, free_address, id, page, ranges, wait_for};
use bifro_tests::{Broker, PATIENCE, until};
use std::collections::HashSet;
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// What `bifroctl` says, and whether it has done what it was told.
pub(crate) fn bifroctl(arguments: &[&str]) -> (bool, String) {
    let tool = bifro_tests::process::binaries().join("bifroctl");
    let output = Command::new(tool).args(arguments).output().expect("the tool runs");
    let told = [output.stdout, output.stderr].concat();
    (output.status.success(), String::from_utf8_lossy(&told).into_owned())
}

/// `bifroctl node` by way of another node.
pub(crate) fn node(by: &Broker, wish: &str, of: &str) -> (bool, String) {
    bifroctl(&["node", wish, of, "--admin", &by.address("admin").to_string()])
}

/// What the first of the nodes says of a node.
pub(crate) fn told_of(by: &Broker, id: &str, field: &str) -> String {
    let page = page(by);
    let nodes = page["nodes"].as_array().expect("a list");
    nodes.iter().find(|node| node["id"] == *id).map_or_else(String::new, |node| node[field].to_string())
}

/// Publishes until it is told to stop, on whichever node takes it. Returns what was acknowledged.
fn publish_until(stop: &AtomicBool, name: &str, nodes: &[SocketAddr]) -> Vec<String> {
    let (mut acknowledged, mut at, mut client) = (Vec::new(), 0, None);
    for n in 0_u64.. {
        let message = format!("{name}.{n}");
        loop {
            if stop.load(Ordering::Relaxed) && acknowledged.len() >= 30 {
                return acknowledged;
            }
            let client = client.get_or_insert_with(|| connect(nodes, &mut at, name));
            client.publish("q/load", message.as_bytes(), QoS::AtLeastOnce, false);
            let answer = client.recv_within(PATIENCE).flatten();
            match answer.as_ref().map(|answer| answer.packet()) {
                Some(Packet::PubAck(ack)) if !ack.reason.is_error() => break acknowledged.push(message),
                Some(Packet::PubAck(_)) => {}
                _ => *client = connect(nodes, &mut at, name),
            }
        }
    }
    acknowledged
}

fn connect(nodes: &[SocketAddr], at: &mut usize, name: &str) -> Client {
    loop {
        let options = ConnectOptions::new(Version::V5, name);
        if let Ok(stream) = TcpStream::connect(nodes[*at]) {
            let mut client = Client::over(Box::new(stream), Version::V5);
            client.send_bytes(&options.encode());
            let answer = client.recv_within(PATIENCE).flatten();
            if matches!(answer.as_ref().map(|answer| answer.packet()), Some(Packet::ConnAck(ack)) if !ack.reason.is_error())
            {
                return client;
            }
        }
        *at = (*at + 1) % nodes.len();
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn a_node_is_drained_under_load_and_stopped_and_nothing_acknowledged_is_lost() {
    let mut nodes = cluster_with_ids(&[1, 2, 3, 4], LONG_QUEUES);
    until_replicated(&nodes);
    let (mut sleeper, _) = resume(&nodes[0], "sleeper");
    sleeper.subscribe("q/#", QoS::AtLeastOnce);
    sleeper.disconnect();
    let (going, addresses) = (id(&nodes[1]), nodes.iter().map(Broker::tcp).collect::<Vec<_>>());
    let held = nodes[1].metric("bifro_ranges_held");
    assert!(held > 0.0);
    let mut guest = Client::connect(nodes[1].tcp(), Version::V5, "guest");
    let stop = AtomicBool::new(false);
    let acknowledged = std::thread::scope(|scope| {
        let curtain = Curtain(&stop);
        let publishers: Vec<_> = (0..4)
            .map(|n| {
                let (stop, mut addresses) = (&stop, addresses.clone());
                addresses.rotate_left(n);
                scope.spawn(move || publish_until(stop, &format!("p{n}"), &addresses))
            })
            .collect();
        until_traffic(&nodes);
        let start = Instant::now();
        let (done, told) = node(&nodes[0], "drain", &going);
        eprintln!("drained in {:?}: {told}", start.elapsed());
        assert!(done && told.ends_with("is drained: it can be stopped, or removed\n"), "{told}");
        guest.expect_disconnect(Reason::USE_ANOTHER_SERVER);
        let gone = nodes.remove(1);
        assert_eq!((gone.metric("bifro_ranges_held"), gone.metric("bifro_ranges_led")), (0.0, 0.0));
        assert_eq!(bifro_tests::http::get(gone.address("admin"), "/readyz").status, 503);
        let mut late = Client::open(gone.tcp(), Version::V5);
        assert_eq!(late.login(&ConnectOptions::new(Version::V5, "late")).err(), Some(Reason::USE_ANOTHER_SERVER));
        drop(late);
        let stopped = gone.stop();
        until_traffic(&nodes);
        drop(curtain);
        drop(stopped);
        publishers.into_iter().flat_map(|publisher| publisher.join().expect("it publishes")).collect::<HashSet<_>>()
    });
    assert!(acknowledged.len() > 100, "{}", acknowledged.len());
    let (mut sleeper, present) = resume(&nodes[1], "sleeper");
    assert!(present);
    let mut missing = acknowledged;
    while !missing.is_empty() {
        missing.remove(&payload(&mut sleeper));
    }
}

#[test]
fn draining_outlives_a_restart_and_can_be_called_off() {
    let mut nodes = replicated(3);
    let last = nodes.pop().expect("three");
    let going = id(&last);
    let admin = last.address("admin").to_string();
    let (done, told) = bifroctl(&["node", "drain", "--no-wait", "--admin", &admin]);
    assert!(done && told.contains("no more than 2 of each range"), "{told}");
    last.wait_for_metric("bifro_ranges_held", |held| held == 0.0);
    let back = last.crash().restart();
    assert_eq!(told_of(&back, &going, "draining"), "true");
    wait_for(&nodes[0], &["alive", "alive", "alive"]);
    assert_eq!((told_of(&nodes[0], &going, "draining"), back.metric("bifro_ranges_held")), ("true".to_owned(), 0.0));
    let (_, table) = bifroctl(&["node", "list", "--admin", &nodes[0].address("admin").to_string()]);
    assert!(table.contains(" draining "), "{table}");
    assert!(node(&nodes[1], "undrain", &going).0);
    nodes.push(back);
    until("it has its replicas again", || sum(&nodes, "bifro_ranges_held") == 24.0);
    until_replicated(&nodes);
    Client::connect(nodes[2].tcp(), Version::V5, "welcome").disconnect();
}

#[test]
fn a_drained_node_that_is_removed_ends() {
    let mut nodes = replicated(3);
    let mut last = nodes.pop().expect("three");
    let going = id(&last);
    let (done, told) = node(&nodes[0], "remove", &going);
    assert!(!done && told.contains("is alive: `bifroctl node drain"), "{told}");
    assert!(node(&nodes[0], "drain", &going).0);
    let (done, told) = node(&nodes[0], "remove", &going);
    assert!(done, "{told}");
    assert!(last.wait(PATIENCE).success());
    for node in &nodes {
        wait_for(node, &["alive", "alive", "removed"]);
    }
    let (done, told) = node(&nodes[0], "remove", &id(&nodes[0]));
    assert!(!done && told.contains("ask another one"), "{told}");
}

/// It does not wait for the eviction.
#[test]
fn the_replicas_of_a_removed_node_are_made_again_and_it_may_come_back_as_a_newcomer() {
    let mut nodes = cluster_with_ids(&[1, 2, 3, 4], "eviction_grace_s = 3600\n");
    until_replicated(&nodes);
    let (mut client, _) = resume(&nodes[0], "kept");
    client.subscribe("kept", QoS::AtLeastOnce);
    client.disconnect();
    let last = nodes.remove(1);
    let gone = id(&last);
    assert!(last.metric("bifro_ranges_held") > 0.0);
    let crashed = last.crash();
    for node in &nodes {
        wait_for(node, &["alive", "alive", "alive", "dead"]);
    }
    assert!(!node(&nodes[0], "remove", "somebody").0);
    assert!(!node(&nodes[0], "remove", "n1").0);
    // Ranges that it led have other leaders a moment after it is known to be dead.
    nodes[0].wait_for_metric("bifro_ranges_unled", |unled| unled == 0.0);
    let (done, told) = node(&nodes[0], "remove", &gone);
    assert!(done, "{told}");
    for node in &nodes {
        wait_for(node, &["alive", "alive", "alive", "removed"]);
        node.wait_for_metric("bifro_cluster_addresses_lost", |lost| lost == 0.0);
    }
    until_replicated(&nodes);
    until("its replicas are made again", || sum(&nodes, "bifro_ranges_held") == 24.0);
    let mut publisher = Client::connect(nodes[0].tcp(), Version::V5, "p");
    assert_eq!(publisher.publish_acked("kept", b"without it"), Reason::SUCCESS);
    nodes.push(crashed.restart());
    for node in &nodes {
        wait_for(node, &["alive", "alive", "alive", "alive"]);
    }
    until_replicated(&nodes);
    until("surplus replicas are gone", || sum(&nodes, "bifro_ranges_held") == 24.0);
    let (mut client, present) = resume(&nodes[3], "kept");
    assert!(present);
    assert_eq!(payload(&mut client), "without it");
}

#[test]
fn a_node_whose_replicas_are_the_last_but_one_is_not_removed() {
    let mut nodes = replicated(3);
    let gone: Vec<String> = nodes[1..].iter().map(id).collect();
    nodes.drain(1..).for_each(|node| drop(node.crash()));
    wait_for(&nodes[0], &["alive", "dead", "dead"]);
    nodes[0].wait_for_metric("bifro_ranges_unled", |unled| unled == bifro_tests::cluster::ranges());
    let (done, told) = node(&nodes[0], "remove", &gone[0]);
    assert!(!done && told.contains("inbox:0, inbox:1") && told.contains("no live majority"), "{told}");
    assert!(told.contains(&format!("`bifroctl node remove {} --lost`", gone[0])), "{told}");
    assert_eq!(told_of(&nodes[0], &gone[0], "status"), "\"dead\"");
}

#[test]
fn of_nodes_that_are_all_drained_at_once_one_goes_on_serving() {
    let nodes = replicated(3);
    let drain = |node: &Broker| {
        let admin = node.address("admin").to_string();
        std::thread::spawn(move || bifroctl(&["node", "drain", "--no-wait", "--admin", &admin]))
    };
    let commands: Vec<_> = nodes.iter().map(drain).collect();
    let told: Vec<_> = commands.into_iter().map(|command| command.join().expect("it ends")).collect();
    for (node, (_, text)) in nodes.iter().zip(&told) {
        assert!(text.contains(&format!("this is for the node that has answered: {}", id(node))), "{text}");
    }
    let kept = told.iter().position(|(is_done, text)| !is_done && text.contains("is the last node for"));
    let kept = &nodes[kept.unwrap_or_else(|| panic!("none was refused: {told:?}"))];
    assert!(node(kept, "undrain", &id(kept)).1.contains("was not draining"));
    Client::connect(kept.tcp(), Version::V5, "served").subscribe("topic", QoS::AtLeastOnce);
}

#[test]
fn a_drain_right_after_a_kill_leaves_every_range_its_majority() {
    let mut nodes = replicated(3);
    let (going, admin) = (id(&nodes[1]), nodes[0].address("admin").to_string());
    drop(nodes.pop().expect("three").crash());
    assert!(bifroctl(&["node", "drain", &going, "--no-wait", "--admin", &admin]).0);
    wait_for(&nodes[0], &["alive", "alive", "dead"]);
    std::thread::sleep(VOTERS_KEPT_FOR + 2 * PLACEMENT_INTERVAL);
    nodes[0].wait_for_metric("bifro_ranges_unled", |unled| unled == 0.0);
    for n in 0..50 {
        resume(&nodes[0], &format!("session {n}")).0.disconnect();
    }
}

#[test]
fn a_node_is_drained_only_when_others_have_its_retained_messages() {
    const MESSAGES: u32 = 2_000;
    let seed = free_address();
    let store = begin(seed, &[seed], "[roles]\nretain = false\n", SECRET).until_ready();
    let keeper = || begin(free_address(), &[seed], "[roles]\ninbox = false\n", SECRET).until_ready();
    let old = keeper();
    let mut publisher = Client::connect(old.tcp(), Version::V5, "publisher");
    for batch in 0..MESSAGES / 20 {
        (0..20).for_each(|n| _ = publisher.publish(&format!("{batch}/{n}"), &[0; 16 << 10], QoS::AtLeastOnce, true));
        (0..20).for_each(|_| assert!(matches!(publisher.recv().packet(), Packet::PubAck(_))));
    }
    publisher.disconnect();
    let going = id(&old);
    let (done, told) = node(&old, "drain", &going);
    assert!(!done && told.contains("is the last node for retained messages"), "{told}");
    let new = keeper();
    [&store, &old].into_iter().for_each(|node| _ = wait_for(node, &["alive"; 3]));
    let (done, told) = node(&store, "drain", &going);
    assert!(done, "{told}");
    assert_eq!(new.metric("bifro_retained_messages"), f64::from(MESSAGES));
}

#[test]
fn a_mistyped_id_is_not_removed_as_lost_unless_that_is_forced() {
    let nodes = replicated(3);
    let remove = ["node", "remove", "n12345", "--lost", "--admin", &nodes[0].address("admin").to_string()];
    let (is_done, told) = bifroctl(&remove);
    assert!(!is_done && told.contains("there is no node n12345") && told.contains("--force"), "{told}");
    assert!(!page(&nodes[0]).to_string().contains("n12345\""));
    let (is_done, told) = bifroctl(&[&remove[..], &["--force"]].concat());
    assert!(is_done, "{told}");
}

#[test]
fn the_node_that_takes_the_place_of_a_lost_one_names_it() {
    let (seeds, lost_at) = ([free_address(), free_address()], free_address());
    let start = |address| begin(address, &seeds[..1], "", SECRET).until_ready();
    let (kept, lost) = (seeds.map(start), start(lost_at));
    wait_for(&kept[0], &["alive"; 3]);
    lost.wait_for_metric("bifro_ranges_held", |held| held >= ranges());
    until_replicated(&[&kept[0], &kept[1], &lost]);
    let gone = id(&lost);
    assert!(lost.terminate().success());
    wait_for(&kept[0], &["alive", "alive", "left"]);
    // It takes no replicas, so the ranges keep the lost voter.
    let new = begin(free_address(), &seeds[..1], "[roles]\ninbox = false\n", SECRET).until_ready();
    let (_, told) = bifroctl(&["cluster", "--admin", &new.address("admin").to_string()]);
    assert!(told.contains(&format!("`bifroctl node remove {gone} --lost`")), "{told}");
    assert!(bifroctl(&["node", "remove", &gone, "--lost", "--admin", &new.address("admin").to_string()]).0);
}
