//! A shard's cache of topic matches. Every publish reads it.
//!
//! Clients choose the topics, so the cache is bounded in bytes, by a conservative estimate. The oldest topics are
//! evicted first. Topics that have the same receivers share one copy of them.
//!
//! The cost of a call does not grow with the size of the cache. If a filter covers more topics than one call may visit,
//! all of the tenant's topics in that partition (an *area*) are invalidated at once. The area is marked so that lookups
//! miss, and later calls free it incrementally.

use crate::key::{TenantKey, TenantKeyRef};
use crate::limits::{CACHE_FORGET_STEPS_MAX, CACHE_FREED_PER_ANSWER};
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::ids::{ReqId, ShardId, TenantIdx};
use bifro_core::ports::{GroupMatch, Matches};
use bifro_mqtt::topic::TopicTree;
use core::hash::{BuildHasher, Hash, Hasher};
use hashbrown::{DefaultHashBuilder, HashMap, HashTable};
use slab::Slab;
use smallvec::SmallVec;

/// Requests that one answer serves.
pub type WaitingRequests = SmallVec<[ReqId; 1]>;

/// The memory of a topic in the tables, excluding its name, which is stored twice.
const TOPIC_BYTES: usize = 176;

/// The memory of a receiver set, excluding its elements.
const RECEIVERS_BYTES: usize = 176;

/// The maximum memory of one element of a receiver set.
const PLACE_BYTES: usize = 16;

/// Marks the end of the eviction list.
const NONE: u32 = u32::MAX;

/// A topic with its receivers.
#[derive(Debug)]
struct Topic {
    key: TenantKey,
    hash: u64,
    matches: Rc<Matches>,
    matches_hash: u64,
    area: u32,
    /// The topic added before this one, and the one added after it.
    older: u32,
    newer: u32,
}

/// A receiver set shared by several topics.
#[derive(Debug)]
struct Receivers {
    hash: u64,
    matches: Rc<Matches>,
    topics: usize,
}

/// The cached and requested topics of one tenant in one partition.
#[derive(Debug, Default)]
struct Area {
    topics: TopicTree<u32>,
    asked: usize,
    /// The area is invalidated, so lookups miss.
    is_forgotten: bool,
}

/// The match cache of one shard.
///
/// Invariants: every topic is in its area's tree, in `by_name` and in the eviction list; `bytes` is the size of all
/// topics and receivers; each tenant and partition has at most one valid area.
#[derive(Debug)]
pub struct MatchCache {
    bytes_max: usize,
    bytes: usize,
    hasher: DefaultHashBuilder,
    topics: Slab<Topic>,
    /// The hash of each topic, and its index in `topics`.
    by_name: HashTable<(u64, u32)>,
    receivers: HashTable<Receivers>,
    oldest: u32,
    newest: u32,
    areas: Slab<Area>,
    current: HashMap<(TenantIdx, ShardId), u32>,
    /// Invalidated areas that are not freed yet.
    forgotten: VecDeque<u32>,
    asked: HashMap<TenantKey, WaitingRequests>,
}

impl MatchCache {
    /// An empty cache limited to `bytes_max`. The newest topic is kept regardless of its size.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            bytes: 0,
            hasher: DefaultHashBuilder::default(),
            topics: Slab::new(),
            by_name: HashTable::new(),
            receivers: HashTable::new(),
            oldest: NONE,
            newest: NONE,
            areas: Slab::new(),
            current: HashMap::new(),
            forgotten: VecDeque::new(),
            asked: HashMap::new(),
        }
    }

    /// Changes the size limit. It takes effect with the next answer.
    pub const fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// The estimated size in bytes.
    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of cached topics.
    pub fn len(&self) -> usize {
        self.current.values().map(|&area| self.areas[area as usize].topics.len()).sum()
    }

    /// Whether no topic is cached.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The receivers of a topic, if cached: one hash, one look-up, no allocation.
    pub fn matches(&self, topic: TenantKeyRef<'_>) -> Option<&Rc<Matches>> {
        let found = &self.topics[self.find(topic, self.hasher.hash_one(topic))? as usize];
        (!self.areas[found.area as usize].is_forgotten).then_some(&found.matches)
    }

    /// Records that `req` waits for the receivers of a topic. Returns the topic if the caller must query `partition`,
    /// or `None` if a query is already pending.
    pub fn ask(&mut self, topic: TenantKeyRef<'_>, partition: ShardId, req: ReqId) -> Option<Arc<str>> {
        if let Some(waiting) = self.asked.get_mut(&topic) {
            waiting.push(req);
            return None;
        }
        let key = topic.to_key();
        let name = key.name.clone();
        self.asked.insert(key, SmallVec::from_iter([req]));
        let area = self.area(topic.tenant, partition);
        self.areas[area as usize].asked += 1;
        Some(name)
    }

    /// Caches a partition's answer. Returns it with the requests that wait for it.
    pub fn answered(&mut self, key: TenantKey, partition: ShardId, matches: Matches) -> (Rc<Matches>, WaitingRequests) {
        let waiting = self.asked.remove(&key).unwrap_or_default();
        let hash = self.hasher.hash_one(&key);
        if let Some(known) = self.find(TenantKeyRef { tenant: key.tenant, name: &key.name }, hash) {
            self.remove(known);
        }
        let area = self.area(key.tenant, partition);
        let (matches, matches_hash) = self.share(matches);
        self.add(Topic { key, hash, matches: matches.clone(), matches_hash, area, older: NONE, newer: NONE });
        self.areas[area as usize].asked = self.areas[area as usize].asked.saturating_sub(1);
        self.free_invalidated(CACHE_FREED_PER_ANSWER);
        while self.bytes > self.bytes_max && self.oldest != self.newest {
            self.remove(self.oldest);
        }
        (matches, waiting)
    }

    /// Invalidates the topics of a partition that `filter` matches, and possibly others. Returns whether the cache
    /// still holds or awaits any of the tenant's topics in that partition.
    pub fn forget(&mut self, tenant: TenantIdx, partition: ShardId, filter: &str) -> bool {
        let Some(&id) = self.current.get(&(tenant, partition)) else { return false };
        let mut matching = Vec::new();
        let ahead = self.areas[id as usize].topics.scan(filter, "", CACHE_FORGET_STEPS_MAX, |_, &topic| {
            matching.push(topic);
            core::ops::ControlFlow::Continue(())
        });
        if ahead.is_some() {
            return self.forget_area(tenant, partition, id);
        }
        matching.into_iter().for_each(|topic| self.remove(topic));
        let area = &self.areas[id as usize];
        let interested = area.asked > 0 || !area.topics.is_empty();
        if !interested {
            self.areas.remove(id as usize);
            self.current.remove(&(tenant, partition));
        }
        interested
    }

    /// Invalidates all of a tenant's topics in a partition. Pending queries stay pending.
    fn forget_area(&mut self, tenant: TenantIdx, partition: ShardId, id: u32) -> bool {
        self.current.remove(&(tenant, partition));
        let area = &mut self.areas[id as usize];
        area.is_forgotten = true;
        let asked = core::mem::take(&mut area.asked);
        self.forgotten.push_back(id);
        if asked > 0 {
            let area = self.area(tenant, partition);
            self.areas[area as usize].asked = asked;
        }
        asked > 0
    }

    /// Frees up to `topics` invalidated topics.
    fn free_invalidated(&mut self, topics: usize) {
        for _ in 0..topics {
            let Some(&area) = self.forgotten.front() else { return };
            let first = self.areas[area as usize].topics.iter().next().map(|(_, &topic)| topic);
            if let Some(topic) = first {
                self.remove(topic);
            } else {
                self.areas.remove(area as usize);
                self.forgotten.pop_front();
            }
        }
    }

    fn area(&mut self, tenant: TenantIdx, partition: ShardId) -> u32 {
        *self.current.entry((tenant, partition)).or_insert_with(|| place(self.areas.insert(Area::default())))
    }

    #[inline(always)]
    fn find(&self, topic: TenantKeyRef<'_>, hash: u64) -> Option<u32> {
        let is_it = |&(of, id): &(u64, u32)| {
            let key = &self.topics[id as usize].key;
            of == hash && key.tenant == topic.tenant && *key.name == *topic.name
        };
        self.by_name.find(hash, is_it).map(|&(_, id)| id)
    }

    /// Adds an uncached topic as the newest.
    fn add(&mut self, topic: Topic) {
        self.bytes += topic_bytes(&topic.key);
        let id = place(self.topics.vacant_key());
        self.areas[topic.area as usize].topics.insert(&topic.key.name, id);
        self.by_name.insert_unique(topic.hash, (topic.hash, id), |&(hash, _)| hash);
        self.topics.insert(Topic { older: self.newest, ..topic });
        match self.topics.get_mut(self.newest as usize) {
            Some(before) => before.newer = id,
            None => self.oldest = id,
        }
        self.newest = id;
    }

    /// Removes a cached topic.
    fn remove(&mut self, id: u32) {
        let Topic { key, hash, matches, matches_hash, area, older, newer } = self.topics.remove(id as usize);
        self.bytes -= topic_bytes(&key);
        self.areas[area as usize].topics.remove(&key.name);
        if let Ok(entry) = self.by_name.find_entry(hash, |&(_, at)| at == id) {
            entry.remove();
        }
        match self.topics.get_mut(older as usize) {
            Some(before) => before.newer = newer,
            None => self.oldest = newer,
        }
        match self.topics.get_mut(newer as usize) {
            Some(behind) => behind.older = older,
            None => self.newest = older,
        }
        self.release(&matches, matches_hash);
    }

    /// Interns a receiver set. Returns the shared copy and its hash.
    fn share(&mut self, matches: Matches) -> (Rc<Matches>, u64) {
        let hash = self.hash_of(&matches);
        if let Some(known) =
            self.receivers.find_mut(hash, |known| known.hash == hash && are_same(&known.matches, &matches))
        {
            known.topics += 1;
            return (known.matches.clone(), hash);
        }
        self.bytes += receivers_bytes(&matches);
        let matches = Rc::new(matches);
        let receivers = Receivers { hash, matches: matches.clone(), topics: 1 };
        self.receivers.insert_unique(hash, receivers, |receivers| receivers.hash);
        (matches, hash)
    }

    /// Drops one topic's reference to a receiver set.
    fn release(&mut self, matches: &Rc<Matches>, hash: u64) {
        let Ok(mut entry) = self.receivers.find_entry(hash, |known| Rc::ptr_eq(&known.matches, matches)) else {
            return;
        };
        entry.get_mut().topics -= 1;
        if entry.get().topics == 0 {
            entry.remove();
            self.bytes -= receivers_bytes(matches);
        }
    }

    fn hash_of(&self, matches: &Matches) -> u64 {
        let Matches { live, inboxes, nodes, groups } = matches;
        let mut hasher = self.hasher.build_hasher();
        (live, inboxes, nodes).hash(&mut hasher);
        groups.iter().for_each(|group| Arc::as_ptr(group).hash(&mut hasher));
        hasher.finish()
    }

    /// Checks the invariants.
    ///
    /// # Panics
    /// If one does not hold.
    pub fn validate(&self) {
        assert!(self.bytes <= self.bytes_max || self.oldest == self.newest);
        let (mut id, mut older, mut in_order) = (self.oldest, NONE, 0);
        while let Some(topic) = self.topics.get(id as usize) {
            assert_eq!(topic.older, older);
            assert_eq!(self.areas[topic.area as usize].topics.get(&topic.key.name), Some(&id));
            assert_eq!(
                self.find(TenantKeyRef { tenant: topic.key.tenant, name: &topic.key.name }, topic.hash),
                Some(id)
            );
            (older, id, in_order) = (id, topic.newer, in_order + 1);
        }
        assert_eq!((older, in_order), (self.newest, self.topics.len()));
        assert_eq!(self.by_name.len(), self.topics.len());
        assert_eq!(self.areas.iter().map(|(_, area)| area.topics.len()).sum::<usize>(), self.topics.len());
        assert_eq!(self.receivers.iter().map(|known| known.topics).sum::<usize>(), self.topics.len());
        let names: usize = self.topics.iter().map(|(_, topic)| topic_bytes(&topic.key)).sum();
        assert_eq!(
            names + self.receivers.iter().map(|known| receivers_bytes(&known.matches)).sum::<usize>(),
            self.bytes
        );
        let is_current = |area: &u32| !self.areas[*area as usize].is_forgotten;
        assert!(self.current.values().all(is_current) && !self.forgotten.iter().any(is_current));
        assert_eq!(self.current.len() + self.forgotten.len(), self.areas.len());
        let asked = self.current.values().map(|&area| self.areas[area as usize].asked).sum::<usize>();
        assert_eq!(asked, self.asked.len());
    }
}

fn place(index: usize) -> u32 {
    u32::try_from(index).ok().filter(|&place| place != NONE).expect("fewer than 2^32 topics fit in memory")
}

fn topic_bytes(key: &TenantKey) -> usize {
    TOPIC_BYTES + 2 * key.name.len()
}

fn receivers_bytes(matches: &Matches) -> usize {
    let Matches { live, inboxes, nodes, groups } = matches;
    let places = live.iter().map(|(_, places)| 2 + places.len()).sum::<usize>()
        + inboxes.iter().map(|(_, places)| 2 + places.len()).sum::<usize>();
    RECEIVERS_BYTES + (places + nodes.len() + groups.len()) * PLACE_BYTES
}

/// Whether both have the same receivers. Groups are compared by identity, which changes with their members.
fn are_same(one: &Matches, other: &Matches) -> bool {
    let are_same_groups = |one: &[Arc<GroupMatch>], other: &[Arc<GroupMatch>]| {
        one.len() == other.len() && one.iter().zip(other).all(|(one, other)| Arc::ptr_eq(one, other))
    };
    let Matches { live, inboxes, nodes, groups } = one;
    (live, inboxes, nodes) == (&other.live, &other.inboxes, &other.nodes) && are_same_groups(groups, &other.groups)
}
