//! Subscribers of a node that the others have taken for dead.

use super::nodes::Cluster;
use super::*;
use bifro_core::pause::Pause;

const MOMENT: Duration = Duration::from_millis(10);

impl Node {
    fn pause(&mut self, length: Duration) {
        self.now = self.now + length;
        let pause = Pause { ended_at: self.now, at_least: length, at_most: length, is_hidden: false };
        self.brokers.iter_mut().for_each(|broker| broker.handle_pause(pause));
        self.settle();
    }
}

fn subscriber(cluster: &mut Cluster, node: usize, shard: usize, id: &str) -> Who {
    let who = cluster.client(node, shard, id);
    cluster.subscribed(node, who, "t");
    who
}

#[test]
fn those_who_may_have_missed_a_message_are_disconnected_on_every_shard_and_nobody_else() {
    let mut cluster = Cluster::new(2);
    let publisher = subscriber(&mut cluster, 0, 0, "p");
    let (idle, casual) = (cluster.client(1, 0, "idle"), cluster.client(1, 0, "casual"));
    cluster.nodes[1].subscribe(casual, "t", QoS::AtMostOnce);
    let bypassed = [0, 1].map(|shard| subscriber(&mut cluster, 1, shard, &format!("s{shard}")));
    cluster.kill(1);
    cluster.publish(0, publisher, "t", "missed", Some(1));
    cluster.advance(MOMENT);
    cluster.revive(1);
    for who in bypassed {
        let heard = cluster.nodes[1].hear(who);
        assert!(heard.len() == 1 && heard[0].starts_with("DISCONNECT 0x89"), "{heard:?}");
    }
    let again = subscriber(&mut cluster, 1, 0, "s0");
    cluster.kill(1);
    cluster.revive(1);
    assert!([idle, casual, again].into_iter().all(|who| cluster.nodes[1].is_open(who)));
    assert!(cluster.nodes[0].is_open(publisher));
}

#[test]
fn subscribers_stay_if_only_qos_0_was_routed_without_them() {
    let mut cluster = Cluster::new(2);
    let (publisher, who) = (cluster.client(0, 0, "p"), subscriber(&mut cluster, 1, 0, "s"));
    cluster.publish(0, publisher, "t", "before", Some(1));
    cluster.kill(1);
    cluster.publish(0, publisher, "t", "meanwhile", None);
    cluster.revive(1);
    assert_eq!(cluster.nodes[1].hear(who), ["PUBLISH q1 #1 t=before"]);
}

#[test]
fn a_message_that_was_on_its_way_when_the_node_was_declared_dead_is_a_gap() {
    let mut cluster = Cluster::new(2);
    let (publisher, who) = (cluster.client(0, 0, "p"), subscriber(&mut cluster, 1, 0, "s"));
    cluster.nodes[0].publish(publisher, "t", b"missed", Some(1));
    cluster.nodes[0].settle();
    cluster.lives[1] = false;
    cluster.tell_nodes();
    cluster.kill(1);
    cluster.revive(1);
    assert_eq!(cluster.nodes[0].hear(publisher), ["PUBACK 1 0x00 SUCCESS"]);
    assert!(!cluster.nodes[1].is_open(who));
}

#[test]
fn a_peer_that_does_not_return_is_a_gap_only_after_a_freeze() {
    for was_frozen in [false, true] {
        let mut cluster = Cluster::new(2);
        let who = subscriber(&mut cluster, 0, 0, "s");
        if was_frozen {
            cluster.nodes[0].pause(Duration::from_secs(2));
        }
        cluster.kill(1);
        (0..110).for_each(|_| cluster.advance(10 * MOMENT));
        assert_eq!(cluster.nodes[0].is_open(who), !was_frozen);
    }
}

#[test]
fn a_connect_that_has_no_answer_when_a_freeze_ends_closes_its_connection() {
    let mut cluster = Cluster::new(2);
    cluster.client(1, 0, "wanted");
    let connected = cluster.client(1, 1, "connected");
    let node = &mut cluster.nodes[1];
    let (silent, waiting) = (node.accept(1, Version::V5), node.accept(1, Version::V5));
    // The shard that has the client id does not answer.
    node.deaf = Some(0);
    node.send(waiting, &connect(Version::V5, "wanted", &[], 0));
    node.settle();
    assert!(node.hear(waiting).is_empty());
    node.pause(Duration::from_secs(2));
    assert_eq!([connected, silent, waiting].map(|who| node.is_open(who)), [true, true, false]);
    assert_eq!(node.metrics(1).connections_stale.read(), 1);
}
