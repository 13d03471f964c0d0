//! The membership history. A change takes effect when its entry is appended, and is undone if that is truncated.

use crate::membership::Membership;
use crate::types::{Index, SnapshotMeta};
use alloc::collections::VecDeque;
use bifro_core::ids::NodeId;

/// The committed members and every later set that the log contains. A leader appends a change only when the one before
/// is committed, so there is rarely more than one.
#[derive(Debug)]
pub(super) struct MemberHistory {
    committed: (Index, Membership),
    later: VecDeque<(Index, Membership)>,
    /// The replica that has this history.
    node: NodeId,
    /// It is a voter of the effective membership. Every turn asks, and the lists lie in other cache lines.
    is_voter: bool,
}

impl MemberHistory {
    /// Members as of a checkpoint or a snapshot.
    pub(super) fn new(node: NodeId, meta: &SnapshotMeta) -> Self {
        let committed = (meta.last.index, meta.membership.clone());
        Self { committed, later: VecDeque::new(), node, is_voter: meta.membership.is_voter(node) }
    }

    /// Whether the replica is a voter of the effective membership.
    pub(super) const fn is_voter(&self) -> bool {
        self.is_voter
    }

    /// The effective membership.
    pub(super) fn current(&self) -> &Membership {
        self.later.back().map_or(&self.committed.1, |(_, members)| members)
    }

    /// Whether the replica is a voter, or was one before an uncommitted change. That change may be only in its own log,
    /// so that no other node can win its vote and the election. So it campaigns until its removal is committed
    /// (dissertation, 4.2.2).
    pub(super) fn may_campaign(&self) -> bool {
        let before = || self.later.iter().rev().nth(1).map_or(&self.committed.1, |(_, members)| members);
        self.is_voter || before().is_voter(self.node)
    }

    /// The index of the entry that set the effective membership.
    pub(super) fn since(&self) -> Index {
        self.later.back().map_or(self.committed.0, |(index, _)| *index)
    }

    /// Adds the members of a new entry.
    pub(super) fn push(&mut self, index: Index, members: Membership) {
        assert!(index > self.since(), "entries are added at the end");
        self.is_voter = members.is_voter(self.node);
        self.later.push_back((index, members));
    }

    /// Undoes every change from `index` on. Returns whether there was one.
    pub(super) fn truncate_from(&mut self, index: Index) -> bool {
        let before = self.later.len();
        self.later.retain(|(at, _)| *at < index);
        self.is_voter = self.current().is_voter(self.node);
        self.later.len() != before
    }

    /// Marks the changes up to `index` as committed.
    pub(super) fn commit(&mut self, index: Index) {
        while let Some(change) = self.later.pop_front_if(|(at, _)| *at <= index) {
            self.committed = change;
        }
    }
}
