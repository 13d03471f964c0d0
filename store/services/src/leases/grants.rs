//! The leases that a shard has granted on its own routes.

use crate::context::Context;
use crate::dist::FromExporter;
use crate::links::NodeList;
use crate::small::extract;
use crate::wire::Remote;
use bifro_core::ids::NodeIdx;
use bifro_core::ports::Via;
use bifro_core::time::Instant;
use bifro_core::timing::ROUTE_LEASE_OVER;
use litemap::LiteMap;

/// Which nodes may hold a lease from this shard.
#[derive(Debug, Default)]
pub(crate) struct Grants {
    /// The time of the latest grant to each live node.
    granted_at: LiteMap<NodeIdx, Instant>,
    /// Requests wait for the next turn. Only its time is surely later than theirs, and leases are counted from it.
    requests: Vec<(NodeIdx, u64)>,
    /// Nodes that are declared dead, and when their leases are surely over.
    dead: LiteMap<NodeIdx, Instant>,
}

impl Grants {
    /// A node asks for a lease that begins at its time `at`.
    pub(crate) fn request(&mut self, node: NodeIdx, at: u64) {
        self.requests.push((node, at));
    }

    /// Grants the leases that were requested in the last turn, but only to live nodes, and over the links that carry
    /// the routes. Returns false if there was no request.
    pub(crate) fn begin_turn(&mut self, cx: &mut Context, now: Instant) -> bool {
        if self.requests.is_empty() {
            return false;
        }
        for (node, at) in self.requests.drain(..) {
            cx.links.hear(now, node);
            if cx.links.is_up(node) {
                self.granted_at.insert(node, now);
                cx.send_remote(Via::To(node), None, &Remote::FromExporter(FromExporter::LeaseGranted { at }));
            }
        }
        true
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
        if let Some(over) = over {
            self.dead.insert(node, over);
        }
        over.is_some()
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        if self.requests.is_empty() { self.dead.values().copied().min() } else { Some(Instant::default()) }
    }

    /// Returns the dead nodes whose leases are over now.
    pub(crate) fn handle_timeout(&mut self, now: Instant) -> NodeList {
        extract(&mut self.dead, |_, over| *over <= now).into_iter().map(|(node, _)| node).collect()
    }
}
