//! The thrifty quorum, in clusters whose disks need no time, and whose nodes answer after a set delay.

use super::Multi;
use crate::{Batch, Config, Effect, Group, Identity, LogId, Membership, Restored, Role, SnapshotMeta};
use alloc::vec::Vec;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::rng::Prng;
use bifro_core::time::Instant;
use bifro_core::timing::{ELECTION_TIMEOUT, SPARED_FOR};
use core::time::Duration;

const RANGES: [RangeId; 2] = [RangeId(1), RangeId(2)];
const MS: Duration = Duration::from_millis(1);

/// Node 0 leads both ranges.
struct Cluster {
    now: Instant,
    nodes: Vec<Multi>,
    /// The time that the messages of each node need. `None` if it is dead.
    delays: Vec<Option<Duration>>,
    mail: Vec<(Instant, NodeId, NodeId, Batch)>,
}

impl Cluster {
    fn new(seed: u64, delays_ms: &[u32]) -> Self {
        let (now, ids) = (Instant::from_micros(1), (0..delays_ms.len() as u64).map(NodeId));
        let checkpoint = SnapshotMeta { last: LogId::ZERO, membership: Membership::new(ids.clone(), []) };
        let start = |node: NodeId| {
            let mut multi = Multi::default();
            for range in RANGES {
                let restored = Restored { checkpoint: checkpoint.clone(), ..Restored::default() };
                let (identity, rng) = (Identity { range, node }, Prng::new(seed).derive(node.0).derive(range.0));
                let mut group = Group::new(Config::DEFAULT, identity, restored, [], rng, now).expect("an empty log");
                if node == NodeId(0) {
                    group.prefer_as_first_leader(now);
                }
                multi.insert(group);
            }
            multi
        };
        let delays = delays_ms.iter().map(|ms| Some(MS * *ms)).collect();
        let mut cluster = Self { now, nodes: ids.map(start).collect(), delays, mail: Vec::new() };
        cluster.until(|cluster| RANGES.iter().all(|range| cluster.group(0, *range).committed().0 > 0));
        // Each node is measured, and the next entries are withheld for nearly the whole time.
        for _ in 0..8 {
            cluster.write(RANGES[0], 1);
            cluster.until_all_have(RANGES[0]);
        }
        cluster.run(20 * MS);
        cluster
    }

    fn group(&self, node: usize, range: RangeId) -> &Group {
        self.nodes[node].group(range).expect("every node has both ranges")
    }

    fn lead(&mut self, range: RangeId) -> &mut Group {
        self.nodes[0].input(range).expect("every node has both ranges")
    }

    fn step(&mut self) {
        let now = self.now + MS;
        self.now = now;
        for (_, from, to, batch) in self.mail.extract_if(.., |(at, ..)| *at <= now) {
            let multi = &mut self.nodes[to.0 as usize];
            for (range, message) in batch {
                multi.handle_message(now, from, range, message).expect("all nodes have the group");
            }
            multi.end_batch(now, from);
        }
        for (node, (multi, delay)) in self.nodes.iter_mut().zip(&self.delays).enumerate() {
            let Some(delay) = *delay else { continue };
            multi.handle_timeout(now);
            while !multi.is_idle() {
                let mut effects = Vec::new();
                multi.poll_effects(now, &mut effects);
                self.mail.extend(multi.take_batches().map(|(to, batch)| (now + delay, NodeId(node as u64), to, batch)));
                for (range, effect) in effects {
                    match effect {
                        Effect::Persist { write, .. } => multi.handle_durable(now, range, write),
                        Effect::Apply { entries } => {
                            multi.handle_applied(now, range, entries[entries.len() - 1].id.index)
                        }
                        Effect::RoleChanged { .. } | Effect::Behind { .. } => {}
                        other => panic!("no follower needs that: {other:?}"),
                    }
                }
            }
            multi.groups().for_each(Group::validate);
        }
    }

    /// Returns the time that it took.
    fn until(&mut self, is_done: impl Fn(&Self) -> bool) -> Duration {
        let began = self.now;
        while !is_done(self) {
            assert!(self.now.since(began) < 10 * ELECTION_TIMEOUT, "it never happens");
            self.step();
        }
        self.now.since(began)
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        self.until(|cluster| cluster.now >= end);
    }

    /// Returns the time until the entry is applied.
    fn write(&mut self, range: RangeId, bytes: usize) -> Duration {
        let now = self.now;
        let id = self.lead(range).propose(now, &alloc::vec![0; bytes]).expect("it leads");
        self.until(|cluster| cluster.group(0, range).applied() >= id.index)
    }

    /// The nodes that have the leader's whole log.
    fn holders(&self, range: RangeId) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| self.group(*node, range).last() == self.group(0, range).last()).collect()
    }

    fn until_all_have(&mut self, range: RangeId) -> Duration {
        self.until(|cluster| cluster.holders(range).len() == cluster.nodes.len())
    }
}

#[test]
fn the_fastest_majority_gets_an_entry_at_once_and_the_others_later() {
    for (delays_ms, majority) in [(&[1, 9, 1][..], &[0, 2][..]), (&[1, 1, 9], &[0, 1]), (&[1, 9, 1, 9, 1], &[0, 2, 4])]
    {
        let mut cluster = Cluster::new(1, delays_ms);
        for range in RANGES {
            assert_eq!(cluster.write(range, 1), 3 * MS, "a turn and a round trip");
        }
        cluster.run(100 * MS);
        assert_eq!(RANGES.map(|range| cluster.holders(range)), [majority, majority]);
        assert_eq!(cluster.group(0, RANGES[0]).lag(NodeId(1)), Some(0), "a spared follower is not behind");
        assert!(cluster.until_all_have(RANGES[0]) <= SPARED_FOR - 100 * MS);
        assert_eq!(cluster.holders(RANGES[1]).len(), delays_ms.len(), "all ranges share the batch");
    }
}

#[test]
fn the_bytes_of_all_ranges_together_end_the_wait() {
    let mut cluster = Cluster::new(1, &[1, 1, 9]);
    cluster.write(RANGES[0], Config::DEFAULT.spared_bytes_max / 2);
    assert_eq!(cluster.holders(RANGES[0]), [0, 1]);
    cluster.write(RANGES[1], Config::DEFAULT.spared_bytes_max / 2);
    assert_eq!(RANGES.map(|range| cluster.holders(range)), [[0, 1, 2]; 2]);
}

#[test]
fn a_turn_ends_although_two_spared_followers_have_no_room_for_what_is_released() {
    let mut cluster = Cluster::new(1, &[1, 1, 1, 9, 9]);
    let now = cluster.now;
    cluster.lead(RANGES[0]).propose(now, &[0]).expect("it leads");
    cluster.step();
    // So the two are released in turn.
    cluster.lead(RANGES[0]).release(NodeId(3));
    let (now, entry) = (cluster.now, alloc::vec![0; Config::DEFAULT.inflight_bytes_max / 4]);
    for _ in 0..6 {
        cluster.lead(RANGES[0]).propose(now, &entry).expect("it leads");
    }
    cluster.step();
    for spared in [NodeId(3), NodeId(4)] {
        assert_eq!(cluster.group(0, RANGES[0]).lag(spared), Some(7), "nothing is withheld again");
    }
}

#[test]
fn a_partner_that_is_slow_or_dead_delays_one_write_a_little() {
    for delay in [None, Some(500 * MS)] {
        let mut cluster = Cluster::new(1, &[1, 1, 3]);
        cluster.delays[1] = delay;
        assert_eq!(cluster.write(RANGES[0], 1), (1 + 4 + 4) * MS, "a turn, the patience and the other's round trip");
        for range in RANGES.into_iter().cycle().take(100) {
            assert_eq!(cluster.write(range, 1), (1 + 4) * MS);
            cluster.run(20 * MS);
        }
    }
}

#[test]
fn nobody_is_spared_in_a_transfer_a_change_of_members_or_a_stop() {
    let events: [fn(&mut Cluster, Instant); 3] = [
        |cluster, now| cluster.lead(RANGES[0]).transfer_leadership(now, NodeId(2)).expect("a voter"),
        |cluster, now| {
            let (voters, learners) = ([0, 1].map(NodeId).into(), [NodeId(2)].into());
            cluster.lead(RANGES[0]).change_membership(now, voters, learners).expect("nothing is pending");
        },
        |cluster, _| cluster.nodes[0].stop_sparing(),
    ];
    for event in events {
        let mut cluster = Cluster::new(1, &[1, 1, 9]);
        cluster.write(RANGES[0], 1);
        assert_eq!(cluster.holders(RANGES[0]), [0, 1]);
        let now = cluster.now;
        event(&mut cluster, now);
        assert_eq!(cluster.until_all_have(RANGES[0]), 2 * MS);
    }
}

#[test]
fn a_compaction_keeps_what_is_withheld() {
    let mut cluster = Cluster::new(1, &[1, 1, 9]);
    let sent = cluster.group(0, RANGES[0]).last();
    cluster.write(RANGES[0], 1);
    cluster.write(RANGES[0], 1);
    let applied = cluster.group(0, RANGES[0]).applied();
    cluster.lead(RANGES[0]).compact(applied);
    assert_eq!(cluster.group(0, RANGES[0]).log_start(), sent);
    cluster.until_all_have(RANGES[0]);
}

#[test]
fn a_spared_follower_does_not_slow_a_failover_down() {
    let failovers = |is_spared: bool| -> Duration {
        let failover = |seed| {
            let mut cluster = Cluster::new(seed, &[1, 1, 3]);
            if !is_spared {
                cluster.nodes[0].stop_sparing();
            }
            cluster.write(RANGES[0], 1);
            cluster.delays[0] = None;
            cluster.until(|cluster| (1..3).any(|node| cluster.group(node, RANGES[0]).role() == Role::Leader))
        };
        (0..40).map(failover).sum::<Duration>() / 40
    };
    let (spared, equal) = (failovers(true), failovers(false));
    assert!(spared <= equal + 50 * MS, "{spared:?} against {equal:?}");
}
