//! A reload ends the connections and wills whose provider, key, issuer or audience it removes, and no others.

use super::keys::{Signer, in_seconds};
use super::listener_tenants::reconfigure;
use super::{admitted, password_file};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::{Broker, Client, ConnectOptions};
use serde_json::{Value, json};

const LISTENER: &str = "[[listener]]\nprotocol = 'tcp'\nbind = '127.0.0.1:0'";

fn connect(broker: &Broker, signer: &Signer, mut claims: Value, options: ConnectOptions) -> Client {
    (claims["sub"], claims["exp"]) = (json!("meter"), json!(in_seconds(600)));
    let credentials = Some((String::new(), signer.token(None, &claims)));
    Client::connect_with(broker.tcp(), &ConnectOptions { credentials, ..options }).0
}

fn with_will(id: &str, properties: Vec<u8>) -> ConnectOptions {
    let will = Some(("will".to_owned(), id.as_bytes().to_vec(), QoS::AtLeastOnce, false, properties));
    ConnectOptions { will, ..ConnectOptions::new(Version::V5, id) }
}

#[test]
fn a_token_ends_with_its_key_its_issuer_or_its_last_audience() {
    let (old, new) = (Signer::elliptic(), Signer::elliptic());
    let both = json!({ "keys": [old.jwk("old"), new.jwk("new")] }).to_string();
    let only_new = json!({ "keys": [new.jwk("new")] }).to_string();
    let table = "[auth.jwt]\njwks_file = 'both'\nissuer = ['i', 'j']\naudience = ['a', 'b']";
    let files = [("both", both.as_bytes()), ("new", only_new.as_bytes())];
    let broker = Broker::start_with(2, &format!("{table}\n{LISTENER}\nauth = ['jwt']"), &files);
    let mut stays = connect(&broker, &new, json!({ "iss": "i", "aud": ["b", "a"] }), with_will("stays", Vec::new()));
    assert_eq!(stays.subscribe("will", QoS::AtLeastOnce), 1);
    for (signer, claims, before, after) in [
        (&old, json!({ "iss": "i", "aud": "a" }), "'both'", "'new'"),
        (&new, json!({ "iss": "j", "aud": "a" }), ", 'j'", ""),
        (&new, json!({ "iss": "i", "aud": "b" }), ", 'b'", ""),
    ] {
        let mut goes = connect(&broker, signer, claims, with_will("goes", Vec::new()));
        broker.reload();
        goes.expect_silence();
        reconfigure(&broker, before, after);
        goes.expect_disconnect(Reason::NOT_AUTHORIZED);
        stays.expect_silence();
    }
}

#[test]
fn a_waiting_will_ends_with_the_audience_of_its_token() {
    let secret = b"a secret of more than thirty-two bytes";
    let config = format!("[auth.jwt]\nsecret_file = 'key'\naudience = ['a', 'b']\n{LISTENER}\nauth = ['jwt']");
    let (broker, signer) = (Broker::start_with(1, &config, &[("key", &secret[..])]), Signer::secret(secret));
    let mut watcher = connect(&broker, &signer, json!({ "aud": "a" }), ConnectOptions::new(Version::V5, "watcher"));
    assert_eq!(watcher.subscribe("will", QoS::AtLeastOnce), 1);
    for (audience, delay_s) in [("b", 3), ("a", 4)] {
        let will = with_will(audience, vec![0x18, 0, 0, 0, delay_s]);
        let options = ConnectOptions { properties: vec![0x11, 0, 0, 14, 16], clean: false, ..will };
        drop(connect(&broker, &signer, json!({ "aud": audience }), options));
    }
    reconfigure(&broker, ", 'b'", "");
    let first = watcher.recv_publish();
    assert!(matches!(first.packet(), Packet::Publish(will) if will.payload == b"a"), "{first:?}");
}

#[test]
fn a_provider_that_leaves_one_listener_ends_its_clients_there() {
    let listeners = format!("{LISTENER}\nauth = ['password_file', 'anonymous']\n{LISTENER}\nauth = ['password_file']");
    let config = format!("[auth.password_file]\npath = 'file'\n{listeners}");
    let broker = Broker::start_with(2, &config, &[("file", &password_file(&["ann"]))]);
    let [mut goes, mut stays] =
        [0, 1].map(|at| admitted(broker.nth_address("tcp", at), &format!("c{at}"), "ann", "ann-password"));
    let mut anonymous = Client::connect(broker.tcp(), Version::V5, "anonymous");
    reconfigure(&broker, "'password_file', 'anonymous'", "'anonymous'");
    goes.expect_disconnect(Reason::NOT_AUTHORIZED);
    anonymous.expect_silence();
    reconfigure(&broker, "['anonymous']", "['users']");
    anonymous.expect_disconnect(Reason::NOT_AUTHORIZED);
    stays.expect_silence();
}

#[test]
fn loopback_only_ends_the_anonymous_clients_of_other_machines() {
    let listener = format!("{LISTENER}\nauth = ['anonymous']\nproxy_protocol = true\nproxy_trusted = ['127.0.0.0/8']");
    let broker = Broker::start_with(1, &format!("[auth.anonymous]\nloopback_only = false\n{listener}"), &[]);
    let [mut stays, mut goes] = ["127.0.0.1", "203.0.113.7"].map(|peer| {
        let mut client = Client::open(broker.tcp(), Version::V5);
        client.send_bytes(format!("PROXY TCP4 {peer} 127.0.0.1 40000 1883\r\n").as_bytes());
        client.login(&ConnectOptions::new(Version::V5, peer)).expect("everybody is admitted");
        client
    });
    reconfigure(&broker, "loopback_only = false", "loopback_only = true");
    goes.expect_disconnect(Reason::NOT_AUTHORIZED);
    stays.expect_silence();
}
