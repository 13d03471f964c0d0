//! The limits of links. Those that can be set at run time are also fields of [`LinkLimits`].

use bifro_core::timing::{LINK_IDLE, LINK_KEEP_ALIVE};
use std::time::Duration;

/// Maximum queued bytes of a lane. Further messages are refused.
/// QUIC holds up to [`SEND_WINDOW_BYTES`] of unacknowledged data in addition.
pub const QUEUED_BYTES: usize = 64 << 20;
/// Maximum size of a message, excluding its prefix. A longer one is not sent; a peer that announces one is
/// disconnected.
pub const MESSAGE_BYTES: usize = 16 << 20;
/// Receive window of one lane: bytes in flight, or buffered behind a lost packet.
pub const STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// Receive window of a link, large enough that two lanes cannot starve the third.
pub const LINK_WINDOW_BYTES: u32 = 3 * STREAM_WINDOW_BYTES;
/// Maximum unacknowledged bytes that QUIC holds for a link. It exceeds the peer's windows, so Bulk is stopped by its
/// own window before it can block Control.
pub const SEND_WINDOW_BYTES: u64 = 2 * LINK_WINDOW_BYTES as u64;
/// Receive window until the peer has proven the secret: enough for its greeting and little else.
pub const UNPROVEN_WINDOW_BYTES: u32 = 1024;
/// Maximum incoming connections that have not proven the secret, including closing ones. Further ones are refused.
pub const UNPROVEN_LINKS: usize = 256;
/// With this many unproven connections, new ones must pass address validation (RFC 9000, 8.1.2), so that spoofed
/// addresses cannot use up [`UNPROVEN_LINKS`].
pub const UNVALIDATED_LINKS: usize = 32;
/// Bytes read from the socket per turn. The batch that reaches the limit is still completed.
pub const READ_BYTES_PER_TURN: usize = 1 << 20;
/// Messages received per system call. Each has a permanent buffer of up to 64 KiB.
pub const RECEIVED_AT_ONCE: usize = 4;
/// System calls a link may send with in one turn, each with up to [`SEND_BATCH_BYTES`].
pub const SEND_BATCHES_PER_TURN: usize = 16;
/// Upper bound of MTU discovery (RFC 8899): the payload of a 9,000-byte frame over IPv6. On loopback and with jumbo
/// frames it halves the cost per byte; elsewhere it costs a few lost probes per link.
pub const DATAGRAM_BYTES: u16 = 8952;
/// Bytes of datagrams per system call. The kernel accepts no more than the maximum size of one UDP datagram.
pub const SEND_BATCH_BYTES: usize = 65_000;
/// A receiver lets so many packets wait for a datagram that it sends anyway, before it sends one only to acknowledge
/// them. QUIC's default is one.
pub const UNACKNOWLEDGED_PACKETS: u32 = 4;
/// Each datagram carries the id of its connection. The default of 8 bytes is for servers with millions of them.
pub const CONNECTION_ID_BYTES: usize = 4;
/// Requested size of each socket buffer. The kernel may grant less (`net.core.rmem_max`, `net.core.wmem_max`).
pub const SOCKET_BUFFER_BYTES: usize = 4 << 20;
/// A peer's close reason is truncated to this many characters.
pub const REASON_CHARS: usize = 256;

/// The time that a link's traffic may spend in the queues of the network. Leases and heartbeats must survive it in both
/// directions. A lower value would take a busy shard for a full path.
pub const LINK_QUEUE: Duration = Duration::from_millis(80);
/// The same for the bulk lane. Clients wait about this much longer for each round trip while bulk data fills a path.
pub const BULK_QUEUE: Duration = Duration::from_millis(10);
/// The lowest rate of bulk data from all shards of a node to another node: a tenth of 10 Mbit/s.
pub const BULK_BYTES_PER_S_MIN: u32 = 125_000;
/// However full the path is, the bulk lane may have one in so many bytes of its link.
pub const BULK_SHARE: usize = 8;

/// Time allowed for the handshake and the proof of the secret.
pub const HANDSHAKE: Duration = Duration::from_secs(5);
/// The assumed round-trip time before the first measurement. Nodes are close to each other, and a lost handshake packet
/// should not cost a second.
pub const INITIAL_RTT: Duration = Duration::from_millis(50);
/// Delay before sending again after the socket's send buffer was full.
pub const BLOCKED: Duration = Duration::from_millis(1);

/// Nodes that one round of a search tries as relays.
pub const RELAYS_PER_ROUND: usize = 3;
/// Time between two probes of the direct way while a relay is in use.
pub const DIRECT_PROBE_INTERVAL: Duration = Duration::from_millis(250);
/// A relay is given up when so many of these probes in a row were answered. A way with heavy loss seldom achieves that.
pub const DIRECT_ANSWERS: u32 = 8;

const _: () =
    assert!(SEND_BATCH_BYTES < 1 << 16 && DATAGRAM_BYTES as usize <= SEND_BATCH_BYTES, "UDP's length has 16 bits");
const _: () = assert!(MESSAGE_BYTES < QUEUED_BYTES, "a message fits the queue");
const _: () =
    assert!(SEND_WINDOW_BYTES > LINK_WINDOW_BYTES as u64, "the peer's windows hold Bulk back, not the send window");
const _: () = assert!(UNPROVEN_WINDOW_BYTES as usize >= super::hello::FRAME_BYTES, "the greeting fits");

/// The adjustable limits. Each defaults to the constant of the same name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LinkLimits {
    /// See [`QUEUED_BYTES`].
    pub queued_bytes: usize,
    /// See [`MESSAGE_BYTES`]; at most `u32::MAX`. If nodes differ, the smaller value is the effective limit.
    pub message_bytes: usize,
    /// See [`UNPROVEN_LINKS`].
    pub unproven_links: usize,
    /// See [`HANDSHAKE`].
    pub handshake: Duration,
    /// See [`LINK_KEEP_ALIVE`].
    pub keep_alive: Duration,
    /// See [`LINK_IDLE`]. The shorter value of the two ends applies.
    pub idle: Duration,
}

impl Default for LinkLimits {
    fn default() -> Self {
        Self {
            queued_bytes: QUEUED_BYTES,
            message_bytes: MESSAGE_BYTES,
            unproven_links: UNPROVEN_LINKS,
            handshake: HANDSHAKE,
            keep_alive: LINK_KEEP_ALIVE,
            idle: LINK_IDLE,
        }
    }
}
