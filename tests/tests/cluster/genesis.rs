//! A cluster is founded once, by a majority of its seeds, in whatever order nodes start and stop.

use super::recovery::publish_to_all;
use super::replication::{leave_sessions, payload, resume};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_core::timing::PLACEMENT_INTERVAL;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::client::Client;
use bifro_tests::cluster::{SECRET, begin, cluster, cluster_id, free_address, id, node, page, table, wait_for};
use bifro_tests::process::Crashed;
use bifro_tests::{Broker, until};
use serde_json::json;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

const VOLATILE: &str = "[store]\ndurability = \"volatile\"\n";

fn three() -> [SocketAddr; 3] {
    [free_address(), free_address(), free_address()]
}

/// What a file of the data directory says after this word.
pub(super) fn field(dir: &Path, file: &str, name: &str) -> String {
    let text = std::fs::read_to_string(dir.join("data").join(file)).expect("the file is there");
    let line = text.lines().find_map(|line| line.strip_prefix(&format!("{name} ")).map(str::to_owned));
    line.unwrap_or_else(|| panic!("no {name} in {text}"))
}

fn assert_one_cluster(nodes: &[Broker]) -> String {
    let cluster = cluster_id(&nodes[0]);
    for node in nodes {
        wait_for(node, &vec!["alive"; nodes.len()]);
        assert_eq!(cluster_id(node), cluster);
        for name in ["cluster", "seed", "ranges", "founders"] {
            assert_eq!(field(&node.dir, "CLUSTER", name), field(&nodes[0].dir, "CLUSTER", name));
        }
    }
    cluster
}

#[test]
fn seeds_wait_for_each_other_and_a_later_node_joins() {
    let seeds = three();
    let first = begin(seeds[0], &seeds, "", SECRET);
    first.wait_for_log("whom it waits for", |line| {
        line.contains("waiting for all seeds")
            && line.contains("heard 1 of 3")
            && line.contains(&seeds[1].to_string())
            && line.contains(&seeds[2].to_string())
    });
    assert!(!first.log_lines().iter().any(|line| line.contains("\"ready\"")), "it serves nobody");
    let second = begin(seeds[1], &seeds, "", SECRET);
    let third = node(seeds[2], &seeds, "", SECRET);
    let [first, second] = [first, second].map(Broker::until_ready);
    let stranger = node(free_address(), &seeds, "", SECRET);
    let nodes = [first, second, third, stranger];
    assert_one_cluster(&nodes);
    assert_eq!(field(&nodes[0].dir, "CLUSTER", "founders").split(' ').count(), 3);
    assert!(nodes.iter().all(|node| !node.dir.join("data/GENESIS").exists()));
}

#[test]
fn a_node_that_waits_for_others_ends_in_order_when_it_is_told_to() {
    let seeds = three();
    let waiting = begin(seeds[0], &seeds, "", SECRET);
    waiting.wait_for_log("that it waits", |line| line.contains("waiting for all seeds"));
    assert_eq!(waiting.terminate().code(), Some(0));
    let outside = begin(free_address(), &seeds, "", SECRET);
    outside.wait_for_log("that it waits", |line| line.contains("no known address of a seed belongs to this node"));
    assert_eq!(outside.terminate().code(), Some(0));
}

#[test]
fn three_seeds_that_start_together_are_its_founders_and_killed_and_started_in_another_order_are_the_same_cluster() {
    let seeds = three();
    let nodes: Vec<Broker> = seeds.iter().map(|&bind| begin(bind, &seeds, "", SECRET)).collect();
    let nodes: Vec<Broker> = nodes.into_iter().map(Broker::until_ready).collect();
    let made = assert_one_cluster(&nodes);
    let mut founders: Vec<String> = nodes.iter().map(|node| id(node).replace('n', "")).collect();
    founders.sort_by_key(|founder| founder.parse::<u64>().expect("a number"));
    assert_eq!(field(&nodes[0].dir, "CLUSTER", "founders"), founders.join(" "));
    let crashed: Vec<Crashed> = nodes.into_iter().map(Broker::crash).collect();
    let nodes: Vec<Broker> = crashed.into_iter().rev().map(Crashed::restart).collect();
    assert_eq!(assert_one_cluster(&nodes), made);
}

/// Whoever is the founder: one of three is killed at some moment of the start, and starts again.
#[test]
fn a_seed_killed_while_the_cluster_is_made_causes_no_second_cluster() {
    for (round, delay_ms) in [40, 1_550, 1_650, 1_750, 1_900, 2_200].into_iter().enumerate() {
        let seeds = three();
        let mut nodes: Vec<Broker> = seeds.iter().map(|&bind| begin(bind, &seeds, "", SECRET)).collect();
        let killed = nodes.remove(round % 3);
        std::thread::sleep(Duration::from_millis(delay_ms));
        let crashed = killed.crash();
        nodes.push(crashed.begin_again());
        assert_one_cluster(&Vec::from_iter(nodes.into_iter().map(Broker::until_ready)));
    }
}

/// Has a node of before, without a cluster, be one of these.
fn brought_along(crashed: Crashed, bind: SocketAddr, seeds: &[SocketAddr]) -> Broker {
    let config = crashed.dir.join("node.toml");
    let text = std::fs::read_to_string(&config).expect("its configuration");
    std::fs::write(&config, format!("{text}{}", table(bind, seeds, ""))).expect("written");
    std::fs::write(crashed.dir.join("cluster.secret"), SECRET).expect("written");
    crashed.begin_again()
}

fn alone_with_data(topic: &str) -> Crashed {
    let alone = Broker::start(1, "");
    let mut publisher = Client::connect(alone.tcp(), Version::V5, "p");
    publisher.publish(topic, b"kept", QoS::AtLeastOnce, true);
    assert!(matches!(publisher.recv().packet(), Packet::PubAck(ack) if !ack.reason.is_error()));
    drop(publisher);
    assert!(page(&alone)["cluster"].is_null());
    alone.crash()
}

#[test]
fn a_node_with_data_that_becomes_a_seed_brings_its_data_along() {
    let seeds = three();
    let alone = alone_with_data("state");
    let cluster = field(&alone.dir, "CLUSTER", "cluster");
    let waiting = begin(seeds[0], &seeds, "", SECRET);
    let first = brought_along(alone, seeds[1], &seeds).until_ready();
    let nodes = [first, waiting.until_ready(), node(seeds[2], &seeds, "", SECRET)];
    assert_eq!(assert_one_cluster(&nodes), format!("c{cluster}"));
    for node in &nodes {
        node.wait_for_metric("bifro_retained_messages", |messages| messages == 1.0);
        let mut subscriber = Client::connect(node.tcp(), Version::V5, "s");
        subscriber.subscribe("state", QoS::AtLeastOnce);
        assert!(matches!(subscriber.recv_publish().packet(), Packet::Publish(publish) if publish.payload == b"kept"));
    }
}

/// As after the installation of a package, which starts the service.
#[test]
fn nodes_that_have_run_alone_and_store_nothing_form_a_cluster_with_one_that_has_data() {
    let tried_out = || {
        let alone = Broker::start(1, "");
        let mut client = Client::connect(alone.tcp(), Version::V5, "trial");
        client.subscribe("hello", QoS::AtLeastOnce);
        client.publish("hello", b"world", QoS::AtLeastOnce, false);
        client.recv_publish();
        alone.crash()
    };
    for has_data in [false, true] {
        let (seeds, first) = (three(), if has_data { alone_with_data("state") } else { tried_out() });
        let before = format!("c{}", field(&first.dir, "CLUSTER", "cluster"));
        let alone = [first, tried_out(), tried_out()].into_iter().zip(seeds);
        let nodes: Vec<Broker> = alone.map(|(node, bind)| brought_along(node, bind, &seeds)).collect();
        let nodes: Vec<Broker> = nodes.into_iter().map(Broker::until_ready).collect();
        assert_eq!(assert_one_cluster(&nodes) == before, has_data);
        nodes[2].wait_for_metric("bifro_retained_messages", |messages| messages == f64::from(u8::from(has_data)));
    }
}

#[test]
fn a_node_that_has_run_alone_brings_no_keys_or_users_into_a_cluster() {
    let (member, alone) = (node(free_address(), &[], "", SECRET), Broker::start(1, ""));
    Api::of(&member).ok("POST /users", &json!({ "user": "member", "password": "a password of the cluster" }));
    Api::of(&alone).ok("POST /users", &json!({ "user": "trial", "password": "a password for a trial" }));
    let _with_key = Api::of(&alone).with_new_key("trial", "admin", None);
    let joined = brought_along(alone.stop(), free_address(), &[member.address("cluster")]).until_ready();
    for api in [&joined, &member].map(Api::of) {
        api.until("GET /users", &json!({}), |page| page.to_string().contains("member"));
        assert_eq!(api.column("/users", &json!({}), "/user"), ["member"]);
        assert!(api.list("/keys", &json!({})).is_empty());
    }
    for file in ["admin.jsonl", "accounts.jsonl"] {
        let held = std::fs::read_to_string(joined.dir.join("data/before-joining-1").join(file));
        assert!(held.expect("it is held").contains("trial"), "{file}");
    }
}

#[test]
fn of_two_nodes_with_data_the_one_that_comes_in_is_refused_and_told_what_to_do() {
    let seeds = [free_address(), free_address()];
    let (one, other) = (alone_with_data("one"), alone_with_data("other"));
    let clusters = [&one, &other].map(|node| format!("c{}", field(&node.dir, "CLUSTER", "cluster")));
    let mut first = brought_along(one, seeds[0], &seeds).until_ready();
    let mut second = brought_along(other, seeds[1], &seeds);
    let status = second.wait(Duration::from_secs(20));
    let told = second.log_lines().join("\n");
    assert!(!status.success(), "{told}");
    assert!(clusters.iter().all(|cluster| told.contains(cluster)), "{told}");
    assert!(told.contains(&id(&first)) && told.contains("empty data_dir"), "{told}");
    first.assert_alive();
    wait_for(&first, &["alive"]);
}

#[test]
fn a_seed_that_comes_back_empty_joins_the_cluster_that_has_lived_on() {
    let mut nodes = cluster(3);
    let (seed, made) = (nodes[0].address("cluster"), cluster_id(&nodes[0]));
    drop(nodes.remove(0).crash());
    wait_for(&nodes[0], &["alive", "alive", "dead"]);
    // By now membership tries a dead node's address only every few seconds.
    std::thread::sleep(Duration::from_secs(8));
    assert_eq!(cluster_id(&node(seed, &[seed], "", SECRET)), made);
}

#[test]
fn a_node_of_another_cluster_on_the_address_of_a_dead_one_is_refused_with_one_word() {
    let seeds = [free_address(), free_address()];
    let nodes: Vec<Broker> = seeds.iter().map(|&bind| begin(bind, &seeds, "", SECRET)).collect();
    let mut nodes: Vec<Broker> = nodes.into_iter().map(Broker::until_ready).collect();
    let address = seeds[1];
    drop(nodes.pop().expect("two").crash());
    wait_for(&nodes[0], &["alive", "dead"]);
    // It must found its own cluster before it hears of this one.
    nodes[0].signal(libc::SIGSTOP);
    let stranger = node(address, &[address], "", SECRET);
    nodes[0].signal(libc::SIGCONT);
    let ids = [cluster_id(&nodes[0]), cluster_id(&stranger)];
    assert_ne!(ids[0], ids[1]);
    let is_word = |line: &str| {
        line.contains("a node of another cluster was refused") && ids.iter().all(|cluster| line.contains(cluster))
    };
    for node in [&nodes[0], &stranger] {
        node.wait_for_log("that they are strangers", is_word);
    }
    nodes[0].wait_for_metric("bifro_cluster_handshakes_refused_total", |refused| refused > 2.0);
    for node in [&nodes[0], &stranger] {
        assert_eq!(node.log_lines().iter().filter(|line| is_word(line)).count(), 1, "not again and again");
        assert_eq!(node.metric("bifro_cluster_members_present"), 1.0);
    }
    // It was made with another: a stranger does not keep it from starting again.
    let again = nodes.pop().expect("one").crash().restart();
    assert_eq!(cluster_id(&again), ids[0]);
    again.wait_for_log("who is at the seed's address", |line| {
        line.contains("a node at the address of a seed belongs to another cluster") && line.contains(&ids[1])
    });
}

#[test]
fn a_node_that_keeps_nothing_is_of_the_cluster_that_it_meets() {
    let nodes = cluster(2);
    let guest = node(free_address(), &[nodes[0].address("cluster")], VOLATILE, SECRET);
    wait_for(&guest, &["alive", "alive", "alive"]);
    assert_eq!(cluster_id(&guest), cluster_id(&nodes[0]));
    guest.wait_for_metric("bifro_links", |up| up == 4.0);
    let alone = node(free_address(), &[], VOLATILE, SECRET);
    assert!(page(&alone)["cluster"].is_null());
}

/// It would never answer as a voter, so a range with one other voter would have no majority.
#[test]
fn a_node_that_keeps_nothing_is_given_no_replica_and_finds_sessions_on_the_others() {
    let host = cluster(1).remove(0);
    let guest = node(free_address(), &[host.address("cluster")], VOLATILE, SECRET);
    wait_for(&host, &["alive", "alive"]);
    leave_sessions(&guest, 2);
    publish_to_all(&guest, "p", "kept");
    std::thread::sleep(3 * PLACEMENT_INTERVAL);
    let ranges = bifro_tests::http::get(host.address("admin"), "/api/v1/ranges").body;
    assert!(ranges.contains(&id(&host)) && !ranges.contains(&id(&guest)), "{ranges}");
    assert_eq!(host.metric("bifro_ranges_moving"), 0.0);
    let guest = guest.crash().restart();
    for (broker, session) in [(&guest, "s0"), (&host, "s1")] {
        assert_eq!(payload(&mut resume(broker, session).0), "kept");
    }
}

#[test]
fn a_node_that_keeps_nothing_acknowledges_nothing_while_the_stored_sessions_are_away() {
    let bind = free_address();
    let host = node(bind, &[bind], "", SECRET);
    leave_sessions(&host, 1);
    let host = host.crash();
    let own = free_address();
    let guest = begin(own, &[bind, own], VOLATILE, SECRET);
    guest.wait_for_log("why it waits", |line| line.contains("waiting for a seed to name its cluster"));
    let (host, guest) = (host.restart(), guest.until_ready());
    let mut publisher = Client::connect(guest.tcp(), Version::V5, "p");
    let _host = host.crash();
    wait_for(&guest, &["alive", "dead"]);
    publisher.publish("t", b"for nobody", QoS::AtLeastOnce, false);
    assert!(matches!(publisher.recv().packet(), Packet::PubAck(ack) if ack.reason.is_error()));
    until("it is not ready", || bifro_tests::http::get(guest.address("admin"), "/readyz").status == 503);
}

#[test]
fn a_retained_message_that_is_deleted_without_the_cluster_stays_deleted_when_it_is_back() {
    let retain = |node: &Broker, payload: &[u8]| {
        let mut publisher = Client::connect(node.tcp(), Version::V5, "p");
        publisher.publish("state", payload, QoS::AtLeastOnce, true);
        assert!(matches!(publisher.recv().packet(), Packet::PubAck(ack) if !ack.reason.is_error()));
    };
    let bind = free_address();
    let store = node(bind, &[bind], "", SECRET);
    let front = node(free_address(), &[bind], "[roles]\ninbox = false\n", SECRET);
    wait_for(&store, &["alive", "alive"]);
    retain(&store, b"old");
    front.wait_for_metric("bifro_retained_messages", |messages| messages == 1.0);
    let store = store.stop();
    let whole = remove_cluster_table(&store);
    let alone = store.restart();
    retain(&alone, b"");
    let store = alone.stop();
    std::fs::write(store.dir.join("node.toml"), whole).expect("written");
    let _store = store.restart();
    front.wait_for_metric("bifro_retained_messages", |messages| messages == 0.0);
}

/// Takes `[cluster]` out of a node's file, and returns the file as it was.
pub(super) fn remove_cluster_table(node: &Crashed) -> String {
    let file = node.dir.join("node.toml");
    let whole = std::fs::read_to_string(&file).expect("its configuration");
    let tables: Vec<&str> = whole.split("\n[").filter(|table| !table.starts_with("cluster]")).collect();
    std::fs::write(file, tables.join("\n[")).expect("written");
    whole
}

#[test]
fn nodes_that_all_keep_nothing_need_no_founding_and_have_their_own_sessions() {
    let seeds = three();
    let nodes = [seeds[0], seeds[2]].map(|bind| begin(bind, &seeds, VOLATILE, SECRET)).map(Broker::until_ready);
    wait_for(&nodes[1], &["alive", "alive"]);
    leave_sessions(&nodes[1], 1);
    publish_to_all(&nodes[0], "p", "in memory");
    assert_eq!(payload(&mut resume(&nodes[1], "s0").0), "in memory");
    // Its sessions would miss what the others acknowledge, because those do not follow the leaders of ranges.
    let late = node(seeds[1], &[seeds[1]], "", SECRET);
    for node in &nodes {
        node.wait_for_log("what to do", |line| line.contains("a node that stores sessions was refused"));
        wait_for(node, &["alive", "alive"]);
        assert!(page(node)["cluster"].is_null());
    }
    wait_for(&late, &["alive"]);
}
