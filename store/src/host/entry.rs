//! The encoding of Raft entries and small records, in the log and in frames. Input comes from a disk or a peer, so
//! decoders return `None` if it is malformed.

use crate::wal::{Appended, Record, WalEntry};
use bifro_core::ids::NodeId;
use bifro_raft::{Entry, EntryKind, HardState, Index, LogId, Membership, SnapshotMeta, Term};
use bytes::Buf;
use std::borrow::Cow;

/// The id of the entry that precedes the log's first entry, after compaction.
pub(super) const LOG_START: Record = Record(1);

const NOOP: u8 = 0;
const DATA: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// Encodes an entry for the log as term, kind and content. The log adds the index.
#[inline]
pub(super) fn to_wal(entry: &Entry) -> Appended {
    let content = if let EntryKind::Data(data) = &entry.kind { data.clone() } else { content_of(entry).into() };
    Appended::shared(entry.id.index.0, head_of(entry), content)
}

pub(super) fn from_wal(entry: &WalEntry) -> Option<Entry> {
    read_entry(entry.index(), entry.payload())
}

/// Appends the index of an entry, the length of its log encoding in four bytes, and that encoding.
pub(super) fn write_entry(out: &mut Vec<u8>, entry: &Entry) {
    let (head, content) = (head_of(entry), content_of(entry));
    let length = u32::try_from(head.len() + content.len()).expect("an entry has far less than 4 GiB");
    out.extend_from_slice(&entry.id.index.0.to_le_bytes());
    out.extend_from_slice(&length.to_le_bytes());
    out.extend_from_slice(&head);
    out.extend_from_slice(&content);
}

/// The term and the kind.
fn head_of(entry: &Entry) -> [u8; 9] {
    let mut head = [match entry.kind {
        EntryKind::Noop => NOOP,
        EntryKind::Data(_) => DATA,
        EntryKind::Membership(_) => MEMBERSHIP,
    }; 9];
    head[..8].copy_from_slice(&entry.id.term.0.to_le_bytes());
    head
}

fn content_of(entry: &Entry) -> Cow<'_, [u8]> {
    match &entry.kind {
        EntryKind::Noop => Cow::Borrowed(&[]),
        EntryKind::Data(data) => Cow::Borrowed(data),
        EntryKind::Membership(membership) => write_membership(Vec::new(), membership).into(),
    }
}

/// Decodes the entry at `index`. `bytes` must be exactly its log encoding.
pub(super) fn read_entry(index: u64, bytes: &[u8]) -> Option<Entry> {
    let mut reader = Reader(bytes);
    let term = reader.u64()?;
    let kind = match reader.u8()? {
        NOOP => EntryKind::Noop,
        DATA => EntryKind::Data(reader.rest().into()),
        MEMBERSHIP => EntryKind::Membership(reader.membership()?.into()),
        _ => return None,
    };
    reader.ended().then_some(Entry { id: LogId::new(term, index), kind })
}

pub(super) fn write_hard_state(state: &HardState) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(33);
    bytes.extend_from_slice(&state.term.0.to_le_bytes());
    bytes.push(u8::from(state.vote.is_some()));
    bytes.extend_from_slice(&state.vote.map_or(0, |node| node.0).to_le_bytes());
    write_log_id(bytes, state.removed)
}

pub(super) fn read_hard_state(bytes: &[u8]) -> Option<HardState> {
    let mut reader = Reader(bytes);
    let term = Term(reader.u64()?);
    let has_voted = reader.bool()?;
    let node = NodeId(reader.u64()?);
    let vote = has_voted.then_some(node);
    let removed = reader.log_id()?;
    reader.ended().then_some(HardState { term, vote, removed })
}

pub(super) fn write_log_id(mut bytes: Vec<u8>, id: LogId) -> Vec<u8> {
    bytes.extend_from_slice(&id.term.0.to_le_bytes());
    bytes.extend_from_slice(&id.index.0.to_le_bytes());
    bytes
}

pub(super) fn read_log_id(bytes: &[u8]) -> Option<LogId> {
    let mut reader = Reader(bytes);
    reader.log_id().filter(|_| reader.ended())
}

/// Appends the metadata of a checkpoint.
pub(super) fn write_meta(bytes: Vec<u8>, meta: &SnapshotMeta) -> Vec<u8> {
    write_membership(write_log_id(bytes, meta.last), &meta.membership)
}

pub(super) fn read_meta(bytes: &[u8]) -> Option<SnapshotMeta> {
    let mut reader = Reader(bytes);
    let meta = SnapshotMeta { last: reader.log_id()?, membership: reader.membership()? };
    reader.ended().then_some(meta)
}

fn write_membership(mut bytes: Vec<u8>, membership: &Membership) -> Vec<u8> {
    for nodes in [&membership.voters, &membership.outgoing, &membership.learners] {
        let count = u16::try_from(nodes.len()).expect("a group has few members");
        bytes.extend_from_slice(&count.to_le_bytes());
        nodes.iter().for_each(|node| bytes.extend_from_slice(&node.0.to_le_bytes()));
    }
    bytes
}

/// Reads fields from the front of a byte slice.
pub(super) struct Reader<'a>(pub(super) &'a [u8]);

impl<'a> Reader<'a> {
    /// Whether all input is consumed.
    pub(super) const fn ended(&self) -> bool {
        self.0.is_empty()
    }

    fn rest(&mut self) -> &'a [u8] {
        std::mem::take(&mut self.0)
    }

    /// Reads a byte string with a four-byte length prefix.
    pub(super) fn sized(&mut self) -> Option<&'a [u8]> {
        let len = self.0.try_get_u32_le().ok()?;
        self.0.split_off(..len as usize)
    }

    fn u8(&mut self) -> Option<u8> {
        self.0.try_get_u8().ok()
    }

    fn bool(&mut self) -> Option<bool> {
        match self.u8()? {
            0 => Some(false),
            1 => Some(true),
            _ => None,
        }
    }

    pub(super) fn u64(&mut self) -> Option<u64> {
        self.0.try_get_u64_le().ok()
    }

    fn log_id(&mut self) -> Option<LogId> {
        Some(LogId { term: Term(self.u64()?), index: Index(self.u64()?) })
    }

    fn membership(&mut self) -> Option<Membership> {
        let mut nodes = || {
            let count = self.0.try_get_u16_le().ok()?;
            (0..count).map(|_| self.u64().map(NodeId)).collect::<Option<Vec<_>>>()
        };
        let membership = Membership { voters: nodes()?, outgoing: nodes()?, learners: nodes()? };
        membership.is_well_formed().then_some(membership)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries() -> Vec<Entry> {
        let members = Membership::new([NodeId(3), NodeId(1)], [NodeId(2)]);
        let kinds = [EntryKind::Noop, EntryKind::Data(b"x"[..].into()), EntryKind::Membership(members.into())];
        (1..).zip(kinds).map(|(index, kind)| Entry { id: LogId::new(4, index), kind }).collect()
    }

    #[test]
    fn entries_and_records_are_read_as_they_were_written_and_nothing_else_is() {
        for entry in entries() {
            let wal = WalEntry::from(&to_wal(&entry));
            assert_eq!(from_wal(&wal), Some(entry.clone()));
            let cut = WalEntry::new(wal.index(), &wal.payload()[..8]);
            assert_eq!(from_wal(&cut), None, "{entry:?} without its kind");
        }
        let state = HardState { term: Term(7), vote: Some(NodeId(1)), removed: LogId::new(2, 3) };
        let bytes = write_hard_state(&state);
        assert_eq!((read_hard_state(&bytes), read_hard_state(&bytes[1..])), (Some(state), None));
        let meta = SnapshotMeta { last: LogId::new(2, 9), membership: Membership::single(NodeId(5)) };
        let bytes = write_meta(Vec::new(), &meta);
        assert_eq!((read_meta(&bytes), read_meta(&bytes[..bytes.len() - 1])), (Some(meta), None));
    }
}
