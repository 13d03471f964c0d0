//! Feature levels rise and fall with a node's release, and are remembered while the node is down.

use super::world::{World, address, announcement};
use crate::{Config, Key, Swim};
use alloc::vec::Vec;
use bifro_core::ids::NodeId;
use bifro_core::version::FeatureLevel;
use core::time::Duration;

const OLD: FeatureLevel = FeatureLevel::V0_5_FINISHED;
const NEW: FeatureLevel = FeatureLevel::V0_6;
const FINISHED: FeatureLevel = FeatureLevel::V0_6_FINISHED;
const SETTLED: Duration = Duration::from_secs(5);

fn describe(node: &mut Swim, level: FeatureLevel) {
    node.describe("zone=a", level);
}

fn cluster(levels: [FeatureLevel; 3]) -> World {
    let mut world = World::cluster(1, 3);
    for (id, level) in (1..).zip(levels) {
        world.with(id, |node, _| describe(node, level));
        world.run(SETTLED);
    }
    world
}

fn stop(world: &mut World, id: u64) -> Swim {
    world.with(id, |node, _| node.leave());
    world.run(SETTLED);
    world.kill(address(id))
}

/// Starts a node again, with what a real one has on its disk.
fn start(world: &mut World, before: &Swim, level: FeatureLevel) {
    let (NodeId(id), starts, peers) = (before.me().id, before.me().incarnation.start + 1, before.peers());
    let mut records = before.records();
    records.retain(|record| !matches!(record.key, Key::Node(id) if peers.iter().all(|peer| peer.id != id)));
    world.start_knowing(announcement(id, starts, 100 * id + u64::from(starts)), peers, &[address(1)]);
    world.with(id, |node, _| {
        node.restore_records(records);
        describe(node, level);
    });
    world.run(SETTLED);
}

fn restart(world: &mut World, id: u64, level: FeatureLevel) {
    let before = stop(world, id);
    start(world, &before, level);
}

/// The lowest level, as each running node knows it.
fn lowest(world: &World) -> Vec<FeatureLevel> {
    world.nodes.values().map(|node| node.levels().lowest()).collect()
}

/// Node 3 always has the newest record, so each of its processes gives its record the same count.
#[test]
fn a_level_rises_and_falls_with_the_release() {
    let mut world = cluster([NEW, NEW, OLD]);
    for level in [NEW, OLD, NEW] {
        let before = world.kill(address(3));
        start(&mut world, &before, level);
        assert_eq!(lowest(&world), [level; 3]);
        let behind = Vec::from_iter(world.nodes[&address(1)].levels().behind());
        let level_of = |id| behind.iter().find(|(member, _)| *member == NodeId(id)).map(|(_, level)| *level);
        assert_eq!([2, 3].map(|id| level_of(id).unwrap_or(FeatureLevel::NEWEST)), [NEW, level]);
    }
}

#[test]
fn a_stopped_node_keeps_its_level_when_all_others_have_forgotten_it() {
    // It stops before or after the others are upgraded.
    for others in [OLD, NEW] {
        let mut world = cluster([others, others, OLD]);
        let stopped = stop(&mut world, 3);
        [1, 2].into_iter().for_each(|id| restart(&mut world, id, NEW));
        world.run(Config::default().departure_memory + SETTLED);
        assert_eq!(lowest(&world), [OLD; 2]);
        start(&mut world, &stopped, NEW);
        stop(&mut world, 3);
        restart(&mut world, 2, NEW);
        assert_eq!(lowest(&world), [NEW; 2]);
    }
}

#[test]
fn a_dead_node_keeps_its_level_until_it_is_removed() {
    for level in [OLD, NEW] {
        let mut world = cluster([NEW, NEW, level]);
        world.kill(address(3));
        [1, 2].into_iter().for_each(|id| restart(&mut world, id, NEW));
        assert_eq!(lowest(&world), [level; 2]);
        assert!(world.with(1, |node, now| node.remove(NodeId(3), true, now)));
        world.run(SETTLED);
        assert_eq!(lowest(&world), [NEW; 2]);
    }
}

#[test]
fn a_node_that_has_left_after_its_drain_does_not_count() {
    let mut world = cluster([NEW, NEW, OLD]);
    restart(&mut world, 3, OLD);
    world.with(3, |node, _| node.set_draining(true));
    world.run(SETTLED);
    stop(&mut world, 3);
    restart(&mut world, 2, NEW);
    assert_eq!(lowest(&world), [NEW; 2]);
}

#[test]
fn a_new_cluster_has_the_highest_level_when_all_founders_and_members_have_it() {
    for (third, founders, expected) in [(FINISHED, [1, 2], FINISHED), (FINISHED, [1, 9], NEW), (OLD, [1, 2], OLD)] {
        let mut world = cluster([FINISHED, FINISHED, third]);
        world.with(1, |node, _| node.finish_founding(&founders.map(NodeId)));
        world.run(SETTLED);
        assert_eq!(lowest(&world), [expected; 3]);
        assert!(world.nodes.values().all(|node| node.is_upgrade_finished() == (expected == FINISHED)));
    }
}
