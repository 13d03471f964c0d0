//! Lets the probes of shards share the membership port with QUIC, so that a firewall needs no further open port.

use crate::frame::{self, Kind};
use bifro_core::ids::NodeIdx;
use bifro_core::time::Instant;
use bifro_swim::Announcement;
use bifro_transport::links::Echo;
use quinn::udp::{RecvMeta, Transmit};
use quinn::{AsyncUdpSocket, Runtime, TokioRuntime, UdpPoller};
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::sync::mpsc;

/// What arrives for the membership thread.
#[derive(Debug)]
pub(crate) enum Arrival {
    Membership(bifro_swim::Message),
    Health(bifro_health::Message),
    FullNetwork(u64),
    Answer(Echo),
}

impl Arrival {
    /// `None` if the frame is malformed.
    pub(crate) fn decode(frame: &[u8]) -> Option<Self> {
        let payload = |kind| frame::unwrap(kind, frame);
        let membership = || bifro_swim::wire::decode(payload(Kind::Membership)?).map(Self::Membership);
        let health = || bifro_health::Message::decode(payload(Kind::Health)?).map(Self::Health);
        let nonce = || payload(Kind::FullNetwork)?.try_into().ok().map(u64::from_le_bytes);
        membership().or_else(health).or_else(|| nonce().map(Self::FullNetwork))
    }
}

/// The socket of the membership port. It takes the answers to probes out of what QUIC receives.
#[derive(Debug)]
pub(crate) struct SharedSocket {
    inner: Arc<dyn AsyncUdpSocket>,
    arrivals: mpsc::Sender<Arrival>,
}

impl SharedSocket {
    pub(crate) fn new(socket: UdpSocket, arrivals: mpsc::Sender<Arrival>) -> io::Result<Arc<Self>> {
        Ok(Arc::new(Self { inner: TokioRuntime.wrap_udp_socket(socket)?, arrivals }))
    }

    /// Sends a probe to each shard of a node.
    pub(crate) fn probe(&self, node: &Announcement, sent_at: Instant) {
        for shard in 0..node.shards {
            let Some(destination) = node.to_node(NodeIdx::HERE).endpoint(shard) else { return };
            let contents = &Echo { nonce: node.nonce, sent_at, shard }.encode(Echo::PROBE);
            // A probe that cannot be sent counts as lost.
            let _ = self.try_send(&Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None });
        }
    }
}

impl AsyncUdpSocket for SharedSocket {
    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        buffers: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let count = ready!(self.inner.poll_recv(cx, buffers, meta))?;
        for (buffer, meta) in buffers.iter().zip(&mut meta[..count]) {
            // A buffer holds the datagrams of one sender, and a shard sends nothing else to this port.
            let datagrams = buffer[..meta.len].chunks(meta.stride.max(1));
            for echo in datagrams.filter_map(|datagram| Echo::decode(Echo::ANSWER, datagram)) {
                meta.len = 0;
                // Strangers can send answers too, and must not crowd out the messages of members.
                if self.arrivals.capacity() > self.arrivals.max_capacity() / 2 {
                    let _ = self.arrivals.try_send(Arrival::Answer(echo));
                }
            }
        }
        Poll::Ready(Ok(count))
    }

    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        self.inner.clone().create_io_poller()
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.inner.try_send(transmit)
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.inner.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.inner.max_transmit_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.inner.max_receive_segments()
    }

    fn may_fragment(&self) -> bool {
        self.inner.may_fragment()
    }
}
