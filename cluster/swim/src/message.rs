//! The messages of the membership protocol.

use crate::member::{AdminCommand, Announcement, Answer, Incarnation, Status};
use crate::records::Record;
use alloc::vec::Vec;
use bifro_core::ids::NodeId;
use bifro_core::ranges::RangeAnswer;
use core::net::SocketAddr;
use rkyv::{Archive, Deserialize, Serialize};

/// A membership update about one node.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Rumour {
    /// A node's own announcement.
    Alive(Announcement),
    /// The node failed a probe by `from`.
    Suspect {
        /// The suspect.
        id: NodeId,
        /// The incarnation that this applies to.
        incarnation: Incarnation,
        /// The node that suspects it. Independent confirmations shorten the timeout.
        from: NodeId,
    },
    /// The node did not refute a suspicion in time.
    Dead {
        /// The dead node.
        id: NodeId,
        /// The incarnation that this applies to.
        incarnation: Incarnation,
    },
    /// The node left voluntarily.
    Left {
        /// The node that left.
        id: NodeId,
        /// The incarnation that this applies to.
        incarnation: Incarnation,
    },
    /// An operator removed the node.
    Removed {
        /// The removed node.
        id: NodeId,
        /// The incarnation that this applies to.
        incarnation: Incarnation,
    },
}

impl Rumour {
    /// The node that the rumour is about.
    pub const fn subject(&self) -> NodeId {
        match self {
            Self::Alive(announcement) => announcement.id,
            Self::Suspect { id, .. } | Self::Dead { id, .. } | Self::Left { id, .. } | Self::Removed { id, .. } => *id,
        }
    }
}

/// One row of a member table.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Report {
    /// The member.
    pub announcement: Announcement,
    /// Its status in the sender's table.
    pub status: Status,
}

/// The type and content of a message.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Body {
    /// A direct probe.
    Ping {
        /// Echoed in the reply.
        seq: u64,
    },
    /// Asks the receiver to probe `target` on the sender's behalf.
    PingRequest {
        /// Echoed in the reply.
        seq: u64,
        /// The node to probe.
        target: NodeId,
        /// Its address.
        address: SocketAddr,
    },
    /// A direct or indirect probe succeeded.
    Ack {
        /// The request's sequence number.
        seq: u64,
    },
    /// The target of an indirect probe has not answered yet (Lifeguard, 4.1).
    Nack {
        /// The request's sequence number.
        seq: u64,
    },
    /// Only rumours.
    Gossip,
    /// An admin command.
    Command {
        /// Echoed in the reply.
        seq: u64,
        /// The command.
        command: AdminCommand,
    },
    /// The answer to an admin command. Sent on a stream if it is about ranges.
    CommandReply {
        /// The command's sequence number.
        seq: u64,
        /// The answer.
        answer: Answer,
    },
    /// Starts a table exchange if the receiver's digest differs. Sent on a stream.
    Digest {
        /// A hash of the present members and the records.
        digest: u64,
    },
    /// The sender's member table. Sent on a stream.
    Table {
        /// Its rows, the sender's own among them.
        reports: Vec<Report>,
        /// All records.
        records: Vec<Record>,
        /// Whether the receiver should reply with its own table.
        answer: bool,
    },
    /// Record updates. Sent on a stream.
    Records {
        /// The updated records.
        records: Vec<Record>,
    },
}

/// A message between two nodes.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Message {
    /// The sender.
    pub from: NodeId,
    /// Where the sender listens.
    pub address: SocketAddr,
    /// The recipient, or `None` if the sender knows only its address.
    pub to: Option<NodeId>,
    /// The content.
    pub body: Body,
    /// Piggybacked rumours.
    pub rumours: Vec<Rumour>,
}

impl Message {
    /// Whether it may be larger than a datagram, and so goes over a stream.
    pub fn is_bulk(&self) -> bool {
        match &self.body {
            Body::Digest { .. } | Body::Table { .. } | Body::Records { .. } => true,
            Body::CommandReply { answer, .. } => answer.ranges != RangeAnswer::default(),
            _ => false,
        }
    }
}
