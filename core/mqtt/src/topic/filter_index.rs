//! A map from filters to values, queried by topic name: finds the subscribers of a publish.
//!
//! The filters form a tree of levels, but no node points to another. A node is found by the hash of the levels that
//! lead to it, its *path*. The levels before the first wildcard are a filter's *prefix*. They need no nodes, because a
//! search tries each prefix of its topic. So `a/b/c` and `a/b/#` are one item each, and `a/+/c` adds *passages* at `a`
//! and `a/+`, which tell a search to go on.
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

    /// The hashes of a filter's levels without a last `#`. `None` stands for `+`.
    fn levels(self, filter: &str) -> impl Iterator<Item = Option<u64>> {
        let stem = filter.strip_suffix("/#").or((filter != HASH).then_some(filter));
        stem.into_iter().flat_map(split).map(move |text| (text != PLUS.as_bytes()).then(|| self.level(text)))
    }

    /// The path of a filter's prefix.
    pub fn prefix_of(self, filter: &str) -> u64 {
        self.levels(filter).map_while(|level| level).fold(self.0, extend)
    }

    /// The path of a filter, and those of its passages.
    fn paths(self, filter: &str) -> (u64, SmallVec<[u64; 8]>) {
        let (mut path, mut passages) = (self.0, SmallVec::new());
        for level in self.levels(filter) {
            if level.is_none() || !passages.is_empty() {
                passages.push(path);
            }
            path = extend(path, level.unwrap_or(ANY_LEVEL));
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
    levels: SmallVec<[u64; 8]>,
}

impl<'t> Search<'t> {
    /// Hashes the levels of the topic.
    pub fn new(root: Root, topic: &'t str) -> Self {
        Self { root, topic, levels: split(topic).map(|text| root.level(text)).collect() }
    }

    /// The paths of the topic's prefixes, from the empty one to the whole topic.
    #[inline]
    pub fn prefixes(&self) -> impl Iterator<Item = u64> {
        let mut levels = self.levels.iter();
        core::iter::successors(Some(self.root.0), move |path| Some(extend(*path, *levels.next()?)))
    }

    /// Calls `found` for each filter that matches, and returns the steps that this took. `indexes` has one index for
    /// each of the [prefixes](Self::prefixes).
    pub fn run<'i, V: Clone + 'i>(
        &self,
        indexes: impl Iterator<Item = &'i FilterIndex<V>>,
        mut found: impl FnMut(&'i V),
    ) -> usize {
        let (mut open, mut steps) = (SmallVec::<[(u64, usize); 8]>::new(), 0);
        for (start, (prefix, index)) in self.prefixes().zip(indexes).enumerate() {
            let mut next = Some((prefix, start));
            while let Some((path, depth)) = next {
                steps += 1;
                for item in index.0.get(path) {
                    match (item, self.levels.get(depth)) {
                        (Item::Passage(_), Some(&level)) => {
                            open.push((extend(path, ANY_LEVEL), depth + 1));
                            if depth > start {
                                open.push((extend(path, level), depth + 1));
                            }
                        }
                        (Item::Filter(filter), rest) if rest.is_none() || filter.text.ends_with(HASH) => {
                            steps += depth;
                            if filter.is(self.root, self.topic) || filter.matches(self.root, self.topic) {
                                found(&filter.value);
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
pub struct FilterIndex<V>(HashTrie<Item<V>>);

impl<V> Default for FilterIndex<V> {
    fn default() -> Self {
        Self(HashTrie::Empty)
    }
}

impl<V: Clone + Default> FilterIndex<V> {
    /// Whether it holds no filter, and no memory.
    pub const fn is_empty(&self) -> bool {
        matches!(self.0, HashTrie::Empty)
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
