//! Publishers that outpace their subscriber: no acknowledged message is dropped while the subscriber keeps reading.

use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::reason::Reason;
use bifro_tests::Broker;
use bifro_tests::stream::Stream;
use std::time::Duration;

/// Far less than what is sent.
const SHORT_QUEUES: &str = "[tenant_defaults]\ninbox_messages_max = 200\n";

#[test]
fn a_subscriber_that_reads_gets_every_message_however_short_its_queue() {
    for cores in [1, 2] {
        let broker = Broker::start(cores, SHORT_QUEUES);
        for version in [Version::V31, Version::V311, Version::V5] {
            for (qos, persistent) in [
                (QoS::AtLeastOnce, false),
                (QoS::AtLeastOnce, true),
                (QoS::ExactlyOnce, false),
                (QoS::ExactlyOnce, true),
            ] {
                let topic = format!("{version:?}-{}-{persistent}", qos as u8);
                let rest = Duration::from_millis(5);
                Stream { topic, version, qos, persistent, messages: 2_000, rest }.run(broker.tcp(), broker.tcp());
            }
        }
        assert_eq!(broker.metric("bifro_dropped_queue_full_total"), 0.0);
    }
}

/// Its publisher waits for longer than a publish may take.
#[test]
fn a_slow_subscriber_that_gets_on_is_waited_for() {
    let settings =
        "[limits]\npublish_deadline_ms = 200\n[tenant_defaults]\ninbox_messages_max = 50\nsend_maximum = 10\n";
    let broker = Broker::start(2, settings);
    for (n, version) in [Version::V311, Version::V5].into_iter().enumerate() {
        let (topic, rest, qos) = (format!("slow-{n}"), Duration::from_millis(500), QoS::AtLeastOnce);
        Stream { topic, version, qos, persistent: false, messages: 1_000, rest }.run(broker.tcp(), broker.tcp());
    }
    assert_eq!(broker.metric("bifro_dropped_queue_full_total"), 0.0);
}

#[test]
fn a_subscriber_that_takes_nothing_is_named_and_disconnected_when_its_queue_is_full() {
    let broker = Broker::start(1, "[tenant_defaults]\ninbox_messages_max = 50\nstalled_subscriber_ms = 200\n");
    let mut asleep = bifro_tests::Client::connect(broker.tcp(), Version::V5, "asleep");
    asleep.subscribe("t", QoS::AtLeastOnce);
    let mut publisher = bifro_tests::Client::connect(broker.tcp(), Version::V5, "p");
    for _ in 0..200 {
        publisher.publish_acked("t", b"x");
    }
    broker.wait_for_log("who has stalled", |line| line.contains("sub_stalled") && line.contains("asleep"));
    broker.wait_for_log("the limit", |line| line.contains("asleep") && line.contains("inbox_messages_max = 50"));
    asleep.expect_disconnect(Reason::QUOTA_EXCEEDED);
    assert_eq!(broker.metric("bifro_dropped_queue_full_total"), 0.0);
}
