//! Submits batches to the write-ahead log and handles its events: durability, refusals and fetched entries.

use super::entry::{LOG_START, from_wal, to_wal, write_hard_state, write_log_id};
use super::range::{HostedRange, RefusedAppend};
use super::shard::Host;
use crate::wal::{GroupId, Record, Space, Token, WalBatch, WalEntry, WalError, WalEvent, WalPort};
use bifro_core::ids::RangeId;
use bifro_core::range_map::RangeMap;
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::{LOG_STALLED_AFTER, STORAGE_RETRY};
use bifro_raft::{FetchError, FetchId, HardState, Index, LogId, LogWrite, WriteId};
use std::collections::{BTreeSet, HashMap, VecDeque};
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
    writes: Vec<Written>,
}

/// The party to notify when a write is durable.
#[derive(Clone, Copy, Debug)]
enum Written {
    Group(RangeId, WriteId),
    Removal(RangeId),
}

/// A shard's writes to the log, from the turn that makes them until they are durable, and its reads.
pub(super) struct Log {
    pub(super) port: WalPort,
    /// The writes of this turn.
    batch: WalBatch,
    writes: Vec<Written>,
    /// Submitted batches that are not durable yet.
    submitted: VecDeque<Submitted>,
    /// The oldest submitted batch is overdue.
    is_stalled: bool,
    stall_checked_at: Instant,
    stall_warned_at: Option<Instant>,
    /// The disk space state last reported by the log. Timers use this copy, so that they change only during a call.
    reported_space: Space,
    events: Vec<WalEvent>,
    fetches: HashMap<u64, (RangeId, FetchId)>,
    /// Ranges whose appends were refused.
    refused: BTreeSet<RangeId>,
    /// The times of the last warning about refusals and of the last refusal.
    refusal: Option<(Instant, Instant)>,
}

impl Log {
    pub(super) fn new(port: WalPort) -> Self {
        Self {
            reported_space: port.space(),
            port,
            batch: WalBatch::default(),
            writes: Vec::new(),
            submitted: VecDeque::new(),
            is_stalled: false,
            stall_checked_at: Instant::default(),
            stall_warned_at: None,
            events: Vec::new(),
            fetches: HashMap::new(),
            refused: BTreeSet::new(),
            refusal: None,
        }
    }

    pub(super) const fn is_stalled(&self) -> bool {
        self.is_stalled
    }

    pub(super) const fn reported_space(&self) -> Space {
        self.reported_space
    }

    /// The token that is durable once all writes so far are.
    pub(super) fn last_token(&self) -> Token {
        Token(self.port.submitted().0 + u64::from(!self.batch.is_empty()))
    }

    /// Adds a write of a Raft group to the batch. `is_new` says whether `state` has changed.
    pub(super) fn persist(&mut self, id: RangeId, write: WriteId, state: &HardState, is_new: bool, log: &LogWrite) {
        let group = GroupId(id.0);
        self.writes.push(Written::Group(id, write));
        match log {
            LogWrite::Nothing => {}
            LogWrite::Append(entries) => self.batch.append(group, entries.iter().map(to_wal).collect()),
            LogWrite::Restart { start, entries } => {
                // Conflicting entries after `start` must go too. Deleting the group also deletes its records.
                self.batch.delete_group(group);
                self.put_hard_state(id, state);
                self.batch.put_record(group, LOG_START, write_log_id(Vec::new(), *start));
                return self.batch.append(group, entries.iter().map(to_wal).collect());
            }
        }
        if is_new {
            self.put_hard_state(id, state);
        }
    }

    /// Adds an entry to the batch, and returns the token that is durable once the entry is.
    pub(super) fn append(&mut self, group: GroupId, entry: WalEntry) -> Token {
        self.batch.append(group, vec![entry]);
        self.last_token()
    }

    /// Drops the entries of a group before `first_kept`.
    pub(super) fn drop_before(&mut self, group: GroupId, first_kept: u64) {
        self.batch.compact_to(group, first_kept);
    }

    /// Drops all entries and records of a group.
    pub(super) fn drop_group(&mut self, group: GroupId) {
        self.batch.delete_group(group);
    }

    pub(super) fn put_hard_state(&mut self, id: RangeId, state: &HardState) {
        self.batch.put_record(GroupId(id.0), Record::HARD_STATE, write_hard_state(state));
    }

    /// Makes the log of a range begin after `start`.
    pub(super) fn compact(&mut self, id: RangeId, start: LogId, state: &HardState) {
        self.drop_before(GroupId(id.0), start.index.0 + 1);
        self.batch.put_record(GroupId(id.0), LOG_START, write_log_id(Vec::new(), start));
        // Rewrite the hard state, or it would keep its old log file alive.
        self.put_hard_state(id, state);
    }

    /// Replaces the log of a range with a tombstone.
    pub(super) fn delete(&mut self, id: RangeId, tombstone: &HardState) {
        self.refused.remove(&id);
        self.fetches.retain(|_, (fetching, _)| *fetching != id);
        self.batch.delete_group(GroupId(id.0));
        self.put_hard_state(id, tombstone);
        self.writes.push(Written::Removal(id));
    }

    /// Starts to read entries for a group. Returns false if too many reads are in progress.
    pub(super) fn fetch(
        &mut self,
        request: u64,
        of: (RangeId, FetchId),
        indexes: Range<u64>,
        bytes_max: usize,
    ) -> bool {
        let is_started = self.port.read(request, GroupId(of.0.0), indexes, bytes_max);
        if is_started {
            self.fetches.insert(request, of);
        }
        is_started
    }

    /// Submits the batch of this turn.
    pub(super) fn submit(&mut self, now: Instant) {
        if self.batch.is_empty() {
            return;
        }
        if !self.writes.is_empty() {
            self.port.hurry();
        }
        match self.port.submit(std::mem::take(&mut self.batch)) {
            Ok(token) => {
                self.submitted.push_back(Submitted { token, at: now, writes: std::mem::take(&mut self.writes) })
            }
            // The log's queue is full. Keep adding to this batch until there is room.
            Err(batch) => self.batch = batch,
        }
    }

    fn note_refusal(&mut self, now: Instant, error: &WalError) {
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

    pub(super) fn detect_stall(&mut self, now: Instant) {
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
    pub(super) fn next_timeout(&self, ranges: &RangeMap<HostedRange>) -> Option<Instant> {
        let retries = self.refused.iter().filter_map(|id| Some(ranges.get(id)?.refused?.retry_at));
        earlier(retries.min(), self.next_stall_check())
    }
}

impl Host {
    /// Nobody waits for the changes of local ranges, so the log may wait for those of other shards. That ends with
    /// the next sync, with [`Self::hurry`], or with a write of Raft.
    pub fn relax(&self) {
        if self.log.submitted.is_empty() {
            self.log.port.relax();
        }
    }

    /// Somebody waits for a change of a local range.
    #[inline]
    pub fn hurry(&self) {
        self.log.port.hurry();
    }

    /// Handles what the log has completed.
    pub(super) fn poll_log(&mut self, now: Instant) {
        self.log.port.poll(&mut self.log.events);
        let mut events = std::mem::take(&mut self.log.events);
        events.drain(..).for_each(|event| self.handle_wal_event(now, event));
        self.log.events = events;
    }

    pub(super) fn handle_wal_event(&mut self, now: Instant, event: WalEvent) {
        match event {
            WalEvent::Durable { token } => {
                while let Some(Submitted { writes, .. }) = self.log.submitted.pop_front_if(|batch| batch.token <= token)
                {
                    for written in writes {
                        match written {
                            Written::Group(range, write) => self.handle_durable(now, range, write),
                            Written::Removal(range) => self.removals.handle_durable(&mut self.kv, range),
                        }
                    }
                }
                self.apply_bundles(now, token);
                self.hurry();
            }
            WalEvent::Refused { group, from, error } if group == self.bundles.group => {
                self.bundles.handle_refused(now, from);
                self.log.note_refusal(now, &error);
            }
            WalEvent::Refused { group, from, error } => {
                let id = RangeId(group.0);
                let Some(range) = self.ranges.get_mut(&id) else { return };
                let durable = range.refused.and_then(|refused| refused.durable);
                let first = range.refused.map_or(from, |refused| refused.from.0.min(from));
                range.refused = Some(RefusedAppend { from: Index(first), retry_at: now + STORAGE_RETRY, durable });
                self.log.refused.insert(id);
                self.log.note_refusal(now, &error);
            }
            WalEvent::Pinned { group } if group.has_bundles() => self.unpin_bundles(group),
            WalEvent::Pinned { group } => {
                let id = RangeId(group.0);
                let Some(range) = self.ranges.get_mut(&id) else { return };
                let checkpointed = Index(range.space.checkpointed());
                if range.applied_id().index > checkpointed {
                    range.is_pinning = true;
                    self.checkpoints.consider(id);
                } else if self.multi.group(id).is_none_or(|log| log.log_start().index < checkpointed) {
                    // The checkpoint is current, so drop the entries that were kept for lagging peers.
                    range.is_unpinning = true;
                    self.compact(id, checkpointed);
                }
            }
            WalEvent::Entries { request, result } => {
                // The request is unknown if the replica was removed meanwhile.
                if let Some((range, fetch)) = self.log.fetches.remove(&request) {
                    self.handle_entries(now, range, fetch, result);
                }
            }
            WalEvent::SpaceChanged(space) => self.log.reported_space = space,
        }
    }

    fn handle_entries(&mut self, now: Instant, id: RangeId, fetch: FetchId, result: Result<Vec<WalEntry>, WalError>) {
        let entries = match result {
            Ok(entries) => entries.iter().map(from_wal).collect::<Option<Vec<_>>>().ok_or(FetchError::Failed),
            Err(WalError::Compacted { .. }) => Err(FetchError::Compacted),
            Err(_) => Err(FetchError::Failed),
        };
        if entries == Err(FetchError::Failed) {
            tracing::error!(range = %id, "entries of the log cannot be read back; the read is retried");
        }
        self.with_group(id, |group| group.handle_fetched(now, fetch, entries));
    }

    fn handle_durable(&mut self, now: Instant, id: RangeId, write: WriteId) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        match &mut range.refused {
            None => self.multi.handle_durable(now, id, write),
            // The write is durable except for the refused entries. It is reported when those are retried.
            Some(refused) => refused.durable = Some(write),
        }
    }

    /// Retries the appends that the log has refused.
    pub(super) fn retry_refused(&mut self, now: Instant) {
        if self
            .log
            .refusal
            .take_if(|(_, last)| self.log.refused.is_empty() && now.since(*last) > 5 * STORAGE_RETRY)
            .is_some()
        {
            tracing::info!("the log takes entries again");
        }
        self.bundles.retry(now, &mut self.log);
        for id in self.log.refused.clone() {
            let Some(range) = self.ranges.get_mut(&id) else { continue };
            let Some(refused) = range.refused.take_if(|refused| refused.retry_at <= now) else { continue };
            self.log.refused.remove(&id);
            self.multi.handle_refused(now, id, refused.from);
            if let Some(write) = refused.durable {
                self.multi.handle_durable(now, id, write);
            }
        }
    }
}
