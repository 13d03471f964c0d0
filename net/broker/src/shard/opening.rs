//! When a shard that starts accepts clients: after all shards have recovered.

use std::sync::atomic::{AtomicUsize, Ordering};

/// What the shards of a node wait for before they accept clients.
#[derive(Debug)]
pub struct Gate {
    /// The shards that are still recovering, plus one until the node admits clients.
    recovering: AtomicUsize,
}

impl Gate {
    /// A closed gate for that many shards.
    pub const fn new(shards: usize) -> Self {
        Self { recovering: AtomicUsize::new(shards + 1) }
    }

    /// Whether a shard is still recovering. Ask only before [`Self::admit_clients`].
    pub fn is_recovering(&self) -> bool {
        self.recovering.load(Ordering::Acquire) > 1
    }

    /// The node itself is ready. Call it once.
    pub fn admit_clients(&self) {
        self.recovering.fetch_sub(1, Ordering::Release);
    }

    /// A shard has recovered. Each shard calls it once.
    pub(super) fn note_recovered(&self) {
        self.recovering.fetch_sub(1, Ordering::Release);
    }

    pub(super) fn is_open(&self) -> bool {
        self.recovering.load(Ordering::Acquire) == 0
    }
}
