//! MQTT 3 clients whose publishes are not accepted: they are closed, one after the other, and never left waiting.

use super::*;
use bifro_core::event::EventKind;

/// Publishers of an old version on one shard, and a subscriber on another.
fn publishers(count: usize) -> (Node, Vec<Who>) {
    let mut node = Node::new(Setup { shards: 2, ..Setup::default() });
    let subscriber = node.client(1, "s");
    node.subscribed(subscriber, "t", QoS::AtLeastOnce);
    let publishers = (0..count).map(|n| node.client_with(0, Version::V311, &format!("p{n}"), &[], 0)).collect();
    (node, publishers)
}

fn open(node: &Node, clients: &[Who]) -> usize {
    clients.iter().filter(|who| node.is_open(**who)).count()
}

/// [MQTT-4.8.0-2]
#[test]
fn a_client_that_cannot_be_told_of_a_failure_is_closed_at_the_deadline_and_one_that_can_stays() {
    let (mut node, old) = publishers(1);
    let new = node.client(0, "new");
    node.deaf = Some(1);
    for who in [old[0], new] {
        node.publish(who, "t", b"first", Some(1));
        node.publish(who, "t", b"second", Some(2));
    }
    node.advance(Duration::from_millis(4_900));
    assert!(node.is_open(old[0]));
    node.advance(Duration::from_millis(200));
    assert_eq!((node.hear(old[0]), node.peers[old[0]].end), (vec![], Some(End::Closed)));
    let refused = [1, 2].map(|id| format!("PUBACK {id} 0x83 IMPLEMENTATION_SPECIFIC_ERROR"));
    assert_eq!((node.hear(new), node.is_open(new)), (refused.to_vec(), true));
    node.deaf = None;
    node.advance(Duration::from_secs(6));
    assert!(node.brokers[0].is_idle());
}

#[test]
fn the_event_of_a_closed_client_says_why_it_was_closed() {
    let (sender, events) = std::sync::mpsc::channel();
    let collect = Arc::new(move |event: &Event| drop(sender.send(event.clone())));
    let mut node = Node::new(Setup { shards: 2, events: collect, ..Setup::default() });
    let subscriber = node.client(1, "s");
    node.subscribed(subscriber, "t", QoS::AtLeastOnce);
    let publisher = node.client_with(0, Version::V311, "p", &[], 0);
    node.deaf = Some(1);
    node.publish(publisher, "t", b"x", Some(1));
    node.advance(Duration::from_secs(6));
    let closed = events.try_iter().find(|event| event.kind == EventKind::ByServer).expect("it is closed");
    assert_eq!(closed.client_id(), Some("p"));
    assert!(closed.detail.starts_with("a publish failed: the connection is closed"), "{}", closed.detail);
}

#[test]
fn many_clients_are_closed_at_a_rate_and_those_whose_publish_is_accepted_meanwhile_stay() {
    let (mut node, publishers) = publishers(60);
    node.deaf = Some(1);
    for &who in &publishers {
        node.publish(who, "t", b"x", Some(1));
    }
    node.advance(Duration::from_millis(5_250));
    // 50 a second for each of two shards, in steps of a tenth of a second.
    assert_eq!(open(&node, &publishers), 45);
    node.deaf = None;
    node.advance(Duration::from_secs(6));
    assert_eq!(open(&node, &publishers), 45);
    for who in publishers.into_iter().filter(|who| node.peers[*who].end.is_none()).collect::<Vec<_>>() {
        assert_eq!(node.hear(who), ["PUBACK 1 0x00 SUCCESS"]);
    }
    assert!(node.brokers[0].is_idle());
}

#[test]
fn what_is_refused_is_told_no_sooner_and_holds_nobody_up_who_leaves_before() {
    let tenant = TenantSettings { persistent_fanout_max: 1, ..TenantSettings::default() };
    let mut node = Node::new(Setup { tenant, ..Setup::default() });
    for id in ["s1", "s2"] {
        let subscriber = node.persistent(0, id);
        node.subscribed(subscriber, "t", QoS::ExactlyOnce);
    }
    let persists = [0x11, 0, 0, 0x0e, 0x10];
    for leaves in [true, false] {
        let publisher = node.client_with(0, Version::V311, "p", &persists, 0);
        node.send(
            publisher,
            &Packet::Publish(Publish {
                dup: false,
                qos: QoS::ExactlyOnce,
                retain: false,
                topic: "t",
                packet_id: Some(id(1)),
                properties: PublishProperties::default(),
                payload: b"x",
            }),
        );
        node.advance(Duration::from_secs(4));
        assert!(node.is_open(publisher) && node.hear(publisher).is_empty());
        if leaves {
            node.end(publisher);
            node.settle();
            assert!(node.brokers[0].hub.services.requests.is_empty(), "its inbox is left, and its client id given up");
        }
        node.advance(Duration::from_secs(2));
        assert_eq!(node.peers[publisher].end, Some(End::Closed));
    }
    assert!(node.brokers[0].is_idle());
}
