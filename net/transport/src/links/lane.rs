//! The lanes of a link: send queues, and the framing of messages on a stream.
//!
//! A message is a little-endian u32 length followed by its bytes. A *run* is a sequence of whole messages. Each lane is
//! a stream with a priority, and data of a higher one is always sent first.

use super::Lane;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use quinn_proto::{SendStream, WriteError};
use std::collections::VecDeque;

/// Bytes of the length before a message.
pub const PREFIX_BYTES: usize = 4;
/// Size of a send block, which is also the unit written to a stream.
const BLOCK_BYTES: usize = 64 << 10;

/// The stream after those of the lanes. Each of its messages is a *receipt*: how many more bytes of the bulk lane have
/// been read, as a little-endian u64.
pub(super) const RECEIPTS: usize = Lane::ALL.len();
/// Streams in each direction.
pub(super) const STREAMS: usize = RECEIPTS + 1;

/// The priority of a stream. Bulk data takes turns with the ordinary lane: its rate holds it back already, and a lower
/// priority would let it starve.
pub(super) const fn priority(stream: usize) -> i32 {
    (stream == Lane::Urgent.index() || stream == RECEIPTS) as i32
}

/// A queue of messages in blocks. Each block is a run, so it holds only whole messages.
#[derive(Debug, Default)]
pub struct Blocks {
    /// Full blocks, oldest first.
    full: VecDeque<Bytes>,
    /// The block being filled.
    last: BytesMut,
    queued: usize,
}

impl Blocks {
    /// Queued bytes, including length prefixes.
    pub const fn queued(&self) -> usize {
        self.queued
    }

    /// Whether nothing waits.
    pub const fn is_empty(&self) -> bool {
        self.queued == 0
    }

    /// Allocated bytes.
    pub fn capacity(&self) -> usize {
        self.queued - self.last.len() + self.last.capacity()
    }

    /// Appends the message that `write` produces. Writing more than `bytes` may reallocate.
    pub fn put(&mut self, bytes: usize, write: impl FnOnce(&mut BytesMut)) {
        self.reserve(PREFIX_BYTES + bytes);
        let at = self.last.len();
        self.last.put_u32_le(0);
        write(&mut self.last);
        let written = self.last.len() - at;
        let length = u32::try_from(written - PREFIX_BYTES).expect("the caller holds it to the limit");
        self.last[at..at + PREFIX_BYTES].copy_from_slice(&length.to_le_bytes());
        self.queued += written;
    }

    /// Appends a message, at most `u32::MAX` bytes.
    pub fn push(&mut self, message: &[u8]) {
        self.put(message.len(), |block| block.put_slice(message));
    }

    /// Appends bytes as they are.
    pub(super) fn push_raw(&mut self, bytes: &[u8]) {
        self.reserve(bytes.len());
        self.last.put_slice(bytes);
        self.queued += bytes.len();
    }

    /// Appends a run.
    pub fn push_run(&mut self, run: Bytes) {
        self.finish_block();
        self.queued += run.len();
        self.full.push_back(run);
    }

    /// Offers the blocks, oldest first, until `take` refuses one. That block and later ones stay queued.
    #[inline]
    pub fn hand_over(&mut self, mut take: impl FnMut(&Bytes) -> bool) {
        self.finish_block();
        while let Some(block) = self.full.pop_front_if(|block| take(block)) {
            self.queued -= block.len();
        }
    }

    #[inline]
    fn finish_block(&mut self) {
        if !self.last.is_empty() {
            self.full.push_back(self.last.split().freeze());
        }
    }

    /// Reserves contiguous space. Blocks have a uniform size, so memory that QUIC releases can be reused.
    fn reserve(&mut self, bytes: usize) {
        if self.last.capacity() - self.last.len() < bytes {
            self.finish_block();
            self.last.reserve(bytes.max(BLOCK_BYTES));
        }
    }

    /// Writes as much as the stream accepts, up to `bytes_max`. Returns the bytes written.
    ///
    /// # Errors
    /// Anything but [`WriteError::Blocked`].
    pub(super) fn flush(&mut self, stream: &mut SendStream<'_>, bytes_max: usize) -> Result<usize, WriteError> {
        self.finish_block();
        let mut left = bytes_max;
        while let Some(block) = self.full.front_mut().filter(|_| left > 0) {
            let bytes = match stream.write_chunks(&mut [block.slice(..left.min(block.len()))]) {
                Ok(written) => written.bytes,
                Err(WriteError::Blocked) => break,
                Err(error) => return Err(error),
            };
            block.advance(bytes);
            (self.queued, left) = (self.queued - bytes, left - bytes);
            self.full.pop_front_if(|block| block.is_empty());
        }
        Ok(bytes_max - left)
    }
}

/// Takes the first message off a run. None at its end.
pub fn next_message(run: &mut Bytes) -> Option<Bytes> {
    let length = length_of(run)?;
    run.advance(PREFIX_BYTES);
    Some(run.split_to(length))
}

/// Reads the length prefix, if it is complete.
fn length_of(bytes: &[u8]) -> Option<usize> {
    bytes.first_chunk().map(|length| u32::from_le_bytes(*length) as usize)
}

/// A length prefix exceeds the message limit.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct TooLong {
    /// The announced length.
    pub(super) bytes: usize,
}

/// Cuts a stream into runs.
#[derive(Debug, Default)]
pub(super) struct Incoming {
    /// An incomplete message, including its length prefix.
    cut: BytesMut,
}

impl Incoming {
    /// Consumes the next bytes of the stream and emits the completed messages. Messages wholly within `chunk` are
    /// emitted as one slice of it; a split message is reassembled. Its memory is allocated only after its length has
    /// been checked against `bytes_max`.
    pub(super) fn take(
        &mut self,
        mut chunk: Bytes,
        bytes_max: usize,
        mut emit: impl FnMut(Bytes),
    ) -> Result<(), TooLong> {
        while !self.cut.is_empty() {
            let missing = PREFIX_BYTES + announced(&self.cut, bytes_max)?.unwrap_or(0) - self.cut.len();
            if missing == 0 {
                emit(std::mem::take(&mut self.cut).freeze());
            } else if chunk.is_empty() {
                return Ok(());
            } else {
                self.cut.reserve(missing);
                self.cut.put(chunk.split_to(missing.min(chunk.len())));
            }
        }
        let mut end = 0;
        while let Some(length) = length_of(&chunk[end..])
            && length <= bytes_max
            && PREFIX_BYTES + length <= chunk.len() - end
        {
            end += PREFIX_BYTES + length;
        }
        if end > 0 {
            emit(chunk.split_to(end));
        }
        if !chunk.is_empty() {
            self.cut.reserve(PREFIX_BYTES + announced(&chunk, bytes_max)?.unwrap_or(0));
            self.cut.put(chunk);
        }
        Ok(())
    }
}

/// The length of the message that begins here, once that is known.
fn announced(bytes: &[u8], bytes_max: usize) -> Result<Option<usize>, TooLong> {
    match length_of(bytes) {
        Some(bytes) if bytes > bytes_max => Err(TooLong { bytes }),
        length => Ok(length),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stream_of(messages: &[Vec<u8>]) -> Bytes {
        let mut blocks = Blocks::default();
        messages.iter().for_each(|message| blocks.push(message));
        let (mut all, queued) = (Vec::new(), blocks.queued());
        blocks.hand_over(|block| {
            let mut run = block.clone();
            while next_message(&mut run).is_some() {}
            assert!(run.is_empty(), "a block is whole messages");
            all.extend_from_slice(block);
            true
        });
        assert_eq!((queued, blocks.queued(), blocks.is_empty()), (all.len(), 0, true));
        all.into()
    }

    #[test]
    fn messages_come_out_whole_however_the_stream_is_cut() {
        let sizes = [0, 1, 3, 0, 0, 70_000, 4, 65_536, 2];
        let messages: Vec<Vec<u8>> = sizes.iter().map(|size| (0..*size).map(|at| (at % 251) as u8).collect()).collect();
        let stream = stream_of(&messages);
        for cut in [1, 2, 3, 5, 1452, 100_000, usize::MAX] {
            let mut incoming = Incoming::default();
            let (mut rest, mut got) = (stream.clone(), Vec::new());
            while !rest.is_empty() {
                let chunk = rest.split_to(cut.min(rest.len()));
                let each = |mut run| got.extend(std::iter::from_fn(|| next_message(&mut run)));
                incoming.take(chunk, 70_000, each).expect("none is too long");
            }
            assert_eq!(got, messages, "cut every {cut}");
        }
    }

    #[test]
    fn what_lies_in_a_chunk_as_a_whole_is_not_copied() {
        let stream = stream_of(&vec![vec![7; 100]; 10]);
        let (mut incoming, mut runs) = (Incoming::default(), Vec::new());
        for chunk in [stream.slice(..500), stream.slice(500..)] {
            incoming.take(chunk, 100, |run| runs.push(run)).expect("none is too long");
        }
        let lengths: Vec<usize> = runs.iter().map(Bytes::len).collect();
        assert_eq!(lengths, [4 * 104, 104, 5 * 104], "the one that was cut is by itself");
        assert_eq!((runs[0].as_ptr(), runs[2].as_ptr()), (stream.as_ptr(), stream[520..].as_ptr()));
    }

    #[test]
    fn a_block_that_is_refused_stays_and_what_comes_later_is_behind_it() {
        let mut blocks = Blocks::default();
        blocks.push(b"one");
        blocks.hand_over(|_| false);
        blocks.push_run(stream_of(&[b"two".to_vec(), b"three".to_vec()]));
        blocks.push(b"four");
        let mut got = Vec::new();
        blocks.hand_over(|block| {
            let mut run = block.clone();
            got.extend(std::iter::from_fn(|| next_message(&mut run)));
            true
        });
        assert_eq!(got, [&b"one"[..], b"two", b"three", b"four"]);
        assert_eq!(blocks.queued(), 0);
    }

    #[test]
    fn a_message_over_the_limit_is_refused_by_its_length_alone() {
        let mut incoming = Incoming::default();
        let mut got = 0;
        let chunk = stream_of(&[vec![1; 8], vec![1; 9]]).slice(..4 + 8 + 4);
        assert_eq!(incoming.take(chunk, 8, |_| got += 1), Err(TooLong { bytes: 9 }));
        assert_eq!(got, 1);
        assert!(incoming.cut.capacity() < 9 + PREFIX_BYTES + 64, "nothing was set aside for it");
    }
}
