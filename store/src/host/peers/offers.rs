//! The leader's side of snapshot transfers. A snapshot is created when Raft requests one, and kept while the peer
//! fetches it in chunks.
//!
//! The log keeps the entries after the snapshot during the transfer, and afterwards while the peer is catching up.
//! Otherwise a busy range would compact past each snapshot before it is installed.

use super::catch_up::{Content, Fate};
use super::entry::read_meta;
use super::frame::Part;
use super::shard::Host;
use crate::kv::{KvError, KvSnapshot, Page, SpaceId};
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::time::Instant;
use bifro_core::timing::OFFER_IDLE_TIMEOUT;
use bifro_raft::{Group, Index, LogId};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

/// Snapshots that a shard sends to one node at a time, unless a range awaits that node. Each costs a checkpoint, and
/// keeps old files and log entries alive until it is done.
const SNAPSHOTS_MAX: usize = 4;
/// How often a range that waits for other snapshots looks again, in case their receivers have fallen silent.
const QUEUED_RETRY: Duration = Duration::from_secs(1);

/// The snapshots that one range offers to its peers.
#[derive(Default)]
pub(super) struct Offers {
    /// The peers that wait for a snapshot.
    wanted: BTreeSet<NodeId>,
    /// The peer for which a checkpoint is in progress.
    making_for: Option<NodeId>,
    /// Needs no timer before this, because it waits for the snapshots of other ranges.
    queued_until: Instant,
    made: BTreeMap<NodeId, Offer>,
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

struct Chunk {
    from: Vec<u8>,
    /// The request id of its read. `None` while it waits for its turn.
    request: Option<u64>,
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

impl Offer {
    /// Updates the peer's progress. Returns false once its lag is at most `lag_max`, or it has stopped catching up.
    fn is_needed(&mut self, now: Instant, (matched, last): (Index, Index), lag_max: u64) -> bool {
        if matched >= self.last.index {
            (self.snapshot, self.chunk, self.sent_bytes) = (None, None, 0);
            let lag = last.0.saturating_sub(matched.0);
            if lag < self.least_lag {
                (self.least_lag, self.used_at) = (lag, now);
            }
        }
        self.least_lag > lag_max && now.since(self.used_at) < OFFER_IDLE_TIMEOUT
    }
}

impl Offers {
    /// The index after which the log must be kept for peers that are catching up.
    pub(super) fn needed_after(&self, group: &Group) -> Option<Index> {
        self.made.iter().filter_map(|(node, offer)| Some(group.matched(*node)?.max(offer.last.index))).min()
    }

    /// The peers for which a snapshot is being made, or that have fetched from one within `silence`.
    fn receivers(&self, now: Instant, silence: Duration) -> impl Iterator<Item = NodeId> {
        let is_fetched = move |offer: &Offer| offer.least_lag == u64::MAX && now.since(offer.used_at) < silence;
        self.made.iter().filter(move |(_, offer)| is_fetched(offer)).map(|(node, _)| *node).chain(self.making_for)
    }

    fn is_idle(&self) -> bool {
        self.wanted.is_empty() && self.made.is_empty()
    }
}

/// The snapshots that a shard sends.
#[derive(Default)]
pub(super) struct Offering {
    /// Ranges with snapshots for peers.
    ranges: BTreeSet<RangeId>,
    reading: HashMap<u64, Reading>,
}

impl Offering {
    pub(super) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }
}

impl Host {
    /// Requests a snapshot for a peer that needs compacted entries.
    pub(super) fn want_snapshot(&mut self, id: RangeId, to: NodeId) {
        if let Some(range) = self.ranges.get_mut(&id) {
            range.offers.made.remove(&to);
            range.offers.wanted.insert(to);
            self.offering.ranges.insert(id);
        }
    }

    /// When the next delayed snapshot may start.
    pub(super) fn next_offer(&self) -> Option<Instant> {
        let waiting = self.offering.ranges.iter().filter_map(|id| self.ranges.get(id));
        let waiting = waiting.filter(|range| !range.offers.wanted.is_empty() && !range.space.is_checkpointing());
        waiting.map(|range| range.checkpoint_at.max(range.offers.queued_until)).min()
    }

    /// Starts the requested snapshots, and drops those that are no longer needed.
    pub(super) fn drive_offers(&mut self, now: Instant) {
        if self.offering.is_empty() {
            return;
        }
        let (mut receivers, mut sent_bytes) = (Vec::new(), 0);
        self.offering.ranges.retain(|id| {
            let (Some(range), Some(group)) = (self.ranges.get_mut(id), self.multi.group(*id)) else { return false };
            let (last, lag_max) = (group.last().index, self.replication.kept_entries / 8);
            range.offers.made.retain(|node, offer| {
                group.matched(*node).is_some_and(|matched| offer.is_needed(now, (matched, last), lag_max))
            });
            range.offers.wanted.retain(|node| group.is_behind(*node));
            receivers.extend(range.offers.receivers(now, self.replication.transfer_idle_timeout));
            sent_bytes += range.offers.made.values().map(|offer| offer.sent_bytes).sum::<u64>();
            !range.offers.is_idle()
        });
        self.kv.metrics().moving_sent_bytes.set(sent_bytes);
        for id in &self.offering.ranges {
            let (Some(range), Some(group)) = (self.ranges.get_mut(id), self.multi.group(*id)) else { continue };
            if range.offers.wanted.is_empty() || range.offers.making_for.is_some() || now < range.checkpoint_at {
                continue;
            }
            let has_room = |node| receivers.iter().filter(|&&other| other == node).count() < SNAPSHOTS_MAX;
            let Some(to) = range.offers.wanted.iter().copied().find(|&node| has_room(node) || group.awaits(node))
            else {
                range.offers.queued_until = now + QUEUED_RETRY;
                continue;
            };
            // One at a time. A snapshot contains all applied entries, so it reaches the start of the log.
            range.offers.making_for = range.snapshot().then_some(to);
            receivers.extend(range.offers.making_for);
        }
    }

    /// Offers a completed snapshot to the peer for which it was made.
    pub(super) fn offer(&mut self, now: Instant, id: RangeId, snapshot: KvSnapshot) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        let Some(meta) = read_meta(&snapshot.state().meta) else {
            return (self.fatal)(&format!("{id}: the checkpoint just made has a damaged record"));
        };
        // No peer is waiting if the leadership has ended meanwhile.
        let Some(to) = range.offers.making_for.take().filter(|to| range.offers.wanted.remove(to)) else { return };
        let offer = Offer {
            last: meta.last,
            snapshot: Some(snapshot),
            used_at: now,
            least_lag: u64::MAX,
            sent_bytes: 0,
            chunk: None,
        };
        range.offers.made.insert(to, offer);
        self.with_group(id, |group| group.offer_snapshot(now, to, meta));
    }

    /// Notifies Raft that the checkpoint for a snapshot has failed.
    pub(super) fn withdraw(&mut self, now: Instant, id: RangeId) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        if range.offers.making_for.take().is_some() {
            for to in std::mem::take(&mut range.offers.wanted) {
                self.with_group(id, |group| group.handle_snapshot_unavailable(now, to));
            }
        }
    }

    /// Handles a peer's request for a chunk.
    pub(super) fn handle_chunk_request(&mut self, now: Instant, id: RangeId, to: NodeId, last: LogId, from: Vec<u8>) {
        let offer = self.ranges.get_mut(&id).and_then(|range| range.offers.made.get_mut(&to));
        let Some(offer) = offer.filter(|offer| offer.last == last) else {
            return self.send(to, id, Part::NoSnapshot { last });
        };
        offer.used_at = now;
        match offer.chunk.as_mut().filter(|chunk| chunk.from == from) {
            Some(chunk) => {
                if chunk.lost_at.take_if(|at| *at <= now).is_some() {
                    (chunk.request, chunk.patience) = (None, chunk.patience.saturating_mul(2));
                }
            }
            None => {
                let patience = self.replication.transfer_idle_timeout / 2;
                offer.chunk = Some(Chunk { from, request: None, lost_at: None, patience });
            }
        }
        self.catch_ups.add(to, id);
    }

    fn offer_to(&self, id: RangeId, to: NodeId) -> Option<&Offer> {
        self.ranges.get(&id)?.offers.made.get(&to)
    }

    /// Whether [`Self::read_chunk`] has something to read.
    pub(super) fn owes_chunk(&self, id: RangeId, to: NodeId) -> bool {
        let chunk = self.offer_to(id, to).filter(|offer| offer.snapshot.is_some()).and_then(|it| it.chunk.as_ref());
        chunk.is_some_and(|chunk| chunk.request.is_none())
    }

    pub(super) fn reads_chunk(&self, id: RangeId, to: NodeId) -> bool {
        self.offering.reading.values().any(|reading| (reading.range, reading.to) == (id, to))
    }

    /// The next request confirms a chunk. If it asks for a copy, that comes late, so the window shrinks as it should.
    pub(super) fn fate_of_chunk(&self, id: RangeId, to: NodeId, request: u64) -> Fate {
        match self.offer_to(id, to).and_then(|offer| offer.chunk.as_ref()) {
            Some(chunk) if chunk.request == Some(request) => Fate::InFlight,
            Some(_) => Fate::Confirmed,
            None => Fate::Void,
        }
    }

    /// Begins to read the chunk that the peer has requested.
    pub(super) fn read_chunk(&mut self, id: RangeId, to: NodeId, bytes_max: usize) {
        let offer = self.ranges.get_mut(&id).and_then(|range| range.offers.made.get_mut(&to));
        let Some(Offer { last, snapshot, chunk: Some(chunk), .. }) = offer else { return };
        let Some(snapshot) = snapshot.take() else { return };
        self.last_request += 1;
        chunk.request = Some(self.last_request);
        self.kv.read_snapshot(SpaceId(id.0), self.last_request, snapshot, chunk.from.clone(), bytes_max);
        self.offering.reading.insert(self.last_request, Reading { range: id, to, last: *last });
    }

    /// Sends a chunk that has been read.
    pub(super) fn handle_chunk_read(
        &mut self,
        now: Instant,
        request: u64,
        snapshot: KvSnapshot,
        result: Result<Page, KvError>,
    ) {
        let Some(Reading { range: id, to, last }) = self.offering.reading.remove(&request) else { return };
        let made = self.ranges.get_mut(&id).map(|range| &mut range.offers.made);
        let Some(offer) = made.and_then(|made| made.get_mut(&to)).filter(|offer| offer.last == last) else { return };
        match result {
            Ok(Page { pairs, next }) => {
                offer.snapshot = Some(snapshot);
                let Some(chunk) = offer.chunk.as_mut().filter(|chunk| chunk.request == Some(request)) else { return };
                chunk.lost_at = Some(now + chunk.patience);
                let (from, bytes) =
                    (chunk.from.clone(), pairs.iter().map(|(key, value)| key.len() + value.len()).sum());
                if self.multi.group(id).is_some_and(|group| group.membership().learners.contains(&to)) {
                    offer.sent_bytes += bytes as u64;
                }
                self.note_piece(now, id, to, Content::Chunk(request), bytes, bytes);
                self.send_in(self.lane_of_pieces(id, to), to, id, Part::Chunk { last, from, pairs, next });
            }
            Err(error) => {
                tracing::error!(range = %id, %to, %error, "a snapshot for a peer cannot be read; another one is made");
                if let Some(range) = self.ranges.get_mut(&id) {
                    range.offers.made.remove(&to);
                }
                self.send(to, id, Part::NoSnapshot { last });
            }
        }
    }
}
