//! QoS 2 publishes whose client loses its node before PUBREC and resends them to another node.

use super::replication::{payload, replicated, resume};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::AckKind;
use bifro_mqtt::packet::{Packet, PacketId, Publish, PublishProperties};
use bifro_tests::client::Client;
use bifro_tests::{Broker, until};
use std::time::{Duration, Instant};

/// Says again what was published as `packet_id`, and goes through the rest of the exchange.
fn repeat(publisher: &mut Client, dup: bool, packet_id: PacketId, topic: &str, payload: &[u8]) {
    let properties = PublishProperties::default();
    let (qos, retain, packet_id) = (QoS::ExactlyOnce, false, Some(packet_id));
    publisher.send(&Packet::Publish(Publish { dup, qos, retain, topic, packet_id, properties, payload }));
    let answer = publisher.recv();
    let Packet::PubRec(ack) = answer.packet() else { panic!("not a PUBREC: {answer:?}") };
    assert!(!ack.reason.is_error() && Some(ack.packet_id) == packet_id, "{answer:?}");
    let packet_id = ack.packet_id;
    publisher.ack(AckKind::PubRel, packet_id);
    let answer = publisher.recv();
    assert!(matches!(answer.packet(), Packet::PubComp(ack) if ack.packet_id == packet_id), "{answer:?}");
}

fn listener(node: &Broker, id: &str) -> Client {
    let mut client = Client::connect(node.tcp(), Version::V5, id);
    client.subscribe("t", QoS::ExactlyOnce);
    client
}

/// [MQTT-4.3.3-2] [MQTT5-4.3.3-10] for subscribers without a session, whose deliveries only their own shard records. A
/// paused third node keeps the exchange open until the publisher's node dies. rumqttc does not set DUP.
#[test]
fn what_a_client_repeats_on_another_node_comes_once_to_connections_without_a_session() {
    for dup in [true, false] {
        let mut nodes = replicated(3);
        let mut listeners: Vec<Client> = (0..6).map(|n| listener(&nodes[1 + n % 2], &format!("l{n}"))).collect();
        let (mut publisher, _) = resume(&nodes[0], "p");
        repeat(&mut publisher, false, PacketId::MIN, "t", b"first");
        listeners.iter_mut().for_each(|client| assert_eq!(payload(client), "first"));

        nodes[2].signal(libc::SIGSTOP);
        let packet_id = publisher.publish("t", b"once", QoS::ExactlyOnce, false).expect("QoS 2 has one");
        listeners.iter_mut().step_by(2).for_each(|client| assert_eq!(payload(client), "once"));
        drop(nodes.remove(0).crash());
        nodes[1].signal(libc::SIGCONT);

        let (mut publisher, present) = resume(&nodes[1], "p");
        assert!(present);
        repeat(&mut publisher, dup, packet_id, "t", b"once");
        // It stood still, and had it from one of the two.
        listeners.iter_mut().skip(1).step_by(2).for_each(|client| assert_eq!(payload(client), "once"));
        // The identifier is free, also for a message that says the same.
        for text in ["next", "once"] {
            repeat(&mut publisher, false, packet_id, "t", text.as_bytes());
            listeners.iter_mut().for_each(|client| assert_eq!(payload(client), text, "DUP {dup}"));
        }
    }
}

/// Messages that have arrived, or do so within `patience`, with their exchanges.
fn payloads(client: &mut Client, patience: Duration) -> Vec<String> {
    let texts = client.drain_exactly_once(patience).into_iter();
    texts.map(|text| String::from_utf8(text).expect("a text")).collect()
}

/// The messages of all members: at least `count`, and any copies that follow within a second.
fn at_least(count: usize, members: &mut [Client]) -> Vec<String> {
    let (mut all, mut complete_at) = (Vec::new(), None);
    until(&format!("the members have {count} messages"), || {
        all.extend(members.iter_mut().flat_map(|member| payloads(member, Duration::ZERO)));
        all.len() >= count && complete_at.get_or_insert_with(Instant::now).elapsed() > Duration::from_secs(1)
    });
    all
}

/// Publishes that a node of two shards has under way for a client.
const UNDER_WAY: usize = 12;

/// [MQTT-4.3.3-2] [MQTT5-4.3.3-10] [MQTT5-4.8.2]: the resent message could go to any member, on another node or with
/// another session. A paused node, which hosts some members and a subscriber to all messages, keeps the exchanges open
/// until the publisher's node dies.
#[test]
fn what_a_client_repeats_on_another_node_comes_to_one_member_of_a_group() {
    let mut nodes = replicated(3);
    let mut members: Vec<Client> =
        (0..4).map(|n| Client::connect(nodes[1].tcp(), Version::V5, &format!("m{n}"))).collect();
    members.extend((0..4).map(|n| resume(&nodes[1], &format!("s{n}")).0));
    members.iter_mut().for_each(|member| _ = member.subscribe("$share/g/t", QoS::ExactlyOnce));
    let mut everything = Client::connect(nodes[2].tcp(), Version::V5, "everything");
    everything.subscribe("t", QoS::ExactlyOnce);
    let (mut publisher, _) = resume(&nodes[0], "p");

    nodes[2].signal(libc::SIGSTOP);
    let texts: Vec<String> = (0..UNDER_WAY).map(|n| n.to_string()).collect();
    let publish =
        |text: &String| publisher.publish("t", text.as_bytes(), QoS::ExactlyOnce, false).expect("QoS 2 has one");
    let packet_ids: Vec<_> = texts.iter().map(publish).collect();
    let (mut early, since) = (Vec::new(), Instant::now());
    while early.is_empty() {
        assert!(since.elapsed() < Duration::from_secs(10), "some members are not on the node that stands still");
        early.extend(members.iter_mut().flat_map(|member| payloads(member, Duration::from_millis(100))));
    }
    drop(nodes.remove(0).crash());
    nodes[1].signal(libc::SIGCONT);

    let (mut publisher, present) = resume(&nodes[0], "p");
    assert!(present);
    for (text, packet_id) in texts.iter().zip(&packet_ids) {
        repeat(&mut publisher, packet_id.get() % 2 == 0, *packet_id, "t", text.as_bytes());
    }
    let late = at_least(UNDER_WAY.saturating_sub(early.len()), &mut members);
    let mut all: Vec<usize> = early.iter().cloned().chain(late).map(|text| text.parse().expect("a number")).collect();
    all.sort_unstable();
    assert_eq!(all, (0..UNDER_WAY).collect::<Vec<_>>(), "{} of them early", early.len());
    // The identifiers are free.
    repeat(&mut publisher, false, packet_ids[0], "t", b"0");
    assert_eq!(at_least(1, &mut members), ["0"]);
}

/// [MQTT5-4.8.2-5]: the publisher's node dies together with members that received some messages and have no session. A
/// paused node with a subscriber to all messages keeps the exchanges open until then.
#[test]
fn what_a_member_without_a_session_had_goes_to_nobody_else_when_it_dies_with_the_publisher_s_node() {
    // What is on the way to a clean session ends with it, so some messages may reach no member.
    let all = members_die_with_the_publishers(None);
    assert!(all.is_sorted_by(|one, next| one < next), "two members have one message: {all:?}");
}

#[test]
fn what_no_dead_member_had_goes_to_the_others() {
    let all = members_die_with_the_publishers(Some(Duration::from_millis(100)));
    assert_eq!(all, (0..UNDER_WAY).collect::<Vec<_>>());
}

/// The node dies as soon as one of its members has a message, or else when all have been `silent` for a time. Returns
/// the messages of all members, sorted. A group with a persistent member must get each message once in either case.
fn members_die_with_the_publishers(silent: Option<Duration>) -> Vec<usize> {
    let mut nodes = replicated(3);
    let member = |n: usize| {
        let mut member = Client::connect(nodes[n / 2].tcp(), Version::V5, &format!("m{n}"));
        member.subscribe("$share/g/t", QoS::ExactlyOnce);
        member
    };
    let mut members: Vec<Client> = (0..4).map(member).collect();
    let mut everything = Client::connect(nodes[2].tcp(), Version::V5, "everything");
    everything.subscribe("t", QoS::ExactlyOnce);
    let (mut keeper, _) = resume(&nodes[1], "keeper");
    keeper.subscribe("$share/kept/t", QoS::ExactlyOnce);
    keeper.disconnect();
    // Of one each, since whoever stands still may have the session of some.
    let publishers: Vec<_> = (0..UNDER_WAY).map(|n| resume(&nodes[0], &format!("p{n}")).0).collect();

    nodes[2].signal(libc::SIGSTOP);
    let publish = |(n, mut publisher): (usize, Client)| {
        publisher.publish("t", n.to_string().as_bytes(), QoS::ExactlyOnce, false).expect("QoS 2 has one")
    };
    let packet_ids: Vec<_> = publishers.into_iter().enumerate().map(publish).collect();
    // If the paused node leads all their sessions, nothing comes until another one does.
    let (mut early, since) = (vec![Vec::new(); members.len()], Instant::now());
    // Returns whether anything came.
    let mut read = |early: &mut [Vec<String>]| {
        let mut has_come = false;
        for (member, had) in members.iter_mut().zip(early) {
            let came = payloads(member, silent.unwrap_or_default());
            has_come |= !came.is_empty();
            had.extend(came);
        }
        has_come
    };
    while read(&mut early) && silent.is_some() || early[..2].iter().all(Vec::is_empty) {
        assert!(since.elapsed() < Duration::from_secs(10), "some members are on the publishers' node");
    }
    // The node may have sent more since its members were read.
    nodes[0].signal(libc::SIGSTOP);
    read(&mut early[..2]);
    drop(nodes.remove(0).crash());
    nodes[1].signal(libc::SIGCONT);

    for (n, packet_id) in packet_ids.into_iter().enumerate() {
        let (mut publisher, present) = resume(&nodes[0], &format!("p{n}"));
        assert!(present);
        repeat(&mut publisher, true, packet_id, "t", n.to_string().as_bytes());
    }
    let owed = silent.map_or(0, |_| UNDER_WAY.saturating_sub(early.iter().flatten().count()));
    let late = at_least(owed, &mut members[2..]);
    let all = numbers(early.into_iter().flatten().chain(late));
    let kept = at_least(UNDER_WAY, &mut [resume(&nodes[0], "keeper").0]);
    assert_eq!(numbers(kept), (0..UNDER_WAY).collect::<Vec<_>>(), "the group with a persistent member");
    all
}

/// The numbers in these payloads, sorted.
fn numbers(texts: impl IntoIterator<Item = String>) -> Vec<usize> {
    let mut numbers: Vec<usize> = texts.into_iter().map(|text| text.parse().expect("a number")).collect();
    numbers.sort_unstable();
    numbers
}
