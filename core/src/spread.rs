//! How many replicas a range has, and in which zones the nodes are.

use crate::ids::NodeId;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The values of `store.replicas`. The first is the default.
pub const REPLICAS: [u8; 2] = [3, 5];

/// What the cluster's nodes have announced about the placement of replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Spread {
    /// The voters of a range, if there are enough nodes.
    pub replicas: usize,
    /// The nodes that have a zone. Any other node counts as a zone of its own.
    pub zones: BTreeMap<NodeId, Box<str>>,
    /// Absent nodes that keep their replicas, because their whole zone is away.
    pub awaited: Vec<NodeId>,
}

impl Default for Spread {
    fn default() -> Self {
        Self { replicas: REPLICAS[0].into(), zones: BTreeMap::new(), awaited: Vec::new() }
    }
}

impl Spread {
    /// How many of `nodes` fail together with `node`, which counts too if it is among them.
    pub fn beside(&self, node: NodeId, nodes: &[NodeId]) -> usize {
        let zone = self.zones.get(&node);
        nodes.iter().filter(|&other| *other == node || zone.is_some() && self.zones.get(other) == zone).count()
    }

    /// Whether these voters keep a majority without any one zone.
    pub fn survives_a_zone(&self, voters: &[NodeId]) -> bool {
        self.survives_another(voters, |_| true)
    }

    /// Whether those of `voters` that live keep a majority without any one node or zone.
    pub fn survives_another(&self, voters: &[NodeId], lives: impl Fn(NodeId) -> bool) -> bool {
        let live: Vec<NodeId> = voters.iter().copied().filter(|&voter| lives(voter)).collect();
        let most = live.iter().map(|&voter| self.beside(voter, &live)).max().unwrap_or(0);
        2 * (live.len() - most) > voters.len()
    }

    /// Fills `chosen` up to `count` nodes. Each is the first candidate of a zone that has the fewest so far.
    pub fn fill(&self, mut chosen: Vec<NodeId>, mut candidates: Vec<NodeId>, count: usize) -> Vec<NodeId> {
        while chosen.len() < count
            && let Some(best) = (0..candidates.len()).min_by_key(|&at| self.beside(candidates[at], &chosen))
        {
            chosen.push(candidates.remove(best));
        }
        chosen
    }

    /// Whether some of `nodes` lack a zone although others have one.
    pub fn is_partial(&self, nodes: &[NodeId]) -> bool {
        !self.zones.is_empty() && !nodes.iter().all(|node| self.zones.contains_key(node))
    }
}
