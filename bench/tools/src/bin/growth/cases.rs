//! The cases: for each dimension, its typical size and its workload.

use crate::meter::{Step, measure};
use crate::site::{Shape, Site};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::encode;
use bifro_mqtt::packet::{
    Packet, PacketId, Publish, PublishProperties, Subscribe, SubscribeFilter, SubscribeFilters, Unsubscribe,
    UnsubscribeFilters,
};
use bifro_mqtt::property::Properties;
use bifro_tests::{Client, ConnectOptions};

/// Name, typical size, and the function that measures a given size.
type Case = (&'static str, usize, fn(Shape, usize) -> Vec<Step>);

pub(crate) const CASES: [Case; 11] = [
    ("subscriptions", 1_000, subscriptions),
    ("topics", 2_000, topics),
    ("retained", 10_000, retained),
    ("sessions", 200, sessions),
    ("queue", 10_000, queue),
    ("groups", 10, groups),
    ("connections", 100, connections),
    ("tenants", 300, tenants),
    ("users", 1_000, users),
    ("rules", 1_000, rules),
    ("payloads", 10_000, payloads),
];

/// Maximum number of packets in flight.
const WINDOW: usize = 50;
/// Filters in one packet.
const FILTERS: usize = 100;
const LIMITS: &str = "[tenant_defaults]\nsubscriptions_per_session_max = 1000000\ninbox_messages_max = 1000000\n\
                      shared_group_members_max = 1000000\ninbox_bytes_max = 1073741824\n[store]\ndurability = \"os\"\n";

fn client(site: &Site, id: &str) -> Client {
    Client::connect(site.tcp(), Version::V311, id)
}

/// Sends packets that each get one response.
fn exchange(client: &mut Client, packets: impl Iterator<Item = Vec<u8>>) {
    let mut unanswered = 0;
    for packet in packets {
        client.send_bytes(&packet);
        unanswered += 1;
        if unanswered == WINDOW {
            client.recv();
            unanswered -= 1;
        }
    }
    (0..unanswered).for_each(|_| drop(client.recv()));
}

fn bytes(packet: &Packet<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(packet, Version::V311, &mut bytes);
    bytes
}

fn id(n: usize) -> PacketId {
    PacketId::new((n % 60_000) as u16 + 1).expect("not zero")
}

fn subscribe(filters: &[String], n: usize) -> Vec<u8> {
    let of = |filter| SubscribeFilter {
        filter,
        qos: QoS::AtLeastOnce,
        no_local: false,
        retain_as_published: false,
        retain_handling: 0,
    };
    let mut scratch = Vec::new();
    let filters = SubscribeFilters::encode(filters.iter().map(|filter| of(filter.as_str())), &mut scratch);
    bytes(&Packet::Subscribe(Subscribe { packet_id: id(n), properties: Properties::default(), filters }))
}

fn unsubscribe(filters: &[String], n: usize) -> Vec<u8> {
    let mut scratch = Vec::new();
    let filters = UnsubscribeFilters::encode(filters.iter().map(String::as_str), &mut scratch);
    bytes(&Packet::Unsubscribe(Unsubscribe { packet_id: id(n), properties: Properties::default(), filters }))
}

fn publish(topic: &str, payload: &[u8], retain: bool, n: usize) -> Vec<u8> {
    let (packet_id, properties) = (Some(id(n)), PublishProperties::default());
    let qos = QoS::AtLeastOnce;
    bytes(&Packet::Publish(Publish { dup: false, qos, retain, topic, packet_id, properties, payload }))
}

fn subscriptions(shape: Shape, count: usize) -> Vec<Step> {
    let site = shape.start(LIMITS);
    let filters: Vec<String> = (0..count).map(|n| format!("building/{n}/temperature")).collect();
    let mut steps = Vec::new();
    for is_clean in [true, false] {
        let options = ConnectOptions { clean: is_clean, ..ConnectOptions::new(Version::V311, "subscriber") };
        let mut subscriber = Client::connect_with(site.tcp(), &options).0;
        let all = |subscriber: &mut Client, packet: fn(&[String], usize) -> Vec<u8>| {
            exchange(subscriber, filters.chunks(FILTERS).enumerate().map(|(n, part)| packet(part, n)));
        };
        let names = if is_clean {
            ["made", "repeated", "taken back", "made again", "left"]
        } else {
            [
                "made, persistent",
                "repeated, persistent",
                "taken back, persistent",
                "made again, persistent",
                "discarded",
            ]
        };
        let [made, repeated, back, again, left] = names;
        steps.push(measure(&site, made, count, || all(&mut subscriber, subscribe)));
        steps.push(measure(&site, repeated, count, || all(&mut subscriber, subscribe)));
        steps.push(measure(&site, back, count, || all(&mut subscriber, unsubscribe)));
        steps.push(measure(&site, again, count, || all(&mut subscriber, subscribe)));
        steps.push(measure(&site, left, count, || {
            subscriber.disconnect();
            if !is_clean {
                client(&site, "subscriber").disconnect();
            }
            site.wait_for_metric("bifro_routes", |routes| routes < 1.0);
        }));
    }
    steps
}

fn topics(shape: Shape, count: usize) -> Vec<Step> {
    let site = shape.start(LIMITS);
    let mut publisher = client(&site, "publisher");
    let send = |publisher: &mut Client| {
        exchange(publisher, (0..count).map(|n| publish(&format!("building/{n}/temperature"), b"21", false, n)));
    };
    let first = measure(&site, "first publish", count, || send(&mut publisher));
    let second = measure(&site, "second publish", count, || send(&mut publisher));
    let wide = measure(&site, "somebody subscribes to all", count, || {
        client(&site, "all").subscribe("#", QoS::AtMostOnce);
    });
    vec![first, second, wide]
}

fn retained(shape: Shape, count: usize) -> Vec<Step> {
    let site = shape.start(LIMITS);
    let set = measure(&site, "set", count, || {
        let packet = |n| publish(&format!("building/{n}/temperature"), b"21", true, n);
        exchange(&mut client(&site, "publisher"), (0..count).map(packet));
    });
    let read = measure(&site, "read by a subscriber of all", count, || {
        let mut reader = client(&site, "reader");
        reader.subscribe("#", QoS::AtMostOnce);
        assert_eq!((0..count).map(|_| reader.recv()).count(), count);
    });
    let searched = measure(&site, "searched in vain", count, || {
        let mut reader = client(&site, "reader");
        reader.subscribe("+/+/humidity", QoS::AtMostOnce);
        // Retained messages come in the order of the subscriptions.
        reader.subscribe("building/0/temperature", QoS::AtMostOnce);
        reader.recv_publish();
    });
    vec![set, read, searched]
}

fn sessions(shape: Shape, count: usize) -> Vec<Step> {
    let site = shape.start(LIMITS);
    let visit = |n: usize| {
        let options = ConnectOptions { clean: false, ..ConnectOptions::new(Version::V311, &format!("device-{n}")) };
        let mut device = Client::connect_with(site.tcp(), &options).0;
        device.subscribe(&format!("device/{n}/command"), QoS::AtLeastOnce);
        device.disconnect();
    };
    vec![
        measure(&site, "made", count, || (0..count).for_each(visit)),
        measure(&site, "resumed", count, || (0..count).for_each(visit)),
    ]
}

fn queue(shape: Shape, count: usize) -> Vec<Step> {
    let site = shape.start(LIMITS);
    let away = ConnectOptions { clean: false, ..ConnectOptions::new(Version::V311, "away") };
    let mut subscriber = Client::connect_with(site.tcp(), &away).0;
    subscriber.subscribe("job", QoS::AtLeastOnce);
    subscriber.disconnect();
    let fill = || exchange(&mut client(&site, "publisher"), (0..count).map(|n| publish("job", b"work", false, n)));
    let filled = measure(&site, "filled", count, fill);
    let visited = measure(&site, "its client comes and goes", count, || {
        Client::connect_with(site.tcp(), &away).0.recv_publish();
        site.wait_for_metric("bifro_connections", |connections| connections <= 1.0);
    });
    let discarded = measure(&site, "discarded", count, || {
        client(&site, "away").disconnect();
        site.wait_for_metric("bifro_inbox_messages", |messages| messages < 1.0);
    });
    vec![filled, visited, discarded]
}

/// The same number of joins at each size.
fn groups(shape: Shape, members: usize) -> Vec<Step> {
    const JOINS: usize = 10_000;
    let site = shape.start(LIMITS);
    let groups = JOINS / members;
    let filters: Vec<String> = (0..groups).map(|group| format!("$share/workers/job/{group}")).collect();
    let mut workers: Vec<Client> = (0..members).map(|n| client(&site, &format!("worker-{n}"))).collect();
    let joined = measure(&site, "joined", groups * members, || {
        for worker in &mut workers {
            exchange(worker, filters.chunks(FILTERS).enumerate().map(|(n, part)| subscribe(part, n)));
        }
    });
    let job = |n: usize| publish(&format!("job/{}", n % groups), b"work", false, n);
    let given = measure(&site, "given a message", JOINS, || {
        exchange(&mut client(&site, "publisher"), (0..JOINS).map(job));
    });
    vec![joined, given]
}

fn connections(shape: Shape, count: usize) -> Vec<Step> {
    let site = shape.start(LIMITS);
    let mut clients = Vec::new();
    let opened = measure(&site, "opened", count, || {
        clients.extend((0..count).map(|n| client(&site, &format!("device-{n}"))));
    });
    let closed = measure(&site, "broken off together", count, || {
        drop(clients);
        site.wait_for_metric("bifro_connections", |connections| connections <= 1.0);
    });
    vec![opened, closed]
}

fn tenants(shape: Shape, count: usize) -> Vec<Step> {
    let tables = (0..count).map(|n| format!("[tenant.t{n}]\npublish_rate_max = 1000\n"));
    let site = shape.start(&tables.collect::<String>());
    vec![measure(&site, "reloaded", count, || site.reload())]
}

/// The same number of logins at each size.
fn users(shape: Shape, count: usize) -> Vec<Step> {
    const LOGINS: usize = 500;
    // The hash of "secret" in mosquitto's format. It is cheap to verify, so the cost of the user lookup is visible.
    const HASH: &str =
        "$6$Z3Jvd3RoLXNhbHQh$+Tef0IopOhq+Vnk1X8i2FlOiJi8AHon+ecZlEkrq6wiJYjMQovzb11ffjsQeqdH+Nxxmu8bZyFwpU/ZeQM7HKw==";
    let lines: String = (0..count).map(|n| format!("user-{n}:{HASH}\n")).collect();
    let config = "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\nauth = [\"password_file\", \"anonymous\"]\n\
                  [auth.password_file]\npath = \"passwd\"\n";
    let site = shape.start_with(config, &[("passwd", lines.as_bytes())]);
    let logged_in = measure(&site, "logged in", LOGINS, || {
        for user in (0..count).step_by(count / LOGINS).map(|n| format!("user-{n}")) {
            let options = ConnectOptions::new(Version::V311, &user);
            let options = ConnectOptions { credentials: Some((user, "secret".into())), ..options };
            let (_client, hello) = Client::connect_with(site.tcp(), &options);
            assert!(matches!(hello.packet(), Packet::ConnAck(ack) if ack.reason.0 == 0), "{hello:?}");
        }
    });
    vec![logged_in, measure(&site, "reloaded", count, || site.reload())]
}

/// The same number of publishes at each size.
fn rules(shape: Shape, count: usize) -> Vec<Step> {
    const PUBLISHES: usize = 2_000;
    let lines =
        (1..count / 2).map(|n| format!("allow all tenant=t{n} #\ndeny publish secret/{n}/#\n")).collect::<String>();
    let config =
        "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\nauth = [\"anonymous\"]\n[acl]\nfile = \"acl\"\n";
    let site = shape.start_with(config, &[("acl", (lines + "allow all #\n").as_bytes())]);
    let mut publisher = client(&site, "publisher");
    let asked = measure(&site, "asked for a new topic", PUBLISHES, || {
        exchange(&mut publisher, (0..PUBLISHES).map(|n| publish(&format!("open/{n}"), b"x", false, n)));
    });
    let reloaded = measure(&site, "reloaded", count, || site.reload());
    vec![asked, reloaded]
}

fn payloads(shape: Shape, bytes: usize) -> Vec<Step> {
    const PUBLISHES: usize = 500;
    let site = shape.start(LIMITS);
    let payload = vec![b'x'; bytes];
    vec![measure(&site, "10 KB published", PUBLISHES * bytes / 10_000, || {
        exchange(&mut client(&site, "publisher"), (0..PUBLISHES).map(|n| publish("t", &payload, false, n)));
    })]
}
