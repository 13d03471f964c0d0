//! The other nodes, and this shard's links to and from them.
//!
//! ```text
//!                   link up             link down          LINK_LAPSE later
//! new node ─► Down ─────────► Up ─────────────────► Down ──────────────────► Lapsed
//!                             ▲──────── link up ──────┴─────────────────────────┘
//! ```

use crate::small::{SmallSet, extract};
use bifro_core::ids::{NodeId, NodeIdx, ShardId};
use bifro_core::nodes::Nodes;
use bifro_core::ports::Via;
use bifro_core::roles::Roles;
use bifro_core::time::Instant;
use bifro_core::timing::LINK_LAPSE;
use bifro_core::version::LinkVersion;
use bifro_core::wire::{Sink, Source, Wire};
use litemap::LiteMap;
use std::sync::Arc;

/// A short list of other nodes.
pub(crate) type NodeList = smallvec::SmallVec<NodeIdx, 4>;

/// A shard of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Peer {
    pub(crate) node: NodeIdx,
    pub(crate) shard: ShardId,
}

impl Peer {
    /// The link from the peer to this shard.
    pub(crate) const fn via(self) -> Via {
        Via::From(self.node, self.shard)
    }
}

/// Takes no bytes: it is the shard that sends the request.
impl Wire for Peer {
    fn put(&self, _: &mut impl Sink) {}

    fn take(from: &mut impl Source) -> Option<Self> {
        if let Via::From(node, shard) = from.via() { Some(Self { node, shard }) } else { None }
    }
}

/// What one shard knows about other nodes. Empty on a node that is in no cluster.
#[derive(Debug)]
pub(crate) struct Links {
    is_clustered: bool,
    shards: u16,
    nodes: Arc<Nodes>,
    /// For each live node, whether this shard's link to it is up.
    outgoing: LiteMap<NodeIdx, bool>,
    /// The peers whose links to this shard are up.
    incoming: SmallSet<Peer>,
    /// Since when each live node is known. Its earlier processes had ended by then.
    met_at: LiteMap<NodeIdx, Instant>,
    /// When each node has last asked for a lease. It stays after the node has died.
    heard_at: LiteMap<NodeIdx, Instant>,
    /// When each link that is down lapses. Until then the other end may still use what it got over the link.
    lapses: LiteMap<NodeIdx, Instant>,
    /// The number of each peer's latest link to this shard.
    generations: LiteMap<Peer, u32>,
    /// Numbers are not used again, because work from an old link may finish after its peer was forgotten and is back.
    last_generation: u32,
    /// The version of the last link with each node. It decides which messages the node gets.
    versions: LiteMap<NodeIdx, LinkVersion>,
}

impl Links {
    pub(crate) fn new(shards: u16) -> Self {
        Self {
            is_clustered: false,
            shards,
            nodes: Arc::new(Nodes::alone(NodeId(0))),
            outgoing: LiteMap::new(),
            incoming: SmallSet::default(),
            met_at: LiteMap::new(),
            heard_at: LiteMap::new(),
            lapses: LiteMap::new(),
            generations: LiteMap::new(),
            last_generation: 0,
            versions: LiteMap::new(),
        }
    }

    /// Becomes part of a cluster in which only this node is known so far.
    pub(crate) fn join(&mut self, alone: Nodes) {
        self.is_clustered = true;
        self.nodes = Arc::new(alone);
    }

    pub(crate) const fn is_clustered(&self) -> bool {
        self.is_clustered
    }

    pub(crate) const fn nodes(&self) -> &Arc<Nodes> {
        &self.nodes
    }

    /// Whether this node has a role.
    pub(crate) fn has_role(&self, role: Roles) -> bool {
        !self.is_clustered || self.nodes.my_duties().roles.has(role)
    }

    /// Whether another node is alive and has a role.
    pub(crate) fn node_has_role(&self, node: NodeIdx, role: Roles) -> bool {
        self.nodes.get(node).is_some_and(|node| node.duties.roles.has(role))
    }

    /// Whether any member has a role, alive or not.
    pub(crate) fn any_has_role(&self, role: Roles) -> bool {
        !self.is_clustered || self.nodes.members.iter().any(|member| member.duties.roles.has(role))
    }

    /// Replaces the nodes and returns the new ones. Call [`Self::remove_node`] for each that has gone.
    pub(crate) fn set_nodes(&mut self, now: Instant, nodes: &Arc<Nodes>) -> NodeList {
        self.nodes = nodes.clone();
        let all = nodes.others.iter().map(|node| node.idx);
        let new: NodeList = all.filter(|node| !self.outgoing.contains_key(node)).collect();
        for &node in &new {
            self.outgoing.insert(node, false);
            self.met_at.insert(node, now);
            self.lapses.insert(node, now + LINK_LAPSE);
        }
        new
    }

    pub(crate) fn remove_node(&mut self, node: NodeIdx) {
        self.outgoing.remove(&node);
        self.incoming.retain(|peer| peer.node != node);
        self.met_at.remove(&node);
        self.lapses.remove(&node);
        self.generations.retain(|peer, _| peer.node != node);
    }

    pub(crate) fn hear(&mut self, now: Instant, node: NodeIdx) {
        self.heard_at.insert(node, now);
    }

    pub(crate) fn heard_at(&self, node: NodeIdx) -> Option<Instant> {
        self.heard_at.get(&node).copied()
    }

    pub(crate) fn met_at(&self, node: NodeIdx) -> Option<Instant> {
        self.met_at.get(&node).copied()
    }

    /// The version of the links with a node, or the oldest one until there has been a link.
    pub(crate) fn version(&self, node: NodeIdx) -> LinkVersion {
        self.versions.get(&node).copied().unwrap_or(LinkVersion::V0_5)
    }

    pub(crate) fn set_version(&mut self, node: NodeIdx, version: LinkVersion) {
        self.versions.insert(node, version);
    }

    pub(crate) fn is_up(&self, node: NodeIdx) -> bool {
        self.outgoing.get(&node) == Some(&true)
    }

    /// Nodes whose link is up.
    pub(crate) fn up(&self) -> NodeList {
        self.outgoing.iter().filter(|(_, is_up)| **is_up).map(|(&node, _)| node).collect()
    }

    /// Nodes whose link is up, or that may believe so.
    pub(crate) fn not_lapsed(&self) -> NodeList {
        let holds = |&(node, is_up): &(&NodeIdx, &bool)| *is_up || self.lapses.contains_key(node);
        self.outgoing.iter().filter(holds).map(|(&node, _)| node).collect()
    }

    /// The link to a node is up. Returns false if the node counts as dead.
    pub(crate) fn set_up(&mut self, node: NodeIdx) -> bool {
        let Some(is_up) = self.outgoing.get_mut(&node) else { return false };
        *is_up = true;
        self.lapses.remove(&node);
        true
    }

    pub(crate) fn set_down(&mut self, now: Instant, node: NodeIdx) {
        if let Some(is_up) = self.outgoing.get_mut(&node) {
            *is_up = false;
            self.lapses.insert(node, now + LINK_LAPSE);
        }
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.lapses.values().copied().min()
    }

    /// Returns the nodes whose links lapse now.
    pub(crate) fn handle_timeout(&mut self, now: Instant) -> NodeList {
        extract(&mut self.lapses, |_, at| *at <= now).into_iter().map(|(node, _)| node).collect()
    }

    /// Counts a new link from a peer.
    pub(crate) fn accept(&mut self, peer: Peer) {
        self.last_generation = self.last_generation.wrapping_add(1);
        self.generations.insert(peer, self.last_generation);
        self.incoming.insert(peer);
    }

    pub(crate) fn end_incoming(&mut self, peer: Peer) {
        self.incoming.remove(&peer);
    }

    pub(crate) fn has_incoming(&self, peer: Peer) -> bool {
        self.incoming.contains(&peer)
    }

    /// The number of a peer's latest link; 0 if it had none.
    pub(crate) fn generation(&self, peer: Peer) -> u32 {
        self.generations.get(&peer).copied().unwrap_or(0)
    }

    /// The shard here at which a peer's link arrives.
    pub(crate) const fn arrives_at(&self, peer: Peer) -> ShardId {
        ShardId(peer.shard.0 % self.shards)
    }

    pub(crate) fn validate(&self) {
        assert_eq!(self.outgoing.len(), self.nodes.others.len(), "each live node has a link");
        assert!(self.outgoing.keys().all(|&node| self.nodes.get(node).is_some()), "no dead node has a link");
        assert!(
            self.lapses.keys().all(|node| self.outgoing.get(node) == Some(&false)),
            "only a link that is down lapses"
        );
    }

    pub(crate) fn describe(&self) -> String {
        format!("links up {:?}, lapses {:?}", self.outgoing, self.lapses)
    }
}
