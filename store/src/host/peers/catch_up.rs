//! Feeds the replicas that are behind, in *pieces*: runs of log entries, and chunks of snapshots.
//!
//! All ranges of a shard take turns in one [`Window`] for each node. So memory, link and the receiver's disk carry the
//! same load, however many ranges are behind. Pieces take the bulk lane, within `store.move_mib_per_s`.
//!
//! - If a range cannot commit without the replica, clients wait for it. Its pieces then take the ordinary lane, with a
//!   window of their own and without that limit.
//! - Entries that are written meanwhile do not count against the limit. Otherwise a replica of a busy range would
//!   never catch up.

use super::shard::Host;
use crate::window::Window;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::ports::Lane;
use bifro_core::time::Instant;
use bifro_raft::{Body, Entry, Index};
use litemap::LiteMap;
use std::collections::BTreeSet;

/// A window has room for this many pieces, so that the link stays busy while the receiver writes.
const PIECES_PER_WINDOW: usize = 2;

/// What a piece holds.
#[derive(Clone, Copy, Debug)]
pub(super) enum Content {
    /// Entries up to this one.
    Entries(Index),
    /// The chunk that was read with this request id.
    Chunk(u64),
}

/// What has become of a piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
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

/// What a shard sends to the replicas that are behind.
#[derive(Default)]
pub(super) struct CatchUps {
    behind: LiteMap<NodeId, BTreeSet<RangeId>>,
    flows: LiteMap<(NodeId, Lane), Flow>,
}

impl CatchUps {
    pub(super) fn add(&mut self, node: NodeId, range: RangeId) {
        self.behind.entry(node).or_default().insert(range);
    }

    pub(super) fn remove_node(&mut self, node: NodeId) {
        self.behind.remove(&node);
        self.flows.retain(|(to, _), _| *to != node);
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.flows.values().filter_map(|flow| flow.resumes_at).min()
    }
}

impl Host {
    /// Sends the pieces for which there is room.
    pub(super) fn drive_catch_ups(&mut self, now: Instant) {
        for node in Vec::from_iter(self.catch_ups.behind.keys().copied()) {
            let ranges = self.catch_ups.behind.entry(node).or_default();
            ranges.retain(|&id| self.multi.group(id).is_some_and(|group| group.is_behind(node)));
            if ranges.is_empty() {
                self.catch_ups.remove_node(node);
                continue;
            }
            for lane in [Lane::Control, Lane::Bulk] {
                self.review_flow(now, node, lane);
            }
            for lane in [Lane::Control, Lane::Bulk] {
                while let Some(id) = self.next_turn(node, lane) {
                    self.begin_piece(now, node, lane, id);
                }
            }
        }
    }

    fn review_flow(&mut self, now: Instant, node: NodeId, lane: Lane) {
        let mut flow = std::mem::take(self.catch_ups.flows.entry((node, lane)).or_default());
        flow.resumes_at.take_if(|at| *at <= now);
        flow.in_flight.retain(|piece| {
            let fate = match piece.content {
                Content::Entries(last) => self.fate_of_entries(piece.range, node, last),
                Content::Chunk(request) => self.fate_of_chunk(piece.range, node, request),
            };
            if fate == Fate::Confirmed {
                flow.window.confirm(piece.bytes, now.since(piece.sent_at));
            }
            fate == Fate::InFlight
        });
        self.catch_ups.flows.insert((node, lane), flow);
    }

    fn fate_of_entries(&self, id: RangeId, node: NodeId, last: Index) -> Fate {
        match self.multi.group(id) {
            Some(group) if group.matched(node) >= Some(last) => Fate::Confirmed,
            Some(group) if group.backlog(node).is_some_and(|backlog| backlog.sent >= last) => Fate::InFlight,
            _ => Fate::Void,
        }
    }

    /// The range that may send a piece now. A flow reads one piece at a time, because only then is its size known.
    fn next_turn(&self, node: NodeId, lane: Lane) -> Option<RangeId> {
        let flow = self.catch_ups.flows.get(&(node, lane)).filter(|flow| flow.has_room())?;
        let backlog = |id| self.multi.group(id)?.backlog(node);
        if flow.served.is_some_and(|id| backlog(id).is_some_and(|it| it.is_fetching) || self.reads_chunk(id, node)) {
            return None;
        }
        let (ranges, next) = (self.catch_ups.behind.get(&node)?, RangeId(flow.served.map_or(0, |id| id.0 + 1)));
        let mut turns = ranges.range(next..).chain(ranges.range(..next)).copied();
        turns.find(|&id| {
            self.lane_of_pieces(id, node) == lane
                && backlog(id).map_or_else(|| self.owes_chunk(id, node), |backlog| backlog.is_ready)
        })
    }

    fn begin_piece(&mut self, now: Instant, node: NodeId, lane: Lane, id: RangeId) {
        let flow = self.catch_ups.flows.entry((node, lane)).or_default();
        flow.served = Some(id);
        let limit = if lane == Lane::Bulk { self.cells.move_bytes_max() } else { usize::MAX };
        let bytes_max = (flow.window.bytes() / PIECES_PER_WINDOW).min(self.replication.chunk_bytes).min(limit);
        match self.multi.input(id).filter(|group| group.backlog(node).is_some()) {
            Some(group) => group.send_piece(now, node, bytes_max),
            None => self.read_chunk(id, node, bytes_max),
        }
        self.carry_out(now);
    }

    pub(super) fn lane_of_pieces(&self, id: RangeId, node: NodeId) -> Lane {
        if self.multi.group(id).is_some_and(|group| group.awaits(node)) { Lane::Control } else { Lane::Bulk }
    }

    /// If a message belongs to a catch-up, counts it and returns its lane.
    pub(super) fn note_append(&mut self, now: Instant, id: RangeId, node: NodeId, body: &Body) -> Option<Lane> {
        let Body::Append { entries, .. } = body else { return None };
        self.catch_ups.behind.get(&node)?;
        let missed = self.multi.group(id)?.backlog(node)?.missed;
        if let Some(last) = entries.last() {
            let bytes = entries.iter().map(Entry::cost).sum();
            let moved_bytes = entries.iter().filter(|entry| entry.id.index <= missed).map(Entry::cost).sum();
            self.note_piece(now, id, node, Content::Entries(last.id.index), bytes, moved_bytes);
        }
        Some(self.lane_of_pieces(id, node))
    }

    /// Counts a piece that is sent now. Of its `bytes`, the replica had missed `moved_bytes`.
    pub(super) fn note_piece(
        &mut self,
        now: Instant,
        range: RangeId,
        node: NodeId,
        content: Content,
        bytes: usize,
        moved_bytes: usize,
    ) {
        let lane = self.lane_of_pieces(range, node);
        let resumes_at = if lane == Lane::Bulk { self.charge_move(now, moved_bytes) } else { None };
        if let Some(flow) = self.catch_ups.flows.get_mut(&(node, lane)) {
            flow.in_flight.push(Piece { range, content, bytes, sent_at: now });
            flow.resumes_at = flow.resumes_at.max(resumes_at);
        }
    }

    /// Counts bytes against `store.move_mib_per_s`. Returns when their sender may go on, if it must wait.
    pub fn charge_move(&self, now: Instant, bytes: usize) -> Option<Instant> {
        self.kv.metrics().moved_bytes.add(bytes as u64);
        self.cells.reserve_move(now, bytes).filter(|at| *at > now)
    }
}
