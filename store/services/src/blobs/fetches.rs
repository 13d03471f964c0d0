//! Fetches blobs from other nodes, in pieces. The pieces come on the bulk lane, so they take only what clients leave.
//!
//! The receiver asks for each piece. So it bounds its own memory, and the sender keeps no state. If a node lacks the
//! blob, goes silent or loses its link, the next node is asked. The fetch fails when all live nodes have denied it.

use super::Context;
use super::message::BlobRequest;
use crate::wire::Remote;
use bifro_core::blob::{BlobBytes, BlobId};
use bifro_core::ids::{NodeId, NodeIdx, PublisherKey, keyed_hash};
use bifro_core::lanes::Lanes;
use bifro_core::nodes::Node;
use bifro_core::ports::Via;
use bifro_core::time::Instant;
use bifro_store::window::Window;
use litemap::LiteMap;
use smallvec::SmallVec;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// The largest piece that a node may ask for.
pub(super) const PIECE_BYTES_MAX: usize = 256 << 10;
/// A window holds at least this many pieces, so that the link does not run empty while one is confirmed.
const PIECES_PER_WINDOW: usize = 4;
/// A node that answers nothing for this long is passed over. Its disk may be stalled.
const SILENCE_MAX: Duration = Duration::from_secs(10);

/// For whom a blob is fetched. They take turns, so the large messages of one publisher do not hold up another's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Turn {
    Publisher(PublisherKey),
    Other,
    /// No client waits for it, so `store.move_mib_per_s` applies.
    CatchUp,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Ended {
    Fetched(BlobBytes),
    /// These nodes lack the blob, and no other node is alive.
    Denied(Vec<NodeId>),
}

#[derive(Debug, Default)]
struct Fetch {
    turns: SmallVec<Turn, 2>,
    preferred: Option<NodeId>,
    denied: Vec<NodeId>,
    /// `None` while no node that may have the blob can be reached.
    source: Option<NodeIdx>,
    /// Answers with a lower token belong to an earlier source or fetch.
    first_token: u64,
    asked_bytes: usize,
    received: Vec<u8>,
}

#[derive(Debug)]
struct Asked {
    id: BlobId,
    bytes: usize,
    at: Instant,
}

/// What this shard fetches from one node. Its queues may also hold blobs that no longer come from there.
#[derive(Debug, Default)]
struct Source {
    queue: Lanes<Turn, (Turn, BlobId)>,
    /// The queue of [`Turn::CatchUp`]. Its first blob takes turns with the others from `catch_up_at` on.
    catch_up: VecDeque<BlobId>,
    catch_up_at: Instant,
    asked: BTreeMap<u64, Asked>,
    asked_bytes: usize,
    window: Window,
    heard_at: Instant,
}

impl Source {
    fn enqueue(&mut self, turn: Turn, id: BlobId) {
        if turn == Turn::CatchUp { self.catch_up.push_back(id) } else { self.queue.push(turn, (turn, id)) }
    }

    fn has_room(&self) -> bool {
        self.asked_bytes < self.window.bytes()
    }
}

#[derive(Debug, Default)]
pub(super) struct Fetches {
    open: BTreeMap<BlobId, Fetch>,
    sources: LiteMap<NodeIdx, Source>,
    ended: Vec<(BlobId, Ended)>,
    next_token: u64,
    /// When catch-up may go on, if only the time holds it back.
    due_at: Option<Instant>,
}

impl Fetches {
    /// Begins a fetch, or lets one more waiter's turn advance it.
    pub(super) fn want(&mut self, cx: &Context, id: BlobId, turn: Turn, preferred: Option<NodeId>) {
        if self.ended.iter().any(|(ended, _)| *ended == id) {
            return;
        }
        let fetch = self.open.entry(id).or_default();
        fetch.preferred = fetch.preferred.or(preferred);
        if fetch.turns.contains(&turn) {
            return;
        }
        fetch.turns.push(turn);
        match fetch.source.and_then(|node| self.sources.get_mut(&node)) {
            Some(source) => source.enqueue(turn, id),
            None => self.choose_source(cx, id),
        }
    }

    pub(super) fn cancel(&mut self, id: BlobId) {
        self.open.remove(&id);
    }

    pub(super) fn has(&self, id: BlobId) -> bool {
        self.open.contains_key(&id)
    }

    pub(super) fn pop_ended(&mut self) -> Option<(BlobId, Ended)> {
        self.ended.pop()
    }

    /// Continues a fetch with the best node that has not denied it. The last source comes last.
    fn choose_source(&mut self, cx: &Context, id: BlobId) {
        let Some(fetch) = self.open.get_mut(&id) else { return };
        let nodes = cx.links.nodes();
        let left = nodes.others.iter().filter(|node| !fetch.denied.contains(&node.id));
        // A node that does not work sees no others.
        if left.clone().next().is_none() && nodes.state.works() {
            self.ended.push((id, Ended::Denied(std::mem::take(&mut fetch.denied))));
            return self.cancel(id);
        }
        let rank = |node: &&Node| {
            let is_preferred = fetch.preferred == Some(node.id);
            (fetch.source != Some(node.idx), is_preferred, node.is_well, keyed_hash(node.id.0, &[&id.encode()]))
        };
        fetch.source = left.filter(|node| cx.links.is_up(node.idx)).max_by_key(rank).map(|node| node.idx);
        (fetch.first_token, fetch.asked_bytes) = (self.next_token, fetch.received.len());
        if let Some(node) = fetch.source {
            let source = self.sources.entry(node).or_default();
            fetch.turns.iter().for_each(|turn| source.enqueue(*turn, id));
        }
    }

    /// Asks for as many pieces as the windows allow, unless `is_paused`.
    pub(super) fn send(&mut self, cx: &mut Context, now: Instant, is_paused: bool) {
        cx.metrics.blobs_fetching.set(self.open.len() as u64);
        self.due_at = None;
        for (&node, source) in self.sources.iter_mut().filter(|_| !is_paused) {
            while source.has_room() {
                if !source.queue.has(Turn::CatchUp)
                    && let Some(id) = source.catch_up.pop_front_if(|_| source.catch_up_at <= now)
                {
                    source.queue.push(Turn::CatchUp, (Turn::CatchUp, id));
                }
                let Some((turn, id)) = source.queue.pop() else {
                    let due_at = (!source.catch_up.is_empty()).then_some(source.catch_up_at);
                    self.due_at = bifro_core::time::earlier(self.due_at, due_at);
                    break;
                };
                let is_due = |fetch: &&mut Fetch| fetch.source == Some(node) && fetch.asked_bytes < id.size();
                let Some(fetch) = self.open.get_mut(&id).filter(is_due) else { continue };
                let (token, offset) = (self.next_token, fetch.asked_bytes);
                let bytes = (source.window.bytes() / PIECES_PER_WINDOW).min(PIECE_BYTES_MAX).min(id.size() - offset);
                self.next_token += 1;
                fetch.asked_bytes += bytes;
                source.asked_bytes += bytes;
                source.asked.insert(token, Asked { id, bytes, at: now });
                if turn == Turn::CatchUp {
                    source.catch_up.push_front(id)
                } else {
                    source.queue.put_back(turn, (turn, id))
                }
                let read = BlobRequest::Read { token, id, offset: offset as u32, bytes: bytes as u32 };
                cx.send_remote(Via::To(node), None, &Remote::BlobRequest(read));
            }
        }
    }

    /// Takes a piece, or a denial. Returns false if the piece has the wrong size.
    pub(super) fn receive(
        &mut self,
        cx: &Context,
        now: Instant,
        node: NodeIdx,
        token: u64,
        piece: Option<&[u8]>,
    ) -> bool {
        let Some(source) = self.sources.get_mut(&node) else { return true };
        let Some(Asked { id, bytes, at }) = source.asked.remove(&token) else { return true };
        (source.asked_bytes, source.heard_at) = (source.asked_bytes - bytes, now);
        let Some(fetch) = self.open.get_mut(&id).filter(|fetch| token >= fetch.first_token) else { return true };
        if let Some(piece) = piece {
            if piece.len() != bytes {
                return false;
            }
            cx.metrics.blob_fetched_bytes.add(bytes as u64);
            source.window.confirm(bytes, now.since(at));
            if let (Some(host), [Turn::CatchUp]) = (&cx.host, &*fetch.turns) {
                source.catch_up_at = source.catch_up_at.max(host.charge_move(now, bytes).unwrap_or(now));
            }
            // A node answers the reads of one blob in order.
            fetch.received.reserve_exact(id.size() - fetch.received.len());
            fetch.received.extend_from_slice(piece);
            if fetch.received.len() < id.size() {
                return true;
            }
            let whole = std::mem::take(&mut fetch.received);
            if id.matches(&whole) {
                self.ended.push((id, Ended::Fetched(whole.into())));
                self.cancel(id);
                return true;
            }
            tracing::error!(
                "the blob {id} has arrived with a wrong checksum, and is fetched again; check the memory of the nodes"
            );
        } else {
            fetch.denied.extend(cx.links.nodes().get(node).map(|node| node.id));
        }
        self.choose_source(cx, id);
        true
    }

    /// Without a disk that works, what is fetched would pile up in memory.
    pub(super) fn pause_catch_up(&mut self, until: Instant) {
        self.sources.iter_mut().for_each(|(_, source)| source.catch_up_at = source.catch_up_at.max(until));
    }

    /// Finds a source for each fetch that has none, or one that is silent or has lost its link.
    pub(super) fn review(&mut self, cx: &Context, now: Instant) {
        self.sources.retain(|node, source| {
            let is_overdue = |asked: &Asked| now.since(asked.at.max(source.heard_at)) >= SILENCE_MAX;
            cx.links.is_up(*node) && !source.asked.values().next().is_some_and(is_overdue)
        });
        let orphans = self.open.iter().filter(|(_, it)| it.source.is_none_or(|node| !self.sources.contains_key(&node)));
        for id in Vec::from_iter(orphans.map(|(id, _)| *id)) {
            self.choose_source(cx, id);
        }
    }

    /// When [`Self::send`] has work although nothing has arrived.
    pub(super) const fn next_timeout(&self) -> Option<Instant> {
        self.due_at
    }
}
