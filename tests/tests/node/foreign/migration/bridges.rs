//! Bridges become connectors.

use super::{Site, assert_contains, free_addresses, has_mosquitto};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::{Broker, Client};
use std::os::unix::fs::PermissionsExt;

fn connectors(site: &Site) -> toml::Value {
    site.read("out/node.toml").parse::<toml::Table>().expect("it is TOML").remove("connector").expect("it has some")
}

#[test]
fn bridges_are_translated_and_their_passwords_stay_private() {
    let conf = "connection to.the/cloud\naddress cloud.example.com:8883 spare:8883\nbridge_cafile ca.pem\n\
                bridge_certfile server.pem\nbridge_keyfile server.key\nremote_username edge\nremote_password hunter 2\n\
                remote_clientid edge7\nbridge_protocol_version mqttv311\ntopic t/# out 1 \"\" edge/7/\n\
                topic cmd/+ in 2 \"\" edge/7/\ntopic \"\" both 0 here there # one topic\nbridge_alpn x\n\
                connection plain\naddress ::1:1884\ntopic #\nbridge_outgoing_retain false\n";
    let site = Site::new(&[("mosquitto.conf", conf)]);
    site.write_certificates();
    let outcome = site.import();
    let notes = [":2: address: only the first", ":11: topic: a connector has one `qos`", ":12: topic: its prefixes"];
    let more = [":8: remote_clientid: the connector uses", ":13: bridge_alpn: ", ":17: bridge_outgoing_retain: "];
    outcome.assert(true, &[notes, more].concat());
    let dir = site.0.display();
    let cloud = format!(
        "kind = 'mqtt'\nurl = 'mqtts://cloud.example.com:8883'\nca_file = '{dir}/ca.pem'\n\
         cert_file = '{dir}/server.pem'\nkey_file = '{dir}/server.key'\nuser = 'edge'\nversion = '3.1.1'"
    );
    let expected = format!(
        "[[c]]\nname = 'to-the-cloud'\n{cloud}\npassword_file = 'to-the-cloud.password'\nclient_id = 'edge7'\n\
         filters = ['t/#']\nincoming = ['edge/7/cmd/+']\nremote_prefix = 'edge/7/'\nqos = 2\n\
         [[c]]\nname = 'to-the-cloud-2'\n{cloud}\npassword_file = 'to-the-cloud-2.password'\nclient_id = 'edge7-2'\n\
         filters = ['here']\nincoming = ['there']\nlocal_prefix = 'here'\nremote_prefix = 'there'\nqos = 0\n\
         [[c]]\nname = 'plain'\nkind = 'mqtt'\nurl = 'mqtt://[::1]:1884'\nfilters = ['#']\nqos = 0\nretain = false"
    );
    assert_eq!(connectors(&site), expected.parse::<toml::Table>().expect("it is TOML")["c"]);
    assert_contains(&site.read("out/node.toml"), &["durability = \"fsync\""]);
    assert!(!(site.read("out/node.toml") + &outcome.text).contains("hunter"));
    assert_eq!(site.read("out/to-the-cloud.password"), "hunter 2\n");
    let mode = site.0.join("out/to-the-cloud.password").metadata().expect("it exists").permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn what_would_loop_or_lose_its_encryption_is_left_out() {
    let conf = "connection a\naddress far\ntopic # out 1 \"\" edge/\ntopic cmd/# in 1\n\
                connection b\naddress far\ntopic #\nbridge_identity me\nbridge_psk 0123\n";
    let site = Site::new(&[("mosquitto.conf", conf)]);
    site.import().assert(true, &["conf:4: topic: left out", "conf:9: bridge_psk: bridge left out"]);
    let connectors = connectors(&site);
    assert!(matches!(&connectors.as_array().expect("a list")[..], [a] if a.get("incoming").is_none()), "{connectors}");

    let site = Site::new(&[("mosquitto.conf", "connection a\naddress far\ntopic a sideways\n")]);
    site.import().assert(false, &["mosquitto.conf:3: topic: expected"]);
}

#[test]
fn an_imported_bridge_carries_messages_both_ways() {
    if !has_mosquitto() {
        return;
    }
    let [far, near] = free_addresses();
    let hub = format!("listener {} 127.0.0.1\npassword_file passwd\n", far.port());
    let hub = Site::new(&[("mosquitto.conf", &format!("allow_anonymous true\n{hub}"))]);
    hub.write_passwords(&["edge"]);
    let _mosquitto = hub.start_mosquitto();
    let mut there = Client::connect(far, Version::V5, "there");
    there.publish("edge/down", b"2", QoS::AtMostOnce, true);
    there.subscribe("edge/up", QoS::AtLeastOnce);

    let conf = format!(
        "listener {} 127.0.0.1\nallow_anonymous true\nconnection hub\naddress {far}\nremote_username edge\n\
         remote_password secret\ntopic # both 1 site/ edge/\n",
        near.port()
    );
    let site = Site::new(&[("mosquitto.conf", &conf)]);
    site.import().assert(true, &[]);
    let config = site.read("out/node.toml");
    let (before, after) = config.split_once("[admin]\n").expect("it has the table");
    let rest = after.split_once('\n').expect("it has the key bind").1;
    let password = site.read("out/hub.password");
    let node = Broker::start_with(1, &format!("{before}{rest}"), &[("hub.password", password.as_bytes())]);

    let mut here = Client::connect(node.tcp(), Version::V5, "here");
    here.subscribe("site/down", QoS::AtLeastOnce);
    assert!(matches!(here.recv_publish().packet(), Packet::Publish(publish) if publish.payload == b"2"));
    here.publish_acked("site/up", b"1");
    assert!(matches!(there.recv_publish().packet(), Packet::Publish(publish) if publish.payload == b"1"));
}
