//! The leader announcements that this shard has received, and which of them are valid.
//!
//! A node that was paused still announces its old leaderships, with their old routes. If its successor has just died,
//! that is the only announcement, and this node would drop the routes of everyone who has subscribed since. So an
//! announcement counts only if no newer term was seen.
//!
//! Terms start over if all replicas restart and keep nothing on disk. So the rule applies only to processes that were
//! known when the newer term was seen. A later process has learned that term from the others, or there are no others.

use crate::context::Context;
use crate::inbox::{InboxService, Leader};
use crate::ranges::inbox_id;
use bifro_core::ids::{NodeIdx, RangeIdx};
use bifro_core::nodes::Nodes;
use bifro_core::ports::{Completion, Lead};
use bifro_core::time::Instant;
use bifro_store::host::StorageCells;
use smallvec::SmallVec;
use std::sync::Arc;

#[derive(Clone, Debug)]
struct Announcements {
    /// At most one for each node.
    announced: SmallVec<Leader, 2>,
    newest_term: u64,
    /// The latest process that was known when `newest_term` was seen.
    known_then: NodeIdx,
}

impl Announcements {
    fn leader(&self) -> Option<Leader> {
        let counts = |leader: &&Leader| leader.term >= self.newest_term || leader.node > self.known_then;
        self.announced.iter().filter(counts).max().copied()
    }

    fn announced_by(&self, node: NodeIdx) -> Option<Leader> {
        self.announced.iter().find(|leader| leader.node == node).copied()
    }
}

/// The announced leaders of all inbox ranges.
pub(crate) struct LeaderTable {
    /// One entry for each range.
    entries: Vec<Announcements>,
    /// What the driver needs of each entry.
    leads: Vec<Lead>,
    /// Counts the changes of the entries.
    changes: u64,
    latest_process: NodeIdx,
    /// Announcements received so far.
    announcements: u32,
    unled: usize,
    cells: Option<Arc<StorageCells>>,
}

impl LeaderTable {
    pub(super) fn new(ranges: u16, cells: Option<Arc<StorageCells>>) -> Self {
        if let Some(cells) = &cells {
            (0..ranges).for_each(|range| cells.set_unled(inbox_id(RangeIdx(range)), true));
        }
        let entry = Announcements { announced: SmallVec::new(), newest_term: 0, known_then: NodeIdx::HERE };
        let entries = vec![entry; ranges.into()];
        let (leads, unled) = (vec![Lead::default(); ranges.into()], ranges.into());
        Self { entries, leads, changes: 0, latest_process: NodeIdx::HERE, announcements: 0, unled, cells }
    }

    #[inline]
    pub(crate) fn leads(&self) -> &[Lead] {
        &self.leads
    }

    /// Changes whenever a range gains or loses an announcement.
    #[inline]
    pub(crate) const fn changes(&self) -> u64 {
        self.changes
    }

    pub(super) fn leader(&self, range: RangeIdx) -> Option<Leader> {
        self.entries.get(range.index())?.leader()
    }

    /// The term that a node has announced for a range, and has not taken back.
    pub(super) fn term_of(&self, range: RangeIdx, node: NodeIdx) -> Option<u64> {
        Some(self.entries.get(range.index())?.announced_by(node)?.term)
    }

    /// The number of ranges without a leader.
    #[inline]
    pub(crate) const fn unled(&self) -> usize {
        self.unled
    }

    pub(crate) fn newest_term(&self, range: RangeIdx) -> u64 {
        self.entries[range.index()].newest_term
    }

    /// The leaderships that this node has announced, oldest first: the version, the range and the term of each.
    pub(super) fn led_here(&self) -> Vec<(u64, RangeIdx, u64)> {
        let one = |(range, entry): (RangeIdx, &Announcements)| {
            Some((self.leads[range.index()].announced_here?, range, entry.announced_by(NodeIdx::HERE)?.term))
        };
        let mut led: Vec<_> = self.iter().filter_map(one).collect();
        led.sort_unstable();
        led
    }

    pub(super) fn set_nodes(&mut self, nodes: &Nodes) {
        self.latest_process = nodes.others.iter().map(|node| node.idx).fold(self.latest_process, Ord::max);
    }

    /// Records an announcement. It replaces an earlier one of the same node.
    pub(super) fn add(
        &mut self,
        cx: &mut Context,
        now: Instant,
        inbox: &mut InboxService,
        range: RangeIdx,
        node: NodeIdx,
        term: u64,
    ) {
        self.announcements = self.announcements.wrapping_add(1);
        self.replace(cx, now, inbox, range, node, Some(Leader { term, node, announcement: self.announcements }));
    }

    pub(super) fn remove(
        &mut self,
        cx: &mut Context,
        now: Instant,
        inbox: &mut InboxService,
        range: RangeIdx,
        node: NodeIdx,
        term: u64,
    ) {
        let announced = self.entries.get(range.index()).and_then(|entry| entry.announced_by(node));
        if announced.is_some_and(|leader| leader.term == term) {
            self.replace(cx, now, inbox, range, node, None);
        }
    }

    /// Drops all announcements of a node.
    pub(super) fn remove_node(&mut self, cx: &mut Context, now: Instant, inbox: &mut InboxService, node: NodeIdx) {
        for range in (0..).map(RangeIdx).take(self.entries.len()) {
            self.replace(cx, now, inbox, range, node, None);
        }
    }

    /// Replaces a node's announcement for a range, and notifies the driver and the inbox service.
    fn replace(
        &mut self,
        cx: &mut Context,
        now: Instant,
        inbox: &mut InboxService,
        range: RangeIdx,
        node: NodeIdx,
        new: Option<Leader>,
    ) {
        let Some(entry) = self.entries.get_mut(range.index()) else { return };
        let (old, before) = (entry.announced_by(node), entry.leader());
        if old == new {
            return;
        }
        entry.announced.retain(|leader| leader.node != node);
        entry.announced.extend(new);
        if let Some(new) = new.filter(|new| new.term > entry.newest_term || node > entry.known_then) {
            entry.newest_term = new.term;
            entry.known_then = self.latest_process;
        }
        let after = entry.leader();
        self.changes += 1;
        let lead = &mut self.leads[range.index()];
        lead.node = after.map(|leader| leader.node);
        if node == NodeIdx::HERE {
            lead.announced_here = new.map(|_| self.changes);
        }
        if let Some(Leader { node, .. }) = before.filter(|_| after != before) {
            cx.out.complete(Completion::LeaderLost { node, range });
        }
        if before.is_some() != after.is_some() {
            self.set_unled(range, after.is_none());
        }
        if before != after {
            inbox.client().set_leader(cx, now, range, after);
        }
    }

    fn set_unled(&mut self, range: RangeIdx, is_unled: bool) {
        self.unled = if is_unled { self.unled + 1 } else { self.unled - 1 };
        if let Some(cells) = &self.cells {
            cells.set_unled(inbox_id(range), is_unled);
        }
    }

    fn iter(&self) -> impl Iterator<Item = (RangeIdx, &Announcements)> {
        (0..).map(RangeIdx).zip(&self.entries)
    }

    pub(super) fn unled_ranges(&self) -> impl Iterator<Item = RangeIdx> {
        self.iter().filter(|(_, entry)| entry.leader().is_none()).map(|(range, _)| range)
    }

    pub(super) fn validate(&self) {
        assert_eq!(self.unled, self.unled_ranges().count(), "ranges without a leader are counted");
    }
}
