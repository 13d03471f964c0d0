//! Lookups that need several sections, answered one part at a time.

use super::super::spread::prefix_of;
use super::*;
use crate::limits::{FILTER_RECEIVERS_CROWDED, PREFIX_LEVELS_MAX, SUMMARIES_BYTES_MAX, SUMMARY_BYTES_MAX};

/// So many sections that the names of these tests never share one.
const WIDE: Spread = Spread { sections: u16::MAX, seed: 1 };

/// One cache, and the sections that it has needed so far.
struct Node {
    cache: MatchCache,
    sections: hashbrown::HashMap<ShardId, RouteSection>,
}

impl Node {
    fn new() -> Self {
        Self { cache: MatchCache::new(usize::MAX), sections: hashbrown::HashMap::new() }
    }

    fn section(&mut self, shard: ShardId) -> &mut RouteSection {
        self.sections.entry(shard).or_insert_with(|| RouteSection::new(WIDE))
    }

    fn add_on(&mut self, shard: ShardId, full: &str, receiver: Receiver) {
        let (route, mut effects) = (Arc::new(RouteFilter::parse(full)), vec![]);
        self.section(shard).add(ShardId(0), 0, TENANT, &route, receiver, 9, &mut effects);
        self.section(shard).validate();
        if matches!(effects[0], DistEffect::Forget { .. }) {
            self.cache.forget(TENANT, &route.filter);
        }
    }

    fn add(&mut self, full: &str, receiver: Receiver) {
        let owner = WIDE.owner_of(TENANT, &RouteFilter::parse(full).filter).expect("it begins with a name");
        self.add_on(owner, full, receiver);
    }

    fn ask(&mut self, topic: &str, req: u64) -> Questions {
        self.cache.ask(key(topic), ReqId(req), WIDE)
    }

    fn answer(&mut self, (shard, question): (ShardId, Question)) -> Progress {
        let mut effects = vec![];
        self.section(shard).match_topic(ShardId(0), TENANT, question, &mut effects);
        let Some(DistEffect::Matched { answer, .. }) = effects.pop() else { panic!("it is answered") };
        self.cache.answered(TENANT, shard, *answer)
    }

    /// Looks a topic up. Returns the number of questions, and the receivers.
    fn look_up(&mut self, topic: &str) -> (usize, String) {
        let (mut questions, mut asked) = (self.ask(topic, 0), 0);
        loop {
            asked += 1;
            match self.answer(questions.pop().expect("an open lookup has a question")) {
                Progress::Open(more) => questions.extend(more),
                Progress::Done { matches, .. } => return (asked, shape(&matches)),
            }
        }
    }
}

#[test]
fn a_filter_belongs_to_the_levels_before_its_first_wildcard() {
    for (filter, name) in [("a/b", "a/b"), ("a/b/#", "a/b"), ("a/+/c/#", "a"), ("/+", ""), ("a//#", "a/")] {
        assert_eq!(WIDE.owner_of(TENANT, filter), Some(WIDE.section_of(TENANT, name)), "{filter}");
    }
    assert!(["#", "+", "+/a"].iter().all(|filter| WIDE.owner_of(TENANT, filter).is_none()));
}

#[test]
fn a_deep_topic_needs_few_questions_and_finds_deep_filters() {
    let (mut node, deep) = (Node::new(), "x/".repeat(3 * PREFIX_LEVELS_MAX));
    assert_eq!(prefix_of(&format!("{deep}#")), Some(&deep[..2 * PREFIX_LEVELS_MAX - 1]));
    node.add(&format!("{deep}+"), live(0, 1));
    assert_eq!(node.look_up(&format!("{deep}1")), (PREFIX_LEVELS_MAX + 1, "L0:[1]".into()));
    assert_eq!(node.look_up(&format!("{deep}2")), (1, "L0:[1]".into()));
}

#[test]
fn merged_answers_are_sorted_and_name_each_receiver_once() {
    let mut node = Node::new();
    for (full, receiver) in [
        ("a/b/c", live(2, 9)),
        ("a/b/c", live(0, 2)),
        ("a/b/+", live(0, 4)),
        ("a/#", live(0, 2)),
        ("a/#", inbox(1, 3, 1)),
        ("a/b/#", inbox(1, 3, 0)),
        ("a/b/c/#", inbox(0, 8, 0)),
        ("$share/h/a/b/c", live(1, 1)),
        ("a/+/other", live(1, 1)),
    ] {
        node.add(full, receiver);
    }
    for name in ["a", "a/b", "a/b/c"] {
        node.add_on(WIDE.section_of(TENANT, name), "$share/g/#", live(1, 2));
    }
    assert_eq!(node.look_up("a/b/c"), (3, "L0:[2, 4] L2:[9] I0:[(8, 0)] I1:[(3, 0), (3, 1)] Gg:1 Gh:1".into()));
}

#[test]
fn a_lookup_does_not_find_a_new_route_that_the_next_one_would_miss() {
    let mut node = Node::new();
    node.add_on(WIDE.section_of(TENANT, "a"), "+/b", live(0, 1));
    assert_eq!(node.look_up("a/b"), (2, String::new()), "the section of the topic has not got it yet");
    node.add_on(WIDE.section_of(TENANT, "a/b"), "+/b", live(0, 1));
    assert_eq!(node.look_up("a/b").1, "L0:[1]");
}

#[test]
fn a_summary_replaces_the_question_until_its_prefix_changes() {
    let mut node = Node::new();
    node.add("a/+/status", live(0, 1));
    assert_eq!(node.look_up("a/1/cmd"), (3, String::new()));
    assert_eq!(node.look_up("a/2/status"), (2, "L0:[1]".into()));
    assert_eq!(node.look_up("a/1/status"), (1, "L0:[1]".into()));
    node.add("$share/g/a/+/status", live(0, 2));
    assert_eq!(node.look_up("a/1/status"), (2, "L0:[1] Gg:1".into()));
    assert_eq!(node.look_up("a/2/status"), (1, "L0:[1] Gg:1".into()));
}

#[test]
fn summaries_end_with_the_interest() {
    let mut node = Node::new();
    node.look_up("a/1");
    assert!(!node.cache.forget(TENANT, "a/1"));
    assert_eq!(node.look_up("a/2").0, 2);
}

#[test]
fn the_owner_of_a_prefix_that_is_too_large_is_asked_each_time() {
    let mut node = Node::new();
    node.add(&format!("a/+/{}", "x".repeat(SUMMARY_BYTES_MAX)), live(0, 1));
    node.add("a/+", live(0, 2));
    assert_eq!(node.look_up("a/1"), (2, "L0:[2]".into()));
    assert_eq!(node.look_up("a/2"), (2, "L0:[2]".into()));
}

#[test]
fn summaries_are_bounded_and_those_in_use_stay() {
    let (mut node, long) = (Node::new(), "x".repeat(SUMMARIES_BYTES_MAX / 64));
    node.look_up("a/first/cmd");
    for device in 0..100 {
        assert_eq!(node.look_up(&format!("a/{long}{device}/cmd")).0, 2, "not for a");
    }
    assert_eq!(node.look_up("a/first/status").0, 2, "for a/first again");
}

#[test]
fn an_outdated_lookup_is_not_cached_and_serves_no_later_request() {
    // With more open lookups than a call may visit, all of them are outdated.
    for others in [0, 2 * CACHE_FORGET_STEPS_MAX] {
        let mut node = Node::new();
        (0..others).for_each(|other| drop(node.ask(&format!("a/{other}"), 0)));
        let mut questions = node.ask("a/b", 1);
        assert!(matches!(node.answer(questions.remove(1)), Progress::Open(_)), "the owner of the prefix answers");
        node.ask("a/b", 2);
        node.add("a/+", live(0, 1));
        assert!(node.ask("a/b", 3).is_empty());
        node.cache.validate();
        let Progress::Done { waiting, late, .. } = node.answer(questions.remove(0)) else { panic!("both answered") };
        assert_eq!(waiting[..], [ReqId(1), ReqId(2)]);
        assert_eq!(late.expect("it is outdated").1[..], [ReqId(3)]);
        assert!(node.cache.matches(key("a/b")).is_none());
        assert_eq!(node.look_up("a/b").1, "L0:[1]");
    }
}

#[test]
fn another_filter_does_not_outdate_a_lookup() {
    let mut node = Node::new();
    let mut questions = node.ask("a/b", 1);
    node.answer(questions.remove(1));
    node.add("a/+/c", live(0, 1));
    node.answer(questions.remove(0));
    assert!(node.cache.matches(key("a/b")).is_some());
}

#[test]
fn a_crowded_filter_hands_sessions_over_and_names_their_overflow_shard() {
    let (mut node, owner, overflow) = (Node::new(), WIDE.section_of(TENANT, "a"), ShardId(7));
    let route = Arc::new(RouteFilter::parse("a/#"));
    let hand_over =
        |node: &mut Node, receiver| node.section(owner).hand_over(overflow, 0, TENANT, &route, receiver, &mut vec![]);
    for index in 0..FILTER_RECEIVERS_CROWDED as u32 {
        assert!(!hand_over(&mut node, inbox(1, index, 0)));
        node.add("a/#", inbox(1, index, 0));
    }
    assert!(!hand_over(&mut node, inbox(1, 0, 0)), "the owner has it");
    assert!(!hand_over(&mut node, live(7, 0)));
    assert!(hand_over(&mut node, inbox(7, 0, 0)));
    node.add_on(overflow, "a/#", inbox(7, 0, 0));
    for (topic, questions) in [("a", 2), ("a/1", 3), ("a/2", 3)] {
        let (asked, found) = node.look_up(topic);
        assert!(asked == questions && found.ends_with("I7:[(0, 0)]"), "{topic}: {asked} {found}");
    }
    node.section(owner).released(overflow, TENANT, &route);
    assert_eq!(node.look_up("a/3").0, 2);
}
