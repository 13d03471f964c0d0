//! A burst must look to every client like its messages one by one.

use super::*;
use crate::clients::burst::BURST_SUBSCRIBERS_MIN;
use crate::session::subscriptions::continue_leaving;

/// Enough subscribers of `t/#` on shard 0 for bursts, of both kinds of packets.
fn crowd(node: &mut Node) -> Vec<Who> {
    let versions = [Version::V5, Version::V311].into_iter().cycle().take(BURST_SUBSCRIBERS_MIN);
    let crowd: Vec<Who> =
        versions.enumerate().map(|(n, version)| node.client_with(0, version, &format!("s{n}"), &[], 0)).collect();
    crowd.iter().for_each(|&who| node.subscribed(who, "t/#", QoS::AtLeastOnce));
    crowd
}

/// A publisher whose topics are in the match cache.
fn publisher(node: &mut Node, shard: usize) -> Who {
    let publisher = node.client(shard, "p");
    ["t/a", "t/b"].into_iter().for_each(|topic| node.publish(publisher, topic, b"", None));
    node.settle();
    (0..node.peers.len()).for_each(|who| drop(node.hear(who)));
    publisher
}

fn line(topic: &str, payload: &str) -> String {
    format!("PUBLISH q0 {topic}={payload}")
}

#[test]
fn messages_of_all_sizes_and_qos_keep_their_order_from_this_shard_and_another() {
    for shard in [0, 1] {
        let mut node = Node::new(Setup { shards: 2, ..Setup::default() });
        let crowd = crowd(&mut node);
        let publisher = publisher(&mut node, shard);
        // Output leaves whole only on a connection that has just carried as much.
        node.publish(publisher, "t/a", &vec![0; 250_000], None);
        node.settle();
        crowd.iter().for_each(|&who| drop(node.hear(who)));
        let (sent_before, mut expected) = (node.metrics(0).publishes_sent.read(), Vec::new());
        for n in 0..400_u16 {
            let (topic, number) = (["t/a", "t/b"][usize::from(n % 2)], format!("{n:020}"));
            let payload = number.repeat(if n % 170 == 169 { 1_000 } else { usize::from(1 + n % 30) });
            let packet_id = (n == 300).then_some(1);
            node.publish(publisher, topic, payload.as_bytes(), packet_id);
            let heard = line(topic, &number);
            expected.push(if packet_id.is_some() { heard.replace("q0", "q1 #1") } else { heard });
        }
        node.turn(shard);
        node.turn(0);
        let is_shared = |peer: &Peer| peer.sending.as_ref().is_some_and(|wire| wire.cuts().len() > 2);
        assert!(shard == 0 || node.peers.iter().any(is_shared), "more is shared than the two large payloads");
        node.settle();
        crowd.iter().for_each(|&who| assert_eq!(node.hear(who), expected));
        assert_eq!(node.metrics(0).publishes_sent.read() - sent_before, 400 * crowd.len() as u64);
    }
}

#[test]
fn what_was_published_before_reaches_who_leaves_and_not_who_comes_in_the_same_turn() {
    let mut node = Node::new(Setup::default());
    // The node reads its clients in this order.
    let publisher = node.client(0, "p");
    let (crowd, newcomer) = (crowd(&mut node), node.client(0, "new"));
    node.publish(publisher, "t/a", b"0", None);
    node.settle();
    crowd.iter().for_each(|&who| drop(node.hear(who)));

    node.publish(publisher, "t/a", b"1", None);
    node.subscribe(newcomer, "t/#", QoS::AtMostOnce);
    node.settle();
    assert_eq!(node.hear(newcomer), ["SUBACK 100 [0]"]);

    node.publish(publisher, "t/a", b"2", None);
    crowd.iter().for_each(|&who| node.unsubscribe(who, "t/#"));
    node.unsubscribe(newcomer, "t/#");
    node.settle();
    let heard = node.hear(crowd[0]);
    assert_eq!(heard[..2], [line("t/a", "1"), line("t/a", "2")]);
    assert!(heard[2].starts_with("UNSUBACK"), "{heard:?}");
}

#[test]
fn all_subscribers_may_leave_in_a_flood() {
    let mut node = Node::new(Setup::default());
    let crowd = crowd(&mut node);
    let publisher = publisher(&mut node, 0);
    for &who in &crowd {
        node.brokers[0].handle_peer_ended(node.peers[who].slot);
    }
    // The message arrives after the sessions have ended, and before their subscriptions are removed.
    node.publish(publisher, "t/a", b"1", None);
    node.pump(publisher);
    // In tests a turn removes few subscriptions. A real one removes all of these.
    let hub = &mut node.brokers[0].hub;
    crowd.iter().for_each(|_| continue_leaving(&mut hub.clients, &mut hub.services));
    node.settle();
    assert!(crowd.iter().all(|&who| !node.is_open(who)));
    assert_eq!(node.brokers[0].hub.clients.fanout().subscriptions(), 0);
}

#[test]
fn options_and_limits_of_single_subscribers_hold_within_a_burst() {
    let mut node = Node::new(Setup::default());
    let crowd = crowd(&mut node);
    let small = node.client_with(0, Version::V5, "small", &[0x27, 0, 0, 0, 100], 0);
    node.subscribed(small, "t/#", QoS::AtMostOnce);
    let publisher = publisher(&mut node, 0);
    let (qos, mut scratch) = (QoS::AtMostOnce, Vec::new());
    let own = SubscribeFilter { filter: "t/#", qos, no_local: true, retain_as_published: false, retain_handling: 0 };
    let filters = SubscribeFilters::encode([own], &mut scratch);
    node.send(publisher, &Packet::Subscribe(Subscribe { packet_id: id(1), properties: Default::default(), filters }));
    node.publish(publisher, "t/a", b"warm", None);
    node.settle();
    (0..node.peers.len()).for_each(|who| drop(node.hear(who)));

    for payload in [&b"1"[..], &[b'x'; 200], b"3"] {
        node.publish(publisher, "t/a", payload, None);
    }
    node.settle();
    assert_eq!(node.hear(crowd[0]).len(), 3);
    assert_eq!(node.hear(small), [line("t/a", "1"), line("t/a", "3")], "Maximum Packet Size");
    assert_eq!(node.hear(publisher), [""; 0], "No Local");
}

#[test]
fn a_subscriber_that_does_not_read_gets_no_more_than_without_bursts() {
    // Its queue takes half of this while it is congested.
    let tenant = TenantSettings { inbox_messages_max: 4, ..TenantSettings::default() };
    let mut node = Node::new(Setup { high_water_bytes: 4_000, tenant, ..Setup::default() });
    let crowd = crowd(&mut node);
    let publisher = publisher(&mut node, 0);
    node.peers[crowd[0]].stalled = true;
    for _ in 0..10 {
        (0..3).for_each(|_| node.publish(publisher, "t/a", &[b'x'; 1_000], None));
        node.settle();
    }
    node.peers[crowd[0]].stalled = false;
    node.settle();
    assert_eq!((node.hear(crowd[0]).len(), node.hear(crowd[1]).len()), (4 + 2, 30));
    assert_eq!(node.metrics(0).dropped_qos0_slow.read(), 24);
}
