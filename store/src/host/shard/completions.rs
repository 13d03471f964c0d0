//! Passes what the log and the key-value engine have completed to the parts that wait for it.

use super::Host;
use crate::host::entry::read_meta;
use crate::host::peers::Incoming;
use crate::host::read::Reader;
use crate::kv::{KvDone, KvError, KvSnapshot, Outcome, Page, SpaceId, Transfer};
use crate::wal::{Token, WalEvent};
use bifro_core::ids::RangeId;
use bifro_core::time::Instant;
use bifro_raft::Index;

/// Whether the job may succeed when it is repeated.
const fn may_pass(error: &KvError) -> bool {
    matches!(error, KvError::NoSpace { .. } | KvError::Corrupt { .. })
}

impl Host {
    pub(super) fn poll_log(&mut self, now: Instant) {
        let mut events = std::mem::take(&mut self.scratch.events);
        self.log.port.poll(&mut events);
        events.drain(..).for_each(|event| self.handle_wal_event(now, event));
        self.scratch.events = events;
    }

    pub(crate) fn handle_wal_event(&mut self, now: Instant, event: WalEvent) {
        match event {
            WalEvent::Durable { token } => self.handle_durable(now, token),
            WalEvent::Refused { group, from, error } => {
                self.log.note_refusal(now, &error);
                if group == self.bundles.group {
                    self.bundles.handle_refused(now, from);
                } else if self.has_replica(RangeId(group.0)) {
                    self.log.handle_refused(now, RangeId(group.0), Index(from));
                }
            }
            WalEvent::Pinned { group } if group.has_bundles() => {
                for id in self.bundles.unpin(group, &mut self.log) {
                    self.checkpoints.request(id);
                }
            }
            WalEvent::Pinned { group } => self.unpin(RangeId(group.0)),
            WalEvent::Entries { request, result } => {
                self.log.handle_entries(now, request, result, &mut self.replicas.multi)
            }
            WalEvent::SpaceChanged(space) => self.log.reported_space = space,
        }
    }

    fn handle_durable(&mut self, now: Instant, token: Token) {
        for id in self.log.handle_durable(now, token, &mut self.replicas.multi) {
            self.removals.handle_durable(&self.kv, id);
        }
        self.bundles.end_claims(token, &mut self.log);
        while let Some(entries) = self.bundles.pop_durable(token, &self.replicas.ranges) {
            for (id, entry) in entries {
                self.apply(now, id, &[entry]);
            }
        }
        self.hurry();
    }

    /// The log needs the space of a range's entries.
    fn unpin(&mut self, id: RangeId) {
        // All shards get this event.
        let Some(range) = self.replicas.ranges.get(&id) else { return };
        let checkpointed = Index(range.space.checkpointed());
        if range.is_behind() {
            self.checkpoints.request(id);
        } else if self.replicas.multi.group(id).is_none_or(|group| group.log_start().index < checkpointed) {
            self.checkpoints.keep_no_entries(id);
            self.compact(id);
        }
    }

    /// Compacts the log of a range up to its checkpoint.
    fn compact(&mut self, id: RangeId) {
        let range = &self.replicas.ranges[&id];
        match self.replicas.multi.input(id) {
            Some(group) => {
                let needed = self.offers.needed_after(group);
                self.checkpoints.compact(group, range, needed, &mut self.log);
            }
            None => self.bundles.compact(id, range, &mut self.log),
        }
    }

    pub(crate) fn poll_engine(&mut self, now: Instant) {
        let mut completed = Vec::new();
        self.kv.poll(&mut completed);
        for done in completed {
            self.checkpoints.recount_buffers();
            let id = RangeId(done.space.0);
            match done.into_transfer() {
                Ok(transfer) => self.handle_transfer(now, id, transfer),
                Err(done) => self.handle_job(now, id, done),
            }
        }
    }

    /// Handles a completed job of a range's space.
    fn handle_job(&mut self, now: Instant, id: RangeId, done: KvDone) {
        let Some(range) = self.replicas.ranges.get_mut(&id) else {
            if let Err(error) = self.removals.complete(&self.kv, id, done) {
                self.fail_engine(id, &error);
            }
            return;
        };
        let buffer_bytes = range.space.buffer_bytes();
        match range.space.complete(done) {
            Outcome::Checkpointed { snapshot, .. } => {
                self.proposals.throttle.note_freed(buffer_bytes - range.space.buffer_bytes());
                self.checkpoints.handle_done(id);
                self.compact(id);
                if let Some(snapshot) = snapshot {
                    self.offer(now, id, snapshot);
                }
            }
            Outcome::Failed { request: None, error } if may_pass(&error) => {
                self.checkpoints.handle_failed(now, id, &error);
                self.offers.withdraw(now, id, &mut self.replicas.multi);
            }
            Outcome::Failed { request: None, error } => self.fail_engine(id, &error),
            Outcome::Failed { request: Some(request), error } => self.handle_page(id, request, Err(error)),
            Outcome::Scanned { request, page } => self.handle_page(id, request, Ok(page)),
            Outcome::Again => {}
        }
    }

    fn handle_page(&mut self, id: RangeId, request: u64, page: Result<Page, KvError>) {
        match Reader::of(request) {
            Reader::Loads => self.loads.handle_page(id, request, page, &mut self.replicas.changes),
            Reader::Standbys => self.standbys.handle_page(id, self.replicas.range_mut(id), request, page),
            Reader::Marking => self.marking.handle_page(request, page),
            Reader::Reads => {
                if let Err(error) = self.reads.handle_page(request, page, &mut self.replicas.ranges) {
                    self.fail(id, &error);
                }
            }
        }
    }

    fn offer(&mut self, now: Instant, id: RangeId, snapshot: KvSnapshot) {
        match read_meta(&snapshot.state().meta) {
            Some(meta) => self.offers.handle_made(now, self.replicas.group_mut(id), meta, snapshot),
            None => (self.fatal)(&format!("{id}: the checkpoint just made has a damaged record")),
        }
    }

    fn handle_transfer(&mut self, now: Instant, id: RangeId, transfer: Transfer) {
        match transfer {
            Transfer::Read { request, snapshot, result } => {
                let (multi, outbox) = (&self.replicas.multi, &mut self.outbox);
                if let Some(chunk) = self.offers.handle_read(now, request, snapshot, result, multi, outbox) {
                    self.catch_ups.send_chunk(now, chunk, multi, outbox);
                }
            }
            Transfer::Installed { request, result } => {
                match self.installs.handle_step(now, id, request, result, &self.kv) {
                    Ok(None) => {}
                    Ok(Some(installed)) => self.adopt_snapshot(now, id, installed),
                    Err(error) if may_pass(&error) => self.fail_install(now, id, &error),
                    Err(error) => self.fail_engine(id, &error),
                }
            }
        }
    }

    /// Reopens the space, which now holds the snapshot, and notifies Raft.
    fn adopt_snapshot(&mut self, now: Instant, id: RangeId, Incoming { meta, queued, chunks, .. }: Incoming) {
        let range = self.replicas.range_mut(id);
        match self.kv.open(SpaceId(id.0)) {
            Ok(space) => range.install(space, &meta),
            Err(error) => return (self.fatal)(&format!("{id}: the snapshot just installed cannot be opened: {error}")),
        }
        self.standbys.restart(id, range);
        tracing::info!(range = %id, last = %meta.last, pieces = chunks, "a snapshot was installed");
        self.replicas.group_mut(id).handle_snapshot_installed(now, &meta);
        match queued {
            Some((from, next)) if next.last.index > meta.last.index => self.begin_install(now, id, from, next),
            // The installed snapshot already covers the queued one.
            Some(_) => self.replicas.group_mut(id).handle_snapshot_failed(now),
            None => {}
        }
    }

    pub(super) fn fail_engine(&self, id: RangeId, error: &KvError) {
        (self.fatal)(&format!("{id}: {error}; {}", error.advice()));
    }
}
