//! Decides when the ranges of this shard may be searched: a retain node that is behind must not answer with old
//! messages.
//!
//! A shard has *caught up* with another retain node when all shards of that one have finished their
//! [comparisons](super::anti_entropy), and its [lease](crate::leases) holds. The lease matters after a freeze:
//! it has ended by the clock, while the links still seem to be up.
//!
//! A shard is *behind* after its start, and once it is caught up with no majority of the retain nodes, itself included.
//! Then searches wait for all live retain nodes, and for their answers to its own offers, which may name
//! [deleted messages](super::horizon). Otherwise it is the other node that was away. That one rarely brings news, so
//! searches wait for it only briefly.

use super::{Progress, retain_nodes};
use crate::links::{Links, Peer};
use crate::small::SmallSet;
use bifro_core::ids::{NodeIdx, ShardId};
use bifro_core::nodes::Node;
use bifro_core::roles::Roles;
use bifro_core::time::Instant;
use bifro_core::timing::{RETAIN_NODE_SILENCE_MAX, RETAIN_NODES_MET_WITHIN, RETURNING_RETAIN_NODE_WAIT};
use litemap::LiteMap;

/// What this shard may lack of the other retain nodes.
#[derive(Debug, Default)]
pub(super) struct Freshness {
    /// Peers whose comparison has finished, each with the shard here where that link arrives.
    finished: SmallSet<(Peer, ShardId)>,
    /// Nodes that have answered all offers of this shard, while that link is up.
    offered: SmallSet<NodeIdx>,
    /// Nodes without a valid lease.
    unsynced: Vec<NodeIdx>,
    /// Live retain nodes that this shard has not caught up with, and when it gives up on each.
    awaited: LiteMap<NodeIdx, Instant>,
    /// Until then, retain nodes may be alive that this process has not met. None before the first review.
    met_at: Option<Instant>,
    /// The end of the brief wait for the latest link.
    brief_until: Instant,
    is_behind: bool,
    fresh_at: Instant,
}

impl Freshness {
    /// From when searches may be answered, unless something changes before.
    pub(super) const fn fresh_at(&self) -> Instant {
        self.fresh_at
    }

    /// Takes the nodes that have no valid lease. It is cheap if they are the same as before.
    #[inline]
    pub(super) fn follow_leases(&mut self, links: &Links, now: Instant, unsynced: &[NodeIdx]) {
        if links.is_clustered() && (self.met_at.is_none() || self.unsynced != unsynced) {
            self.note_leases(links, now, unsynced);
        }
    }

    #[cold]
    #[inline(never)]
    fn note_leases(&mut self, links: &Links, now: Instant, unsynced: &[NodeIdx]) {
        unsynced.clone_into(&mut self.unsynced);
        self.review(links, now);
    }

    /// Whether a comparison has finished over the link from a peer to a shard of this node.
    pub(super) fn has_finished(&self, link: (Peer, ShardId)) -> bool {
        self.finished.contains(&link)
    }

    /// Takes the report of the shard `at`, where the peer's link arrives.
    pub(super) fn note(&mut self, links: &Links, now: Instant, (peer, at): (Peer, ShardId), progress: Progress) {
        match progress {
            Progress::Begun | Progress::Lost => self.finished.remove(&(peer, at)),
            Progress::Finished => _ = self.finished.insert((peer, at)),
            Progress::Step(_) => {}
        }
        if progress == Progress::Begun && links.node_has_role(peer.node, Roles::RETAIN) {
            self.brief_until = now + RETURNING_RETAIN_NODE_WAIT;
        }
        if progress != Progress::Lost
            && let Some(until) = self.awaited.get_mut(&peer.node)
        {
            *until = now + RETAIN_NODE_SILENCE_MAX;
        }
        self.review(links, now);
    }

    /// A comparison of this shard with a node has finished.
    pub(super) fn note_offered(&mut self, links: &Links, now: Instant, node: NodeIdx) {
        if self.offered.insert(node) {
            self.review(links, now);
        }
    }

    /// The link to a node has ended.
    pub(super) fn forget_offered(&mut self, node: NodeIdx) {
        self.offered.remove(&node);
    }

    /// Computes [`Self::fresh_at`] again.
    pub(super) fn review(&mut self, links: &Links, now: Instant) {
        let nodes = links.nodes();
        let until = |node| self.awaited.get(&node).copied().unwrap_or(now + RETAIN_NODE_SILENCE_MAX);
        let is_unanswered = |node: &Node| self.is_behind && !self.offered.contains(&node.idx);
        let lacking = retain_nodes(nodes).filter(|node| !self.has_caught_up(links, node) || is_unanswered(node));
        self.awaited = lacking.map(|node| (node.idx, until(node.idx))).collect();

        let live = retain_nodes(nodes).count();
        let members = nodes.members.iter().filter(|member| member.duties.roles.has(Roles::RETAIN)).count();
        let has_majority = 2 * (1 + live - self.awaited.len()) > members;
        let met_at = *self.met_at.get_or_insert(now + RETAIN_NODES_MET_WITHIN);
        let given_up_at = self.awaited.values().copied().max().unwrap_or_default();
        self.is_behind = !has_majority || now < met_at || (self.is_behind && now < given_up_at);
        self.fresh_at = match (live, self.is_behind) {
            (0, _) => met_at,
            (_, true) => given_up_at,
            (_, false) => given_up_at.min(self.brief_until),
        };
    }

    pub(super) fn has_caught_up(&self, links: &Links, node: &Node) -> bool {
        let mut peers = (0..node.shards).map(|shard| Peer { node: node.idx, shard: ShardId(shard) });
        !self.unsynced.contains(&node.idx) && peers.all(|peer| self.finished.contains(&(peer, links.arrives_at(peer))))
    }
}
