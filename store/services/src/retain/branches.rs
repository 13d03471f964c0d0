//! A shard's index of its retained topics: which ranges have topics below a *branch*.
//!
//! The branches of `dev/7/status` are its tenant, `dev` and `dev/7`. The index holds only their hashes, and a collision
//! only causes a needless search. The messages stay in their ranges, because stored cursors and comparisons between
//! nodes go range by range. Other shards read a [`Summary`] of the index.

use super::summary::{Summary, SummaryWriter};
use crate::context::Layout;
use bifro_core::ids::{RangeIdx, TenantIdx, keyed_hash};
use bifro_core::tenant::TenantCtx;
use bifro_range::retain::{RetainTable, TopicChange};
use std::collections::BTreeMap;
use std::sync::Arc;

/// A deeper branch counts as its ancestor with this many levels. This bounds the index entries of one topic.
const BRANCH_LEVELS: usize = 8;

/// The hash of a tenant and of the first levels of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Branch(pub(super) u32);

/// For each branch and range, the number of topics below the branch.
pub(super) type Counts = BTreeMap<(Branch, RangeIdx), u32>;

/// The tenant's branch, and one more for each level.
fn branches<'a>(seed: u64, tenant: TenantIdx, levels: impl Iterator<Item = &'a str>) -> impl Iterator<Item = Branch> {
    let mut levels = levels.take(BRANCH_LEVELS);
    let root = keyed_hash(seed, &[&tenant.0.to_le_bytes()]);
    std::iter::successors(Some(root), move |&parent| Some(keyed_hash(parent, &[levels.next()?.as_bytes()])))
        .map(|hash| Branch(hash as u32))
}

fn branches_above(seed: u64, tenant: TenantIdx, topic: &str) -> impl Iterator<Item = Branch> {
    branches(seed, tenant, topic.rsplit_once('/').into_iter().flat_map(|(parent, _)| parent.split('/')))
}

/// Where the matches of a filter can be. `a/b/#` has both parts, because it also matches `a/b`.
#[derive(Clone, Copy, Debug)]
pub struct Reach {
    /// The levels before the first wildcard; none without a wildcard.
    pub(super) below: Option<Branch>,
    /// The deepest branch and the range of the topic that the filter names in full.
    pub(super) named: Option<(Branch, RangeIdx)>,
}

impl Reach {
    pub(super) fn of(layout: &Layout, tenant: &TenantCtx, filter: &str) -> Self {
        // In a valid filter, a wildcard is a whole level.
        let (literal, rest) = filter.split_at(filter.find(['+', '#']).unwrap_or(filter.len()));
        let deepest = |topic| branches_above(layout.seed, tenant.idx, topic).last();
        let (below, named) = match rest {
            "" => (None, Some(literal)),
            "#" => (deepest(literal), literal.strip_suffix('/')),
            _ => (deepest(literal), None),
        };
        Self { below, named: named.and_then(|topic| Some((deepest(topic)?, layout.range_of(tenant, topic)))) }
    }
}

/// The index of one shard.
#[derive(Debug)]
pub(super) struct Branches {
    seed: u64,
    counts: Counts,
    summary: SummaryWriter,
}

impl Branches {
    pub(super) fn new(seed: u64, summary: Arc<Summary>) -> Self {
        Self { seed, counts: Counts::new(), summary: SummaryWriter::new(summary) }
    }

    /// Takes the topics that a range has gained and lost. Call it before any effect of the change is carried out.
    pub(super) fn follow(&mut self, range: RangeIdx, table: &mut RetainTable) {
        for TopicChange { tenant, message, is_added } in table.take_topic_changes() {
            for branch in branches_above(self.seed, tenant, message.topic()) {
                let count = self.counts.entry((branch, range)).or_default();
                *count = if is_added { *count + 1 } else { *count - 1 };
                if *count == 0 {
                    self.counts.remove(&(branch, range));
                    self.summary.remove(&self.counts, branch);
                } else if is_added && *count == 1 {
                    self.summary.add(&self.counts, branch, range);
                }
            }
        }
    }

    /// The ranges that can have a match, each with the number of topics that a search may have to visit there.
    pub(super) fn ranges(&self, Reach { below, named }: Reach) -> impl Iterator<Item = (RangeIdx, u32)> {
        let has = |branch, range| self.counts.contains_key(&(branch, range));
        let named = named.filter(|&(parent, range)| has(parent, range) && !below.is_some_and(|it| has(it, range)));
        let below = below.into_iter().flat_map(|it| self.counts.range((it, RangeIdx(0))..=(it, RangeIdx(u16::MAX))));
        below.map(|(&(_, range), &topics)| (range, topics)).chain(named.map(|(_, range)| (range, 1)))
    }

    pub(super) fn validate<'a>(&self, tables: impl Iterator<Item = (RangeIdx, &'a RetainTable)>) {
        let mut counts = Counts::new();
        for (range, table) in tables {
            for branch in table.topics().flat_map(|(tenant, topic)| branches_above(self.seed, tenant, topic)) {
                *counts.entry((branch, range)).or_default() += 1;
            }
        }
        assert_eq!(self.counts, counts, "the index follows every change");
        self.summary.validate(&counts);
    }
}
