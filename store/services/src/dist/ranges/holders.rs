//! The nodes that may hold a lease on a range because of this node. It has granted the lease, or attested to it.

use bifro_core::ids::NodeId;
use bifro_core::time::Instant;
use bifro_core::timing::ROUTE_LEASE_OVER;

/// Each holder, and when its lease is surely over.
#[derive(Debug, Default)]
pub(super) struct Holders(Vec<(NodeId, Instant)>);

impl Holders {
    /// Records a lease that was requested before `now`.
    pub(super) fn add(&mut self, now: Instant, node: NodeId) {
        self.0.retain(|&(holder, over)| holder != node && over > now);
        self.0.push((node, now + ROUTE_LEASE_OVER));
    }

    pub(super) fn at(&self, now: Instant) -> impl Iterator<Item = NodeId> {
        self.0.iter().filter(move |(_, over)| *over > now).map(|&(node, _)| node)
    }
}
