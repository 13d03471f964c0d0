//! Random changes and questions to the two topic indexes, held against plain lists and `filter_matches`; and their cost
//! at scale. `BIFRO_TOPIC_SCALE` (default 20,000) is how many filters the cost is measured with.

mod fuzzing;

use bifro_core::ids::{PublisherKey, TenantIdx};
use bifro_core::message::{MessageView, QoS};
use bifro_core::rng::Prng;
use bifro_mqtt::topic::{
    FilterIndex, ParsedFilter, Root, Search, TopicError, TopicLimits, TopicTree, check_filter, check_name,
    filter_covers, filter_matches, filters_overlap,
};
use fuzzing::{below, from_env, fuzz};
use std::collections::BTreeMap;
use std::hint::black_box;
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

const LIMITS: TopicLimits = TopicLimits { bytes_max: 40, levels_max: 6, level_bytes_max: 8 };
/// Levels that are alike in bytes, or lie next to `/` and `$` in byte order.
const LEVELS: &[&str] = &["a", "b", "", "a!", "a0", "a.", "$", "$x", "%", "é", "文", "A", " "];
const ODD_LEVELS: &[&str] = &["#", "a+", "+#", "\u{0}"];

fn topic(rng: &mut Prng) -> String {
    // Few levels and few of them distinct, so that topics and filters meet.
    let kinds = 1 + below(rng, LEVELS.len());
    let levels: Vec<&str> = (0..=rng.below(5)).map(|_| LEVELS[below(rng, kinds)]).collect();
    let topic = levels.join("/");
    if topic.is_empty() { "a".into() } else { topic }
}

/// A filter, mostly well-formed; the indexes take the others too.
fn filter(rng: &mut Prng) -> String {
    let topic = topic(rng);
    let levels = topic.split('/').map(|level| match rng.below(30) {
        0..9 => "+",
        9 => ODD_LEVELS[below(rng, ODD_LEVELS.len())],
        _ => level,
    });
    let filter = levels.collect::<Vec<_>>().join("/");
    match rng.below(8) {
        0 => "#".into(),
        1 | 2 => filter + "/#",
        _ => filter,
    }
}

#[test]
fn the_filter_index_agrees_with_a_list() {
    fuzz(|rng| {
        let (mut index, mut list) = (FilterIndex::<String>::default(), Vec::new());
        let (root, grow) = (Root::new(rng.next_u64(), TenantIdx(0)), 2 + rng.below(3));
        for _ in 0..rng.below(200) {
            let is_there = rng.below(6) < grow;
            let is_any = is_there || list.is_empty() || rng.below(3) == 0;
            let filter = if is_any { filter(rng) } else { list.swap_remove(below(rng, list.len())) };
            index.update(root, &filter, |value| {
                value.clone_from(&filter);
                is_there
            });
            list.retain(|other| *other != filter);
            list.extend(is_there.then_some(filter));
            list.sort();
            let (topic, mut found) = (topic(rng), Vec::new());
            Search::new(root, &topic, index.shapes()).run(std::iter::repeat(&index), |_, filter| found.push(filter));
            found.sort();
            assert_eq!(found, Vec::from_iter(list.iter().filter(|filter| filter_matches(filter, &topic))), "{topic:?}");
        }
        list.iter().for_each(|filter| index.update(root, filter, |_| false));
        assert!(index.is_empty(), "nothing is left behind");
    });
}

/// Sets the value of a topic, and returns the previous one.
fn insert<V>(tree: &mut TopicTree<V>, topic: &str, value: V) -> Option<V> {
    let view = MessageView::new(topic, &[], QoS::AtMostOnce, PublisherKey(0));
    let previous = remove(tree, topic);
    tree.add(view.to_message(), value);
    previous
}

fn remove<V>(tree: &mut TopicTree<V>, topic: &str) -> Option<V> {
    tree.remove_entry(topic).map(|(_, value)| value)
}

fn value_of<'t, V>(tree: &'t TopicTree<V>, topic: &str) -> Option<&'t V> {
    tree.entry(topic).map(|(_, value)| value)
}

#[test]
fn the_topic_tree_agrees_with_a_map() {
    fuzz(|rng| {
        let (mut tree, mut map): (TopicTree<u64>, BTreeMap<String, u64>) = (TopicTree::default(), BTreeMap::new());
        for _ in 0..rng.below(200) {
            let topic = topic(rng);
            match rng.below(8) {
                0..5 => {
                    let value = rng.next_u64();
                    assert_eq!(insert(&mut tree, &topic, value), map.insert(topic, value));
                }
                5 => assert_eq!(remove(&mut tree, &topic), map.remove(&topic)),
                6 if rng.below(8) == 0 => {
                    let filter = filter(rng);
                    for (topic, value) in map.extract_if(.., |topic, _| filter_matches(&filter, topic)) {
                        assert_eq!(remove(&mut tree, &topic), Some(value), "{filter:?}");
                    }
                }
                _ => assert_eq!(value_of(&tree, &topic), map.get(&topic)),
            }
            let steps_max = if rng.below(2) == 0 { usize::MAX } else { 1 + below(rng, 6) };
            ask_tree(&tree, &map, &filter(rng), steps_max);
        }
        let entries = tree.entries_from("").map(|(message, value)| (message.topic(), value));
        assert!(entries.eq(map.iter().map(|(topic, value)| (topic.as_str(), value))));
    });
}

fn ask_tree(tree: &TopicTree<u64>, map: &BTreeMap<String, u64>, filter: &str, steps_max: usize) {
    assert_eq!(tree.len(), map.len());
    let (mut found, mut bookmark, mut pages) = (Vec::new(), Some(String::new()), 0);
    while let Some(from) = bookmark {
        bookmark = tree.scan(filter, &from, steps_max, |message, &value| {
            found.push((message.topic().to_owned(), value));
            ControlFlow::Continue(())
        });
        pages += 1;
    }
    let expected: Vec<(String, u64)> =
        map.iter().filter(|(topic, _)| filter_matches(filter, topic)).map(|(t, v)| (t.clone(), *v)).collect();
    assert_eq!(found, expected, "{filter:?}");
    assert!(pages <= map.len() / steps_max + 1, "no topic is looked at twice");
}

#[test]
fn checks_and_relations_hold_together() {
    fuzz(|rng| {
        for _ in 0..200 {
            let (a, b, topic) = (filter(rng), filter(rng), topic(rng));
            let shared = format!("$share/{}/{a}", LEVELS[below(rng, LEVELS.len())]);
            for full in [&a, &shared] {
                if let Ok(parsed) = ParsedFilter::parse(full, &LIMITS) {
                    assert_eq!(check_filter(parsed.filter, &LIMITS), Ok(()), "{full:?}");
                    assert_eq!(parsed.has_wildcard, parsed.filter.contains(['+', '#']), "{full:?}");
                }
            }
            match check_name(&a, &LIMITS) {
                Err(TopicError::WildcardInName) => assert!(a.contains(['+', '#']), "{a:?}"),
                verdict => assert_eq!(verdict, check_filter(&a, &LIMITS), "without wildcards both are one: {a:?}"),
            }
            let (on_a, on_b) = (filter_matches(&a, &topic), filter_matches(&b, &topic));
            assert!(!filter_covers(&a, &b) || !on_b || on_a, "{a:?} covers {b:?} but not {topic:?}");
            assert!(filters_overlap(&a, &b) || !(on_a && on_b), "{a:?} and {b:?} meet in {topic:?}");
            assert!(filter_covers(&a, &a) && filters_overlap(&a, &b) == filters_overlap(&b, &a));
        }
    });
}

// The tests below print times and memory, meaningful in release builds and for one test per process, and hold the costs
// that do not depend on the machine.

#[test]
fn cost_of_exact_routes() {
    measure_routes(published);
}

#[test]
fn cost_of_hash_routes() {
    measure_routes(|n| format!("plant{}/device{n:08}/#", n % 97));
}

/// Half exact, a quarter each with `+` and `#`.
#[test]
fn cost_of_mixed_routes() {
    measure_routes(|n| match n % 4 {
        0 => format!("plant{}/device{n:08}/+", n % 97),
        1 => format!("plant{}/device{n:08}/#", n % 97),
        _ => published(n),
    });
}

#[test]
fn cost_of_routes_with_wildcards_everywhere() {
    measure_routes(|n| match n % 4 {
        0 => format!("+/device{n:08}/state"),
        1 => format!("plant{}/+/x{n}", n % 97),
        2 => format!("+/+/y{n}/#"),
        _ => format!("plant{}/device{n:08}/+", n % 97),
    });
}

fn scale() -> usize {
    from_env("BIFRO_TOPIC_SCALE", 20_000).max(1)
}

/// Topics to ask for, at random.
fn asked() -> Vec<String> {
    let mut rng = Prng::new(7);
    (0..scale().min(200_000)).map(|_| published(below(&mut rng, scale()))).collect()
}

fn published(n: usize) -> String {
    format!("plant{}/device{n:08}/state", n % 97)
}

/// Resident memory of this process, in bytes.
fn resident_bytes() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    statm.split(' ').nth(1).and_then(|pages| pages.parse::<usize>().ok()).unwrap_or(0) * 4_096
}

fn measure(what: &str, asked: &[String], mut ask: impl FnMut(&str) -> usize) {
    let start = Instant::now();
    let answers: usize = asked.iter().map(|topic| ask(topic)).sum();
    let each = start.elapsed().as_nanos() / asked.len() as u128;
    eprintln!("{what}: {each} ns each, {answers} found for {}", asked.len());
}

fn measure_routes(route: impl Fn(usize) -> String) {
    let (scale, asked) = (scale(), asked());
    let before = resident_bytes();
    let (mut index, root) = (FilterIndex::<[u64; 2]>::default(), Root::new(1, TenantIdx(0)));
    let (mut total, mut slowest) = (Duration::ZERO, Duration::ZERO);
    for n in 0..scale {
        let filter = route(n);
        let begin = Instant::now();
        index.update(root, &filter, |_| true);
        let took = begin.elapsed();
        (total, slowest) = (total + took, slowest.max(took));
    }
    let memory = resident_bytes().saturating_sub(before) / scale;
    let each = total.as_nanos() / scale as u128;
    eprintln!("{}: insert {each} ns, slowest {slowest:?}; {memory} bytes each", route(1));
    measure("  match", &asked, |topic| {
        let mut found = 0;
        let steps = Search::new(root, topic, index.shapes())
            .run(std::iter::repeat(&index), |_, value| found += usize::from(black_box(value[1]) == 0));
        assert!(steps <= 24, "the routes of other devices are not looked at");
        found
    });
    let start = Instant::now();
    for n in 0..scale {
        index.update(root, &route(n), |_| false);
    }
    eprintln!("  remove {} ns", start.elapsed().as_nanos() / scale as u128);
    assert!(index.is_empty());
}

#[test]
fn cost_of_the_topic_tree() {
    let (scale, asked) = (scale(), asked());
    let before = resident_bytes();
    let mut tree = TopicTree::default();
    let start = Instant::now();
    for n in 0..scale {
        insert(&mut tree, &published((n * 7_919) % scale), [n as u64, 0]);
    }
    let each = start.elapsed().as_nanos() / scale as u128;
    eprintln!("topic tree: insert {each} ns; {} bytes each", resident_bytes().saturating_sub(before) / tree.len());
    let count = |filter: &str| {
        let mut found = 0;
        tree.scan(filter, "", usize::MAX, |_, value| {
            found += usize::from(black_box(value[1]) == 0);
            ControlFlow::Continue(())
        });
        found
    };
    measure("  get", &asked, |topic| usize::from(value_of(&tree, topic).is_some()));
    let some = &asked[..asked.len().min(1_000)];
    measure("  plant/device/#", some, |topic| count(&topic.replace("state", "#")));
    measure("  +/device/+", some, |topic| count(&format!("+/{}/+", topic.split('/').nth(1).unwrap_or(""))));
    measure("  #", &["#".into()], count);
    measure("  +/nothing", &["+/nothing".into()], count);
    measure("  +/+/nothing", &["+/+/nothing".into()], count);
    let start = Instant::now();
    drop(tree);
    eprintln!("  drop all, {} ns each", start.elapsed().as_nanos() / scale as u128);
}
