//! Submits batches to the write-ahead log and handles its events: durability, refusals and fetched entries.

use super::entry::from_wal;
use super::range::RefusedAppend;
use super::shard::{Host, Submitted, Written};
use crate::wal::{WalEntry, WalError, WalEvent};
use bifro_core::ids::RangeId;
use bifro_core::time::Instant;
use bifro_core::timing::STORAGE_RETRY;
use bifro_raft::{FetchError, FetchId, Index, WriteId};
use std::time::Duration;

/// The minimum interval between warnings that the log refuses entries, across all ranges.
const WARNING_INTERVAL: Duration = Duration::from_secs(60);

impl Host {
    /// Submits the pending batch to the log.
    pub(super) fn submit(&mut self, now: Instant) {
        if self.batch.is_empty() {
            return;
        }
        match self.wal.submit(std::mem::take(&mut self.batch)) {
            Ok(token) => {
                let writes = std::mem::take(&mut self.batch_writes);
                self.submitted.push_back(Submitted { token, at: now, writes });
            }
            // The log's queue is full. Keep adding to this batch until there is room.
            Err(batch) => self.batch = batch,
        }
    }

    pub(super) fn handle_wal_event(&mut self, now: Instant, event: WalEvent) {
        match event {
            WalEvent::Durable { token } => {
                while let Some(Submitted { writes, .. }) = self.submitted.pop_front_if(|batch| batch.token <= token) {
                    for written in writes {
                        match written {
                            Written::Group(range, write) => self.handle_durable(now, range, write),
                            Written::Removal(range) => self.handle_removal_durable(range),
                        }
                    }
                }
            }
            WalEvent::Refused { group, from, error, .. } => {
                let id = RangeId(group.0);
                let Some(range) = self.ranges.get_mut(&id) else { return };
                let durable = range.refused.and_then(|refused| refused.durable);
                let first = range.refused.map_or(from, |refused| refused.from.0.min(from));
                range.refused = Some(RefusedAppend { from: Index(first), retry_at: now + STORAGE_RETRY, durable });
                self.refused.insert(id);
                let warned_at =
                    self.refusal.map(|(warned_at, _)| warned_at).filter(|at| now.since(*at) < WARNING_INTERVAL);
                if warned_at.is_none() {
                    tracing::warn!(range = %id, %error, "the log takes no more entries; they are kept in memory and tried again");
                }
                self.refusal = Some((warned_at.unwrap_or(now), now));
            }
            WalEvent::Pinned { group } => {
                let id = RangeId(group.0);
                let (Some(range), Some(log)) = (self.ranges.get_mut(&id), self.multi.group(id)) else { return };
                let checkpointed = Index(range.space.checkpointed());
                if range.applied_id().index > checkpointed {
                    range.is_pinning = true;
                    self.checkpoint_candidates.insert(id);
                } else if log.log_start().index < checkpointed {
                    // The checkpoint is current, so drop the entries that were kept for lagging peers.
                    range.is_unpinning = true;
                    self.compact(id, checkpointed);
                }
            }
            WalEvent::Entries { request, result, .. } => {
                // The request is unknown if the replica was removed meanwhile.
                if let Some((range, fetch)) = self.fetches.remove(&request) {
                    self.handle_entries(now, range, fetch, result);
                }
            }
            WalEvent::SpaceChanged(space) => self.log_space = space,
        }
    }

    fn handle_entries(&mut self, now: Instant, id: RangeId, fetch: FetchId, result: Result<Vec<WalEntry>, WalError>) {
        let entries = match result {
            Ok(entries) => entries.iter().map(from_wal).collect::<Option<Vec<_>>>().ok_or(FetchError::Failed),
            Err(WalError::Compacted { .. }) => Err(FetchError::Compacted),
            Err(_) => Err(FetchError::Failed),
        };
        if entries == Err(FetchError::Failed) {
            tracing::error!(range = %id, "entries of the log cannot be read back; they are asked for again");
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
        if self.refusal.take_if(|(_, last)| self.refused.is_empty() && now.since(*last) > 5 * STORAGE_RETRY).is_some() {
            tracing::info!("the log takes entries again");
        }
        for id in self.refused.clone() {
            let Some(range) = self.ranges.get_mut(&id) else { continue };
            let Some(refused) = range.refused.take_if(|refused| refused.retry_at <= now) else { continue };
            self.refused.remove(&id);
            self.multi.handle_refused(now, id, refused.from);
            if let Some(write) = refused.durable {
                self.multi.handle_durable(now, id, write);
            }
        }
    }
}
