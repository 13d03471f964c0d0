//! A session's output buffer: bytes in order, with large payloads and bursts shared instead of copied.

use crate::codec::{PacketType, packet_len};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::message::Message;
use core::mem::ManuallyDrop;
use core::ops::Range;

/// Payloads from this size on are sent by reference instead of copied, in bytes: below it a copy costs less than one
/// more segment of a send.
pub const SHARED_PAYLOAD_BYTES_MIN: usize = 16 << 10;

/// Bytes to send on one connection. Small packets are copied into `bytes`. A large payload or burst is a [`Cut`]: a
/// reference that is spliced in at an offset.
#[derive(Debug, Default)]
pub struct Wire {
    /// Copied bytes.
    pub bytes: Vec<u8>,
    /// Boxed, because it is rare and every connection has a wire.
    shared: Option<Box<Shared>>,
}

/// The shared payloads of a wire.
#[derive(Debug, Default)]
struct Shared {
    cuts: ManuallyDrop<Vec<Cut>>,
    /// Total size of the payloads.
    bytes: usize,
}

/// Out of line, so that dropping a wire without shared payloads is one comparison.
impl Drop for Shared {
    #[inline(never)]
    fn drop(&mut self) {
        *self.cuts = Vec::new();
    }
}

/// Shared bytes, and the offset into [`Wire::bytes`] before which they go.
pub type Cut = (usize, SharedBytes);

/// Bytes that several wires refer to.
#[derive(Clone, Debug)]
pub enum SharedBytes {
    /// The payload of this message.
    Payload(Arc<Message>),
    /// This part of some packets.
    Packets(Arc<[u8]>, Range<usize>),
}

impl SharedBytes {
    /// The bytes.
    pub fn as_slice(&self) -> &[u8] {
        match self {
            Self::Payload(message) => message.payload(),
            Self::Packets(packets, part) => &packets[part.clone()],
        }
    }

    /// A reference to some of the bytes. `None` for a part of a payload, which counts as a blob only as a whole.
    fn slice(&self, range: Range<usize>) -> Option<Self> {
        match self {
            Self::Payload(message) => (range.len() == message.payload().len()).then(|| self.clone()),
            Self::Packets(packets, part) => {
                Some(Self::Packets(Arc::clone(packets), part.start + range.start..part.start + range.end))
            }
        }
    }
}

impl From<Vec<u8>> for Wire {
    fn from(bytes: Vec<u8>) -> Self {
        Self { bytes, shared: None }
    }
}

impl Wire {
    /// A wire without bytes or buffer.
    pub const fn new() -> Self {
        Self { bytes: Vec::new(), shared: None }
    }

    /// Bytes to send in all.
    #[inline]
    pub fn len(&self) -> usize {
        self.bytes.len() + self.shared_bytes()
    }

    /// Nothing to send.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Whether the first packet acknowledges a publish. The wire must begin with a whole packet.
    #[inline]
    pub fn begins_with_ack(&self) -> bool {
        self.begins_with(PacketType::PubAck) || self.begins_with(PacketType::PubRec)
    }

    /// Whether the first packet is a PUBLISH. The wire must begin with a whole packet.
    #[inline]
    pub fn begins_with_publish(&self) -> bool {
        self.begins_with(PacketType::Publish)
    }

    #[inline]
    fn begins_with(&self, packet: PacketType) -> bool {
        let first = match self.cuts().first() {
            Some((0, shared)) => shared.as_slice(),
            _ => &self.bytes,
        };
        first.first().is_some_and(|byte| byte >> 4 == packet as u8)
    }

    /// Bytes of all shared payloads.
    #[inline]
    pub fn shared_bytes(&self) -> usize {
        self.shared.as_ref().map_or(0, |shared| shared.bytes)
    }

    /// The part of them that is blobs.
    #[inline]
    pub fn blob_bytes(&self) -> usize {
        let of = |(_, shared): &Cut| if let SharedBytes::Payload(message) = shared { message.blob_bytes() } else { 0 };
        self.cuts().iter().map(of).sum()
    }

    /// The shared payloads, in order.
    #[inline]
    pub fn cuts(&self) -> &[Cut] {
        self.shared.as_ref().map_or(&[], |shared| &shared.cuts)
    }

    /// Appends `bytes` by reference.
    pub fn push_shared(&mut self, bytes: SharedBytes) {
        let shared = self.shared.get_or_insert_default();
        shared.bytes += bytes.as_slice().len();
        shared.cuts.push((self.bytes.len(), bytes));
    }

    /// Empties the wire, but keeps the allocation of `bytes`.
    #[inline]
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.shared = None;
    }

    /// The pieces in the order in which they are to be sent.
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        self.pieces_with_owners().map(|(piece, _)| piece)
    }

    fn pieces_with_owners(&self) -> impl Iterator<Item = (&[u8], Option<&SharedBytes>)> {
        let cuts = self.cuts();
        let tail = cuts.last().map_or(0, |cut| cut.0);
        let starts = core::iter::once(0).chain(cuts.iter().map(|cut| cut.0));
        cuts.iter()
            .zip(starts)
            .flat_map(|((at, shared), start)| [(&self.bytes[start..*at], None), (shared.as_slice(), Some(shared))])
            .chain(core::iter::once((&self.bytes[tail..], None)))
            .filter(|(piece, _)| !piece.is_empty())
    }

    /// Appends some bytes of `other`. Shared packets stay shared, and so does a payload that `range` has whole.
    pub fn extend_from(&mut self, other: &Self, range: Range<usize>) {
        let (mut skip, mut left) = (range.start, range.len());
        for (piece, owner) in other.pieces_with_owners() {
            let rest = piece.get(skip..).unwrap_or_default();
            let taken = &rest[..rest.len().min(left)];
            match owner.filter(|_| !taken.is_empty()).and_then(|owner| owner.slice(skip..skip + taken.len())) {
                Some(shared) => self.push_shared(shared),
                None => self.bytes.extend_from_slice(taken),
            }
            (skip, left) = (skip.saturating_sub(piece.len()), left - taken.len());
        }
    }

    /// The number of the [`PacketType`] and the place of each packet from `start` on.
    ///
    /// # Panics
    /// If no packet begins at `start`, unless that is the end.
    pub fn packets(&self, mut start: usize) -> impl Iterator<Item = (u8, Range<usize>)> {
        let (mut pieces, mut piece, mut offset) = (self.pieces(), &[][..], 0);
        core::iter::from_fn(move || {
            while offset + piece.len() <= start {
                (offset, piece) = (offset + piece.len(), pieces.next()?);
            }
            let header = &piece[start - offset..];
            let length = packet_len(header, u32::MAX).ok().flatten().expect("no cut lies inside a fixed header");
            start += length;
            Some((header[0] >> 4, start - length..start))
        })
    }

    /// Moves all [packets](Self::packets) from `start` on to `out`, except PUBLISH and DISCONNECT.
    pub fn take_answers(&mut self, start: usize, out: &mut Vec<u8>) {
        let stays = [PacketType::Publish as u8, PacketType::Disconnect as u8];
        let answers = Vec::from_iter(self.packets(start).filter(|(kind, _)| !stays.contains(kind)));
        let mut cuts = self.shared.iter_mut().flat_map(|shared| &mut *shared.cuts).peekable();
        // The bytes that were taken leave a gap, which moves towards the end.
        let (mut shared_bytes, mut gap) = (0, 0..0);
        for (_, place) in answers {
            while let Some((at, shared)) = cuts.next_if(|(at, _)| *at + shared_bytes < place.start) {
                (*at, shared_bytes) = (*at - gap.len(), shared_bytes + shared.as_slice().len());
            }
            let answer = place.start - shared_bytes..place.end - shared_bytes;
            if !gap.is_empty() {
                self.bytes.copy_within(gap.end..answer.start, gap.start);
            }
            gap = answer.start - gap.len()..answer.end;
            out.extend_from_slice(&self.bytes[answer]);
        }
        cuts.for_each(|(at, _)| *at -= gap.len());
        self.bytes.drain(gap);
    }
}

#[cfg(test)]
mod tests;
