//! Records that come in from Kafka.

use super::server::{Kafka, PARTITIONS};
use super::{connector, login};
use crate::connectors::nodes::{self, dead_letters, number, publish, reconfigure, until, until_queue, until_state};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::{Broker, Client, PATIENCE, cluster};
use krafka::Record;
use krafka::admin::{AclOperation, AclResourceType};
use krafka::consumer::TopicPartition;
use serde_json::json;
use std::ops::Range;
use std::time::Instant;

/// A queue that keeps what comes in.
const KEPT: &str = "[[queue]]\nname = \"kept\"\nfilters = [\"kafka/#\"]\npartitions = 1\n";

fn numbered(topic: &str, numbers: Range<u32>) -> Vec<Record> {
    numbers.map(|number| Record::new(topic, number.to_string()).key((number % 7).to_string())).collect()
}

/// Checks that the queue has each number below `count` once, in order within its key.
fn assert_kept(node: &Broker, count: u32) {
    until_queue(node, "kept", |queue| number(queue, "messages") >= count.into());
    let entries = Api::of(node).list("/queue/messages", &json!({ "name": "kept" }));
    let mut numbers =
        Vec::from_iter(entries.iter().map(|it| it["message"]["payload"].as_str().unwrap().parse().unwrap()));
    let mut expected = Vec::from_iter(0..count);
    [&mut numbers, &mut expected].into_iter().for_each(|all| all.sort_by_key(|number: &u32| number % 7));
    assert_eq!(numbers, expected);
}

/// The consumer group that a connector's declaration names.
fn group(node: &Broker, name: &str) -> String {
    let shown = Api::of(node).ok("GET /connector", &json!({ "name": name }));
    shown["config"]["client_id"].as_str().unwrap_or_default().to_owned()
}

/// It needs no Kafka, so the readers only fail to connect.
fn unreachable_source() -> (String, serde_json::Value) {
    let config = json!({ "name": "api", "kind": "kafka", "url": "kafka://127.0.0.1:1", "incoming": ["t"] });
    (connector("file", ([127, 0, 0, 1], 1).into(), "incoming = ['t']"), config)
}

#[test]
fn each_cluster_has_its_own_groups_and_keeps_them() {
    let (toml, config) = unreachable_source();
    let groups = |node: &Broker| {
        Api::of(node).ok("PUT /connector", &config);
        until_state(node, "file", "retrying", "cannot connect");
        [group(node, "api"), group(node, "file")]
    };
    let (three, [one, other]) = (nodes::three(&toml, &[]), [(); 2].map(|()| nodes::one(&toml, &[])));
    let all = [&three[0], &one, &other].map(groups);
    assert_eq!(std::collections::BTreeSet::from_iter(all.as_flattened()).len(), 6, "{all:?}");
    assert_eq!([groups(&three[2]), groups(&one.stop().restart())], all[..2]);
}

#[test]
fn a_connector_of_the_previous_release_keeps_its_group() {
    let Some(previous) = bifro_tests::release::released() else { return };
    let (toml, config) = unreachable_source();
    let toml = format!("[[listener]]\nprotocol = 'tcp'\nbind = '127.0.0.1:0'\n{toml}");
    let node = Broker::begin_as(&previous, 1, &toml, &[]).until_ready();
    Api::of(&node).ok("PUT /connector", &config);
    let node = node.stop().restart_as(&bifro_tests::process::binaries().join("bifro-uring"));
    Api::of(&node).ok("PUT /connector", &config);
    until_state(&node, "file", "retrying", "cannot connect");
    assert_eq!([group(&node, "api"), group(&node, "file")], ["", ""]);
}

fn subscriber(node: &Broker, filter: &str) -> Client {
    let mut client = Client::connect(node.tcp(), Version::V5, "subscriber");
    client.subscribe(filter, QoS::ExactlyOnce);
    client
}

/// Key and headers become properties, and can name the topic. A record that cannot be published is a dead letter, and
/// an aborted one is left out.
#[test]
fn records_become_messages() {
    let Some(kafka) = Kafka::shared() else { return };
    kafka.create("orders", &[]);
    let keys = "incoming = [\"orders\"]\nincoming_topic = \"${topic}/${property.kafka-key}\"";
    let node = nodes::one(&connector("orders", kafka.open, keys), &[]);
    let mut client = subscriber(&node, "orders/#");
    let record = |key: &'static [u8], value: &'static [u8]| Record::new("orders", value).key(key).partition(0);
    let full = record(b"ab", b"\0\xff").header("unit", "C").header("binary", &b"\xff"[..]).header("nul", "\0");
    kafka.write([full, record(b"\xff", b"binary key"), record(b"#", b"wildcard"), record(b"a/b", b"levels")]);
    kafka.with(async |kafka| {
        let producer = kafka.producer().build_transactional("orders").await?;
        producer.begin()?;
        _ = producer.send(record(b"a", b"aborted")).await?;
        producer.abort().await
    });
    until("the offset passes the aborted record and its marker", || kafka.committed(&group(&node, "orders")) == 6);
    kafka.write([record(b"gone", b"").without_value()]);

    let received = client.recv_publishes(2);
    let [Packet::Publish(full), Packet::Publish(tombstone)] = [0, 1].map(|at| received[at].packet()) else { panic!() };
    assert_eq!((full.topic, full.payload, full.qos), ("orders/ab", &b"\0\xff"[..], QoS::AtLeastOnce));
    assert_eq!(
        Vec::from_iter(full.properties.all.user_properties()),
        [("kafka-id", "orders/0/0"), ("kafka-key", "ab"), ("unit", "C"), ("bifro-via", &group(&node, "orders"))]
    );
    assert_eq!((tombstone.topic, tombstone.payload), ("orders/gone", &b""[..]));
    until_queue(&node, "orders", |queue| queue["dead_letters"] == 3);
    let letters = dead_letters(&node, "orders");
    assert!(
        ["binary key", "wildcard", "levels"]
            .iter()
            .all(|text| letters.iter().any(|it| it["message"]["payload"] == *text))
    );
}

/// A backlog is not committed while the broker refuses its messages, so it is still there after a crash.
#[test]
fn only_published_records_are_committed() {
    let Some(kafka) = Kafka::shared() else { return };
    kafka.create("backlog", &[]);
    kafka.write(numbered("backlog", 0..100));
    let full = "[[queue]]\nname = \"full\"\nfilters = [\"kafka/#\"]\npartitions = 1\nmax_mib = 1\n";
    let source = connector("backlog", kafka.open, "incoming = [\"backlog\"]\nclient_id = \"ours\"\npaused = true");
    let node = nodes::one(&format!("{full}{source}"), &[]);
    let mut filler = Client::connect(node.tcp(), Version::V5, "filler");
    for bytes in [60_000, 1_000, 0] {
        while !filler.publish_acked("kafka/filler", &vec![0; bytes]).is_error() {}
    }
    let refused = number(&until_queue(&node, "full", |queue| number(queue, "refused") >= 3), "refused");
    reconfigure(&node, "paused = true", "");
    until_queue(&node, "full", |queue| number(queue, "refused") > refused);
    assert_eq!(kafka.committed("ours"), 0);

    let node = node.crash().restart();
    let waiting = number(&until_queue(&node, "full", |queue| number(queue, "messages") > 0), "messages");
    reconfigure(&node, "max_mib = 1", "max_mib = 2");
    until("all is committed", || kafka.committed("ours") == 100);
    until_queue(&node, "full", |queue| number(queue, "messages") >= waiting + 100);
}

/// Three nodes bring each record in once. Another node goes on within seconds when the reader's node is killed.
#[test]
fn a_cluster_reads_once_and_survives_its_reader() {
    let Some(kafka) = Kafka::shared() else { return };
    kafka.create("once", &[]);
    let mut nodes = nodes::three(&format!("{KEPT}{}", connector("once", kafka.open, "incoming = [\"once\"]")), &[]);
    kafka.write(numbered("once", 0..200));
    until("all is committed", || kafka.committed(&group(&nodes[0], "once")) == 200);
    assert_kept(&nodes[0], 200);

    let queue = until_queue(&nodes[0], "once", |queue| queue["partitions"][0]["reader"].is_string());
    let reader = nodes.iter().position(|node| queue["partitions"][0]["reader"] == cluster::id(node)).unwrap();
    let (_crashed, killed_at) = (nodes.remove(reader).crash(), Instant::now());
    kafka.write(numbered("once", 200..400));
    until("the rest is committed", || kafka.committed(&group(&nodes[0], "once")) == 400);
    assert!(killed_at.elapsed() < 2 * PATIENCE, "{:?}", killed_at.elapsed());
    assert_kept(&nodes[0], 400);
}

/// A missing topic or permission is shown, and repeats no message. Partitions that are added later are read too.
#[test]
fn a_source_waits_for_its_topic_and_permissions() {
    let Some(kafka) = Kafka::shared() else { return };
    let (topic, group) = (AclResourceType::Topic, AclResourceType::Group);
    kafka.allow(topic, "guarded", AclOperation::Describe);
    kafka.allow(group, "guarded", AclOperation::Describe);
    let source = connector(
        "guarded",
        kafka.login,
        &format!("incoming = [\"guarded\"]\nclient_id = 'guarded'\n{}", login("scram-sha-256")),
    );
    let node = nodes::one(&format!("{KEPT}{source}"), &[]);
    until_state(&node, "guarded", "held", "does not exist");
    kafka.create("guarded", &[]);
    kafka.write(numbered("guarded", 0..20));
    until_state(&node, "guarded", "held", "allow Read");
    kafka.allow(topic, "guarded", AclOperation::Read);
    until_state(&node, "guarded", "held", "group guarded: permission denied");
    kafka.allow(group, "guarded", AclOperation::Read);
    until_state(&node, "guarded", "running", "");
    assert_kept(&node, 20);

    let grown = [("guarded", PARTITIONS + 1)];
    kafka.with(async |kafka| {
        kafka.admin().create_partitions(grown, Default::default()).await?.remove("guarded").unwrap()
    });
    let count = || kafka.with(async |kafka| kafka.producer().build().await?.partitions_for("guarded").await).len();
    until("Kafka has the partition", || count() > PARTITIONS as usize);
    kafka.write([Record::new("guarded", "20").partition(PARTITIONS)]);
    assert_kept(&node, 21);
}

/// A connector that reads what it writes brings a message back once. With two connectors, the second round ends as a
/// dead letter.
#[test]
fn a_topic_that_is_written_and_read_does_not_loop() {
    let Some(kafka) = Kafka::shared() else { return };
    ["echo", "round"].into_iter().for_each(|topic| kafka.create(topic, &[]));
    let toml = [
        connector("echo", kafka.open, "filters = [\"a\", \"kafka/echo\"]\nincoming = [\"echo\"]"),
        connector("round", kafka.open, "filters = [\"b\", \"kafka/round\"]"),
        connector("back", kafka.open, "incoming = [\"round\"]"),
    ];
    let node = nodes::one(&format!("{KEPT}{}", toml.concat()), &[]);
    publish(&node, [("a", "0"), ("b", "1")]);
    until("the echo is committed", || kafka.committed(&group(&node, "echo")) == 1);
    until_queue(&node, "back", |queue| queue["dead_letters"] == 1);
    assert!(dead_letters(&node, "back")[0]["reason"].as_str().unwrap().contains("loop"));
    assert_kept(&node, 2);
    assert_eq!(nodes::until_empty(&node, "echo")["received"], 1);
    assert_eq!((kafka.read("echo").len(), kafka.read("round").len()), (1, 2));
}

/// The offsets of the old topic must not skip the first records of the new one.
#[test]
fn a_topic_that_is_created_again_is_read_from_its_beginning() {
    let Some(kafka) = Kafka::shared() else { return };
    kafka.create("again", &[]);
    let node = nodes::one(&connector("again", kafka.open, &format!("incoming = [\"again\"]\n{KEPT}")), &[]);
    kafka.write(numbered("again", 0..30));
    assert_kept(&node, 30);
    kafka
        .with(async |kafka| kafka.admin().delete_topics(["again"], Default::default()).await?.remove("again").unwrap());
    kafka.create("again", &[]);
    kafka.write(numbered("again", 30..100));
    until("all records have come in", || {
        let entries = Api::of(&node).list("/queue/messages", &json!({ "name": "kept" }));
        (30..100).all(|number| entries.iter().any(|it| it["message"]["payload"] == *number.to_string()))
    });
}

/// Only what was there at first is left out: not what comes during a pause, or in a topic that is created later.
#[test]
fn a_source_starts_at_the_end_once_and_a_missing_topic_holds_only_itself() {
    let Some(kafka) = Kafka::shared() else { return };
    kafka.create("news", &[]);
    kafka.write(numbered("news", 100..110));
    let keys = format!("incoming = ['news.later', 'news']\nstart = 'latest'\npaused = false\n{KEPT}");
    let node = nodes::one(&connector("news", kafka.open, &keys), &[]);
    until_state(&node, "news", "held", "topic news.later: it does not exist");
    reconfigure(&node, "paused = false", "paused = true");
    until_state(&node, "news", "paused", "");
    kafka.write(numbered("news", 0..10));
    reconfigure(&node, "paused = true", "");
    assert_kept(&node, 10);
    kafka.create("news.later", &[]);
    kafka.write(numbered("news.later", 10..20));
    assert_kept(&node, 20);
    until_state(&node, "news", "running", "");
}

#[test]
fn records_that_kafka_has_deleted_unread_are_counted() {
    let Some(kafka) = Kafka::shared() else { return };
    kafka.create("brief", &[]);
    kafka.write([9, 9, 9, 9, 0].map(|number| Record::new("brief", number.to_string()).partition(0)));
    kafka.with(async |kafka| {
        let (admin, at) = (kafka.admin(), |offset| [(TopicPartition::new("brief", 0), offset)]);
        admin.alter_consumer_group_offsets("brief", at(1), Default::default()).await?;
        admin.delete_records(at(4), Default::default()).await
    });
    let node =
        nodes::one(&connector("brief", kafka.open, &format!("incoming = ['brief']\nclient_id = 'brief'\n{KEPT}")), &[]);
    assert_kept(&node, 1);
    node.wait_for_metric("bifro_api_records_missed_total", |missed| missed == 3.0);
}
