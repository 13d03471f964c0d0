//! Decides which owner is older when a lost node returns and both sides have granted the same client id.

use crate::limits::LOSS_REMEMBERED_FOR;
use bifro_core::ids::{ConnRef, NodeIdx};
use bifro_core::time::Instant;
use bifro_core::timing::CLIENT_IDS_SYNCED_AFTER;
use hashbrown::HashMap;
use litemap::LiteMap;

/// The lost nodes and the age of each owner. The number of losses so far serves as a logical clock.
///
/// While a node is synced, a client id has one owner across both nodes. So if an owner from that time meets a
/// connection with its id on a node that was lost since, that connection is newer: the client has moved there.
#[derive(Debug, Default)]
pub(super) struct Losses {
    count: u32,
    nodes: LiteMap<NodeIdx, Lost>,
    /// The loss count at which each connection became an owner. Owners from before the first loss are omitted.
    owners: HashMap<ConnRef, u32>,
    forgotten_at: Option<Instant>,
}

/// A node that was lost.
#[derive(Debug)]
struct Lost {
    /// The loss count when the node was lost.
    number: u32,
    /// When the node became synced again.
    synced_since: Option<Instant>,
}

impl Losses {
    /// Records that a node is unsynced. After only a brief sync, the earlier loss still applies, because the node may
    /// not have registered all its connections.
    pub(super) fn mark_lost(&mut self, now: Instant, node: NodeIdx) {
        self.forgotten_at = Some(now + LOSS_REMEMBERED_FOR);
        let is_new = self.nodes.get_mut(&node).is_none_or(|lost| {
            let since = lost.synced_since.take();
            since.is_some_and(|since| now.since(since) >= CLIENT_IDS_SYNCED_AFTER)
        });
        if is_new {
            self.count += 1;
            self.nodes.insert(node, Lost { number: self.count, synced_since: None });
        }
    }

    /// Records that a node is synced.
    pub(super) fn mark_synced(&mut self, now: Instant, node: NodeIdx) {
        if let Some(lost) = self.nodes.get_mut(&node) {
            lost.synced_since.get_or_insert(now);
        }
    }

    /// Records that a connection has become an owner.
    pub(super) fn begin(&mut self, conn: ConnRef) {
        if self.count > 0 {
            self.owners.insert(conn, self.count);
        }
    }

    /// Records that a connection is no longer an owner.
    pub(super) fn end(&mut self, conn: ConnRef) {
        if self.count > 0 {
            self.owners.remove(&conn);
        }
    }

    /// Whether `owner` had its client id before the node of `other` was lost, so that `other` is newer. Both may be
    /// of the same node: the release of `owner` was lost with the link.
    pub(super) fn is_older(&self, owner: ConnRef, other: ConnRef) -> bool {
        let since = self.owners.get(&owner).copied().unwrap_or_default();
        self.nodes.get(&other.node).is_some_and(|lost| since < lost.number)
    }

    /// When all of this state expires.
    pub(super) const fn forgotten_at(&self) -> Option<Instant> {
        self.forgotten_at
    }

    pub(super) fn forget(&mut self, now: Instant) {
        if self.forgotten_at.is_some_and(|at| at <= now) {
            *self = Self::default();
        }
    }
}
