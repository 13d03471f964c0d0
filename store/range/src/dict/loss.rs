//! Which owner is older, when a node comes back that was lost, and both it and the rest have given out a client id meanwhile.

use crate::limits::LOSS_REMEMBERED_FOR;
use alloc::collections::BTreeMap;
use bifro_core::ids::{ConnRef, NodeIdx};
use bifro_core::time::Instant;
use bifro_core::timing::CLIENT_IDS_SYNCED_AFTER;
use hashbrown::HashMap;

/// Nodes that were lost, and who owns client ids since when, counted in losses.
///
/// While a node is synced, a client id has one owner across both nodes. So if an owner from that time meets a
/// connection with its id on a node that was lost since, that connection is newer: the client has moved there.
#[derive(Debug, Default)]
pub(super) struct Losses {
    count: u32,
    nodes: BTreeMap<NodeIdx, Lost>,
    /// Of connections that have come to own their client ids after the first loss, how many there were then.
    owners: HashMap<ConnRef, u32>,
    forgotten_at: Option<Instant>,
}

/// A node that was lost.
#[derive(Debug)]
struct Lost {
    /// Which loss.
    number: u32,
    /// Since when it is synced again.
    synced_since: Option<Instant>,
}

impl Losses {
    /// A node is unsynced. If it was synced only briefly, it may not have registered all its connections.
    pub(super) fn lose(&mut self, now: Instant, node: NodeIdx) {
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

    /// A node is synced.
    pub(super) fn find(&mut self, now: Instant, node: NodeIdx) {
        if let Some(lost) = self.nodes.get_mut(&node) {
            lost.synced_since.get_or_insert(now);
        }
    }

    /// A connection owns its client id from now on.
    pub(super) fn begin(&mut self, conn: ConnRef) {
        if self.count > 0 {
            self.owners.insert(conn, self.count);
        }
    }

    /// It does not any more.
    pub(super) fn end(&mut self, conn: ConnRef) {
        if self.count > 0 {
            self.owners.remove(&conn);
        }
    }

    /// Whether `owner` had its client id before the node of `other` was lost, and `other` has come to it since.
    pub(super) fn is_older(&self, owner: ConnRef, other: ConnRef) -> bool {
        let since = self.owners.get(&owner).copied().unwrap_or_default();
        owner.node != other.node && self.nodes.get(&other.node).is_some_and(|lost| since < lost.number)
    }

    /// When all of this is to be forgotten.
    pub(super) const fn forgotten_at(&self) -> Option<Instant> {
        self.forgotten_at
    }

    pub(super) fn forget(&mut self, now: Instant) {
        if self.forgotten_at.is_some_and(|at| at <= now) {
            *self = Self::default();
        }
    }
}
