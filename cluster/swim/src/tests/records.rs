//! What all nodes are to know reaches them, whatever was cut or lost, and the newest word counts.

use super::world::{World, address, announcement};
use crate::{Event, Key, Record, Version, limits};
use alloc::string::String;
use alloc::vec::Vec;
use bifro_core::ids::NodeId;
use core::time::Duration;

fn shared(key: &str) -> Key {
    Key::Shared(key.into())
}

fn text(world: &World, id: u64, key: &Key) -> Option<String> {
    let records = world.nodes[&address(id)].records();
    records.into_iter().find(|record| record.key == *key).map(|record| record.text)
}

fn all_have(world: &World, key: &Key, expected: &str) -> bool {
    (1..=world.nodes.len() as u64).all(|id| text(world, id, key).as_deref() == Some(expected))
}

#[test]
fn a_record_is_known_everywhere_at_once_and_to_newcomers() {
    let mut world = World::cluster(1, 50);
    assert!(world.with(7, |node, _| node.put_record(shared("a"), "1".into())));
    let most = Duration::from_millis(100);
    world.run(most);
    let have = (1..=50).filter(|id| text(&world, *id, &shared("a")).is_some()).count();
    assert!(have >= 48, "{have} of 50 after {most:?}");
    world.run_until(Duration::from_secs(60), "all have it", |world| all_have(world, &shared("a"), "1"));
    assert_eq!(world.count(|event| event == Event::Recorded), 50, "each hears of it once");
    world.start(announcement(51, 1, 51), &[address(1)]);
    world.run_until(Duration::from_secs(5), "a newcomer has it", |world| all_have(world, &shared("a"), "1"));
}

#[test]
fn of_what_was_said_on_both_sides_of_a_cut_one_counts_and_what_knew_of_it_counts_more() {
    let mut world = World::cluster(2, 5);
    world.cut(&[1, 2], &[3, 4, 5]);
    world.run(Duration::from_secs(20));
    world.with(1, |node, _| node.put_record(shared("a"), "one".into()));
    for other in ["other", "another"] {
        world.with(5, |node, _| node.put_record(shared("a"), other.into()));
    }
    world.with(5, |node, _| node.put_record(shared("b"), "only here".into()));
    world.cuts.clear();
    world.run_until(Duration::from_secs(30), "the later word counts", |world| all_have(world, &shared("a"), "another"));
    world.run_until(Duration::from_secs(30), "all have the other", |world| all_have(world, &shared("b"), "only here"));
    world.with(2, |node, _| node.put_record(shared("a"), String::new()));
    world.run_until(Duration::from_secs(30), "it was taken back", |world| all_have(world, &shared("a"), ""));
}

#[test]
fn what_a_node_says_of_itself_counts_over_what_its_predecessor_said_and_goes_with_it() {
    let mut world = World::cluster(3, 3);
    let own = Key::Node(NodeId(2));
    for said in ["blue", "green", "old"] {
        world.with(2, |node, _| node.put_record(own.clone(), said.into()));
    }
    world.run(Duration::from_secs(1));
    assert!(all_have(&world, &own, "old"));
    world.kill(address(2));
    world.start(announcement(2, 2, 20), &[address(1)]);
    world.with(2, |node, _| node.put_record(own.clone(), "new".into()));
    world.run_until(Duration::from_secs(30), "the new word counts", |world| all_have(world, &own, "new"));
    world.with(2, |node, _| node.leave());
    world.run(Duration::from_secs(1));
    world.kill(address(2));
    world.run(crate::Config::default().departure_memory + Duration::from_secs(5));
    assert_eq!([1, 3].map(|id| text(&world, id, &own)), [None, None]);
}

#[test]
fn too_much_is_refused_and_what_was_taken_back_makes_room() {
    let mut world = World::new(4, crate::Config::default());
    world.start(announcement(1, 1, 1), &[]);
    let node = world.nodes.get_mut(&address(1)).expect("it runs");
    assert!(!node.put_record(shared("long"), "x".repeat(limits::RECORD_BYTES)));
    let record = |n: usize| {
        let version = Version { count: n as u64 + 1, by: 1 };
        Record { key: shared(&alloc::format!("{n:09}")), version, text: "x".into() }
    };
    node.restore_records((0..limits::RECORDS).map(record).collect::<Vec<_>>());
    assert!(!node.put_record(shared("one more"), "x".into()));
    assert!(node.put_record(record(5).key, String::new()));
    assert!(node.put_record(shared("one more"), "x".into()));
    assert_eq!(node.records().len(), limits::RECORDS);
}
