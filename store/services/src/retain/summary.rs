//! What a shard tells the others about its retained topics, so that a search asks only shards that can have a match.
//!
//! A summary is a Bloom filter of the shard's [branches](super::branches). Its owner writes it, and all shards read it
//! without a lock. Reading "no match" must be as good as an empty answer from the owner:
//!
//! - **A topic that stays is never missed.** All bits of a branch are in one word, and each value that the word ever
//!   has includes them. A filter of another size is complete before it replaces the old one.
//! - **A confirmed message is found.** The owner sets the bits before it answers the publisher, or the node that has
//!   sent a copy. A client's SUBSCRIBE waits for these answers to its earlier publishes.
//! - **A concurrent message is found, or arrives live.** The owner sets the bits, and only then are the message's
//!   routes read. A subscriber's route is added, and only then are the bits read. Each side has a sequentially
//!   consistent fence between its two steps, so at least one side sees what the other has written.
//! - **A shard that may be behind other nodes is always asked,** and lets the search wait until it is
//!   [fresh](super::freshness). After a freeze, the owner may not have noticed that yet. But the reader notices the
//!   same expired leases, and then trusts no summary. A comparison that brings messages has a [step](super::steps),
//!   and the owner publishes its state before it confirms that step.

use super::branches::{Branch, Counts, Reach};
use crate::context::{Context, Layout};
use arc_swap::ArcSwap;
use bifro_core::ids::{RangeIdx, ShardId, TenantIdx, keyed_hash};
use bifro_core::roles::Roles;
use bifro_core::time::Instant;
use smallvec::SmallVec;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering, fence};

/// The size of the smallest filter. Small in tests, so that filters are resized.
const WORDS_MIN: usize = if cfg!(test) { 2 } else { 256 };
/// A filter grows at this many index entries for each word. Then about 1 of 500 searches asks the shard in vain.
const ENTRIES_PER_WORD: usize = 2;
/// A filter shrinks at this many words for each index entry.
const WORDS_PER_ENTRY: usize = 4;

/// Up to `count` bits of a word, chosen by `key`.
fn bits(key: u64, count: u32) -> u64 {
    let hash = keyed_hash(key, &[]);
    (0..count).fold(0, |word, n| word | 1 << (hash >> (6 * n) & 63))
}

/// The bits that say that some range has topics below a branch.
fn branch_bits(branch: Branch) -> u64 {
    bits(branch.0.into(), 6)
}

/// The bits that say that this range has topics below a branch.
fn range_bits(branch: Branch, range: RangeIdx) -> u64 {
    branch_bits(branch) | bits((u64::from(range.0) + 1) << 32 | u64::from(branch.0), 2)
}

/// A power of two of words. The high bits of a branch select its word, so a word's branches are adjacent in the index.
#[derive(Debug)]
struct Filter(Box<[AtomicU64]>);

impl Filter {
    fn of(counts: &Counts, words: usize) -> Self {
        let filter = Self((0..words).map(|_| AtomicU64::new(0)).collect());
        counts.keys().for_each(|&(branch, range)| filter.add(branch, range));
        filter
    }

    /// The number of low bits in which the branches of one word differ.
    fn shift(&self) -> u32 {
        u32::BITS - self.0.len().ilog2()
    }

    fn word(&self, branch: Branch) -> &AtomicU64 {
        &self.0[(branch.0 >> self.shift()) as usize]
    }

    fn add(&self, branch: Branch, range: RangeIdx) {
        let word = self.word(branch);
        // There is only one writer.
        word.store(word.load(Ordering::Relaxed) | range_bits(branch, range), Ordering::Relaxed);
    }

    fn has(&self, (branch, bits): (Branch, u64)) -> bool {
        self.word(branch).load(Ordering::Relaxed) & bits == bits
    }
}

/// The summary of one shard.
#[derive(Debug)]
#[repr(align(128))]
pub(super) struct Summary {
    filter: ArcSwap<Filter>,
    /// From when the filter may be trusted, in microseconds. Never, until the shard has loaded its ranges.
    fresh_at: AtomicU64,
}

impl Summary {
    #[inline]
    pub(super) fn set_fresh_at(&self, at: Instant) {
        if self.fresh_at.load(Ordering::Relaxed) != at.as_micros() {
            self.fresh_at.store(at.as_micros(), Ordering::Release);
        }
    }
}

/// The summaries of all shards of a node.
#[derive(Clone, Debug)]
pub(crate) struct Summaries(Arc<[Arc<Summary>]>);

impl Summaries {
    pub(crate) fn new(shards: u16) -> Self {
        let empty = |_| Summary {
            filter: ArcSwap::from_pointee(Filter::of(&Counts::new(), WORDS_MIN)),
            fresh_at: AtomicU64::new(Instant::NEVER.as_micros()),
        };
        Self((0..shards).map(empty).map(Arc::new).collect())
    }

    pub(super) fn of(&self, shard: ShardId) -> &Arc<Summary> {
        &self.0[shard.index()]
    }

    /// False only if a search for this filter would find nothing.
    pub(crate) fn may_match(&self, cx: &Context, now: Instant, tenant: TenantIdx, filter: &str) -> bool {
        let Some(tenant) = cx.tenants.get(tenant).filter(|_| cx.links.has_role(Roles::RETAIN)) else { return true };
        !self.shards_to_ask(&cx.layout, now, Reach::of(&cx.layout, tenant, filter)).is_empty()
    }

    /// The shards that a search has to ask.
    pub(super) fn shards_to_ask(&self, layout: &Layout, now: Instant, reach: Reach) -> SmallVec<ShardId, 8> {
        fence(Ordering::SeqCst);
        let is_fresh = |shard| self.of(shard).fresh_at.load(Ordering::Acquire) <= now.as_micros();
        let is_fresh_here = is_fresh(layout.shard);
        let may_have = |shard, bits| !is_fresh_here || !is_fresh(shard) || self.of(shard).filter.load().has(bits);
        let mut shards = SmallVec::new();
        if let Some(bits) = reach.below.map(|branch| (branch, branch_bits(branch))) {
            shards.extend((0..layout.shards.min(layout.ranges)).map(ShardId).filter(|&shard| may_have(shard, bits)));
        }
        if let Some((parent, range)) = reach.named
            && !shards.contains(&layout.home(range))
            && may_have(layout.home(range), (parent, range_bits(parent, range)))
        {
            shards.push(layout.home(range));
        }
        shards
    }
}

/// The owner's side of a summary. Each call takes the index as it is after the change.
#[derive(Debug)]
pub(super) struct SummaryWriter {
    summary: Arc<Summary>,
    filter: Arc<Filter>,
}

impl SummaryWriter {
    pub(super) fn new(summary: Arc<Summary>) -> Self {
        Self { filter: summary.filter.load_full(), summary }
    }

    pub(super) fn add(&mut self, counts: &Counts, branch: Branch, range: RangeIdx) {
        let words = self.filter.0.len();
        if counts.len() > words * ENTRIES_PER_WORD {
            self.resize(counts, words * 2);
        } else {
            self.filter.add(branch, range);
        }
        fence(Ordering::SeqCst);
    }

    pub(super) fn remove(&mut self, counts: &Counts, branch: Branch) {
        let words = self.filter.0.len();
        if words > WORDS_MIN.max(counts.len() * WORDS_PER_ENTRY) {
            return self.resize(counts, words / 2);
        }
        let low = (1 << self.filter.shift()) - 1;
        let rest = counts.range((Branch(branch.0 & !low), RangeIdx(0))..=(Branch(branch.0 | low), RangeIdx(u16::MAX)));
        let word = rest.fold(0, |word, (&(branch, range), _)| word | range_bits(branch, range));
        self.filter.word(branch).store(word, Ordering::Relaxed);
    }

    fn resize(&mut self, counts: &Counts, words: usize) {
        self.filter = Arc::new(Filter::of(counts, words));
        self.summary.filter.store(self.filter.clone());
    }

    pub(super) fn validate(&self, counts: &Counts) {
        let (published, read) = (self.summary.filter.load(), |word: &AtomicU64| word.load(Ordering::Relaxed));
        let expected = Filter::of(counts, published.0.len());
        assert!(published.0.iter().map(read).eq(expected.0.iter().map(read)), "the summary follows the index");
    }
}
