//! Disks or links fall short, but no node is sick. Clients may wait. Nothing else may happen.

use super::cable::Cable;
use super::cluster::Simulation;
use super::messages::{FILTERS, Mark, RETAINED_FROM, ToClient, ToServer};
use super::options::COLLECTED_WITHIN;
use super::scripts::{Channel, STABILISATION, Sender, persistent};
use bifro_health::Verdicts;
use std::time::Duration;

/// Longer than any verdict takes, and shorter than the deadline of a publish.
const FAULT: Duration = Duration::from_secs(7);
/// The smallest windows of four shards and the fleet's CONNECTs take over a second on the narrow cable, and a message
/// may cross it twice. All backlogs take about nine seconds.
const BYSTANDER_WAIT_MAX: Duration = Duration::from_secs(3);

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
    match seed % 4 {
        1 => backlogs_delay_only_themselves(simulation, false),
        2 => blobs_stay_while_one_node_fetches(simulation, &senders[0]),
        3 => backlogs_delay_only_themselves(simulation, true),
        _ => {}
    }
}

/// A fleet returns to the node with the narrow cable. Its backlogs need that cable for several seconds.
fn backlogs_delay_only_themselves(simulation: &mut Simulation, loses_links: bool) {
    let (channel, other) = (Channel::of("a/1"), Channel::of("b/x/y"));
    let fleet = || (100..300).map(persistent);
    let absent = Vec::from_iter(fleet().map(|login| simulation.subscribe(1, login, channel)));
    let mut senders = [simulation.sender(0, channel), simulation.sender(0, other)];
    let bystander = simulation.subscribe(2, persistent(300), other);
    simulation.run_for(STABILISATION);
    absent.into_iter().for_each(|conn| simulation.send_to_server(conn, ToServer::Disconnect));
    simulation.run_for(STABILISATION);
    simulation.publish_for(&mut senders[..1], Duration::from_secs(6));
    let retained = Mark { publisher: senders[0].conn.0 as u32, topic: RETAINED_FROM as u32, seq: 0, once: false };
    simulation.send_to_server(senders[0].conn, ToServer::Publish(retained));
    simulation.run_for(STABILISATION);

    let began = simulation.now();
    simulation.nodes[2].cable = Cable::narrow(200_000, began + 4 * STABILISATION);
    let returned = Vec::from_iter(fleet().map(|login| simulation.log_in(2, login)));
    // A retained message comes after the backlog, however long that waits.
    let filter = FILTERS.iter().position(|filter| *filter == "r/+").expect("it is one of them");
    returned.iter().for_each(|&conn| simulation.send_to_server(conn, ToServer::ReadRetained(filter)));
    if loses_links {
        // A bystander would have to reattach too, and so cross the cable several times. The cable shows one crossing.
        simulation.run_for(STABILISATION / 3);
        (0..3).for_each(|node| simulation.close_links_of(node));
        simulation.run_for(3 * STABILISATION);
        let waited = simulation.nodes[2].cable.longest_wait;
        assert!(waited < BYSTANDER_WAIT_MAX, "the backlogs have filled the cable for {waited:?}");
    } else {
        simulation.publish_for(&mut senders[1..], 2 * STABILISATION);
        simulation.run_for(STABILISATION);
    }
    for &(mark, sent_at) in &senders[1].sent {
        let is_it = |packet: &ToClient| matches!(packet, ToClient::Message { mark: of, .. } if *of == mark);
        let waited = simulation.heard_at(bystander, is_it).expect("it arrives").since(sent_at);
        assert!(waited < BYSTANDER_WAIT_MAX, "another client has waited for {waited:?}");
    }
    let backlog = Vec::from_iter(senders[0].sent.iter().map(|(mark, _)| *mark).chain([retained]));
    for &conn in &returned {
        assert_eq!(simulation.messages(conn), backlog, "the backlog of {conn:?} is not whole and in order");
    }
    let last_at = returned.iter().filter_map(|conn| simulation.heard[conn].last()).map(|(at, _)| at.since(began)).max();
    assert!(last_at > Some(2 * BYSTANDER_WAIT_MAX), "the cable is not narrow enough: {last_at:?}");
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
