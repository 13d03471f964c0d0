//! An entry on its way to the log. It shares its data with Raft, so the only copy is the one into the engine's batch.

use super::batch::WalEntry;
use protobuf::reflect::MessageDescriptor;
use protobuf::well_known_types::BytesValue;
use protobuf::{Clear, CodedInputStream, CodedOutputStream, Message, ProtobufResult, UnknownFields};
use raft_engine::MessageExt;
use smallvec::SmallVec;
use std::any::Any;
use std::sync::Arc;

/// Protobuf's tag for field 1, with a length. The log is read as `BytesValue`, which has only that field.
const VALUE_TAG: u8 = 1 << 3 | 2;

/// The bytes of a [`WalEntry`], in two parts.
#[derive(Clone, Debug, PartialEq)]
pub struct Appended {
    /// The index, and the start of the payload.
    head: SmallVec<u8, 24>,
    rest: Option<Arc<[u8]>>,
}

impl Appended {
    /// The payload is `head`, and then `rest`.
    #[inline]
    pub fn shared<const N: usize>(index: u64, head: [u8; N], rest: Arc<[u8]>) -> Self {
        let mut own = SmallVec::from(index.to_le_bytes());
        own.extend(&head);
        Self { head: own, rest: Some(rest) }
    }

    pub(super) fn index(&self) -> u64 {
        u64::from_le_bytes(*self.head.first_chunk().expect("it begins with its index"))
    }

    fn parts(&self) -> [&[u8]; 2] {
        [&self.head, self.rest.as_deref().unwrap_or_default()]
    }

    pub(super) fn len(&self) -> usize {
        self.parts().map(<[u8]>::len).iter().sum()
    }
}

impl From<WalEntry> for Appended {
    fn from(entry: WalEntry) -> Self {
        Self { head: SmallVec::from_vec(entry.0.value), rest: None }
    }
}

impl From<&Appended> for WalEntry {
    fn from(entry: &Appended) -> Self {
        Self(BytesValue { value: entry.parts().concat(), ..BytesValue::new() })
    }
}

impl MessageExt for Appended {
    type Entry = Self;

    fn index(entry: &Self) -> u64 {
        entry.index()
    }
}

/// The engine takes only Protobuf messages, and calls only `write_to_vec` on those that it writes.
impl Message for Appended {
    fn write_to_vec(&self, out: &mut Vec<u8>) -> ProtobufResult<()> {
        let mut length = self.len();
        out.push(VALUE_TAG);
        while length >= 0x80 {
            out.push(length as u8 | 0x80);
            length >>= 7;
        }
        out.push(length as u8);
        self.parts().into_iter().for_each(|part| out.extend_from_slice(part));
        Ok(())
    }

    fn is_initialized(&self) -> bool {
        true
    }

    fn as_any(&self) -> &dyn Any {
        self
    }

    fn descriptor(&self) -> &'static MessageDescriptor {
        only_written()
    }

    fn merge_from(&mut self, _: &mut CodedInputStream<'_>) -> ProtobufResult<()> {
        only_written()
    }

    fn write_to_with_cached_sizes(&self, _: &mut CodedOutputStream<'_>) -> ProtobufResult<()> {
        only_written()
    }

    fn compute_size(&self) -> u32 {
        only_written()
    }

    fn get_cached_size(&self) -> u32 {
        only_written()
    }

    fn get_unknown_fields(&self) -> &UnknownFields {
        only_written()
    }

    fn mut_unknown_fields(&mut self) -> &mut UnknownFields {
        only_written()
    }

    fn new() -> Self {
        only_written()
    }

    fn default_instance() -> &'static Self {
        only_written()
    }
}

impl Clear for Appended {
    fn clear(&mut self) {
        only_written()
    }
}

fn only_written() -> ! {
    unreachable!("the engine only writes this type")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_written_as_protobuf_would_write_the_whole_entry() {
        for bytes in [0, 1, 117, 118, 16_373, 16_374, 3 << 20] {
            let whole = WalEntry::new(7, &[&b"ab"[..], &vec![9; bytes]].concat());
            for appended in [Appended::shared(7, *b"ab", vec![9; bytes].into()), whole.clone().into()] {
                let mut written = Vec::new();
                appended.write_to_vec(&mut written).expect("it goes to memory");
                assert!(written == whole.0.write_to_bytes().expect("it goes to memory"), "{bytes} bytes");
            }
        }
    }
}
