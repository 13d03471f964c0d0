//! The same clients against a real mosquitto and against a node with the imported configuration.

use super::{Site, free_addresses, has_mosquitto};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_mqtt::reason::Reason;
use bifro_tests::tls::{Authority, client_config, dial};
use bifro_tests::websocket::WebSocketStream;
use bifro_tests::{Broker, Client, ConnectOptions};
use rustls::ClientConfig;
use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;

const ACL: &str = "\
topic read public/#
topic write guests/inbox
topic read %c/literal
user admin
topic #
topic $app/#
topic $SYS/#
topic deny +/hidden
user alice
topic readwrite home/#
topic deny home/safe/#
topic read with space/+
topic devices/+/key
pattern devices/%c/#
pattern deny devices/+/key
pattern users/%u/#
pattern deny public/%u
pattern read news
user meter
topic write home/power
user alice
topic write public/board
";

const TOPICS: &str = "public/board,public/bob,guests/inbox,home,home/power,home/safe/code,home/hidden,with space/a,\
                      devices/c0/state,devices/c2/key,devices/c3/state,devices/c3/key,users/alice/a,users/meter/a,\
                      news,users//a,c0/literal,$app/hidden,$SYS/fake,$other";

const FILTERS: [&str; 4] = ["#", "$app/#", "$SYS/fake", "$other"];

#[derive(Clone)]
enum Transport {
    Tcp,
    Tls(Arc<ClientConfig>),
    WebSocket,
}

/// A client: its transport, and its user name and password.
type Case = (Transport, Option<(&'static str, &'static str)>);

/// The clients. Writes the certificates that the brokers need for them.
fn cases(site: &Site) -> Vec<Case> {
    let authority = site.write_certificates();
    let (meter, stolen) = (authority.issue("meter", &[], false), authority.issue("admin", &[], false));
    let (expired, foreign) = (authority.issue("admin", &[], true), Authority::new("other").issue("admin", &[], false));
    site.write("crl.pem", &authority.revoke(&[&stolen]));
    let mut logins = vec![None];
    logins.extend(["admin", "alice", "bob", "a+b", "nobody"].map(|user| Some((user, "secret"))));
    logins.push(Some(("alice", "wrong")));
    let mut cases = Vec::new();
    for transport in [Transport::Tcp, Transport::WebSocket] {
        cases.extend(logins.iter().map(|login| (transport.clone(), *login)));
    }
    for identity in [Some(&meter), Some(&stolen), Some(&expired), Some(&foreign), None] {
        let transport = Transport::Tls(client_config(&authority, identity));
        cases.extend(logins[..2].iter().map(|login| (transport.clone(), *login)));
    }
    cases
}

/// Connects to one of the TCP, TLS and WebSocket addresses. `None` if the broker refuses.
fn connect(addresses: [SocketAddr; 3], (transport, login): &Case, id: &str, version: Version) -> Option<Client> {
    let mut client = match transport {
        Transport::Tcp => Client::open(addresses[0], version),
        Transport::Tls(config) => Client::over(Box::new(dial(addresses[1], config).ok()?), version),
        Transport::WebSocket => Client::over(
            Box::new(WebSocketStream::over(TcpStream::connect(addresses[2]).expect("the broker listens"))),
            version,
        ),
    };
    let credentials = login.map(|(user, password)| (user.to_owned(), password.to_owned()));
    client.send_bytes(&ConnectOptions { credentials, ..ConnectOptions::new(version, id) }.encode());
    let accepted = matches!(client.try_recv()?.packet(), Packet::ConnAck(ack) if ack.reason == Reason::SUCCESS);
    accepted.then_some(client)
}

/// Every client subscribes to everything and publishes to every topic. Returns what the clients see.
fn observe(addresses: [SocketAddr; 3], cases: &[Case], version: Version) -> BTreeSet<String> {
    let (mut seen, mut clients) = (BTreeSet::new(), Vec::new());
    for (index, case) in cases.iter().enumerate() {
        let id = format!("c{index}");
        let Some(mut client) = connect(addresses, case, &id, version) else { continue };
        seen.insert(format!("{id} connects"));
        for filter in FILTERS {
            client.subscribe(filter, QoS::AtMostOnce);
        }
        clients.push((id, client));
    }
    for (id, client) in &mut clients {
        for topic in TOPICS.split(',') {
            client.publish(topic, id.as_bytes(), QoS::AtLeastOnce, false);
            if await_response(id, client, &mut seen).is_error() {
                seen.insert(format!("{id} may not publish {topic}"));
            }
        }
    }
    for (id, client) in &mut clients {
        client.send(&Packet::PingReq);
        await_response(id, client, &mut seen);
    }
    seen
}

/// Records deliveries up to the next PUBACK or PINGRESP.
pub(super) fn await_response(id: &str, client: &mut Client, seen: &mut BTreeSet<String>) -> Reason {
    loop {
        match client.recv().packet() {
            Packet::Publish(publish) => {
                seen.insert(format!("{id} gets {} from {}", publish.topic, String::from_utf8_lossy(publish.payload)));
            }
            Packet::PubAck(ack) => return ack.reason,
            Packet::PingResp => return Reason::SUCCESS,
            other => panic!("{id}: unexpected {other:?}"),
        }
    }
}

/// Starts a node with the imported files, on other ports because mosquitto still runs.
fn start_imported(site: &Site, addresses: [SocketAddr; 3]) -> Broker {
    let mut config: toml::Table = site.read("out/node.toml").parse().expect("it is TOML");
    config.remove("admin");
    for (listener, address) in config["listener"].as_array_mut().expect("listeners").iter_mut().zip(addresses) {
        assert_eq!(listener["bind"], address.to_string().into());
        listener["bind"] = "127.0.0.1:0".into();
    }
    let (acl, passwords) = (site.read("out/acl.conf"), site.read("out/passwords"));
    Broker::start_with(1, &config.to_string(), &[("acl.conf", acl.as_bytes()), ("passwords", passwords.as_bytes())])
}

/// Compares the brokers with these security options for the TCP, TLS and WebSocket listeners.
fn compare([tcp_options, tls_options, ws_options]: [&str; 3], admitted: usize, expected: &[&str]) {
    if !has_mosquitto() {
        return;
    }
    let old = free_addresses();
    let [tcp, tls, ws] = old.map(|address| address.port());
    let main = format!("{tcp_options}\nport {tcp}\nbind_address 127.0.0.1\nset_tcp_nodelay true\ninclude_dir conf.d\n");
    let tls = format!(
        "listener {tls} 127.0.0.1\ncafile ca.pem\ncertfile server.pem\nkeyfile server.key\ncrlfile crl.pem\n\
         require_certificate true\nuse_identity_as_username true\n{tls_options}\n"
    );
    let ws = format!("listener {ws} 127.0.0.1\nprotocol websockets\nsocket_domain ipv4\n{ws_options}\n");
    let site =
        Site::new(&[("mosquitto.conf", &main), ("conf.d/tls.conf", &tls), ("conf.d/Ws.conf", &ws), ("acl", ACL)]);
    site.write_passwords(&["admin", "alice", "bob", "a+b"]);
    let cases = cases(&site);
    let _mosquitto = site.start_mosquitto();
    site.import().assert(true, &["listeners: 3", "acl:3: rule left out"]);
    let node = start_imported(&site, old);
    let new = ["tcp", "tls", "ws"].map(|protocol| node.address(protocol));
    for version in [Version::V311, Version::V5] {
        let (theirs, ours) = (observe(old, &cases, version), observe(new, &cases, version));
        let (lost, gained) = (&theirs - &ours, &ours - &theirs);
        assert!(theirs == ours, "{version:?}: only with mosquitto: {lost:#?}, only here: {gained:#?}");
        assert_eq!(ours.iter().filter(|line| line.ends_with("connects")).count(), admitted);
        assert!(expected.iter().all(|line| ours.contains(*line)), "{ours:#?}");
    }
}

#[test]
fn clients_get_the_same_results_with_shared_settings() {
    let expected = ["c0 gets public/bob from c1", "c9 gets home/power from c14", "c8 gets $app/hidden from c1"];
    compare(["allow_anonymous true\npassword_file passwd\nacl_file acl", "", ""], 12, &expected);
}

#[test]
fn clients_get_the_same_results_with_settings_per_listener() {
    let tcp = "per_listener_settings true\nallow_anonymous false\npassword_file passwd\nacl_file acl";
    let ws = "allow_anonymous true\npassword_file passwd\nacl_file acl";
    compare([tcp, "acl_file acl", ws], 11, &["c1 gets guests/inbox from c7", "c2 gets devices/c2/key from c2"]);
}
