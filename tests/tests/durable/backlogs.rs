//! Backlogs and retained messages that are larger than the memory budget.

use super::{payload, persistent};
use bifro_core::client::Version::V5;
use bifro_core::message::QoS::{AtLeastOnce, AtMostOnce, ExactlyOnce};
use bifro_core::timing::BACKLOG_SILENCE_MAX;
use bifro_mqtt::codec::AckKind;
use bifro_mqtt::packet::{Packet, Subscribe, SubscribeFilter, SubscribeFilters};
use bifro_mqtt::property::Properties;
use bifro_tests::api::Api;
use bifro_tests::process::DEFAULT_RANGES;
use bifro_tests::{Broker, Client, PATIENCE, Received};
use serde_json::json;
use std::ops::Range;

/// One range, so that a message for several sessions is stored once.
const SMALL: &str =
    "[node]\nmemory_budget_mib = 64\n[store]\nranges = 1\n[tenant_defaults]\ninbox_bytes_max = 1000000000\n";
/// With these many payloads of [`value`], that budget is exceeded.
const COUNT: usize = 1_500;

fn value(n: usize) -> String {
    format!("{n:050000}")
}

pub(crate) fn leave(broker: &Broker, id: &str, filter: &str) {
    let (mut client, _) = Client::connect_with(broker.tcp(), &persistent(V5, id));
    client.subscribe(filter, ExactlyOnce);
    client.disconnect();
}

pub(crate) fn publish(broker: &Broker, numbers: Range<usize>, topic: impl Fn(usize) -> String, retain: bool) {
    let mut publisher = Client::connect(broker.tcp(), V5, "publisher");
    for n in numbers {
        publisher.publish(&topic(n), value(n).as_bytes(), AtLeastOnce, retain);
        let answer = publisher.recv();
        assert!(matches!(answer.packet(), Packet::PubAck(ack) if !ack.reason.is_error()), "{n}: {answer:?}");
    }
}

pub(crate) fn numbers(client: &mut Client, count: usize) -> Vec<usize> {
    let number = |text: String| text.parse().ok().filter(|n| value(*n) == text).expect("a whole payload");
    client.recv_publishes(count).iter().map(payload).map(number).collect()
}

pub(crate) fn drain(broker: &Broker, id: &str, expected: Range<usize>) {
    let (mut client, _) = Client::connect_with(broker.tcp(), &persistent(V5, id));
    assert_eq!(numbers(&mut client, expected.len()), Vec::from_iter(expected), "{id}");
    client.expect_silence();
    client.disconnect();
}

#[test]
fn broadcasts_and_messages_of_groups_wait_on_disk_and_a_start_reads_none() {
    let broker = Broker::start(1, SMALL);
    let sessions = [("one", "t"), ("other", "t"), ("member", "$share/g/t")];
    sessions.iter().for_each(|(id, filter)| leave(&broker, id, filter));
    publish(&broker, 0..COUNT, |_| "t".into(), false);
    let broker = broker.crash().restart();
    assert_eq!(broker.metric("bifro_inbox_messages"), 3.0 * COUNT as f64);
    assert!(broker.metric("bifro_inbox_resident_bytes") < 10_000.0);
    assert_eq!(broker.metric("bifro_ranges_recounted_total"), 0.0);
    sessions.iter().for_each(|(id, _)| drain(&broker, id, 0..COUNT));
    broker.wait_for_metric("bifro_inbox_bytes", |bytes| bytes == 0.0);
}

#[test]
fn retained_payloads_that_do_not_fit_the_cache_are_read_from_disk() {
    let mut broker = Broker::start(1, SMALL);
    publish(&broker, 0..COUNT, |n| format!("r/{n:04}"), true);
    for _before_and_after_a_crash in 0..2 {
        let mut reader = Client::connect(broker.tcp(), V5, "reader");
        for (filter, expected) in [("r/0007", 7..8), ("r/+", 0..COUNT)] {
            reader.subscribe(filter, AtLeastOnce);
            assert_eq!(numbers(&mut reader, expected.len()), Vec::from_iter(expected));
        }
        let api = Api::of(&broker);
        assert_eq!(api.list("/retained", &json!({ "filter": "#" })).len(), COUNT);
        assert_eq!(api.ok("GET /retained/message", &json!({ "topic": "r/0003" }))["message"]["payload"], value(3));
        assert!(broker.metric("bifro_retained_disk_reads_total") > 0.0);
        broker.wait_for_metric("bifro_retained_resident_bytes", |bytes| bytes < f64::from(9 << 20));
        broker = broker.crash().restart();
    }
}

/// Each of the many ranges needs a sync for its checkpoint, so they fall behind.
#[test]
fn a_publisher_that_is_faster_than_the_checkpoints_is_not_refused() {
    let broker = Broker::start(1, &format!("[node]\nmemory_budget_mib = 64\n{DEFAULT_RANGES}"));
    let mut publisher = Client::connect(broker.tcp(), V5, "publisher");
    for first in (0..2 * COUNT).step_by(50) {
        (first..first + 50).for_each(|n| _ = publisher.publish(&format!("r/{n}"), &[7; 50_000], AtLeastOnce, true));
        for answer in (0..50).map(|_| publisher.recv_within(3 * PATIENCE).flatten().expect("an answer")) {
            assert!(matches!(answer.packet(), Packet::PubAck(ack) if !ack.reason.is_error()), "{first}: {answer:?}");
        }
    }
}

#[test]
fn sessions_that_return_at_once_share_a_part_of_the_budget_and_silent_ones_stop_no_other() {
    const SESSIONS: usize = 40;
    const EACH: usize = 50;
    let broker = Broker::start(1, SMALL);
    (0..=SESSIONS).for_each(|n| leave(&broker, &n.to_string(), &n.to_string()));
    publish(&broker, 0..EACH * (SESSIONS + 1), |n| (n / EACH).to_string(), false);
    let connect = |n: usize| Client::connect_with(broker.tcp(), &persistent(V5, &n.to_string())).0;
    let mut silent = Vec::from_iter((0..SESSIONS).map(connect));
    silent.iter_mut().for_each(|client| assert!(matches!(client.recv().packet(), Packet::Publish(_))));
    drain(&broker, &SESSIONS.to_string(), SESSIONS * EACH..(SESSIONS + 1) * EACH);
    assert_eq!(broker.metric("bifro_inboxes_receiving"), SESSIONS as f64);
    // Their backlogs have 100 MB. The first ones got more than their share of 4 MiB, because they were alone.
    assert!(broker.metric("bifro_inbox_resident_bytes") < f64::from(24 << 20));
}

#[test]
fn a_backlog_that_waits_for_memory_delays_no_publish_and_stays_ahead_of_retained_messages() {
    let broker = Broker::start(1, SMALL);
    leave(&broker, "device", "t");
    publish(&broker, 0..120, |_| "t".into(), false);
    publish(&broker, 120..121, |_| "state".into(), true);
    let (mut client, _) = Client::connect_with(broker.tcp(), &persistent(V5, "device"));
    let state = SubscribeFilter {
        filter: "state",
        qos: AtLeastOnce,
        no_local: false,
        retain_as_published: false,
        retain_handling: 0,
    };
    let (packet_id, mut scratch) = (client.packet_id(), Vec::new());
    let filters = SubscribeFilters::encode([state], &mut scratch);
    client.send(&Packet::Subscribe(Subscribe { packet_id, properties: Properties::default(), filters }));
    client.publish("online", b"", AtLeastOnce, false);
    // The client acknowledges nothing until it has its PUBACK, and then for longer than a backlog may be silent.
    let mut received = Vec::new();
    while received.last().is_none_or(|last: &Received| !matches!(last.packet(), Packet::PubAck(_))) {
        received.push(client.recv());
    }
    received.extend(std::iter::from_fn(|| client.recv_within(BACKLOG_SILENCE_MAX * 5 / 4).flatten()));
    received.retain(|received| matches!(received.packet(), Packet::Publish(_)));
    assert!(received.len() < 120, "the allowance holds fewer");
    for received in &received {
        let Packet::Publish(publish) = received.packet() else { continue };
        client.ack(AckKind::PubAck, publish.packet_id.expect("QoS 1"));
    }
    received.extend(client.recv_publishes(121 - received.len()));
    assert!(received.iter().map(payload).eq((0..121).map(value)));
}

#[test]
fn qos_0_for_an_absent_client_leaves_memory_for_the_others() {
    let broker = Broker::start(1, SMALL);
    ["large", "small"].iter().for_each(|id| leave(&broker, id, id));
    let mut publisher = Client::connect(broker.tcp(), V5, "flood");
    (0..COUNT).for_each(|n| _ = publisher.publish("large", value(n).as_bytes(), AtMostOnce, false));
    publisher.publish("small", value(0).as_bytes(), AtMostOnce, false);
    assert!(!publisher.publish_acked("small", value(1).as_bytes()).is_error());
    drain(&broker, "small", 0..2);
    let dropped = broker.metric("bifro_dropped_queue_full_total") as usize;
    assert!((COUNT / 2..COUNT * 3 / 4).contains(&dropped), "a third of the budget holds the rest: {dropped}");
    broker.wait_for_metric("bifro_inbox_messages", |queued| queued as usize + dropped == COUNT);
}

#[test]
fn a_large_broadcast_is_stored_range_by_range_within_the_budget() {
    let broker = Broker::start(1, &format!("[node]\nmemory_budget_mib = 64\n{DEFAULT_RANGES}"));
    (0..60).for_each(|n| leave(&broker, &n.to_string(), "firmware"));
    let mut publisher = Client::connect(broker.tcp(), V5, "publisher");
    publisher.publish("firmware", &vec![7; 2 << 20], AtLeastOnce, false);
    let answer = publisher.recv_within(6 * PATIENCE).flatten().expect("an answer");
    assert!(matches!(answer.packet(), Packet::PubAck(ack) if !ack.reason.is_error()), "{answer:?}");
    assert!(broker.metric("bifro_memory_used_bytes") < f64::from(64 << 20));
    assert!(broker.peak_resident_bytes() < 200 << 20, "its copies have 120 MiB, and each is made three times");
    assert_eq!(broker.metric("bifro_inbox_messages"), 60.0);
}
