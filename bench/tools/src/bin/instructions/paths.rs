//! The paths through one node with one shard.

use crate::Run;
use crate::callgrind::TOOL;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::{AckKind, encode, encode_ack};
use bifro_mqtt::packet::{Packet, PacketId, Publish, PublishProperties};
use bifro_tests::process::fresh_dir;
use bifro_tests::tls::{Authority, client_config, dial};
use bifro_tests::{Broker, Client, ConnectOptions};
use rustls::ClientConfig;
use rustls::client::Resumption;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

/// Messages in flight at a time, unless a path names another number; the broker gets them in one write.
const WINDOW: u16 = 100;
const PAYLOAD_BYTES: usize = 256;
const FANOUT: usize = 100;
/// Windows sent before counting, to warm up caches and tables.
const WARM_UP: usize = 5;

/// One path through the broker.
struct Way {
    name: &'static str,
    /// Windows counted.
    windows: usize,
    /// Messages delivered, stored or (for connections) accepted per window.
    per_window: usize,
    /// Sets up the clients and returns a closure that runs one window.
    prepare: fn(&Target) -> Window,
}

type Window = Box<dyn FnMut()>;

/// The broker, and the CA of its TLS listener.
struct Target {
    broker: Broker,
    authority: Authority,
}

impl Target {
    fn plain(&self, client_id: &str) -> Client {
        Client::connect(self.broker.tcp(), Version::V311, client_id)
    }

    fn persistent(&self, client_id: &str) -> Client {
        let options = ConnectOptions { clean: false, ..ConnectOptions::new(Version::V311, client_id) };
        Client::connect_with(self.broker.tcp(), &options).0
    }

    fn secure(&self, client_id: &str) -> Client {
        connect_by_tls(self.broker.address("tls"), &client_config(&self.authority, None), client_id)
    }
}

const WAYS: &[Way] = &[
    Way { name: "pair_qos0", windows: 100, per_window: WINDOW as usize, prepare: pair::<0, WINDOW> },
    Way { name: "pair_qos1", windows: 100, per_window: WINDOW as usize, prepare: pair::<1, WINDOW> },
    Way { name: "fanout_qos0", windows: 10, per_window: WINDOW as usize * FANOUT, prepare: fanout },
    Way { name: "stored_qos1", windows: 50, per_window: WINDOW as usize, prepare: stored },
    Way { name: "connection", windows: 5, per_window: WINDOW as usize, prepare: connections },
    Way { name: "pair_qos0_w10", windows: 300, per_window: 10, prepare: pair::<0, 10> },
    Way { name: "pair_qos1_w10", windows: 300, per_window: 10, prepare: pair::<1, 10> },
    Way { name: "pair_qos1_w1", windows: 300, per_window: 1, prepare: pair::<1, 1> },
    Way { name: "tls_qos0", windows: 100, per_window: WINDOW as usize, prepare: secure_pair },
    Way { name: "tls_handshake", windows: 50, per_window: 1, prepare: handshake },
];

/// Persistent sessions on a disk, with `store.ack_wait_ms` so long that no message is written.
///
/// The key-value engine may write a table meanwhile, which counts as 1.5 million instructions. The runs are long
/// enough that this adds less than 3 %.
const SPARED: &[Way] = &[
    Way { name: "spared_w100", windows: 50, per_window: WINDOW as usize, prepare: persistent::<WINDOW> },
    Way { name: "spared_w1", windows: 1_500, per_window: 1, prepare: persistent::<1> },
];

/// The same without a wait, so that every message is written.
const WRITTEN: &[Way] = &[
    Way { name: "written_w100", windows: 50, per_window: WINDOW as usize, prepare: persistent::<WINDOW> },
    Way { name: "written_w1", windows: 1_500, per_window: 1, prepare: persistent::<1> },
    Way { name: "backlog", windows: 50, per_window: WINDOW as usize, prepare: stored },
];

/// The keys of `[store]` for each broker, and its paths. Nothing is synced, so that the disk's speed does not count.
const BROKERS: [(&str, &[Way]); 3] = [
    ("durability = \"volatile\"", WAYS),
    ("durability = \"os\"\nack_wait_ms = 50", SPARED),
    ("durability = \"os\"\nack_wait_ms = 0", WRITTEN),
];

/// A write costs more turns of the shard if the shard sleeps before the writer's thread answers. On one CPU, and
/// without preemption at a wake-up, it always does. Otherwise that race moves the count by over 10 %.
fn share_one_cpu() {
    let mut cpus = rustix::thread::CpuSet::new();
    cpus.set(rustix::thread::sched_getcpu());
    rustix::thread::sched_setaffinity(None, &cpus).expect("the thread may stay where it runs");
    // SAFETY: the call only reads the parameters, which outlive it.
    let result = unsafe { libc::sched_setscheduler(0, libc::SCHED_BATCH, &libc::sched_param { sched_priority: 0 }) };
    assert_eq!(result, 0, "this policy needs no rights");
}

pub(crate) fn count(run: &mut Run) {
    share_one_cpu();
    for (store, ways) in BROKERS {
        let ways = Vec::from_iter(ways.iter().filter(|way| run.wants(way.name)));
        if ways.is_empty() {
            continue;
        }
        let target = start(store);
        for Way { name, windows, per_window, prepare } in ways {
            let mut window = prepare(&target);
            (0..WARM_UP).for_each(|_| window());
            run.count(name, &[&target.broker], (windows * per_window) as u64, || (0..*windows).for_each(|_| window()));
        }
    }
}

/// Starts the broker under callgrind. It uses epoll, because valgrind lets no thread run while another one is inside
/// `io_uring_enter`.
fn start(store: &str) -> Target {
    let config = "[node]\nio = \"epoll\"\n[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\nauth = [\"anonymous\"]\n\
         [tenant_defaults]\ninbox_messages_max = 100000\nsend_maximum = 1000\nreceive_maximum = 1000\n[log.events]\n\
         client_connected = \"off\"\nby_client = \"off\"\nchannel_error = \"off\"\n";
    let (authority, dir) = (Authority::new("instructions"), fresh_dir("instructions"));
    let identity = authority.issue("broker", &["localhost"], false);
    let pem = dir.join("broker.pem");
    std::fs::write(&pem, identity.certificate + &identity.key).expect("a file");
    let tls = format!(
        "[[listener]]\nprotocol = \"tls\"\nbind = \"127.0.0.1:0\"\nauth = [\"anonymous\"]\ntls = {{ certificate = '{0}', key = '{0}' }}\n",
        pem.display()
    );
    let broker = Broker::start_under(&TOOL, 1, &format!("{config}{tls}[store]\n{store}\n"));
    std::fs::remove_dir_all(dir).expect("the broker has read it");
    Target { broker, authority }
}

/// A window of messages in one buffer, with packet ids from 1 above QoS 0.
fn publishes(topic: &str, qos: QoS, window: u16) -> Vec<u8> {
    let mut bytes = Vec::new();
    (1..=window).for_each(|id| put_publish(topic, qos, id, &mut bytes));
    bytes
}

pub(crate) fn put_publish(topic: &str, qos: QoS, id: u16, out: &mut Vec<u8>) {
    let publish = Publish {
        dup: false,
        qos,
        retain: false,
        topic,
        packet_id: (qos != QoS::AtMostOnce).then(|| PacketId::new(id)).flatten(),
        properties: PublishProperties::default(),
        payload: &[b'x'; PAYLOAD_BYTES],
    };
    encode(&Packet::Publish(publish), Version::V311, out);
}

/// Receives a window of messages, then acknowledges them in one write.
fn take_in(subscriber: &mut Client, window: u16) {
    let mut acks = Vec::new();
    for _ in 0..window {
        let received = subscriber.recv();
        let Packet::Publish(publish) = received.packet() else { panic!("unexpected: {received:?}") };
        if let Some(packet_id) = publish.packet_id {
            encode_ack(AckKind::PubAck, packet_id, &mut acks);
        }
    }
    subscriber.send_bytes(&acks);
}

pub(crate) fn acknowledged(publisher: &mut Client, qos: QoS, window: u16) {
    for _ in 0..if qos == QoS::AtMostOnce { 0 } else { window } {
        publisher.recv();
    }
}

fn pair<const QOS: u8, const IN_FLIGHT: u16>(target: &Target) -> Window {
    let qos = QoS::from_bits(QOS).expect("a quality of service");
    exchange(|id| target.plain(id), &format!("pair/{QOS}"), qos, IN_FLIGHT)
}

fn persistent<const IN_FLIGHT: u16>(target: &Target) -> Window {
    exchange(|id| target.persistent(id), &format!("persistent/{IN_FLIGHT}"), QoS::AtLeastOnce, IN_FLIGHT)
}

fn secure_pair(target: &Target) -> Window {
    exchange(|id| target.secure(id), "secure", QoS::AtMostOnce, WINDOW)
}

fn exchange(connect: impl Fn(&str) -> Client, topic: &str, qos: QoS, window: u16) -> Window {
    let mut subscriber = connect(&format!("{topic}/subscriber"));
    subscriber.subscribe(topic, qos);
    let mut publisher = connect(&format!("{topic}/publisher"));
    let bytes = publishes(topic, qos, window);
    // With a small window the turns of the loop weigh most. Their number is fixed only if the broker sleeps in between.
    let pause = Duration::from_millis(if window < WINDOW { 3 } else { 0 });
    Box::new(move || {
        publisher.send_bytes(&bytes);
        std::thread::sleep(pause);
        take_in(&mut subscriber, window);
        acknowledged(&mut publisher, qos, window);
        std::thread::sleep(pause);
    })
}

fn fanout(target: &Target) -> Window {
    let mut subscribers: Vec<Client> = (0..FANOUT).map(|number| target.plain(&format!("fanout/{number}"))).collect();
    for subscriber in &mut subscribers {
        subscriber.subscribe("fanout", QoS::AtMostOnce);
    }
    let mut publisher = target.plain("fanout/publisher");
    let bytes = publishes("fanout", QoS::AtMostOnce, WINDOW);
    Box::new(move || {
        publisher.send_bytes(&bytes);
        subscribers.iter_mut().for_each(|subscriber| take_in(subscriber, WINDOW));
    })
}

fn stored(target: &Target) -> Window {
    let mut subscriber = target.persistent("stored/subscriber");
    subscriber.subscribe("stored", QoS::AtLeastOnce);
    subscriber.disconnect();
    let mut publisher = target.plain("stored/publisher");
    let bytes = publishes("stored", QoS::AtLeastOnce, WINDOW);
    Box::new(move || {
        publisher.send_bytes(&bytes);
        acknowledged(&mut publisher, QoS::AtLeastOnce, WINDOW);
    })
}

/// Connects a whole window at once, so that the number of turns per connection does not depend on timing.
fn connections(target: &Target) -> Window {
    let broker = target.broker.tcp();
    Box::new(move || {
        let connecting = (0..WINDOW).map(|number| {
            let mut client = Client::open(broker, Version::V311);
            client.send_bytes(&ConnectOptions::new(Version::V311, &format!("passing/{number}")).encode());
            client
        });
        let mut clients: Vec<Client> = connecting.collect();
        for client in &mut clients {
            let answer = client.recv();
            assert!(matches!(answer.packet(), Packet::ConnAck(_)), "{answer:?}");
        }
        clients.into_iter().for_each(Client::disconnect);
    })
}

fn handshake(target: &Target) -> Window {
    let (broker, mut config) = (target.broker.address("tls"), client_config(&target.authority, None));
    Arc::make_mut(&mut config).resumption = Resumption::disabled();
    Box::new(move || connect_by_tls(broker, &config, "handshake").disconnect())
}

fn connect_by_tls(broker: SocketAddr, config: &Arc<ClientConfig>, client_id: &str) -> Client {
    let mut client = Client::over(Box::new(dial(broker, config).expect("a handshake")), Version::V311);
    client.login(&ConnectOptions::new(Version::V311, client_id)).expect("it is admitted");
    client
}
