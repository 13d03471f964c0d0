//! One send in flight: owns the [`Wire`] until the kernel is done with its bytes.

use super::UNSENT_BYTES_MAX;
use bifro_mqtt::wire::Wire;

/// Pieces per request: the kernel's `IOV_MAX`. A wire of more pieces goes out in several requests.
const PIECES_MAX: usize = 1024;
/// Bytes per request: results are `i32`.
const REQUEST_BYTES_MAX: usize = 1 << 30;
/// A longer shared payload is [large](super::large), and one request sends only so much of its wire.
pub(super) const SLICE_BYTES: usize = 128 << 10;
/// Piece descriptors worth keeping for the next send.
const KEPT_PIECES: usize = 64;

/// The part of a wire that one request sends.
pub(super) enum Unsent<'a> {
    /// At most [`REQUEST_BYTES_MAX`] contiguous bytes, for `send`.
    Bytes(&'a [u8]),
    /// At most [`PIECES_MAX`] pieces, for `sendmsg`.
    Pieces(&'a libc::msghdr),
}

/// A wire being sent. Boxed, because it must not move while the kernel reads it.
#[derive(Debug)]
pub(super) struct Sending {
    wire: Wire,
    sent: usize,
    is_large: bool,
    /// What the last request has sent.
    last_bytes: usize,
    pieces: Vec<libc::iovec>,
    header: libc::msghdr,
}

impl Sending {
    pub(super) fn new() -> Box<Self> {
        // SAFETY: a message header of zeroes is valid: no name, no pieces, no control data.
        let header = unsafe { std::mem::zeroed() };
        Box::new(Self { wire: Wire::default(), sent: 0, is_large: false, last_bytes: 0, pieces: Vec::new(), header })
    }

    /// Takes the next wire.
    pub(super) fn load(&mut self, wire: Wire) {
        self.is_large = wire.cuts().iter().any(|(_, payload)| payload.as_slice().len() > SLICE_BYTES);
        (self.wire, self.sent, self.last_bytes) = (wire, 0, SLICE_BYTES);
    }

    pub(super) const fn is_large(&self) -> bool {
        self.is_large
    }

    /// What the next request will probably send. The socket of a slow client takes much less than a slice.
    pub(super) fn expected_bytes(&self) -> usize {
        self.last_bytes.max(UNSENT_BYTES_MAX)
    }

    /// Gives the wire back.
    pub(super) fn unload(&mut self) -> Wire {
        self.pieces.clear();
        self.pieces.shrink_to(KEPT_PIECES);
        std::mem::take(&mut self.wire)
    }

    /// Counts `bytes` as sent; true when nothing is left.
    pub(super) fn advance(&mut self, bytes: usize) -> bool {
        (self.sent, self.last_bytes) = (self.sent + bytes, bytes);
        assert!(self.sent <= self.wire.len());
        self.sent == self.wire.len()
    }

    /// Without `MSG_EOR`, the kernel would fill the last segment up to 64 KiB, whatever [`UNSENT_BYTES_MAX`] says.
    pub(super) fn flags(&self) -> i32 {
        libc::MSG_NOSIGNAL | if self.wire.len() >= UNSENT_BYTES_MAX { libc::MSG_EOR } else { 0 }
    }

    /// What to send next.
    pub(super) fn unsent(&mut self) -> Unsent<'_> {
        if self.wire.cuts().is_empty() {
            let rest = &self.wire.bytes[self.sent..];
            return Unsent::Bytes(&rest[..rest.len().min(REQUEST_BYTES_MAX)]);
        }
        let mut skip = self.sent;
        let mut room = if self.is_large { SLICE_BYTES } else { REQUEST_BYTES_MAX };
        self.pieces.clear();
        for piece in self.wire.pieces() {
            if skip >= piece.len() {
                skip -= piece.len();
                continue;
            }
            let rest = &piece[std::mem::take(&mut skip)..];
            let rest = &rest[..rest.len().min(room)];
            room -= rest.len();
            // The kernel only reads through the pointer; `iovec` has no const variant.
            self.pieces.push(libc::iovec { iov_base: rest.as_ptr().cast_mut().cast(), iov_len: rest.len() });
            if self.pieces.len() == PIECES_MAX || room == 0 {
                break;
            }
        }
        self.header.msg_iov = self.pieces.as_mut_ptr();
        self.header.msg_iovlen = self.pieces.len();
        Unsent::Pieces(&self.header)
    }
}
