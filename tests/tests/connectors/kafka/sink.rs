//! Messages that go to Kafka.

use super::server::{Kafka, PASSWORD};
use super::{connector, login};
use crate::connectors::nodes::{self, dead_letters, publish, reconfigure, until_empty, until_state};
use crate::connectors::outages::{self, Arrival};
use crate::connectors::proxy::Proxy;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::property::{PropertyId, PropertyWriter};
use bifro_tests::api::Api;
use bifro_tests::tls::Authority;
use bifro_tests::{Broker, Client};
use krafka::ConsumerRecord;
use krafka::admin::{AclOperation, AclResourceType};
use serde_json::json;
use std::time::UNIX_EPOCH;

const ALL: &str = "filters = [\"#\"]\n";

fn values(records: &[ConsumerRecord]) -> Vec<&str> {
    records.iter().map(|record| record.value_str().unwrap()).collect()
}

fn reasons(node: &Broker, name: &str) -> Vec<String> {
    dead_letters(node, name).iter().map(|letter| letter["reason"].as_str().unwrap().to_owned()).collect()
}

/// What the test of a connector says about its target.
fn trial(node: &Broker, name: &str) -> String {
    let result = Api::of(node).ok("POST /connector/test", &json!({ "connector": { "name": name } }));
    result["target_problem"].as_str().unwrap_or("ready").to_owned()
}

impl outages::Target for Kafka {
    fn keys(&self) -> String {
        format!("kind = \"kafka\"\nurl = \"kafka://{}\"", self.proxy.address)
    }

    fn proxy(&self) -> &Proxy {
        &self.proxy
    }

    fn kill(&mut self) {
        Self::kill(self);
    }

    fn start(&mut self) {
        Self::start(self);
    }

    fn freeze(&mut self) {
        self.signal(libc::SIGSTOP);
    }

    fn thaw(&mut self) {
        self.signal(libc::SIGCONT);
    }

    fn arrivals(&mut self) -> Vec<Arrival> {
        let arrival = |record: &ConsumerRecord| Arrival {
            topic: record.key_str().unwrap().to_owned(),
            payload: record.value_str().unwrap().to_owned(),
            id: record.header_str("bifro-id").unwrap().to_owned(),
        };
        self.read("out").iter().map(arrival).collect()
    }
}

/// Nothing is lost or out of order while Kafka, the network and nodes fail. Kafka creates the topic.
#[test]
fn every_message_arrives_through_outages() {
    let Some(mut kafka) = Kafka::own() else { return };
    outages::run(&mut kafka, QoS::ExactlyOnce);
}

/// The smallest configuration writes the payload as it is, into the partition that Java's client chooses for the topic.
#[test]
fn a_record_has_the_message_and_its_origin() {
    let Some(kafka) = Kafka::shared() else { return };
    kafka.create("plain", &[]);
    let node = nodes::one(&connector("plain", kafka.open, ALL), &[]);
    let now_ms = || UNIX_EPOCH.elapsed().unwrap().as_millis() as i64;
    // From `BuiltInPartitioner.partitionForKey` of kafka-clients 4.1.1.
    let partitions = [("a", 1), ("a/b", 0), ("site/7/t", 1), ("ä/\"q\"/../x", 2), ("telemetry/device-42", 1)];
    let (payload, before) = (b"\0\xff\"\r\n", now_ms());
    publish(&node, partitions.map(|(topic, _)| (topic, payload)));
    let received = before..=now_ms();
    until_empty(&node, "plain");

    let records = kafka.read("plain");
    assert_eq!(records.len(), partitions.len());
    for (topic, partition) in partitions {
        let record = records.iter().find(|record| record.key_str() == Some(topic)).unwrap();
        assert_eq!((record.partition, record.value.as_deref()), (partition, Some(&payload[..])));
        assert_eq!(["mqtt-topic", "mqtt-client-id"].map(|name| record.header_str(name).unwrap()), [topic, "publisher"]);
        assert!(received.contains(&record.timestamp) && record.header_str("bifro-id").unwrap().len() == 33);
    }
}

/// Templates choose topic, key, body and headers. A message that does not fit them is a dead letter.
#[test]
fn templates_shape_records_and_topics_stay_data() {
    let Some(kafka) = Kafka::shared() else { return };
    ["site.a", "site.b"].into_iter().for_each(|topic| kafka.create(topic, &[]));
    let keys = r#"topic = "site.${topic.1}"
        key = "${json.id?}"
        body = '{"from":${topic},"t":${json.t}}'
        headers = { unit = "${json.unit?}" }"#;
    let node = nodes::one(&connector("shaped", kafka.open, &format!("{ALL}partitions = 1\n{keys}")), &[]);
    let (full, bare) = (r#"{"id":"k","t":1.50,"unit":"C"}"#, r#"{"t":2}"#);
    publish(&node, [("a/\"x", full), ("a b", full), ("..\\ä", full), ("a", "text"), ("b/../c", bare)]);
    until_empty(&node, "shaped");

    let (a, b) = (kafka.read("site.a"), kafka.read("site.b"));
    assert_eq!([values(&a), values(&b)], [[r#"{"from":"a/\"x","t":1.50}"#], [r#"{"from":"b/../c","t":2}"#]]);
    assert_eq!((a[0].key_str(), a[0].header_str("unit")), (Some("k"), Some("C")));
    assert_eq!((b[0].key_str(), b[0].header("unit")), (None, None));
    let (reasons, causes) = (reasons(&node, "shaped"), ["does not allow", "does not allow", "not JSON"]);
    assert!(reasons.len() == 3 && reasons.iter().zip(causes).all(|(text, cause)| text.contains(cause)), "{reasons:?}");
}

/// In a backlog that is larger than a batch of the topic, records that Kafka refuses become dead letters. The others
/// arrive once and in order.
#[test]
fn refused_records_do_not_disturb_the_others() {
    let Some(kafka) = Kafka::shared() else { return };
    // A compacted topic needs keys.
    kafka.create("strict", &[("max.message.bytes", "4000"), ("cleanup.policy", "compact")]);
    let keys = "filters = [\"#\"]\npartitions = 1\nkey = \"${topic.2?}\"\npaused = true";
    let node = nodes::one(&connector("strict", kafka.open, keys), &[]);
    let good = Vec::from_iter((0..200).map(|number| number.to_string()));
    let mut messages = Vec::from_iter(good.iter().map(|text| ("a/key", text.clone())));
    messages.insert(150, ("a/key", "x".repeat(5_000)));
    messages.insert(70, ("a/key", "x".repeat(5_000)));
    messages.push(("a", "no key".to_owned()));
    publish(&node, messages);
    reconfigure(&node, "paused = true", "");
    until_empty(&node, "strict");

    assert_eq!(values(&kafka.read("strict")), good);
    let (reasons, causes) = (reasons(&node, "strict"), ["too large", "too large", "InvalidRecord"]);
    assert!(reasons.len() == 3 && reasons.iter().zip(causes).all(|(text, cause)| text.contains(cause)), "{reasons:?}");
}

/// The producer repeats a write whose answer is lost, and Kafka recognizes it.
#[test]
fn a_lost_answer_makes_no_second_record() {
    let Some(kafka) = Kafka::shared() else { return };
    kafka.create("lossy", &[]);
    let node = nodes::one(&connector("lossy", kafka.proxy.address, ALL), &[]);
    publish(&node, [("a", "before")]);
    until_empty(&node, "lossy");
    kafka.proxy.swallow_answer_to(b"unanswered");
    publish(&node, [("a", "unanswered"), ("a", "after")]);
    until_empty(&node, "lossy");
    assert_eq!(kafka.proxy.swallowed(), 1);
    assert_eq!(values(&kafka.read("lossy")), ["before", "unanswered", "after"]);
}

/// A missing topic and a missing permission hold the queue until they are repaired.
#[test]
fn a_missing_topic_or_permission_holds_the_queue() {
    let Some(kafka) = Kafka::shared() else { return };
    kafka.allow(AclResourceType::Topic, "late", AclOperation::Describe);
    let node = nodes::one(&connector("late", kafka.login, &format!("{ALL}timeout_s = 2\n{}", login("plain"))), &[]);
    publish(&node, [("a", "1"), ("a", "2")]);
    until_state(&node, "late", "held", "topic late: it does not exist");
    assert!(trial(&node, "late").contains("does not exist"));

    kafka.create("late", &[]);
    until_state(&node, "late", "held", "permission denied");
    assert!(trial(&node, "late").contains("allow Write"));

    kafka.allow(AclResourceType::Topic, "late", AclOperation::Write);
    assert_eq!(until_empty(&node, "late")["dead_letters"], 0);
    assert_eq!(trial(&node, "late"), "ready");
    assert_eq!(values(&kafka.read("late")), ["1", "2"]);
}

/// Each mechanism logs in over TLS with a client certificate. A wrong CA or password holds the queue until its file is
/// corrected.
#[test]
fn certificates_and_passwords_are_read_again() {
    let Some(kafka) = Kafka::shared() else { return };
    kafka.create("secure", &[]);
    let (identity, stranger) = (kafka.authority.issue("app", &[], false), Authority::new("another CA").pem());
    let mechanisms = ["plain", "scram-sha-256", "scram-sha-512"];
    let toml = mechanisms.map(|name| {
        let files = "password_file = 'password'\nca_file = 'ca.pem'\ncert_file = 'app.pem'\nkey_file = 'app.key'";
        let keys = format!("{ALL}topic = 'secure'\nbody = '{name}'\nsasl = '{name}'\nuser = 'app'\n{files}");
        connector(name, kafka.secure, &keys).replace("kafka://", "kafkas://")
    });
    let files = [
        ("password", "outdated"),
        ("ca.pem", &stranger),
        ("app.pem", &identity.certificate),
        ("app.key", &identity.key),
    ];
    let node = nodes::one(&toml.concat(), &files.map(|(name, text)| (name, text.as_bytes())));
    publish(&node, [("a", "")]);
    for (cause, file, right) in
        [("TLS", "ca.pem", &*kafka.authority.pem()), ("Authentication failed", "password", PASSWORD)]
    {
        mechanisms.iter().for_each(|name| _ = until_state(&node, name, "held", cause));
        std::fs::write(node.dir.join(file), right).unwrap();
    }
    mechanisms.iter().for_each(|name| _ = until_empty(&node, name));

    let records = kafka.read("secure");
    assert!(records.len() == 3 && mechanisms.iter().all(|name| values(&records).contains(name)), "{records:?}");
    assert!(!node.log_lines().iter().any(|line| line.contains(PASSWORD) || line.contains("outdated")));
}

#[test]
fn compression_tombstones_and_properties_are_used_only_if_asked_for() {
    let Some(kafka) = Kafka::shared() else { return };
    let codecs = ["none", "gzip", "snappy", "lz4"];
    let toml = codecs.map(|name| {
        kafka.create(name, &[]);
        let keys = format!("{ALL}compression = '{name}'\ntombstones = true\nproperties = true\nbody = '${{json.t}}'");
        connector(name, kafka.open, if name == "none" { ALL } else { &keys })
    });
    let (node, mut properties) = (nodes::one(&toml.concat(), &[]), Vec::new());
    PropertyWriter::new(&mut properties)
        .pair(PropertyId::UserProperty, "unit", "K")
        .pair(PropertyId::UserProperty, "mqtt-client-id", "another")
        .str(PropertyId::ContentType, "json")
        .str(PropertyId::ResponseTopic, "back")
        .binary(PropertyId::CorrelationData, b"\xff");
    let mut client = Client::connect(node.tcp(), Version::V5, "device");
    client.publish_with("a", br#"{"t":1}"#, QoS::AtLeastOnce, false, &properties);
    client.recv();
    publish(&node, [("a", "")]);
    let passed = [
        ("unit", &b"K"[..]),
        ("mqtt-content-type", b"json"),
        ("mqtt-response-topic", b"back"),
        ("mqtt-correlation-data", b"\xff"),
    ];
    for (code, name) in (0..).zip(codecs) {
        until_empty(&node, name);
        let (records, is_asked) = (kafka.read(name), code > 0);
        let headers = records[0].headers[3..].iter().map(|(name, value)| (&**name, value.as_deref().unwrap()));
        assert_eq!(Vec::from_iter(headers), if is_asked { &passed[..] } else { &[] });
        assert_eq!((kafka.codec(name), records[1].value.is_none()), (code, is_asked));
    }
}

#[test]
fn a_missing_or_denied_topic_holds_only_itself() {
    let Some(kafka) = Kafka::shared() else { return };
    kafka.allow(AclResourceType::Topic, "held.denied", AclOperation::Describe);
    ["held.good", "held.denied"].into_iter().for_each(|topic| kafka.create(topic, &[]));
    let keys = format!("{ALL}partitions = 1\ntopic = 'held.${{topic}}'\n{}", login("plain"));
    let (node, topics) = (nodes::one(&connector("holds", kafka.login, &keys), &[]), ["denied", "missing", "good"]);
    publish(&node, ["1", "2"].into_iter().flat_map(|payload| topics.map(|topic| (topic, payload))));
    nodes::until("the good topic has all", || kafka.read("held.good").len() == 2);
    until_state(&node, "holds", "held", "topic held.");
    kafka.create("held.missing", &[]);
    kafka.allow(AclResourceType::Topic, "held.denied", AclOperation::Write);
    until_empty(&node, "holds");
    for topic in topics {
        assert_eq!(values(&kafka.read(&format!("held.{topic}"))), ["1", "2"], "{topic}");
    }
}

#[test]
fn a_wrong_advertised_address_is_named() {
    let Some(&Kafka { astray: [listener, advertised], .. }) = Kafka::shared() else { return };
    let node = nodes::one(&connector("astray", listener, ALL), &[]);
    publish(&node, [("a", "1")]);
    until_state(&node, "astray", "held", &format!("advertises {advertised}"));
}
