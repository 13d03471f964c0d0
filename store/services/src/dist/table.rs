//! The routing table of a node, as one shard sees it: its own section, and snapshots of the others.
//!
//! Only its owner changes a section. At the end of a turn with changes, the owner *publishes* an immutable snapshot.
//! Each shard searches these snapshots itself. So a publish sends no message to find its receivers, and waits for no
//! other shard. A subscription costs two messages on each node, however many shards there are.
//!
//! # Why a publish after SUBACK always matches
//! The owner confirms a route only after it has published it, and a search loads the snapshots after the message has
//! arrived. That leaves the cache, which keeps each topic with the *stamp* of its tenant's routes:
//!
//! 1. With its first change in a turn, the owner *opens* the stamp. After publishing, it closes it, at a new value.
//! 2. A search reads the stamp first, and is remembered only if the stamp is closed.
//! 3. A remembered search is used only while the stamp has that value.
//!
//! So once any search has found a route, no later one misses it, and a subscriber sees no gap.

use crate::context::{Context, Layout};
use arc_swap::ArcSwap;
use bifro_core::delayed::ENVELOPE_PREFIX;
use bifro_core::ids::TenantIdx;
use bifro_core::limits::{MATCH_CACHE_BUDGET_PARTS, MATCH_CACHE_BYTES_MAX};
use bifro_core::ports::{Matches, PortError};
use bifro_mqtt::topic::{Root, Search, Shapes};
use bifro_range::dist::{MatchCache, Peers, Route, RouteSection, Routes};
use smallvec::SmallVec;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

/// Further tenants share stamps, which costs only needless searches.
const STAMPS: usize = 4_096;
/// A stamp rises by this when it is closed. The remainder counts the shards that hold it open.
const STAMP_STEP: u64 = 1 << u16::BITS;

/// On cache lines of its own, so that a change does not slow down the readers of other sections.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Snapshot(ArcSwap<Routes>);

/// What the shards of a node publish about their routes.
#[derive(Debug)]
pub(crate) struct RouteCells {
    snapshots: Box<[Snapshot]>,
    stamps: [AtomicU64; STAMPS],
    /// The two halves of the [`Shapes`] of the tenants that share a stamp. A shape is added while the stamp is open,
    /// and stays.
    shapes: Box<[[AtomicU64; 2]]>,
}

impl RouteCells {
    pub(crate) fn new(shards: u16) -> Arc<Self> {
        let snapshots = (0..shards).map(|_| Snapshot::default()).collect();
        let shapes = (0..STAMPS).map(|_| Default::default()).collect();
        Arc::new(Self { snapshots, stamps: [const { AtomicU64::new(0) }; STAMPS], shapes })
    }

    fn shapes(&self, tenant: TenantIdx) -> Shapes {
        let [low, high] = self.shapes[stamp_of(tenant)].each_ref().map(|half| u128::from(half.load(SeqCst)));
        Shapes(high << 64 | low)
    }

    fn add_shapes(&self, tenant: TenantIdx, Shapes(new): Shapes) {
        // A write would take the cache line from all other shards.
        if new & !self.shapes(tenant).0 != 0 {
            let [low, high] = &self.shapes[stamp_of(tenant)];
            low.fetch_or(new as u64, SeqCst);
            high.fetch_or((new >> 64) as u64, SeqCst);
        }
    }
}

const fn stamp_of(tenant: TenantIdx) -> usize {
    tenant.0 as usize % STAMPS
}

pub(crate) struct RouteTable {
    section: RouteSection,
    cells: Arc<RouteCells>,
    /// The stamps that this shard holds open, ascending.
    open: Vec<usize>,
    cache: MatchCache,
}

impl RouteTable {
    pub(super) fn new(layout: &Layout, cells: Arc<RouteCells>) -> Self {
        let section = RouteSection::new(layout.shard, layout.seed);
        Self { section, cells, open: Vec::new(), cache: MatchCache::new(MATCH_CACHE_BYTES_MAX) }
    }

    pub(crate) fn set_memory_budget(&mut self, bytes: u64) {
        let part = usize::try_from(bytes).unwrap_or(usize::MAX) / MATCH_CACHE_BUDGET_PARTS;
        self.cache = MatchCache::new(part.min(MATCH_CACHE_BYTES_MAX));
    }

    pub(crate) fn set_peers(&mut self, peers: Peers) {
        self.cache.set_peers(peers);
    }

    pub(crate) const fn section(&self) -> &RouteSection {
        &self.section
    }

    /// The receivers of a topic. The steps of a search are added to `work`.
    #[inline]
    pub(crate) fn matches(&mut self, cx: &Context, tenant: TenantIdx, topic: &str, work: &mut usize) -> Rc<Matches> {
        let stamp = self.cells.stamps[stamp_of(tenant)].load(SeqCst);
        let cached = self.cache.get(tenant, topic, stamp).inspect(|_| cx.metrics.match_cache_hits.add(1));
        cached.unwrap_or_else(|| self.search(cx, tenant, topic, stamp, work))
    }

    #[inline(never)]
    fn search(&mut self, cx: &Context, tenant: TenantIdx, topic: &str, stamp: u64, work: &mut usize) -> Rc<Matches> {
        if let Some(target) = topic.strip_prefix(ENVELOPE_PREFIX) {
            let range = cx.tenants.get(tenant).map(|tenant| cx.layout.range_of(tenant, target));
            return Rc::new(range.map_or_default(Matches::of_schedule));
        }
        let search = Search::new(Root::new(cx.layout.seed, tenant), topic, self.cells.shapes(tenant));
        let owners = search.prefixes().map(|prefix| cx.layout.owner_of(prefix));
        let snapshots: SmallVec<_, 8> = owners
            .map(|owner| (owner != cx.layout.shard).then(|| self.cells.snapshots[owner.index()].0.load()))
            .collect();
        let sections = snapshots.iter().map(|snapshot| snapshot.as_deref().map_or(self.section.routes(), Arc::as_ref));
        let mut filters = SmallVec::<_, 8>::new();
        let steps = search.run(sections, |filter, routes| filters.push((filter, routes)));
        let matches = self.cache.receivers(topic, &filters);
        if stamp.is_multiple_of(STAMP_STEP) {
            self.cache.remember(tenant, topic, stamp, &matches);
        }
        *work += steps;
        cx.tenants.get(tenant).inspect(|tenant| tenant.quota.note_match(steps));
        cx.metrics.match_cache_misses.add(1);
        cx.metrics.match_cache_bytes.set(self.cache.bytes() as u64);
        matches
    }

    /// No limit applies to a route that `is_admitted`.
    pub(super) fn add(&mut self, cx: &Context, route: &Route, is_admitted: bool) -> Result<(), PortError> {
        let limit = cx.tenants.get(route.tenant).map_or(0, |tenant| tenant.settings.shared_group_members_max);
        if self.section.add(route.tenant, &route.filter, route.receiver, if is_admitted { u32::MAX } else { limit })? {
            self.note_change(cx, route.tenant, 0, route.bytes());
            self.cells.add_shapes(route.tenant, Shapes::of(&route.filter.filter));
        }
        Ok(())
    }

    pub(super) fn remove(&mut self, cx: &Context, route: &Route) {
        if self.section.remove(route.tenant, &route.filter, route.receiver) {
            self.note_change(cx, route.tenant, route.bytes(), 0);
        }
    }

    pub(super) fn mark(&mut self, cx: &Context, route: &Route, is_away: bool) {
        if self.section.mark(route.tenant, &route.filter, route.receiver, is_away) {
            self.note_change(cx, route.tenant, 0, 0);
        }
    }

    fn note_change(&mut self, cx: &Context, tenant: TenantIdx, removed_bytes: u64, added_bytes: u64) {
        let stamp = stamp_of(tenant);
        if cx.layout.shards == 1 {
            // Nobody reads snapshots.
            self.cells.stamps[stamp].fetch_add(STAMP_STEP, SeqCst);
        } else if let Err(at) = self.open.binary_search(&stamp) {
            self.open.insert(at, stamp);
            self.cells.stamps[stamp].fetch_add(1, SeqCst);
        }
        cx.metrics.routes.set(self.section.count());
        cx.metrics.route_bytes.add(added_bytes.wrapping_sub(removed_bytes));
        cx.tenants.get(tenant).inspect(|tenant| tenant.quota.recount_filters(removed_bytes, added_bytes));
    }

    /// Whether all shards see the section as it is.
    pub(crate) const fn is_published(&self) -> bool {
        self.open.is_empty()
    }

    pub(super) fn publish(&mut self, layout: &Layout) {
        self.cells.snapshots[layout.shard.index()].0.store(Arc::new(self.section.routes().clone()));
        for stamp in self.open.drain(..) {
            self.cells.stamps[stamp].fetch_add(STAMP_STEP - 1, SeqCst);
        }
    }
}
