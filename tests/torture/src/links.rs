//! Links between the nodes of one process. All of them lose power at once.

use bifro_core::ids::NodeId;
use bifro_store::host::Frame;
use std::sync::mpsc::{Receiver, Sender, channel};

/// A frame and who sent it.
type Mail = (NodeId, Frame);

/// A node's end.
pub struct Links {
    me: NodeId,
    peers: Vec<(NodeId, Sender<Mail>)>,
    arrived: Receiver<Mail>,
}

impl Links {
    /// An end for each node.
    pub fn between(nodes: &[NodeId]) -> Vec<Self> {
        let (senders, receivers): (Vec<_>, Vec<_>) = nodes.iter().map(|_| channel()).unzip();
        let peers: Vec<_> = nodes.iter().copied().zip(senders).collect();
        let ends = nodes.iter().zip(receivers);
        ends.map(|(me, arrived)| Self { me: *me, peers: peers.clone(), arrived }).collect()
    }

    /// All nodes.
    pub fn nodes(&self) -> Vec<NodeId> {
        self.peers.iter().map(|(node, _)| *node).collect()
    }

    /// Sends a frame. One for a node that has ended is lost.
    pub fn send(&self, to: NodeId, frame: Frame) {
        if let Some((_, peer)) = self.peers.iter().find(|(node, _)| *node == to) {
            let _may_have_ended = peer.send((self.me, frame));
        }
    }

    /// What has arrived, and from whom.
    pub fn arrived(&self) -> Vec<(NodeId, Frame)> {
        self.arrived.try_iter().collect()
    }
}
