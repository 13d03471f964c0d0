//! The leases that a shard has granted on its own routes.

use crate::services::context::Context;
use crate::services::links::NodeList;
use crate::services::wire::Remote;
use bifro_core::ids::NodeIdx;
use bifro_core::ports::Via;
use bifro_core::time::Instant;
use bifro_core::timing::ROUTE_LEASE_OVER;
use std::collections::BTreeMap;

/// Which nodes may hold a lease from this shard.
#[derive(Debug, Default)]
pub(crate) struct Grants {
    /// The time of the latest grant to each live node.
    granted_at: BTreeMap<NodeIdx, Instant>,
    granted_this_turn: Vec<NodeIdx>,
    /// Nodes that are declared dead, and when their leases are surely over.
    dead: BTreeMap<NodeIdx, Instant>,
}

impl Grants {
    /// Grants a lease, but only to a live node, and over the link that carries the routes.
    pub(crate) fn grant(&mut self, cx: &mut Context, now: Instant, node: NodeIdx, at: u64) {
        if cx.links.is_up(node) {
            self.granted_at.insert(node, now);
            self.granted_this_turn.push(node);
            cx.out.send_remote(Via::To(node), None, &Remote::LeaseGranted { at });
        }
    }

    /// Moves the time of the previous turn's grants to `now`. Their requests may have arrived at any time during that
    /// turn.
    pub(crate) fn begin_turn(&mut self, now: Instant) {
        for node in self.granted_this_turn.drain(..) {
            if let Some(granted_at) = self.granted_at.get_mut(&node) {
                *granted_at = now;
            } else if let Some(over) = self.dead.get_mut(&node) {
                *over = now + ROUTE_LEASE_OVER;
            }
        }
    }

    /// Nodes that are declared dead and may still hold a lease.
    pub(crate) fn dead_holders(&self) -> impl Iterator<Item = NodeIdx> {
        self.dead.keys().copied()
    }

    /// A node is new, or was not dead after all.
    pub(crate) fn add_node(&mut self, node: NodeIdx) {
        self.dead.remove(&node);
    }

    /// A node is declared dead. Returns true if it may still hold a lease.
    pub(crate) fn remove_node(&mut self, now: Instant, node: NodeIdx) -> bool {
        let over = self.granted_at.remove(&node).map(|at| at + ROUTE_LEASE_OVER).filter(|over| *over > now);
        self.dead.extend(over.map(|over| (node, over)));
        over.is_some()
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.dead.values().copied().min()
    }

    /// Returns the dead nodes whose leases are over now.
    pub(crate) fn handle_timeout(&mut self, now: Instant) -> NodeList {
        self.dead.extract_if(.., |_, over| *over <= now).map(|(node, _)| node).collect()
    }
}
