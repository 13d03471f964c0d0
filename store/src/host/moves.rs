//! Paces the snapshots that a leader sends to learners, so that new replicas leave disk and network to the clients.
//!
//! Snapshots for voters are not paced: the majority of their range may be waiting for them.

use super::cells::StorageCells;
use super::offers::Reading;
use crate::kv::KvSnapshot;
use bifro_core::time::Instant;
use bifro_core::timing::CHUNK_PAUSE_MAX;
use std::sync::Arc;
use std::time::Duration;

/// Snapshots that a shard sends to learners at one time. Each keeps old files and log entries alive until it is done.
pub(super) const MOVES_MAX: usize = 4;

/// A shard's share of the node's limit, and the requests for chunks that wait for it.
pub(super) struct Moves {
    cells: Arc<StorageCells>,
    waiting: Vec<(Reading, KvSnapshot)>,
    /// When requests were last let through.
    released_at: Instant,
    /// The time that their chunks take at the limit.
    pause: Duration,
}

impl Moves {
    pub(super) fn new(cells: Arc<StorageCells>) -> Self {
        Self { cells, waiting: Vec::new(), released_at: Instant::default(), pause: Duration::ZERO }
    }

    /// The size of a chunk: at most what may be sent in a second.
    pub(super) fn chunk_bytes(&self, bytes_max: usize) -> usize {
        let per_second = self.cells.move_share().and_then(|share| usize::try_from(share.get()).ok());
        per_second.map_or(bytes_max, |bytes| bytes.min(bytes_max))
    }

    pub(super) fn push(&mut self, reading: Reading, snapshot: KvSnapshot) {
        self.waiting.push((reading, snapshot));
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        (!self.waiting.is_empty()).then(|| self.released_at + self.pause.min(CHUNK_PAUSE_MAX))
    }

    /// The requests that may be served now.
    pub(super) fn take_due(&mut self, now: Instant) -> Vec<(Reading, KvSnapshot)> {
        if self.next_timeout().is_none_or(|at| now < at) {
            return Vec::new();
        }
        (self.released_at, self.pause) = (now, Duration::ZERO);
        std::mem::take(&mut self.waiting)
    }

    /// Counts a chunk that was sent.
    pub(super) fn charge(&mut self, bytes: u64) {
        self.pause += Duration::from_micros(self.cells.move_share().map_or(0, |share| bytes * 1_000_000 / share));
    }
}
