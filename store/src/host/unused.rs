//! Lets a node that has founded a cluster alone, and stores nothing, give that cluster up.

use super::{Host, HostError, Node, NodeDir, StoreConfig};
use crate::fatal::Fatal;
use crate::kv::Scan;
use bifro_core::ids::{RangeId, RangeIdx, RangeKind};
use bifro_core::time::Instant;
use bifro_raft::Membership;
use std::sync::Arc;

impl NodeDir {
    /// Returns the directory to the state before its first start, if no range has a record. Call it only for a node
    /// that has never been a member, because other nodes would remember its log.
    ///
    /// # Errors
    /// As [`Node::open`].
    pub fn forget_unused_cluster(
        self,
        config: impl FnOnce(u16) -> StoreConfig,
        fatal: Fatal,
    ) -> Result<Self, HostError> {
        let Some(cluster) = self.ledger()?.decided.filter(|cluster| cluster.is_of_one(self.node())) else {
            return Ok(self);
        };
        let (id, config) = (cluster.cluster, config(cluster.ranges));
        let mut node = Node::open(self, cluster, config, fatal.clone())?;
        let is_unused = node.is_unused(fatal)?;
        let dir = node.dir.take().expect("a node that is not simulated has a directory");
        drop(node);
        if is_unused {
            tracing::info!(cluster = %id, "this node has run alone and stores nothing: it discards its own cluster");
            dir.forget_cluster()?;
        }
        Ok(dir)
    }
}

impl Node {
    fn is_unused(&self, fatal: Fatal) -> Result<bool, HostError> {
        let kinds = |range| [RangeKind::Inbox, RangeKind::Retain].map(|kind| RangeId::of(kind, RangeIdx(range)));
        let ranges = || (0..self.genesis().ranges).flat_map(kinds);
        let (me, thread, now) = (self.genesis().node, std::thread::current(), Instant::default());
        let groups = ranges().map(|range| (range, Membership::single(me)));
        let mut host = Host::open(self, groups, Arc::new(move || thread.unpark()), fatal, now)?;
        host.recover(self, now);
        let first = Scan { from: Vec::new(), to: None, limit: 1, bytes_max: usize::MAX };
        for range in ranges() {
            if !range.is_local() && !host.membership(range).is_some_and(|members| members.is_sole_voter(me)) {
                return Ok(false);
            }
            // A page may be empty because its records are deleted.
            let mut from = Some(Vec::new());
            while let Some(key) = from {
                let page =
                    host.kv.scan_now(&host.replicas.ranges[&range].space, &[Scan { from: key, ..first.clone() }])?;
                if !page.pairs.is_empty() {
                    return Ok(false);
                }
                from = page.next;
            }
        }
        Ok(true)
    }
}
