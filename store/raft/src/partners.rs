//! The *thrifty quorum*. A leader sends new entries at once only to as many followers as a majority needs: its
//! *partners*. The other followers are *spared*: they get the entries later, in batches, and so sync less often.
//! To Raft that is only a delay.
//!
//! All groups of a shard prefer the same nodes, so that their appends share datagrams and syncs. These are the nodes
//! that usually answer first. When a node is *late*, all withheld entries leave. Until it answers, it gets every entry
//! at once, but does not count as a partner.

use crate::types::Index;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::SPARED_FOR;
use core::time::Duration;

/// A node is late after twice its usual time, but not before this. Even a fast disk often needs that long.
const PATIENCE_MIN: Duration = Duration::from_millis(4);

/// An append that waits for its answer.
#[derive(Clone, Copy, Debug)]
struct Unanswered {
    range: RangeId,
    last: Index,
    sent_at: Instant,
}

/// What has become of an append.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    InFlight,
    Confirmed,
    /// Its group has stopped streaming to the node.
    Void,
}

/// A node that follows groups of this shard.
#[derive(Debug)]
struct Follower {
    node: NodeId,
    /// The moving average of its time to confirm an append. `None` until it has confirmed one.
    usual: Option<Duration>,
    /// Oldest first. It does not grow while the node is late.
    unanswered: VecDeque<Unanswered>,
    is_late: bool,
    /// The groups that withhold entries from it.
    withheld: Vec<RangeId>,
    withheld_bytes: usize,
}

impl Follower {
    fn late_at(&self) -> Option<Instant> {
        let oldest = self.unanswered.front().filter(|_| !self.is_late)?;
        let patience = self.usual.map_or(SPARED_FOR, |usual| (2 * usual).clamp(PATIENCE_MIN, SPARED_FOR));
        Some(oldest.sent_at + patience)
    }

    /// A node must be clearly faster to replace a partner. Otherwise equal nodes would swap all the time.
    fn outruns(&self, other: &Self) -> bool {
        self.usual.is_some_and(|usual| other.usual.is_none_or(|others| 3 * usual < 2 * others))
    }
}

/// The followers of one shard's groups, and what is withheld from them.
#[derive(Debug, Default)]
pub(crate) struct Partners {
    /// The preferred partners come first.
    followers: Vec<Follower>,
    /// When all withheld entries leave.
    release_at: Option<Instant>,
    /// The groups that must send what they withhold from these nodes.
    released: Vec<(RangeId, NodeId)>,
    due_at: Option<Instant>,
    is_stopping: bool,
}

impl Partners {
    /// The nodes that may be partners, the preferred ones first. Only these may be spared.
    pub(crate) fn candidates(&self) -> impl Iterator<Item = NodeId> {
        let is_known = |follower: &&Follower| follower.usual.is_some() && !follower.is_late && !self.is_stopping;
        self.followers.iter().filter(is_known).map(|follower| follower.node)
    }

    /// A group has sent new entries up to `last`.
    pub(crate) fn note_sent(&mut self, now: Instant, node: NodeId, range: RangeId, last: Index) {
        let follower = self.follower(node);
        if !follower.is_late {
            follower.unanswered.push_back(Unanswered { range, last, sent_at: now });
            if follower.unanswered.len() == 1 {
                self.update_due();
            }
        }
    }

    /// A group begins to withhold entries from a node.
    pub(crate) fn begin_withholding(&mut self, now: Instant, node: NodeId, range: RangeId) {
        if self.release_at.is_none() {
            // All shards use the same moments, and so share the sync. These lie between the heartbeats, because a
            // heartbeat that overtakes an append causes a probe.
            let half = SPARED_FOR / 2;
            self.release_at = Some((now + half).next_tick(SPARED_FOR) - half);
            self.update_due();
        }
        self.follower(node).withheld.push(range);
    }

    /// Counts withheld bytes. When a node has `bytes_max` in all groups together, they are released.
    pub(crate) fn count_withheld(&mut self, node: NodeId, bytes: usize, bytes_max: usize) {
        let follower = self.follower(node);
        follower.withheld_bytes += bytes;
        if follower.withheld_bytes >= bytes_max {
            self.release(|follower| follower.node == node);
        }
    }

    /// Forgets the appends that `node` no longer owes an answer for, and measures its time.
    pub(crate) fn note_answers(&mut self, now: Instant, node: NodeId, fate: impl Fn(RangeId, Index) -> Fate) {
        let Some(mut at) = self.followers.iter().position(|follower| follower.node == node) else { return };
        let (follower, mut took) = (&mut self.followers[at], None);
        while let Some(oldest) = follower.unanswered.front() {
            match fate(oldest.range, oldest.last) {
                Fate::InFlight => break,
                Fate::Confirmed => took = took.or(Some(now.since(oldest.sent_at).min(SPARED_FOR))),
                Fate::Void => {}
            }
            follower.unanswered.pop_front();
            follower.is_late = false;
        }
        if let Some(took) = took {
            follower.usual = Some(follower.usual.map_or(took, |usual| (3 * usual + took) / 4));
            while at > 0 && self.followers[at].outruns(&self.followers[at - 1]) {
                self.followers.swap(at, at - 1);
                at -= 1;
            }
            while self.followers.get(at + 1).is_some_and(|next| next.outruns(&self.followers[at])) {
                self.followers.swap(at, at + 1);
                at += 1;
            }
        }
        self.update_due();
    }

    /// When [`Self::handle_timeout`] is due.
    pub(crate) const fn next_timeout(&self) -> Option<Instant> {
        self.due_at
    }

    /// Releases all entries if it is time for that, or if a node has become late.
    pub(crate) fn handle_timeout(&mut self, now: Instant) {
        if self.due_at.is_none_or(|at| at > now) {
            return;
        }
        for follower in &mut self.followers {
            follower.is_late |= follower.late_at().is_some_and(|at| at <= now);
        }
        self.release_all();
    }

    /// Forgets a node that is dead. The groups must choose their partners again.
    pub(crate) fn remove(&mut self, node: NodeId) {
        self.release_all();
        self.followers.retain(|follower| follower.node != node);
        self.update_due();
    }

    /// From now on, nobody is spared.
    pub(crate) fn stop(&mut self) {
        self.is_stopping = true;
        self.release_all();
    }

    pub(crate) const fn has_released(&self) -> bool {
        !self.released.is_empty()
    }

    /// The next group that must send what it withholds from a node.
    pub(crate) fn pop_released(&mut self) -> Option<(RangeId, NodeId)> {
        self.released.pop()
    }

    fn release_all(&mut self) {
        self.release(|_| true);
        self.release_at = None;
        self.update_due();
    }

    fn release(&mut self, is_chosen: impl Fn(&Follower) -> bool) {
        for follower in self.followers.iter_mut().filter(|follower| is_chosen(follower)) {
            self.released.extend(follower.withheld.drain(..).map(|range| (range, follower.node)));
            follower.withheld_bytes = 0;
        }
    }

    fn follower(&mut self, node: NodeId) -> &mut Follower {
        if let Some(at) = self.followers.iter().position(|follower| follower.node == node) {
            return &mut self.followers[at];
        }
        let (unanswered, withheld) = Default::default();
        self.followers.push_mut(Follower { node, usual: None, unanswered, is_late: false, withheld, withheld_bytes: 0 })
    }

    fn update_due(&mut self) {
        let late_at = self.followers.iter().filter_map(Follower::late_at).min();
        self.due_at = earlier(self.release_at, late_at);
    }
}
