//! The state that an idle connection does not have: input and output under way, deadlines, limits and its ending.

use super::parts::{PART_BYTES_MIN, Parts};
use super::progress::Watch;
use super::shaping::Shaper;
use bifro_core::ids::TenantIdx;
use bifro_core::sparse::Empty;
use bifro_core::time::Instant;
use bifro_mqtt::codec::packet_len;
use bifro_mqtt::wire::Wire;
use std::num::NonZeroU64;

/// See the [module](self).
#[derive(Debug)]
pub(crate) struct Activity {
    pub(crate) partial: Partial,
    /// Bytes to send next; without allocation while there are none.
    pub(crate) wire: Wire,
    /// Bytes that the ring is sending, and those that wait in `parts`.
    pub(super) sending_bytes: u32,
    /// The part of them that is blobs.
    pub(super) sending_blob_bytes: u32,
    /// Bytes charged to the budget for this connection. Saturates at 4 GiB.
    pub(crate) accounted_bytes: u32,
    /// Bytes counted against the tenant's quota of session memory, and those of them that wait to be sent.
    pub(crate) quota_bytes: u32,
    pub(crate) quota_unsent_bytes: u32,
    /// Bytes received in the turn numbered `turn`.
    pub(crate) turn_bytes: u32,
    pub(crate) turn: u32,
    /// Received buffers that wait for a later turn, and whether they wait in the bulk queue.
    pub(crate) postponed: u32,
    pub(crate) is_bulk: bool,
    /// The tenant in whose lane they wait. That is the default tenant if the first came before CONNECT was accepted.
    pub(crate) lane: TenantIdx,
    /// Where its last input from the bulk queue has sent messages. This is kept for the next flood.
    pub(crate) sends_to: bifro_transport::mesh::ShardBits,
    /// The next PUBLISH waits until then; see [`super::throttle`].
    pub(crate) throttled_until: Option<Instant>,
    pub(super) has_waited: bool,
    /// The one request the session's handshake waits for; requests are numbered from 1.
    pub(super) awaited: Option<NonZeroU64>,
    /// An alarm that is in the timer wheel behind the next one, so that it is not scheduled again and again.
    pub(super) later_alarm: Option<Instant>,
    /// The session does not time out before this, so that bytes sent during a pause can be read first.
    pub(crate) grace_until: Option<Instant>,
    pub(crate) deadline: Deadline,
    /// Set from the first measurement under [`Deadline::Stall`] on.
    pub(super) watch: Option<Box<Watch>>,
    pub(crate) shaper: Option<Box<Shaper>>,
    pub(super) parts: Option<Box<Parts>>,
    pub(crate) hello: Option<Box<WaitingHello>>,
    pub(crate) ending: Ending,
}

/// The first bytes of a TLS connection, while they [wait for their turn](crate::shard::handshakes).
#[derive(Debug)]
pub(crate) struct WaitingHello {
    pub(crate) bytes: Vec<u8>,
    pub(crate) since: Instant,
}

/// How far a connection has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Ending {
    /// No more input is awaited. The peer may still read.
    pub(crate) ended: bool,
    /// The client sent DISCONNECT on a connection without stages, so no unread bytes can be left in the socket.
    pub(crate) disconnect_received: bool,
    /// The socket cannot send any more.
    pub(crate) broken: bool,
    /// The stages have written their closing messages.
    pub(crate) stages_closed: bool,
    /// The session has asked to leave its inbox.
    pub(crate) leaving: bool,
    /// Another connection waits for the client id.
    pub(crate) is_taken_over: bool,
    /// The end has taken too long, so packets no longer wait for earlier ones.
    pub(crate) is_overdue: bool,
}

const IDLE: Activity = Activity {
    partial: Partial(None),
    wire: Wire::new(),
    sending_bytes: 0,
    sending_blob_bytes: 0,
    accounted_bytes: 0,
    quota_bytes: 0,
    quota_unsent_bytes: 0,
    turn_bytes: 0,
    turn: 0,
    postponed: 0,
    is_bulk: false,
    lane: TenantIdx(0),
    sends_to: 0,
    throttled_until: None,
    has_waited: false,
    awaited: None,
    later_alarm: None,
    grace_until: None,
    deadline: Deadline::None,
    watch: None,
    shaper: None,
    parts: None,
    hello: None,
    ending: Ending {
        ended: false,
        disconnect_received: false,
        broken: false,
        stages_closed: false,
        leaving: false,
        is_taken_over: false,
        is_overdue: false,
    },
};

impl Activity {
    /// Whether the ring can take a send.
    #[inline]
    pub(super) fn can_send(&self) -> bool {
        self.sending_bytes as usize <= self.unsent_bytes() && !self.ending.broken
    }

    /// Whether the output is too small for [`Parts`], and nothing else waits.
    #[inline]
    pub(super) fn leaves_whole(&self) -> bool {
        self.wire.len() <= PART_BYTES_MIN && self.parts.is_none()
    }

    /// The share of `sending_bytes` that the ring does not have yet.
    #[inline]
    pub(super) fn unsent_bytes(&self) -> usize {
        self.parts.as_ref().map_or(0, |parts| parts.unsent_bytes())
    }
}

impl Default for Activity {
    fn default() -> Self {
        IDLE
    }
}

impl Empty for Activity {
    const EMPTY: &Self = &IDLE;

    /// The share of a turn does not count, because this is asked only when the turn's input has been handled.
    #[inline]
    fn is_empty(&self) -> bool {
        let Self {
            partial,
            wire,
            sending_bytes: 0,
            sending_blob_bytes: 0,
            accounted_bytes: 0,
            quota_bytes: 0,
            quota_unsent_bytes: _,
            turn_bytes: _,
            turn: _,
            postponed: 0,
            is_bulk: _,
            lane: _,
            sends_to: 0,
            throttled_until: None,
            has_waited: _,
            awaited: None,
            later_alarm: None,
            grace_until: None,
            deadline: Deadline::None,
            watch: _,
            shaper: None,
            parts: None,
            hello: None,
            ending,
        } = self
        else {
            return false;
        };
        partial.is_empty() && wire.is_empty() && *ending == Self::EMPTY.ending
    }
}

/// The deadline that applies to a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Deadline {
    /// No deadline.
    None,
    /// The client must be admitted by then.
    Connect(Instant),
    /// The peer's progress is checked then; see [`super::progress`].
    Stall(Instant),
    /// The peer must have read the remaining output by then.
    Linger(Instant),
}

impl Deadline {
    pub(crate) const fn at(self) -> Option<Instant> {
        match self {
            Self::None => None,
            Self::Connect(at) | Self::Stall(at) | Self::Linger(at) => Some(at),
        }
    }
}

/// The room for an incomplete packet is at most this many times what has arrived.
const PARTIAL_GROWTH: usize = 4;

/// Bytes of packets that are not complete, or that the session does not want yet. Most connections have none.
#[derive(Debug, Default)]
pub(crate) struct Partial(Option<Box<Received>>);

/// See [`Partial`].
#[derive(Debug, Default)]
struct Received {
    bytes: Vec<u8>,
    /// Remaining bytes of a refused packet, which are discarded on arrival. While it is not zero, `bytes` is empty.
    refused: usize,
}

impl Partial {
    pub(crate) const fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Bytes received.
    pub(crate) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |received| received.bytes.len())
    }

    /// Allocated bytes.
    pub(crate) fn capacity(&self) -> usize {
        self.0.as_ref().map_or(0, |received| received.bytes.capacity())
    }

    /// The bytes that the first packet lacks, if it is incomplete and its length is known.
    pub(crate) fn missing_bytes(&self) -> Option<usize> {
        let bytes = &self.0.as_ref()?.bytes;
        packet_len(bytes, u32::MAX).ok()??.checked_sub(bytes.len()).filter(|&missing| missing > 0)
    }

    pub(crate) fn take(&mut self) -> Vec<u8> {
        self.0.take().map_or_else(Vec::new, |received| received.bytes)
    }

    /// Takes the bytes, with `more` appended. The room for a large packet grows in few steps, and not beyond its end.
    /// It is not reserved at once, because a client can announce a packet that it never sends.
    pub(crate) fn take_with(&mut self, more: &[u8]) -> Vec<u8> {
        let (missing, mut bytes) = (self.missing_bytes().unwrap_or(0), self.take());
        if missing >= more.len() && bytes.capacity() - bytes.len() < more.len() {
            bytes.reserve_exact(missing.min((PARTIAL_GROWTH - 1) * bytes.len() + more.len()));
        }
        bytes.extend_from_slice(more);
        bytes
    }

    /// Stores `bytes` unless it is empty. Nothing must be stored yet.
    pub(crate) fn put(&mut self, bytes: Vec<u8>) {
        if !bytes.is_empty() {
            self.0 = Some(Box::new(Received { bytes, refused: 0 }));
        }
    }

    /// Discards the next `bytes` of input, which belong to a refused packet.
    pub(crate) fn refuse(&mut self, bytes: usize) {
        self.0 = (bytes > 0).then(|| Box::new(Received { bytes: Vec::new(), refused: bytes }));
    }

    /// Strips the rest of a refused packet from `bytes`. Returns `None` if that packet has not ended yet.
    pub(crate) fn skip_refused<'b>(&mut self, bytes: &'b [u8]) -> Option<&'b [u8]> {
        let Some(received) = self.0.as_mut().filter(|received| received.refused > 0) else { return Some(bytes) };
        let passed = received.refused.min(bytes.len());
        received.refused -= passed;
        if received.refused > 0 {
            return None;
        }
        self.0 = None;
        Some(&bytes[passed..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn room_for_a_large_packet_follows_what_has_arrived_and_ends_with_the_packet() {
        // A PUBLISH with a remaining length of 2^20.
        let packet = [&[0x30, 0x80, 0x80, 0x40][..], &vec![7; 1 << 20]].concat();
        let (mut partial, mut capacities) = (Partial::default(), Vec::new());
        for part in packet.chunks(4 << 10) {
            let bytes = partial.take_with(part);
            assert!(bytes.capacity() <= PARTIAL_GROWTH * bytes.len());
            capacities.push(bytes.capacity());
            partial.put(bytes);
        }
        capacities.dedup();
        assert!(capacities.len() <= 6, "{capacities:?}");
        assert_eq!((partial.capacity(), partial.take()), (packet.len(), packet));
    }
}
