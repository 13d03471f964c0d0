//! The interface between links and their owner.

use super::{Lane, LinkCounters, LinkEvent, LinkId, SendError};
use bifro_core::nodes::Node;
use bifro_core::time::Instant;
use bytes::Bytes;
use std::net::SocketAddr;

/// One shard's end of its links: [`Links`](super::Links) over QUIC, or the simulator's network.
pub trait Transport {
    /// Names the live peers: the nodes that may relay for this end, and for which it relays.
    fn set_nodes(&mut self, nodes: &[Node]);

    /// Dials an endpoint. [`LinkEvent::Up`] or [`LinkEvent::Down`] follows within [`super::LinkLimits::handshake`].
    fn dial(&mut self, now: Instant, address: SocketAddr) -> LinkId;

    /// Queues a message for [`Self::transmit`].
    ///
    /// # Errors
    /// See [`SendError`]; the message is then not sent at all.
    fn send(&mut self, link: LinkId, lane: Lane, message: &[u8]) -> Result<(), SendError>;

    /// Queues a run of messages without copying. Each must be within the size limit.
    ///
    /// # Errors
    /// See [`SendError`]; nothing of it is sent then.
    fn send_run(&mut self, link: LinkId, lane: Lane, run: &Bytes) -> Result<(), SendError>;

    /// Ends a link at once: what is queued or on its way may be lost. [`LinkEvent::Down`] follows with the next read,
    /// the peer learns of it with the next transmit. Does nothing on a link that is gone.
    fn close(&mut self, now: Instant, link: LinkId, reason: &str);

    /// Pauses or resumes receiving messages, for an owner that is overloaded. Paused messages stay in QUIC, which
    /// blocks their senders once its windows are full ([`super::limits::LINK_WINDOW_BYTES`]). Everything else
    /// continues, and so does [`Lane::Urgent`].
    fn hold(&mut self, held: bool);

    /// Reads a bounded amount of input, handles due timers, and appends the results to `events`. It costs at least one
    /// system call, so call it when the socket is readable, [`Self::next_timeout`] has passed or [`Self::has_more`] is
    /// true.
    fn read(&mut self, now: Instant, events: &mut Vec<LinkEvent>);

    /// Hands queued messages to QUIC and its datagrams to the kernel.
    fn transmit(&mut self, now: Instant);

    /// When to call [`Self::read`] and [`Self::transmit`] at the latest, whatever arrives.
    fn next_timeout(&self) -> Option<Instant>;

    /// Whether [`Self::read`] and [`Self::transmit`] have something to do without waiting for the socket or
    /// [`Self::next_timeout`].
    fn has_more(&self) -> bool;

    /// The totals so far.
    fn counters(&self) -> LinkCounters;
}
