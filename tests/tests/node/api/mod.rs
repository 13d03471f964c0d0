//! The management API of one node.

mod access;
mod backups;
mod clients;
mod connections;
mod ctl;
mod data;
mod delayed;
mod fairness;
mod fleet;
mod imports;
mod integrations;
mod requests;
mod settings;
mod streams;
mod tenants;
mod tls;
mod users;

use crate::node::auth::password_file;
use bifro_core::client::Version;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::{Broker, Client, ConnectOptions, Received};

/// Quotes, a terminal escape, a line break, a right-to-left mark, and what means something in a URL.
const HOSTILE: &str = "a\"'<b>\u{1b}[2J\n\u{202e}/+#&=%41";

const CONFIG: &str = r#"
[auth.password_file]
path = "passwords"
[[listener]]
protocol = "tcp"
bind = "127.0.0.1:0"
auth = ["users", "password_file", "anonymous"]
"#;

/// A node on two shards with the users `alice`, `acme/ann` and `zenith/zoe`. `admin` are keys of `[admin]`.
fn node_with(admin: &str, extra: &str, files: &[(&str, &[u8])]) -> (Broker, Api) {
    let passwords = password_file(&["alice", "acme/ann", "zenith/zoe"]);
    let dir = Broker::directory(&format!("{CONFIG}{extra}"), &[files, &[("passwords", &passwords)]].concat());
    let config = std::fs::read_to_string(dir.join("node.toml")).expect("it was written");
    std::fs::write(dir.join("node.toml"), config.replace("[admin]\n", &format!("[admin]\n{admin}\n")))
        .expect("it is the test's");
    let broker = Broker::start_in(2, dir);
    let api = Api::of(&broker);
    (broker, api)
}

fn node() -> (Broker, Api) {
    node_with("", "", &[])
}

/// The options of a client whose session is kept for an hour.
fn kept(id: &str) -> ConnectOptions {
    ConnectOptions { properties: vec![0x11, 0, 0, 14, 16], clean: false, ..ConnectOptions::new(Version::V5, id) }
}

fn of_user(user: &str, options: ConnectOptions) -> ConnectOptions {
    ConnectOptions { credentials: Some((user.to_owned(), format!("{user}-password"))), ..options }
}

fn connect(broker: &Broker, options: &ConnectOptions) -> Client {
    Client::connect_with(broker.tcp(), options).0
}

/// `topic=payload`
fn text(received: &Received) -> String {
    let Packet::Publish(publish) = received.packet() else { panic!("not a publish: {received:?}") };
    format!("{}={}", publish.topic, String::from_utf8_lossy(publish.payload))
}
