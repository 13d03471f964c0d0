//! Zones and the number of replicas.

use super::departures::bifroctl;
use super::ranges::list;
use bifro_tests::cluster::{SECRET, begin, free_address, id, wait_for};
use bifro_tests::{Broker, PATIENCE};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const GRACE_S: u64 = 2;

/// Node `i` is in zone `i % 3`, if they have zones.
fn start(count: usize, has_zones: bool) -> Vec<Broker> {
    let addresses: Vec<_> = (0..count).map(|_| free_address()).collect();
    let node = |i: usize| {
        let extra = format!("eviction_grace_s = {GRACE_S}\n{}zone = \"z{}\"", if has_zones { "" } else { "#" }, i % 3);
        begin(addresses[i], &addresses[..1], &extra, SECRET).until_ready()
    };
    (0..count).map(node).collect()
}

fn ask(by: &Broker, arguments: &[&str]) -> (bool, String) {
    bifroctl(&[arguments, &["--admin", &by.address("admin").to_string()]].concat())
}

/// The voters of each range.
fn voters(by: &Broker) -> Vec<BTreeSet<String>> {
    let of = |range: &serde_json::Value| serde_json::from_value(range["voters"].clone()).expect("names");
    list(by, &["--kind", "inbox"]).iter().map(of).collect()
}

/// Waits until no replica moves any more, and `bifroctl cluster` says this.
fn until_told(nodes: &[Broker], expected: &str) {
    let deadline = Instant::now() + 6 * PATIENCE;
    let mut calm = 0;
    while calm < 4 {
        let told = ask(&nodes[0], &["cluster"]).1;
        assert!(Instant::now() < deadline, "not {expected:?}: {told}");
        let is_still = nodes.iter().all(|node| node.metric("bifro_ranges_moving") == 0.0);
        calm = if is_still && told.contains(expected) { calm + 1 } else { 0 };
        std::thread::sleep(Duration::from_millis(500));
    }
}

fn reconfigure(node: &Broker, old: &str, new: &str) {
    let path = node.dir.join("node.toml");
    let config = std::fs::read_to_string(&path).expect("its configuration");
    assert!(config.contains(old), "{config}");
    std::fs::write(&path, config.replace(old, new)).expect("it can be written");
    let told = node.reload();
    assert!(told.contains("reload done") && !told.contains("restart"), "{told}");
}

#[test]
fn zones_are_added_to_a_running_cluster_and_the_loss_of_one_moves_nothing() {
    let mut nodes = start(6, false);
    until_told(&nodes, "survives any one node\n");
    nodes.iter().for_each(|node| reconfigure(node, "#zone", "zone"));
    until_told(&nodes, "survives any one node, and any one zone");
    let ids: Vec<String> = nodes.iter().map(id).collect();
    let before = voters(&nodes[0]);
    for voters in &before {
        assert!((0..3).all(|zone| voters.contains(&ids[zone]) != voters.contains(&ids[zone + 3])), "{voters:?}");
    }
    let (is_safe, told) = ask(&nodes[0], &["node", "can-stop", &ids[2], &ids[5]]);
    assert!(is_safe, "{told}");
    assert!(!ask(&nodes[0], &["node", "can-stop", "n1"]).0, "there is no such node");

    let lost = [nodes.remove(5).crash(), nodes.remove(2).crash()];
    wait_for(&nodes[0], &["alive", "alive", "alive", "alive", "evicted", "evicted"]);
    until_told(&nodes, "does not survive another failure: without node");
    assert_eq!(voters(&nodes[0]), before);
    let (is_safe, told) = ask(&nodes[0], &["node", "can-stop", &ids[1], &ids[4]]);
    assert!(!is_safe && told.contains("8 ranges would have no majority"), "{told}");

    // Nodes that restart during the outage never meet the lost ones.
    for at in 0..nodes.len() {
        let restarted = nodes.remove(at).stop().restart();
        nodes.insert(at, restarted);
    }
    std::thread::sleep(Duration::from_secs(3 * GRACE_S));
    until_told(&nodes, "does not survive another failure: without node");
    assert_eq!(voters(&nodes[0]), before);

    nodes.extend(lost.map(|node| node.restart()));
    until_told(&nodes, "survives any one node, and any one zone");
    assert_eq!(voters(&nodes[0]), before);
}

#[test]
fn five_replicas_are_chosen_and_given_up_in_a_running_cluster() {
    let nodes = start(5, true);
    for (old, new, count, nodes_lost) in
        [("[store]\n", "[store]\nreplicas = 5\n", 5, "two nodes"), ("replicas = 5\n", "", 3, "one node")]
    {
        nodes.iter().for_each(|node| reconfigure(node, old, new));
        until_told(&nodes, &format!("survives any {nodes_lost}, and any one zone"));
        assert!(voters(&nodes[0]).iter().all(|voters| voters.len() == count), "{:?}", voters(&nodes[0]));
    }
}
