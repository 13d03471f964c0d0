//! Whole operations on three nodes with one shard each and 256 ranges: commands to devices with persistent sessions.
//!
//! The devices acknowledge late, so every command is written. The loads keep a fixed pace in the [slow
//! time](crate::slow_time) of the nodes. So heartbeats and leases have their real share on any machine that keeps up.

use crate::Run;
use crate::callgrind::{CACHES, TOOL, control};
use crate::paths::{acknowledged, put_publish};
use crate::slow_time::{SLOWNESS, SlowTime};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::AckKind;
use bifro_mqtt::packet::{Packet, PacketId};
use bifro_tests::cluster::{SECRET, free_address, table, until_linked};
use bifro_tests::{Broker, Client, ConnectOptions};
use std::collections::VecDeque;
use std::time::{Duration, Instant};

const NODES: usize = 3;
const DEVICES: usize = 1_200;

/// A device acknowledges after this time.
const ROUND_TRIP: Duration = Duration::from_millis(50);

struct Load {
    name: &'static str,
    /// Commands that are sent at once.
    at_once: usize,
    interval: Duration,
    rounds: usize,
}

/// 4,000 and 500 commands a second. Each load lasts for a whole number of heartbeats.
const LOADS: [Load; 2] = [
    Load { name: "commands_full", at_once: 200, interval: Duration::from_millis(50), rounds: 20 },
    Load { name: "commands_light", at_once: 1, interval: Duration::from_millis(2), rounds: 500 },
];

struct Fleet {
    senders: Vec<Client>,
    devices: Vec<Client>,
    /// Commands that were sent.
    sent: usize,
    /// Devices that have not acknowledged yet.
    waiting: VecDeque<(usize, PacketId)>,
}

impl Fleet {
    fn connect(nodes: &[Broker]) -> Self {
        let sender =
            |(number, node): (usize, &Broker)| Client::connect(node.tcp(), Version::V311, &format!("s{number}"));
        let mut devices = Vec::new();
        for number in 0..DEVICES {
            let options =
                ConnectOptions { clean: false, ..ConnectOptions::new(Version::V311, &format!("dev-{number}")) };
            let mut device = Client::connect_with(nodes[number % NODES].tcp(), &options).0;
            device.subscribe(&format!("dev/{number}/cmd/#"), QoS::AtLeastOnce);
            devices.push(device);
        }
        Self { senders: nodes.iter().enumerate().map(sender).collect(), devices, sent: 0, waiting: VecDeque::new() }
    }

    fn run(&mut self, load: &Load, rounds: usize) {
        let (mut due_at, half) = (Instant::now(), load.interval * SLOWNESS / 2);
        let waiting = load.at_once * (ROUND_TRIP.as_micros() / load.interval.as_micros()) as usize;
        let mut rest = || {
            due_at += half;
            std::thread::sleep(due_at.saturating_duration_since(Instant::now()));
        };
        for _ in 0..rounds {
            self.send(load.at_once);
            rest();
            for (device, id) in self.waiting.drain(..self.waiting.len().saturating_sub(waiting)) {
                self.devices[device].ack(AckKind::PubAck, id);
            }
            rest();
        }
    }

    /// Sends commands, and waits until they have arrived and are acknowledged to their senders.
    fn send(&mut self, count: usize) {
        let devices = (self.sent..self.sent + count).map(|command| command % DEVICES);
        self.sent += count;
        let mut batches = [(); NODES].map(|()| (Vec::new(), 0));
        for device in devices.clone() {
            let (bytes, count) = &mut batches[device / NODES % NODES];
            *count += 1;
            put_publish(&format!("dev/{device}/cmd/set"), QoS::AtLeastOnce, *count, bytes);
        }
        self.senders.iter_mut().zip(&batches).for_each(|(sender, (bytes, _))| sender.send_bytes(bytes));
        for device in devices {
            let received = self.devices[device].recv();
            let Packet::Publish(publish) = received.packet() else { panic!("unexpected: {received:?}") };
            self.waiting.push_back((device, publish.packet_id.expect("QoS 1")));
        }
        for (sender, (_, count)) in self.senders.iter_mut().zip(batches) {
            acknowledged(sender, QoS::AtLeastOnce, count);
        }
    }
}

pub(crate) fn count(run: &mut Run) {
    let loads = Vec::from_iter(LOADS.iter().filter(|load| run.wants(load.name)));
    if loads.is_empty() {
        return;
    }
    let time = SlowTime::build();
    let nodes = start(&time);
    let mut fleet = Fleet::connect(&nodes);
    // Until here the nodes run in real time, and are not counted. That saves minutes.
    time.begin();
    control(&Vec::from_iter(&nodes), "--instr=on");
    for load in loads {
        fleet.run(load, load.rounds / 4);
        let (name, operations) = (load.name, (load.at_once * load.rounds) as u64);
        let total = run.count(name, &Vec::from_iter(&nodes), operations, || fleet.run(load, load.rounds)).total();
        run.counted.push((format!("{name}_allocations"), total.allocations / operations));
        run.counted.push((format!("{name}_misses_32k"), total.near_misses / operations));
        run.counted.push((format!("{name}_misses_512k"), total.far_misses / operations));
    }
}

/// Nothing is synced, so that the disk's speed does not count.
fn start(time: &SlowTime) -> Vec<Broker> {
    let addresses = [(); NODES].map(|()| free_address());
    let head = "[node]\nio = \"epoll\"\npin = false\n[store]\ndurability = \"os\"\n\
        [[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\nauth = [\"anonymous\"]\n";
    let env = time.command();
    let tool = [&env.each_ref().map(String::as_str)[..], &TOOL, &CACHES, &["--instr-atstart=no"]].concat();
    let nodes = addresses.map(|address| {
        let config = format!("{head}{}", table(address, &addresses, ""));
        Broker::begin_under(&tool, 1, &config, &[("cluster.secret", SECRET)])
    });
    until_linked(nodes.map(Broker::until_ready).into(), 1)
}
