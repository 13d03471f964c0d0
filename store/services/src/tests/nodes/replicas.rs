//! Retained messages, the same on all nodes.

use super::*;

impl Cluster {
    pub(super) fn retain(&mut self, node: usize, shard: u16, topic: &str, payload: &str) -> ReqId {
        let (req, message) = (self.nodes[node].req(), message(topic, payload, QoS::AtLeastOnce));
        self.call(node, ShardId(shard), |services, now, tenant| {
            services.ask_retain(now, req, tenant, RetainRequest::set(&client("publisher"), &message));
        });
        req
    }

    /// Topics and payloads, as a subscriber on the node finds them.
    pub(super) fn retained(&mut self, node: usize) -> Vec<String> {
        let req = self.find(node);
        self.run_until_idle();
        self.found(node, req).expect("an answer")
    }

    pub(super) fn find(&mut self, node: usize) -> ReqId {
        let req = self.nodes[node].req();
        self.call(node, ShardId(0), |services, now, tenant| {
            services.ask_retain(now, req, tenant, RetainRequest::find("#"))
        });
        req
    }

    /// The answer to a search, if there is one.
    pub(super) fn found(&mut self, node: usize, req: ReqId) -> Option<Vec<String>> {
        let found = self.completed(node).into_iter().find_map(|completion| match completion {
            Completion::Retain(of, RetainAnswer::Found { messages, .. }) if of == req => Some(messages),
            _ => None,
        });
        let found = found?.into_iter();
        Some(found.map(|retained| format!("{}={}", retained.message.topic(), text(&retained.message))).collect())
    }
}

pub(super) fn set(req: ReqId) -> impl Fn(&Completion) -> bool {
    move |completion| matches!(completion, Completion::Retain(of, RetainAnswer::Set(Ok(()))) if *of == req)
}

#[test]
fn a_retained_message_is_on_every_node_before_its_publisher_hears_of_it() {
    for seed in 0..20 {
        let mut cluster = Cluster::new(seed, 3);
        let req = cluster.retain(1, 1, "a/b", "x");
        while !cluster.completed(1).iter().any(set(req)) {
            assert!(cluster.step(), "it is answered");
        }
        for node in 0..3 {
            assert_eq!(cluster.retained(node), ["a/b=x"], "node {node}");
        }
        cluster.retain(2, 0, "a/b", "");
        cluster.run_until_idle();
        for node in 0..3 {
            assert!(cluster.retained(node).is_empty(), "node {node}");
        }
    }
}

#[test]
fn a_publisher_does_not_wait_for_a_node_that_dies_or_whose_link_has_lapsed() {
    let mut cluster = Cluster::new(1, 3);
    let keys: Vec<_> = cluster.links.keys().copied().filter(|&(from, _, to)| from == 0 && to == 1).collect();
    keys.iter().for_each(|&key| cluster.cut(key));
    let req = cluster.retain(0, 0, "a", "x");
    cluster.run_until_idle();
    assert!(!cluster.completed(0).iter().any(set(req)));
    keys.iter().for_each(|&key| cluster.notice(key));
    cluster.advance(LINK_LAPSE.as_secs());
    assert!(cluster.completed(0).iter().any(set(req)));
    let req = cluster.retain(2, 0, "b", "x");
    // Messages in flight to the node are lost with it.
    cluster.kill(1);
    cluster.run_until_idle();
    assert!(cluster.completed(2).iter().any(set(req)));
}

/// Delivers everything except the replies on one link, and returns those.
fn run_without_replies(cluster: &mut Cluster, key: Key) -> VecDeque<RemoteSend> {
    let mut held = VecDeque::new();
    loop {
        held.append(&mut cluster.links.get_mut(&key).expect("all have links to all").back);
        if !cluster.step() {
            return held;
        }
    }
}

#[test]
fn a_publisher_does_not_wait_for_a_node_that_is_impaired_and_its_late_answers_are_to_nothing_else() {
    let mut cluster = Cluster::new(3, 3);
    let key = (0, 0, 2);
    let first = cluster.retain(0, 0, "a", "x");
    let late = run_without_replies(&mut cluster, key);
    assert!(!cluster.completed(0).iter().any(set(first)));
    cluster.impaired = Some(2);
    cluster.announce_nodes();
    assert!(cluster.completed(0).iter().any(set(first)), "as soon as it says so");
    let second = cluster.retain(0, 0, "b", "x");
    let later = run_without_replies(&mut cluster, key);
    assert!(cluster.completed(0).iter().any(set(second)), "it is told, and not asked");
    cluster.impaired = None;
    cluster.announce_nodes();
    let third = cluster.retain(0, 0, "c", "x");
    let last = run_without_replies(&mut cluster, key);
    for (answers, is_answered) in [(late, false), (later, false), (last, true)] {
        cluster.links.get_mut(&key).expect("it is there").back.extend(answers);
        while !cluster.links[&key].back.is_empty() {
            cluster.carry(key, false);
        }
        assert_eq!(cluster.completed(0).iter().any(set(third)), is_answered);
    }
    assert_eq!(cluster.retained(2), ["a=x", "b=x", "c=x"]);
    assert!(cluster.nodes[0].shards[0].retain.is_idle());
}

#[test]
fn nodes_that_meet_again_have_the_same_retained_messages_whatever_each_was_told_meanwhile() {
    for seed in 0..40 {
        let mut cluster = Cluster::new(seed, 3);
        let topics: Vec<String> = (0..12).map(|n| format!("t/{n}")).collect();
        for topic in &topics {
            cluster.retain(0, 0, topic, "first");
        }
        cluster.run_until_idle();
        let keys: Vec<_> = cluster.links.keys().copied().collect();
        for &key in keys.iter().filter(|(from, _, to)| *from == 2 || *to == 2) {
            cluster.cut(key);
            cluster.notice(key);
        }
        for step in 0..40 {
            let (node, topic) = (cluster.pick(3), &topics[cluster.pick(12)]);
            let payload = if cluster.pick(4) == 0 { String::new() } else { format!("{node}.{step}") };
            cluster.nodes[node].now = Instant::from_micros(cluster.nodes[node].now.as_micros() + 1_000);
            cluster.retain(node, 0, topic, &payload);
            for _ in 0..cluster.pick(20) {
                cluster.step();
            }
        }
        for key in keys.into_iter().filter(|(from, _, to)| *from == 2 || *to == 2) {
            cluster.link(key);
        }
        cluster.run_until_idle();
        let one = cluster.retained(0);
        assert_eq!(cluster.retained(1), one, "seed {seed}");
        assert_eq!(cluster.retained(2), one, "seed {seed}");
        assert!(cluster.nodes.iter().flat_map(|node| &node.shards).all(|services| services.retain.is_idle()));
    }
}
