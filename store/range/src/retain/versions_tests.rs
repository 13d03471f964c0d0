//! Tables of several nodes that exchange changes in any order.

use super::*;
use crate::limits::{RETAINED_CLEARED_BUDGET_PARTS, RETAINED_CLEARED_FOR, RETAINED_CLEARED_MAX};
use alloc::collections::BTreeMap;
use alloc::vec;
use bifro_core::changes::{Change, Changes, HORIZON_KEY};
use bifro_core::ids::PublisherKey;
use bifro_core::message::{MessageView, QoS};
use bifro_core::rng::Prng;
use bifro_core::settings::{QuotaLimits, TenantSettings};
use core::ops::ControlFlow;
use core::time::Duration;

const TOPICS: [&str; 4] = ["a", "b", "c/d", "e"];

fn tenant() -> Arc<TenantCtx> {
    let quota = Arc::new(Quota::new(&QuotaLimits::default()));
    Arc::new(TenantCtx { idx: TenantIdx(0), name: "t".into(), settings: TenantSettings::default(), quota })
}

fn at(millis: u64) -> Instant {
    Instant::from_micros(1_700_000_000_000_000 + millis * 1_000)
}

fn message(topic: &str, payload: &str, expiry_at: Option<Instant>) -> Arc<Message> {
    let (payload, publisher) = (payload.as_bytes(), PublisherKey(1));
    let qos = QoS::AtLeastOnce;
    MessageView { retain: true, expiry_at, ..MessageView::new(topic, payload, qos, publisher) }.to_message()
}

struct Node {
    table: RetainTable,
    tenant: Arc<TenantCtx>,
}

impl Node {
    fn new(id: u64) -> Self {
        let mut table = RetainTable::durable();
        table.replicate(NodeId(id));
        Self { table, tenant: tenant() }
    }

    fn set(&mut self, now: Instant, topic: &str, payload: &str) {
        self.table.set(now, &self.tenant, &tests::publisher(), &message(topic, payload, None)).expect("no quota");
    }

    /// The node after a restart from its records.
    fn restarted(mut self) -> Self {
        let (mut records, mut node) = (BTreeMap::new(), Self::new(1));
        let changes = self.table.changes().map_or_default(Changes::take);
        for change in Changes::read(&changes) {
            match change.expect("just written") {
                Change::Put { key, value, .. } => drop(records.insert(key.to_vec(), value.to_vec())),
                Change::Delete { key } => drop(records.remove(key)),
            }
        }
        if let Some(record) = records.remove(HORIZON_KEY) {
            node.table.load_horizon(&record).expect("written by the table");
        }
        for record in records.values() {
            node.table.load(record, |_| node.tenant.clone()).expect("written by the table");
        }
        node
    }

    /// Sends a topic to `other` in encoded form, if it is newer.
    fn send(&self, now: Instant, topic: &str, other: &mut Self) {
        let Some(replica) = self.table.replica(TenantIdx(0), topic) else { return };
        if other.table.is_older(TenantIdx(0), topic, replica.version) {
            let replica = Replica::decode(&replica.encode(now), now).expect("just encoded");
            other.table.merge(now, &other.tenant, replica);
        }
    }

    fn known(&self) -> Vec<(&str, Version, Vec<u8>)> {
        let mut known = Vec::new();
        self.table.walk(&Bookmark::default(), |tenant, topic, version| {
            let replica = self.table.replica(tenant, topic).expect("its version is known");
            known.push((topic, version, replica.retained.message.payload().to_vec()));
            ControlFlow::Continue(())
        });
        known.sort_unstable();
        known
    }
}

#[test]
fn nodes_that_have_heard_of_everything_have_the_same_whatever_the_order() {
    for seed in 0..200 {
        let mut rng = Prng::new(seed);
        let mut nodes = [Node::new(1), Node::new(2), Node::new(3)];
        let mut last = at(0);
        for step in 0..60 {
            last = at(step * 10);
            // Clocks that differ by up to a minute.
            let node = rng.below(3) as usize;
            let topic = TOPICS[rng.below(4) as usize];
            if rng.below(3) > 0 {
                let clock = last + Duration::from_secs(20 * node as u64);
                let payload = if rng.below(3) == 0 { "".into() } else { alloc::format!("{step}") };
                nodes[node].set(clock, topic, &payload);
            } else {
                let other = (node + 1 + rng.below(2) as usize) % 3;
                let [one, two] = nodes.get_disjoint_mut([node, other]).expect("two of them");
                one.send(last, topic, two);
            }
        }
        for round in 0..2 {
            for (from, to) in [(0, 1), (1, 2), (2, 0), (1, 0), (2, 1), (0, 2)] {
                let [from, to] = nodes.get_disjoint_mut([from, to]).expect("two of them");
                TOPICS.iter().for_each(|topic| from.send(last, topic, to));
            }
            if round == 1 {
                assert_eq!(nodes[0].known(), nodes[1].known(), "seed {seed}");
                assert_eq!(nodes[0].known(), nodes[2].known(), "seed {seed}");
                assert_eq!(nodes[0].table.digests(), nodes[1].table.digests(), "seed {seed}");
            }
        }
        for node in &nodes {
            node.table.validate();
            assert_eq!(node.tenant.quota.used(Resource::TotalRetainTopics), node.table.messages());
            assert_eq!(node.tenant.quota.used(Resource::TotalRetainMessageSpaceBytes), node.table.bytes());
        }
    }
}

#[test]
fn what_is_published_after_something_was_heard_is_newer_whatever_the_clock_says() {
    let (mut ahead, mut behind) = (Node::new(1), Node::new(2));
    ahead.set(at(60_000), "a", "first");
    ahead.send(at(0), "a", &mut behind);
    behind.set(at(1), "a", "second");
    behind.send(at(1), "a", &mut ahead);
    assert_eq!(ahead.known(), behind.known());
    assert_eq!(ahead.known()[0].2, b"second");
}

#[test]
fn a_cleared_topic_is_remembered_for_a_week_and_not_brought_back() {
    let (mut one, mut other) = (Node::new(1), Node::new(2));
    one.set(at(0), "a", "x");
    one.send(at(0), "a", &mut other);
    one.set(at(1), "a", "");
    assert_eq!((one.table.messages(), one.table.cleared.len()), (0, 1));
    // The other node missed the change and offers its old message.
    other.send(at(2), "a", &mut one);
    assert_eq!(one.table.messages(), 0);
    one.send(at(2), "a", &mut other);
    assert_eq!((other.table.messages(), other.table.cleared.len()), (0, 1));
    let later = at(1) + RETAINED_CLEARED_FOR + RETAINED_EXPIRY_GRAIN;
    assert!(one.table.next_timeout().is_some_and(|at| at <= later));
    one.table.handle_timeout(later, &mut vec![]);
    assert_eq!(one.table.cleared.len(), 0);
    assert_eq!(one.table.next_timeout(), None);
}

#[test]
fn a_message_that_has_expired_does_not_give_way_to_the_one_before_it_also_after_a_restart() {
    let (mut one, mut away) = (Node::new(1), Node::new(2));
    one.set(at(0), "a", "old");
    one.send(at(0), "a", &mut away);
    let newer = message("a", "new", Some(at(10_000)));
    one.table.set(at(1), &one.tenant, &tests::publisher(), &newer).expect("no quota");
    for has_restarted in [false, true] {
        one.table.handle_timeout(at(10_000), &mut vec![]);
        assert_eq!((one.table.messages(), one.table.cleared.len()), (0, 1));
        away.send(at(11_000), "a", &mut one);
        assert_eq!(one.table.messages(), 0, "the other node is back, restarted: {has_restarted}");
        if !has_restarted {
            one = one.restarted();
        }
    }
    one.send(at(12_000), "a", &mut away);
    assert_eq!((away.table.messages(), away.table.cleared.len()), (0, 1));
}

#[test]
fn without_its_tombstone_a_message_counts_as_deleted_only_if_the_table_must_have_had_it() {
    let (away, third, stranger) = (NodeId(2), NodeId(3), NodeId(4));
    let version = |millis, node| Version { at: at(millis).as_micros(), node };
    let mut one = Node::new(1);
    one.set(at(0), "a", "x");
    one.set(at(0), "kept", "x");
    one.table.note_in_step(at(100_000), &[away, third]);
    one.table.note_in_step(at(200_000), &[away]);
    one.set(at(300_000), "a", "");
    let was_deleted = |one: &Node, by, topic: &str, version| one.table.was_deleted(by, TenantIdx(0), topic, version);
    assert!(!was_deleted(&one, away, "b", version(0, away)), "no tombstone was dropped");
    one.table.handle_timeout(at(300_000) + RETAINED_CLEARED_FOR + RETAINED_EXPIRY_GRAIN, &mut vec![]);
    let one = one.restarted();
    for node in [NodeId(1), away, third] {
        assert!(was_deleted(&one, away, "a", version(0, node)));
    }
    assert!(!was_deleted(&one, away, "kept", version(0, NodeId(1))));
    assert!(!was_deleted(&one, away, "b", version(250_000, away)), "it was published during the absence");
    assert!(!was_deleted(&one, away, "b", version(199_000, away)), "it may have been on its way");
    assert!(!was_deleted(&one, away, "b", version(120_000, third)), "the third node was away by then");
    assert!(!was_deleted(&one, away, "b", version(0, stranger)));
    assert!(!was_deleted(&one, stranger, "a", version(0, NodeId(1))));
}

#[test]
fn a_late_will_that_is_dated_before_an_absence_does_not_count_as_deleted() {
    let (mut away, mut other) = (Node::new(1), Node::new(2));
    away.table.note_in_step(at(100_000), &[NodeId(2)]);
    away.set(at(300_000), "a", "");
    away.table.handle_timeout(at(300_000) + RETAINED_CLEARED_FOR + RETAINED_EXPIRY_GRAIN, &mut vec![]);
    other.set(at(0), "old", "x");
    let will = message("status", "offline", None);
    other.table.set_late_will(at(200_000), at(0), &other.tenant, &tests::publisher(), &will).expect("no quota");
    let was_deleted = |topic: &str| {
        let version = other.table.version(TenantIdx(0), topic).expect("it was set");
        away.table.was_deleted(NodeId(2), TenantIdx(0), topic, version)
    };
    assert_eq!([was_deleted("old"), was_deleted("status")], [true, false]);
}

#[test]
fn a_stop_of_all_nodes_for_weeks_makes_no_missed_message_count_as_deleted() {
    let (mut one, other) = (Node::new(1), NodeId(2));
    one.set(at(0), "kept", "x");
    one.table.note_in_step(at(100_000), &[other]);
    one.set(at(100_000), "a", "");
    let mut one = one.restarted();
    one.table.handle_timeout(at(0) + 3 * RETAINED_CLEARED_FOR, &mut vec![]);
    assert_eq!(one.table.cleared.len(), 0);
    assert!(!one.table.was_deleted(other, TenantIdx(0), "b", Version { at: at(100_000).as_micros(), node: other }));
}

#[test]
fn an_idle_table_stops_writing_with_whom_it_is_in_step() {
    let mut node = Node::new(1);
    node.set(at(0), "a", "x");
    let writes = [10_000, 50_000, 60_000].map(|millis| {
        node.table.changes().map_or_default(Changes::take);
        node.table.note_in_step(at(millis), &[NodeId(2)]);
        node.table.changes().is_some_and(|changes| !changes.is_empty())
    });
    assert_eq!(writes, [true, true, false]);
}

#[test]
fn clearings_are_bounded_and_the_oldest_go_first() {
    let mut node = Node::new(1);
    for n in 0..=RETAINED_CLEARED_MAX as u64 {
        node.set(at(n * 2_000), &alloc::format!("{n}"), "");
    }
    assert_eq!(node.table.cleared.len(), RETAINED_CLEARED_MAX);
    assert_eq!(node.table.version(TenantIdx(0), "0"), None);
    assert!(node.table.version(TenantIdx(0), "1").is_some());
}

#[test]
fn clearings_take_a_small_part_of_the_memory_budget() {
    let mut node = Node::new(1);
    node.set(at(0), "100", "");
    node.table.set_memory_budget(10 * node.table.cleared_bytes() * RETAINED_CLEARED_BUDGET_PARTS);
    for n in 101..200 {
        node.set(at(n * 2_000), &alloc::format!("{n}"), "");
    }
    assert_eq!(node.table.cleared.len(), 10);
    assert!(node.table.version(TenantIdx(0), "190").is_some());
    node.table.set_memory_budget(1);
    node.set(at(199 * 2_000), "0", "");
    assert_eq!(
        (node.table.cleared.len(), node.table.replica(TenantIdx(0), "0").is_some()),
        (1, true),
        "it must be sent"
    );
}

#[test]
fn a_message_has_as_long_to_live_on_another_node_as_it_had_left() {
    let (mut one, mut other) = (Node::new(1), Node::new(2));
    let expires = message("a", "x", Some(at(10_000)));
    one.table.set(at(0), &one.tenant, &tests::publisher(), &expires).expect("no quota");
    let replica = one.table.replica(TenantIdx(0), "a").expect("it was set");
    // Two seconds later, by a clock that is an hour ahead.
    let ahead = at(2_000 + 3_600_000);
    let replica = Replica::decode(&replica.encode(at(2_000)), ahead).expect("just encoded");
    other.table.merge(ahead, &other.tenant, replica);
    let held = other.table.replica(TenantIdx(0), "a").expect("it was merged").retained;
    assert_eq!(held.message.view().expiry_at, Some(ahead + Duration::from_secs(8)));
}

#[test]
fn bytes_that_are_no_replica_are_refused() {
    let mut node = Node::new(1);
    node.set(at(0), "a", "x");
    let bytes = node.table.replica(TenantIdx(0), "a").expect("it was set").encode(at(0));
    for end in 0..bytes.len() {
        assert!(Replica::decode(&bytes[..end], at(0)).is_err(), "{end}");
    }
}

#[test]
fn digests_differ_in_the_bucket_of_a_change_and_survive_a_restart() {
    let (mut one, mut other) = (Node::new(1), Node::new(2));
    for topic in TOPICS {
        one.set(at(0), topic, "first");
        one.send(at(0), topic, &mut other);
    }
    for (topic, payload) in [("a", "second"), ("b", ""), ("new", "first")] {
        one.set(at(1), topic, payload);
        assert_eq!(other.table.digests().differing(one.table.digests()), [bucket_of(topic)]);
        one.send(at(1), topic, &mut other);
    }
    assert_eq!(one.restarted().table.digests(), other.table.digests());
    assert_eq!(other.table.digests().differing(&Digests::default()), [], "an empty table has nothing to give");
}

/// Another hash would make nodes of two releases offer each other everything.
#[test]
fn digests_are_as_recorded() {
    let mut node = Node::new(1);
    node.set(at(0), "c/d", "x");
    let bucket = bucket_of("c/d");
    assert_eq!((bucket, node.table.digests().0[usize::from(bucket)]), (199, 10_049_083_431_263_310_293));
}

#[test]
fn a_walk_in_parts_visits_all_tenants_and_tombstones_and_what_expires_meanwhile() {
    let mut node = Node::new(1);
    let second = TenantCtx {
        idx: TenantIdx(5),
        name: "u".into(),
        settings: TenantSettings::default(),
        quota: tenant().quota.clone(),
    };
    for (topic, payload) in [("m", "x"), ("n", "x"), ("cleared", ""), ("gone", "")] {
        node.set(at(0), topic, payload);
    }
    for (topic, expiry_at) in [("a", None), ("expires", Some(at(1_000)))] {
        node.table.set(at(0), &second, &tests::publisher(), &message(topic, "x", expiry_at)).expect("no quota");
    }
    let (mut visited, mut next) = (Vec::new(), Some(Bookmark::default()));
    while let Some(from) = next {
        let before = visited.len();
        next = node.table.walk(&from, |tenant, topic, _| {
            if visited.len() > before {
                return ControlFlow::Break(());
            }
            visited.push(alloc::format!("{}:{topic}", tenant.0));
            ControlFlow::Continue(())
        });
        node.table.handle_timeout(at(5_000), &mut Vec::new());
    }
    assert_eq!(visited, ["0:m", "0:n", "5:a", "0:cleared", "0:gone", "5:expires"]);
}
