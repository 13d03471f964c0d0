//! Keeps a replica from recording a reference before this node has stored the [blob](bifro_core::blob).
//!
//! A leader delays its proposal, a follower delays the leader's entries, and a snapshot is not installed. So whatever
//! Raft promises of an entry holds for its blobs too. Usually the blobs have come first, and the delay is one turn.
//!
//! A follower does without a blob that its leader lacks. The leader had that blob when it appended the entry, so it has
//! since applied the deletion of the reference. Therefore a node that catches up fetches only what is still needed.
//!
//! Until the reference is applied, the blob is *pinned*, which protects it from collection (`marking.rs`).

use super::range::Gate;
use crate::blobs::BlobPort;
use bifro_core::blob::{Blob, BlobId};
use bifro_core::changes::{Changes, referenced_blob};
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::span::Pair;
use bifro_raft::{Body, Entry, EntryKind, Index, Message};
use litemap::LiteMap;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

/// Bytes of entries that wait for blobs on one shard. At the limit, those behind a waiting entry are dropped, and Raft
/// sends them again.
const DELAYED_BYTES_MAX: usize = 4 << 20;

/// The host's request to store a blob on this node. `Host::blob_stored` answers it.
#[derive(Debug)]
pub struct BlobRequest {
    /// The range that needs the blob.
    pub range: RangeId,
    /// Names the request in the answer.
    pub token: u64,
    /// The blob.
    pub blob: Arc<Blob>,
    /// `None` if this node leads.
    pub leader: Option<NodeId>,
}

/// The blobs that something needs.
struct Needed {
    token: u64,
    ids: Vec<BlobId>,
    unanswered: usize,
}

struct Delayed {
    from: NodeId,
    message: Message,
    needed: Needed,
}

#[derive(Default)]
struct RangeBlobs {
    /// For the recorded batches that are not proposed yet.
    unproposed: VecDeque<(Gate, Needed)>,
    appends: VecDeque<Delayed>,
    /// For the chunks of the incoming snapshot.
    chunks: Vec<Needed>,
    /// Each with the index at which its reference is applied.
    pins: Vec<(Index, BlobId)>,
}

impl RangeBlobs {
    fn is_empty(&self) -> bool {
        self.unproposed.is_empty() && self.appends.is_empty() && self.chunks.is_empty() && self.pins.is_empty()
    }

    fn needed(&mut self) -> impl Iterator<Item = &mut Needed> {
        let appends = self.appends.iter_mut().map(|delayed| &mut delayed.needed);
        self.unproposed.iter_mut().map(|(_, needed)| needed).chain(appends).chain(&mut self.chunks)
    }
}

/// The blobs that the replicas of a shard wait for, or have pinned.
pub(crate) struct ReplicaBlobs {
    pub(crate) port: BlobPort,
    ranges: LiteMap<RangeId, RangeBlobs>,
    requests: Vec<BlobRequest>,
    last_token: u64,
    delayed_bytes: usize,
}

/// The blobs to which an entry adds references, each with the entry's index.
pub(crate) fn pins_of(entry: &Entry) -> impl Iterator<Item = (Index, BlobId)> {
    Changes::blobs(data_of(entry)).map(|id| (entry.id.index, id))
}

fn data_of(entry: &Entry) -> &[u8] {
    if let EntryKind::Data(data) = &entry.kind { data } else { &[] }
}

fn entries_of(message: &Message) -> &[Entry] {
    if let Body::Append { entries, .. } = &message.body { entries } else { &[] }
}

fn size_of_append(message: &Message) -> usize {
    size_of::<Delayed>() + entries_of(message).iter().map(|entry| data_of(entry).len()).sum::<usize>()
}

impl ReplicaBlobs {
    pub(crate) const fn new(port: BlobPort) -> Self {
        Self { port, ranges: LiteMap::new(), requests: Vec::new(), last_token: 0, delayed_bytes: 0 }
    }

    fn request(&mut self, range: RangeId, leader: Option<NodeId>, blobs: impl Iterator<Item = Arc<Blob>>) -> Needed {
        self.last_token += 1;
        let (token, first) = (self.last_token, self.requests.len());
        self.requests.extend(blobs.map(|blob| BlobRequest { range, token, blob, leader }));
        let ids = Vec::from_iter(self.requests[first..].iter().map(|request| request.blob.id()));
        Needed { token, unanswered: ids.len(), ids }
    }

    pub(crate) fn pin(&mut self, range: RangeId, pins: Vec<(Index, BlobId)>) {
        if !pins.is_empty() {
            self.ranges.entry(range).or_default().pins.extend(pins);
        }
    }

    /// The first batch that must not be proposed yet.
    pub(crate) fn first_blocked(&self, range: RangeId) -> Option<Gate> {
        self.ranges.get(&range)?.unproposed.iter().find(|(_, needed)| needed.unanswered > 0).map(|(gate, _)| *gate)
    }

    /// The batches up to `gate` are in the log up to `index`.
    pub(crate) fn note_proposed(&mut self, range: RangeId, gate: Gate, index: Index) {
        let Some(blobs) = self.ranges.get_mut(&range) else { return };
        while let Some((_, needed)) = blobs.unproposed.pop_front_if(|(of, _)| *of <= gate) {
            blobs.pins.extend(needed.ids.into_iter().map(|id| (index, id)));
        }
    }

    pub(crate) fn end_leadership(&mut self, range: RangeId) {
        if let Some(blobs) = self.ranges.get_mut(&range) {
            blobs.unproposed.clear();
        }
    }

    /// Returns a message unless it has to wait for blobs, or behind entries that do.
    #[inline]
    pub(crate) fn admit(&mut self, range: RangeId, from: NodeId, message: Message) -> Option<Message> {
        let is_behind = || self.ranges.get(&range).is_some_and(|blobs| !blobs.appends.is_empty());
        match &message.body {
            Body::Append { entries, .. } if is_behind() || entries.iter().flat_map(pins_of).next().is_some() => {
                self.delay(range, from, message)
            }
            _ => Some(message),
        }
    }

    #[cold]
    fn delay(&mut self, range: RangeId, from: NodeId, message: Message) -> Option<Message> {
        let last_index = |message: &Message| entries_of(message).last().map(|entry| entry.id.index);
        if let Some(last) = self.ranges.get(&range).and_then(|blobs| blobs.appends.back()) {
            if message.term > last.message.term {
                self.drop_appends(range);
                return self.admit(range, from, message);
            }
            // The leader repeats what has no answer.
            let is_new = message.term == last.message.term && last_index(&message) > last_index(&last.message);
            if !is_new || self.delayed_bytes >= DELAYED_BYTES_MAX {
                return None;
            }
        }
        let blobs = entries_of(&message).iter().flat_map(pins_of).map(|(_, id)| Blob::pending(id));
        let needed = self.request(range, Some(from), blobs);
        self.delayed_bytes += size_of_append(&message);
        self.ranges.entry(range).or_default().appends.push_back(Delayed { from, message, needed });
        None
    }

    fn drop_appends(&mut self, range: RangeId) {
        let dropped = self.ranges.get_mut(&range).into_iter().flat_map(|blobs| blobs.appends.drain(..));
        self.delayed_bytes -= dropped.map(|delayed| size_of_append(&delayed.message)).sum::<usize>();
    }

    /// The next message that has waited, and may now go to its group.
    pub(crate) fn pop_admitted(&mut self, range: RangeId) -> Option<(NodeId, Message)> {
        let blobs = self.ranges.get_mut(&range)?;
        let Delayed { from, message, .. } = blobs.appends.pop_front_if(|first| first.needed.unanswered == 0)?;
        blobs.pins.extend(entries_of(&message).iter().flat_map(pins_of));
        self.delayed_bytes -= size_of_append(&message);
        Some((from, message))
    }

    /// Requests the blobs of a chunk of the snapshot that ends at `index`.
    pub(crate) fn take_chunk(&mut self, range: RangeId, from: NodeId, index: Index, pairs: &[Pair]) {
        let blobs = pairs.iter().filter_map(|(key, value)| referenced_blob(key, value).map(Blob::pending));
        let needed = self.request(range, Some(from), blobs);
        if needed.unanswered > 0 {
            let blobs = self.ranges.entry(range).or_default();
            blobs.pins.extend(needed.ids.iter().map(|id| (index, *id)));
            blobs.chunks.push(needed);
        }
    }

    /// Whether the chunks so far have all their blobs.
    pub(crate) fn has_snapshot(&self, range: RangeId) -> bool {
        self.ranges.get(&range).is_none_or(|blobs| blobs.chunks.is_empty())
    }

    pub(crate) fn abandon_snapshot(&mut self, range: RangeId) {
        if let Some(blobs) = self.ranges.get_mut(&range) {
            blobs.chunks.clear();
        }
    }

    /// Drops the pins for which `is_applied` holds.
    pub(crate) fn unpin(&mut self, is_applied: impl Fn(RangeId, Index) -> bool) {
        for (range, blobs) in &mut self.ranges {
            blobs.pins.retain(|(index, _)| !is_applied(*range, *index));
        }
        self.ranges.retain(|_, blobs| !blobs.is_empty());
    }

    /// All blobs that are pinned, or are about to be.
    pub(crate) fn pinned(&mut self) -> BTreeSet<BlobId> {
        let mut all = BTreeSet::new();
        for (_, blobs) in &mut self.ranges {
            all.extend(blobs.pins.iter().map(|(_, id)| id));
            all.extend(blobs.needed().flat_map(|needed| &needed.ids));
        }
        all
    }

    /// The batch with this gate is not proposed before these blobs are stored.
    pub(crate) fn require(&mut self, range: RangeId, gate: Gate, blobs: Vec<Arc<Blob>>) {
        let needed = self.request(range, None, blobs.into_iter());
        self.ranges.entry(range).or_default().unproposed.push_back((gate, needed));
    }

    pub(crate) fn take_requests(&mut self) -> Vec<BlobRequest> {
        std::mem::take(&mut self.requests)
    }

    /// One blob of a request is stored.
    pub(crate) fn handle_stored(&mut self, range: RangeId, token: u64) {
        let Some(blobs) = self.ranges.get_mut(&range) else { return };
        let Some(needed) = blobs.needed().find(|needed| needed.token == token) else { return };
        needed.unanswered -= 1;
        blobs.chunks.retain(|needed| needed.unanswered > 0);
    }

    /// A blob of a request will not come. Returns true if the incoming snapshot needs it.
    pub(crate) fn handle_failed(&mut self, range: RangeId, token: u64) -> bool {
        let Some(blobs) = self.ranges.get(&range) else { return false };
        let is_of_snapshot = blobs.chunks.iter().any(|needed| needed.token == token);
        if blobs.appends.iter().any(|delayed| delayed.needed.token == token) {
            self.drop_appends(range);
        }
        is_of_snapshot
    }
}
