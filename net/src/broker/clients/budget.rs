//! The shard's memory budget, and what happens as it fills.
//!
//! - *Relaxed*, below 50 %: connections may buffer up to the configured high-water mark.
//! - *Tight*, from 50 %: the mark shrinks to [`TIGHT_HIGH_WATER_BYTES`], so slow QoS 0 subscribers lose messages
//!   earlier.
//! - *Starved*, transit memory from 75 %: publishers are paused until it is below 60 % again, unless they have messages
//!   to acknowledge.
//! - *Overrun*, transit memory from 100 %: messages that would have to queue for a connection are dropped, and
//!   connections in the middle of a large packet are closed (0x89).
//! - *Exhausted*, from 100 %: CONNECT is refused (0x97, 3.x: 3; without Clean Start from 125 %), and so are new
//!   subscriptions, storing for offline sessions and retaining.

use bifro_core::limits::INBOX_OVERHEAD_BYTES;
use bifro_core::metrics::ShardMetrics;

/// High-water mark of a connection while the budget is tight, in bytes.
pub(crate) const TIGHT_HIGH_WATER_BYTES: usize = 64 << 10;

/// Memory counted on one shard.
#[derive(Debug)]
pub(crate) struct Budget {
    budget_bytes: u64,
    high_water_bytes: usize,
    /// Held by connections: write buffers, partial packets, queued messages.
    held_bytes: u64,
    /// Messages in transit, such as those that wait for a match or for room in the mesh.
    moving_bytes: u64,
    /// Inboxes, retained messages, changes not yet on disk, subscriptions, routes and the match cache.
    stored_bytes: u64,
}

impl Budget {
    pub(crate) const fn new(budget_bytes: u64, high_water_bytes: usize) -> Self {
        assert!(budget_bytes > 0, "the configuration refuses an empty budget");
        Self { budget_bytes, high_water_bytes, held_bytes: 0, moving_bytes: 0, stored_bytes: 0 }
    }

    /// Updates the bytes charged to one connection.
    pub(crate) fn recount(&mut self, accounted: &mut u32, held: u64) {
        let held = u32::try_from(held).unwrap_or(u32::MAX);
        self.held_bytes = self.held_bytes - u64::from(*accounted) + u64::from(held);
        *accounted = held;
    }

    /// Records the bytes in transit and in storage. Called once per turn.
    pub(crate) fn observe(&mut self, moving_bytes: u64, metrics: &ShardMetrics) {
        self.moving_bytes = moving_bytes;
        let stored = [
            &metrics.inbox_resident_bytes,
            &metrics.retained_bytes,
            &metrics.retained_cleared_bytes,
            &metrics.store_held_bytes,
            &metrics.match_cache_bytes,
            &metrics.subscription_bytes,
            &metrics.route_bytes,
        ];
        self.stored_bytes =
            stored.map(|bytes| bytes.read()).iter().sum::<u64>() + metrics.inboxes.read() * INBOX_OVERHEAD_BYTES;
        metrics.write_buffer_bytes.set(self.held_bytes);
        metrics.memory_used_bytes.set(self.used_bytes());
    }

    /// # Panics
    /// If the bytes charged to connections differ from `held_bytes`.
    #[cfg(any(test, feature = "simulation"))]
    pub(crate) fn validate(&self, held_bytes: u64) {
        assert_eq!(self.held_bytes, held_bytes);
    }

    const fn used_bytes(&self) -> u64 {
        self.held_bytes + self.moving_bytes + self.stored_bytes
    }

    /// Asked for every message, so it does not divide.
    const fn is_transit_at(&self, percent: u64) -> bool {
        (self.held_bytes + self.moving_bytes) * 100 >= self.budget_bytes.saturating_mul(percent)
    }

    /// The mark over which a connection gets no more QoS 0.
    pub(crate) fn high_water_bytes(&self) -> usize {
        let tight = self.used_bytes() >= self.budget_bytes / 2;
        if tight { self.high_water_bytes.min(TIGHT_HIGH_WATER_BYTES) } else { self.high_water_bytes }
    }

    /// Whether publishers must be paused.
    pub(crate) const fn is_starved(&self) -> bool {
        self.is_transit_at(75)
    }

    /// Whether paused publishers may resume.
    pub(crate) const fn is_relieved(&self) -> bool {
        !self.is_transit_at(60)
    }

    /// Whether connection queues and incomplete packets must stop growing.
    pub(crate) const fn is_overrun(&self) -> bool {
        self.is_transit_at(100)
    }

    /// Whether clients may still resume their sessions. This has a limit too, since they may create new sessions.
    pub(crate) const fn admits_returning(&self) -> bool {
        !self.is_overrun() && self.used_bytes() < self.budget_bytes + self.budget_bytes / 4
    }

    /// Whether the whole budget is in use.
    pub(crate) const fn is_exhausted(&self) -> bool {
        self.used_bytes() >= self.budget_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_follow_the_table() {
        let metrics = ShardMetrics::default();
        let mut budget = Budget::new(1000 << 20, 1 << 20);
        let mut accounted = 0;
        budget.recount(&mut accounted, 499 << 20);
        assert_eq!(budget.high_water_bytes(), 1 << 20);
        budget.recount(&mut accounted, 500 << 20);
        assert_eq!(budget.high_water_bytes(), TIGHT_HIGH_WATER_BYTES);
        assert!(!budget.is_starved());
        budget.observe(250 << 20, &metrics);
        assert!(budget.is_starved() && !budget.is_exhausted());
        metrics.inbox_resident_bytes.set(150 << 20);
        metrics.inboxes.set((100 << 20) / INBOX_OVERHEAD_BYTES);
        budget.observe(250 << 20, &metrics);
        assert!(budget.is_exhausted());
        budget.recount(&mut accounted, 0);
        assert!(budget.is_relieved(), "what is stored does not hold publishers back");
    }
}
