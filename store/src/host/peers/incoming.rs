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

use super::outbox::Outbox;
use crate::host::config::Replication;
use crate::host::entry::write_meta;
use crate::host::frame::Part;
use crate::host::replica::{HostedRange, Ranges, Replacement, ReplicaBlobs};
use crate::kv::{InstallStep, KvError, KvInstall, KvShard, Page, SpaceId};
use crate::wal::Token;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::time::Instant;
use bifro_raft::{LogId, SnapshotMeta};
use litemap::LiteMap;
use std::time::Duration;

/// A snapshot transfer in progress.
pub(crate) struct Incoming {
    from: NodeId,
    pub(crate) meta: SnapshotMeta,
    /// The first key that has not been received.
    next: Vec<u8>,
    /// The log write that makes the sender's term durable. A checkpoint must not have a newer term than the log.
    needs: Token,
    /// The request id of the install step in progress.
    request: u64,
    /// When the last chunk or offer came.
    received_at: Instant,
    /// The number of chunks received.
    pub(crate) chunks: usize,
    /// Another snapshot, to be fetched once this one is installed.
    pub(crate) queued: Option<(NodeId, SnapshotMeta)>,
    stage: Stage,
}

enum Stage {
    Waiting { install: Option<Box<dyn KvInstall>>, ask_at: Instant },
    Writing { is_last: bool },
    Written { install: Box<dyn KvInstall> },
    Finishing,
}

impl Incoming {
    pub(crate) const fn new(now: Instant, from: NodeId, meta: SnapshotMeta, needs: Token) -> Self {
        let stage = Stage::Waiting { install: None, ask_at: now };
        Self { from, meta, next: Vec::new(), needs, request: 0, received_at: now, chunks: 0, queued: None, stage }
    }

    const fn ask_at(&self) -> Option<Instant> {
        if let Stage::Waiting { ask_at, .. } = self.stage { Some(ask_at) } else { None }
    }

    /// Whether it waits for a chunk from this node.
    fn waits_for(&self, node: NodeId) -> bool {
        self.from == node && self.ask_at().is_some()
    }
}

/// The snapshots that a shard receives. It keeps [`HostedRange::replacement`] up to date.
pub(crate) struct Installs {
    incoming: LiteMap<RangeId, Incoming>,
    /// Ids are never reused, so a late answer cannot reach a newer transfer.
    last_request: u64,
    chunk_timeout: Duration,
    idle_timeout: Duration,
}

impl Installs {
    pub(crate) const fn new(config: &Replication) -> Self {
        let (chunk_timeout, idle_timeout) = (config.chunk_timeout, config.transfer_idle_timeout);
        Self { incoming: LiteMap::new(), last_request: 0, chunk_timeout, idle_timeout }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.incoming.is_empty()
    }

    #[cfg(test)]
    pub(crate) fn get(&self, id: RangeId) -> Option<&Incoming> {
        self.incoming.get(&id)
    }

    /// Starts to fetch a snapshot, replacing any transfer in progress.
    pub(crate) fn begin(
        &mut self,
        id: RangeId,
        incoming: Incoming,
        range: &mut HostedRange,
        kv: &KvShard,
        blobs: &mut ReplicaBlobs,
    ) {
        if let Some(running) = self.incoming.get_mut(&id).filter(|it| matches!(it.stage, Stage::Finishing)) {
            running.queued = Some((incoming.from, incoming.meta));
            return;
        }
        self.abandon(id, range, kv, blobs);
        self.incoming.insert(id, incoming);
        range.replacement = Replacement::Pending;
    }

    /// Discards the fetched data. The result of a step in progress is ignored.
    pub(crate) fn abandon(&mut self, id: RangeId, range: &mut HostedRange, kv: &KvShard, blobs: &mut ReplicaBlobs) {
        range.replacement = Replacement::None;
        blobs.abandon_snapshot(id);
        let stage = self.incoming.remove(&id).map(|incoming| incoming.stage);
        if let Some(Stage::Waiting { install: Some(install), .. } | Stage::Written { install }) = stage {
            kv.abandon(SpaceId(id.0), install);
        }
    }

    /// While the leader repeats its offer, a chunk that has not come is only waiting for its turn or for the link.
    pub(crate) fn note_offer(&mut self, now: Instant, id: RangeId, sender: NodeId, last: LogId) {
        if let Some(incoming) = self.incoming.get_mut(&id).filter(|it| it.from == sender && it.meta.last == last) {
            incoming.received_at = now;
        }
    }

    /// The ranges that wait for a chunk from this node.
    pub(crate) fn waiting_for(&self, node: NodeId) -> Vec<RangeId> {
        self.incoming.iter().filter(|(_, incoming)| incoming.waits_for(node)).map(|(id, _)| *id).collect()
    }

    /// The first key of the chunk that a range awaits, if that is of this sender's snapshot.
    pub(crate) fn awaited_key(&self, id: RangeId, sender: NodeId, last: LogId) -> Option<&[u8]> {
        let incoming = self.incoming.get(&id).filter(|it| it.waits_for(sender) && it.meta.last == last)?;
        Some(&incoming.next)
    }

    /// When the next chunk request is due.
    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.incoming.values().filter_map(Incoming::ask_at).min()
    }

    /// Requests the chunks that are due. Returns the ranges whose sender has been silent for too long.
    pub(crate) fn request_chunks(&mut self, now: Instant, outbox: &mut Outbox) -> Vec<RangeId> {
        let mut silent = Vec::new();
        for (&id, incoming) in &mut self.incoming {
            let Stage::Waiting { ask_at, .. } = &mut incoming.stage else { continue };
            if now < *ask_at {
                continue;
            }
            if now.since(incoming.received_at) >= self.idle_timeout {
                silent.push(id);
                continue;
            }
            *ask_at = now + self.chunk_timeout;
            outbox.send(incoming.from, id, Part::Fetch { last: incoming.meta.last, from: incoming.next.clone() });
        }
        silent
    }

    /// Writes the [awaited](Self::awaited_key) chunk.
    pub(crate) fn write_chunk(
        &mut self,
        now: Instant,
        id: RangeId,
        chunk: Page,
        kv: &KvShard,
        blobs: &mut ReplicaBlobs,
    ) {
        let incoming = self.incoming.get_mut(&id).expect("the chunk is awaited");
        let writing = Stage::Writing { is_last: chunk.next.is_none() };
        let Stage::Waiting { install, .. } = std::mem::replace(&mut incoming.stage, writing) else {
            unreachable!("the chunk is awaited")
        };
        blobs.take_chunk(id, incoming.from, incoming.meta.last.index, &chunk.pairs);
        incoming.next = chunk.next.unwrap_or_default();
        incoming.received_at = now;
        incoming.chunks += 1;
        self.last_request += 1;
        incoming.request = self.last_request;
        kv.install(SpaceId(id.0), incoming.request, InstallStep { install, pairs: chunk.pairs, finish: None });
    }

    /// Begins the last step of the transfers that are ready for it. The log is durable up to `durable`.
    pub(crate) fn finish(&mut self, durable: Token, ranges: &mut Ranges, kv: &KvShard, blobs: &ReplicaBlobs) {
        for (&id, incoming) in self.incoming.iter_mut().filter(|(_, it)| matches!(it.stage, Stage::Written { .. })) {
            let range = ranges.get_mut(&id).expect("a removal abandons the transfer");
            if !range.space.is_idle() || durable < incoming.needs || !blobs.has_snapshot(id) {
                continue;
            }
            let Stage::Written { install } = std::mem::replace(&mut incoming.stage, Stage::Finishing) else {
                unreachable!("just seen")
            };
            range.replacement = Replacement::Running;
            self.last_request += 1;
            incoming.request = self.last_request;
            let finish = Some((incoming.meta.last.index.0, write_meta(Vec::new(), &incoming.meta)));
            let step = InstallStep { install: Some(install), pairs: Vec::new(), finish };
            kv.install(SpaceId(id.0), incoming.request, step);
        }
    }

    /// Handles a completed step. After the last one, returns the transfer, whose snapshot is now in the base.
    ///
    /// # Errors
    /// The error of the step, unless the transfer was abandoned meanwhile.
    pub(crate) fn handle_step(
        &mut self,
        now: Instant,
        id: RangeId,
        request: u64,
        result: Result<Option<Box<dyn KvInstall>>, KvError>,
        kv: &KvShard,
    ) -> Result<Option<Incoming>, KvError> {
        let Some(incoming) = self.incoming.get_mut(&id).filter(|incoming| incoming.request == request) else {
            if let Ok(Some(install)) = result {
                kv.abandon(SpaceId(id.0), install);
            }
            return Ok(None);
        };
        let Some(install) = result? else { return Ok(self.incoming.remove(&id)) };
        incoming.stage = match incoming.stage {
            Stage::Writing { is_last: true } => Stage::Written { install },
            Stage::Writing { is_last: false } => Stage::Waiting { install: Some(install), ask_at: now },
            _ => unreachable!("only a chunk's step leaves the install unfinished"),
        };
        Ok(None)
    }
}
