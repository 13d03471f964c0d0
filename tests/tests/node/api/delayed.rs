//! Delayed publish on one node.

use super::{connect, kept, node, node_with, of_user, text};
use bifro_core::client::Version::{V5, V311};
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::property::{PropertyId, PropertyWriter};
use bifro_mqtt::reason::Reason;
use bifro_tests::api::{Api, Device};
use bifro_tests::release::{Release, released};
use bifro_tests::{Broker, Client, ConnectOptions};
use serde_json::{Value, json};
use std::time::{Duration, Instant, UNIX_EPOCH};

fn subscribed(broker: &Broker, options: &ConnectOptions, filter: &str) -> Client {
    let mut client = connect(broker, options);
    assert_eq!(client.subscribe(filter, QoS::AtLeastOnce), 1);
    client
}

fn listener(broker: &Broker, filter: &str) -> Client {
    subscribed(broker, &ConnectOptions::new(V5, ""), filter)
}

fn waiting(api: &Api, query: &Value) -> Vec<String> {
    api.column("/delayed", query, "/message/topic")
}

#[test]
fn messages_come_when_they_are_due_and_keep_their_order() {
    let (broker, api) = node();
    let (mut device, mut sender) = (listener(&broker, "lamp"), Client::connect(broker.tcp(), V311, "sender"));
    let (began, today) = (Instant::now(), UNIX_EPOCH.elapsed().expect("after 1970").as_secs());
    sender.publish_acked(&format!("$delayed/{}/lamp", today + 5), b"by date");
    (0..300).for_each(|n| _ = sender.publish("$delayed/2/lamp", n.to_string().as_bytes(), QoS::AtMostOnce, false));
    assert!(api.ok("POST /publish", &json!({ "topic": "$delayed/600/lamp", "qos": 1 }))["due_at"].is_string());
    assert_eq!(text(&device.recv_publish()), "lamp=0");
    assert!(began.elapsed() >= Duration::from_secs(2));
    let rest = Vec::from_iter(device.recv_publishes(300).iter().map(text));
    assert_eq!(Vec::from_iter(rest.iter().filter(|it| *it != "lamp=by date")).len(), 299);
    assert!(rest.iter().filter_map(|it| it["lamp=".len()..].parse::<u32>().ok()).eq(1..300));
    assert!(UNIX_EPOCH.elapsed().expect("after 1970").as_secs() >= today + 5);
    sender.publish_acked(&format!("$delayed/{}/lamp", today - 60), b"overdue");
    assert_eq!(text(&device.recv_publish()), "lamp=overdue");
    assert_eq!(waiting(&api, &json!({})), ["lamp"]);
    broker.wait_for_metric("bifro_delayed_messages", |count| count == 1.0);
    assert_eq!(broker.metric("bifro_delayed_published_total"), 302.0);
}

#[test]
fn flags_properties_and_a_large_payload_survive_a_crash() {
    let broker = Broker::start(2, "[tenant_defaults]\npayload_bytes_max = 2000000");
    subscribed(&broker, &kept("device"), "#").disconnect();
    let (mut sender, mut properties) = (Client::connect(broker.tcp(), V5, "sender"), vec![0x02, 0, 0, 0, 60]);
    PropertyWriter::new(&mut properties).pair(PropertyId::UserProperty, "unit", "lux");
    let large = Vec::from_iter((0..1_500_000).map(|n: u32| n as u8));
    sender.publish_with("$delayed/3/image", &large, QoS::AtLeastOnce, true, &properties);
    assert!(matches!(sender.recv().packet(), Packet::PubAck(ack) if !ack.reason.is_error()));
    let broker = broker.crash().restart();
    let mut received = vec![connect(&broker, &kept("device")).recv_publish()];
    Api::of(&broker).until("GET /retained", &json!({}), |page| page["items"][0]["message"]["topic"] == "image");
    received.push(listener(&broker, "image").recv_publish());
    for one in &received {
        let Packet::Publish(publish) = one.packet() else { panic!("not a publish: {one:?}") };
        assert!(publish.topic == "image" && publish.payload == large);
        assert_eq!(Vec::from_iter(publish.properties.all.user_properties()), [("unit", "lux")]);
    }
}

#[test]
fn the_expiry_begins_when_a_message_is_due() {
    let (broker, _) = node();
    let mut device = listener(&broker, "lamp");
    device.publish_with("$delayed/3/lamp", b"", QoS::AtMostOnce, false, &[0x02, 0, 0, 0, 2]);
    assert_eq!(text(&device.recv_publish()), "lamp=");
}

#[test]
fn a_wrong_delay_is_refused_with_its_reason_and_never_sent() {
    let (broker, api) = node();
    let (mut all, mut sender) = (listener(&broker, "#"), Client::connect(broker.tcp(), V5, "sender"));
    all.subscribe("$delayed/#", QoS::AtLeastOnce);
    for (rest, why) in [
        ("10s/a", "not a whole number"),
        ("-1/a", "not a whole number"),
        ("99999999/a", "too long"),
        ("1800000000000/a", "too long"),
        ("5", "no topic"),
        ("5/$delayed/5/a", "two delays"),
    ] {
        let topic = format!("$delayed/{rest}");
        sender.publish(&topic, b"", QoS::AtLeastOnce, false);
        let answer = sender.recv();
        let Packet::PubAck(ack) = answer.packet() else { panic!("{topic}: {answer:?}") };
        assert_eq!(ack.reason, Reason::TOPIC_NAME_INVALID, "{topic}");
        assert!(String::from_utf8_lossy(answer.bytes()).contains(why), "{topic}: {answer:?}");
        assert!(api.ctl(&["publish", "-t", &topic, "-m", ""], 1).contains(why), "{topic}");
    }
    assert_closes(&broker, "$delayed/soon/a");
    broker.wait_for_metric("bifro_delayed_refused_total", |refused| refused == 7.0);
    let will = Some(("$delayed/soon/a".to_owned(), Vec::new(), QoS::AtMostOnce, false, Vec::new()));
    let refusal = Client::open(broker.tcp(), V5).login(&ConnectOptions { will, ..ConnectOptions::new(V5, "will") });
    assert_eq!(refusal.err(), Some(Reason::TOPIC_NAME_INVALID));
    all.expect_silence();
    assert_eq!(waiting(&api, &json!({})), [""; 0]);
}

#[test]
fn a_will_can_be_delayed() {
    let (broker, api) = node();
    let will = Some(("$delayed/600/gone".to_owned(), Vec::new(), QoS::AtLeastOnce, false, Vec::new()));
    drop(connect(&broker, &ConnectOptions { will, ..ConnectOptions::new(V311, "device") }));
    let page = api.until("GET /delayed", &json!({}), |page| page["items"][0].is_object());
    assert_eq!([&page["items"][0]["client_id"], &page["items"][0]["message"]["topic"]], ["device", "gone"]);
}

#[test]
fn rules_apply_to_the_topic_and_a_right_that_has_ended_ends_the_messages() {
    let (broker, api) = node_with("", "[acl]\nfile = \"acl\"\n", &[("acl", b"deny publish secret\nallow all #\n")]);
    let mut reader = subscribed(&broker, &of_user("acme/ann", ConnectOptions::new(V5, "reader")), "#");
    let mut senders = ["removed", "denied", "kept"].map(|user| {
        let mut sender = Device::add(&api, "acme", user).connect(broker.tcp()).expect("its secret");
        assert_eq!(sender.publish_acked("$delayed/0/secret", b""), Reason::NOT_AUTHORIZED);
        (user, sender)
    });
    let due = UNIX_EPOCH.elapsed().expect("after 1970").as_secs() + 5;
    for (user, sender) in &mut senders {
        assert_eq!(sender.publish_acked(&format!("$delayed/{due}/lamp"), user.as_bytes()), Reason::SUCCESS);
    }
    api.ok("DELETE /user", &json!({ "tenant": "acme", "user": "removed" }));
    let rules = json!({ "tenant": "acme", "scope": "user", "name": "denied", "rules": ["deny all lamp"] });
    assert!(api.ok("PUT /rules", &rules)["warnings"].to_string().contains("deny now: 1;"));
    assert!(api.ok("POST /rules/add", &rules)["warnings"].to_string().contains("deny now: 1;"));
    assert_eq!(text(&reader.recv_publish()), "lamp=kept");
    reader.expect_silence();
    assert_eq!(broker.metric("bifro_dropped_delayed_total"), 1.0, "the other one was cancelled");
}

#[test]
fn a_new_password_keeps_the_messages_and_the_removal_from_a_file_ends_them() {
    let (broker, api) = node();
    let mut reader = listener(&broker, "lamp");
    let rotated = Device::add(&api, "default", "rotated").connect(broker.tcp()).expect("its secret");
    let in_file = |user| connect(&broker, &of_user(user, ConnectOptions::new(V5, user)));
    let mut senders = [("rotated", rotated), ("alice", in_file("alice")), ("ann", in_file("acme/ann"))];
    let due = UNIX_EPOCH.elapsed().expect("after 1970").as_secs() + 6;
    for (user, sender) in &mut senders {
        assert_eq!(sender.publish_acked(&format!("$delayed/{due}/lamp"), user.as_bytes()), Reason::SUCCESS);
    }
    let changed = api.ok("PATCH /user", &json!({ "user": "rotated", "generate_secret": true }));
    assert!(changed["notice"].as_str().is_some_and(|it| it.contains("wait: 1; to cancel them")), "{changed}");
    let file = broker.dir.join("passwords");
    let of_zoe = std::fs::read_to_string(&file).expect("it exists").lines().last().expect("a line").to_owned();
    std::fs::write(file, of_zoe.replace("zenith/zoe", "alice")).expect("it is the test's");
    broker.reload();
    senders.iter_mut().for_each(|(_, sender)| sender.expect_disconnect(Reason::NOT_AUTHORIZED));
    assert_eq!([(); 2].map(|()| text(&reader.recv_publish())), ["lamp=rotated", "lamp=alice"]);
    broker.wait_for_metric("bifro_dropped_delayed_total", |dropped| dropped == 1.0);
}

#[test]
fn the_end_of_a_user_cancels_its_messages_and_says_how_many() {
    let (broker, api) = node();
    for user in ["disabled", "deleted", "banned", "suspended", "stolen"] {
        let mut sender = Device::add(&api, "acme", user).connect(broker.tcp()).expect("its secret");
        [600, 9_000].into_iter().for_each(|delay| _ = sender.publish_acked(&format!("$delayed/{delay}/{user}"), b""));
    }
    for (operation, fields, count) in [
        ("PATCH /user", json!({ "tenant": "acme", "user": "disabled", "disabled": true }), 2),
        ("DELETE /user", json!({ "tenant": "acme", "user": "deleted" }), 2),
        ("POST /bans", json!({ "kind": "user", "value": "banned" }), 2),
        ("POST /bans", json!({ "tenant": "acme", "kind": "user", "value": "suspended", "duration_s": 3_600 }), 1),
    ] {
        assert_eq!(api.ok(operation, &fields)["notice"], format!("delayed messages cancelled: {count}"), "{fields}");
    }
    assert_eq!(waiting(&api, &json!({ "tenant": "acme", "user": "stolen" })), ["stolen"; 2]);
    assert!(
        api.ctl(&["delayed", "cancel", "--tenant", "acme", "--user", "stolen", "--yes"], 0).contains("cancelled: 2")
    );
    assert_eq!(waiting(&api, &json!({ "tenant": "acme" })), ["suspended"]);
}

#[test]
fn a_message_that_has_expired_since_it_was_due_is_not_sent() {
    let (broker, api) = node();
    let options = of_user("acme/ann", kept("lamp"));
    let mut lamp = subscribed(&broker, &options, "#");
    let due = UNIX_EPOCH.elapsed().expect("after 1970").as_secs() + 3;
    for (payload, expiry_s) in [("expired", 2), ("lasting", 600)] {
        lamp.publish_with(
            &format!("$delayed/{due}/lamp"),
            payload.as_bytes(),
            QoS::AtLeastOnce,
            false,
            &[&[0x02][..], &u32::to_be_bytes(expiry_s)].concat(),
        );
        lamp.recv();
    }
    api.ctl(&["tenants", "suspend", "acme"], 0);
    bifro_tests::until("it has expired", || UNIX_EPOCH.elapsed().expect("after 1970").as_secs() > due + 2);
    api.ctl(&["tenants", "resume", "acme"], 0);
    assert_eq!(text(&connect(&broker, &options).recv_publish()), "lamp=lasting");
    assert_eq!(broker.metric("bifro_dropped_delayed_total"), 1.0);
}

#[test]
fn waiting_messages_count_for_the_quota_and_one_beyond_it_is_refused() {
    let broker = Broker::start(2, "[tenant_defaults.quota]\ntotal_persistent_session_space_bytes = 100000");
    let (api, mut device) = (Api::of(&broker), listener(&broker, "#"));
    let mut sender = Client::connect(broker.tcp(), V5, "sender");
    let mut send = || sender.publish_acked("$delayed/600/a", &[0; 10_000]);
    let answers = Vec::from_iter((0..10).map(|_| send()));
    assert_eq!(answers[7..], [Reason::SUCCESS, Reason::QUOTA_EXCEEDED, Reason::QUOTA_EXCEEDED]);
    let large = json!({ "topic": "$delayed/0/a", "qos": 1, "payload": "x".repeat(10_000) });
    assert_eq!(api.call("POST /publish", &large).0, 409);
    api.until("GET /tenant", &json!({}), |it| it["figures"]["queued_bytes"].as_u64().is_some_and(|all| all > 80_000));
    device.expect_silence();
    assert_eq!(broker.metric("bifro_delayed_refused_total"), 3.0);
    api.ctl(&["delayed", "cancel", "--filter", "#", "--yes"], 0);
    assert_eq!(send(), Reason::SUCCESS);
}

#[test]
fn due_messages_wait_while_their_receivers_exceed_the_quota_and_none_is_lost() {
    const COUNT: usize = 8;
    let broker = Broker::start(2, "[tenant_defaults.quota]\ntotal_persistent_session_space_bytes = 100000");
    let lamps = Vec::from_iter((0..12).map(|n| kept(&format!("lamp-{n}"))));
    lamps.iter().for_each(|lamp| subscribed(&broker, lamp, "all").disconnect());
    let mut sender = Client::connect(broker.tcp(), V5, "sender");
    for n in 0..COUNT {
        // The first message alone is too much for the quota.
        let delay = if n == 0 { 3 } else { 5 };
        assert_eq!(sender.publish_acked(&format!("$delayed/{delay}/all"), &[n as u8 + b'0'; 10_000]), Reason::SUCCESS);
    }
    broker.wait_for_metric("bifro_delayed_held", |schedules| schedules == 1.0);
    assert_eq!(broker.metric("bifro_delayed_messages"), (COUNT - 1) as f64);
    broker.wait_for_log("the cause", |line| line.contains("must wait") && line.contains("session_space_bytes"));
    let mut lamps = Vec::from_iter(lamps.iter().map(|lamp| connect(&broker, lamp)));
    for n in 0..COUNT {
        lamps.iter_mut().for_each(|lamp| assert!(text(&lamp.recv_publish()).ends_with(&n.to_string())));
    }
    broker.wait_for_metric("bifro_delayed_held", |schedules| schedules == 0.0);
}

#[test]
fn the_list_has_the_next_message_first_and_a_cancelled_one_is_gone_after_a_crash() {
    let (broker, api) = node();
    let message = |n: usize| json!({ "topic": format!("$delayed/{}/{}/{n}", 9_000 - 10 * n, n % 2), "qos": 1 });
    api.ok("POST /publish/batch", &json!({ "messages": Vec::from_iter((0..250).map(message)) }));
    let all = api.list("/delayed", &json!({ "limit": 7 }));
    let topics = all.iter().map(|it| it["message"]["topic"].as_str().expect("a topic").to_owned());
    assert!(topics.eq((0..250).rev().map(|n| format!("{}/{n}", n % 2))));
    let id = all[1]["id"].as_str().expect("an id");
    assert!(api.ctl(&["delayed", "--filter", "0/248"], 0).contains(id));
    api.ctl(&["delayed", "cancel", id], 0);
    assert_eq!(api.call("DELETE /delayed/message", &json!({ "id": id })).0, 404);
    assert_eq!(api.refusal("DELETE /delayed/message", &json!({ "id": "7" })), (400, "id".to_owned()));
    assert_eq!(api.ok("DELETE /delayed", &json!({ "filter": "1/#" }))["count"], 125);
    assert_eq!(waiting(&api, &json!({})).len(), 249, "that has only counted them");
    api.ctl(&["delayed", "cancel", "--filter", "1/#", "--yes"], 0);
    let broker = broker.crash().restart();
    let left = waiting(&Api::of(&broker), &json!({}));
    assert!(left.len() == 124 && left.iter().all(|topic| topic.starts_with("0/") && topic != "0/248"), "{left:?}");
}

#[test]
fn a_tenant_sees_cancels_and_gets_only_its_own_and_they_go_with_it() {
    let (broker, open) = node();
    let root = open.with_new_key("root", "admin", None);
    let [acme, zenith] = ["acme", "zenith"].map(|tenant| root.with_new_key(tenant, "admin", Some(tenant)));
    let [mut ann, mut zoe] =
        ["acme/ann", "zenith/zoe"].map(|user| subscribed(&broker, &of_user(user, ConnectOptions::new(V5, "c")), "#"));
    ann.publish_acked("$delayed/600/of-acme", b"");
    zoe.publish_acked("$delayed/600/of-zenith", b"");
    assert_eq!([waiting(&acme, &json!({})), waiting(&zenith, &json!({}))], [["of-acme"], ["of-zenith"]]);
    let id = acme.list("/delayed", &json!({}))[0]["id"].clone();
    assert_eq!(zenith.call("GET /delayed", &json!({ "tenant": "acme" })).0, 403);
    assert_eq!(zenith.call("DELETE /delayed/message", &json!({ "tenant": "acme", "id": id })).0, 403);
    assert_eq!(zenith.call("DELETE /delayed/message", &json!({ "id": id })).0, 404);
    assert_eq!(zenith.ok("DELETE /delayed", &json!({ "filter": "#", "dry_run": false }))["count"], 1);
    acme.ok("POST /publish", &json!({ "topic": "$delayed/0/now", "qos": 1 }));
    assert_eq!(text(&ann.recv_publish()), "now=");
    zoe.expect_silence();
    zoe.publish_acked("$delayed/600/of-zenith", b"");
    assert_eq!(waiting(&acme, &json!({})), ["of-acme"]);
    root.ctl(&["tenants", "delete", "acme", "--yes"], 0);
    assert_eq!(["acme", "zenith"].map(|tenant| waiting(&root, &json!({ "tenant": tenant })).len()), [0, 1]);
}

#[test]
fn messages_wait_while_their_tenant_is_suspended() {
    let (broker, api) = node();
    let options = of_user("acme/ann", kept("lamp"));
    let mut lamp = subscribed(&broker, &options, "#");
    let due = UNIX_EPOCH.elapsed().expect("after 1970").as_secs() + 4;
    lamp.publish_acked(&format!("$delayed/{due}/lamp"), b"off");
    api.ctl(&["tenants", "suspend", "acme"], 0);
    bifro_tests::until("it is overdue", || UNIX_EPOCH.elapsed().expect("after 1970").as_secs() > due);
    assert_eq!(waiting(&api, &json!({ "tenant": "acme" })), ["lamp"]);
    api.ctl(&["tenants", "resume", "acme"], 0);
    assert_eq!(text(&connect(&broker, &options).recv_publish()), "lamp=off");
}

#[test]
fn a_tenant_with_only_delayed_messages_is_not_empty() {
    let (broker, api) = node();
    api.ctl(&["publish", "--delay", "1h", "-t", "lamp", "-m", "", "-q", "1", "--tenant", "acme"], 0);
    let file = broker.dir.join("backup").to_string_lossy().into_owned();
    api.ctl(&["tenants", "export", "acme", &file], 0);
    assert!(api.ctl(&["tenants", "delete", "acme"], 1).contains("has delayed"));
    assert!(api.ctl(&["tenants", "import", &file], 1).contains("has delayed"));
    api.ctl(&["backup", &format!("{file}-whole")], 0);
    assert!(api.ctl(&["restore", &format!("{file}-whole")], 1).contains("has delayed"));
    api.ctl(&["tenants", "import", &file, "--force"], 0);
    assert_eq!(waiting(&api, &json!({ "tenant": "acme" })), ["lamp"]);
    assert!(api.ctl(&["retained", "set", "-t", "$delayed/1/lamp", "-m", "on"], 1).contains("cannot delay"));
}

/// Runs `bifroctl pub --delay`, which must end with `code`.
fn publish_later(broker: &Broker, code: i32) -> String {
    let server = broker.tcp().to_string();
    Api::of(broker).ctl(&["pub", "--host", &server, "-q", "1", "--delay", "1h", "-t", "nobody", "-m", ""], code)
}

fn is_ordinary(broker: &Broker) -> bool {
    let mut client = listener(broker, "$delayed/#");
    client.subscribe("lamp", QoS::AtLeastOnce);
    Client::connect(broker.tcp(), V311, "sender").publish_acked("$delayed/0/lamp", b"");
    text(&client.recv_publish()) == "$delayed/0/lamp="
}

#[test]
fn the_setting_keeps_such_topics_ordinary() {
    let broker = Broker::start(1, "[tenant_defaults]\ndelayed_publish = false");
    let api = Api::of(&broker);
    assert!(publish_later(&broker, 1).contains("not delayed"));
    assert!(is_ordinary(&broker));
    assert!(api.ctl(&["publish", "--delay", "5", "-t", "lamp", "-m", ""], 1).contains("delayed_publish"));
    api.ctl(&["tenants", "set", "default", "delayed_publish=true"], 0);
    assert!(!is_ordinary(&broker));
    publish_later(&broker, 0);
    assert_eq!(waiting(&api, &json!({})), ["nobody"]);
}

/// A client with MQTT 3 gets no acknowledgement.
fn assert_closes(broker: &Broker, topic: &str) {
    let mut old = Client::connect(broker.tcp(), V311, "old");
    old.publish(topic, b"", QoS::AtLeastOnce, false);
    assert!(matches!(old.recv_within(bifro_tests::PATIENCE), Some(None)), "the connection ends");
}

#[test]
fn a_volatile_node_refuses_what_it_cannot_delay() {
    let (broker, topic) = (Broker::start(1, "[store]\ndurability = 'volatile'\n"), "$delayed/1/lamp");
    assert_eq!(Client::connect(broker.tcp(), V5, "new").publish_acked(topic, b""), Reason::TOPIC_NAME_INVALID);
    assert_closes(&broker, topic);
    let will = Some((topic.to_owned(), Vec::new(), QoS::AtMostOnce, false, Vec::new()));
    let refusal = Client::open(broker.tcp(), V5).login(&ConnectOptions { will, ..ConnectOptions::new(V5, "will") });
    assert_eq!(refusal.err(), Some(Reason::TOPIC_NAME_INVALID));
    assert!(Api::of(&broker).ctl(&["publish", "--delay", "5", "-t", "lamp", "-m", ""], 1).contains("needs a disk"));
}

#[test]
fn messages_are_delayed_although_an_earlier_upgrade_has_turned_that_off() {
    let Some((oldest, previous)) = Release::V0_4.broker().zip(released()) else { return };
    let config = "[[listener]]\nprotocol = 'tcp'\nbind = '127.0.0.1:0'\n";
    let broker = Broker::begin_as(&oldest, 1, config, &[]).until_ready().stop().restart_as(&previous);
    Api::of(&broker).ok("POST /nodes/finish-upgrade", &json!({}));
    assert!(is_ordinary(&broker));
    assert!(!is_ordinary(&broker.stop().restart()));
}
