//! The leader's side of snapshot transfers. A snapshot is created when Raft requests one, and kept while the peer
//! fetches it in chunks.
//!
//! The log keeps the entries after the snapshot during the transfer, and afterwards while the peer is catching up.
//! Otherwise a busy range would compact past each snapshot before it is installed.

use super::outbox::Outbox;
use crate::host::config::Replication;
use crate::host::frame::Part;
use crate::host::replica::{Ranges, Replicas};
use crate::host::write::Checkpoints;
use crate::kv::{KvError, KvMetrics, KvShard, KvSnapshot, Page, SpaceId};
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::time::Instant;
use bifro_core::timing::OFFER_IDLE_TIMEOUT;
use bifro_raft::{Group, Index, LogId, Multi, SnapshotMeta};
use litemap::LiteMap;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// Snapshots that a shard sends to one node at a time, unless a range awaits that node. Each costs a checkpoint, and
/// keeps old files and log entries alive until it is done.
const SNAPSHOTS_MAX: usize = 4;
/// How often a range that waits for other snapshots looks again, in case their receivers have fallen silent.
const QUEUED_RETRY: Duration = Duration::from_secs(1);

/// The snapshots that one range offers to its peers.
#[derive(Default)]
struct RangeOffers {
    /// The peers that wait for a snapshot.
    wanted: LiteMap<NodeId, ()>,
    /// The peer for which a checkpoint is in progress.
    making_for: Option<NodeId>,
    /// Needs no timer before this, because it waits for the snapshots of other ranges.
    queued_until: Instant,
    made: LiteMap<NodeId, Offer>,
}

struct Offer {
    last: LogId,
    /// `None` while a chunk is being read, and once the peer has installed the snapshot.
    snapshot: Option<KvSnapshot>,
    /// When the peer last requested a chunk or reached a new lowest lag.
    used_at: Instant,
    /// The peer's lowest lag since it installed the snapshot, in entries.
    least_lag: u64,
    /// Bytes that a learner has fetched, until it has installed the snapshot.
    sent_bytes: u64,
    /// The chunk that the peer has requested last.
    chunk: Option<Chunk>,
}

pub(super) struct Chunk {
    from: Vec<u8>,
    /// The request id of its read. `None` while it waits for its turn.
    pub(super) request: Option<u64>,
    /// When it counts as lost. The peer repeats its request also while the chunk crosses a slow link, where a copy
    /// would only make it wait longer.
    lost_at: Option<Instant>,
    /// The time until then. It doubles with each copy.
    patience: Duration,
}

/// A chunk read in progress.
struct Reading {
    range: RangeId,
    to: NodeId,
    last: LogId,
}

/// A chunk that has been read, and must be sent now.
pub(crate) struct ReadChunk {
    pub(super) range: RangeId,
    pub(super) to: NodeId,
    pub(super) request: u64,
    pub(super) bytes: usize,
    pub(super) part: Part,
}

impl Offer {
    /// The peer has the entries up to `matched` of a log that ends at `last`.
    fn note_progress(&mut self, now: Instant, matched: Index, last: Index) {
        if matched >= self.last.index {
            (self.snapshot, self.chunk, self.sent_bytes) = (None, None, 0);
            let lag = last.0.saturating_sub(matched.0);
            if lag < self.least_lag {
                (self.least_lag, self.used_at) = (lag, now);
            }
        }
    }
}

impl RangeOffers {
    /// The peers for which a snapshot is being made, or that have fetched from one within `silence`.
    fn receivers(&self, now: Instant, silence: Duration) -> impl Iterator<Item = NodeId> {
        let is_fetched = move |offer: &Offer| offer.least_lag == u64::MAX && now.since(offer.used_at) < silence;
        self.made.iter().filter(move |(_, offer)| is_fetched(offer)).map(|(node, _)| *node).chain(self.making_for)
    }

    fn is_idle(&self) -> bool {
        self.wanted.is_empty() && self.making_for.is_none() && self.made.is_empty()
    }
}

/// The snapshots that a shard sends.
pub(crate) struct Offers {
    ranges: LiteMap<RangeId, RangeOffers>,
    reading: HashMap<u64, Reading>,
    last_request: u64,
    /// A peer that lags by at most this many entries has caught up.
    lag_max: u64,
    idle_timeout: Duration,
    metrics: Arc<KvMetrics>,
}

impl Offers {
    pub(crate) fn new(config: &Replication, metrics: Arc<KvMetrics>) -> Self {
        let (lag_max, idle_timeout) = (config.kept_entries / 8, config.transfer_idle_timeout);
        Self { ranges: LiteMap::new(), reading: HashMap::new(), last_request: 0, lag_max, idle_timeout, metrics }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    /// Requests a snapshot for a peer that needs compacted entries.
    pub(crate) fn want(&mut self, id: RangeId, to: NodeId) {
        let offers = self.ranges.entry(id).or_default();
        offers.made.remove(&to);
        offers.wanted.insert(to, ());
    }

    /// Drops the snapshots of a range whose leadership has ended. [`Self::drive`] then updates the metric.
    pub(crate) fn cancel(&mut self, id: RangeId) {
        if let Some(offers) = self.ranges.get_mut(&id) {
            *offers = RangeOffers::default();
        }
    }

    /// The index after which the log must be kept for peers that are catching up.
    pub(crate) fn needed_after(&self, group: &Group) -> Option<Index> {
        let made = &self.ranges.get(&group.identity().range)?.made;
        made.iter().filter_map(|(node, offer)| Some(group.matched(*node)?.max(offer.last.index))).min()
    }

    /// When the next delayed snapshot may start.
    pub(crate) fn next_timeout(&self, ranges: &Ranges, checkpoints: &Checkpoints) -> Option<Instant> {
        let waiting =
            self.ranges.iter().filter(|(id, it)| !it.wanted.is_empty() && !ranges[*id].space.is_checkpointing());
        waiting.map(|(id, offers)| checkpoints.retry_at(*id).max(offers.queued_until)).min()
    }

    /// Starts the requested snapshots, and drops those that are no longer needed.
    pub(crate) fn drive(&mut self, now: Instant, replicas: &mut Replicas, checkpoints: &Checkpoints) {
        if self.is_empty() {
            return;
        }
        self.drop_unneeded(now, &replicas.multi);
        let mut receivers = Vec::from_iter(self.ranges.values().flat_map(|it| it.receivers(now, self.idle_timeout)));
        for (&id, offers) in &mut self.ranges {
            if offers.wanted.is_empty() || offers.making_for.is_some() || now < checkpoints.retry_at(id) {
                continue;
            }
            let group = replicas.multi.group(id).expect("a removal cancels the offers");
            let has_room = |node| receivers.iter().filter(|&&other| other == node).count() < SNAPSHOTS_MAX;
            let Some(to) = offers.wanted.keys().copied().find(|&node| has_room(node) || group.awaits(node)) else {
                offers.queued_until = now + QUEUED_RETRY;
                continue;
            };
            // One at a time. A snapshot contains all applied entries, so it reaches the start of the log.
            let has_begun = replicas.range_mut(id).snapshot();
            if has_begun {
                offers.making_for = Some(to);
                receivers.push(to);
            }
        }
    }

    /// An offer ends once its peer has caught up, or has stopped doing so.
    fn drop_unneeded(&mut self, now: Instant, multi: &Multi) {
        for (id, offers) in &mut self.ranges {
            let Some(group) = multi.group(*id) else { continue };
            for (node, mut offer) in std::mem::take(&mut offers.made) {
                let Some(matched) = group.matched(node) else { continue };
                offer.note_progress(now, matched, group.last().index);
                if offer.least_lag > self.lag_max && now.since(offer.used_at) < OFFER_IDLE_TIMEOUT {
                    offers.made.insert(node, offer);
                }
            }
            offers.wanted.retain(|node, ()| group.is_behind(*node));
        }
        self.ranges.retain(|_, offers| !offers.is_idle());
        let made = self.ranges.values().flat_map(|offers| offers.made.values());
        self.metrics.moving_sent_bytes.set(made.map(|offer| offer.sent_bytes).sum());
    }

    /// Offers a completed snapshot to the peer for which it was made.
    pub(crate) fn handle_made(&mut self, now: Instant, group: &mut Group, meta: SnapshotMeta, snapshot: KvSnapshot) {
        // No peer is waiting if the leadership has ended meanwhile.
        let Some(offers) = self.ranges.get_mut(&group.identity().range) else { return };
        let Some(to) = offers.making_for.take().filter(|to| offers.wanted.contains_key(to)) else { return };
        offers.wanted.remove(&to);
        let (last, snapshot) = (meta.last, Some(snapshot));
        offers.made.insert(to, Offer { last, snapshot, used_at: now, least_lag: u64::MAX, sent_bytes: 0, chunk: None });
        group.offer_snapshot(now, to, meta);
    }

    /// A checkpoint has failed. Notifies Raft if it was for a snapshot.
    pub(crate) fn withdraw(&mut self, now: Instant, id: RangeId, multi: &mut Multi) {
        let Some(offers) = self.ranges.get_mut(&id).filter(|offers| offers.making_for.is_some()) else { return };
        offers.making_for = None;
        let group = multi.input(id).expect("a removal cancels the offers");
        for (to, ()) in std::mem::take(&mut offers.wanted) {
            group.handle_snapshot_unavailable(now, to);
        }
    }

    /// Handles a peer's request for a chunk. Returns false if the snapshot is not on offer.
    pub(crate) fn handle_request(&mut self, now: Instant, id: RangeId, to: NodeId, last: LogId, from: Vec<u8>) -> bool {
        let patience = self.idle_timeout / 2;
        let Some(offer) = self.offer_mut(id, to).filter(|offer| offer.last == last) else { return false };
        offer.used_at = now;
        match offer.chunk.as_mut().filter(|chunk| chunk.from == from) {
            Some(chunk) if chunk.lost_at.is_some_and(|at| at <= now) => {
                *chunk = Chunk { from, request: None, lost_at: None, patience: chunk.patience.saturating_mul(2) };
            }
            Some(_) => {}
            None => offer.chunk = Some(Chunk { from, request: None, lost_at: None, patience }),
        }
        true
    }

    fn offer(&self, id: RangeId, to: NodeId) -> Option<&Offer> {
        self.ranges.get(&id)?.made.get(&to)
    }

    fn offer_mut(&mut self, id: RangeId, to: NodeId) -> Option<&mut Offer> {
        self.ranges.get_mut(&id)?.made.get_mut(&to)
    }

    /// The chunk that the peer has requested last.
    pub(super) fn chunk(&self, id: RangeId, to: NodeId) -> Option<&Chunk> {
        self.offer(id, to)?.chunk.as_ref()
    }

    /// Whether [`Self::read_chunk`] has something to read.
    pub(super) fn owes_chunk(&self, id: RangeId, to: NodeId) -> bool {
        self.offer(id, to).is_some_and(|offer| offer.snapshot.is_some())
            && self.chunk(id, to).is_some_and(|chunk| chunk.request.is_none())
    }

    pub(super) fn reads_chunk(&self, id: RangeId, to: NodeId) -> bool {
        self.reading.values().any(|reading| (reading.range, reading.to) == (id, to))
    }

    /// Begins to read the chunk that is [owed](Self::owes_chunk) to the peer.
    pub(super) fn read_chunk(&mut self, id: RangeId, to: NodeId, bytes_max: usize, kv: &KvShard) {
        self.last_request += 1;
        let request = self.last_request;
        let offer = self.offer_mut(id, to).expect("a chunk is owed");
        let (Some(snapshot), Some(chunk)) = (offer.snapshot.take(), &mut offer.chunk) else {
            unreachable!("a chunk is owed")
        };
        chunk.request = Some(request);
        kv.read_snapshot(SpaceId(id.0), request, snapshot, chunk.from.clone(), bytes_max);
        let last = offer.last;
        self.reading.insert(request, Reading { range: id, to, last });
    }

    /// Handles a completed read. Returns the chunk if the peer still waits for it.
    pub(crate) fn handle_read(
        &mut self,
        now: Instant,
        request: u64,
        snapshot: KvSnapshot,
        result: Result<Page, KvError>,
        multi: &Multi,
        outbox: &mut Outbox,
    ) -> Option<ReadChunk> {
        let Reading { range: id, to, last } = self.reading.remove(&request).expect("the engine answers once");
        let made = &mut self.ranges.get_mut(&id)?.made;
        let offer = made.get_mut(&to).filter(|offer| offer.last == last)?;
        let Page { pairs, next } = match result {
            Ok(page) => page,
            Err(error) => {
                tracing::error!(range = %id, %to, %error, "a snapshot for a peer cannot be read; another one is made");
                made.remove(&to);
                outbox.send(to, id, Part::NoSnapshot { last });
                return None;
            }
        };
        offer.snapshot = Some(snapshot);
        let chunk = offer.chunk.as_mut().filter(|chunk| chunk.request == Some(request))?;
        chunk.lost_at = Some(now + chunk.patience);
        let bytes = pairs.iter().map(|(key, value)| key.len() + value.len()).sum();
        if multi.group(id).is_some_and(|group| group.membership().learners.contains(&to)) {
            offer.sent_bytes += bytes as u64;
        }
        let part = Part::Chunk { last, from: chunk.from.clone(), pairs, next };
        Some(ReadChunk { range: id, to, request, bytes, part })
    }
}
