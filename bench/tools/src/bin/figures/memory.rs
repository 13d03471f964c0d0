//! Memory of idle connections, absent sessions and retained messages: what each adds once there are many.

use crate::{Row, choose};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::tls::{Authority, client_config, dial};
use bifro_tests::{Broker, Client, ConnectOptions};
use std::ops::Range;
use std::time::Duration;

/// A third of the connections, which must fit the limit of open files.
const CONNECTIONS: u32 = 6_000;

/// Without storage, whose caches have a fixed size.
const VOLATILE: &str = "[store]\ndurability = 'volatile'\n";

pub(crate) fn measure() -> Vec<Row> {
    let count = choose(200_000, 30_000);
    let sessions =
        |last_level| bytes_each(&volatile(), count, |broker, numbers| leave_sessions(broker, numbers, last_level));
    let broker = volatile();
    // The match cache takes its memory for these topics now.
    publish(&broker, 0..3 * count, false);
    let retained = bytes_each(&broker, count, |broker, numbers| publish(broker, numbers, true));
    let row = |what, bytes: u64| Row::new(what, format!("{bytes} B"));
    vec![
        row("an idle connection", plain_connections(false)),
        row("… that has subscribed to one topic and published to another", plain_connections(true)),
        row("an idle connection by TLS 1.3", secure_connections()),
        row("an absent session with one subscription", sessions("in")),
        row("… if that has a wildcard", sessions("#")),
        row("a retained message of 100 B", retained),
    ]
}

fn plain_connections(is_used: bool) -> u64 {
    connections(&volatile(), |broker, n| {
        let mut client = Client::open(broker.tcp(), Version::V311);
        client.login(&device(n)).expect("it is admitted");
        if is_used {
            client.subscribe(&format!("devices/{n:07}/in"), QoS::AtLeastOnce);
            client.publish_acked(&format!("devices/{n:07}/out"), b"x");
        }
        client
    })
}

fn secure_connections() -> u64 {
    let authority = Authority::new("memory");
    let identity = authority.issue("broker", &["localhost"], false);
    let pem = identity.certificate + &identity.key;
    let listener = "[[listener]]\nprotocol = 'tls'\nbind = '127.0.0.1:0'\nauth = ['anonymous']\n\
                    tls = { certificate = 'broker.pem', key = 'broker.pem' }\n";
    let broker = Broker::start_with(1, &format!("{listener}{VOLATILE}"), &[("broker.pem", pem.as_bytes())]);
    let config = client_config(&authority, None);
    connections(&broker, |broker, n| {
        let stream = dial(broker.address("tls"), &config).expect("a handshake");
        let mut client = Client::over(Box::new(stream), Version::V311);
        client.login(&device(n)).expect("it is admitted");
        client
    })
}

fn connections(broker: &Broker, connect: impl Fn(&Broker, u32) -> Client) -> u64 {
    let mut clients = Vec::new();
    bytes_each(broker, CONNECTIONS, |broker, numbers| clients.extend(numbers.map(|n| connect(broker, n))))
}

fn device(n: u32) -> ConnectOptions {
    ConnectOptions { keep_alive: 600, ..ConnectOptions::new(Version::V311, &format!("device-{n:07}")) }
}

fn volatile() -> Broker {
    Broker::start(1, VOLATILE)
}

/// Adds `count` things, then twice as many. Returns what each of the latter has cost.
fn bytes_each(broker: &Broker, count: u32, mut add: impl FnMut(&Broker, Range<u32>)) -> u64 {
    let [before, after] = [0..count, count..3 * count].map(|numbers| {
        add(broker, numbers);
        // The allocator returns free memory after a moment.
        std::thread::sleep(Duration::from_secs(2));
        broker.resident_bytes()
    });
    after.saturating_sub(before) / u64::from(2 * count)
}

fn leave_sessions(broker: &Broker, numbers: Range<u32>, last_level: &str) {
    for n in numbers {
        let options = ConnectOptions { clean: false, ..device(n) };
        let (mut client, _) = Client::connect_with(broker.tcp(), &options);
        client.subscribe(&format!("devices/{n:07}/{last_level}"), QoS::AtLeastOnce);
        client.disconnect();
    }
}

fn publish(broker: &Broker, numbers: Range<u32>, retain: bool) {
    let mut client = Client::connect(broker.tcp(), Version::V311, "publisher");
    for n in numbers {
        client.publish(&format!("devices/{n:07}/state"), &[b'x'; 100], QoS::AtLeastOnce, retain);
        client.recv();
    }
}
