//! Exact effects of section and cache; how they work together is tested over all shards in bifro-store.

mod spreading;

use super::*;
use crate::key::TenantKeyRef;
use crate::limits::{CACHE_FORGET_STEPS_MAX, CACHE_FREED_PER_ANSWER, CACHE_ROOM_BYTES_MIN};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec;
use alloc::vec::Vec;
use bifro_core::ids::{NodeIdx, RangeIdx, ReqId, ShardId, Slot, TenantIdx};
use bifro_core::ports::{Matches, PortError, Receiver};

const TENANT: TenantIdx = TenantIdx(0);
const ALONE: Spread = Spread { sections: 1, seed: 0 };

fn live(shard: u16, index: u32) -> Receiver {
    Receiver::Live { shard: ShardId(shard), slot: Slot { index, generation: 0 } }
}

fn inbox(shard: u16, index: u32, subscription: u32) -> Receiver {
    Receiver::Inbox { range: RangeIdx(shard), inbox: Slot { index, generation: 0 }, subscription }
}

fn line(effect: &DistEffect) -> String {
    match effect {
        DistEffect::Forget { shard, route, ack, .. } => format!("forget {} {} {ack:?}", shard.0, route.filter),
        DistEffect::Added { shard, token, result } => format!("added {} {token} {result:?}", shard.0),
        DistEffect::Matched { shard, answer, .. } => {
            format!("matched {} {} {}", shard.0, answer.topic, shape(&answer.matches))
        }
    }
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
}

impl Default for Driven {
    fn default() -> Self {
        Self { section: RouteSection::new(ALONE) }
    }
}

impl Driven {
    fn run(&mut self, call: impl FnOnce(&mut RouteSection, &mut Vec<DistEffect>)) -> Vec<String> {
        let mut effects = vec![];
        call(&mut self.section, &mut effects);
        self.section.validate();
        effects.iter().map(line).collect()
    }

    fn add(&mut self, token: u32, full: &str, receiver: Receiver) -> Vec<String> {
        let route = Arc::new(RouteFilter::parse(full));
        self.run(|section, effects| section.add(ShardId(0), token, TENANT, &route, receiver, 2, effects))
    }

    fn remove(&mut self, full: &str, receiver: Receiver) -> Vec<String> {
        let route = Arc::new(RouteFilter::parse(full));
        self.run(|section, effects| section.remove(TENANT, &route, receiver, effects))
    }

    fn matched(&mut self, shard: u16, topic: &str) -> Vec<String> {
        self.run(|section, effects| {
            section.match_topic(ShardId(shard), TENANT, Question::first(&topic.into()), effects);
        })
    }

    fn forgotten(&mut self, shard: u16, ack: u32, interested: bool) -> Vec<String> {
        self.run(|section, effects| section.forgotten(ShardId(shard), TENANT, ack, interested, effects))
    }
}

#[test]
fn a_route_nobody_has_asked_about_is_added_at_once() {
    let mut dist = Driven::default();
    assert_eq!(dist.add(5, "a/b", live(0, 1)), ["added 0 5 Ok(())"]);
    assert_eq!(dist.section.routes(), 1);
    assert_eq!(dist.matched(0, "a/b"), ["matched 0 a/b L0:[1]"]);
}

#[test]
fn a_route_is_added_when_every_interested_cache_has_forgotten() {
    let mut dist = Driven::default();
    dist.matched(2, "a/b");
    dist.matched(1, "x");
    assert_eq!(dist.add(5, "a/+", live(0, 1)), ["forget 1 a/+ Some(0)", "forget 2 a/+ Some(0)"]);
    assert_eq!(dist.matched(3, "a/b"), ["matched 3 a/b L0:[1]"], "matches have it before it is confirmed");
    assert_eq!(dist.forgotten(2, 0, true), [""; 0]);
    assert_eq!(dist.forgotten(1, 0, true), ["added 0 5 Ok(())"]);
    assert_eq!(dist.section.adding(), 0);
}

#[test]
fn a_cache_that_has_lost_interest_is_not_told_again_until_it_asks_again() {
    let mut dist = Driven::default();
    dist.matched(1, "a");
    dist.add(1, "a", live(0, 1));
    dist.forgotten(1, 0, false);
    assert_eq!(dist.add(2, "a", live(0, 2)), ["added 0 2 Ok(())"]);
    dist.matched(1, "a");
    assert_eq!(dist.add(3, "a", live(0, 3)), ["forget 1 a Some(0)"]);
}

#[test]
fn adding_what_is_there_adds_nothing_but_still_waits_for_the_caches() {
    let mut dist = Driven::default();
    dist.matched(1, "a");
    assert_eq!(dist.add(1, "a", live(0, 1)), ["forget 1 a Some(0)"]);
    assert_eq!(dist.add(2, "a", live(0, 1)), ["forget 1 a Some(1)"]);
    assert_eq!(dist.section.routes(), 1);
}

#[test]
fn removal_is_told_and_not_waited_for() {
    let mut dist = Driven::default();
    dist.add(1, "a/#", live(0, 1));
    dist.matched(1, "a");
    assert_eq!(dist.remove("a/#", live(0, 1)), ["forget 1 a/# None"]);
    assert_eq!(dist.remove("a/#", live(0, 1)), [""; 0], "once");
    assert_eq!(dist.matched(1, "a"), ["matched 1 a "]);
    assert_eq!(dist.section.routes(), 0);
}

#[test]
fn matches_are_grouped_by_shard_ascending_and_name_each_receiver_once() {
    let mut dist = Driven::default();
    for (token, (full, receiver)) in [
        ("a/b", live(2, 9)),
        ("a/+", live(0, 4)),
        ("a/b", inbox(1, 3, 1)),
        ("#", inbox(1, 3, 0)),
        ("#", inbox(0, 8, 0)),
        ("a/b", live(0, 2)),
        ("a/+", live(0, 2)),
        ("$share/g/a/b", live(1, 1)),
        ("x", live(1, 1)),
    ]
    .into_iter()
    .enumerate()
    {
        dist.add(token as u32, full, receiver);
    }
    assert_eq!(dist.matched(0, "a/b"), ["matched 0 a/b L0:[2, 4] L2:[9] I0:[(8, 0)] I1:[(3, 0), (3, 1)] Gg:1"]);
}

/// [MQTT-4.7.2-1] [MQTT5-4.7.2-1]
#[test]
fn filters_that_start_with_a_wildcard_do_not_match_dollar_topics() {
    let mut dist = Driven::default();
    dist.add(0, "#", live(0, 1));
    dist.add(1, "+/x", live(0, 2));
    assert_eq!(dist.matched(0, "$SYS/x"), ["matched 0 $SYS/x "]);
}

#[test]
fn a_group_is_known_by_filter_name_and_order_and_has_a_limit() {
    let mut dist = Driven::default();
    for (token, full) in ["$share/g/a", "$oshare/g/a", "$share/h/a", "$share/g/a/#"].into_iter().enumerate() {
        dist.add(token as u32, full, live(0, 1));
    }
    dist.add(4, "$share/g/a", inbox(1, 2, 0));
    assert_eq!(dist.add(5, "$share/g/a", live(0, 7)), ["added 0 5 Err(QuotaExceeded)"]);
    assert_eq!(dist.add(6, "$share/g/a", live(0, 1)), ["added 0 6 Ok(())"], "a member already");
    // By filter; within a filter by name, the plain group before the ordered one.
    assert_eq!(dist.matched(0, "a"), ["matched 0 a Gg:2 Gg:1 Gh:1 Gg:1"]);
    let members = dist.section.match_group(TENANT, &RouteFilter::parse("$share/g/a"));
    assert_eq!(members.unwrap().members, [live(0, 1), inbox(1, 2, 0)]);
    assert!(dist.section.match_group(TENANT, &RouteFilter::parse("$share/none/a")).is_none());
    dist.remove("$share/g/a", live(0, 1));
    assert_eq!(dist.add(7, "$share/g/a", live(0, 7)).len(), 1);
}

#[test]
fn a_full_group_takes_the_members_of_other_nodes() {
    let mut dist = Driven::default();
    (0..2).for_each(|index| _ = dist.add(index, "$share/g/a", live(0, index)));
    assert_eq!(dist.add(3, "$share/g/a", live(0, 3)), ["added 0 3 Err(QuotaExceeded)"]);
    let remote = Receiver::Remote { node: NodeIdx(1), shard: ShardId(0), nth: 0, importer: ShardId(0) };
    assert_eq!(dist.add(4, "$share/g/a", remote), ["added 0 4 Ok(())"]);
}

#[test]
fn caches_ask_again_when_a_member_comes_or_goes_and_only_then() {
    let (mut dist, full) = (Driven::default(), "$share/g/a");
    let (one, other) = (inbox(0, 1, 0), inbox(1, 2, 0));
    dist.add(1, full, other);
    dist.add(2, full, one);
    dist.matched(1, "a");
    let route = Arc::new(RouteFilter::parse(full));
    let mut mark = |member, is_away| {
        let effects = dist.run(|section, effects| section.mark(TENANT, &route, member, is_away, effects));
        (effects.len(), dist.section.match_group(TENANT, &route).unwrap().away.clone())
    };
    assert_eq!(mark(other, true), (1, vec![1]));
    assert_eq!(mark(other, true), (0, vec![1]));
    assert_eq!(mark(inbox(5, 5, 5), true), (0, vec![1]), "no member");
    assert_eq!(mark(one, true), (1, vec![0, 1]));
    assert_eq!(mark(one, false), (1, vec![1]));
    let away = |dist: &Driven| dist.section.match_group(TENANT, &route).unwrap().away.clone();
    dist.remove(full, one);
    assert_eq!(away(&dist), [0], "the places behind it have changed");
    dist.add(3, full, live(0, 1));
    assert_eq!(away(&dist), [1]);
    dist.remove(full, other);
    assert_eq!(away(&dist), [0; 0]);
}

#[test]
fn parsing_tells_shared_filters_from_plain_ones() {
    assert_eq!(RouteFilter::parse("a/+").group, None);
    let shared = RouteFilter::parse("$oshare/g/a/+");
    assert_eq!((&*shared.filter, shared.group.map(|group| group.ordered)), ("a/+", Some(true)));
    assert_eq!(&*RouteFilter::parse("$share/g").filter, "$share/g");
}

fn key(name: &str) -> TenantKeyRef<'_> {
    TenantKeyRef { tenant: TENANT, name }
}

fn ask(cache: &mut MatchCache, topic: &str, req: u64) -> usize {
    cache.ask(key(topic), ReqId(req), ALONE).len()
}

/// Answers the open lookup of a topic. Returns the requests that it serves.
fn finish(cache: &mut MatchCache, answer: Answer) -> Vec<ReqId> {
    let Progress::Done { waiting, .. } = cache.answered(TENANT, ShardId(0), answer) else { panic!("one is enough") };
    cache.validate();
    waiting.to_vec()
}

fn remember(cache: &mut MatchCache, topic: &str) {
    ask(cache, topic, 0);
    finish(cache, Answer::empty(topic.into()));
}

#[test]
fn requests_for_one_topic_are_asked_once_and_answered_together() {
    let mut cache = MatchCache::new(usize::MAX);
    assert_eq!(ask(&mut cache, "a", 1), 1);
    assert_eq!(ask(&mut cache, "a", 2), 0);
    cache.validate();
    assert!(cache.matches(key("a")).is_none());
    assert_eq!(finish(&mut cache, Answer::empty("a".into())), [ReqId(1), ReqId(2)]);
    assert!(cache.matches(key("a")).is_some());
    assert!(cache.matches(TenantKeyRef { tenant: TenantIdx(1), name: "a" }).is_none());
}

#[test]
fn forgetting_touches_the_topics_of_one_tenant_that_the_filter_matches() {
    let mut cache = MatchCache::new(usize::MAX);
    for topic in ["a/1", "a/2", "b"] {
        remember(&mut cache, topic);
    }
    assert!(!cache.forget(TenantIdx(7), "#"), "never asked");
    assert!(cache.forget(TENANT, "a/#"), "b is still there");
    cache.validate();
    assert_eq!(cache.len(), 1);
    assert!(!cache.forget(TENANT, "#"));
}

#[test]
fn a_cache_that_waits_for_an_answer_is_interested() {
    let mut cache = MatchCache::new(usize::MAX);
    ask(&mut cache, "a", 1);
    assert!(cache.forget(TENANT, "#"));
    remember(&mut cache, "a");
    assert!(!cache.forget(TENANT, "#"));
    assert!(cache.is_empty());
}

/// Uses each topic once, and returns the number of misses. The topics are long, so that few of them fill the cache.
fn publish_to(cache: &mut MatchCache, numbers: core::ops::Range<usize>) -> usize {
    let (padding, mut misses) = ("x".repeat(1_000), 0);
    for number in numbers {
        let topic = format!("{number}{padding}");
        if cache.matches(key(&topic)).is_none() {
            ask(cache, &topic, 0);
            let progress = cache.answered(TENANT, ShardId(0), Answer::empty(topic.as_str().into()));
            assert!(matches!(progress, Progress::Done { .. }));
            misses += 1;
        }
    }
    cache.validate();
    misses
}

#[test]
fn the_cache_grows_only_for_topics_that_are_used_again() {
    let mut cache = MatchCache::new(usize::MAX);
    assert_eq!(publish_to(&mut cache, 0..30_000), 30_000);
    assert!(cache.bytes() <= CACHE_ROOM_BYTES_MIN, "topics that are used once gain nothing from more room");
    assert!(cache.len() < 20_000);
    publish_to(&mut cache, 0..30_000);
    assert_eq!(publish_to(&mut cache, 0..30_000), 0, "the second round has shown that all are needed");
}

#[test]
fn beyond_its_bytes_the_least_recently_added_topics_go_first() {
    let mut cache = MatchCache::new(usize::MAX);
    remember(&mut cache, "a");
    remember(&mut cache, "b");
    cache.set_bytes_max(cache.bytes());
    for topic in ["a", "c"] {
        remember(&mut cache, topic);
    }
    assert!(cache.matches(key("b")).is_none());
    assert!(cache.matches(key("a")).is_some(), "added again after b");
    remember(&mut cache, &"x".repeat(60_000));
    assert_eq!(cache.len(), 1, "what was added last stays, whatever it takes");
    for round in 0..100 {
        remember(&mut cache, &format!("t{round}"));
        cache.forget(TENANT, "#");
        cache.validate();
    }
    assert_eq!((cache.len(), cache.bytes()), (0, 0));
}

#[test]
fn topics_with_the_same_receivers_share_them() {
    let mut dist = Driven::default();
    for n in 0..1_000 {
        dist.add(n, "fleet/#", inbox(1, n, 0));
    }
    dist.add(1_000, "$share/g/fleet/+", live(0, 1));
    let mut cache = MatchCache::new(usize::MAX);
    let mut taken = Vec::new();
    for topic in ["fleet/1", "fleet/2", "fleet/3", "fleet/3/x", "other"] {
        let mut effects = Vec::new();
        dist.section.match_topic(ShardId(0), TENANT, Question::first(&topic.into()), &mut effects);
        let Some(DistEffect::Matched { answer, .. }) = effects.pop() else { panic!("{topic} is answered") };
        ask(&mut cache, topic, 0);
        finish(&mut cache, *answer);
        taken.push(cache.bytes());
    }
    assert!(taken[0] > 8_000 && taken[2] - taken[0] < 1_000, "{taken:?}");
    assert!(taken[3] - taken[2] > 8_000, "without the group they are others: {taken:?}");
    cache.forget(TENANT, "fleet/#");
    cache.validate();
    assert!(cache.bytes() < 1_000);
}

/// A wide filter does not stall the shard: after the step limit, the whole area is invalidated.
#[test]
fn a_filter_with_more_to_look_at_than_a_call_may_has_all_forgotten_at_once() {
    let mut cache = MatchCache::new(usize::MAX);
    let topics: Vec<String> = (0..10 * CACHE_FORGET_STEPS_MAX).map(|n| format!("t/{n}")).collect();
    topics.iter().for_each(|topic| remember(&mut cache, topic));
    ask(&mut cache, "t/asked", 7);
    let before = cache.bytes();
    assert!(cache.forget(TENANT, "+/+/nothing"), "an answer is waited for");
    cache.validate();
    assert_eq!(cache.bytes(), before, "nothing was removed yet");
    assert!(cache.is_empty());
    assert!(topics.iter().all(|topic| cache.matches(key(topic)).is_none()));
    assert_eq!(finish(&mut cache, Answer::empty("t/asked".into())), [ReqId(7)]);
    for topic in topics.iter().take(topics.len() / (CACHE_FREED_PER_ANSWER - 1) + 1) {
        remember(&mut cache, topic);
        assert!(cache.matches(key(topic)).is_some(), "remembered anew");
    }
    assert!(cache.bytes() < before / 2, "what was forgotten has gone meanwhile");
    assert!(cache.forget(TENANT, "t/asked"));
}

#[test]
fn a_refusal_leaves_no_trace() {
    let mut dist = Driven::default();
    let route = Arc::new(RouteFilter::parse("$share/g/a"));
    let refused = dist.run(|p, effects| p.add(ShardId(0), 1, TENANT, &route, live(0, 1), 0, effects));
    assert_eq!(refused, [format!("added 0 1 {:?}", Err::<(), _>(PortError::QuotaExceeded))]);
    assert_eq!(dist.section.routes(), 0);
    assert_eq!(dist.matched(0, "a"), ["matched 0 a "]);
}
