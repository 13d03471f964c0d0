//! Clusters of monitors with one kind of fault at a time.

mod world;

use crate::Cause;
use crate::limits::OPINIONS;
use crate::message::{Complaint, Message, Opinion, Pulse, Report};
use alloc::vec;
use bifro_core::nodes::State::{self, Joining, ShutOut, Slow, Well};
use bifro_core::roles::Roles;
use bifro_swim::Status;
use core::time::Duration;
use world::{Faults, Node, World};

fn faults(change: impl FnOnce(&mut Faults)) -> Faults {
    let mut faults = Faults::default();
    change(&mut faults);
    faults
}

/// The seconds until the first node sees `node` in this state.
fn until(world: &mut World, node: usize, state: State) -> f64 {
    world.run_until(400.0, |world| world.verdict(node).state == state).expect("the state is reached")
}

/// Runs for a minute, in which the states must stay as they are.
fn assert_lasting(world: &mut World, sick: &[(u64, State)]) {
    assert_eq!(world.run_until(60.0, |world| world.sick() != sick), None, "{:?}", world.sick());
}

#[test]
fn each_fault_gets_one_verdict_in_time_and_the_node_returns_after_it() {
    let cases = [
        (faults(|it| it.stuck_shard = Some(2)), ShutOut, "stuck_shard", 2.1),
        (faults(|it| it.closed_port = Some(2)), ShutOut, "closed_port", 2.1),
        (faults(|it| it.cannot_send = true), ShutOut, "cannot_reach", 2.1),
        (faults(|it| it.loss_percent = 40), ShutOut, "packet_loss", 7.0),
        (faults(|it| it.delay_ms = 900), ShutOut, "slow_shards", 7.0),
        (faults(|it| it.delay_ms = 90), Slow, "slow_shards", 5.0),
        (faults(|it| (it.delay_ms, it.is_busy) = (90, true)), Slow, "slow_shards", 5.0),
        (faults(|it| it.queue_ms = 90), Slow, "slow_shards", 5.0),
        (faults(|it| it.sync_ms = 300), Slow, "slow_disk", 5.0),
        (faults(|it| it.is_throttled = true), Slow, "cpu_limit", 5.0),
    ];
    for (nodes, (fault, state, cause, seconds)) in [3, 5, 12].into_iter().flat_map(|n| cases.map(|case| (n, case))) {
        std::eprintln!("{nodes} nodes, {cause}");
        let mut world = World::new(nodes);
        world.nodes[1].faults = fault;
        let took = until(&mut world, 1, state);
        assert!(took <= seconds, "{took}");
        world.run(5.0);
        assert_eq!(world.verdict(1).cause.map(Cause::name), Some(cause));
        assert_lasting(&mut world, &[(1, state)]);
        world.nodes[1].faults = Faults::default();
        let took = until(&mut world, 1, Well);
        assert!((3.5..12.0).contains(&took), "{took}");
    }
}

#[test]
fn a_newcomer_counts_only_when_its_ports_work_in_both_directions() {
    let both = [faults(|it| it.closed_port = Some(1)), faults(|it| it.cannot_send = true)];
    for (members, fault) in [1, 3].into_iter().flat_map(|members| both.map(|fault| (members, fault))) {
        let mut world = World::of(&vec![Faults::default(); members]);
        world.run(2.0);
        world.add(fault);
        assert_lasting(&mut world, &[(members as u64, Joining)]);
        assert!(world.verdict(members).is_total());
        assert_eq!(world.nodes[0].monitor.verdicts().apply(&world.nodes[members].member), None);
        world.nodes[members].faults = Faults::default();
        assert!(until(&mut world, members, Well) < 0.5);
        assert_lasting(&mut world, &[]);
    }
}

#[test]
fn the_sentence_names_the_node_the_port_and_the_remedy() {
    let mut world = World::of(&[Faults::default(), Faults::default(), faults(|it| it.closed_port = Some(1))]);
    world.run(3.0);
    assert_eq!(world.sick(), [(2, Joining)]);
    assert_eq!(
        world.verdict(2).explain(&world.nodes[2].member.announcement).expect("a sentence"),
        "n2 at 10.0.0.2:7946 cannot join: it cannot be reached on UDP port 7948; open UDP ports 7946 to 7950"
    );
}

#[test]
fn a_sick_first_node_keeps_nobody_from_joining() {
    let mut world = World::of(&[faults(|it| it.closed_port = Some(0))]);
    world.run(2.0);
    (0..2).for_each(|_| world.add(Faults::default()));
    world.run(4.0);
    assert_lasting(&mut world, &[(0, ShutOut)]);
}

#[test]
fn nobody_is_sick_if_all_are_equally_bad() {
    for fault in [
        faults(|it| it.delay_ms = 3_000),
        faults(|it| it.loss_percent = 40),
        faults(|it| (it.sync_ms, it.is_throttled) = (900, true)),
    ] {
        let mut world = World::new(3);
        world.nodes.iter_mut().for_each(|node| node.faults = fault);
        (0..20).for_each(|_| assert_lasting(&mut world, &[]));
    }
}

#[test]
fn the_busiest_of_busy_nodes_is_not_shut_out() {
    let mut world = World::new(3);
    world.nodes.iter_mut().zip([75, 75, 2_000]).for_each(|(node, delay)| node.faults.delay_ms = delay);
    assert_eq!(world.run_until(1_200.0, |world| world.verdict(2).state == ShutOut), None);
    assert_eq!(world.sick(), [(2, Slow)]);
}

#[test]
fn a_node_without_leases_is_shut_out_only_if_it_alone_holds_up_the_others() {
    // Broken links; a long fetch of routes; one broken link; overload.
    for (unsynced, sick) in [([1, 2, 1], &[(1, ShutOut)][..]), ([0, 2, 0], &[]), ([1, 1, 0], &[]), ([2, 2, 2], &[])] {
        let mut world = World::new(3);
        world.nodes.iter_mut().zip(unsynced).for_each(|(node, count)| node.vitals.unsynced_nodes = count);
        world.run(6.0);
        assert_lasting(&mut world, sick);
    }
}

#[test]
fn a_node_with_broken_links_neither_joins_nor_returns_before_they_work() {
    let broken = faults(|it| it.has_broken_links = true);
    let mut world = World::new(3);
    world.add(broken);
    assert_lasting(&mut world, &[(3, Joining)]);
    assert_eq!(world.verdict(3).cause, Some(Cause::BrokenLinks));
    world.nodes[3].faults = Faults::default();
    assert!(until(&mut world, 3, Well) < 0.5);

    world.nodes[3].faults = broken;
    world.nodes.iter_mut().zip([1, 1, 1, 3]).for_each(|(node, count)| node.vitals.unsynced_nodes = count);
    until(&mut world, 3, ShutOut);
    world.nodes.iter_mut().for_each(|node| node.vitals.unsynced_nodes = 0);
    assert_lasting(&mut world, &[(3, ShutOut)]);
    world.nodes[3].faults = Faults::default();
    assert!(until(&mut world, 3, Well) < 4.5);
}

#[test]
fn a_first_node_with_broken_links_keeps_nobody_from_joining() {
    let mut world = World::of(&[faults(|it| it.has_broken_links = true)]);
    world.run(2.0);
    (0..2).for_each(|_| world.add(Faults::default()));
    world.run(4.0);
    assert_eq!(world.sick(), []);
}

#[test]
fn short_stalls_count_from_the_third_unless_all_nodes_have_them() {
    let shard: fn(&mut Node) = |node| node.faults.stuck_shard = Some(1);
    let disk: fn(&mut Node) = |node| node.vitals.sync_time += Duration::from_millis(1_200);
    for (stall, state) in [(shard, ShutOut), (disk, Slow)] {
        for stalling in [1..2, 0..3] {
            let mut world = World::new(3);
            for count in 1..12 {
                world.nodes[stalling.clone()].iter_mut().for_each(stall);
                world.run(1.2);
                world.nodes.iter_mut().for_each(|node| node.faults = Faults::default());
                world.run(3.8);
                let sick = (count >= 3 && stalling.len() == 1).then_some((1, state));
                assert_eq!(world.sick(), sick.as_slice(), "after {count} stalls");
            }
            assert!(until(&mut world, 1, Well) < 8.0);
        }
    }
}

#[test]
fn of_two_nodes_only_a_front_end_is_shut_out_and_only_by_the_node_with_the_replicas() {
    for (front_ends, state) in [(0..0, Slow), (0..1, Slow), (1..2, ShutOut), (0..2, Well)] {
        let mut world = World::of(&[]);
        for node in 0..2 {
            world.add_with(Faults::default(), if front_ends.contains(&node) { Roles::MQTT } else { Roles::ALL });
        }
        world.run(8.0);
        world.nodes[1].faults.closed_port = Some(2);
        world.run(4.0);
        assert_lasting(&mut world, (state != Well).then_some((1, state)).as_slice());
        world.nodes[1].faults.closed_port = None;
        assert!(until(&mut world, 1, Well) < 4.5);
    }
}

#[test]
fn a_stalled_shard_is_a_fault_even_without_other_nodes() {
    let mut world = World::of(&[Faults::default()]);
    for is_stalled in [false, true, false] {
        world.nodes[0].vitals.is_shard_stalled = is_stalled;
        world.run(2.0);
        assert_eq!(world.nodes[0].monitor.has_own_fault(), is_stalled);
    }
}

#[test]
fn a_node_whose_traffic_fills_its_network_is_not_slow() {
    for nodes in [3, 5, 12] {
        let mut world = World::new(nodes);
        for fault in [faults(|it| (it.queue_ms, it.is_busy) = (150, true)), Faults::default()] {
            world.nodes[1].faults = fault;
            assert_lasting(&mut world, &[]);
        }
    }
}

#[test]
fn a_stalled_disk_is_a_fault_only_while_the_other_disks_work() {
    let mut world = World::new(3);
    for (node, is_stalled) in [(0, true), (1, true), (2, true), (2, false), (1, false)] {
        world.nodes[node].vitals.is_disk_stalled = is_stalled;
        assert_eq!(world.run_until(if node == 2 { 30.0 } else { 0.4 }, |world| world.verdict(0).state != Well), None);
    }
    assert!(until(&mut world, 0, Slow) < 1.0);
    assert_eq!(world.verdict(0).cause, Some(Cause::StalledDisk));
}

#[test]
fn a_distant_node_is_not_slow() {
    let mut world = World::new(2);
    world.add(faults(|it| it.distance_ms = 70));
    world.run(1.0);
    assert_lasting(&mut world, &[]);
}

#[test]
fn one_accuser_is_not_enough() {
    for (nodes, fault) in [(3, faults(|it| it.cut_from = Some(0))), (2, faults(|it| it.delay_ms = 900))] {
        let mut world = World::new(nodes);
        world.nodes[1].faults = fault;
        assert_lasting(&mut world, &[]);
    }
}

#[test]
fn a_verdict_reaches_a_node_that_its_author_cannot_reach() {
    let mut world = World::new(3);
    world.nodes[1].faults = faults(|it| (it.cut_from, it.sync_ms) = (Some(0), 300));
    assert!(until(&mut world, 1, Slow) < 5.0);
}

#[test]
fn the_probation_doubles_with_each_relapse_until_the_node_has_long_been_well() {
    let mut world = World::new(3);
    let relapses = [4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0, 256.0].map(|probation| (1.0, probation));
    for (pause, probation) in relapses.into_iter().chain([(600.0, 4.0)]) {
        world.run(pause);
        world.nodes[1].faults.closed_port = Some(0);
        world.run(5.0);
        world.nodes[1].faults.closed_port = None;
        let took = until(&mut world, 1, Well);
        assert!((took - probation).abs() < 0.5, "{took} instead of {probation}");
    }
}

#[test]
fn a_process_that_seems_dead_for_the_second_time_is_on_probation() {
    let mut world = World::new(3);
    for probation in [0.0, 8.0, 16.0] {
        world.set_status(1, Status::Dead);
        world.run(20.0);
        world.set_status(1, Status::Alive);
        let took = until(&mut world, 1, Well);
        assert!((took - probation).abs() < 0.5, "{took} instead of {probation}");
        world.run(1.0);
    }
}

#[test]
fn a_node_that_knows_of_its_pauses_is_only_slow_until_they_are_too_many() {
    let mut world = World::new(3);
    let pause = |world: &mut World, then: f64| {
        world.set_status(1, Status::Dead);
        world.run(1.0);
        world.notice_pause(1);
        world.set_status(1, Status::Alive);
        world.run(then);
        world.verdict(1).state
    };
    assert_eq!([1.0, 1.0, 1.0, 30.0].map(|then| pause(&mut world, then)), [Well, Slow, Slow, Well]);
    assert!((0..crate::limits::PAUSES_MAX).all(|_| pause(&mut world, 1.0) == Slow));
    assert_eq!(pause(&mut world, 1.0), ShutOut);
}

#[test]
fn a_node_on_probation_does_not_work_for_a_moment_when_it_answers_again() {
    let mut world = World::new(3);
    for is_relapse in [false, true, true] {
        world.set_status(1, Status::Dead);
        world.nodes[0].vitals.has_fragile_ranges = true;
        world.run(1.0);
        world.set_status(1, Status::Alive);
        assert_eq!(world.run_until(3.0, |world| world.verdict(1).state.works()).is_none(), is_relapse);
        world.run(1.0);
    }
}

#[test]
fn a_node_that_is_of_some_use_stays_while_a_range_needs_it() {
    let mut world = World::new(5);
    world.nodes[0].vitals.has_fragile_ranges = true;
    world.nodes[1].faults.delay_ms = 900;
    let mut then = |change: fn(&mut World), state| {
        change(&mut world);
        world.run(10.0);
        assert_lasting(&mut world, &[(1, state)]);
    };
    then(|_| {}, Slow);
    then(|world| world.nodes[0].vitals.has_fragile_ranges = false, ShutOut);
    then(|world| world.set_status(2, Status::Dead), Slow);
    then(|world| world.set_status(2, Status::Alive), ShutOut);
    then(|world| world.nodes[0].vitals.has_fragile_ranges = true, ShutOut);
    then(|world| world.nodes[3].vitals.has_unled_ranges = true, Slow);
}

#[test]
fn most_nodes_remain_however_many_are_stuck() {
    let mut world = World::new(5);
    for (node, shut_out) in [(1, 1), (2, 2), (3, 2)] {
        world.nodes[node].faults.stuck_shard = Some(0);
        world.run(10.0);
        let sick = world.sick();
        assert_eq!(sick.iter().filter(|(_, state)| *state == ShutOut).count(), shut_out, "{sick:?}");
    }
}

#[test]
fn a_node_that_is_shut_out_is_evicted_like_a_dead_one() {
    let mut world = World::new(4);
    world.nodes[1].faults.closed_port = Some(0);
    for (seconds, evicted) in [(58.0, false), (6.0, true)] {
        world.run(seconds);
        let seen = world.nodes[0].monitor.verdicts().apply(&world.nodes[1].member).expect("a member");
        assert_eq!((seen.status, seen.evicted), (Status::Dead, evicted));
    }
}

#[test]
fn the_traffic_of_a_node_does_not_grow_with_the_cluster() {
    let [five, fifty] = [5, 50].map(|nodes| {
        let mut world = World::new(nodes);
        let before = world.datagrams;
        world.run(10.0);
        (world.datagrams - before) / nodes as u64
    });
    assert!(five > 0 && fifty < five * 21 / 20, "{five} and {fifty}");
}

#[test]
fn the_largest_message_fits_a_datagram_and_keeps_its_format() {
    let complaint = Some(Complaint { shuts_out: true, is_current: false, cause: Cause::StuckShard(7) });
    let opinions = vec![Opinion { of: 3, answers: true, complaint }; OPINIONS];
    let report = Report { author: 1, version: 2, has_joined: true, own: complaint, opinions, ..Report::default() };
    let message = Message {
        from: 4,
        pulse: Pulse {
            still_shard: Some(5),
            sync_ms: Some(6),
            has_sync_stalls: true,
            paused_rounds: 8,
            held_up_rounds: 9,
        },
        report,
        wants_report: true,
    };
    let bytes = message.encode();
    assert!(bytes.len() <= bifro_swim::limits::DATAGRAM_BYTES);
    assert_eq!(
        bifro_core::ids::keyed_hash(0, &[&bytes]),
        2_048_191_372_507_916_190,
        "another format needs a new kind of frame"
    );
    assert_eq!(Message::decode(&bytes[1..]), None);
    assert_eq!(Message::decode(&bytes), Some(message));
}
