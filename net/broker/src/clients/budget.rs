//! The shard's memory budget, and what happens as it fills.
//!
//! Transit memory counts on the shard that holds it. What is stored counts in equal parts on all shards, because one
//! shard may store most of it, such as the routes of a popular filter.
//!
//! - *Relaxed*, below 50 %: connections may buffer up to the configured high-water mark.
//! - *Tight*, from 50 %: the mark shrinks to [`TIGHT_HIGH_WATER_BYTES`], so slow QoS 0 subscribers lose messages
//!   earlier.
//! - *Starved*, transit memory from 75 %: publishers are paused until it is below 60 % again, unless they have messages
//!   to acknowledge.
//! - *Overrun*, transit memory from 100 %: messages that would have to queue for a connection are dropped, and
//!   connections in the middle of a large packet are closed (0x89).
//! - *Exhausted*, from 100 %: CONNECT is refused (0x97, 3.x: 3; without Clean Start from 112.5 %), and so are new
//!   subscriptions, storing for offline sessions and retaining.
//!
//! The last three spare [small tenants](bifro_core::fair). A tenant is also starved and overrun by its own quota of
//! session memory.

use bifro_core::fair;
use bifro_core::ids::TenantIdx;
use bifro_core::limits::INBOX_OVERHEAD_BYTES;
use bifro_core::metrics::ShardMetrics;
use bifro_core::tenant::TenantCtx;
use bifro_process::StoredMemory;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// High-water mark of a connection while the budget is tight, in bytes.
pub(crate) const TIGHT_HIGH_WATER_BYTES: usize = 64 << 10;

/// A shard reports what it stores when that has changed by one such part of its budget. So few turns write.
const REPORT_PARTS: u64 = 512;

/// This shard's part of a sum in [`StoredMemory`].
#[derive(Debug, Default)]
struct Part {
    bytes: u64,
    reported_bytes: u64,
}

impl Part {
    /// Reports a change of more than `step_bytes`, and returns the sum of the node.
    fn exchange(&mut self, sum: &AtomicU64, step_bytes: u64) -> u64 {
        if self.bytes.abs_diff(self.reported_bytes) > step_bytes {
            sum.fetch_add(self.bytes.wrapping_sub(self.reported_bytes), Relaxed);
            self.reported_bytes = self.bytes;
        }
        sum.load(Relaxed) - self.reported_bytes + self.bytes
    }
}

/// What one tenant has on this shard.
#[derive(Clone, Copy, Debug, Default)]
struct Holding {
    held_bytes: u64,
    /// Its part of [`Budget::published_bytes`].
    published_bytes: u64,
}

/// Memory counted on one shard.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    budget_bytes: u64,
    high_water_bytes: usize,
    shards: u64,
    /// Held by connections: write buffers, partial packets, queued messages.
    held_bytes: u64,
    /// Messages in transit, such as those that wait for a match or for room in the mesh.
    moving_bytes: u64,
    /// Inboxes, standbys, retained messages, changes not yet on disk, the storage engines, subscriptions, routes and
    /// the match cache.
    stored: Part,
    /// The part of that which is queued or retained messages.
    messages: Part,
    /// What the node stores, divided by its shards.
    stored_bytes: u64,
    /// The memory of those messages on the whole node.
    message_bytes: u64,
    /// Bytes published since messages began to pile up in transit. It tells whose they are.
    published_bytes: Option<u64>,
    by_tenant: Vec<Holding>,
}

impl Budget {
    pub(crate) fn new(budget_bytes: u64, high_water_bytes: usize, shards: u16) -> Self {
        assert!(budget_bytes > 0, "the configuration refuses an empty budget");
        Self { budget_bytes, high_water_bytes, shards: shards.into(), ..Self::default() }
    }

    pub(crate) const fn bytes(&self) -> u64 {
        self.budget_bytes
    }

    fn holding(&mut self, tenant: TenantIdx) -> &mut Holding {
        let index = tenant.0 as usize;
        if index >= self.by_tenant.len() {
            self.by_tenant.resize(index + 1, Holding::default());
        }
        &mut self.by_tenant[index]
    }

    /// Updates the bytes charged to one connection or blob.
    pub(crate) fn recount(&mut self, tenant: TenantIdx, accounted: &mut u32, held: u64) {
        let held = u32::try_from(held).unwrap_or(u32::MAX);
        let change = u64::from(held).wrapping_sub(std::mem::replace(accounted, held).into());
        self.held_bytes = self.held_bytes.wrapping_add(change);
        let holding = self.holding(tenant);
        holding.held_bytes = holding.held_bytes.wrapping_add(change);
    }

    /// Counts a message of a tenant.
    #[inline]
    pub(crate) fn note_publish(&mut self, tenant: TenantIdx, bytes: u64) {
        if let Some(published) = &mut self.published_bytes {
            *published += bytes;
            self.holding(tenant).published_bytes += bytes;
        }
    }

    /// Records the bytes in transit and in storage. Called once per turn.
    pub(crate) fn observe(
        &mut self,
        moving_bytes: u64,
        storage_bytes: u64,
        metrics: &ShardMetrics,
        node: &StoredMemory,
    ) {
        self.moving_bytes = moving_bytes;
        if moving_bytes >= self.budget_bytes / 16 {
            self.published_bytes.get_or_insert(0);
        } else if self.published_bytes.take().is_some() {
            self.by_tenant.iter_mut().for_each(|holding| holding.published_bytes = 0);
        }
        self.messages.bytes = metrics.inbox_resident_bytes.read() + metrics.retained_resident_bytes.read();
        let stored = [
            &metrics.retained_cleared_bytes,
            &metrics.store_held_bytes,
            &metrics.match_cache_bytes,
            &metrics.blob_cache_bytes,
            &metrics.subscription_bytes,
            &metrics.route_bytes,
        ];
        let sessions = metrics.inboxes.read() * INBOX_OVERHEAD_BYTES + storage_bytes;
        self.stored.bytes = stored.map(|bytes| bytes.read()).iter().sum::<u64>() + sessions + self.messages.bytes;
        self.exchange(node);
        metrics.write_buffer_bytes.set(self.held_bytes);
        metrics.memory_used_bytes.set(self.transit_bytes() + self.stored.bytes);
    }

    /// Tells the other shards what this one stores, and learns what they store.
    pub(crate) fn exchange(&mut self, node: &StoredMemory) {
        let step_bytes = self.budget_bytes / REPORT_PARTS;
        self.stored_bytes = self.stored.exchange(&node.all_bytes, step_bytes) / self.shards;
        self.message_bytes = self.messages.exchange(&node.message_bytes, step_bytes);
    }

    /// # Panics
    /// If the bytes charged to connections differ from `held_bytes`.
    pub(crate) fn validate(&self, held_bytes: u64) {
        assert_eq!(self.held_bytes, held_bytes);
        assert_eq!(self.by_tenant.iter().map(|holding| holding.held_bytes).sum::<u64>(), held_bytes);
    }

    const fn transit_bytes(&self) -> u64 {
        self.held_bytes + self.moving_bytes
    }

    const fn used_bytes(&self) -> u64 {
        self.transit_bytes() + self.stored_bytes
    }

    /// A tenant's part of [`Self::transit_bytes`].
    fn transit_bytes_of(&self, tenant: &TenantCtx) -> u64 {
        let own = self.by_tenant.get(tenant.idx.0 as usize).copied().unwrap_or_default();
        let moving = u128::from(self.moving_bytes) * u128::from(own.published_bytes);
        let moving = moving.checked_div(self.published_bytes.unwrap_or(0).into());
        own.held_bytes + moving.map_or(self.moving_bytes, |bytes| bytes as u64)
    }

    /// A tenant's part of [`Self::used_bytes`].
    fn used_bytes_of(&self, tenant: &TenantCtx) -> u64 {
        let messages = tenant.quota.stored_bytes().min(self.message_bytes);
        self.transit_bytes_of(tenant) + (tenant.quota.resting_bytes() + messages) / self.shards
    }

    /// Asked for every message, so it does not divide.
    #[inline]
    fn is_transit_at(&self, percent: u64, tenant: &TenantCtx) -> bool {
        self.transit_bytes() * 100 >= self.budget_bytes.saturating_mul(percent) && !self.is_small_in_transit(tenant)
    }

    #[cold]
    fn is_small_in_transit(&self, tenant: &TenantCtx) -> bool {
        fair::is_small(self.transit_bytes_of(tenant), self.transit_bytes(), self.budget_bytes)
    }

    /// The mark over which a connection gets no more QoS 0.
    pub(crate) fn high_water_bytes(&self) -> usize {
        let tight = self.used_bytes() >= self.budget_bytes / 2;
        if tight { self.high_water_bytes.min(TIGHT_HIGH_WATER_BYTES) } else { self.high_water_bytes }
    }

    /// Whether publishers must be paused. A pause frees only unsent messages, so they must fill a part of the quota.
    #[inline]
    pub(crate) fn is_starved(&self, tenant: &TenantCtx) -> bool {
        self.is_transit_at(75, tenant) || tenant.quota.is_memory_at(75, 12)
    }

    /// Whether paused publishers may resume.
    pub(crate) fn is_relieved(&self, tenant: &TenantCtx) -> bool {
        !self.is_transit_at(60, tenant) && !tenant.quota.is_memory_at(60, 6)
    }

    /// Whether connection queues must stop growing.
    #[inline]
    pub(crate) fn is_overrun(&self, tenant: &TenantCtx) -> bool {
        self.is_transit_at(100, tenant) || tenant.quota.is_memory_at(100, 25)
    }

    /// Whether clients may still resume their sessions. This has a limit too, since they may create new sessions.
    pub(crate) fn admits_returning(&self, tenant: &TenantCtx) -> bool {
        !self.is_transit_at(100, tenant) && self.used_bytes() < self.budget_bytes + self.budget_bytes / 8
    }

    /// Whether the whole budget is in use, and the tenant may not use the reserve.
    #[inline]
    pub(crate) fn is_exhausted(&self, tenant: &TenantCtx) -> bool {
        self.used_bytes() >= self.budget_bytes && !self.is_small(tenant)
    }

    #[cold]
    fn is_small(&self, tenant: &TenantCtx) -> bool {
        fair::is_small(self.used_bytes_of(tenant), self.used_bytes(), self.budget_bytes)
    }

    /// Whether the reserve is in use too, so that no tenant has room.
    pub(crate) const fn is_exhausted_for_all(&self) -> bool {
        self.used_bytes() >= fair::with_reserve(self.budget_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::settings::{Quota, QuotaLimits, Resource, TenantSettings};

    fn tenant(idx: u32) -> TenantCtx {
        let quota = Quota::new(&QuotaLimits::default()).into();
        TenantCtx { idx: TenantIdx(idx), name: "t".into(), settings: TenantSettings::default(), quota }
    }

    #[test]
    fn levels_follow_the_table() {
        let (metrics, only) = (ShardMetrics::default(), &tenant(0));
        let (mut budget, node) = (Budget::new(1000 << 20, 1 << 20, 1), StoredMemory::default());
        let mut accounted = 0;
        budget.recount(only.idx, &mut accounted, 499 << 20);
        assert_eq!(budget.high_water_bytes(), 1 << 20);
        budget.recount(only.idx, &mut accounted, 500 << 20);
        assert_eq!(budget.high_water_bytes(), TIGHT_HIGH_WATER_BYTES);
        assert!(!budget.is_starved(only));
        budget.observe(250 << 20, 0, &metrics, &node);
        assert!(budget.is_starved(only) && !budget.is_exhausted(only));
        metrics.inbox_resident_bytes.set(150 << 20);
        metrics.inboxes.set((100 << 20) / INBOX_OVERHEAD_BYTES);
        budget.observe(250 << 20, 0, &metrics, &node);
        assert!(budget.is_exhausted(only));
        budget.recount(only.idx, &mut accounted, 0);
        assert!(budget.is_relieved(only), "what is stored does not hold publishers back");
    }

    #[test]
    fn messages_in_transit_count_against_the_tenant_that_has_published_them() {
        let (metrics, loud, quiet) = (ShardMetrics::default(), &tenant(1), &tenant(2));
        let (mut budget, node) = (Budget::new(1_000, 1, 1), StoredMemory::default());
        budget.observe(100, 0, &metrics, &node);
        budget.note_publish(loud.idx, 690);
        budget.note_publish(quiet.idx, 10);
        budget.observe(800, 0, &metrics, &node);
        assert_eq!([loud, quiet].map(|tenant| budget.is_starved(tenant)), [true, false]);
    }

    #[test]
    fn what_is_stored_counts_against_its_tenant() {
        let (metrics, loud, quiet) = (ShardMetrics::default(), &tenant(1), &tenant(2));
        let (mut budget, node) = (Budget::new(1_000, 1, 2), StoredMemory::default());
        loud.quota.recount(Resource::TotalRetainMessageSpaceBytes, 0, 2_000);
        metrics.retained_resident_bytes.set(2_000);
        budget.observe(0, 0, &metrics, &node);
        assert_eq!([loud, quiet].map(|tenant| budget.is_exhausted(tenant)), [true, false]);
        metrics.retained_resident_bytes.set(2_500);
        budget.observe(0, 0, &metrics, &node);
        assert!(budget.is_exhausted(quiet) && budget.is_exhausted_for_all());
    }

    #[test]
    fn one_shard_may_store_the_budget_of_the_node_and_then_all_are_exhausted() {
        let (metrics, node, only) = (ShardMetrics::default(), StoredMemory::default(), &tenant(0));
        let [mut owner, mut other] = [(); 2].map(|()| Budget::new(10_000, 1, 16));
        for (bytes, is_exhausted) in [(159_000, false), (160_000, true), (1_000, false), (1_010, false)] {
            only.quota.recount_filters(metrics.route_bytes.read(), bytes);
            metrics.route_bytes.set(bytes);
            owner.observe(0, 0, &metrics, &node);
            other.exchange(&node);
            assert_eq!([&owner, &other].map(|shard| shard.is_exhausted(only)), [is_exhausted; 2], "{bytes}");
        }
        assert_eq!(node.all_bytes.load(Relaxed), 1_000, "a small change writes nothing that shards share");
    }
}
