//! Disks or links fall short, but no node is sick. Clients may wait. Nothing else may happen.

use super::cable::Cable;
use super::cluster::Simulation;
use super::messages::{Mark, ToServer};
use super::options::COLLECTED_WITHIN;
use super::scripts::{Channel, STABILISATION, Sender, persistent};
use bifro_health::Verdicts;
use std::time::Duration;

/// Longer than any verdict takes, and shorter than the deadline of a publish.
const FAULT: Duration = Duration::from_secs(7);

pub(super) fn leaders_and_leases_stay(simulation: &mut Simulation, seed: u64) {
    let channel = Channel::of("c");
    let absent = Vec::from_iter((0..24).map(|number| simulation.subscribe(1, persistent(number), channel)));
    let mut senders = [simulation.sender(0, channel)];
    simulation.run_for(STABILISATION);
    absent.into_iter().for_each(|conn| simulation.send_to_server(conn, ToServer::Broken));

    let until = simulation.now() + FAULT;
    match seed % 4 {
        0 => simulation.nodes.iter_mut().for_each(|node| node.unsynced_until = until),
        1 => simulation.nodes.iter_mut().for_each(|node| node.cable = Cable::narrow(2_000, until)),
        2 => simulation.nodes[2].cable = Cable::narrow(2_000, until),
        _ => [(0, 1), (1, 0)].into_iter().for_each(|(from, to)| simulation.world.network.cut(from, to, until)),
    }
    let leaders = leads_versions(simulation);
    while simulation.now() < until + STABILISATION {
        simulation.publish_for(&mut senders, Duration::from_millis(50));
        for _ in 0..5 {
            simulation.run_for(Duration::from_millis(50));
            assert_eq!(simulation.lacking_leaders(), None);
        }
        for process in simulation.nodes.iter().flat_map(|node| &node.process) {
            assert_eq!(*process.monitor.verdicts(), Verdicts::default());
        }
    }
    assert_eq!(leads_versions(simulation), leaders, "a leader has changed");
    for &(mark, _) in &senders[0].sent {
        assert!(simulation.acknowledged_at(senders[0].conn, mark).is_some(), "{mark:?} has failed");
        simulation.world.report.acknowledged += 1;
    }
    if seed % 4 == 2 {
        blobs_stay_while_one_node_fetches(simulation, &senders[0]);
    }
}

/// The last blobs wait for the narrow cable much longer than a file without a reference is kept.
fn blobs_stay_while_one_node_fetches(simulation: &mut Simulation, sender: &Sender) {
    let until = simulation.now() + COLLECTED_WITHIN;
    simulation.nodes[2].cable = Cable::narrow(20_000, until);
    let marks = Vec::from_iter((0..200).map(|nth| Mark::with_blob(sender.topic, nth)));
    marks.iter().for_each(|&mark| simulation.send_to_server(sender.conn, ToServer::Publish(mark)));
    simulation.run_for(COLLECTED_WITHIN + STABILISATION);
    assert!(marks.iter().all(|&mark| simulation.acknowledged_at(sender.conn, mark).is_some()), "a publish has failed");
    let shards = simulation.nodes[1].process.iter().flat_map(|process| &process.shards);
    let written: u64 = shards.map(|shard| shard.metrics.blob_written_bytes.read()).sum();
    assert_eq!(written as usize, marks.iter().flat_map(|mark| mark.payload()).count(), "each blob is written once");
}

fn leads_versions(simulation: &Simulation) -> Vec<u64> {
    let shards = simulation.nodes.iter().flat_map(|node| &node.process).flat_map(|process| &process.shards);
    shards.map(|shard| shard.broker.services().cluster().leads_version).collect()
}
