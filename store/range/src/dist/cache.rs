//! A shard's cache of topic matches. Every publish reads it.
//!
//! Clients choose the topics, so the cache is bounded in bytes, by a conservative estimate. The oldest topics are
//! evicted first. Topics that have the same receivers share one copy of them. The cache grows to its bound only if
//! evicted topics are needed again ([`Room`]).
//!
//! The cost of a call does not grow with the size of the cache. If a filter covers more topics than one call may visit,
//! all of the tenant's topics (an *area*) are invalidated at once. The area is marked so that lookups miss, and later
//! calls free it incrementally.

use super::lookup::{Answer, Parts, Progress, Question, Questions, WaitingRequests, merge_matching};
use super::room::Room;
use super::spread::{Spread, prefix_of, prefixes};
use super::summaries::{Summaries, Summary};
use crate::key::{TenantKey, TenantKeyRef};
use crate::limits::{CACHE_FORGET_STEPS_MAX, CACHE_FREED_PER_ANSWER};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::rc::Rc;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::ids::{ReqId, ShardId, TenantIdx};
use bifro_core::ports::{GroupMatch, Matches};
use bifro_mqtt::topic::TopicTree;
use core::hash::{BuildHasher, Hash, Hasher};
use core::ops::ControlFlow;
use hashbrown::{DefaultHashBuilder, HashMap, HashTable};
use slab::Slab;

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

/// An open lookup.
#[derive(Debug)]
struct Lookup {
    waiting: WaitingRequests,
    /// None as long as one answer is all that it needs.
    parts: Option<Box<Parts>>,
}

/// The cached and requested topics of one tenant.
#[derive(Debug, Default)]
struct Area {
    topics: TopicTree<u32>,
    asked: usize,
    /// The topics of the lookups that have parts and are not outdated.
    merging: TopicTree<()>,
    /// No other area has had this number, so the summaries that carry it end with the area.
    epoch: u64,
    /// The area is invalidated, so lookups miss.
    is_forgotten: bool,
}

/// The match cache of one shard.
///
/// Invariants: every topic is in its area's tree, in `by_name` and in the eviction list; `bytes` is the size of all
/// topics and receivers; each tenant has at most one valid area.
#[derive(Debug)]
pub struct MatchCache {
    bytes_max: usize,
    room: Room,
    bytes: usize,
    hasher: DefaultHashBuilder,
    topics: Slab<Topic>,
    /// The hash of each topic, and its index in `topics`.
    by_name: HashTable<(u64, u32)>,
    receivers: HashTable<Receivers>,
    oldest: u32,
    newest: u32,
    areas: Slab<Area>,
    current: HashMap<TenantIdx, u32>,
    /// Invalidated areas that are not freed yet.
    forgotten: VecDeque<u32>,
    asked: HashMap<TenantKey, Lookup>,
    summaries: Summaries,
    last_epoch: u64,
}

impl MatchCache {
    /// An empty cache limited to `bytes_max`. The newest topic is kept regardless of its size.
    pub fn new(bytes_max: usize) -> Self {
        Self {
            bytes_max,
            room: Room::new(),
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
            summaries: Summaries::default(),
            last_epoch: 0,
        }
    }

    /// Changes the size limit. It takes effect with the next answer.
    pub const fn set_bytes_max(&mut self, bytes_max: usize) {
        self.bytes_max = bytes_max;
    }

    /// The estimated size of the cached topics in bytes. Summaries have a small limit of their own.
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

    /// Records that `req` waits for the receivers of a topic. There are no questions if a lookup is open already.
    pub fn ask(&mut self, topic: TenantKeyRef<'_>, req: ReqId, spread: Spread) -> Questions {
        let id = self.area(topic.tenant);
        let area = &mut self.areas[id];
        if let Some(lookup) = self.asked.get_mut(&topic) {
            match &mut lookup.parts {
                Some(parts) if area.merging.get(topic.name).is_none() => parts.late.push(req),
                _ => lookup.waiting.push(req),
            }
            return Questions::new();
        }
        area.asked += 1;
        let key = topic.to_key();
        let mut questions = Questions::new();
        questions.push((spread.section_of(topic.tenant, topic.name), Question::first(&key.name)));
        let has_parts = spread.sections > 1 && prefixes(topic.name).next().is_some();
        let parts = has_parts.then(|| self.ask_prefixes(&key, id, spread, &mut questions));
        self.asked.insert(key, Lookup { waiting: WaitingRequests::from_buf([req]), parts });
        questions
    }

    /// Covers each prefix of a topic, with its summary or else with a question to its owner.
    fn ask_prefixes(&mut self, key: &TenantKey, area: usize, spread: Spread, questions: &mut Questions) -> Box<Parts> {
        let (area, mut known) = (&mut self.areas[area], Matches::default());
        for prefix in prefixes(&key.name) {
            let summary = self.summaries.find(TenantKeyRef { tenant: key.tenant, name: prefix }, area.epoch);
            if let Some(Summary::Complete { filters, .. }) = summary {
                merge_matching(&mut known, filters, &key.name);
                continue;
            }
            let owner = spread.section_of(key.tenant, prefix);
            let at = questions.iter().position(|(asked, _)| *asked == owner).unwrap_or_else(|| {
                questions.push((owner, Question::further(&key.name)));
                questions.len() - 1
            });
            if summary.is_none() {
                questions[at].1.prefixes.push(prefix.len());
            }
        }
        area.merging.insert(&key.name, ());
        Box::new(Parts::new(questions.iter().map(|(asked, _)| *asked), known))
    }

    /// Takes a section's answer. The last answer of a lookup caches the topic, unless the lookup is outdated.
    ///
    /// # Panics
    /// If this cache has not asked for it.
    pub fn answered(&mut self, tenant: TenantIdx, section: ShardId, answer: Answer) -> Progress {
        let Answer { topic, mut matches, overflows, summaries } = answer;
        let (id, key) = (self.area(tenant), TenantKey { tenant, name: topic });
        let area = &mut self.areas[id];
        for (length, summary) in summaries {
            self.summaries.insert(TenantKey { tenant, name: key.name[..length].into() }, area.epoch, summary);
        }
        let Lookup { waiting, mut parts } = self.asked.remove(&key).expect("a lookup is open until its last answer");
        if parts.is_none() && !overflows.is_empty() {
            area.merging.insert(&key.name, ());
            parts = Some(Box::new(Parts::new([section].into_iter(), Matches::default())));
        }
        if let Some(open) = &mut parts {
            let questions = open.add(&key.name, &matches, &overflows);
            if !open.is_complete() {
                self.asked.insert(key, Lookup { waiting, parts });
                return Progress::Open(questions);
            }
        }
        area.asked -= 1;
        parts.as_deref_mut().map_or(&mut matches, |parts| &mut parts.merged).choose_partitions(&key.name);
        let (matches, late) = match parts {
            None => (self.remember(key, id, matches), None),
            Some(parts) if area.merging.remove(&key.name).is_some() => (self.remember(key, id, parts.merged), None),
            Some(parts) => (Rc::new(parts.merged), Some((key.name, parts.late))),
        };
        Progress::Done { matches, waiting, late }
    }

    fn remember(&mut self, key: TenantKey, area: usize, matches: Matches) -> Rc<Matches> {
        let hash = self.hasher.hash_one(&key);
        if let Some(known) = self.find(TenantKeyRef { tenant: key.tenant, name: &key.name }, hash) {
            self.remove(known);
        }
        self.room.note_missed(hash, topic_bytes(&key));
        let ((matches, matches_hash), area) = (self.share(matches), place(area));
        self.add(Topic { key, hash, matches: matches.clone(), matches_hash, area, older: NONE, newer: NONE });
        self.free_invalidated(CACHE_FREED_PER_ANSWER);
        while self.bytes > self.bytes_max.min(self.room.bytes()) && self.oldest != self.newest {
            self.room.note_evicted(self.topics[self.oldest as usize].hash);
            self.remove(self.oldest);
        }
        matches
    }

    /// Invalidates all that depends on `filter`, and possibly more. Returns whether the cache still holds or awaits any
    /// of the tenant's topics.
    pub fn forget(&mut self, tenant: TenantIdx, filter: &str) -> bool {
        let Some(&id) = self.current.get(&tenant) else { return false };
        if !self.summaries.is_empty()
            && let Some(prefix) = prefix_of(filter)
        {
            self.summaries.remove(TenantKeyRef { tenant, name: prefix });
        }
        let area = &mut self.areas[id as usize];
        outdate(&mut area.merging, filter);
        let mut matching = Vec::new();
        let ahead = area.topics.scan(filter, "", CACHE_FORGET_STEPS_MAX, |_, &topic| {
            matching.push(topic);
            ControlFlow::Continue(())
        });
        if ahead.is_some() {
            return self.forget_area(tenant, id);
        }
        matching.into_iter().for_each(|topic| self.remove(topic));
        let area = &self.areas[id as usize];
        let interested = area.asked > 0 || !area.topics.is_empty();
        if !interested {
            self.areas.remove(id as usize);
            self.current.remove(&tenant);
        }
        interested
    }

    /// Invalidates all of a tenant's topics. Open lookups stay open.
    fn forget_area(&mut self, tenant: TenantIdx, id: u32) -> bool {
        self.current.remove(&tenant);
        let area = &mut self.areas[id as usize];
        area.is_forgotten = true;
        let (asked, merging) = (core::mem::take(&mut area.asked), core::mem::take(&mut area.merging));
        self.forgotten.push_back(id);
        if asked > 0 {
            let id = self.area(tenant);
            (self.areas[id].asked, self.areas[id].merging) = (asked, merging);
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

    fn area(&mut self, tenant: TenantIdx) -> usize {
        *self.current.entry(tenant).or_insert_with(|| {
            self.last_epoch += 1;
            place(self.areas.insert(Area { epoch: self.last_epoch, ..Area::default() }))
        }) as usize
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
        for (&tenant, &area) in &self.current {
            let has_parts = |name| self.asked.get(&TenantKeyRef { tenant, name }).is_some_and(|it| it.parts.is_some());
            assert!(self.areas[area as usize].merging.iter().all(|(name, ())| has_parts(name)));
        }
    }
}

/// Outdates the lookups whose topics `filter` matches, or all if that takes too many steps.
fn outdate(merging: &mut TopicTree<()>, filter: &str) {
    if merging.is_empty() {
        return;
    }
    let mut matching: Vec<Box<str>> = Vec::new();
    let ahead = merging.scan(filter, "", CACHE_FORGET_STEPS_MAX, |topic, ()| {
        matching.push(topic.into());
        ControlFlow::Continue(())
    });
    if ahead.is_some() {
        return merging.clear();
    }
    for topic in matching {
        merging.remove(&topic);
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
