//! The filter index against the definition, its memory after removal, its cost on hostile input.

use super::super::*;
use super::{LEVELS, any_filter, any_topic, filters, on_a_small_stack, topics};
use crate::topic::Shapes;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use bifro_core::ids::TenantIdx;
use proptest::prelude::*;

fn root(tenant: u32) -> Root {
    Root::new(7, TenantIdx(tenant))
}

/// Filters that are their own values, divided among three indexes by their prefixes.
#[derive(Clone, Default)]
struct Divided([FilterIndex<String>; 3]);

impl Divided {
    fn of(filters: &[String]) -> Self {
        let mut index = Self::default();
        filters.iter().for_each(|filter| index.set(0, filter, true));
        index
    }

    fn set(&mut self, tenant: u32, filter: &str, is_there: bool) {
        self.0[(root(tenant).prefix_of(filter) % 3) as usize].update(root(tenant), filter, |value| {
            *value = filter.into();
            is_there
        });
    }

    /// The filters, sorted, and the steps.
    fn search(&self, tenant: u32, topic: &str) -> (Vec<&str>, usize) {
        let shapes = Shapes(self.0.iter().fold(0, |all, index| all | index.shapes().0));
        let (search, mut found) = (Search::new(root(tenant), topic, shapes), Vec::new());
        let indexes = search.prefixes().map(|prefix| &self.0[(prefix % 3) as usize]);
        let steps = search.run(indexes, |_, filter| found.push(filter.as_str()));
        found.sort_unstable();
        (found, steps)
    }

    fn assert_empty_without(mut self, filters: &[String]) {
        filters.iter().for_each(|filter| self.set(0, filter, false));
        assert!(self.0.iter().all(FilterIndex::is_empty), "removal leaves nothing behind");
    }
}

fn matching<'a>(filters: impl IntoIterator<Item = &'a String>, topic: &str) -> Vec<&'a str> {
    let found = filters.into_iter().map(String::as_str).filter(|filter| filter_matches(filter, topic));
    Vec::from_iter(BTreeSet::from_iter(found))
}

#[test]
fn a_tenant_finds_and_removes_only_its_own_filters() {
    let mut index = Divided::of(&["#", "a/+", "a/b"].map(String::from));
    index.set(1, "a/#", true);
    index.set(1, "a/+", false);
    assert_eq!(index.search(0, "a/b").0, ["#", "a/+", "a/b"]);
    assert_eq!(index.search(1, "a/b").0, ["a/#"]);
}

/// Every filter of up to three levels against every topic of up to four: hidden dollar topics [MQTT-4.7.2-1]
/// [MQTT5-4.7.2-1], parents under `#` [MQTT-4.7.1-2] [MQTT5-4.7.1-1], empty levels [MQTT-4.7.1-3] [MQTT5-4.7.1-2] and
/// nothing normalised [MQTT-4.7.3-4] [MQTT5-4.7.3-4].
#[test]
fn all_small_filters_match_all_small_topics_as_defined() {
    let filters = filters(LEVELS, 3);
    let index = Divided::of(&filters);
    for topic in topics(LEVELS, 4) {
        assert_eq!(index.search(0, &topic).0, matching(&filters, &topic), "{topic}");
    }
    index.assert_empty_without(&filters);
}

proptest! {
    #[test]
    fn each_clone_keeps_the_filters_of_its_moment(
        changes in prop::collection::vec((any_filter(), any::<bool>()), 0..120),
        topics in prop::collection::vec(any_topic(), 4),
    ) {
        let (mut index, mut set, mut clones) = (Divided::default(), BTreeSet::new(), Vec::new());
        for (filter, is_there) in changes {
            index.set(0, &filter, is_there);
            _ = if is_there { set.insert(filter) } else { set.remove(&filter) };
            clones.push((index.clone(), set.clone()));
        }
        index.assert_empty_without(&Vec::from_iter(set));
        for (index, set) in clones {
            for topic in &topics {
                prop_assert_eq!(index.search(0, topic).0, matching(&set, topic));
            }
        }
    }
}

#[test]
fn no_search_visits_a_node_twice_whatever_the_filters_and_topic() {
    let shape = |bits: u32| Vec::from_iter((0..10).map(|at| if bits >> at & 1 == 1 { "+" } else { "a" })).join("/");
    let index = Divided::of(&Vec::from_iter((0..1 << 10).map(shape)));
    // Filters of this length need no nodes for their first five levels, but a search tries the beginnings of its topic.
    let nodes = (1 << 11) - (1 << 6) + 6;
    let (found, steps) = index.search(0, &["a"; 10].join("/"));
    assert_eq!((found.len(), steps), (1 << 10, nodes + (10 << 10)), "and each filter is compared once");
    assert_eq!(index.search(0, &["a"; 1_010].join("/")), (Vec::new(), nodes + 1_000));
}

#[test]
fn plus_filters_of_every_length_cost_a_few_steps_per_level() {
    let index = Divided::of(&Vec::from_iter((1..=1_024).map(|levels| ["+"].repeat(levels).join("/"))));
    assert_eq!(index.search(0, &["a"; 1_024].join("/")).1, 4 * 1_024 - 5);
    assert_eq!(index.search(0, "x").1, 4);
}

/// 65,536 levels go in, match, come out and are dropped without a stack frame each.
#[test]
fn the_deepest_filters_take_no_stack() {
    on_a_small_stack(|| {
        let (slashes, pluses) = ("/".repeat(65_535), ["+"].repeat(32_768).join("/"));
        let filters = [slashes.clone(), pluses.clone(), slashes + "#", pluses + "/#"];
        let index = Divided::of(&filters);
        assert_eq!(index.search(0, &filters[0]).0.len(), 3);
        index.clone().assert_empty_without(&filters);
    });
}

#[test]
fn a_search_does_not_look_at_the_filters_of_other_devices() {
    for shape in ["f/N/x", "f/N/+", "f/N/#", "+/N/x", "+/N/#"] {
        let filters = Vec::from_iter((0..65_536).map(|n| shape.replace('N', &std::format!("{n}"))));
        let index = Divided::of(&filters);
        assert_eq!(index.search(0, "f/401/x"), Divided::of(&filters[401..=401]).search(0, "f/401/x"));
        assert_eq!(index.search(0, "f/401/x").0, [&filters[401]]);
        index.assert_empty_without(&filters);
    }
}

#[test]
fn filters_that_differ_only_behind_a_wildcard_have_different_prefixes() {
    for pattern in ["cmd/+/ID", "+/+/ID/#", "dev/+/cmd/ID", "a/+/b/+/c/ID/x/+"] {
        let prefixes = (0..100).map(|id| root(0).prefix_of(&pattern.replace("ID", &alloc::format!("{id}"))));
        assert_eq!(BTreeSet::from_iter(prefixes).len(), 100, "{pattern}");
    }
}

#[test]
fn filters_around_the_length_of_a_shape_are_all_found_once() {
    let mut filters = Vec::new();
    for (levels, wildcards) in (5..=8).flat_map(|levels| (0..1_u32 << levels).map(move |bits| (levels, bits))) {
        let filter = Vec::from_iter((0..levels).map(|n| if wildcards >> n & 1 == 1 { "+" } else { "a" })).join("/");
        filters.extend([filter.clone() + "/#", filter]);
    }
    let index = Divided::of(&filters);
    for topic in ["a/a/a/a/a", "a/b/a/a/a/a", "a/a/a/a/a/a/b", "b/a/a/a/a/a/a/a", "a/a/a/a/a/a/a/b/a"] {
        assert_eq!(index.search(0, topic).0, matching(&filters, topic), "{topic}");
    }
    index.assert_empty_without(&filters);
}
