//! What the hosts of two nodes send each other.
//!
//! A *frame* is a list of *parts*, each of which concerns one range. Nodes have different numbers of shards, so the
//! receiver [splits](Frame::split) a frame by range. The order of variants and fields is part of the wire format, also
//! in Raft's messages. The sender is not trusted: a malformed frame is rejected as a whole.

use crate::kv::Pair;
use bifro_core::ids::RangeId;
use bifro_raft::limits::MESSAGE_ENTRIES_MAX;
use bifro_raft::{Body, Entry, EntryKind, LogId, Message};
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;

/// The size at which a frame is closed. A single part may be larger, because a message holds at least one entry.
const FRAME_BYTES: usize = 1 << 20;
/// A new frame has room for so many parts.
const USUAL_PARTS: usize = 8;
/// About the size of a part without its entries or records.
const PART_BYTES: usize = 16;
/// A key's length field has two bytes wherever keys are written.
const KEY_BYTES_MAX: usize = u16::MAX as usize;

/// A message about one range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Part {
    /// A Raft message between two replicas.
    Raft(Message),
    /// Requests a chunk of a snapshot.
    Fetch {
        /// The snapshot's last entry, which identifies it.
        last: LogId,
        /// First key wanted.
        from: Vec<u8>,
    },
    /// A chunk of a snapshot.
    Chunk {
        /// The snapshot's last entry.
        last: LogId,
        /// The `from` of the request.
        from: Vec<u8>,
        /// Keys and values, in key order.
        #[serde(with = "pairs")]
        pairs: Vec<Pair>,
        /// The first key of the next chunk, if there is one.
        next: Option<Vec<u8>>,
    },
    /// The sender does not have the requested snapshot.
    NoSnapshot {
        /// The snapshot's last entry.
        last: LogId,
    },
    /// The sender has applied its own removal, and asks whether it is still removed. There is no reply if it is a
    /// member again, or if the receiver does not know.
    IsMember,
    /// The committed membership does not include the receiver.
    NotMember {
        /// The entry that set this membership, or a later one.
        since: LogId,
        /// The membership was still the same at this entry.
        as_of: LogId,
    },
}

/// Serde would otherwise handle keys and values byte by byte.
mod pairs {
    use crate::kv::Pair;
    use serde::{Deserialize, Deserializer, Serializer};
    use serde_bytes::Bytes;

    pub(super) fn serialize<S: Serializer>(pairs: &[Pair], to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(pairs.iter().map(|(key, value)| (Bytes::new(key), Bytes::new(value))))
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Pair>, D::Error> {
        let pairs = Vec::<(&[u8], &[u8])>::deserialize(from)?;
        Ok(pairs.into_iter().map(|(key, value)| (key.into(), value.into())).collect())
    }
}

impl Part {
    /// Whether it is a heartbeat or belongs to an election.
    pub(super) const fn is_urgent(&self) -> bool {
        use Body::{Heartbeat, HeartbeatReply, PreVote, PreVoteReply, TimeoutNow, Vote, VoteReply};
        let Self::Raft(Message { body, .. }) = self else { return false };
        matches!(body, PreVote { .. } | PreVoteReply { .. } | Vote { .. } | VoteReply { .. } | TimeoutNow)
            || matches!(body, Heartbeat { .. } | HeartbeatReply { .. })
    }

    fn bytes(&self) -> usize {
        let content = match self {
            Self::Raft(Message { body: Body::Append { entries, .. }, .. }) => entries.iter().map(Entry::cost).sum(),
            Self::Chunk { pairs, .. } => pairs.iter().map(|(key, value)| key.len() + value.len()).sum(),
            _ => 0,
        };
        PART_BYTES + content
    }

    fn is_well_formed(&self) -> bool {
        let is_key = |key: &[u8]| key.len() <= KEY_BYTES_MAX;
        match self {
            Self::Raft(Message { body: Body::Append { entries, .. }, .. }) => {
                let is_bad = |entry: &Entry| matches!(&entry.kind, EntryKind::Membership(it) if !it.is_well_formed());
                entries.len() <= MESSAGE_ENTRIES_MAX && !entries.iter().any(is_bad)
            }
            Self::Raft(Message { body: Body::SnapshotOffer { meta, .. }, .. }) => meta.membership.is_well_formed(),
            Self::Fetch { from, .. } => is_key(from),
            Self::Chunk { from, pairs, next, .. } => {
                is_key(from) && next.as_deref().is_none_or(is_key) && pairs.iter().all(|(key, _)| is_key(key))
            }
            Self::Raft(_) | Self::NoSnapshot { .. } | Self::IsMember | Self::NotMember { .. } => true,
        }
    }
}

/// Parts for one peer, in order. Its entries share their data with the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Frame(pub(super) Vec<(RangeId, Part)>);

impl Frame {
    /// About its encoded size.
    pub fn bytes(&self) -> usize {
        self.0.iter().map(|(_, part)| part.bytes()).sum()
    }

    /// Splits a peer's frame among the local shards. `home` gives the shard of a range. `None` if it is malformed.
    pub fn split(self, home: impl Fn(RangeId) -> u16) -> Option<SmallVec<(u16, Self), 1>> {
        let first = self.0.first().map(|(range, _)| home(*range))?;
        if !self.0.iter().all(|(_, part)| part.is_well_formed()) {
            return None;
        }
        if self.0.iter().all(|(range, _)| home(*range) == first) {
            return Some(SmallVec::from([(first, self)]));
        }
        let mut shares = SmallVec::<(u16, Self), 1>::new();
        for (range, part) in self.0 {
            let shard = home(range);
            match shares.iter_mut().find(|(other, _)| *other == shard) {
                Some((_, frame)) => frame.0.push((range, part)),
                None => shares.push((shard, Self(vec![(range, part)]))),
            }
        }
        Some(shares)
    }
}

/// Builds one frame.
#[derive(Debug)]
pub(super) struct FrameWriter {
    frame: Frame,
    bytes: usize,
}

impl Default for FrameWriter {
    fn default() -> Self {
        Self { frame: Frame(Vec::with_capacity(USUAL_PARTS)), bytes: 0 }
    }
}

impl FrameWriter {
    pub(super) const fn is_full(&self) -> bool {
        self.bytes >= FRAME_BYTES
    }

    pub(super) fn push(&mut self, range: RangeId, part: Part) {
        self.bytes += part.bytes();
        self.frame.0.push((range, part));
    }

    pub(super) fn finish(self) -> Frame {
        self.frame
    }
}

#[cfg(test)]
mod tests;
