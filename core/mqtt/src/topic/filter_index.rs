//! A map from filters to values, queried by topic name: finds the subscribers of a publish.
//!
//! The filters form a tree of levels, but no node points to another. A node is found by the hash of the levels that
//! lead to it, its *path*. The first levels of a filter are its *prefix*. They need no nodes, because a search tries
//! each prefix that can match its topic:
//!
//! - If one of the first six levels is `+`, these levels are the prefix. A search tries the [`Shapes`] that are in use.
//! - Otherwise the prefix ends before the first wildcard. A search tries each beginning of its topic.
//!
//! So `a/b/c`, `a/b/#` and `a/+/c` are one item each. A filter that goes on beyond its prefix adds a *passage* at each
//! further level, which tells a search to go on.
//!
//! This has two uses. Filters can be divided among several indexes by their prefixes, and an index is cloned in
//! constant time, so other threads can search a snapshot of it.
//!
//! A search visits each node at most once, and only if its path matches the topic's beginning. So `+/+/…` filters of
//! all 2^k shapes cost 2^k steps only if all are stored. Nothing recurses over levels. Hashes only find candidates:
//! [`filter_matches`] decides.

use super::hash_trie::HashTrie;
use super::{HASH, PLUS, filter_matches};
use alloc::boxed::Box;
use alloc::sync::Arc;
use bifro_core::ids::{TenantIdx, keyed_hash};
use smallvec::SmallVec;

/// Stands for `+` among the hashes of levels.
const ANY_LEVEL: u64 = 0x2b2b_2b2b_2b2b_2b2b;

/// The levels of a filter that make its shape. It bounds the shapes that a search may have to try to 120.
const SHAPE_LEVELS: usize = 6;

/// A set of *shapes*. A shape says how many levels a prefix has, and which of them are `+`.
///
/// The number of a shape is `1 << levels`, plus `1 << n` if level `n` is `+`. The set has one bit for each number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Shapes(pub u128);

impl Shapes {
    /// The shape of a filter. The set is empty if its prefix has no `+`.
    pub fn of(filter: &str) -> Self {
        let levels = stem(filter).take(SHAPE_LEVELS).enumerate();
        let (end, wildcards) = levels
            .fold((1, 0), |(_, wildcards), (n, text)| (2 << n, wildcards | u32::from(text == PLUS.as_bytes()) << n));
        Self(u128::from(wildcards != 0) << (end | wildcards))
    }

    /// The numbers of the shapes, the shortest first.
    fn numbers(mut self) -> impl Iterator<Item = u32> {
        core::iter::from_fn(move || {
            let number = (self.0 != 0).then(|| self.0.trailing_zeros())?;
            self.0 &= self.0 - 1;
            Some(number)
        })
    }
}

/// The levels of a filter without a last `#`.
fn stem(filter: &str) -> impl Iterator<Item = &[u8]> {
    filter.strip_suffix("/#").or((filter != HASH).then_some(filter)).into_iter().flat_map(split)
}

/// The path that is one level longer.
const fn extend(path: u64, level: u64) -> u64 {
    (path ^ level).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(32)
}

/// The start of one tenant's paths. With one seed, no two tenants have the same.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Root(u64);

impl Root {
    /// `seed` is secret, so that clients cannot choose filters with equal paths.
    pub fn new(seed: u64, tenant: TenantIdx) -> Self {
        Self(keyed_hash(seed ^ u64::from(tenant.0), &[]))
    }

    fn level(self, text: &[u8]) -> u64 {
        keyed_hash(self.0, &[text])
    }

    /// The path of a filter's prefix.
    pub fn prefix_of(self, filter: &str) -> u64 {
        let (path, passages) = self.paths(filter);
        passages.first().copied().unwrap_or(path)
    }

    /// The path of a filter, and those of its passages.
    fn paths(self, filter: &str) -> (u64, SmallVec<u64, 8>) {
        let (mut path, mut passages, mut has_wildcard) = (self.0, SmallVec::new(), false);
        for (depth, text) in stem(filter).enumerate() {
            let is_wildcard = text == PLUS.as_bytes();
            has_wildcard |= is_wildcard;
            if has_wildcard && depth >= SHAPE_LEVELS {
                passages.push(path);
            }
            path = extend(path, if is_wildcard { ANY_LEVEL } else { self.level(text) });
        }
        (path, passages)
    }
}

fn split(text: &str) -> impl Iterator<Item = &[u8]> {
    text.as_bytes().split(|byte| *byte == b'/')
}

/// A topic that is prepared for a search.
#[derive(Debug)]
pub struct Search<'t> {
    root: Root,
    topic: &'t str,
    levels: SmallVec<u64, 8>,
    /// The path and the number of levels of each prefix to try. The beginnings of the topic come first.
    prefixes: SmallVec<(u64, usize), 12>,
}

impl<'t> Search<'t> {
    /// Hashes the levels of the topic. `shapes` must include those of all filters of the tenant.
    pub fn new(root: Root, topic: &'t str, shapes: Shapes) -> Self {
        let levels: SmallVec<u64, 8> = split(topic).map(|text| root.level(text)).collect();
        let longer = |&(path, depth): &(u64, usize)| Some((extend(path, *levels.get(depth)?), depth + 1));
        let shaped = shapes.numbers().map_while(|shape| {
            let first = levels.get(..shape.ilog2() as usize)?;
            let shaped =
                first.iter().enumerate().map(|(n, &level)| if shape >> n & 1 == 1 { ANY_LEVEL } else { level });
            Some((shaped.fold(root.0, extend), first.len()))
        });
        let prefixes = core::iter::successors(Some((root.0, 0)), longer).chain(shaped).collect();
        Self { root, topic, levels, prefixes }
    }

    /// The paths of the prefixes that can match the topic.
    #[inline]
    pub fn prefixes(&self) -> impl Iterator<Item = u64> {
        self.prefixes.iter().map(|(path, _)| *path)
    }

    /// Calls `found` for each filter that matches, and returns the steps that this took. `indexes` has one index for
    /// each of the [prefixes](Self::prefixes).
    pub fn run<'i, V: Clone + 'i>(
        &self,
        indexes: impl Iterator<Item = &'i FilterIndex<V>>,
        mut found: impl FnMut(&'i str, &'i V),
    ) -> usize {
        let (mut open, mut steps) = (SmallVec::<(u64, usize), 8>::new(), 0);
        for (nth, (&prefix, index)) in self.prefixes.iter().zip(indexes).enumerate() {
            let mut next = Some(prefix);
            while let Some((path, depth)) = next {
                steps += 1;
                for item in index.0.get(path) {
                    match (item, self.levels.get(depth)) {
                        (Item::Passage(_), Some(&level)) => {
                            open.push((extend(path, ANY_LEVEL), depth + 1));
                            // The next beginning of the topic is a prefix of its own.
                            if nth > self.levels.len() || depth > prefix.1 {
                                open.push((extend(path, level), depth + 1));
                            }
                        }
                        (Item::Filter(filter), rest) if rest.is_none() || filter.text.ends_with(HASH) => {
                            steps += depth;
                            if filter.is(self.root, self.topic) || filter.matches(self.root, self.topic) {
                                found(&filter.text, &filter.value);
                            }
                        }
                        _ => {}
                    }
                }
                next = open.pop();
            }
        }
        steps
    }
}

#[derive(Clone, Debug)]
struct Filter<V> {
    root: Root,
    text: Box<str>,
    value: V,
}

impl<V> Filter<V> {
    fn is(&self, root: Root, text: &str) -> bool {
        self.root == root && *self.text == *text
    }

    fn matches(&self, root: Root, topic: &str) -> bool {
        self.root == root && filter_matches(&self.text, topic)
    }
}

#[derive(Clone, Debug)]
enum Item<V> {
    Filter(Arc<Filter<V>>),
    /// This many filters go on beyond the path.
    Passage(u64),
}

/// The filters of any number of tenants, without share prefixes. Each has one value.
#[derive(Clone, Debug)]
pub struct FilterIndex<V>(HashTrie<Item<V>>, Shapes);

impl<V> Default for FilterIndex<V> {
    fn default() -> Self {
        Self(HashTrie::Empty, Shapes::default())
    }
}

impl<V: Clone + Default> FilterIndex<V> {
    /// Whether it holds no filter, and no memory.
    pub const fn is_empty(&self) -> bool {
        matches!(self.0, HashTrie::Empty)
    }

    /// The shapes of all filters that it has ever had.
    pub const fn shapes(&self) -> Shapes {
        self.1
    }

    /// Changes the value of a filter. A new filter has the default value. `change` returns whether the filter stays.
    pub fn update(&mut self, root: Root, text: &str, change: impl FnOnce(&mut V) -> bool) {
        let (path, passages) = root.paths(text);
        let mut added = 0;
        let is_it = |item: &Item<V>| matches!(item, Item::Filter(filter) if filter.is(root, text));
        self.0.update(path, is_it, |item| {
            let (mut filter, was_there) = match item {
                Some(Item::Filter(filter)) => (filter, true),
                _ => (Arc::new(Filter { root, text: text.into(), value: V::default() }), false),
            };
            let stays = change(&mut Arc::make_mut(&mut filter).value);
            added = i64::from(stays) - i64::from(was_there);
            stays.then_some(Item::Filter(filter))
        });
        if added != 0 {
            self.1.0 |= Shapes::of(text).0;
            passages.into_iter().for_each(|path| self.count_passage(path, added));
        }
    }

    fn count_passage(&mut self, path: u64, added: i64) {
        let is_it = |item: &Item<V>| matches!(item, Item::Passage(_));
        self.0.update(path, is_it, |item| {
            let before = if let Some(Item::Passage(filters)) = item { filters } else { 0 };
            before.checked_add_signed(added).filter(|filters| *filters > 0).map(Item::Passage)
        });
    }

    /// Visits all filters with their values.
    pub fn for_each<'a>(&'a self, mut visit: impl FnMut(&'a str, &'a V)) {
        self.0.for_each(&mut |item| {
            if let Item::Filter(filter) = item {
                visit(&filter.text, &filter.value);
            }
        });
    }
}
