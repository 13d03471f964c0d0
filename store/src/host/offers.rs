//! The leader's side of snapshot transfers. A snapshot is created when Raft requests one, and kept while the peer
//! fetches it in chunks.
//!
//! The log keeps the entries after the snapshot during the transfer, and afterwards while the peer is catching up.
//! Otherwise a busy range would compact past each snapshot before it is installed.

use super::entry::read_meta;
use super::frame::Part;
use super::moves::{MOVES_MAX, Moves};
use super::shard::Host;
use crate::kv::{KvError, KvSnapshot, Pair, SpaceId};
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::OFFER_IDLE_TIMEOUT;
use bifro_raft::{Group, Index, LogId};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::time::Duration;

/// How often a range that waits for other moves looks again, in case their receivers have fallen silent.
const MOVE_RETRY: Duration = Duration::from_secs(1);

/// The snapshots that one range offers to its peers.
#[derive(Default)]
pub(super) struct Offers {
    /// The peers that wait for a snapshot.
    wanted: BTreeSet<NodeId>,
    /// A checkpoint that will yield a snapshot is in progress.
    is_making: bool,
    /// Needs no timer before this, because it waits for the moves of other ranges.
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
    /// The peer is a learner.
    is_move: bool,
    /// Bytes that a learner has fetched, until it has installed the snapshot.
    sent_bytes: u64,
}

/// A chunk read in progress.
pub(super) struct Reading {
    range: RangeId,
    to: NodeId,
    last: LogId,
    from: Vec<u8>,
}

impl Offer {
    /// Updates the peer's progress. Returns false once its lag is at most `lag_max`, or it has stopped catching up.
    fn is_needed(&mut self, now: Instant, (matched, last): (Index, Index), lag_max: u64) -> bool {
        if matched >= self.last.index {
            (self.snapshot, self.sent_bytes) = (None, 0);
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

    /// The snapshots that are being made for learners, or that these have fetched from within `silence`.
    fn moves(&self, now: Instant, silence: Duration) -> usize {
        let is_fetched = |offer: &&Offer| offer.least_lag == u64::MAX && now.since(offer.used_at) < silence;
        usize::from(self.is_making) + self.made.values().filter(|offer| offer.is_move).filter(is_fetched).count()
    }

    fn is_idle(&self) -> bool {
        self.wanted.is_empty() && self.made.is_empty()
    }
}

/// The snapshots that a shard sends.
pub(super) struct Offering {
    /// Ranges with snapshots for peers.
    ranges: BTreeSet<RangeId>,
    moves: Moves,
    reading: HashMap<u64, Reading>,
}

impl Offering {
    pub(super) fn new(moves: Moves) -> Self {
        Self { ranges: BTreeSet::new(), moves, reading: HashMap::new() }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }
}

impl Host {
    /// Requests a snapshot for a peer that needs compacted entries.
    pub(super) fn want_snapshot(&mut self, id: RangeId, to: NodeId) {
        if let Some(range) = self.ranges.get_mut(&id) {
            range.offers.wanted.insert(to);
            self.offering.ranges.insert(id);
        }
    }

    /// When the next delayed snapshot or chunk may start.
    pub(super) fn next_offer(&self) -> Option<Instant> {
        let waiting = self.offering.ranges.iter().filter_map(|id| self.ranges.get(id));
        let waiting = waiting.filter(|range| !range.offers.wanted.is_empty() && !range.space.is_checkpointing());
        let starts = waiting.map(|range| range.checkpoint_at.max(range.offers.queued_until));
        earlier(starts.min(), self.offering.moves.next_timeout())
    }

    /// Starts the requested snapshots and chunks, and drops the snapshots that are no longer needed.
    pub(super) fn drive_offers(&mut self, now: Instant) {
        for (reading, snapshot) in self.offering.moves.take_due(now) {
            self.read_chunk(reading, snapshot, self.offering.moves.chunk_bytes(self.replication.chunk_bytes));
        }
        if self.offering.is_empty() {
            return;
        }
        let (mut moves, mut sent_bytes) = (0, 0);
        self.offering.ranges.retain(|id| {
            let (Some(range), Some(group)) = (self.ranges.get_mut(id), self.multi.group(*id)) else { return false };
            let (last, lag_max) = (group.last().index, self.replication.kept_entries / 8);
            range.offers.made.retain(|node, offer| {
                group.matched(*node).is_some_and(|matched| offer.is_needed(now, (matched, last), lag_max))
            });
            moves += range.offers.moves(now, self.replication.transfer_idle_timeout);
            sent_bytes += range.offers.made.values().map(|offer| offer.sent_bytes).sum::<u64>();
            !range.offers.is_idle()
        });
        self.kv.metrics().moving_sent_bytes.set(sent_bytes);
        for id in &self.offering.ranges {
            let (Some(range), Some(group)) = (self.ranges.get_mut(id), self.multi.group(*id)) else { continue };
            if range.offers.wanted.is_empty() || range.offers.is_making || now < range.checkpoint_at {
                continue;
            }
            if moves >= MOVES_MAX && range.offers.wanted.iter().all(|node| is_learner(group, *node)) {
                range.offers.queued_until = now + MOVE_RETRY;
                continue;
            }
            // One at a time. A snapshot contains all applied entries, so it reaches the start of the log.
            range.offers.is_making = range.snapshot(0);
            moves += usize::from(range.offers.is_making);
        }
    }

    /// Offers a completed snapshot to one of the waiting peers.
    pub(super) fn offer(&mut self, now: Instant, id: RangeId, snapshot: KvSnapshot) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        range.offers.is_making = false;
        let Some(meta) = read_meta(snapshot.meta()) else {
            return (self.fatal)(&format!("{id}: the checkpoint just made has a damaged record"));
        };
        // No peer is waiting if the leadership has ended meanwhile.
        let Some(to) = range.offers.wanted.pop_first() else { return };
        let is_move = self.multi.group(id).is_some_and(|group| is_learner(group, to));
        let offer = Offer {
            last: meta.last,
            snapshot: Some(snapshot),
            used_at: now,
            least_lag: u64::MAX,
            is_move,
            sent_bytes: 0,
        };
        range.offers.made.insert(to, offer);
        self.with_group(id, |group| group.offer_snapshot(now, to, meta));
    }

    /// Notifies Raft that the checkpoint for a snapshot has failed.
    pub(super) fn withdraw(&mut self, now: Instant, id: RangeId) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        if std::mem::take(&mut range.offers.is_making) {
            for to in std::mem::take(&mut range.offers.wanted) {
                self.with_group(id, |group| group.handle_snapshot_unavailable(now, to));
            }
        }
    }

    /// Handles a peer's request for a chunk.
    pub(super) fn handle_chunk_request(&mut self, now: Instant, id: RangeId, to: NodeId, last: LogId, from: Vec<u8>) {
        let offer = self.ranges.get_mut(&id).and_then(|range| range.offers.made.get_mut(&to));
        let Some(offer) = offer.filter(|offer| offer.last == last) else {
            return self.send(to, id, &Part::NoSnapshot { last });
        };
        offer.used_at = now;
        // A request that arrives while a chunk is being read is a duplicate.
        let Some(snapshot) = offer.snapshot.take() else { return };
        let reading = Reading { range: id, to, last, from };
        if offer.is_move {
            self.offering.moves.push(reading, snapshot);
        } else {
            self.read_chunk(reading, snapshot, self.replication.chunk_bytes);
        }
    }

    fn read_chunk(&mut self, reading: Reading, snapshot: KvSnapshot, bytes_max: usize) {
        self.last_request += 1;
        self.kv.read_snapshot(SpaceId(reading.range.0), self.last_request, snapshot, reading.from.clone(), bytes_max);
        self.offering.reading.insert(self.last_request, reading);
    }

    /// Sends a chunk that has been read.
    pub(super) fn handle_chunk_read(&mut self, request: u64, snapshot: KvSnapshot, result: Result<Vec<Pair>, KvError>) {
        let Some(Reading { range: id, to, last, from }) = self.offering.reading.remove(&request) else { return };
        let made = self.ranges.get_mut(&id).map(|range| &mut range.offers.made);
        let Some(offer) = made.and_then(|made| made.get_mut(&to)).filter(|offer| offer.last == last) else { return };
        match result {
            Ok(pairs) => {
                let next = snapshot.next_key().map(<[u8]>::to_vec);
                offer.snapshot = Some(snapshot);
                if offer.is_move {
                    let bytes = pairs.iter().map(|(key, value)| (key.len() + value.len()) as u64).sum();
                    offer.sent_bytes += bytes;
                    self.offering.moves.charge(bytes);
                    self.kv.metrics().moved_bytes.add(bytes);
                }
                self.send(to, id, &Part::Chunk { last, from, pairs, next });
            }
            Err(error) => {
                tracing::error!(range = %id, %to, %error, "a snapshot for a peer cannot be read; another one is made");
                if let Some(range) = self.ranges.get_mut(&id) {
                    range.offers.made.remove(&to);
                }
                self.send(to, id, &Part::NoSnapshot { last });
            }
        }
    }
}

fn is_learner(group: &Group, node: NodeId) -> bool {
    group.membership().learners.contains(&node)
}
