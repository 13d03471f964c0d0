//! The cluster's secret changes node by node.

use super::departures::node;
use super::replication::{resume, until_replicated};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::cluster::{SECRET, cluster, id, until_linked};
use bifro_tests::{Broker, Client, until};

const NEW: &[u8] = b"another secret that is long enough";

fn restart(node: Broker, own: &[u8], accepted: Option<&[u8]>) -> Broker {
    const KEY: &str = "accepted_secret_file = \"accepted.secret\"\n";
    let stopped = node.stop();
    let write = |name: &str, content: &[u8]| std::fs::write(stopped.dir.join(name), content).expect("a file");
    let config = std::fs::read_to_string(stopped.dir.join("node.toml")).expect("a file").replace(KEY, "");
    let table = ["[cluster]\n", accepted.map_or("", |_| KEY)].concat();
    write("node.toml", config.replace("[cluster]\n", &table).as_bytes());
    write("cluster.secret", own);
    write("accepted.secret", accepted.unwrap_or_default());
    stopped.begin_again()
}

#[test]
fn all_nodes_stay_linked_while_the_secret_changes_and_the_old_one_is_refused_afterwards() {
    let mut nodes = cluster(3);
    let mut subscriber = resume(&nodes[0], "away").0;
    subscriber.subscribe("t", QoS::AtLeastOnce);
    subscriber.disconnect();
    for (own, accepted) in [(SECRET, Some(NEW)), (NEW, Some(SECRET)), (NEW, None)] {
        for _ in 0..3 {
            nodes.iter().for_each(|node| _ = node.wait_for_metric("bifro_ranges_moving", |moving| moving == 0.0));
            let restarted = restart(nodes.remove(0), own, accepted).until_ready();
            nodes.push(restarted);
            nodes = until_linked(nodes, 1);
            assert!(!Client::connect(nodes[2].tcp(), Version::V5, "publisher").publish_acked("t", b"x").is_error());
            assert!(nodes.iter().all(|node| node.metric("bifro_cluster_handshakes_refused_total") == 0.0));
        }
    }
    assert_eq!(resume(&nodes[1], "away").0.recv_publishes(9).len(), 9);
    let _outdated = restart(nodes.remove(2), SECRET, Some(NEW));
    nodes[0].wait_for_metric("bifro_cluster_handshakes_refused_total", |refused| refused > 0.0);
}

#[test]
fn no_node_approves_a_stop_while_two_others_refuse_each_other() {
    let mut nodes = cluster(3);
    for (own, accepted) in [(SECRET, NEW), (SECRET, NEW), (NEW, SECRET), (NEW, SECRET)] {
        until_replicated(&nodes);
        let restarted = restart(nodes.remove(0), own, Some(accepted)).until_ready();
        nodes.push(restarted);
        nodes = until_linked(nodes, 1);
    }
    until_replicated(&nodes);
    // The first node has missed the second round, and the last one has its third.
    let (_ahead, between) = (restart(nodes.remove(2), NEW, None), &nodes[1]);
    until("the pair that refuses each other is seen", || {
        let (is_approved, told) = node(between, "can-stop", &id(between));
        !is_approved && told.contains("cannot reach each other")
    });
}

#[test]
fn a_reload_says_that_a_new_secret_needs_a_restart() {
    let node = cluster(1).remove(0);
    assert!(!node.reload().contains("restart"));
    std::fs::write(node.dir.join("cluster.secret"), NEW).expect("a file");
    let told = node.reload();
    assert!(told.contains("only with a restart") && told.contains("cluster.secret_file"), "{told}");
}
