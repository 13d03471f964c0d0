//! Publishers and receivers that are behind: on one shard, on two, on two nodes, with and without a stored session.

use super::nodes::Cluster;
use super::*;
use bifro_transport::links::LinkVersion;

/// A subscriber is behind with the third message that waits for it, while one is in flight to it.
fn narrow() -> TenantSettings {
    TenantSettings { inbox_messages_max: 4, send_maximum: 1, ..TenantSettings::default() }
}

/// How many publishes of a client have been acknowledged since it was last asked.
fn acknowledged(node: &mut Node, who: Who) -> usize {
    let heard = node.hear(who);
    assert!(heard.iter().all(|line| line.starts_with("PUBACK")), "{heard:?}");
    heard.len()
}

/// The client acknowledges what it has received. Returns how many publishes of its own were acknowledged, and how many
/// messages there were.
fn acknowledge(node: &mut Node, who: Who) -> (usize, usize) {
    let heard = node.hear(who);
    let ids = heard.iter().filter(|line| line.starts_with("PUBLISH"));
    let ids: Vec<u16> = ids.filter_map(|line| line.split(['#', ' ']).nth(3)?.parse().ok()).collect();
    ids.iter().for_each(|id| node.puback(who, *id));
    (heard.len() - ids.len(), ids.len())
}

/// A publisher on the first shard, and a subscriber on the last one.
fn pair(shards: u16, persistent: bool) -> (Node, Who, Who) {
    pair_of(narrow(), shards, persistent)
}

fn pair_of(tenant: TenantSettings, shards: u16, persistent: bool) -> (Node, Who, Who) {
    let mut node = Node::new(Setup { shards, tenant, ..Setup::default() });
    let (publisher, last) = (node.client(0, "p"), usize::from(shards) - 1);
    let subscriber = if persistent { node.persistent(last, "s") } else { node.client(last, "s") };
    node.subscribed(subscriber, "t", QoS::AtLeastOnce);
    (node, publisher, subscriber)
}

fn publish(node: &mut Node, publisher: Who, ids: std::ops::RangeInclusive<u16>) -> usize {
    ids.for_each(|id| node.publish(publisher, "t", b"x", Some(id)));
    node.settle();
    acknowledged(node, publisher)
}

#[track_caller]
fn assert_idle(node: &Node) {
    assert!(node.brokers.iter().all(|broker| broker.hub.clients.slow.is_idle() && broker.is_idle()));
}

#[test]
fn a_publisher_waits_while_its_subscriber_is_behind_and_goes_on_with_it() {
    for (shards, persistent) in [(1, false), (2, false), (1, true), (2, true)] {
        let (mut node, publisher, subscriber) = pair(shards, persistent);
        let at_once = if persistent { 2 } else { 3 };
        assert_eq!(publish(&mut node, publisher, 1..=4), at_once, "{shards} shards, {persistent}");
        let mut received = 0;
        while received < 4 {
            let (_, messages) = acknowledge(&mut node, subscriber);
            assert!(messages > 0, "{received} of 4, {shards} shards, {persistent}");
            received += messages;
            node.settle();
        }
        assert_eq!(acknowledged(&mut node, publisher), 4 - at_once);
        assert_idle(&node);
    }
}

#[test]
fn nobody_waits_for_a_subscriber_that_leaves_or_takes_nothing() {
    for (shards, persistent) in [(1, false), (2, false), (1, true), (2, true)] {
        let (mut node, publisher, subscriber) = pair(shards, persistent);
        let at_once = publish(&mut node, publisher, 1..=4);
        node.end(subscriber);
        node.settle();
        assert_eq!(acknowledged(&mut node, publisher), 4 - at_once);
        assert_idle(&node);
        let (mut node, publisher, _) = pair(shards, persistent);
        let at_once = publish(&mut node, publisher, 1..=4);
        node.advance(Duration::from_millis(2_900));
        assert_eq!(acknowledged(&mut node, publisher), 0);
        node.advance(Duration::from_millis(200));
        assert_eq!(acknowledged(&mut node, publisher), 4 - at_once);
        assert_eq!(publish(&mut node, publisher, 5..=20), 16, "it does not count until it has caught up");
    }
}

#[test]
fn a_publisher_that_waits_may_leave() {
    for shards in 1..=2 {
        let (mut node, publisher, subscriber) = pair(shards, false);
        publish(&mut node, publisher, 1..=4);
        node.end(publisher);
        node.settle();
        assert!(!node.is_open(publisher));
        while acknowledge(&mut node, subscriber).1 > 0 {
            node.settle();
        }
        assert_idle(&node);
    }
}

#[test]
fn the_deadline_of_publishes_does_not_run_while_they_wait_for_a_subscriber_that_gets_on() {
    let tenant = TenantSettings { inbox_messages_max: 100, ..narrow() };
    let (mut node, publisher, subscriber) = pair_of(tenant, 2, false);
    let mut answered = publish(&mut node, publisher, 1..=64);
    assert_eq!(answered, 51);
    for _ in 0..13 {
        node.advance(Duration::from_secs(2));
        assert_eq!(acknowledge(&mut node, subscriber).1, 1);
        node.settle();
        answered += acknowledged(&mut node, publisher);
    }
    assert_eq!(answered, 64);
}

/// Clients of 3.x are read no further while too many of their publishes are unanswered.
#[test]
fn clients_that_publish_to_themselves_or_to_each_other_are_heard_when_they_acknowledge() {
    let tenant = TenantSettings { inbox_messages_max: 1_000, ..TenantSettings::default() };
    for (shards, topics) in [(1, ["a", "b"]), (1, ["b", "a"]), (2, ["b", "a"])] {
        let mut node = Node::new(Setup { shards, tenant: tenant.clone(), ..Setup::default() });
        let last = usize::from(shards) - 1;
        let clients = [(0, "a"), (last, "b")].map(|(at, id)| {
            let who = node.client_with(at, Version::V311, id, &[], 0);
            node.subscribed(who, id, QoS::AtLeastOnce);
            who
        });
        for (who, topic) in clients.into_iter().zip(topics) {
            (1..=900).for_each(|id| node.publish(who, topic, b"x", Some(id)));
        }
        let mut totals = [(0, 0); 2];
        for _ in 0..30 {
            node.settle();
            for (who, (published, received)) in clients.into_iter().zip(&mut totals) {
                let (answered, messages) = acknowledge(&mut node, who);
                (*published, *received) = (*published + answered, *received + messages);
            }
        }
        assert_eq!(totals, [(900, 900); 2], "without any time passing");
        assert_idle(&node);
    }
}

#[test]
fn one_slow_subscriber_among_many_holds_up_nobody() {
    let mut node = Node::new(Setup { tenant: narrow(), ..Setup::default() });
    let publisher = node.client(0, "p");
    let subscribers: Vec<_> = (0..40).map(|n| node.client(0, &format!("s{n}"))).collect();
    for &who in &subscribers {
        node.subscribed(who, "t", QoS::AtLeastOnce);
    }
    for id in 1..=30 {
        assert_eq!(publish(&mut node, publisher, id..=id), 1);
        for &who in &subscribers[1..] {
            assert_eq!(acknowledge(&mut node, who).1, 1);
        }
    }
    assert!(!node.is_open(subscribers[0]), "it is disconnected when its queue is full");
}

#[test]
fn a_publisher_waits_for_a_subscriber_of_another_node() {
    for &version in LinkVersion::SPOKEN {
        let mut cluster = Cluster::with(version, 2, &narrow());
        let (publisher, subscriber) = (cluster.client(0, 0, "p"), cluster.client(1, 1, "s"));
        cluster.subscribed(1, subscriber, "t");
        (1..=5).for_each(|id| cluster.nodes[0].publish(publisher, "t", b"x", Some(id)));
        cluster.settle();
        assert_eq!(acknowledged(&mut cluster.nodes[0], publisher), 3);
        while acknowledge(&mut cluster.nodes[1], subscriber).1 > 0 {
            cluster.settle();
        }
        cluster.settle();
        cluster.nodes.iter().for_each(assert_idle);
    }
}

#[test]
fn a_publisher_waits_no_longer_for_a_node_that_is_gone() {
    let mut cluster = Cluster::with(LinkVersion::NEWEST, 2, &narrow());
    let (publisher, subscriber) = (cluster.client(0, 0, "p"), cluster.client(1, 1, "s"));
    cluster.subscribed(1, subscriber, "t");
    (1..=4).for_each(|id| cluster.nodes[0].publish(publisher, "t", b"x", Some(id)));
    cluster.settle();
    assert_eq!(acknowledged(&mut cluster.nodes[0], publisher), 3);
    cluster.kill(1);
    cluster.settle();
    assert_eq!(acknowledged(&mut cluster.nodes[0], publisher), 1);
    assert_idle(&cluster.nodes[0]);
}

/// Publishes each message after the PUBACK of the last one, on a clock that `advance` moves in steps of 100 ms. Returns
/// the time that the publisher has waited.
fn waited<N>(
    nodes: &mut N,
    topics: impl Iterator<Item = String>,
    (publisher, home): (Who, impl Fn(&mut N) -> &mut Node),
    advance: impl Fn(&mut N, Duration),
) -> Duration {
    let (mut total, step) = (Duration::ZERO, Duration::from_millis(100));
    for topic in topics {
        home(nodes).publish(publisher, &topic, b"x", Some(1));
        advance(nodes, Duration::ZERO);
        while acknowledged(home(nodes), publisher) == 0 {
            advance(nodes, step);
            total += step;
            assert!(total < Duration::from_secs(60));
        }
    }
    total
}

#[test]
fn subscribers_that_fall_silent_together_cost_one_wait() {
    for (shards, count, topics) in [(1, 12, 1), (4, 12, 1), (2, 100, 1), (4, 12, 12)] {
        let mut node = Node::new(Setup { shards, tenant: narrow(), ..Setup::default() });
        let publisher = node.client(0, "p");
        for n in 0..count {
            let (shard, id) = (n % usize::from(shards), format!("s{n}"));
            let who = if n % 3 == 0 { node.persistent(shard, &id) } else { node.client(shard, &id) };
            node.subscribed(who, &format!("t{}", n % topics), QoS::AtLeastOnce);
        }
        node.advance(Duration::from_secs(60));
        let topics = (0..200).map(|n| format!("t{}", n % topics));
        let waited = waited(&mut node, topics, (publisher, |node| node), Node::advance);
        assert_eq!(waited, Duration::from_secs(3), "{count} subscribers on {shards} shards");
    }
}

/// The subscribers exceed their windows at different times, and the last one has no queue yet during the wait.
#[test]
fn silent_subscribers_of_several_nodes_cost_one_wait() {
    let mut cluster = Cluster::with(LinkVersion::NEWEST, 3, &narrow());
    let publisher = cluster.client(0, 0, "p");
    for (n, (node, shard)) in [(0, 0), (1, 0), (1, 1), (2, 0), (2, 2)].into_iter().enumerate() {
        let who = cluster.client(node, shard, &format!("s{n}"));
        cluster.subscribed(node, who, &format!("t{n}"));
    }
    let topics = (0..5).chain((0..50).map(|n| n / 10)).map(|n| format!("t{n}"));
    let waited = waited(&mut cluster, topics, (publisher, |cluster| &mut cluster.nodes[0]), Cluster::advance);
    assert_eq!(waited, Duration::from_secs(3));
}

#[test]
fn a_subscriber_that_had_nothing_to_acknowledge_is_not_silent() {
    for persistent in [false, true] {
        let (mut node, publisher, subscriber) = pair(2, persistent);
        assert_eq!(publish(&mut node, publisher, 1..=1), 1);
        acknowledge(&mut node, subscriber);
        node.advance(Duration::from_secs(60));
        assert!(publish(&mut node, publisher, 1..=4) < 4, "persistent: {persistent}");
    }
}

#[test]
fn a_subscriber_that_returns_to_a_long_queue_is_not_silent() {
    let tenant = TenantSettings { inbox_messages_max: 20, ..narrow() };
    let (mut node, publisher, subscriber) = pair_of(tenant, 2, true);
    node.end(subscriber);
    node.settle();
    assert_eq!(publish(&mut node, publisher, 1..=12), 12);
    node.advance(Duration::from_secs(60));
    node.persistent(1, "s");
    assert_eq!(publish(&mut node, publisher, 1..=1), 0);
}

#[test]
fn a_publisher_that_is_taken_over_waits_for_no_subscriber() {
    for shards in [1, 2] {
        let (mut node, publisher, _) = pair_of(TenantSettings { receive_maximum: 2, ..narrow() }, shards, false);
        node.end(publisher);
        let publisher = node.client_with(0, Version::V311, "old", &[], 0);
        assert!(publish(&mut node, publisher, 1..=20) < 20);
        node.client_with(0, Version::V311, "old", &[], 0);
        assert_eq!(node.metrics(0).publishes_received.read(), 20);
    }
}
