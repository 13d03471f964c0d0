//! Backlogs and retained messages that are larger than the memory budget, and that outlast a change of the release.

use super::{payload, persistent};
use bifro_core::client::Version::V5;
use bifro_core::message::QoS::{AtLeastOnce, ExactlyOnce};
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::process::{DEFAULT_RANGES, binaries};
use bifro_tests::release::released;
use bifro_tests::{Broker, Client, PATIENCE};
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

fn leave(broker: &Broker, id: &str, filter: &str) {
    let (mut client, _) = Client::connect_with(broker.tcp(), &persistent(V5, id));
    client.subscribe(filter, ExactlyOnce);
    client.disconnect();
}

fn publish(broker: &Broker, numbers: Range<usize>, topic: impl Fn(usize) -> String, retain: bool) {
    let mut publisher = Client::connect(broker.tcp(), V5, "publisher");
    for n in numbers {
        publisher.publish(&topic(n), value(n).as_bytes(), AtLeastOnce, retain);
        let answer = publisher.recv();
        assert!(matches!(answer.packet(), Packet::PubAck(ack) if !ack.reason.is_error()), "{n}: {answer:?}");
    }
}

fn numbers(client: &mut Client, count: usize) -> Vec<usize> {
    let number = |text: String| text.parse().ok().filter(|n| value(*n) == text).expect("a whole payload");
    client.recv_publishes(count).iter().map(payload).map(number).collect()
}

fn drain(broker: &Broker, id: &str, expected: Range<usize>) {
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
        broker.wait_for_metric("bifro_retained_resident_bytes", |bytes| bytes < f64::from(17 << 20));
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

/// The previous release reads tables that have skipped the journal. It changes the queues, but not their summaries.
#[test]
fn a_backlog_outlasts_the_way_back_and_is_counted_again_once() {
    let Some(previous) = released() else { return };
    let broker = Broker::start(1, "[store]\nranges = 1\ncheckpoint_mib = 16\n");
    ["early", "late"].iter().for_each(|id| leave(&broker, id, "t"));
    publish(&broker, 0..200, |_| "t".into(), false);
    broker.wait_for_metric("bifro_kv_checkpoints_total", |checkpoints| checkpoints > 0.0);
    let broker = broker.crash().restart_as(&previous);
    drain(&broker, "early", 0..200);
    publish(&broker, 200..210, |_| "t".into(), false);
    let broker = broker.stop().restart_as(&binaries().join("bifro-uring"));
    assert_eq!(["bifro_inbox_messages", "bifro_ranges_recounted_total"].map(|name| broker.metric(name)), [220.0, 1.0]);
    publish(&broker, 210..211, |_| "t".into(), false);
    let broker = broker.crash().restart();
    assert_eq!(["bifro_inbox_messages", "bifro_ranges_recounted_total"].map(|name| broker.metric(name)), [222.0, 0.0]);
    drain(&broker, "early", 200..211);
    drain(&broker, "late", 0..211);
}
