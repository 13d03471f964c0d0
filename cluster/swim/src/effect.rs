//! The outputs of the state machine.

use crate::member::{AdminCommand, Answer};
use crate::message::Message;
use bifro_core::ids::NodeId;
use core::net::SocketAddr;

/// An action for the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Send a message: on a stream if [`Message::is_bulk`], otherwise as a datagram. It may be lost.
    Send {
        /// The destination.
        address: SocketAddr,
        /// The message.
        message: Message,
    },
    /// Execute an admin command, then [answer](crate::Swim::answer) it.
    Execute {
        /// The node that sent the command.
        from: NodeId,
        /// Its address.
        address: SocketAddr,
        /// The command's sequence number.
        seq: u64,
        /// The command.
        command: AdminCommand,
    },
    /// Another node has answered an admin command.
    Answered {
        /// The node that answered.
        from: NodeId,
        /// The command's sequence number.
        seq: u64,
        /// The answer.
        answer: Answer,
    },
    /// A membership event.
    Event(Event),
}

/// What happened to the membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    /// A member has joined or rejoined.
    Joined(NodeId),
    /// A member's announcement has changed, such as its address, health or process.
    Changed(NodeId),
    /// A member did not answer.
    Suspected(NodeId),
    /// A suspect refuted the suspicion.
    Refuted(NodeId),
    /// A suspicion timed out.
    Died(NodeId),
    /// A member's eviction grace has expired, so its replicas should be placed elsewhere.
    Evicted(NodeId),
    /// A member left voluntarily.
    Left(NodeId),
    /// An operator removed a member.
    Removed(NodeId),
    /// Two live members announce the same address. The second keeps it, and the first is suspected.
    AddressTaken(NodeId, NodeId),
    /// There is a new record, or a new version of one.
    Recorded,
    /// A later process with this node's identity has appeared at this address. This process keeps the identity.
    Outlasted(SocketAddr),
    /// Another process has taken over this node's identity. This process must exit.
    Superseded,
    /// The data directory is stale: peers have seen this higher start count. This process must exit.
    Outdated(u32),
    /// An operator has expelled this node. This process must exit.
    Expelled,
}
