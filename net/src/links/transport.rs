//! What the owner of links needs of them.

use super::{Lane, LinkCounters, LinkEvent, LinkId, SendError};
use bifro_core::time::Instant;
use bytes::Bytes;
use std::net::SocketAddr;

/// One shard's end of its links: [`Links`](super::Links) over QUIC, or the simulator's network.
pub trait Transport {
    /// Calls an endpoint. [`LinkEvent::Up`] or [`LinkEvent::Down`] follows within [`super::LinkLimits::handshake`].
    fn dial(&mut self, now: Instant, address: SocketAddr) -> LinkId;

    /// Queues a message for [`Self::transmit`].
    ///
    /// # Errors
    /// See [`SendError`]; the message is then not sent at all.
    fn send(&mut self, link: LinkId, lane: Lane, message: &[u8]) -> Result<(), SendError>;

    /// Queues a run of messages, none of them longer than a link takes, without copying it.
    ///
    /// # Errors
    /// See [`SendError`]; nothing of it is sent then.
    fn send_run(&mut self, link: LinkId, lane: Lane, run: &Bytes) -> Result<(), SendError>;

    /// Ends a link at once: what is queued or on its way may be lost. [`LinkEvent::Down`] follows with the next read, the peer learns of
    /// it with the next transmit. Does nothing on a link that is gone.
    fn close(&mut self, now: Instant, link: LinkId, reason: &str);

    /// Whether messages that arrive are to stay with QUIC, which holds their senders back once its windows are full
    /// ([`super::limits::LINK_WINDOW_BYTES`]). For an owner that has enough to do; everything else goes on.
    fn hold(&mut self, held: bool);

    /// Takes what has arrived, up to a bound, and what time has brought about, and appends what came of it to `events`. Costs a system
    /// call at least: worth it when the socket is readable, [`Self::next_timeout`] has come or [`Self::has_more`] says so.
    fn read(&mut self, now: Instant, events: &mut Vec<LinkEvent>);

    /// Hands queued messages to QUIC and its datagrams to the kernel.
    fn transmit(&mut self, now: Instant);

    /// When to call [`Self::read`] and [`Self::transmit`] at the latest, whatever arrives.
    fn next_timeout(&self) -> Option<Instant>;

    /// Whether [`Self::read`] and [`Self::transmit`] have something to do without waiting for the socket or [`Self::next_timeout`].
    fn has_more(&self) -> bool;

    /// What it has done so far.
    fn counters(&self) -> LinkCounters;
}
