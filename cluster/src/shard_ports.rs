//! Sends link probes from the ports of this node's shards, so that they meet the same network as the links.

use bifro_core::ids::NodeIdx;
use bifro_core::time::Instant;
use bifro_swim::Announcement;
use bifro_transport::links::{Echo, Links};
use std::io;
use std::net::UdpSocket;
use tokio::sync::mpsc;

/// QUIC needs a network that carries datagrams of this size (RFC 9000, section 14).
const PROBE_BYTES: usize = 1_200;
/// Answers that may wait for the membership thread. Further ones count as lost.
const ANSWERS_MAX: usize = 4_096;

/// The ports of all shards of this node.
#[derive(Debug)]
pub struct ShardPorts {
    sockets: Vec<UdpSocket>,
    pub(crate) answers: mpsc::Receiver<Echo>,
}

impl ShardPorts {
    /// `shards` are in order.
    ///
    /// # Errors
    /// If the process has too many open files.
    pub fn new(shards: &mut [Links]) -> io::Result<Self> {
        let (sender, answers) = mpsc::channel(ANSWERS_MAX);
        let share = |links: &mut Links| {
            let sender = sender.clone();
            links.share_port(move |echo| _ = sender.try_send(echo))
        };
        Ok(Self { sockets: shards.iter_mut().map(share).collect::<io::Result<_>>()?, answers })
    }

    /// See [`bifro_health::Effect::ProbeLinks`].
    pub(crate) fn probe(&self, node: &Announcement, links: u16, sent_at: Instant) {
        let destinations = (0..node.shards).filter_map(|shard| node.to_node(NodeIdx::HERE).endpoint(shard));
        for (link, (socket, destination)) in (0..links).zip(self.sockets.iter().cycle().zip(destinations.cycle())) {
            let mut datagram = Echo { nonce: node.nonce, sent_at, shard: link }.encode(Echo::PROBE).to_vec();
            datagram.resize(PROBE_BYTES, 0);
            // A probe that cannot be sent counts as lost.
            let _ = socket.send_to(&datagram, destination);
        }
    }
}
