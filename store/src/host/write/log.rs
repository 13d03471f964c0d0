//! Submits batches to the write-ahead log and handles its events: durability, refusals and fetched entries.

use crate::host::entry::{LOG_START, from_wal, to_wal, write_hard_state, write_log_id};
use crate::wal::{GroupId, Record, Space, Token, WalBatch, WalEntry, WalError, WalPort};
use bifro_core::ids::RangeId;
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::{LOG_STALLED_AFTER, STORAGE_RETRY};
use bifro_raft::{FetchError, FetchId, HardState, Index, LogId, LogWrite, Multi, WriteId};
use litemap::LiteMap;
use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::time::Duration;

/// The minimum interval between warnings that the log stalls or refuses entries, across all ranges.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

/// How often the shard looks at a batch that is not durable. If it is late by as much again, it has not been running.
const STALL_CHECK_INTERVAL: Duration = Duration::from_millis(500);

/// A batch that was submitted to the log.
struct Submitted {
    token: Token,
    at: Instant,
    /// How many of the log's `writes` it has.
    writes: usize,
}

/// The party to notify when a write is durable.
#[derive(Clone, Copy, Debug)]
enum Written {
    Group(RangeId, WriteId),
    Removal(RangeId),
}

/// Appends that the log refused for lack of space.
#[derive(Clone, Copy, Debug)]
struct RefusedAppend {
    /// The first index to write again.
    from: Index,
    /// When to retry.
    retry_at: Instant,
    /// The last write reported durable since the refusal, not counting the refused entries.
    durable: Option<WriteId>,
}

/// A shard's writes to the log, from the turn that makes them until they are durable, and its reads.
pub(crate) struct Log {
    pub(crate) port: WalPort,
    /// The writes of this turn.
    batch: WalBatch,
    /// How many of `writes` it has: the last ones.
    batch_writes: usize,
    /// Who waits for the submitted batches and for that of this turn, in order.
    writes: VecDeque<Written>,
    /// Submitted batches that are not durable yet.
    submitted: VecDeque<Submitted>,
    /// The oldest submitted batch is overdue.
    is_stalled: bool,
    stall_checked_at: Instant,
    stall_warned_at: Option<Instant>,
    /// The disk space state last reported by the log. Timers use this copy, so that they change only during a call.
    pub(crate) reported_space: Space,
    fetches: HashMap<u64, (RangeId, FetchId)>,
    /// Ids are never reused, so a late answer cannot reach a newer replica.
    last_request: u64,
    refused: LiteMap<RangeId, RefusedAppend>,
    /// The times of the last warning about refusals and of the last refusal.
    refusal: Option<(Instant, Instant)>,
}

impl Log {
    pub(crate) fn new(port: WalPort) -> Self {
        Self {
            reported_space: port.space(),
            port,
            batch: WalBatch::default(),
            batch_writes: 0,
            writes: VecDeque::new(),
            submitted: VecDeque::new(),
            is_stalled: false,
            stall_checked_at: Instant::default(),
            stall_warned_at: None,
            fetches: HashMap::new(),
            last_request: 0,
            refused: LiteMap::new(),
            refusal: None,
        }
    }

    pub(crate) const fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    /// The token that is durable once all writes so far are.
    pub(crate) fn last_token(&self) -> Token {
        Token(self.port.submitted().0 + u64::from(!self.batch.is_empty()))
    }

    /// Adds a write of a Raft group to the batch. `is_new` says whether `state` has changed.
    pub(crate) fn persist(&mut self, id: RangeId, write: WriteId, state: &HardState, is_new: bool, log: &LogWrite) {
        let group = GroupId(id.0);
        self.notify_later(Written::Group(id, write));
        match log {
            LogWrite::Nothing => {}
            LogWrite::Append(entries) => self.batch.append(group, entries.iter().map(to_wal)),
            LogWrite::Restart { start, entries } => {
                // Conflicting entries after `start` must go too. Deleting the group also deletes its records.
                self.batch.delete_group(group);
                self.put_hard_state(id, state);
                self.batch.put_record(group, LOG_START, write_log_id(Vec::new(), *start));
                return self.batch.append(group, entries.iter().map(to_wal));
            }
        }
        if is_new {
            self.put_hard_state(id, state);
        }
    }

    fn notify_later(&mut self, written: Written) {
        self.writes.push_back(written);
        self.batch_writes += 1;
    }

    /// Adds an entry to the batch, and returns the token that is durable once the entry is.
    pub(crate) fn append(&mut self, group: GroupId, entry: WalEntry) -> Token {
        self.batch.append(group, [entry]);
        self.last_token()
    }

    /// Drops the entries of a group before `first_kept`.
    pub(crate) fn drop_before(&mut self, group: GroupId, first_kept: u64) {
        self.batch.compact_to(group, first_kept);
    }

    /// Drops all entries and records of a group.
    pub(crate) fn drop_group(&mut self, group: GroupId) {
        self.batch.delete_group(group);
    }

    pub(crate) fn put_hard_state(&mut self, id: RangeId, state: &HardState) {
        self.batch.put_record(GroupId(id.0), Record::HARD_STATE, write_hard_state(state));
    }

    /// Makes the log of a range begin after `start`.
    pub(crate) fn compact(&mut self, id: RangeId, start: LogId, state: &HardState) {
        self.drop_before(GroupId(id.0), start.index.0 + 1);
        self.batch.put_record(GroupId(id.0), LOG_START, write_log_id(Vec::new(), start));
        // Rewrite the hard state, or it would keep its old log file alive.
        self.put_hard_state(id, state);
    }

    /// Replaces the log of a range with a tombstone.
    pub(crate) fn delete(&mut self, id: RangeId, tombstone: &HardState) {
        self.refused.remove(&id);
        self.fetches.retain(|_, (fetching, _)| *fetching != id);
        self.batch.delete_group(GroupId(id.0));
        self.put_hard_state(id, tombstone);
        self.notify_later(Written::Removal(id));
    }

    /// Starts to read entries for a group. Returns false if too many reads are in progress.
    pub(crate) fn fetch(&mut self, id: RangeId, fetch: FetchId, indexes: Range<u64>, bytes_max: usize) -> bool {
        self.last_request += 1;
        let is_started = self.port.read(self.last_request, GroupId(id.0), indexes, bytes_max);
        if is_started {
            self.fetches.insert(self.last_request, (id, fetch));
        }
        is_started
    }

    /// Passes the entries of a fetch to their group.
    pub(crate) fn handle_entries(
        &mut self,
        now: Instant,
        request: u64,
        result: Result<Vec<WalEntry>, WalError>,
        multi: &mut Multi,
    ) {
        // The request is unknown if the replica was removed meanwhile.
        let Some((id, fetch)) = self.fetches.remove(&request) else { return };
        let entries = match result {
            Ok(entries) => entries.iter().map(from_wal).collect::<Option<Vec<_>>>().ok_or(FetchError::Failed),
            Err(WalError::Compacted { .. }) => Err(FetchError::Compacted),
            Err(_) => Err(FetchError::Failed),
        };
        if entries == Err(FetchError::Failed) {
            tracing::error!(range = %id, "entries of the log cannot be read back; the read is retried");
        }
        multi.input(id).expect("a removal cancels the fetches").handle_fetched(now, fetch, entries);
    }

    /// Lets the log wait for the writes of other shards, unless a batch is under way.
    pub(crate) fn relax(&self) {
        if self.submitted.is_empty() {
            self.port.relax();
        }
    }

    /// Submits the batch of this turn.
    #[inline]
    pub(crate) fn submit(&mut self, now: Instant) {
        if !self.batch.is_empty() {
            self.submit_batch(now);
        }
    }

    fn submit_batch(&mut self, now: Instant) {
        if self.batch_writes > 0 {
            self.port.hurry();
        }
        let next = self.batch.successor();
        match self.port.submit(std::mem::replace(&mut self.batch, next)) {
            Ok(token) => {
                self.submitted.push_back(Submitted { token, at: now, writes: std::mem::take(&mut self.batch_writes) })
            }
            // The log's queue is full. Keep adding to this batch until there is room.
            Err(batch) => self.batch = batch,
        }
    }

    /// Tells the groups that their writes up to `token` are durable. Returns the ranges whose tombstones are.
    pub(crate) fn handle_durable(&mut self, now: Instant, token: Token, multi: &mut Multi) -> Vec<RangeId> {
        let mut removed = Vec::new();
        while let Some(batch) = self.submitted.pop_front_if(|batch| batch.token <= token) {
            for written in self.writes.drain(..batch.writes) {
                match written {
                    Written::Group(id, write) => match self.refused.get_mut(&id) {
                        None => multi.handle_durable(now, id, write),
                        // The write is durable except for the refused entries. It is reported when those are retried.
                        Some(refused) => refused.durable = Some(write),
                    },
                    Written::Removal(id) => removed.push(id),
                }
            }
        }
        removed
    }

    /// The log has refused the entries of a group from `from` on.
    pub(crate) fn handle_refused(&mut self, now: Instant, id: RangeId, from: Index) {
        let retry_at = now + STORAGE_RETRY;
        let refused = self.refused.entry(id).or_insert(RefusedAppend { from, retry_at, durable: None });
        refused.from = refused.from.min(from);
        refused.retry_at = retry_at;
    }

    /// Has the groups repeat the appends that the log has refused.
    pub(crate) fn retry_refused(&mut self, now: Instant, multi: &mut Multi) {
        if self.refused.is_empty() && self.refusal.is_some_and(|(_, last)| now.since(last) > 5 * STORAGE_RETRY) {
            self.refusal = None;
            tracing::info!("the log takes entries again");
        }
        for (&id, refused) in self.refused.iter().filter(|(_, refused)| refused.retry_at <= now) {
            multi.handle_refused(now, id, refused.from);
            if let Some(write) = refused.durable {
                multi.handle_durable(now, id, write);
            }
        }
        self.refused.retain(|_, refused| refused.retry_at > now);
    }

    /// Warns of a refusal, but not too often.
    pub(crate) fn note_refusal(&mut self, now: Instant, error: &WalError) {
        let warned_at = self.refusal.map(|(warned_at, _)| warned_at).filter(|at| now.since(*at) < WARNING_INTERVAL);
        if warned_at.is_none() {
            tracing::warn!(%error, "the log accepts no more entries; they stay in memory, and the write is retried");
        }
        self.refusal = Some((warned_at.unwrap_or(now), now));
    }

    fn next_stall_check(&self) -> Option<Instant> {
        let since = self.submitted.front().filter(|_| !self.is_stalled)?.at;
        Some((since.max(self.stall_checked_at) + STALL_CHECK_INTERVAL).min(since + LOG_STALLED_AFTER))
    }

    pub(crate) fn detect_stall(&mut self, now: Instant) {
        // A freeze also stops the thread that writes, so that time says nothing about the disk.
        if self.next_stall_check().is_some_and(|at| at + STALL_CHECK_INTERVAL < now) {
            self.submitted.iter_mut().for_each(|batch| batch.at = now);
        }
        self.stall_checked_at = now;
        let is_stalled = self.submitted.front().is_some_and(|first| first.at + LOG_STALLED_AFTER <= now);
        if is_stalled && self.stall_warned_at.is_none_or(|at| now.since(at) >= WARNING_INTERVAL) {
            self.stall_warned_at = Some(now);
            tracing::warn!("the disk has not confirmed a write for {} s: check the disk", LOG_STALLED_AFTER.as_secs());
        }
        self.is_stalled = is_stalled;
    }

    /// When a refused append is retried, or the disk is checked for a stall.
    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        earlier(self.refused.values().map(|refused| refused.retry_at).min(), self.next_stall_check())
    }
}
