//! The encoding of commands and records, in log entries and in stored state.
//!
//! An encoding starts with [`FORMAT`] and must be consumed completely. Integers are little-endian. Strings and byte
//! strings have a four-byte length, which is checked against the input before anything is allocated. Input comes from a
//! disk or a peer, so it is never asserted: any defect is a [`RecordError`].
//!
//! **Stored records hold wall-clock dates**, converted by a [`Calendar`], because a later process or another node reads
//! them. Encodings sent to another node hold the sender's instants unchanged, plus the send time ([`encode_message`]).

mod carried;
mod delayed;
mod stored;
#[cfg(test)]
mod tests;

pub(crate) use carried::to_local_clock;
pub use carried::{decode_client, decode_message, encode_client, encode_message};
pub use delayed::DelayEnvelope;
pub(crate) use delayed::{read_delayed, write_delayed};
pub(crate) use stored::{ReadMessage, read_client, read_message, read_view, write_client, write_message, write_view};

use crate::limits::RECORD_BYTES_MAX;
use alloc::vec::Vec;
use bifro_core::changes::RecordError;
use bifro_core::time::{Calendar, Instant};

/// Version of every encoding of this crate. A newer one is refused, not guessed at.
pub const FORMAT: u8 = 1;

/// Appends one encoding to a buffer. Only the reader checks [`RECORD_BYTES_MAX`].
#[derive(Debug)]
pub(crate) struct Writer<'a>(&'a mut Vec<u8>, Calendar);

impl<'a> Writer<'a> {
    /// Starts an encoding whose instants are written unchanged.
    pub(crate) fn begin(out: &'a mut Vec<u8>) -> Self {
        Self::dated(out, Calendar::default())
    }

    /// Starts an encoding whose instants are converted to dates.
    pub(crate) fn dated(out: &'a mut Vec<u8>, calendar: Calendar) -> Self {
        out.push(FORMAT);
        Self(out, calendar)
    }

    pub(crate) fn u8(&mut self, value: u8) {
        self.0.push(value);
    }

    pub(crate) fn u16(&mut self, value: u16) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    pub(crate) fn u32(&mut self, value: u32) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    pub(crate) fn u64(&mut self, value: u64) {
        self.0.extend_from_slice(&value.to_le_bytes());
    }

    pub(crate) fn count(&mut self, count: usize) {
        self.u32(u32::try_from(count).expect("what is counted came in packets of less than 256 MiB"));
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.0.extend_from_slice(bytes);
    }

    pub(crate) fn instant(&mut self, at: Instant) {
        self.u64(self.1.date(at).as_micros());
    }

    pub(crate) fn maybe_instant(&mut self, at: Option<Instant>) {
        self.u8(u8::from(at.is_some()));
        if let Some(at) = at {
            self.instant(at);
        }
    }
}

/// Reads one encoding.
#[derive(Debug)]
pub(crate) struct Reader<'a>(&'a [u8], Calendar);

impl<'a> Reader<'a> {
    /// Starts to read an encoding whose instants are unchanged.
    pub(crate) fn new(bytes: &'a [u8]) -> Result<Self, RecordError> {
        Self::dated(bytes, Calendar::default())
    }

    /// Starts to read an encoding whose dates are converted to instants.
    pub(crate) fn dated(bytes: &'a [u8], calendar: Calendar) -> Result<Self, RecordError> {
        if bytes.len() > RECORD_BYTES_MAX {
            return Err(RecordError::TooLong);
        }
        let mut reader = Self(bytes, calendar);
        match reader.u8()? {
            FORMAT => Ok(reader),
            other => Err(RecordError::Format(other)),
        }
    }

    fn take(&mut self, len: usize) -> Result<&'a [u8], RecordError> {
        let (head, rest) = self.0.split_at_checked(len).ok_or(RecordError::Truncated)?;
        self.0 = rest;
        Ok(head)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], RecordError> {
        let (head, rest) = self.0.split_first_chunk::<N>().ok_or(RecordError::Truncated)?;
        self.0 = rest;
        Ok(*head)
    }

    pub(crate) fn u8(&mut self) -> Result<u8, RecordError> {
        self.array().map(u8::from_le_bytes)
    }

    pub(crate) fn u16(&mut self) -> Result<u16, RecordError> {
        self.array().map(u16::from_le_bytes)
    }

    pub(crate) fn u32(&mut self) -> Result<u32, RecordError> {
        self.array().map(u32::from_le_bytes)
    }

    pub(crate) fn u64(&mut self) -> Result<u64, RecordError> {
        self.array().map(u64::from_le_bytes)
    }

    /// How many elements follow. Each takes at least a byte, so a count beyond what is left is refused.
    pub(crate) fn count(&mut self) -> Result<usize, RecordError> {
        let count = u32::from_le_bytes(self.array()?) as usize;
        if count > self.0.len() { Err(RecordError::Truncated) } else { Ok(count) }
    }

    pub(crate) fn bytes(&mut self) -> Result<&'a [u8], RecordError> {
        let len = self.count()?;
        self.take(len)
    }

    pub(crate) fn str(&mut self) -> Result<&'a str, RecordError> {
        core::str::from_utf8(self.bytes()?).map_err(|_| RecordError::Utf8)
    }

    pub(crate) fn flag(&mut self) -> Result<bool, RecordError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(RecordError::Value("flag")),
        }
    }

    pub(crate) fn instant(&mut self) -> Result<Instant, RecordError> {
        self.u64().map(|date| self.1.moment(Instant::from_micros(date)))
    }

    pub(crate) fn maybe_instant(&mut self) -> Result<Option<Instant>, RecordError> {
        if self.flag()? { self.instant().map(Some) } else { Ok(None) }
    }

    /// Whether nothing is left.
    pub(crate) fn is_at_end(&self) -> bool {
        self.0.is_empty()
    }

    /// Checks that all input is consumed.
    pub(crate) fn finish(self) -> Result<(), RecordError> {
        if self.0.is_empty() { Ok(()) } else { Err(RecordError::Trailing) }
    }
}
