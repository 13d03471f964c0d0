//! Receives a snapshot: fetches it from the leader in chunks, writes it beside the old data, then swaps it in.
//!
//! ```text
//!            chunk                  step done, more to come
//!  Waiting ─────────► Writing ─────────────────────────────► Waiting
//!     ▲ timeout: ask    │ step done, nothing more
//!     └─ again          ▼
//!                     Written ── space idle, term durable ──► Finishing ──► installed
//! ```
//! Only one chunk is in flight at a time, and the leader chooses its size and its moment. The old data is
//! untouched until the last step. A crash, a newer snapshot or an unresponsive leader leaves the replica unchanged.

use super::entry::write_meta;
use super::frame::Part;
use super::shard::Host;
use crate::kv::{InstallStep, KvError, KvInstall, SpaceId};
use crate::wal::Token;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::time::{Instant, earlier};
use bifro_raft::{LogId, SnapshotMeta};

/// A snapshot transfer in progress.
pub(super) struct Incoming {
    from: NodeId,
    meta: SnapshotMeta,
    /// The first key that has not been received.
    next: Vec<u8>,
    /// The log write that makes the sender's term durable. A checkpoint must not have a newer term than the log.
    needs: Token,
    /// The request id of the install step in progress.
    request: u64,
    /// When the last chunk or offer came.
    received_at: Instant,
    /// The number of chunks received.
    chunks: usize,
    /// Another snapshot, to be fetched once this one is installed.
    queued: Option<(NodeId, SnapshotMeta)>,
    stage: Stage,
}

enum Stage {
    Waiting { install: Option<Box<dyn KvInstall>>, ask_at: Instant },
    Writing { is_last: bool },
    Written { install: Box<dyn KvInstall> },
    Finishing,
}

impl Incoming {
    #[cfg(test)]
    pub(super) const fn chunks(&self) -> usize {
        self.chunks
    }

    /// Whether the last step is in progress. It cannot be cancelled.
    pub(super) const fn is_finishing(&self) -> bool {
        matches!(self.stage, Stage::Finishing)
    }
}

impl Host {
    /// Starts to fetch a snapshot, replacing any transfer in progress.
    pub(super) fn begin_incoming(&mut self, now: Instant, id: RangeId, from: NodeId, meta: SnapshotMeta) {
        let needs = self.log.last_token();
        let running = self.ranges.get_mut(&id).and_then(|range| range.incoming.as_mut());
        if let Some(running) = running.filter(|running| running.is_finishing()) {
            running.queued = Some((from, meta));
            return;
        }
        self.abandon(id);
        if let Some(range) = self.ranges.get_mut(&id) {
            let stage = Stage::Waiting { install: None, ask_at: now };
            let incoming = Incoming {
                from,
                meta,
                next: Vec::new(),
                needs,
                request: 0,
                received_at: now,
                chunks: 0,
                queued: None,
                stage,
            };
            range.incoming = Some(incoming);
            self.receiving.insert(id);
        }
    }

    /// While the leader repeats its offer, a chunk that has not come is only waiting for its turn or for the link.
    pub(super) fn note_offer(&mut self, now: Instant, id: RangeId, sender: NodeId, last: LogId) {
        let incoming = self.ranges.get_mut(&id).and_then(|range| range.incoming.as_mut());
        if let Some(incoming) = incoming.filter(|it| it.from == sender && it.meta.last == last) {
            incoming.received_at = now;
        }
    }

    /// Discards the fetched data. The result of a step in progress is ignored.
    pub(super) fn abandon(&mut self, id: RangeId) {
        let incoming = self.ranges.get_mut(&id).and_then(|range| range.incoming.take());
        self.receiving.remove(&id);
        self.blobs.abandon_snapshot(id);
        if let Some(Stage::Waiting { install: Some(install), .. } | Stage::Written { install }) =
            incoming.map(|incoming| incoming.stage)
        {
            self.kv.abandon(SpaceId(id.0), install);
        }
    }

    pub(super) fn fail_incoming(&mut self, now: Instant, id: RangeId, why: &dyn std::fmt::Display) {
        tracing::warn!(range = %id, %why, "a snapshot was not installed; the leader offers another");
        self.abandon(id);
        self.with_group(id, |group| group.handle_snapshot_failed(now));
    }

    /// Fails the transfers that wait for a chunk from a dead node.
    pub(super) fn fail_incoming_from(&mut self, now: Instant, node: NodeId) {
        for id in self.receiving.iter().copied().collect::<Vec<_>>() {
            let waiting =
                |incoming: &Incoming| incoming.from == node && matches!(incoming.stage, Stage::Waiting { .. });
            if self.ranges.get(&id).and_then(|range| range.incoming.as_ref()).is_some_and(waiting) {
                self.fail_incoming(now, id, &"its node is gone");
            }
        }
    }

    /// When the next chunk request is due.
    pub(super) fn next_incoming(&self) -> Option<Instant> {
        let all = self.receiving.iter().filter_map(|id| self.ranges.get(id)?.incoming.as_ref());
        all.fold(None, |next, incoming| match incoming.stage {
            Stage::Waiting { ask_at, .. } => earlier(next, Some(ask_at)),
            _ => next,
        })
    }

    /// Requests the chunks that are due, and finishes complete transfers.
    pub(super) fn drive_incoming(&mut self, now: Instant) {
        for id in self.receiving.iter().copied().collect::<Vec<_>>() {
            let Some(range) = self.ranges.get_mut(&id) else {
                self.receiving.remove(&id);
                continue;
            };
            let Some(incoming) = &mut range.incoming else { continue };
            match &mut incoming.stage {
                Stage::Waiting { ask_at, .. } if *ask_at <= now => {
                    if now.since(incoming.received_at) >= self.replication.transfer_idle_timeout {
                        self.fail_incoming(now, id, &"nothing came any more");
                        continue;
                    }
                    *ask_at = now + self.replication.chunk_timeout;
                    let part = Part::Fetch { last: incoming.meta.last, from: incoming.next.clone() };
                    let from = incoming.from;
                    self.send(from, id, part);
                }
                Stage::Written { .. }
                    if range.space.is_idle()
                        && self.log.port.durable() >= incoming.needs
                        && self.blobs.has_snapshot(id) =>
                {
                    self.finish_incoming(id);
                }
                _ => {}
            }
        }
    }

    /// Handles a received chunk.
    pub(super) fn handle_chunk(&mut self, now: Instant, id: RangeId, sender: NodeId, part: Part) {
        let Part::Chunk { last, from, pairs, next } = part else { return };
        let incoming = self.ranges.get_mut(&id).and_then(|range| range.incoming.as_mut());
        let Some(incoming) = incoming.filter(|it| it.meta.last == last && it.from == sender && it.next == from) else {
            return;
        };
        // If the next key does not advance, the transfer would never end.
        if next.as_ref().is_some_and(|next| *next <= from) {
            return self.fail_incoming(now, id, &"it does not end");
        }
        let Stage::Waiting { install, .. } = &mut incoming.stage else { return };
        self.blobs.take_chunk(id, sender, last.index, &pairs);
        let step = InstallStep { install: install.take(), pairs, finish: None };
        incoming.stage = Stage::Writing { is_last: next.is_none() };
        incoming.next = next.unwrap_or_default();
        incoming.received_at = now;
        incoming.chunks += 1;
        self.push_step(id, step);
    }

    fn push_step(&mut self, id: RangeId, step: InstallStep) {
        self.last_request += 1;
        let request = self.last_request;
        if let Some(incoming) = self.ranges.get_mut(&id).and_then(|range| range.incoming.as_mut()) {
            incoming.request = request;
            self.kv.install(SpaceId(id.0), request, step);
        }
    }

    fn finish_incoming(&mut self, id: RangeId) {
        let Some(incoming) = self.ranges.get_mut(&id).and_then(|range| range.incoming.as_mut()) else { return };
        let Stage::Written { install } = std::mem::replace(&mut incoming.stage, Stage::Finishing) else { return };
        let finish = Some((incoming.meta.last.index.0, write_meta(Vec::new(), &incoming.meta)));
        self.push_step(id, InstallStep { install: Some(install), pairs: Vec::new(), finish });
    }

    /// Fails a transfer because the sender no longer has the snapshot.
    pub(super) fn handle_no_snapshot(&mut self, now: Instant, id: RangeId, sender: NodeId, last: LogId) {
        let incoming = self.ranges.get(&id).and_then(|range| range.incoming.as_ref());
        let concerns =
            |it: &Incoming| it.from == sender && it.meta.last == last && matches!(it.stage, Stage::Waiting { .. });
        if incoming.is_some_and(concerns) {
            self.fail_incoming(now, id, &"the leader no longer offers it");
        }
    }

    /// Handles a completed install step.
    pub(super) fn handle_install_step(
        &mut self,
        now: Instant,
        id: RangeId,
        request: u64,
        result: Result<Option<Box<dyn KvInstall>>, KvError>,
    ) {
        let incoming = self.ranges.get_mut(&id).and_then(|range| range.incoming.as_mut());
        let Some(incoming) = incoming.filter(|incoming| incoming.request == request) else {
            // The transfer was abandoned meanwhile.
            if let Ok(Some(install)) = result {
                self.kv.abandon(SpaceId(id.0), install);
            }
            return;
        };
        match (result, &incoming.stage) {
            (Ok(Some(install)), Stage::Writing { is_last: true }) => {
                incoming.stage = Stage::Written { install };
            }
            (Ok(Some(install)), _) => {
                incoming.stage = Stage::Waiting { install: Some(install), ask_at: now };
            }
            (Ok(None), _) => self.installed(now, id),
            (Err(error @ (KvError::NoSpace { .. } | KvError::Corrupt { .. })), _) => {
                self.fail_incoming(now, id, &error);
            }
            (Err(error), _) => (self.fatal)(&format!("{id}: {error}; {}", error.advice())),
        }
    }

    /// Reopens the space, which now holds the snapshot, and notifies Raft.
    fn installed(&mut self, now: Instant, id: RangeId) {
        self.receiving.remove(&id);
        let Some(range) = self.ranges.get_mut(&id) else { return };
        let Some(Incoming { meta, queued, chunks, .. }) = range.incoming.take() else { return };
        match self.kv.open(SpaceId(id.0)) {
            Ok(space) => range.install(space, &meta),
            Err(error) => return (self.fatal)(&format!("{id}: the snapshot just installed cannot be opened: {error}")),
        }
        self.restart_standby(id);
        tracing::info!(range = %id, last = %meta.last, pieces = chunks, "a snapshot was installed");
        self.with_group(id, |group| group.handle_snapshot_installed(now, &meta));
        match queued {
            Some((from, next)) if next.last.index > meta.last.index => self.begin_incoming(now, id, from, next),
            // The installed snapshot already covers the queued one.
            Some(_) => self.with_group(id, |group| group.handle_snapshot_failed(now)),
            None => {}
        }
    }
}
