//! Proposals while the checkpoints are behind. The storage is simulated, so a test decides when each one ends.

use super::*;
use bifro_core::ids::{ClusterId, NodeId};
use bifro_genesis::ClusterGenesis;

const RANGES: u64 = 20;
const VALUE: [u8; 10_000] = [7; 10_000];

/// Each value asks for a checkpoint, and `values` of them fill the part of the budget for write buffers.
fn rig(values: u64) -> Rig {
    member(NodeId(1), &Membership::single(NodeId(1)), values)
}

fn member(me: NodeId, members: &Membership, values: u64) -> Rig {
    let (now, fatal): (_, Fatal) = (Instant::from_micros(1_000_000), Arc::new(|why| panic!("{why}")));
    let cluster = ClusterGenesis { cluster: ClusterId(1), seed: 1, ranges: 1, founders: vec![me] };
    let config = StoreConfig { space: SpaceLimits { buffer_bytes: 1_000, ..SpaceLimits::default() }, ..config() };
    let node = Node::simulated(me, cluster, &Disk::default(), config, fatal.clone()).expect("it never fails");
    let ranges = (1..=RANGES).map(|range| (RangeId(range), members.clone()));
    let mut host = Host::open(&node, ranges, wake(), fatal, now).expect("the disk is empty");
    host.recover(&node, now);
    host.take_changes();
    host.set_memory_budget(4 * values * VALUE.len() as u64);
    Rig { host, node, fatal: Arc::default(), now }
}

/// Writes the log, but no checkpoint. Returns the ranges that still have changes to propose.
fn waiting(rig: &mut Rig) -> Vec<u64> {
    rig.turn();
    while rig.node.begin_write() {
        rig.node.finish_write();
        rig.turn();
    }
    let mut waiting: Vec<_> = rig.host.proposals.waiting().map(|range| range.0).collect();
    waiting.sort_unstable();
    waiting
}

fn write(rig: &mut Rig, ranges: impl IntoIterator<Item = u64>, key: u8) -> Vec<u64> {
    ranges.into_iter().for_each(|range| _ = rig.record(RangeId(range), &[key], Some(&VALUE)));
    waiting(rig)
}

fn finish_checkpoints(rig: &mut Rig, count: usize) {
    for _ in 0..count {
        assert!(rig.node.do_job());
        waiting(rig);
    }
}

#[test]
fn behind_many_checkpoints_all_ranges_take_turns_as_these_end() {
    let mut rig = rig(2);
    assert_eq!(write(&mut rig, 1..=16, 0), [0; 0]);
    assert_eq!(write(&mut rig, 18..=20, 0), [19, 20]);
    assert_eq!(write(&mut rig, [17], 0), [17, 19, 20]);
    finish_checkpoints(&mut rig, 4);
    assert_eq!(waiting(&mut rig), [17, 20], "four checkpoints pay for one value");
    finish_checkpoints(&mut rig, 8);
    assert_eq!(waiting(&mut rig), [0; 0]);
    assert!(figure(&rig, "kv_writes_delayed") > 0);
}

#[test]
fn a_checkpoint_pays_for_more_while_the_buffers_have_room() {
    let mut rig = rig(24);
    assert_eq!(write(&mut rig, 1..=16, 0), [0; 0]);
    assert_eq!(write(&mut rig, 17..=20, 0), [19, 20]);
    finish_checkpoints(&mut rig, 1);
    assert_eq!(waiting(&mut rig), [0; 0]);
}

#[test]
fn one_busy_range_holds_up_no_other() {
    let mut rig = rig(1);
    assert_eq!([0, 1, 2, 3].map(|key| write(&mut rig, [1], key)), [vec![], vec![], vec![], vec![1]]);
    assert_eq!(write(&mut rig, [2], 0), [1]);
    finish_checkpoints(&mut rig, 1);
    assert_eq!(waiting(&mut rig), [0; 0]);
}

/// Lets two nodes talk for some seconds. Only the first one writes checkpoints.
fn exchange(pair: &mut [Rig; 2]) {
    for (from, to) in [(0, 1), (1, 0)].into_iter().cycle().take(200) {
        pair[from].now = pair[from].now + Duration::from_millis(30);
        while pair[0].node.do_job() {}
        waiting(&mut pair[from]);
        pair[from].host.take_changes();
        let frames: Vec<_> = pair[from].host.take_frames().collect();
        for (_, _, frame) in frames {
            pair[to].host.receive(pair[to].now, NodeId(from as u64 + 1), frame);
        }
    }
}

#[test]
fn a_follower_without_room_slows_its_leader_down_and_catches_up() {
    let (range, members) = (RangeId(1), Membership::new([NodeId(1), NodeId(2)], []));
    let mut pair = [member(NodeId(1), &members, 100), member(NodeId(2), &members, 2)];
    pair[0].host.prefer_as_first_leader(pair[0].now, range);
    exchange(&mut pair);
    for key in 0..6 {
        write(&mut pair[0], [1], key);
        exchange(&mut pair);
    }
    let unanswered = |leader: &Rig| leader.host.recorded(range).0 - leader.host.applied(range).0;
    assert_eq!((pair[1].host.held_bytes() / VALUE.len() as u64, unanswered(&pair[0])), (3, 3));
    assert!(figure(&pair[1], "kv_appends_dropped") > 0);
    finish_checkpoints(&mut pair[1], 2);
    exchange(&mut pair);
    assert_eq!((unanswered(&pair[0]), pair[0].host.leads(range)), (0, true));
}

#[test]
fn entries_gather_while_a_round_is_under_way_but_not_for_long() {
    let members = Membership::new([NodeId(1), NodeId(2)], []);
    let mut pair = [1, 2].map(|node| member(NodeId(node), &members, 100));
    (1..=3).for_each(|range| pair[0].host.prefer_as_first_leader(pair[0].now, RangeId(range)));
    exchange(&mut pair);
    let (now, [leader, follower]) = (pair[0].now, &mut pair);
    let gathered = |leader: &mut Rig, ranges: &[u64], now| {
        ranges.iter().for_each(|&range| _ = leader.record(RangeId(range), b"k", Some(b"v")));
        leader.host.poll(now);
        leader.host.end_turn(now);
        Vec::from_iter(leader.host.proposals.waiting().map(|range| range.0))
    };
    assert_eq!(gathered(leader, &[1], now), [0; 0], "an idle shard proposes at once");
    assert_eq!(gathered(leader, &[2, 3], now), [2, 3]);
    leader.host.take_frames().for_each(|(_, _, frame)| follower.host.receive(follower.now, NodeId(1), frame));
    waiting(follower);
    follower.host.take_frames().for_each(|(_, _, frame)| leader.host.receive(now, NodeId(2), frame));
    assert!(leader.node.begin_write());
    leader.node.finish_write();
    assert_eq!(gathered(leader, &[], now), [0; 0], "the round is over");
    assert_eq!(gathered(leader, &[1], now), [1]);
    let due_at = now + bifro_core::timing::GATHERED_MAX;
    assert!(leader.host.next_timeout().is_some_and(|at| at <= due_at));
    assert_eq!(gathered(leader, &[], due_at), [0; 0], "the follower is silent");
}
