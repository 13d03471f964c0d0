//! A shard's cache of matches. A change of routes need not invalidate it: each entry says what it was made from.
//!
//! - A *set* has the receivers of some filters, and is valid for these versions of the filters. All topics that match
//!   the same filters share it. So a filter with a million receivers is read again only if it changes itself.
//! - A *topic* names its set, and is valid for one *stamp* of its tenant's routes. It only saves a search, which is
//!   cheap. So a few thousand topics are enough, and all go when there is no more room.

use super::routes::{FilterRoutes, Peers, matches_of};
use crate::limits::{CACHE_SMALL_SET_BYTES, CACHE_TOPICS_BYTES_MAX};
use alloc::rc::{Rc, Weak};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::ids::TenantIdx;
use bifro_core::ports::{GroupMatch, Matches, Receiver};
use bifro_core::queue::Share;
use core::hash::BuildHasher;
use core::ops::Range;
use hashbrown::hash_table::Entry;
use hashbrown::{DefaultHashBuilder, HashMap, HashTable};
use smallvec::SmallVec;

/// The memory of a topic in its table, without its name.
const TOPIC_BYTES: usize = 2 * size_of::<Topic>();
/// The memory of a set, without its elements.
const SET_BYTES: usize = 256;
/// The maximum memory of one element of a set.
const PLACE_BYTES: usize = size_of::<Receiver>();

/// One number for each filter, and then one for each partition that is chosen.
type Numbers = SmallVec<u64, 2>;

#[derive(Debug)]
struct Topic {
    tenant: TenantIdx,
    name: Range<usize>,
    stamp: u64,
    matches: Weak<Matches>,
}

#[derive(Debug)]
struct Set {
    versions: Numbers,
    matches: Rc<Matches>,
    /// One share for each layout among the queues.
    layouts: Vec<Share>,
    bytes: usize,
}

/// The groups that sets keep in memory, also after the group has changed. Many sets may share one, which counts once.
#[derive(Debug, Default)]
struct HeldGroups {
    sets: HashMap<*const GroupMatch, usize>,
    bytes: usize,
}

impl HeldGroups {
    fn hold(&mut self, matches: &Matches) {
        for group in &matches.groups {
            let sets = self.sets.entry(Arc::as_ptr(group)).or_default();
            self.bytes += if *sets == 0 { group.members.len() * PLACE_BYTES } else { 0 };
            *sets += 1;
        }
    }

    fn release(&mut self, matches: &Matches) {
        for group in &matches.groups {
            let sets = self.sets.get_mut(&Arc::as_ptr(group)).expect("a set holds its groups");
            *sets -= 1;
            if *sets == 0 {
                self.sets.remove(&Arc::as_ptr(group));
                self.bytes -= group.members.len() * PLACE_BYTES;
            }
        }
    }
}

/// The match cache of one shard.
#[derive(Debug, Default)]
pub struct MatchCache {
    bytes_max: usize,
    hasher: DefaultHashBuilder,
    topics: HashTable<Topic>,
    /// The names of all topics, one after the other.
    names: Vec<u8>,
    /// By the first versions of their filters, so that a new version replaces the old one.
    sets: HashMap<Numbers, Set>,
    sets_bytes: usize,
    groups: HeldGroups,
    peers: Peers,
}

impl MatchCache {
    /// An empty cache, which is emptied again when it has more than `bytes_max` and needs more.
    pub fn new(bytes_max: usize) -> Self {
        Self { bytes_max, ..Self::default() }
    }

    /// Empties the cache if the peers have changed.
    pub fn set_peers(&mut self, peers: Peers) {
        if self.peers != peers {
            self.peers = peers;
            self.keep_only(|_| false);
        }
    }

    /// The estimated size in bytes.
    pub fn bytes(&self) -> usize {
        self.topics_bytes() + self.sets_bytes + self.groups.bytes
    }

    fn topics_bytes(&self) -> usize {
        self.topics.len() * TOPIC_BYTES + self.names.len()
    }

    /// The receivers of a topic, if they were remembered with this stamp: one hash, one look-up, no allocation.
    #[inline]
    pub fn get(&self, tenant: TenantIdx, topic: &str, stamp: u64) -> Option<Rc<Matches>> {
        let key = (tenant, topic.as_bytes());
        let found =
            self.topics.find(self.hasher.hash_one(key), |it| (it.tenant, &self.names[it.name.clone()]) == key)?;
        if found.stamp == stamp { found.matches.upgrade() } else { None }
    }

    /// Remembers the result of [`Self::receivers`].
    pub fn remember(&mut self, tenant: TenantIdx, topic: &str, stamp: u64, matches: &Rc<Matches>) {
        if self.topics_bytes() > CACHE_TOPICS_BYTES_MAX.min(self.bytes_max / 2) {
            self.keep_only(|set| set.bytes > CACHE_SMALL_SET_BYTES);
        }
        let Self { hasher, topics, names, .. } = self;
        let (key, matches) = ((tenant, topic.as_bytes()), Rc::downgrade(matches));
        let key_of = |it: &Topic| (it.tenant, &names[it.name.clone()]);
        match topics.entry(hasher.hash_one(key), |it| key_of(it) == key, |it| hasher.hash_one(key_of(it))) {
            Entry::Occupied(mut known) => (known.get_mut().stamp, known.get_mut().matches) = (stamp, matches),
            Entry::Vacant(vacancy) => {
                vacancy.insert(Topic { tenant, name: names.len()..names.len() + topic.len(), stamp, matches });
                names.extend_from_slice(topic.as_bytes());
            }
        }
    }

    /// The receivers of a topic that matches these filters.
    pub fn receivers(&mut self, topic: &str, filters: &[(&str, &FilterRoutes)]) -> Rc<Matches> {
        let mut key: Numbers = filters.iter().map(|(_, routes)| routes.first_version).collect();
        let versions: Numbers = filters.iter().map(|(_, routes)| routes.version).collect();
        let set = match self.sets.get(&key) {
            Some(set) if set.versions == versions => set,
            _ => self.insert(&key, &versions, matches_of(filters, &self.peers)),
        };
        if set.layouts.is_empty() {
            return set.matches.clone();
        }
        // Versions are higher than these numbers, so the key is not that of other filters.
        key.extend(set.layouts.iter().map(|layout| u64::from(layout.index_of(topic))));
        let all = set.matches.clone();
        match self.sets.get(&key) {
            Some(set) if set.versions == versions => set.matches.clone(),
            _ => self.insert(&key, &versions, all.with_partitions_of(topic)).matches.clone(),
        }
    }

    fn insert(&mut self, key: &Numbers, versions: &Numbers, matches: Matches) -> &Set {
        if let Some(old) = self.sets.remove(key) {
            self.sets_bytes -= old.bytes;
            self.groups.release(&old.matches);
        }
        if self.bytes() > self.bytes_max {
            self.keep_only(|_| false);
        }
        let mut layouts = Vec::from_iter(matches.shares().map(|share| Share { index: 0, ..share }));
        layouts.sort_unstable();
        layouts.dedup();
        let bytes = SET_BYTES + (key.len() + places(&matches)) * PLACE_BYTES;
        self.sets_bytes += bytes;
        self.groups.hold(&matches);
        let set = Set { versions: versions.clone(), matches: Rc::new(matches), layouts, bytes };
        self.sets.entry(key.clone()).or_insert(set)
    }

    /// Drops all topics, and the other sets.
    fn keep_only(&mut self, is_kept: impl Fn(&Set) -> bool) {
        self.topics.clear();
        self.names.clear();
        for (_, set) in self.sets.extract_if(|_, set| !is_kept(set)) {
            self.sets_bytes -= set.bytes;
            self.groups.release(&set.matches);
        }
    }
}

/// The elements of a set, without the members of its groups.
fn places(Matches { live, inboxes, nodes, groups, missed }: &Matches) -> usize {
    let lists = live.iter().map(|(_, places)| places.len()).chain(inboxes.iter().map(|(_, places)| places.len()));
    lists.map(|places| 2 + places).sum::<usize>() + 2 * groups.len() + nodes.len() + missed.len()
}
