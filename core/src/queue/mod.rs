//! Queues: replicated logs of messages that wait for workers or for a connector.
//!
//! A queue has *partitions*. Each lives in a range, subscribes to the queue's filters, and has two logs: its backlog
//! and its dead letters. One *reader* at a time consumes the backlog. A log is stored as numbered *chunks* of entries.
//! A reader that must remember earlier messages keeps a *journal* in a third log.

mod entry;
mod layout;
mod note;
mod pool;

pub use entry::{Entries, EntryId, PartitionEntry};
pub use layout::{FIRST_QUEUE_SUBSCRIPTION, KEY_LEVEL_MAX, PARTITIONS_MAX, PartitionId, Share};
pub use note::{JournalEntry, NOTE_ITEMS_MAX, Note, Settlement};
pub use pool::{Pool, Stake, Usage};

use crate::ids::{PublisherKey, keyed_hash};
use crate::tenant::TenantName;
use alloc::boxed::Box;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};

/// A worker subscribes to this prefix and the name of a queue.
pub const WORKER_PREFIX: &str = "$queue/";

/// Presence events are published under this prefix and the client id, if a queue of the tenant has such a filter.
pub const PRESENCE_PREFIX: &str = "$SYS/presence/";

/// The publisher of what a connector brings in. Its own queue skips these messages, so they never go back.
pub fn connector_key(queue: &str) -> PublisherKey {
    PublisherKey(keyed_hash(0, &[b"connector", queue.as_bytes()]))
}

/// One of the logs of a partition.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogKind {
    /// The messages that wait for the reader.
    Backlog,
    /// The messages that the reader has given up.
    DeadLetters,
    /// Only readers use it, so no request and no backup can name it.
    #[serde(skip)]
    Journal,
}

/// A place between two entries of a log. Later places are greater.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The entries that the log has ever had before this place.
    pub messages: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The chunk of the next entry.
    pub chunk: u64,
    /// Where that entry begins in its chunk.
    pub offset: u64,
}

/// Entries that follow one another in a log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// The place before the first entry.
    pub from: Position,
    /// Whole chunks. The first may begin before `from`.
    pub chunks: Vec<Entries>,
}

impl Batch {
    /// Each entry, with the place behind it.
    pub fn iter(&self) -> impl Iterator<Item = (PartitionEntry<'_>, Position)> {
        let mut at = self.from;
        core::iter::from_fn(move || {
            let chunk = self.chunks.get((at.chunk - self.from.chunk) as usize)?.as_bytes();
            let mut rest = chunk.get(at.offset as usize..)?;
            let entry = PartitionEntry::read(&mut rest)?;
            let end = (chunk.len() - rest.len()) as u64;
            (at.messages, at.bytes) = (at.messages + 1, at.bytes + end - at.offset);
            (at.chunk, at.offset) = if rest.is_empty() { (at.chunk + 1, 0) } else { (at.chunk, end) };
            Some((entry, at))
        })
    }

    /// Gives each entry the incarnation that follows from its ordinal and its present incarnation.
    pub fn set_incarnations(&mut self, new: impl Fn(u64, u64) -> u64) {
        let mut next = self.from;
        let starts = self.iter().map(|(entry, behind)| (core::mem::replace(&mut next, behind), entry.id.incarnation));
        for (at, old) in Vec::from_iter(starts) {
            let chunk = &mut self.chunks[(at.chunk - self.from.chunk) as usize];
            chunk.set_incarnation(at.offset as usize, new(at.messages, old));
        }
    }
}

/// What a partition accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Terms {
    /// Topic filters.
    pub filters: Vec<String>,
    /// The partition's equal share of the queue's bound. It may also use what the others leave.
    pub bytes_max: u64,
    /// A full backlog drops its oldest entries. Otherwise it refuses new ones.
    pub drops_oldest: bool,
    /// For how many seconds delivered entries are kept.
    #[serde(default)]
    pub keep_s: u32,
    /// Terms with a lower revision are outdated. Terms with revision 0 always apply.
    pub revision: u64,
}

/// An operation on a partition. It is answered when its change is durable.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum PartitionOp {
    /// Create the partition with this incarnation, or change its terms. Answered when its routes are in place.
    Declare(Terms, u64),
    /// Remove its filters. What it has stays.
    Close,
    /// Delete it with all that it has.
    Delete,
    /// Delete it, if it is closed and has nothing.
    Prune,
    /// Become the reader. All earlier readers are fenced off.
    Claim,
    /// For the reader with this epoch: the first entries of the backlog. If there are none, the answer is an empty
    /// batch, which comes when there is something to read.
    Next(u64),
    /// For the reader with this epoch: remove the backlog up to a place, and add these dead letters in the same step.
    /// Without a place, only the dead letters are added.
    Commit(u64, Option<Position>, Entries),
    /// As [`Self::Claim`], for a reader that wants the [`Note`].
    Resume,
    /// Answered as [`Self::Resume`], but the reader stays.
    Peek,
    /// As [`Self::Next`], from a place on, or from the head if that is later. It includes settled entries.
    Ahead(u64, Position),
    /// For a reader: store its progress.
    Settle(Box<Settlement>),
    /// Read a log from a place on, or from its beginning if that is later.
    Read(LogKind, Position),
    /// As [`Self::Read`], for the journal.
    ReadJournal(Position),
    /// Empty a log. The kept entries end with the backlog.
    Clear(LogKind),
    /// Move the dead letters of a batch to the backlog, as new entries. Does nothing unless they are the first ones.
    Replay(Batch),
    /// Append entries of a backup with their ids. A missing partition is created with this incarnation.
    Restore(LogKind, Entries, u64),
    /// Read the kept entries and then the backlog, from a place on. Some that were received before this time, in
    /// microseconds since 1970, are skipped.
    ReadKept(Position, u64),
    /// Answered as [`Self::Peek`], with the entries that a replay leaves out: dead letters that were delivered later.
    PeekRepeats,
    /// Deliver the entries from a place on again, with new ids. The reader is fenced off.
    Rewind {
        /// The place.
        to: Position,
        /// When the entry at that place was received.
        oldest_at_us: u64,
        /// A repetition has the same token, and no effect.
        token: u64,
    },
    /// Append entries of another queue while there is room. Their ids rise, so a repetition is skipped. The answer
    /// counts those too.
    Copy(Entries),
    /// End the kept entries.
    Forget,
    /// Share room through this pool, and drop the oldest entries if that is due. Only within a node.
    #[serde(skip)]
    Join(Arc<Pool>),
}

/// The outcome of a [`PartitionOp`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum PartitionOutcome {
    /// This shard does not serve the range of the partition.
    Elsewhere,
    /// There is no such partition.
    Missing,
    /// The node has no disk.
    Volatile,
    /// Another reader has claimed the partition.
    Fenced,
    /// The log, the tenant's quota or the disk is full.
    Full,
    /// Done. The number counts the entries that were added or removed.
    Done(u64),
    /// Answers [`PartitionOp::Claim`] with the reader's epoch.
    Claimed(u64),
    /// Answers [`PartitionOp::Resume`] with the reader's epoch, and the note of the last reader.
    Resumed(u64, Box<Note>),
    /// Answers a read.
    Batch(Box<Batch>),
}

/// The state of a log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogState {
    /// The place before its first entry.
    pub head: Position,
    /// The place behind its last entry.
    pub tail: Position,
    /// When the first entry was received, in microseconds since 1970. After a commit, the next read corrects it.
    pub oldest_at_us: u64,
}

impl LogState {
    /// Its entries.
    pub const fn messages(&self) -> u64 {
        self.tail.messages - self.head.messages
    }

    /// Their bytes.
    pub const fn bytes(&self) -> u64 {
        self.tail.bytes - self.head.bytes
    }
}

/// Selects queues. The default selects all.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct QueueSelector {
    /// Only those of this tenant.
    pub tenant: Option<String>,
    /// Only those with this name.
    pub name: Option<String>,
}

impl QueueSelector {
    /// Whether it has a queue.
    pub fn has(&self, tenant: &str, name: &str) -> bool {
        self.name.as_ref().is_none_or(|only| only == name) && self.tenant.as_ref().is_none_or(|only| only == tenant)
    }
}

/// A partition, as its leader reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PartitionReport {
    /// Its tenant.
    pub tenant: TenantName,
    /// Which partition.
    pub id: PartitionId,
    /// What it accepts.
    pub terms: Terms,
    /// Its backlog.
    pub backlog: LogState,
    /// Its dead letters.
    pub dead_letters: LogState,
    /// Messages that it has dropped because it was full.
    pub dropped: u64,
    /// Publishes that it has refused under this leader.
    pub refused: u64,
    /// Entries of the backlog that are settled, and wait for an earlier one.
    pub settled: u64,
    /// The sum of [`Settlement::expired`].
    pub expired: u64,
    /// The sum of [`Settlement::left_out`].
    pub left_out: u64,
    /// The place before the kept entries, which end at the head of the backlog.
    pub kept_from: Position,
    /// The bytes that the backlog may have now.
    pub room: u64,
    /// Whether it has [joined](PartitionOp::Join) a pool under this leader.
    pub is_pooled: bool,
}

impl PartitionReport {
    /// The entries that are kept after their delivery.
    pub const fn kept_messages(&self) -> u64 {
        self.backlog.head.messages - self.kept_from.messages
    }

    /// What it stores.
    pub const fn usage(&self) -> Usage {
        [self.backlog.bytes(), self.dead_letters.bytes(), self.backlog.head.bytes - self.kept_from.bytes]
    }
}
