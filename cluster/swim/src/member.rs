//! What is known of one member.

use crate::swim::Peer;
use bifro_core::ids::{NodeId, NodeIdx};
use bifro_core::nodes::Node;
use bifro_core::ranges::{RangeAnswer, RangeCommand};
use bifro_core::roles::Duties;
use bifro_core::time::Instant;
use core::net::SocketAddr;
use rkyv::{Archive, Deserialize, Serialize};

/// Orders the rumours about one node. At equal incarnations, suspect overrides alive, and dead or left overrides both.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Default, Archive, Serialize, Deserialize)]
pub struct Incarnation {
    /// How many times the node was started, this time included.
    pub start: u32,
    /// Incremented when the process refutes a suspicion or changes its announcement.
    pub word: u32,
}

impl Incarnation {
    /// The highest incarnation, which marks an expelled node.
    pub const LAST: Self = Self { start: u32::MAX, word: u32::MAX };

    /// The next incarnation of the same process.
    pub(crate) const fn next(self) -> Self {
        Self { start: self.start, word: self.word.saturating_add(1) }
    }
}

/// A node's self-reported health. Peers use it to move leaderships and traffic away.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Archive, Serialize, Deserialize)]
pub enum Health {
    /// Healthy.
    #[default]
    Well,
    /// Alive but unreliable: its disk is full or stalled, or a shard is hung.
    Impaired,
}

/// The state that a node advertises.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Announcement {
    /// Its id.
    pub id: NodeId,
    /// The version of this announcement.
    pub incarnation: Incarnation,
    /// Random for each start. Distinguishes two processes with the same identity.
    pub nonce: u64,
    /// Where its underlay listens.
    pub address: SocketAddr,
    /// How many shards it has; their overlay endpoints are the ports after the underlay's.
    pub shards: u16,
    /// Its health.
    pub health: Health,
    /// Its roles and drain state.
    pub duties: Duties,
}

impl Announcement {
    /// Converts to a [`Node`] with the local index `idx`.
    pub fn to_node(&self, idx: NodeIdx) -> Node {
        let Self { id, nonce, address, shards, health, duties, .. } = *self;
        Node { idx, id, nonce, address, shards, duties, is_well: health == Health::Well }
    }
}

/// An operator's command to a node. Any other node can pass it on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum AdminCommand {
    /// Only report the load.
    ReportLoad,
    /// Start or stop draining: a draining node takes nothing new and gives away what it has.
    Drain(bool),
    /// Leave the cluster, if draining.
    Leave,
    /// A command to its ranges.
    Ranges(RangeCommand),
}

/// A node's self-reported load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Archive, Serialize, Deserialize)]
pub struct Load {
    /// Connections of clients.
    pub connections: u32,
    /// Replicas of ranges of persistent sessions. A draining node adds one until all others have its retained messages.
    pub replicas: u16,
    /// Ranges among these that it leads.
    pub led: u16,
    /// Listeners for clients.
    pub listeners: u16,
    /// Retained messages of which it has a copy.
    pub retained: u32,
    /// Whether it is being drained.
    pub is_draining: bool,
}

/// What a node answers to an admin command.
#[derive(Clone, Debug, PartialEq, Eq, Default, Archive, Serialize, Deserialize)]
pub struct Answer {
    /// The node's load.
    pub load: Load,
    /// The result of a range command; otherwise empty.
    pub ranges: RangeAnswer,
}

/// A member's status, as its peers see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub enum Status {
    /// It answers probes.
    Alive,
    /// It failed a probe, and has not refuted the suspicion yet.
    Suspect,
    /// It did not refute a suspicion in time.
    Dead,
    /// It left voluntarily.
    Left,
    /// An operator removed it.
    Removed,
}

impl Status {
    /// Whether the member is alive or suspect.
    pub const fn is_present(self) -> bool {
        matches!(self, Self::Alive | Self::Suspect)
    }
}

/// A member as this node knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its latest announcement.
    pub announcement: Announcement,
    /// Its status at that incarnation.
    pub status: Status,
    /// When the status was set.
    pub since: Instant,
    /// It was dead, or had left without having been drained, for longer than [`crate::Config::eviction_grace`].
    pub evicted: bool,
}

impl Member {
    /// Whether it was removed permanently, so that it cannot rejoin.
    pub fn is_expelled(&self) -> bool {
        self.status == Status::Removed && self.announcement.incarnation == Incarnation::LAST
    }

    /// An entry for an expelled node whose announcement is unknown.
    pub(crate) fn expelled(peer: Peer, now: Instant) -> Self {
        let announcement = Announcement {
            id: peer.id,
            incarnation: Incarnation::LAST,
            nonce: 0,
            address: peer.address,
            shards: 0,
            health: Health::Well,
            duties: Duties::default(),
        };
        Self { announcement, status: Status::Removed, since: now, evicted: false }
    }
}
