//! A retain node that was away: what it is sent, and when it answers searches.

use super::*;
use crate::retain::{RELEASED_PER_TURN, STEP_BYTES, STEP_TOPICS};
use crate::retain::{ReplicaAnswer, ReplicaRequest};
use crate::wire::Remote;
use crate::wire::tests::{decoded, encoded};
use bifro_core::roles::Roles;
use bifro_core::timing::{
    COMPARISON_REPEAT_DELAY, RETAIN_NODE_SILENCE_MAX, RETAIN_NODES_MET_WITHIN, RETURNING_RETAIN_NODE_WAIT,
    ROUTE_LEASE_RENEWAL,
};

const TOPIC_COUNT: usize = 20;

/// What a search finds after [`Cluster::retain_all`].
fn all(payload: &str) -> Vec<String> {
    (0..TOPIC_COUNT).map(|n| format!("t/{n:02}={payload}")).collect()
}

impl Cluster {
    /// Nodes that have run for a while, and have "old" messages.
    fn settled(seed: u64, nodes: usize) -> Self {
        let mut cluster = Self::new(seed, nodes);
        cluster.retain_all(0, "old");
        cluster.pass(RETAIN_NODES_MET_WITHIN);
        cluster
    }

    /// Lets time pass in steps, so that leases are renewed.
    fn pass(&mut self, time: Duration) {
        for _ in 0..time.as_millis().div_ceil(ROUTE_LEASE_RENEWAL.as_millis()) {
            self.advance_by(ROUTE_LEASE_RENEWAL);
        }
    }

    fn retain_all(&mut self, node: usize, payload: &str) {
        for n in 0..TOPIC_COUNT {
            self.retain(node, 0, &format!("t/{n:02}"), payload);
        }
        self.run_until_idle();
    }

    fn links_of(&self, node: usize) -> Vec<Key> {
        self.links.keys().copied().filter(|&(from, _, to)| from == node || to == node).collect()
    }

    /// The node and the others declare each other dead.
    fn isolate(&mut self, node: usize) {
        for key in self.links_of(node) {
            self.cut(key);
            self.notice(key);
        }
        self.set_views(|me, other| me != node && other != node);
        self.run_until_idle();
    }

    fn link_all(&mut self, node: usize) {
        self.links_of(node).into_iter().for_each(|key| self.link(key));
    }

    /// Replaces an isolated node with a process that has no messages and knows no other node.
    fn replace(&mut self, node: usize) {
        let mut sim = Sim::new(7, self.nodes[node].shards.len() as u16);
        sim.shards = sim.shards.into_iter().map(|services| services.join(NodeId(node as u64 + 100))).collect();
        sim.now = self.nodes[node].now;
        self.nodes[node] = sim;
    }

    /// Searches again and again while messages are delivered one by one. Returns all answers.
    fn search_throughout(&mut self, node: usize) -> Vec<Vec<String>> {
        let mut asked = 0;
        for step in 0.. {
            if step % 16 == 0 && step < 1_000 {
                self.find(node);
                asked += 1;
            }
            if !(self.run_due_timers() | self.step()) {
                break;
            }
        }
        let lines = |completion| match completion {
            Completion::Retain(_, RetainAnswer::Found { messages, .. }) => {
                Some(messages.iter().map(|of| format!("{}={}", of.message.topic(), text(&of.message))).collect())
            }
            _ => None,
        };
        let answers: Vec<_> = self.completed(node).into_iter().filter_map(lines).collect();
        assert_eq!(answers.len(), asked, "each search is answered");
        answers
    }

    /// Runs until nothing is left to do, and returns what has gone over a link, in the portions in which it was queued.
    fn watch(&mut self, key: Key) -> Vec<Vec<Remote>> {
        let mut portions = Vec::new();
        loop {
            let queued = self.links[&key].there.iter().map(|send| decoded(&send.bytes).expect("valid"));
            let portion: Vec<_> = queued.collect();
            portion.iter().for_each(|_| self.carry(key, true));
            portions.push(portion);
            if !(self.step() || self.run_due_timers()) {
                return portions;
            }
        }
    }
}

fn offered(messages: &[Remote]) -> usize {
    messages
        .iter()
        .map(
            |message| {
                if let Remote::ReplicaRequest(ReplicaRequest::Offer { offers }) = message { offers.len() } else { 0 }
            },
        )
        .sum()
}

#[test]
fn a_node_that_is_back_from_a_cut_answers_with_current_messages_only() {
    for seed in 0..12 {
        let (mut cluster, away) = (Cluster::settled(seed, 3), 1 + seed as usize % 2);
        cluster.isolate(away);
        cluster.retain_all(0, "new");
        cluster.retain(0, 0, "t/00", "");
        assert_eq!(cluster.retained(away), all("old"), "it reaches nobody, and serves what it has");
        cluster.announce_nodes();
        cluster.link_all(away);
        for answer in cluster.search_throughout(away) {
            assert_eq!(answer, all("new")[1..], "seed {seed}");
        }
        assert!(cluster.nodes.iter().flat_map(|node| &node.shards).all(|services| services.retain.has_nothing_open()));
        cluster.pass(4 * COMPARISON_REPEAT_DELAY);
        assert!(cluster.nodes.iter().flat_map(|node| &node.shards).all(|services| services.retain.is_idle()));
    }
}

#[test]
fn a_node_that_is_back_brings_its_new_message_but_none_whose_tombstone_was_dropped() {
    for seed in 0..6 {
        let (mut cluster, away) = (Cluster::settled(seed, 3), 1 + seed as usize % 2);
        cluster.retain(away, 0, "t/01", "old");
        cluster.pass(Duration::from_secs(60));
        for services in cluster.nodes.iter_mut().flat_map(|node| &mut node.shards) {
            // Each range keeps one tombstone.
            services.retain.set_memory_budget(1);
        }
        cluster.isolate(away);
        cluster.retain(away, 0, "u", "own");
        cluster.pass(Duration::from_secs(2));
        for topic in ["t/00".to_owned(), "t/01".to_owned()].into_iter().chain((0..50).map(|n| format!("x/{n}"))) {
            cluster.retain(0, 0, &topic, "");
            cluster.run_until_idle();
        }
        cluster.announce_nodes();
        cluster.link_all(away);
        let expected = [&all("old")[2..], &["u=own".to_owned()]].concat();
        for mut answer in cluster.search_throughout(away) {
            answer.sort_unstable();
            assert_eq!(answer, expected, "seed {seed}");
        }
        cluster.pass(4 * COMPARISON_REPEAT_DELAY);
        for node in 0..3 {
            let mut answer = cluster.retained(node);
            answer.sort_unstable();
            assert_eq!(answer, expected, "seed {seed}, node {node}");
        }
    }
}

#[test]
fn a_node_that_is_back_does_not_trust_summaries_that_lack_new_topics() {
    for seed in 0..12 {
        let mut cluster = Cluster::new(seed, 3);
        cluster.pass(RETAIN_NODES_MET_WITHIN);
        cluster.isolate(2);
        cluster.retain_all(0, "new");
        cluster.announce_nodes();
        cluster.link_all(2);
        for answer in cluster.search_throughout(2) {
            assert_eq!(answer, all("new"), "seed {seed}");
        }
    }
}

#[test]
fn a_node_that_has_just_started_waits_for_the_retain_nodes_that_it_has_not_met() {
    let mut cluster = Cluster::settled(1, 3);
    cluster.isolate(2);
    cluster.replace(2);
    let req = cluster.find(2);
    cluster.pass(RETAIN_NODES_MET_WITHIN / 2);
    assert_eq!(cluster.found(2, req), None, "it knows no other node");
    cluster.announce_nodes();
    cluster.pass(RETAIN_NODES_MET_WITHIN);
    assert_eq!(cluster.found(2, req), None, "it has no links");
    cluster.link_all(2);
    cluster.run_until_idle();
    assert_eq!(cluster.found(2, req), Some(all("old")));
}

#[test]
fn a_node_that_meets_nobody_after_its_start_serves_what_it_has() {
    let mut cluster = Cluster::new(1, 1);
    cluster.retain_all(0, "own");
    let req = cluster.find(0);
    cluster.pass(RETAIN_NODES_MET_WITHIN);
    assert_eq!(cluster.found(0, req), Some(all("own")));
}

#[test]
fn searches_that_have_waited_are_begun_a_few_in_each_turn() {
    let mut cluster = Cluster::new(1, 1);
    (0..=RELEASED_PER_TURN).for_each(|_| _ = cluster.find(0));
    cluster.nodes[0].now = cluster.nodes[0].now + RETAIN_NODES_MET_WITHIN;
    for answers in [RELEASED_PER_TURN, 1] {
        cluster.run_due_timers();
        assert_eq!(cluster.completed(0).len(), answers);
    }
}

#[test]
fn a_node_that_wakes_from_a_freeze_does_not_trust_links_that_seem_to_be_up() {
    for had_topics in [true, false] {
        let mut cluster = if had_topics { Cluster::settled(2, 3) } else { Cluster::new(2, 3) };
        cluster.pass(RETAIN_NODES_MET_WITHIN);
        cluster.kill(2);
        cluster.retain_all(0, "new");
        cluster.nodes.iter_mut().for_each(|node| node.now = node.now + LINK_LAPSE);
        cluster.lives[2] = true;
        let req = cluster.find(2);
        // Its view is as before the freeze.
        cluster.announce_nodes();
        cluster.run_until_idle();
        assert_eq!(cluster.found(2, req), None);
        cluster.link_all(2);
        cluster.run_until_idle();
        assert_eq!(cluster.found(2, req), Some(all("new")));
    }
}

#[test]
fn a_node_that_is_behind_gives_up_on_a_live_retain_node_that_sends_nothing() {
    let mut cluster = Cluster::settled(3, 3);
    cluster.isolate(2);
    cluster.retain_all(0, "new");
    cluster.announce_nodes();
    for key in cluster.links_of(2).into_iter().filter(|&(from, _, to)| from != 1 && to != 1) {
        cluster.link(key);
    }
    let req = cluster.find(2);
    cluster.pass(RETAIN_NODE_SILENCE_MAX - ROUTE_LEASE_RENEWAL);
    assert_eq!(cluster.found(2, req), None);
    cluster.pass(ROUTE_LEASE_RENEWAL);
    assert_eq!(cluster.found(2, req), Some(all("new")));
}

#[test]
fn a_node_that_has_stayed_with_the_majority_waits_only_briefly_for_one_that_returns() {
    let mut cluster = Cluster::settled(4, 3);
    cluster.isolate(2);
    cluster.announce_nodes();
    assert_eq!(cluster.retained(0), all("old"), "not at all while there is no link");
    // The other shards of that node never get through.
    cluster.link((2, 0, 0));
    let req = cluster.find(0);
    cluster.run_until_idle();
    assert_eq!(cluster.found(0, req), None);
    cluster.advance_by(RETURNING_RETAIN_NODE_WAIT);
    assert_eq!(cluster.found(0, req), Some(all("old")));
}

#[test]
fn a_retain_node_that_is_behind_lets_the_searches_of_other_nodes_wait_too() {
    let mut cluster = Cluster::settled(5, 3);
    cluster.duties[1].roles = Roles::ALL.without(Roles::RETAIN);
    cluster.isolate(2);
    cluster.retain_all(0, "new");
    cluster.set_views(|me, other| (me, other) != (1, 0));
    cluster.link_all(2);
    for answer in cluster.search_throughout(1) {
        assert_eq!(answer, all("new"));
    }
}

/// Nodes 0 and 3 have one shard each, so they divide topics alike.
#[test]
fn only_the_buckets_that_differ_are_offered() {
    let mut cluster = Cluster::settled(6, 4);
    for changes in [0, 1] {
        cluster.isolate(3);
        (0..changes).for_each(|_| _ = cluster.retain(0, 0, "t/07", "new"));
        cluster.announce_nodes();
        cluster.link((0, 0, 3));
        let sent = cluster.watch((0, 0, 3)).into_iter().flatten().collect::<Vec<_>>();
        assert!(sent.iter().any(|message| matches!(message, Remote::ReplicaRequest(ReplicaRequest::RetainedSynced))));
        assert_eq!(offered(&sent), changes);
    }
}

#[test]
fn what_a_node_lacks_is_sent_in_steps_of_bounded_size() {
    let mut cluster = Cluster::settled(7, 2);
    cluster.isolate(1);
    let payload = "x".repeat(STEP_BYTES / 2);
    cluster.retain_all(0, &payload);
    cluster.announce_nodes();
    cluster.link_all(1);
    let portions = cluster.watch((0, 0, 1));
    let replicas = |portion: &Vec<Remote>| {
        portion.iter().filter(|of| matches!(of, Remote::ReplicaRequest(ReplicaRequest::Retain { .. }))).count()
    };
    assert_eq!(portions.iter().map(|portion| offered(portion)).max(), Some(STEP_TOPICS));
    assert_eq!(portions.iter().map(replicas).max(), Some(2));
    assert_eq!(cluster.retained(1), all(&payload));
}

#[test]
fn a_link_that_ends_at_any_point_of_a_comparison_leaves_nothing_out() {
    for seed in 0..30 {
        let mut cluster = Cluster::settled(seed, 2);
        cluster.isolate(1);
        cluster.retain_all(0, "new");
        cluster.announce_nodes();
        cluster.link_all(1);
        (0..4 * seed).for_each(|_| _ = cluster.step());
        cluster.cut((0, 0, 1));
        cluster.link((0, 0, 1));
        for answer in cluster.search_throughout(1) {
            assert_eq!(answer, all("new"), "seed {seed}");
        }
    }
}

#[test]
fn digests_of_another_length_and_buckets_of_another_shard_s_range_are_refused() {
    let mut cluster = Cluster::new(9, 2);
    let messages = [
        (
            Via::From(idx(0), ShardId(0)),
            Remote::ReplicaRequest(ReplicaRequest::Digests { range: 0, digests: vec![1; 3] }),
        ),
        (Via::To(idx(0)), Remote::ReplicaAnswer(ReplicaAnswer::Differing { range: 1, buckets: vec![0] })),
        (Via::To(idx(0)), Remote::ReplicaAnswer(ReplicaAnswer::Differing { range: 2, buckets: vec![0] })),
    ];
    for (via, message) in messages {
        let receive = |services: &mut RangeServices, now, _: &TenantCtx| {
            services.receive_remote(now, via, None, &encoded(&message))
        };
        assert!(!cluster.call(1, ShardId(0), receive), "{message:?}");
    }
}

#[test]
fn messages_that_a_lost_node_gave_to_only_some_others_reach_all() {
    for lucky in 1..4 {
        let mut cluster = Cluster::settled(lucky as u64, 4);
        for key in cluster.links_of(0).into_iter().filter(|&(from, _, to)| from != lucky && to != lucky) {
            cluster.cut(key);
            cluster.notice(key);
        }
        cluster.retain_all(0, "new");
        cluster.isolate(0);
        cluster.pass(COMPARISON_REPEAT_DELAY / 2);
        assert_eq!(cluster.retained(1 + lucky % 3), all("old"));
        cluster.pass(2 * COMPARISON_REPEAT_DELAY);
        for node in 1..4 {
            assert_eq!(cluster.retained(node), all("new"), "node {node}, with {lucky} as the source");
        }
        cluster.pass(2 * COMPARISON_REPEAT_DELAY);
        assert!(cluster.nodes.iter().flat_map(|node| &node.shards).all(|services| services.retain.is_idle()));
    }
}
