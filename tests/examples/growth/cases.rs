//! The cases: for each dimension, its typical size and its workload.

use crate::meter::{Step, measure};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::encode;
use bifro_mqtt::packet::{
    Packet, PacketId, Publish, PublishProperties, Subscribe, SubscribeFilter, SubscribeFilters, Unsubscribe,
    UnsubscribeFilters,
};
use bifro_mqtt::property::Properties;
use bifro_tests::{Broker, Client, ConnectOptions};

/// Name, typical size, and the function that measures a given size.
type Case = (&'static str, usize, fn(usize) -> Vec<Step>);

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

fn client(broker: &Broker, id: &str) -> Client {
    Client::connect(broker.tcp(), Version::V311, id)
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

fn subscriptions(count: usize) -> Vec<Step> {
    let broker = Broker::start(1, LIMITS);
    let filters: Vec<String> = (0..count).map(|n| format!("building/{n}/temperature")).collect();
    let mut steps = Vec::new();
    for is_clean in [true, false] {
        let options = ConnectOptions { clean: is_clean, ..ConnectOptions::new(Version::V311, "subscriber") };
        let mut subscriber = Client::connect_with(broker.tcp(), &options).0;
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
        steps.push(measure(&broker, made, count, || all(&mut subscriber, subscribe)));
        steps.push(measure(&broker, repeated, count, || all(&mut subscriber, subscribe)));
        steps.push(measure(&broker, back, count, || all(&mut subscriber, unsubscribe)));
        steps.push(measure(&broker, again, count, || all(&mut subscriber, subscribe)));
        steps.push(measure(&broker, left, count, || {
            subscriber.disconnect();
            if !is_clean {
                client(&broker, "subscriber").disconnect();
            }
            broker.wait_for_metric("bifro_routes", |routes| routes < 1.0);
        }));
    }
    steps
}

fn topics(count: usize) -> Vec<Step> {
    let broker = Broker::start(1, LIMITS);
    let mut publisher = client(&broker, "publisher");
    let send = |publisher: &mut Client| {
        exchange(publisher, (0..count).map(|n| publish(&format!("building/{n}/temperature"), b"21", false, n)));
    };
    let first = measure(&broker, "first publish", count, || send(&mut publisher));
    let second = measure(&broker, "second publish", count, || send(&mut publisher));
    let wide = measure(&broker, "somebody subscribes to all", count, || {
        client(&broker, "all").subscribe("#", QoS::AtMostOnce);
    });
    vec![first, second, wide]
}

fn retained(count: usize) -> Vec<Step> {
    let broker = Broker::start(1, LIMITS);
    let set = measure(&broker, "set", count, || {
        let packet = |n| publish(&format!("building/{n}/temperature"), b"21", true, n);
        exchange(&mut client(&broker, "publisher"), (0..count).map(packet));
    });
    let read = measure(&broker, "read by a subscriber of all", count, || {
        let mut reader = client(&broker, "reader");
        reader.subscribe("#", QoS::AtMostOnce);
        assert_eq!((0..count).map(|_| reader.recv()).count(), count);
    });
    let searched = measure(&broker, "searched in vain", count, || {
        let mut reader = client(&broker, "reader");
        reader.subscribe("+/+/humidity", QoS::AtMostOnce);
        // Retained messages come in the order of the subscriptions.
        reader.subscribe("building/0/temperature", QoS::AtMostOnce);
        reader.recv_publish();
    });
    vec![set, read, searched]
}

fn sessions(count: usize) -> Vec<Step> {
    let broker = Broker::start(1, LIMITS);
    let visit = |n: usize| {
        let options = ConnectOptions { clean: false, ..ConnectOptions::new(Version::V311, &format!("device-{n}")) };
        let mut device = Client::connect_with(broker.tcp(), &options).0;
        device.subscribe(&format!("device/{n}/command"), QoS::AtLeastOnce);
        device.disconnect();
    };
    vec![
        measure(&broker, "made", count, || (0..count).for_each(visit)),
        measure(&broker, "resumed", count, || (0..count).for_each(visit)),
    ]
}

fn queue(count: usize) -> Vec<Step> {
    let broker = Broker::start(1, LIMITS);
    let away = ConnectOptions { clean: false, ..ConnectOptions::new(Version::V311, "away") };
    let mut subscriber = Client::connect_with(broker.tcp(), &away).0;
    subscriber.subscribe("job", QoS::AtLeastOnce);
    subscriber.disconnect();
    let fill = || exchange(&mut client(&broker, "publisher"), (0..count).map(|n| publish("job", b"work", false, n)));
    let filled = measure(&broker, "filled", count, fill);
    let visited = measure(&broker, "its client comes and goes", count, || {
        Client::connect_with(broker.tcp(), &away).0.recv_publish();
        broker.wait_for_metric("bifro_connections", |connections| connections <= 1.0);
    });
    let discarded = measure(&broker, "discarded", count, || {
        client(&broker, "away").disconnect();
        broker.wait_for_metric("bifro_inbox_messages", |messages| messages < 1.0);
    });
    vec![filled, visited, discarded]
}

/// The same number of joins at each size.
fn groups(members: usize) -> Vec<Step> {
    const JOINS: usize = 10_000;
    let broker = Broker::start(1, LIMITS);
    let groups = JOINS / members;
    let filters: Vec<String> = (0..groups).map(|group| format!("$share/workers/job/{group}")).collect();
    let mut workers: Vec<Client> = (0..members).map(|n| client(&broker, &format!("worker-{n}"))).collect();
    let joined = measure(&broker, "joined", groups * members, || {
        for worker in &mut workers {
            exchange(worker, filters.chunks(FILTERS).enumerate().map(|(n, part)| subscribe(part, n)));
        }
    });
    let job = |n: usize| publish(&format!("job/{}", n % groups), b"work", false, n);
    let given = measure(&broker, "given a message", JOINS, || {
        exchange(&mut client(&broker, "publisher"), (0..JOINS).map(job));
    });
    vec![joined, given]
}

fn connections(count: usize) -> Vec<Step> {
    let broker = Broker::start(1, LIMITS);
    let mut clients = Vec::new();
    let opened = measure(&broker, "opened", count, || {
        clients.extend((0..count).map(|n| client(&broker, &format!("device-{n}"))));
    });
    let closed = measure(&broker, "broken off together", count, || {
        drop(clients);
        broker.wait_for_metric("bifro_connections", |connections| connections <= 1.0);
    });
    vec![opened, closed]
}

fn tenants(count: usize) -> Vec<Step> {
    let tables = (0..count).map(|n| format!("[tenant.t{n}]\npublish_rate_max = 1000\n"));
    let broker = Broker::start(1, &tables.collect::<String>());
    vec![measure(&broker, "reloaded", count, || drop(broker.reload()))]
}

/// The same number of logins at each size.
fn users(count: usize) -> Vec<Step> {
    const LOGINS: usize = 500;
    // The hash of "secret" in mosquitto's format. It is cheap to verify, so the cost of the user lookup is visible.
    const HASH: &str =
        "$6$Z3Jvd3RoLXNhbHQh$+Tef0IopOhq+Vnk1X8i2FlOiJi8AHon+ecZlEkrq6wiJYjMQovzb11ffjsQeqdH+Nxxmu8bZyFwpU/ZeQM7HKw==";
    let lines: String = (0..count).map(|n| format!("user-{n}:{HASH}\n")).collect();
    let config = "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\nauth = [\"password_file\", \"anonymous\"]\n\
                  [auth.password_file]\npath = \"passwd\"\n";
    let broker = Broker::start_with(1, config, &[("passwd", lines.as_bytes())]);
    let logged_in = measure(&broker, "logged in", LOGINS, || {
        for user in (0..count).step_by(count / LOGINS).map(|n| format!("user-{n}")) {
            let options = ConnectOptions::new(Version::V311, &user);
            let options = ConnectOptions { credentials: Some((user, "secret".into())), ..options };
            let (_client, hello) = Client::connect_with(broker.tcp(), &options);
            assert!(matches!(hello.packet(), Packet::ConnAck(ack) if ack.reason.0 == 0), "{hello:?}");
        }
    });
    vec![logged_in, measure(&broker, "reloaded", count, || drop(broker.reload()))]
}

/// The same number of publishes at each size.
fn rules(count: usize) -> Vec<Step> {
    const PUBLISHES: usize = 2_000;
    let lines =
        (1..count / 2).map(|n| format!("allow all tenant=t{n} #\ndeny publish secret/{n}/#\n")).collect::<String>();
    let config =
        "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\nauth = [\"anonymous\"]\n[acl]\nfile = \"acl\"\n";
    let broker = Broker::start_with(1, config, &[("acl", (lines + "allow all #\n").as_bytes())]);
    let mut publisher = client(&broker, "publisher");
    let asked = measure(&broker, "asked for a new topic", PUBLISHES, || {
        exchange(&mut publisher, (0..PUBLISHES).map(|n| publish(&format!("open/{n}"), b"x", false, n)));
    });
    let reloaded = measure(&broker, "reloaded", count, || drop(broker.reload()));
    vec![asked, reloaded]
}

fn payloads(bytes: usize) -> Vec<Step> {
    const PUBLISHES: usize = 500;
    let broker = Broker::start(1, LIMITS);
    let payload = vec![b'x'; bytes];
    vec![measure(&broker, "10 KB published", PUBLISHES * bytes / 10_000, || {
        exchange(&mut client(&broker, "publisher"), (0..PUBLISHES).map(|n| publish("t", &payload, false, n)));
    })]
}
