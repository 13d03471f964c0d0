//! A bridge and a far side that has limits, loses packets or misbehaves.

use super::mock::{Mock, Peer};
use super::{NAME, assert_dead, before, connector, edge, ids, publish_in, send, send_all, text, watch};
use crate::connectors::nodes::{self, number, reconfigure, until_empty, until_queue, until_state};
use bifro_core::client::Version;
use bifro_core::message::QoS::{AtLeastOnce, ExactlyOnce};
use bifro_mqtt::packet::Packet;
use bifro_mqtt::property::{PropertyId, PropertyWriter};
use bifro_mqtt::reason::Reason;
use bifro_tests::api::Api;
use bifro_tests::client::AckKind;
use bifro_tests::{Broker, PATIENCE};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

const OUT: &str = "filters = [\"a/#\"]";

const IMPATIENT: &str = "qos = 1\ntimeout_s = 1\nversion = \"5\"";

/// Receive Maximum, Maximum QoS, Retain Available, Maximum Packet Size and Server Keep Alive are obeyed, and the window
/// is full. An expired message is a dead letter, and another gets the time that it has left.
#[test]
fn the_limits_of_the_far_side_are_obeyed() {
    let far = Mock::new();
    let node = edge(far.address(), OUT);
    let mut peer = far.accept();
    for (message, seconds) in [("a/expired=", 1), ("a/later=", 1_000)] {
        let mut expiry = Vec::new();
        PropertyWriter::new(&mut expiry).u32(PropertyId::MessageExpiryInterval, seconds);
        send(node.tcp(), message, AtLeastOnce, false, &expiry);
    }
    send_all(node.tcp(), &[&format!("a/large={}", "x".repeat(200))]);
    (0..12).for_each(|n| send(node.tcp(), &format!("a/n={n}"), ExactlyOnce, true, &[]));
    until_queue(&node, NAME, |queue| number(queue, "lag_ms") > 2_500);
    let mut limits = Vec::new();
    PropertyWriter::new(&mut limits)
        .u16(PropertyId::ReceiveMaximum, 3)
        .byte(PropertyId::MaximumQos, 1)
        .byte(PropertyId::RetainAvailable, 0)
        .u32(PropertyId::MaximumPacketSize, 200)
        .u16(PropertyId::ServerKeepAlive, 1);
    peer.answer(Reason::SUCCESS, false, &limits);

    let later = peer.next();
    assert_eq!(text(&later), "a/later=");
    assert!(publish_in(&later).properties.message_expiry.is_some_and(|left| (900..1_000).contains(&left)), "{later:?}");
    peer.acknowledge(&later, Reason::SUCCESS);
    let (mut seen, mut widest) = (Vec::new(), 0);
    while seen.len() < 12 {
        // All that comes between two pings is in flight at once.
        let window = std::iter::from_fn(|| peer.any()).take_while(|received| received.packet() != Packet::PingReq);
        let window = Vec::from_iter(window);
        widest = widest.max(window.len());
        for received in &window {
            assert_eq!((publish_in(received).qos, publish_in(received).retain), (AtLeastOnce, false));
            peer.acknowledge(received, Reason::SUCCESS);
        }
        seen.extend(window.iter().map(text));
        assert!(peer.pings < 60, "only {seen:?} has come");
    }
    assert_eq!((widest, seen), (3, Vec::from_iter((0..12).map(|n| format!("a/n={n}")))));
    until_empty(&node, NAME);
    assert_dead(&node, &[("a/expired", "has expired"), ("a/large", "larger than the 200 bytes")]);
}

#[test]
fn a_refused_status_is_shown_and_stops_no_other_topic() {
    let far = Mock::new();
    let node = edge(far.address(), &format!("{OUT}\nstatus_topic = \"state\""));
    let mut peer = far.welcome(false);
    let status = peer.next();
    peer.acknowledge(&status, Reason::NOT_AUTHORIZED);
    until_state(&node, NAME, "held", "refuses status_topic");
    send_all(node.tcp(), &["a/b=1"]);
    assert_eq!(text(&peer.next()), "a/b=1");
}

/// An exchange of QoS 2 goes on where the connection was lost, and starts again if the session was lost.
#[test]
fn exchanges_of_qos_2_go_on_after_a_reconnect() {
    let far = Mock::new();
    let node = edge(far.address(), OUT);
    let mut peer = far.welcome(false);
    let hello = peer.hello();
    assert!(!hello.clean_start && hello.properties.session_expiry_interval() == Some(u32::MAX), "{hello:?}");
    assert!(hello.client_id.len() <= 23 && hello.client_id.chars().all(|c| c.is_ascii_alphanumeric()), "{hello:?}");
    send(node.tcp(), "a/b=1", ExactlyOnce, false, &[]);
    let first = peer.next();
    let id = publish_in(&first).packet_id.unwrap();
    drop(peer);

    let mut peer = far.welcome(true);
    let (released, again) = peer.complete_releases();
    assert!(!released.contains(&id));
    assert_eq!((publish_in(&again).packet_id, publish_in(&again).dup, ids(&again)), (Some(id), true, ids(&first)));
    peer.acknowledge(&again, Reason::SUCCESS);
    peer.expect_ack(AckKind::PubRel, id.get());
    drop(peer);

    // The far side has the message, so only PUBREL may come.
    let mut peer = far.welcome(true);
    send(node.tcp(), "a/b=2", ExactlyOnce, false, &[]);
    let (released, second) = peer.complete_releases();
    assert_eq!((released.last(), text(&second)), (Some(&id), "a/b=2".to_owned()));
    peer.acknowledge(&second, Reason::SUCCESS);
    peer.next();
    drop(peer);

    let again = far.welcome(false).next();
    assert_eq!((text(&again), publish_in(&again).dup, ids(&again)), (text(&second), false, ids(&second)));
}

/// The session remembers a packet identifier of an earlier sink. It is released before a new message gets it.
#[test]
fn a_new_sink_releases_the_identifiers_that_the_session_remembers() {
    let far = Mock::new();
    let node = edge(far.address(), OUT);
    let mut old = far.welcome(false);
    send(node.tcp(), "a/b=1", ExactlyOnce, false, &[]);
    let first = old.next();
    old.acknowledge(&first, Reason::SUCCESS);
    reconfigure(&node, OUT, &format!("{OUT}\nretain = false"));

    let mut new = far.welcome(true);
    assert_eq!(new.hello().client_id, old.hello().client_id);
    let (released, again) = new.complete_releases();
    assert!([&first, &again].iter().all(|it| released.contains(&publish_in(it).packet_id.unwrap())), "{released:?}");
    assert_eq!(ids(&again), ids(&first));
}

/// A repeated QoS 2 message comes in once, and the bridge subscribes again only if it was refused or the session may
/// be lost.
#[test]
fn what_comes_in_is_not_repeated_after_a_reconnect() {
    let far = Mock::new();
    let node = edge(far.address(), "incoming = [\"a/#\"]\nversion = \"5\"\nfilters = [\"b\"]");
    let (mut peer, mut watcher) = (far.welcome(false), watch(node.tcp(), "#"));
    peer.answer_subscription(Reason::NOT_AUTHORIZED.0);
    until_state(&node, NAME, "held", "refuses the subscription to \"a/#\"");
    let asked = peer.answer_subscription(2);
    let Packet::Subscribe(subscribe) = asked.packet() else { unreachable!() };
    let options = subscribe.filters.iter().next().unwrap();
    assert!(options.no_local && options.retain_as_published && options.retain_handling == 1, "{options:?}");
    until_empty(&node, NAME);
    peer.deliver("a/b", b"once", ExactlyOnce, 7, false);
    peer.expect_ack(AckKind::PubRec, 7);
    drop(peer);

    let mut peer = far.welcome(true);
    peer.deliver("a/b", b"once", ExactlyOnce, 7, true);
    let (_, answer) = peer.complete_releases();
    assert!(matches!(answer.packet(), Packet::PubRec(_)), "{answer:?}");
    peer.client.ack(AckKind::PubRel, 7.try_into().unwrap());
    peer.expect_ack(AckKind::PubComp, 7);
    peer.deliver("a/b", b"last", ExactlyOnce, 7, false);
    assert_eq!(before(&mut watcher, "a/b=last"), ["a/b=once"]);
    drop(peer);
    far.welcome(false).answer_subscription(2);

    // A CONNECT whose answer is lost may have made a new session.
    drop(far.accept());
    far.welcome(true).answer_subscription(2);
}

/// While a full queue refuses what comes in, the far side gets no acknowledgement, but the connection stays alive.
#[test]
fn what_comes_in_is_acknowledged_only_when_it_is_stored() {
    let far = Mock::new();
    let queue = "[[queue]]\nname = \"small\"\nfilters = [\"a/#\"]\npartitions = 1\nmax_mib = 1\n";
    let node = nodes::one(&(connector(far.address(), "incoming = [\"a/#\"]") + queue), &[]);
    let (mut peer, mut keep_alive) = (far.accept(), Vec::new());
    PropertyWriter::new(&mut keep_alive).u16(PropertyId::ServerKeepAlive, 1);
    peer.answer(Reason::SUCCESS, false, &keep_alive);
    peer.answer_subscription(1);
    let mut filler = bifro_tests::Client::connect(node.tcp(), Version::V5, "filler");
    assert!((0..20).any(|_| filler.publish_acked("a/fill", &[0; 128 << 10]).is_error()));

    peer.deliver("a/b", &[0; 128 << 10], AtLeastOnce, 1, false);
    until_queue(&node, "small", |queue| number(queue, "refused") > 1);
    (0..3).for_each(|_| peer.expect_only_ping());
    Api::of(&node).ok("DELETE /queue/messages", &json!({ "name": "small" }));
    peer.expect_ack(AckKind::PubAck, 1);
    assert_eq!(until_queue(&node, "small", |_| true)["messages"], 1);
}

/// A quota is a passing error, a missing permission a standing one, and an invalid topic or payload makes a dead
/// letter. Nothing that the far side has taken is sent again.
#[test]
fn reason_codes_decide_what_happens_to_a_message() {
    let far = Mock::new();
    let node = edge(far.address(), OUT);
    let mut peer = far.welcome(false);
    for (reason, state) in [(Reason::QUOTA_EXCEEDED, "retrying"), (Reason::NOT_AUTHORIZED, "held")] {
        send_all(node.tcp(), &["a/refused="]);
        let refused = peer.next();
        peer.acknowledge(&refused, reason);
        until_state(&node, NAME, state, &reason.to_string());
        let again = peer.next();
        assert_eq!(ids(&again), ids(&refused));
        peer.acknowledge(&again, Reason::SUCCESS);
        until_empty(&node, NAME);
    }
    send_all(node.tcp(), &["a/1=", "a/2=", "a/3=", "a/4="]);
    let reasons = [Reason::SUCCESS, Reason::TOPIC_NAME_INVALID, Reason::PAYLOAD_FORMAT_INVALID, Reason::SUCCESS];
    for (n, reason) in (1..).zip(reasons) {
        let received = peer.next();
        assert_eq!(text(&received), format!("a/{n}="));
        peer.acknowledge(&received, reason);
    }
    until_empty(&node, NAME);
    assert_dead(&node, &[("a/2", "TOPIC_NAME_INVALID"), ("a/3", "PAYLOAD_FORMAT_INVALID")]);
}

/// Serves the bridge until its queue is empty. Messages for which `fails` holds are ignored, or end the connection.
/// Returns the others.
fn serve(far: &Mock, node: &Broker, closes: bool, mut fails: impl FnMut(&str) -> bool) -> Vec<String> {
    let (mut passed, mut peer, began) = (Vec::new(), None, Instant::now());
    while until_queue(node, NAME, |_| true)["messages"] != 0 {
        assert!(began.elapsed() < 9 * PATIENCE, "only {passed:?} has passed");
        peer = peer.or_else(|| Some(far.welcome(true))).and_then(|mut peer: Peer| {
            let received = peer.any()?;
            if received.packet() == Packet::PingReq {
                return Some(peer);
            }
            if fails(&text(&received)) {
                return (!closes).then_some(peer);
            }
            passed.push(text(&received));
            peer.acknowledge(&received, Reason::SUCCESS);
            Some(peer)
        });
    }
    passed
}

fn assert_poison_is_dead_lettered(closes: bool) {
    let far = Mock::new();
    let node = edge(far.address(), &format!("{OUT}\n{IMPATIENT}"));
    send_all(node.tcp(), &["a/1=", "a/poison=", "a/2=", "a/3="]);
    let passed = serve(&far, &node, closes, |message| message == "a/poison=");
    assert_eq!(BTreeSet::from_iter(passed), ["a/1=", "a/2=", "a/3="].map(String::from).into());
    assert_dead(&node, &[("a/poison", "fails at this message every time")]);
}

/// A message that is never acknowledged becomes a dead letter, and the others arrive.
#[test]
fn a_message_without_an_acknowledgement_does_not_jam_the_window() {
    assert_poison_is_dead_lettered(false);
}

/// A message at which the far side closes every time becomes a dead letter, and the others arrive.
#[test]
fn a_message_that_ends_every_connection_does_not_jam_the_window() {
    assert_poison_is_dead_lettered(true);
}

/// A far side that fails at all messages causes no dead letter, and the last message of a topic still arrives last.
#[test]
fn no_message_is_blamed_while_none_passes() {
    let far = Mock::new();
    let node = edge(far.address(), &format!("{OUT}\n{IMPATIENT}"));
    send_all(node.tcp(), &["a/b=1", "a/b=2"]);
    let mut failures = 0..6;
    let passed = serve(&far, &node, true, |_| failures.next().is_some());
    assert!(passed.ends_with(&["a/b=1", "a/b=2"].map(String::from)), "{passed:?}");
    assert_dead(&node, &[]);
}

/// Connections that are accepted and closed at once do not reset the backoff.
#[test]
fn pauses_grow_while_connections_do_not_last() {
    let far = Mock::new();
    let _node = edge(far.address(), "incoming = [\"a\"]");
    let mut lost_at = Instant::now();
    for failures in 0..6 {
        let mut peer = far.welcome(false);
        assert!(failures == 0 || lost_at.elapsed() >= Duration::from_millis(25 << failures), "after {failures}");
        peer.next();
        lost_at = Instant::now();
    }
}

/// The bridge falls back to MQTT 3.1.1, and then drops the bridge flag. Without it, overlapping filters are refused.
#[test]
fn an_old_far_side_is_used_only_if_no_loop_is_possible() {
    let far = Mock::new();
    let node = edge(far.address(), &format!("{OUT}\nincoming = [\"b/#\"]"));
    let accept_plain = || {
        for dialect in [(Version::V5, false), (Version::V311, true)] {
            let mut peer = far.accept();
            assert_eq!((peer.hello().version, peer.hello().bridge), dialect);
            peer.client.send_bytes(&[0x20, 2, 0, 1]);
        }
        let peer = far.welcome(false);
        assert_eq!((peer.hello().version, peer.hello().bridge), (Version::V311, false));
        peer
    };
    let mut peer = accept_plain();
    peer.answer_subscription(1);
    send_all(node.tcp(), &["a/b=1"]);
    assert_eq!(text(&peer.next()), "a/b=1");

    reconfigure(&node, "b/#", "+/b");
    assert!(matches!(accept_plain().next().packet(), Packet::Disconnect(_)));
    until_state(&node, NAME, "held", "refuses the bridge flag");
}

/// A far side that closes once without an answer, as while it starts, is not taken for an old one.
#[test]
fn one_closed_connection_does_not_lower_the_version() {
    let far = Mock::new();
    let node = edge(far.address(), OUT);
    drop(far.accept());
    assert!(matches!(far.welcome(false).next().packet(), Packet::Disconnect(_)));
    let mut peer = far.welcome(true);
    send_all(node.tcp(), &["a/b=1"]);
    assert_eq!((peer.hello().version, text(&peer.next())), (Version::V5, "a/b=1".to_owned()));
}

#[test]
fn a_backlog_goes_out_no_faster_than_the_rate() {
    let far = Mock::new();
    let node = edge(far.address(), &format!("{OUT}\nqos = 1\nrate = 20"));
    nodes::publish(&node, (0..32).map(|n| ("a/b", n.to_string())));
    let began = Instant::now();
    let mut peer = far.welcome(false);
    for n in 0..32 {
        let received = peer.next();
        assert_eq!(text(&received), format!("a/b={n}"));
        peer.acknowledge(&received, Reason::SUCCESS);
    }
    assert!(began.elapsed() >= Duration::from_millis(1_500));
}

/// This far side sends no Subscription Identifiers.
#[test]
fn only_an_unwanted_message_ends_subscriptions() {
    let far = Mock::new();
    let _node = edge(far.address(), "incoming = ['a/#']");
    let mut peer = far.welcome(false);
    peer.answer_subscription(1);
    for id in 1..4 {
        peer.deliver("a/b", b"same", AtLeastOnce, id, false);
        peer.expect_ack(AckKind::PubAck, id);
    }
    peer.deliver("b", b"", AtLeastOnce, 4, false);
    assert!(matches!(peer.next().packet(), Packet::Unsubscribe(it) if it.filters.iter().any(|filter| filter == "b/#")));
}

#[test]
fn a_topic_that_is_denied_with_a_disconnect_holds_only_itself() {
    let far = Mock::new();
    let node = edge(far.address(), &format!("{OUT}\nqos = 1"));
    send_all(node.tcp(), &["a/denied=", "a/good="]);
    let has_passed = |_| {
        let mut peer = far.welcome(true);
        let is_good = text(&peer.next()) == "a/good=";
        peer.client.send_bytes(&[0xe0, 1, Reason::NOT_AUTHORIZED.0]);
        is_good
    };
    // Random pauses decide how often the denied topic is tried first.
    let began = std::time::Instant::now();
    assert!((0..).take_while(|_| began.elapsed() < 3 * bifro_tests::PATIENCE).any(has_passed));
}

#[test]
fn alpn_is_offered_in_the_handshake() {
    let far = Mock::new();
    let _node =
        nodes::one(&connector(far.address(), &format!("{OUT}\nalpn = 'x-hub'")).replace("mqtt:", "mqtts:"), &[]);
    let (mut stream, mut acceptor) = (far.stream(), rustls::server::Acceptor::default());
    let accepted = loop {
        assert!(acceptor.read_tls(&mut stream).unwrap() > 0);
        if let Some(accepted) = acceptor.accept().unwrap() {
            break accepted;
        }
    };
    assert_eq!(Vec::from_iter(accepted.client_hello().alpn().unwrap()), [b"x-hub"]);
}
