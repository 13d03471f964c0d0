//! Bridges between real brokers.

use super::far_sides::{Hub, Mosquitto};
use super::{NAME, assert_dead, before, connector, edge, ids, publish_in, send, send_all, text, watch};
use crate::connectors::nodes::{self, free_address, reconfigure, until_empty, until_state};
use crate::connectors::outages;
use crate::connectors::proxy::Proxy;
use bifro_core::message::QoS::{AtLeastOnce, ExactlyOnce};
use bifro_mqtt::property::{PropertyId, PropertyWriter};
use bifro_tests::Broker;
use bifro_tests::api::Api;
use bifro_tests::tls::Authority;
use serde_json::json;

/// What mosquitto logs when a bridge has subscribed.
const SUBSCRIBED: &str = "Sending SUBACK to bifro";

/// The password `secret`, as mosquitto stores it.
const HASH: &str = "$7$101$Zsle5q+cu8tkc2Hy$ts8ZM20XmP4MhBMEiI0ywWY7S5wKg92NKD7e\
                    nIqFve0amjT+fBP8Mh/UB4vAMkjWoPZFgNgWUfAPspresogTIg==";

/// Nothing acknowledged is lost or out of order while the far side, the network and the nodes fail.
#[test]
fn messages_survive_outages() {
    outages::run(&mut Hub::new(), ExactlyOnce);
}

/// With both versions, prefixes are replaced, retained messages stay retained, and nothing comes back. A reconnect
/// repeats no retained message, and brings what the far side has queued meanwhile.
#[test]
fn one_filter_is_bridged_both_ways_to_mosquitto() {
    for version in ["5", "3.1.1"] {
        let Some(far) = Mosquitto::start("", &[]) else { return };
        send(far.address, "edge/1/old=kept", AtLeastOnce, true, &[]);
        let proxy = Proxy::to(far.address);
        let keys = "filters = [\"site/#\"]\nincoming = [\"edge/1/#\"]\nlocal_prefix = \"site/\"\n\
                    remote_prefix = \"edge/1/\"\npaused = true";
        let node = edge(proxy.address, &format!("{keys}\nversion = \"{version}\""));
        let (mut here, mut there) = (watch(node.tcp(), "#"), watch(far.address, "#"));
        reconfigure(&node, "paused = true", "");
        let old = here.recv_publish();
        assert_eq!((text(&old), publish_in(&old).retain), ("site/old=kept".to_owned(), true));
        far.until_logged("Received PUBACK from bifro", 1);

        send(node.tcp(), "site/up=1", ExactlyOnce, true, &[]);
        let up = there.recv_publish();
        assert_eq!((text(&up), publish_in(&up).retain), ("edge/1/up=1".to_owned(), true));
        until_empty(&node, NAME);

        proxy.cut();
        send(far.address, "edge/1/down=2", ExactlyOnce, true, &[]);
        proxy.mend();
        proxy.close_all();
        assert_eq!(text(&here.recv_publish()), "site/up=1");
        let down = here.recv_publish();
        assert_eq!((text(&down), publish_in(&down).retain), ("site/down=2".to_owned(), true));

        send_all(node.tcp(), &["site/end=up"]);
        assert_eq!(before(&mut there, "edge/1/end=up"), ["edge/1/down=2"]);
        send_all(far.address, &["edge/1/end=down"]);
        assert_eq!(before(&mut here, "site/end=down"), ["site/end=up"]);
        assert_eq!(far.logged(SUBSCRIBED), 1, "{version}");
    }
}

/// Properties are passed on, and the entry's id replaces an earlier one. A message that is too large for mosquitto,
/// or that does not fit a template, becomes a dead letter.
#[test]
fn templates_and_properties_shape_what_mosquitto_gets() {
    let Some(far) = Mosquitto::start("message_size_limit 100", &[]) else { return };
    let keys = "filters = [\"a/#\"]\ntopic = 'to/${json.room}/${topic}'\nbody = '{\"t\":${json.t}}'\nqos = 1";
    let (node, mut there) = (edge(far.address, keys), watch(far.address, "#"));
    let mut properties = Vec::new();
    PropertyWriter::new(&mut properties)
        .pair(PropertyId::UserProperty, "bifro-id", "earlier")
        .pair(PropertyId::UserProperty, "unit", "K")
        .binary(PropertyId::CorrelationData, b"\0\xff");
    let large = format!(r#"a/large={{"room":"r","t":"{}"}}"#, "x".repeat(100));
    send_all(node.tcp(), &["a/text=hot", r#"a/slash={"room":"../x","t":1}"#, r##"a/hash={"room":"#","t":1}"##, &large]);
    send(node.tcp(), r#"a/b={"room":"'\"","t":293}"#, ExactlyOnce, false, &properties);

    let received = there.recv_publish();
    assert_eq!(text(&received), r#"to/'"/a/b={"t":293}"#);
    let all = publish_in(&received).properties.all;
    assert_eq!((all.user_properties().next(), all.correlation_data()), (Some(("unit", "K")), Some(&b"\0\xff"[..])));
    assert!(matches!(&ids(&received)[..], [id] if id != "earlier"), "{received:?}");
    until_empty(&node, NAME);
    let causes = [("a/text", "not JSON"), ("a/slash", "contains /"), ("a/hash", "not valid"), ("a/large", "larger")];
    assert_dead(&node, &causes);
}

/// A filter that is removed from `incoming` ends on the far side too, and the session keeps what it has queued. A
/// retained message of the remaining filter is not fetched again.
#[test]
fn a_removed_filter_stops_coming() {
    let Some(far) = Mosquitto::start("", &[]) else { return };
    let node = edge(far.address, "incoming = [\"kept/#\", \"gone/+/x/#\"]");
    let mut here = watch(node.tcp(), "#");
    far.until_logged(SUBSCRIBED, 2);
    send(far.address, "kept/a=retained", AtLeastOnce, true, &[]);
    assert_eq!(text(&here.recv_publish()), "kept/a=retained");
    far.until_logged("Received PUBACK from bifro", 1);
    reconfigure(&node, ", \"gone/+/x/#\"]", "]\npaused = true");
    far.until_logged("closed its connection", 1);
    send_all(far.address, &["gone/1/x/y=queued", "kept/a=queued"]);
    reconfigure(&node, "paused = true", "");
    far.until_logged(" gone/+/x/#\n", 2);

    let sent = far.logged("Sending PUBLISH to bifro");
    send_all(far.address, &["gone/2/x=new", "kept/a=end"]);
    assert_eq!(before(&mut here, "kept/a=end"), ["kept/a=queued"]);
    assert_eq!(far.logged("Sending PUBLISH to bifro"), sent + 1);
}

/// A wrong CA and a wrong password hold the queue. The files are read again, and a trial does not disturb the bridge.
#[test]
fn certificates_and_passwords_are_repaired_without_a_restart() {
    let (authority, tls) = (Authority::new("far CA"), free_address());
    let (server, client) = (authority.issue("far", &["127.0.0.1"], false), authority.issue("edge", &[], false));
    let options = format!(
        "listener {} {}\ncertfile far.pem\nkeyfile far.key\ncafile ca.pem\n\
         require_certificate true\npassword_file users",
        tls.port(),
        tls.ip()
    );
    let (ca, users) = (authority.pem(), format!("edge:{HASH}\n"));
    let files = [("far.pem", &*server.certificate), ("far.key", &server.key), ("ca.pem", &ca), ("users", &users)];
    let Some(far) = Mosquitto::start(&options, &files) else { return };
    let keys = "filters = [\"a/#\"]\nuser = \"edge\"\npassword_file = \"password\"\nca_file = \"ca.pem\"\n\
                cert_file = \"edge.pem\"\nkey_file = \"edge.key\"";
    let other = Authority::new("another CA").pem();
    let files =
        [("edge.pem", &*client.certificate), ("edge.key", &client.key), ("ca.pem", &other), ("password", "hunter2")];
    let toml = connector(tls, keys).replace("mqtt://", "mqtts://");
    let node = nodes::one(&toml, &files.map(|(name, text)| (name, text.as_bytes())));
    let mut there = watch(far.address, "#");
    send_all(node.tcp(), &["a/b=1"]);

    until_state(&node, NAME, "held", "ca_file");
    std::fs::write(node.dir.join("ca.pem"), ca).unwrap();
    let queue = until_state(&node, NAME, "held", "check user, password");
    assert!(!queue.to_string().contains("hunter2"));
    std::fs::write(node.dir.join("password"), "secret\n").unwrap();
    until_empty(&node, NAME);
    assert_eq!(text(&there.recv_publish()), "a/b=1");

    let trial = Api::of(&node).ok("POST /connector/test", &json!({ "connector": { "name": NAME } }));
    assert!(trial["target_problem"].is_null() && trial["sample"].as_str().unwrap().starts_with("PUBLISH a"), "{trial}");
    assert_eq!(far.logged("already connected"), 0);
}

/// mosquitto and a node of ours bridge the same filter both ways to a hub. Each message arrives once everywhere.
#[test]
fn two_edges_and_a_hub_get_each_message_once() {
    for version in ["5", "3.1.1"] {
        let hub = Broker::start(2, "");
        let bridge = format!("connection up\naddress {}\ntopic t/# both 2\nnotifications false", hub.tcp());
        let Some(theirs) = Mosquitto::start(&bridge, &[]) else { return };
        let ours = edge(hub.tcp(), &format!("filters = [\"t/#\"]\nincoming = [\"t/#\"]\nversion = \"{version}\""));
        Api::of(&hub).until("GET /subscriptions", &json!({}), |page| nodes::items(&page["items"]).len() == 2);
        let brokers = [hub.tcp(), theirs.address, ours.tcp()];
        let mut watchers = brokers.map(|broker| watch(broker, "t/#"));
        // A copy of the first round would be on its way before the second round has gone everywhere.
        for round in 0..3 {
            let messages = Vec::from_iter((0..30).map(|n| format!("t/{round}/{n:02}=")));
            for (n, message) in messages.iter().enumerate() {
                send(brokers[n % 3], message, [AtLeastOnce, ExactlyOnce][n % 2], n % 5 == 0, &[]);
            }
            for watcher in &mut watchers {
                let mut seen = Vec::from_iter(watcher.recv_publishes(messages.len()).iter().map(text));
                seen.sort();
                assert_eq!(seen, messages, "{version}");
            }
        }
        assert_eq!(until_empty(&ours, NAME)["received"], 30);
    }
}

/// Three nodes have one connection, and each message comes in and goes out once. After the reader's node is killed,
/// another node continues the session and gets what the far side has queued.
#[test]
fn a_cluster_is_one_bridge() {
    let Some(far) = Mosquitto::start("", &[]) else { return };
    let mut nodes = nodes::three(&connector(far.address, "filters = [\"t/#\"]\nincoming = [\"t/#\"]"), &[]);
    far.until_logged(SUBSCRIBED, 1);
    let reader = until_empty(&nodes[0], NAME)["partitions"][0]["reader"].clone();
    let at = nodes.iter().position(|node| reader == bifro_tests::cluster::id(node)).unwrap();
    nodes.swap(at, 2);
    let (mut here, mut there) = (watch(nodes[0].tcp(), "t/#"), watch(far.address, "t/#"));
    let messages = Vec::from_iter((0..20).map(|n| format!("t/{n:02}=")));
    for (message, broker) in messages.iter().zip(nodes.iter().map(Broker::tcp).chain([far.address]).cycle()) {
        send(broker, message, ExactlyOnce, false, &[]);
    }
    for watcher in [&mut here, &mut there] {
        let mut seen = Vec::from_iter(watcher.recv_publishes(messages.len()).iter().map(text));
        seen.sort();
        assert_eq!(seen, messages);
    }
    until_empty(&nodes[0], NAME);
    far.until_logged("Received PUBREC from bifro", 5);

    let _crashed = nodes.pop().unwrap().crash();
    send_all(far.address, &["t/queued=", "t/end="]);
    until_empty(&nodes[0], NAME);
    assert_eq!(before(&mut here, "t/end="), ["t/queued="]);
}

/// mosquitto sends a copy for each matching subscription, and the session still has the old one.
#[test]
fn a_removed_filter_that_overlaps_the_new_one_stops_making_copies() {
    let Some(far) = Mosquitto::start("", &[]) else { return };
    let node = edge(far.address, "incoming = [\"in/a\"]");
    far.until_logged(SUBSCRIBED, 1);
    reconfigure(&node, "in/a", "in/#");
    far.until_logged(SUBSCRIBED, 2);
    let mut here = watch(node.tcp(), "#");
    send_all(far.address, &["in/a=first", "in/b=end"]);
    assert!(!before(&mut here, "in/b=end").is_empty());
    far.until_logged("Sending UNSUBACK to bifro", 1);
    send_all(far.address, &["in/a=once", "in/b=end"]);
    assert_eq!(before(&mut here, "in/b=end"), ["in/a=once"]);
    assert_eq!(far.logged("Received UNSUBSCRIBE"), 1, "only the removed filter is named");
}

/// One bridge for each direction makes a loop, which ends in its second round.
#[test]
fn a_message_that_another_bridge_brings_back_is_a_dead_letter() {
    let Some(far) = Mosquitto::start("", &[]) else { return };
    let back = connector(far.address, "incoming = [\"a/#\"]").replace(NAME, "back");
    let node = edge(far.address, &format!("filters = [\"a/#\"]\n{back}"));
    far.until_logged(SUBSCRIBED, 1);
    send_all(node.tcp(), &["a/b=1"]);
    nodes::until_queue(&node, NAME, |queue| queue["dead_letters"] == 1 && queue["received"] == 2);
    assert_dead(&node, &[("a/b", "loop")]);
}

/// While one queue refuses what comes in, the other receivers do not get it again and again.
#[test]
fn what_comes_in_waits_for_room_without_repetitions() {
    let Some(far) = Mosquitto::start("", &[]) else { return };
    let full = "[[queue]]\nname = \"full\"\nfilters = [\"in/#\"]\nmax_mib = 1\npartitions = 1";
    let node = edge(far.address, &format!("incoming = [\"in/#\"]\n{full}"));
    far.until_logged(SUBSCRIBED, 1);
    nodes::publish(&node, [("in/large", vec![0; 1 << 20])]);
    let mut here = watch(node.tcp(), "#");
    send_all(far.address, &["in/a=1"]);
    until_state(&node, NAME, "retrying", "\"full\" is full");
    assert_eq!(text(&here.recv_publish()), "in/a=1");
    assert!(here.recv_within(std::time::Duration::from_secs(1)).is_none());
    Api::of(&node).ok("DELETE /queue/messages", &json!({ "name": "full" }));
    nodes::until_queue(&node, "full", |queue| queue["received"] == 2);
    until_empty(&node, NAME);
}

#[test]
fn a_denied_topic_holds_only_itself() {
    let Some(far) = Mosquitto::start("acl_file acl", &[("acl", "topic readwrite a/+/data\n")]) else { return };
    let (node, mut there) = (edge(far.address, "filters = ['a/#']\npaused = true"), watch(far.address, "a/+/data"));
    let topic = |n| format!("a/{}/{}", n % 10, if n % 10 == 3 { "debug" } else { "data" });
    nodes::publish(&node, (0..200).map(|n| (topic(n), n.to_string())).chain([(topic(0), "end".to_owned())]));
    reconfigure(&node, "paused = true", "");
    let permitted = Vec::from_iter((0..200).filter(|n| n % 10 != 3).map(|n| format!("{}={n}", topic(n))));
    assert_eq!(before(&mut there, "a/0/data=end"), permitted);
    until_state(&node, NAME, "held", "a/3/debug");
}

/// The status follows the bridge: its will marks the address that it has left.
#[test]
fn the_second_address_is_used_while_the_first_fails() {
    let [Some(first), Some(second)] = [(); 2].map(|()| Mosquitto::start("", &[])) else { return };
    let (proxy, mut watchers) = (Proxy::to(first.address), [&first, &second].map(|far| watch(far.address, "#")));
    proxy.cut();
    let keys = "filters = ['a']\nincoming = ['in']\nstatus_topic = 'state'\ntimeout_s = 2";
    let node = edge(proxy.address, &format!("{keys}\nfallback_url = 'mqtt://{}'", second.address));
    for (far, watcher) in [&first, &second].into_iter().zip(&mut watchers).rev() {
        let status = watcher.recv_publish();
        assert_eq!((&*text(&status), publish_in(&status).retain), ("state=online", true));
        far.until_logged(SUBSCRIBED, 1);
        send(node.tcp(), "a=1", ExactlyOnce, false, &[]);
        before(watcher, "a=1");
        proxy.mend();
    }
    before(&mut watchers[1], "state=offline");
    let _crashed = node.crash();
    before(&mut watchers[0], "state=offline");
}
