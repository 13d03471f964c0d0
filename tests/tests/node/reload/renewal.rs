//! Certificates, CAs and revocation lists that change without a signal.

use bifro_core::client::Version::V5;
use bifro_core::message::QoS;
use bifro_mqtt::reason::Reason;
use bifro_tests::api::Api;
use bifro_tests::cluster::free_address;
use bifro_tests::tls::{Authority, Identity, client_config, dial, handshake};
use bifro_tests::{Broker, Client, ConnectOptions, until};
use serde_json::json;
use std::fs;
use std::net::TcpStream;
use std::path::Path;

const SERVER: &str = r#"
[admin.tls]
certificate = "live/tls.crt"
key = "live/tls.key"
[[listener]]
protocol = "tls"
bind = "127.0.0.1:0"
tls = { certificate = "live/tls.crt", key = "live/tls.key" }
"#;

const PAIR: [&str; 2] = ["tls.crt", "tls.key"];

fn write_pair(dir: &Path, server: &Identity) {
    fs::create_dir_all(dir).expect("a directory");
    for (name, content) in PAIR.into_iter().zip([&server.certificate, &server.key]) {
        fs::write(dir.join(name), content).expect("a file");
    }
}

fn link(target: &str, path: &Path) {
    let new = path.with_file_name("new-link");
    std::os::unix::fs::symlink(target, &new).and_then(|()| fs::rename(new, path)).expect("a link");
}

/// `install` puts a numbered version of the files into the directory `live`.
fn renew_with(install: impl Fn(&Path, u8, &Identity)) {
    let (old, new, dir) = (Authority::new("old"), Authority::new("new"), Broker::directory(SERVER, &[]));
    let live = dir.join("live");
    fs::create_dir(&live).expect("a directory");
    install(&live, 1, &old.issue("server", &["localhost"], false));
    let broker = Broker::start_in(1, dir);
    let stream = dial(broker.address("tls"), &client_config(&old, None)).expect("the old certificate");
    let mut client = Client::over(Box::new(stream), V5);
    client.login(&ConnectOptions::new(V5, "c")).expect("admitted");
    fs::write(broker.dir.join("node.toml"), "[being edited").expect("a file");
    install(&live, 2, &new.issue("server", &["localhost"], false));
    for protocol in ["tls", "admin"] {
        until("the new certificate", || dial(broker.address(protocol), &client_config(&new, None)).is_ok());
    }
    client.expect_silence();
}

#[test]
fn certbot_replaces_the_link_of_each_file() {
    renew_with(|live, version, server| {
        write_pair(&live.join(format!("../archive/{version}")), server);
        PAIR.iter().for_each(|name| link(&format!("../archive/{version}/{name}"), &live.join(name)));
    });
}

#[test]
fn kubernetes_replaces_the_link_of_a_directory() {
    renew_with(|live, version, server| {
        write_pair(&live.join(format!("..{version}")), server);
        link(&format!("..{version}"), &live.join("..data"));
        match version {
            1 => PAIR.iter().for_each(|name| link(&format!("..data/{name}"), &live.join(name))),
            _ => fs::remove_dir_all(live.join("..1")).expect("the old version"),
        }
    });
}

const MUTUAL: &str = r#"
[[listener]]
protocol = "tls"
bind = "127.0.0.1:0"
tls = { certificate = "tls.crt", key = "tls.key", client_ca = "ca.pem", client_auth = "required", crl = ["crl.pem"] }
"#;

/// A node that trusts two CAs.
struct Mutual {
    broker: Broker,
    ca: Authority,
    second: Authority,
}

impl Mutual {
    fn start(ca: Authority, revoked: &[&Identity]) -> Self {
        Self::start_with(MUTUAL, ca, revoked)
    }

    fn start_with(config: &str, ca: Authority, revoked: &[&Identity]) -> Self {
        let second = Authority::new("second");
        let (both, list) = (ca.pem() + &second.pem(), ca.revoke(revoked));
        let files = [("ca.pem", both.as_bytes()), ("own.pem", both.as_bytes()), ("crl.pem", list.as_bytes())];
        let dir = Broker::directory(config, &files);
        write_pair(&dir, &ca.issue("server", &["localhost"], false));
        Self { broker: Broker::start_in(2, dir), ca, second }
    }

    fn write(&self, name: &str, content: &str) {
        fs::write(self.broker.dir.join(name), content).expect("a file");
    }

    fn open(&self) -> TcpStream {
        self.open_nth(0)
    }

    fn open_nth(&self, nth: usize) -> TcpStream {
        TcpStream::connect(self.broker.nth_address("tls", nth)).expect("it listens")
    }

    /// The will of the client is its certificate.
    fn login(&self, socket: TcpStream, identity: &Identity) -> Result<Client, Reason> {
        let stream = handshake(socket, "localhost", &client_config(&self.ca, Some(identity))).expect("a handshake");
        let will = Some(("wills".to_owned(), identity.certificate.clone().into(), QoS::AtLeastOnce, false, Vec::new()));
        let mut client = Client::over(Box::new(stream), V5);
        client.login(&ConnectOptions { will, ..ConnectOptions::new(V5, "") }).map(|_| client)
    }

    fn assert_shut_out(&self, identity: &Identity) {
        if let Ok(stream) = dial(self.broker.address("tls"), &client_config(&self.ca, Some(identity))) {
            Client::over(Box::new(stream), V5).expect_closed();
        }
    }
}

#[test]
fn a_revoked_certificate_or_a_removed_ca_ends_open_connections_without_their_wills() {
    let site = Mutual::start(Authority::new("first"), &[]);
    let (factory, of_factory) = site.ca.intermediate("factory");
    let [good, stolen, mut below, foreign] =
        [&site.ca, &site.ca, &factory, &site.second].map(|ca| ca.issue("one name", &[], false));
    below.certificate += &of_factory.certificate;
    let [mut stays, mut revoked, mut below_revoked, mut of_removed] =
        [&good, &stolen, &below, &foreign].map(|identity| site.login(site.open(), identity).expect("admitted"));
    stays.subscribe("wills", QoS::AtLeastOnce);
    let opened_early = site.open();
    site.broker.wait_for_metric("bifro_connections", |open| open == 5.0);

    site.write("crl.pem", &site.ca.revoke(&[&stolen, &of_factory]));
    revoked.expect_disconnect(Reason::NOT_AUTHORIZED);
    below_revoked.expect_disconnect(Reason::NOT_AUTHORIZED);
    assert_eq!(site.login(opened_early, &stolen).err(), Some(Reason::NOT_AUTHORIZED));
    site.assert_shut_out(&stolen);
    of_removed.expect_silence();

    site.write("ca.pem", &site.ca.pem());
    assert!(site.broker.reload().contains("reload done"));
    of_removed.expect_disconnect(Reason::NOT_AUTHORIZED);
    drop(site.login(site.open(), &good));
    assert!(stays.recv_publish().bytes().ends_with(good.certificate.as_bytes()), "no will has come before");
    stays.expect_silence();
}

#[test]
fn delayed_messages_outlast_the_renewal_of_a_certificate_or_a_ca_but_not_a_revocation() {
    let site = Mutual::start(Authority::new("first"), &[]);
    let [good, stolen, renewed, foreign] =
        [&site.ca, &site.ca, &site.ca, &site.second].map(|ca| ca.issue("one name", &[], false));
    let mut reader = site.login(site.open(), &good).expect("admitted");
    reader.subscribe("lamp", QoS::AtLeastOnce);
    let senders = [(&stolen, "stolen"), (&renewed, "renewed"), (&foreign, "foreign")].map(|(identity, payload)| {
        let mut sender = site.login(site.open(), identity).expect("admitted");
        sender.publish_acked("$delayed/5/lamp", payload.as_bytes());
        sender
    });
    site.write("crl.pem", &site.ca.revoke_and_supersede(&[&stolen], &[&renewed]));
    site.write("ca.pem", &site.ca.pem());
    site.broker.reload();
    senders.into_iter().for_each(|mut sender| sender.expect_disconnect(Reason::NOT_AUTHORIZED));
    for payload in ["renewed", "foreign"] {
        assert!(reader.recv_publish().bytes().ends_with(payload.as_bytes()), "{payload}");
    }
    assert_eq!(site.broker.metric("bifro_dropped_delayed_total"), 1.0);
}

/// The first listener loses the CA, the second stays as it is, and the third gets another port.
#[test]
fn a_ca_that_is_removed_from_one_listener_ends_only_the_waiting_wills_of_that_one() {
    let [first, second, third, moved] = [(); 4].map(|()| free_address().to_string());
    let listener = |bind: &str, file: &str| MUTUAL.replace("127.0.0.1:0", bind).replace("ca.pem", file);
    let config = [listener(&first, "own.pem"), listener(&second, "ca.pem"), listener(&third, "ca.pem")].concat()
        + "[[queue]]\nname = \"wills\"\nfilters = [\"wills\"]\n";
    let mut site = Mutual::start_with(&config, Authority::new("first"), &[]);
    let devices = [(); 3].map(|()| site.second.issue("device", &[], false));
    let _connected = [0, 1, 2].map(|nth| site.login(site.open_nth(nth), &devices[nth]).expect("admitted"));

    let (dir, crashed) = (site.broker.dir.clone(), site.broker.crash());
    let config = fs::read_to_string(dir.join("node.toml")).expect("a file").replace(&third, &moved);
    for (name, content) in [("node.toml", config), ("own.pem", site.ca.pem())] {
        fs::write(dir.join(name), content).expect("a file");
    }
    site.broker = crashed.restart();
    let wills = || Api::of(&site.broker).list("/queue/messages", &json!({ "name": "wills" }));
    until("all wills are decided", || site.broker.metric("bifro_dropped_wills_total") + wills().len() as f64 >= 3.0);
    let is_published = |device: Identity| wills().iter().any(|will| will["message"]["payload"] == device.certificate);
    assert_eq!(devices.map(is_published), [false, true, true]);
}

#[test]
fn half_written_files_change_nothing() {
    let ca = Authority::new("first");
    let (stolen, server) = (ca.issue("stolen", &[], false), ca.issue("renewed", &["localhost"], false));
    let site = Mutual::start(ca, &[&stolen]);
    let good = site.second.issue("good", &[], false);
    let mut connected = site.login(site.open(), &good).expect("admitted");
    for (name, content) in [
        ("crl.pem", &site.ca.revoke(&[])[..100]),
        ("ca.pem", &(site.ca.pem() + "-----BEG")),
        ("tls.crt", &server.certificate),
    ] {
        site.write(name, content);
        site.broker.wait_for_log(name, |line| line.contains("the old ones stay in force") && line.contains(name));
        site.assert_shut_out(&stolen);
        site.login(site.open(), &good).expect("admitted").disconnect();
    }
    site.write("tls.key", &server.key);
    site.write("ca.pem", &(site.ca.pem() + &site.second.pem()));
    site.write("crl.pem", &site.ca.revoke(&[]));
    site.broker.wait_for_log("the renewal", |line| line.contains("changed TLS files are in force"));
    site.login(site.open(), &stolen).expect("it is off the list");
    connected.expect_silence();
}

#[test]
fn a_broken_key_delays_neither_a_revocation_nor_the_removal_of_a_ca() {
    let (site, third) = (Mutual::start(Authority::new("first"), &[]), Authority::new("third"));
    let [stolen, foreign, new] = [&site.ca, &site.second, &third].map(|ca| ca.issue("device", &[], false));
    let [mut revoked, mut of_removed] = [&stolen, &foreign].map(|it| site.login(site.open(), it).expect("admitted"));
    let key = fs::read_to_string(site.broker.dir.join("tls.key")).expect("a file");
    site.write("tls.key", "no key");
    site.write("ca.pem", &site.ca.pem());
    of_removed.expect_disconnect(Reason::NOT_AUTHORIZED);
    site.write("ca.pem", &(site.ca.pem() + &third.pem()));
    site.write("crl.pem", &site.ca.revoke(&[&stolen]));
    revoked.expect_disconnect(Reason::NOT_AUTHORIZED);
    site.assert_shut_out(&new);
    site.broker.wait_for_metric("bifro_api_reload_refused", |refused| refused == 1.0);

    site.write("tls.key", &key);
    site.broker.wait_for_metric("bifro_api_reload_refused", |refused| refused == 0.0);
    site.login(site.open(), &new).expect("admitted");
}
