//! A section and a cache. bifro-services tests how those of several shards work together.

use super::*;
use crate::limits::CACHE_TOPICS_BYTES_MAX;
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;
use bifro_core::ids::{NodeIdx, RangeIdx, ShardId, Slot, TenantIdx};
use bifro_core::ports::{Matches, PortError, Receiver};
use bifro_core::queue::Share;
use bifro_mqtt::topic::{Root, Search};

const TENANT: TenantIdx = TenantIdx(0);

fn live(shard: u16, index: u32) -> Receiver {
    Receiver::Live { shard: ShardId(shard), slot: Slot { index, generation: 0 } }
}

fn inbox(shard: u16, index: u32, subscription: u32) -> Receiver {
    Receiver::Inbox { range: RangeIdx(shard), inbox: Slot { index, generation: 0 }, subscription }
}

fn shape(matches: &Matches) -> String {
    let live: Vec<_> = matches
        .live
        .iter()
        .map(|(shard, slots)| format!("L{}:{:?}", shard.0, slots.iter().map(|s| s.index).collect::<Vec<_>>()))
        .collect();
    let inboxes: Vec<_> = matches
        .inboxes
        .iter()
        .map(|(shard, places)| {
            format!("I{}:{:?}", shard.0, places.iter().map(|(slot, sub)| (slot.index, *sub)).collect::<Vec<_>>())
        })
        .collect();
    let groups: Vec<_> =
        matches.groups.iter().map(|group| format!("G{}:{}", group.group.name, group.members.len())).collect();
    [live, inboxes, groups].concat().join(" ")
}

struct Driven {
    section: RouteSection,
    cache: MatchCache,
}

impl Driven {
    fn with(routes: &[(&str, Receiver)]) -> Self {
        let mut dist = Self { section: RouteSection::new(ShardId(0), 0), cache: MatchCache::new(usize::MAX) };
        routes.iter().for_each(|&(full, receiver)| assert_eq!(dist.add(full, receiver), Ok(true)));
        dist
    }

    fn add(&mut self, full: &str, receiver: Receiver) -> Result<bool, PortError> {
        self.section.add(TENANT, &RouteFilter::parse(full), receiver, 2)
    }

    fn remove(&mut self, full: &str, receiver: Receiver) -> bool {
        self.section.remove(TENANT, &RouteFilter::parse(full), receiver)
    }

    fn matched(&mut self, topic: &str) -> Rc<Matches> {
        self.section.validate();
        search(self.section.routes(), &mut self.cache, topic)
    }
}

fn search(routes: &Routes, cache: &mut MatchCache, topic: &str) -> Rc<Matches> {
    let mut filters = Vec::new();
    Search::new(Root::new(0, TENANT), topic, routes.shapes())
        .run(core::iter::repeat(routes), |filter, routes| filters.push((filter, routes)));
    cache.set_peers(Peers { live: [NodeIdx(1)].into(), copying: Vec::new() });
    let matches = cache.receivers(topic, &filters);
    cache.remember(TENANT, topic, 0, &matches);
    matches
}

#[test]
fn adding_and_removing_are_idempotent_and_leave_a_snapshot_as_it_is() {
    for full in ["a", "$share/g/a"] {
        let mut dist = Driven::with(&[(full, live(0, 1)), (full, live(0, 2))]);
        let (snapshot, before) = (dist.section.routes().clone(), shape(&dist.matched("a")));
        for receiver in [live(0, 1), live(0, 2)] {
            assert_eq!(dist.add(full, receiver), Ok(false));
            assert_eq!([dist.remove(full, receiver), dist.remove(full, receiver)], [true, false]);
        }
        assert!(dist.matched("a").is_empty() && dist.section.routes().is_empty());
        assert_eq!(shape(&search(&snapshot, &mut MatchCache::new(0), "a")), before);
    }
}

#[test]
fn matches_are_grouped_by_shard_ascending_and_name_each_receiver_once() {
    let mut dist = Driven::with(&[
        ("a/b", live(2, 9)),
        ("a/+", live(0, 4)),
        ("a/b", inbox(1, 3, 1)),
        ("#", inbox(1, 3, 0)),
        ("#", inbox(0, 8, 0)),
        ("a/b", live(0, 2)),
        ("a/+", live(0, 2)),
        ("$share/g/a/b", live(1, 1)),
        ("x", live(1, 1)),
    ]);
    assert_eq!(shape(&dist.matched("a/b")), "L0:[2, 4] L2:[9] I0:[(8, 0)] I1:[(3, 0), (3, 1)] Gg:1");
}

/// [MQTT-4.7.2-1] [MQTT5-4.7.2-1]
#[test]
fn filters_that_start_with_a_wildcard_do_not_match_dollar_topics() {
    assert!(Driven::with(&[("#", live(0, 1)), ("+/x", live(0, 2))]).matched("$SYS/x").is_empty());
}

#[test]
fn a_group_is_known_by_filter_name_and_order_and_has_a_limit_for_this_node() {
    let groups = ["$share/g/a", "$oshare/g/a", "$share/h/a", "$share/g/a/#"];
    let mut dist = Driven::with(&groups.map(|full| (full, live(0, 1))));
    assert_eq!(dist.add("$share/g/a", inbox(1, 2, 0)), Ok(true));
    assert_eq!(dist.add("$share/g/a", live(0, 7)), Err(PortError::QuotaExceeded));
    assert_eq!(shape(&dist.matched("a")), "Gg:2 Gg:1 Gh:1 Gg:1");
    let remote = Receiver::Remote { node: NodeIdx(1), shard: ShardId(0), nth: 0 };
    assert_eq!(dist.add("$share/g/a", remote), Ok(true));
    assert_eq!(dist.matched("a").groups[0].members, [live(0, 1), inbox(1, 2, 0), remote]);
}

#[test]
fn a_group_knows_its_absent_members_while_others_come_and_go() {
    let (full, one, other) = ("$share/g/a", inbox(0, 1, 0), inbox(1, 2, 0));
    let mut dist = Driven::with(&[(full, other), (full, one)]);
    let away = |dist: &mut Driven| dist.matched("a").groups[0].away.clone();
    let mut mark =
        |member, is_away| (dist.section.mark(TENANT, &RouteFilter::parse(full), member, is_away), away(&mut dist));
    assert_eq!(mark(other, true), (true, vec![1]));
    assert_eq!(mark(other, true), (false, vec![1]));
    assert_eq!(mark(inbox(5, 5, 5), true), (false, vec![1]), "no member");
    assert_eq!(mark(one, true), (true, vec![0, 1]));
    assert_eq!(mark(one, false), (true, vec![1]));
    assert_eq!((dist.remove(full, one), away(&mut dist)), (true, vec![0]));
    assert_eq!((dist.add(full, live(0, 1)), away(&mut dist)), (Ok(true), vec![1]));
    assert_eq!((dist.remove(full, other), away(&mut dist)), (true, vec![]));
}

#[test]
fn parsing_tells_shared_filters_from_plain_ones() {
    assert_eq!(RouteFilter::parse("a/+").group, None);
    let shared = RouteFilter::parse("$oshare/g/a/+");
    assert_eq!((&*shared.filter, shared.group.map(|group| group.ordered)), ("a/+", Some(true)));
    assert_eq!(&*RouteFilter::parse("$share/g").filter, "$share/g");
}

#[test]
fn a_refusal_leaves_no_trace() {
    let section = &mut Driven::with(&[]).section;
    assert_eq!(section.add(TENANT, &RouteFilter::parse("$share/g/+"), live(0, 1), 0), Err(PortError::QuotaExceeded));
    assert!(section.count() == 0 && section.routes().is_empty());
}

#[test]
fn a_topic_is_cached_for_its_tenant_and_its_stamp() {
    let mut dist = Driven::with(&[]);
    dist.matched("a");
    let asked = [(0, "a", 0), (1, "a", 0), (0, "b", 0), (0, "a", 1)];
    let found = asked.map(|(tenant, topic, stamp)| dist.cache.get(TenantIdx(tenant), topic, stamp).is_some());
    assert_eq!(found, [true, false, false, false]);
}

#[test]
fn a_large_set_is_made_again_only_if_one_of_its_filters_changes() {
    let mut dist = Driven::with(&Vec::from_iter((0..1_000).map(|index| ("all/#", inbox(0, index, 0)))));
    let first = dist.matched("all/1");
    assert_eq!(dist.add("all/+/alarm", live(0, 1)), Ok(true));
    for topic in 0..50_000 {
        search(dist.section.routes(), &mut dist.cache, &format!("job/{topic}"));
    }
    assert!(Rc::ptr_eq(&first, &dist.matched("all/2")));
    let bytes = dist.cache.bytes();
    assert!(dist.remove("all/#", inbox(0, 5, 0)));
    assert_eq!(dist.matched("all/2").inboxes[0].1.len(), 999);
    assert!(dist.cache.bytes() < bytes && bytes < 2 * CACHE_TOPICS_BYTES_MAX, "the new set replaces the old one");
}

#[test]
fn a_group_counts_once_however_many_sets_have_it() {
    let (mut dist, group) = (Driven::with(&[]), RouteFilter::parse("$share/g/dev/#"));
    let join = |dist: &mut Driven, member| dist.section.add(TENANT, &group, live(0, member), u32::MAX);
    (0..8_000).for_each(|member| assert_eq!(join(&mut dist, member), Ok(true)));
    (0..100).for_each(|device| assert_eq!(dist.add(&format!("dev/{device}"), live(1, device)), Ok(true)));
    let copies = |dist: &mut Driven, devices| {
        (0..devices).for_each(|device| assert_eq!(dist.matched(&format!("dev/{device}")).groups.len(), 1));
        dist.cache.bytes() / (8_000 * size_of::<Receiver>())
    };
    assert_eq!(copies(&mut dist, 100), 1);
    assert_eq!(join(&mut dist, 8_000), Ok(true));
    assert_eq!(copies(&mut dist, 99), 2, "the last set keeps the old group");
    assert_eq!(copies(&mut dist, 100), 1);
}

#[test]
fn a_cache_keeps_to_its_limit_and_stays_right() {
    let mut dist = Driven { cache: MatchCache::new(10_000), ..Driven::with(&[]) };
    for index in 0..300 {
        assert_eq!(dist.add(&format!("{index}/#"), live(0, index)), Ok(true));
        assert_eq!(shape(&dist.matched(&format!("{index}/x"))), format!("L0:[{index}]"));
        assert!(dist.cache.bytes() < 10_500);
    }
}

#[test]
fn each_topic_gets_its_own_partition_of_each_queue() {
    let layout = |partitions| (0..partitions).map(move |index| Share { partitions, key_level: 0, index });
    let shares = Vec::from_iter(layout(2).chain(layout(3)));
    let partitions = shares.iter().zip(0..).map(|(share, at)| ("#", inbox(0, at, *share.subscriptions().start())));
    let mut dist = Driven::with(&Vec::from_iter(partitions));
    for topic in (0..50).map(|n| format!("{n}")) {
        assert!(dist.matched(&topic).shares().eq(shares.iter().copied().filter(|share| share.has(&topic))), "{topic}");
    }
}
