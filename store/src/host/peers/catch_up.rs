//! Feeds the replicas that are behind, in *pieces*: runs of log entries, and chunks of snapshots.
//!
//! All ranges of a shard take turns in one [`Window`] for each node. So memory, link and the receiver's disk carry the
//! same load, however many ranges are behind. Pieces take the bulk lane, within `store.move_mib_per_s`.
//!
//! - If a range cannot commit without the replica, clients wait for it. Its pieces then take the ordinary lane, with a
//!   window of their own and without that limit.
//! - Entries that are written meanwhile do not count against the limit. Otherwise a replica of a busy range would
//!   never catch up.

use super::offers::{Offers, ReadChunk};
use super::outbox::Outbox;
use crate::host::cells::StorageCells;
use crate::kv::{KvMetrics, KvShard};
use crate::window::Window;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::ports::Lane;
use bifro_core::time::Instant;
use bifro_raft::{Body, Entry, Index, Multi};
use litemap::LiteMap;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A window has room for this many pieces, so that the link stays busy while the receiver writes.
const PIECES_PER_WINDOW: usize = 2;

/// What a piece holds.
#[derive(Clone, Copy, Debug)]
enum Content {
    /// Entries up to this one.
    Entries(Index),
    /// The chunk that was read with this request id.
    Chunk(u64),
}

/// What has become of a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fate {
    InFlight,
    Confirmed,
    /// It is lost, or no longer needed.
    Void,
}

struct Piece {
    range: RangeId,
    content: Content,
    bytes: usize,
    sent_at: Instant,
}

impl Piece {
    fn fate(&self, node: NodeId, multi: &Multi, offers: &Offers) -> Fate {
        match self.content {
            Content::Entries(last) => match multi.group(self.range) {
                Some(group) if group.matched(node) >= Some(last) => Fate::Confirmed,
                Some(group) if group.backlog(node).is_some_and(|backlog| backlog.sent >= last) => Fate::InFlight,
                _ => Fate::Void,
            },
            // The next request confirms a chunk. If it asks for a copy, that comes late, so the window shrinks.
            Content::Chunk(request) => match offers.chunk(self.range, node) {
                Some(chunk) if chunk.request == Some(request) => Fate::InFlight,
                Some(_) => Fate::Confirmed,
                None => Fate::Void,
            },
        }
    }
}

/// The pieces for one node on one lane.
#[derive(Default)]
struct Flow {
    window: Window,
    in_flight: Vec<Piece>,
    /// The range that has had the last turn.
    served: Option<RangeId>,
    /// Set while the flow waits for `store.move_mib_per_s`.
    resumes_at: Option<Instant>,
}

impl Flow {
    fn has_room(&self) -> bool {
        self.resumes_at.is_none() && self.in_flight.iter().map(|piece| piece.bytes).sum::<usize>() < self.window.bytes()
    }
}

fn lane_of_pieces(id: RangeId, node: NodeId, multi: &Multi) -> Lane {
    if multi.group(id).is_some_and(|group| group.awaits(node)) { Lane::Control } else { Lane::Bulk }
}

/// What a shard sends to the replicas that are behind.
pub(crate) struct CatchUps {
    behind: LiteMap<NodeId, BTreeSet<RangeId>>,
    flows: LiteMap<(NodeId, Lane), Flow>,
    piece_bytes_max: usize,
    /// They hold the limit that all shards share.
    cells: Arc<StorageCells>,
    metrics: Arc<KvMetrics>,
}

impl CatchUps {
    /// The lanes that pieces take.
    pub(crate) const LANES: [Lane; 2] = [Lane::Control, Lane::Bulk];

    pub(crate) const fn new(piece_bytes_max: usize, cells: Arc<StorageCells>, metrics: Arc<KvMetrics>) -> Self {
        Self { behind: LiteMap::new(), flows: LiteMap::new(), piece_bytes_max, cells, metrics }
    }

    pub(crate) fn add(&mut self, node: NodeId, range: RangeId) {
        self.behind.entry(node).or_default().insert(range);
    }

    pub(crate) fn remove_node(&mut self, node: NodeId) {
        self.behind.remove(&node);
        self.flows.retain(|(to, _), _| *to != node);
    }

    /// The nodes that may have replicas that are behind.
    pub(crate) fn nodes(&self) -> Vec<NodeId> {
        self.behind.keys().copied().collect()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.behind.is_empty()
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.flows.values().filter_map(|flow| flow.resumes_at).min()
    }

    /// Forgets the replicas of a node that have caught up, and the pieces that are no longer in flight.
    pub(crate) fn review(&mut self, now: Instant, node: NodeId, multi: &Multi, offers: &Offers) {
        let ranges = self.behind.entry(node).or_default();
        ranges.retain(|&id| multi.group(id).is_some_and(|group| group.is_behind(node)));
        if ranges.is_empty() {
            return self.remove_node(node);
        }
        for lane in Self::LANES {
            let flow = self.flows.entry((node, lane)).or_default();
            flow.resumes_at.take_if(|at| *at <= now);
            flow.in_flight.retain(|piece| {
                let fate = piece.fate(node, multi, offers);
                if fate == Fate::Confirmed {
                    flow.window.confirm(piece.bytes, now.since(piece.sent_at));
                }
                fate == Fate::InFlight
            });
        }
    }

    /// The range that may send a piece now. A flow reads one piece at a time, because only then is its size known.
    pub(crate) fn next_turn(&self, node: NodeId, lane: Lane, multi: &Multi, offers: &Offers) -> Option<RangeId> {
        let flow = self.flows.get(&(node, lane)).filter(|flow| flow.has_room())?;
        let backlog = |id| multi.group(id)?.backlog(node);
        if flow.served.is_some_and(|id| backlog(id).is_some_and(|it| it.is_fetching) || offers.reads_chunk(id, node)) {
            return None;
        }
        let (ranges, next) = (self.behind.get(&node)?, RangeId(flow.served.map_or(0, |id| id.0 + 1)));
        let mut turns = ranges.range(next..).chain(ranges.range(..next)).copied();
        turns.find(|&id| {
            lane_of_pieces(id, node, multi) == lane
                && backlog(id).map_or_else(|| offers.owes_chunk(id, node), |backlog| backlog.is_ready)
        })
    }

    /// Begins the piece of the range whose turn it is. Execute the group's effects before the next turn, so that the
    /// piece is counted.
    pub(crate) fn begin_piece(
        &mut self,
        now: Instant,
        id: RangeId,
        (node, lane): (NodeId, Lane),
        multi: &mut Multi,
        offers: &mut Offers,
        kv: &KvShard,
    ) {
        let flow = self.flows.get_mut(&(node, lane)).expect("only a flow gives turns");
        flow.served = Some(id);
        let limit = if lane == Lane::Bulk { self.cells.move_bytes_max() } else { usize::MAX };
        let bytes_max = (flow.window.bytes() / PIECES_PER_WINDOW).min(self.piece_bytes_max).min(limit);
        match multi.input(id).filter(|group| group.backlog(node).is_some()) {
            Some(group) => group.send_piece(now, node, bytes_max),
            None => offers.read_chunk(id, node, bytes_max, kv),
        }
    }

    /// If a message belongs to a catch-up, counts it and returns its lane.
    pub(crate) fn note_append(
        &mut self,
        now: Instant,
        id: RangeId,
        node: NodeId,
        body: &Body,
        multi: &Multi,
    ) -> Option<Lane> {
        let Body::Append { entries, .. } = body else { return None };
        self.behind.get(&node)?;
        let missed = multi.group(id)?.backlog(node)?.missed;
        let lane = lane_of_pieces(id, node, multi);
        if let Some(last) = entries.last() {
            let bytes = entries.iter().map(Entry::cost).sum();
            let moved_bytes = entries.iter().filter(|entry| entry.id.index <= missed).map(Entry::cost).sum();
            let piece = Piece { range: id, content: Content::Entries(last.id.index), bytes, sent_at: now };
            self.note_piece(node, lane, piece, moved_bytes);
        }
        Some(lane)
    }

    pub(crate) fn send_chunk(&mut self, now: Instant, chunk: ReadChunk, multi: &Multi, outbox: &mut Outbox) {
        let ReadChunk { range, to, request, bytes, part } = chunk;
        let lane = lane_of_pieces(range, to, multi);
        self.note_piece(to, lane, Piece { range, content: Content::Chunk(request), bytes, sent_at: now }, bytes);
        outbox.send_in(lane, to, range, part);
    }

    /// Counts a piece that is sent now. Of its bytes, the replica had missed `moved_bytes`.
    fn note_piece(&mut self, node: NodeId, lane: Lane, piece: Piece, moved_bytes: usize) {
        let resumes_at = if lane == Lane::Bulk { self.charge(piece.sent_at, moved_bytes) } else { None };
        if let Some(flow) = self.flows.get_mut(&(node, lane)) {
            flow.in_flight.push(piece);
            flow.resumes_at = flow.resumes_at.max(resumes_at);
        }
    }

    /// Counts bytes against `store.move_mib_per_s`. Returns when their sender may go on, if it must wait.
    pub(crate) fn charge(&self, now: Instant, bytes: usize) -> Option<Instant> {
        self.metrics.moved_bytes.add(bytes as u64);
        self.cells.reserve_move(now, bytes).filter(|at| *at > now)
    }
}
