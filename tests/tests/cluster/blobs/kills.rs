//! One node or all three are killed, or lose their power, during broadcasts. `BIFRO_KILLS` sets how often.

use super::*;
use crate::durable::power_loss::Disk;
use bifro_tests::PATIENCE;
use bifro_tests::cluster::{SECRET, begin, free_address, until_linked};
use bifro_tests::process::RANGES;
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::mpsc;

/// The sessions take their messages after so many kills, so that a payload has to outlast several.
const KILLS_PER_CHECK: u64 = 4;
const MESSAGES_PER_KILL: u64 = 4;

/// Reports when all messages are sent, and returns the numbers of the acknowledged ones.
fn broadcast(address: SocketAddr, first: u64, sent: &mpsc::Sender<()>) -> Vec<u64> {
    let payloads = Vec::from_iter((first..first + MESSAGES_PER_KILL).map(firmware));
    let mut client = Client::connect(address, Version::V5, "");
    assert!(!client.publish_acked("fw", &payloads[0]).is_error());
    payloads[1..].iter().for_each(|payload| _ = client.publish("fw", payload, QoS::AtLeastOnce, false));
    sent.send(()).expect("the test waits");
    let answers =
        (first + 1..first + MESSAGES_PER_KILL).zip(std::iter::from_fn(|| client.recv_within(3 * PATIENCE)?));
    let accepted = answers.filter(|(_, it)| matches!(it.packet(), Packet::PubAck(ack) if !ack.reason.is_error()));
    accepted.map(|(number, _)| number).chain([first]).collect()
}

fn check(nodes: &[Broker], kill: u64, acknowledged: &BTreeSet<u64>) {
    let (end, mut known) = (kill.to_string().into_bytes(), std::collections::BTreeMap::new());
    publish(&nodes[0], &[&end], false);
    for mut client in sessions(nodes) {
        let mut missing = acknowledged.clone();
        while let Packet::Publish(publish) = client.recv_publish().packet()
            && publish.payload != end
        {
            // The end of an earlier check may come again.
            let Some(number) = publish.payload.first_chunk().copied().map(u64::from_le_bytes) else { continue };
            assert!(publish.payload == *known.entry(number).or_insert_with(|| firmware(number)), "{number} is damaged");
            missing.remove(&number);
        }
        assert_eq!(missing, BTreeSet::new(), "these were acknowledged before kill {kill}");
        client.disconnect();
    }
}

#[test]
fn each_acknowledged_broadcast_arrives_whole_and_its_space_comes_back() {
    let Some(mut disks) = (0..3).map(|_| Disk::sized("512M")).collect::<Option<Vec<_>>>() else { return };
    let addresses = [(); 3].map(|()| free_address());
    let begun = Vec::from_iter(addresses.iter().zip(&disks).map(|(&address, disk)| {
        let data = disk.mount_point().join("data");
        begin(
            address,
            &addresses,
            &format!("[store]\nranges = {RANGES}\ndisk_reserve_mib = 1\n[node]\ndata_dir = {data:?}"),
            SECRET,
        )
    }));
    let mut nodes = until_linked(begun.into_iter().map(Broker::until_ready).collect(), 1);
    for (node, disk) in nodes.iter().zip(&disks) {
        std::os::unix::fs::symlink(disk.mount_point().join("data"), node.dir.join("data")).expect("a new name");
    }
    until_replicated(&nodes);
    leave_sessions(&nodes);
    let kills = std::env::var("BIFRO_KILLS").map_or(KILLS_PER_CHECK, |text| text.parse().expect("a number"));
    let (mut rng, mut acknowledged, mut total) = (Prng::new(kills), BTreeSet::new(), 0);
    for kill in 1..=kills {
        let (address, (sent, is_sent)) = (nodes[rng.below(3) as usize].tcp(), mpsc::channel());
        let publisher = std::thread::spawn(move || broadcast(address, kill * MESSAGES_PER_KILL, &sent));
        is_sent.recv().expect("the publisher runs");
        std::thread::sleep(Duration::from_millis(rng.below(200)));
        let one = rng.below(3) as usize;
        let victims = if kill % 4 < 2 { one..one + 1 } else { 0..3 };
        // So all end at the same point.
        nodes[victims.clone()].iter().for_each(|node| node.signal(libc::SIGSTOP));
        let crashed = Vec::from_iter(nodes.drain(victims.clone()).map(Broker::crash));
        if kill % 2 == 0 {
            disks[victims.clone()].iter_mut().for_each(Disk::lose_power);
        }
        let begun = Vec::from_iter(crashed.into_iter().map(|node| node.begin_again()));
        nodes.splice(victims.start..victims.start, begun.into_iter().map(Broker::until_ready));
        acknowledged.extend(publisher.join().expect("the publisher ends"));
        nodes = until_linked(nodes, 1);
        until_replicated(&nodes);
        if kill % KILLS_PER_CHECK == 0 || kill == kills {
            assert!(nodes.iter().any(|node| files(&node.dir).len() >= acknowledged.len()), "they are blobs");
            total += acknowledged.len();
            check(&nodes, kill, &std::mem::take(&mut acknowledged));
        }
    }
    until_files(&nodes, 0);
    eprintln!("{total} of {} broadcasts were acknowledged", kills * MESSAGES_PER_KILL);
}
