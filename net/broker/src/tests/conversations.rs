//! Conversations as a client sees them, byte for byte, over one shard and over two.

use super::*;
use crate::RevokedUsers;
use bifro_core::tenant::DEFAULT_TENANT;

fn over_one_shard_and_two(test: impl Fn(&mut Node, usize)) {
    test(&mut Node::new(Setup::default()), 0);
    test(&mut Node::new(Setup { shards: 2, ..Setup::default() }), 1);
}

#[test]
fn a_subscriber_gets_what_is_published_and_the_publisher_hears_of_it() {
    over_one_shard_and_two(|node, other| {
        let (publisher, subscriber) = (node.client(0, "p"), node.client(other, "s"));
        node.subscribed(subscriber, "a/+", QoS::AtLeastOnce);
        node.publish(publisher, "a/1", b"one", Some(1));
        node.publish(publisher, "b/1", b"nobody", Some(2));
        node.publish(publisher, "a/2", b"two", None);
        node.settle();
        assert_eq!(node.hear(publisher), ["PUBACK 1 0x00 SUCCESS", "PUBACK 2 0x10 NO_MATCHING_SUBSCRIBERS"]);
        assert_eq!(node.hear(subscriber), ["PUBLISH q1 #1 a/1=one", "PUBLISH q0 a/2=two"]);
    });
}

#[test]
fn a_packet_may_come_in_any_pieces() {
    let mut node = Node::new(Setup::default());
    let client = node.client(0, "c");
    node.subscribed(client, "#", QoS::AtMostOnce);
    node.publish(client, "topic", b"whole", None);
    let bytes = node.peers[client].unread.pop_front().expect("just sent");
    for byte in bytes.iter().chain(&bytes) {
        node.peers[client].unread.push_back(vec![*byte]);
        node.settle();
    }
    assert_eq!(node.hear(client), ["PUBLISH q0 topic=whole"; 2]);
}

/// Clients may send before CONNACK [MQTT-3.1.4] and need not wait for anything at the end.
#[test]
fn what_was_sent_before_the_end_of_the_stream_counts_even_while_connect_is_worked_on() {
    over_one_shard_and_two(|node, other| {
        for n in 0..8 {
            let subscriber = node.client(other, &format!("s{n}"));
            node.subscribed(subscriber, "news", QoS::AtMostOnce);
            let hasty = node.accept(0, Version::V311);
            node.send(hasty, &connect(Version::V311, &format!("hasty{n}"), &[], 0));
            node.publish(hasty, "news", b"last words", None);
            node.end(hasty);
            node.settle();
            assert_eq!(node.hear(subscriber), ["PUBLISH q0 news=last words"]);
            assert_eq!(node.peers[hasty].end, Some(End::Closed));
            assert_eq!(node.hear(hasty), ["CONNACK 0x00 SUCCESS"], "a peer that has only ended its side may read");
            node.end(subscriber);
            node.settle();
        }
    });
}

/// SUBACK and UNSUBACK leave in order, though the route was never in place when the subscription ended
/// [MQTT5-3.10.4-4].
#[test]
fn unsubscribing_before_the_route_is_in_place_leaves_no_request_unanswered() {
    over_one_shard_and_two(|node, _| {
        let client = node.client(0, "c");
        for n in 0..8 {
            let filter = format!("{n}/x");
            node.subscribe(client, &filter, QoS::AtMostOnce);
            node.unsubscribe(client, &filter);
            node.settle();
            assert_eq!(node.hear(client), ["SUBACK 100 [0]", "UNSUBACK 101 [0]"], "{filter}");
        }
        assert!(node.brokers.iter().all(|broker| broker.hub.services.requests.is_empty()));
    });
}

#[test]
fn the_new_connection_of_a_client_is_admitted_when_the_old_one_has_left() {
    over_one_shard_and_two(|node, other| {
        let old = node.persistent(0, "c");
        node.subscribed(old, "t", QoS::AtLeastOnce);
        let publisher = node.client(0, "p");
        node.publish(publisher, "t", b"unacknowledged", Some(1));
        node.settle();
        assert_eq!(node.hear(old), ["PUBLISH q1 #1 t=unacknowledged"]);
        let new = node.accept(other, Version::V5);
        node.send(new, &connect(Version::V5, "c", &[0x11, 0, 0, 0x0e, 0x10], 0));
        node.settle();
        assert_eq!(node.hear(new), ["CONNACK 0x00 SUCCESS", "PUBLISH q1 #1 t=unacknowledged"]);
        assert_eq!(node.hear(old), ["DISCONNECT 0x8e SESSION_TAKEN_OVER"]);
        assert_eq!(node.peers[old].end, Some(End::Closed));
        node.publish(publisher, "t", b"more", Some(2));
        node.settle();
        assert!(node.hear(new).last().is_some_and(|last| last.ends_with("t=more")));
    });
}

#[test]
fn a_reload_withholds_what_is_denied_and_the_next_one_brings_it_back() {
    let mut node = Node::new(Setup::default());
    let clients: Vec<_> = (0..200).map(|n| node.client(0, &format!("c{n}"))).collect();
    for &client in &clients {
        node.subscribed(client, "secret/x", QoS::AtMostOnce);
        node.subscribed(client, "open/x", QoS::AtMostOnce);
    }
    for (denied, heard) in [("secret", &["open/x=1"][..]), ("", &["open/x=1", "secret/x=2"])] {
        node.reload(Except(denied));
        node.settle();
        let publisher = node.client(0, "p");
        node.publish(publisher, "open/x", b"1", None);
        node.publish(publisher, "secret/x", b"2", None);
        node.settle();
        let heard: Vec<_> = heard.iter().map(|message| format!("PUBLISH q0 {message}")).collect();
        for &client in &clients {
            assert_eq!(node.hear(client), heard);
        }
    }
}

#[test]
fn revoked_users_have_to_go_and_may_come_back_at_once() {
    let mut node = Node::new(Setup::default());
    let clients: Vec<_> = (0..200).map(|n| node.client(0, &format!("c{n}"))).collect();
    let waiting: Vec<_> = (0..2).map(|_| node.accept(0, Version::V5)).collect();
    for &who in &waiting {
        node.send(who, &connect(Version::V5, "later", &[], 0));
        node.settle();
    }
    let revoked = Arc::new(RevokedUsers::from([(DEFAULT_TENANT.into(), [Box::from("")].into())]));
    let reload = Arc::new(Reload { authorizer: Arc::new(Except("")), tenants: node.registry.all(), revoked });
    node.command(|| Command::Reload(reload.clone()));
    // Before all have been told: it is good by the new passwords.
    let back = node.client(0, "back");
    for client in clients {
        assert_eq!(node.hear(client), ["DISCONNECT 0x87 NOT_AUTHORIZED"]);
    }
    let mut asked: Vec<_> = node.brokers[0].hub.services.requests.keys().copied().collect();
    asked.sort_unstable();
    for (req, user) in asked.into_iter().zip(["", "somebody else"]) {
        let grant = Grant { user: user.into(), ..Grant::default() };
        node.brokers[0].handle_command(Command::Auth { req, outcome: AuthOutcome::Granted(Box::new(grant)) });
    }
    node.settle();
    let heard: Vec<_> = waiting.iter().map(|who| node.hear(*who)[0].clone()).collect();
    assert_eq!(heard[0], "CONNACK 0x87 NOT_AUTHORIZED", "its password may have been compared with the old one");
    assert!(heard[1].starts_with("CONNACK 0x00"), "{heard:?}");
    node.subscribed(back, "t", QoS::AtMostOnce);
}

#[test]
fn a_connection_that_has_fallen_idle_keeps_no_activity() {
    let mut node = Node::new(Setup::default());
    let (publisher, subscriber) = (node.client(0, "p"), node.client_with(0, Version::V311, "s", &[], 600));
    let active = |node: &Node| {
        let conns = &node.brokers[0].hub.clients.conns;
        [publisher, subscriber].map(|who| conns.get(node.peers[who].slot).expect("open").activity.is_allocated())
    };
    assert_eq!(active(&node), [false; 2]);
    node.subscribed(subscriber, "a", QoS::AtLeastOnce);
    node.peers[subscriber].stalled = true;
    node.publish(publisher, "a", b"one", Some(1));
    node.settle();
    assert_eq!(active(&node), [false, true], "a send is in flight");
    node.peers[subscriber].stalled = false;
    node.puback(subscriber, 1);
    node.advance(Duration::from_secs(60));
    assert_eq!(active(&node), [false; 2], "nor after its first timer");
}

#[test]
fn a_message_is_sent_before_its_acknowledgement() {
    let mut node = Node::new(Setup::default());
    let (publisher, subscriber) = (node.client(0, "p"), node.client(0, "s"));
    node.subscribed(subscriber, "a", QoS::AtLeastOnce);
    // The topic's receivers are cached after this.
    node.publish(publisher, "a", b"one", Some(1));
    node.settle();
    node.publish(publisher, "a", b"two", Some(2));
    node.publish(publisher, "a", b"three", Some(3));
    node.pump(publisher);
    node.brokers[0].end_turn(0);
    assert_eq!(sends(&mut node), [subscriber, publisher]);
}

/// Carries out the ring's operations of shard 0. Returns the clients that are sent to, in order.
fn sends(node: &mut Node) -> Vec<Who> {
    let mut sends = Vec::new();
    while let Some(op) = node.brokers[0].next_ring_op() {
        if let RingOp::Send(slot, _) = &op {
            sends.extend(node.peers.iter().position(|peer| peer.shard == 0 && peer.slot == *slot));
        }
        node.carry_out(0, op);
    }
    sends
}

#[test]
fn a_few_deliveries_leave_before_the_turn_ends_unless_another_shard_waits() {
    for (shards, is_ahead) in [(&[0, 0, 0][..], true), (&[0, 0, 0, 0], false), (&[0, 1], false)] {
        let mut node = Node::new(Setup { shards: 2, ..Setup::default() });
        let publisher = node.client(0, "p");
        let subscribers: Vec<Who> =
            shards.iter().enumerate().map(|(index, &shard)| node.client(shard, &format!("s{index}"))).collect();
        subscribers.iter().for_each(|&who| node.subscribed(who, "a", QoS::AtLeastOnce));
        node.publish(publisher, "a", b"one", Some(1));
        node.settle();
        subscribers.iter().for_each(|&who| drop(node.hear(who)));
        node.hear(publisher);

        node.publish(publisher, "a", b"two", Some(2));
        node.pump(publisher);
        assert_eq!(node.brokers[0].flush_ahead(), is_ahead, "{shards:?}");
        assert_eq!(sends(&mut node), if is_ahead { &subscribers[..] } else { &[] }, "{shards:?}");
        node.settle();
        for who in subscribers.into_iter().chain([publisher]) {
            assert_eq!(node.hear(who).len(), 1, "{shards:?}: the message, or its acknowledgement");
        }
    }
}

#[test]
fn pubacks_in_one_read_count_in_any_order_and_what_follows_them_is_handled() {
    let mut node = Node::new(Setup::default());
    let client = node.client(0, "c");
    node.subscribed(client, "a", QoS::AtLeastOnce);
    (1..=4).for_each(|id| node.publish(client, "a", b"x", Some(id)));
    node.settle();
    node.hear(client);
    let before = node.metrics(0).packets_received.read();
    let pubacks = [1, 3, 2, 4].map(|id| [0x40, 2, 0, id]).concat();
    node.peers[client].unread.push_back([&pubacks[..], &[0xC0, 0]].concat());
    node.settle();
    assert_eq!(node.hear(client), ["PINGRESP"]);
    assert_eq!(node.metrics(0).packets_received.read() - before, 5);
    let conn = node.brokers[0].hub.clients.conns.get(node.peers[client].slot).expect("open");
    assert!(!conn.session.awaits_acknowledgement());
}
