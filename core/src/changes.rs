//! The encoded record changes of a machine in one turn. They become one entry of the range's log, which every replica
//! applies to the range's key-value space.
//!
//! An operation is its kind, the key with a two-byte length, and for puts the value with a four-byte length. Lengths
//! are little-endian.
//!
//! A record that names a [blob](crate::blob) has a second record, its *reference*. So a host finds the blobs of an
//! entry, a snapshot or a whole range without knowing the machine's records.

use crate::blob::{Blob, BlobId};
use crate::span::Span;
use crate::time::Instant;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// Kinds of operations.
const PUT: u8 = 1;
const PUT_FRESH: u8 = 2;
const DELETE: u8 = 3;

/// The changes of most turns fit into this, so their buffer need not grow.
const USUAL_BYTES: usize = 512;

/// The first byte of a reference's key. The key of its record follows. No machine has other keys that begin so.
pub const REFERENCE: u8 = 0;

/// The key of a retain range's horizon, which a repair deletes. Release 0.5 reads nothing from there on.
pub const HORIZON_KEY: &[u8] = &[3];

/// The keys of all references.
pub fn reference_keys() -> Span {
    Span::new(&[REFERENCE], &[REFERENCE + 1])
}

/// The blob of a record, if the record is a reference.
#[inline]
pub fn referenced_blob(key: &[u8], value: &[u8]) -> Option<BlobId> {
    (key.first() == Some(&REFERENCE)).then(|| BlobId::decode(value))?
}

/// Why a change or a record cannot be decoded. The input read so far has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum RecordError {
    /// The input is longer than any record may be.
    TooLong,
    /// The input ends too early.
    Truncated,
    /// The input has trailing bytes.
    Trailing,
    /// The format version is unknown.
    Format(u8),
    /// A string is not UTF-8.
    Utf8,
    /// The named field has an invalid value.
    Value(&'static str),
    /// Another record says that this must be stored, but it is not.
    Missing(&'static str),
}

impl core::fmt::Display for RecordError {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::TooLong => f.write_str("longer than any record may be"),
            Self::Truncated => f.write_str("ends too early"),
            Self::Trailing => f.write_str("goes on after its end"),
            Self::Format(format) => write!(f, "in format {format}, which this version does not read"),
            Self::Utf8 => f.write_str("a string is not UTF-8"),
            Self::Value(field) => write!(f, "no such {field}"),
            Self::Missing(what) => write!(f, "{what} is missing"),
        }
    }
}

impl core::error::Error for RecordError {}

/// A buffer of encoded changes.
#[derive(Debug, Default)]
pub struct Changes {
    bytes: Vec<u8>,
    /// How many of the bytes need no entry of their own, and until when.
    postponed: Option<(usize, Instant)>,
    batch: u16,
    required: Vec<Arc<Blob>>,
}

/// One change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Change<'a> {
    /// A key is set.
    Put {
        /// The key.
        key: &'a [u8],
        /// The value.
        value: &'a [u8],
        /// The machine knows that the key was absent.
        fresh: bool,
    },
    /// A key is removed.
    Delete {
        /// The key.
        key: &'a [u8],
    },
}

impl Changes {
    /// An empty buffer.
    pub const fn new() -> Self {
        Self { bytes: Vec::new(), postponed: None, batch: 0, required: Vec::new() }
    }

    /// Whether there are no changes.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Whether there are changes that must be written now. The postponed ones are written with them.
    #[inline]
    pub fn is_due(&self) -> bool {
        self.bytes.len() > self.postponed.map_or(0, |(bytes, _)| bytes)
    }

    /// When the owner must call [`Self::hasten_if_due`].
    #[inline]
    pub fn postponed_until(&self) -> Option<Instant> {
        self.postponed.map(|(_, until)| until)
    }

    /// Lets all changes so far wait for the next one. No effect waits for them meanwhile. An earlier deadline stays.
    #[inline]
    pub fn postpone(&mut self, until: Instant) {
        self.postponed = Some((self.bytes.len(), self.postponed_until().unwrap_or(until)));
    }

    /// Makes the postponed changes due.
    pub const fn hasten(&mut self) {
        self.postponed = None;
    }

    /// The same, if they have waited until their deadline.
    #[inline]
    pub fn hasten_if_due(&mut self, now: Instant) {
        self.postponed.take_if(|(_, until)| *until <= now);
    }

    /// The encoded size in bytes.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Makes room for about `bytes` more, so that a large record does not grow the buffer step by step.
    #[inline]
    pub fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(bytes.max(USUAL_BYTES.saturating_sub(self.bytes.len())));
    }

    /// Sets a key to what `value` appends. `fresh` claims that the key is absent.
    ///
    /// # Panics
    /// If key or value is too long for its length field. The machines limit both.
    pub fn put(&mut self, key: &[u8], fresh: bool, value: impl FnOnce(&mut Vec<u8>)) {
        self.begin(if fresh { PUT_FRESH } else { PUT }, key);
        let length_at = self.bytes.len();
        self.bytes.extend_from_slice(&[0; 4]);
        value(&mut self.bytes);
        let len = u32::try_from(self.bytes.len() - length_at - 4).expect("a record is far smaller than 4 GiB");
        self.bytes[length_at..length_at + 4].copy_from_slice(&len.to_le_bytes());
    }

    /// Removes a key.
    ///
    /// # Panics
    /// As [`Self::put`].
    #[inline]
    pub fn delete(&mut self, key: &[u8]) {
        self.begin(DELETE, key);
    }

    /// Notes that the record with this key names a blob.
    pub fn put_reference(&mut self, key: &[u8], fresh: bool, blob: BlobId) {
        self.put(&[&[REFERENCE], key].concat(), fresh, |out| out.extend(blob.encode()));
    }

    /// Notes that the record with this key no longer names a blob.
    pub fn delete_reference(&mut self, key: &[u8]) {
        self.delete(&[&[REFERENCE], key].concat());
    }

    /// The changes so far must not be written before this blob is.
    pub fn require(&mut self, blob: &Arc<Blob>) {
        if self.is_due() {
            self.required.push(blob.clone());
        }
    }

    /// Whether they [require](Self::require) any.
    pub const fn requires_blobs(&self) -> bool {
        !self.required.is_empty()
    }

    /// Takes the blobs that the changes [require](Self::require). Call it before [`Self::take`].
    pub fn take_required(&mut self) -> Vec<Arc<Blob>> {
        core::mem::take(&mut self.required)
    }

    /// The blobs to which the changes in `bytes` add references.
    pub fn blobs(bytes: &[u8]) -> impl Iterator<Item = BlobId> {
        Self::read(bytes).filter_map(|change| match change {
            Ok(Change::Put { key, value, .. }) => referenced_blob(key, value),
            _ => None,
        })
    }

    #[inline]
    fn begin(&mut self, kind: u8, key: &[u8]) {
        let len = u16::try_from(key.len()).expect("keys are shorter than 64 KiB");
        if self.bytes.capacity() == 0 {
            self.bytes.reserve(USUAL_BYTES);
        }
        self.bytes.push(kind);
        self.bytes.extend_from_slice(&len.to_le_bytes());
        self.bytes.extend_from_slice(key);
    }

    /// Takes the encoded changes and leaves the buffer empty.
    #[inline]
    pub fn take(&mut self) -> Vec<u8> {
        core::mem::replace(self, Self { batch: self.batch.wrapping_add(1), ..Self::new() }).bytes
    }

    /// How often the changes have been taken. It wraps around.
    pub const fn batch(&self) -> u16 {
        self.batch
    }

    /// The changes in `bytes`, in order. The iterator ends after the first error.
    pub fn read(bytes: &[u8]) -> impl Iterator<Item = Result<Change<'_>, RecordError>> {
        let mut rest = bytes;
        core::iter::from_fn(move || {
            if rest.is_empty() {
                return None;
            }
            let change = read(&mut rest);
            if change.is_err() {
                rest = &[];
            }
            Some(change)
        })
    }
}

#[inline]
fn array<const N: usize>(rest: &mut &[u8]) -> Result<[u8; N], RecordError> {
    let (head, tail) = rest.split_first_chunk::<N>().ok_or(RecordError::Truncated)?;
    *rest = tail;
    Ok(*head)
}

#[inline]
fn read<'a>(rest: &mut &'a [u8]) -> Result<Change<'a>, RecordError> {
    let [kind] = array(rest)?;
    let len = u16::from_le_bytes(array(rest)?);
    let key = rest.split_off(..usize::from(len)).ok_or(RecordError::Truncated)?;
    let fresh = match kind {
        DELETE => return Ok(Change::Delete { key }),
        PUT => false,
        PUT_FRESH => true,
        _ => return Err(RecordError::Value("kind of change")),
    };
    let len = u32::from_le_bytes(array(rest)?);
    let value = rest.split_off(..len as usize).ok_or(RecordError::Truncated)?;
    Ok(Change::Put { key, value, fresh })
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    type Op = (Vec<u8>, Option<Vec<u8>>, bool);

    fn written(ops: &[Op]) -> Vec<u8> {
        let mut changes = Changes::new();
        for (key, value, fresh) in ops {
            match value {
                Some(value) => changes.put(key, *fresh, |out| out.extend_from_slice(value)),
                None => changes.delete(key),
            }
        }
        changes.take()
    }

    fn ops() -> impl Strategy<Value = Vec<Op>> {
        let bytes = || prop::collection::vec(any::<u8>(), 0..40);
        prop::collection::vec((bytes(), prop::option::of(bytes()), any::<bool>()), 0..8)
    }

    proptest! {
        #[test]
        fn what_was_written_is_read_and_a_part_of_it_is_refused_or_a_whole_number_of_changes(ops in ops(), cut in 0_usize..200) {
            let bytes = written(&ops);
            let read: Vec<_> = Changes::read(&bytes).map(|change| change.expect("just written")).collect();
            let expected: Vec<_> = (ops.iter())
                .map(|(key, value, fresh)| match value {
                    Some(value) => Change::Put { key, value, fresh: *fresh },
                    None => Change::Delete { key },
                })
                .collect();
            prop_assert_eq!(&read, &expected);
            let part: Vec<_> = Changes::read(&bytes[..cut.min(bytes.len())]).collect();
            let whole = part.iter().take_while(|change| change.is_ok()).count();
            prop_assert!(part.len() - whole <= 1, "nothing follows an error");
            prop_assert!(part.iter().flatten().eq(&expected[..whole]));
        }
    }
}
