//! The stages between winning an election and serving a range.
//!
//! ```text
//!            elected,         previous end         all records        end of          the sections
//!          log applied      seen by all shards        read           the turn         have the routes
//! Following ─────────► Waiting ──────────► Loading ─────────► Loaded ────────► Opening ────────────► Leading
//! ```
//! A new term leads back to `Following` from any stage. Each leadership builds a new table from the committed records.
//! Nothing that an earlier table held is used. The host has the records of sessions and subscriptions in memory, so
//! only unfinished exchanges, the summaries of queues and messages that may be in flight are read from the
//! disk.
//!
//! A node that has followed the last leader has the routes already. One that has just started adds them all, so ranges
//! open a few at a time. Else the turns would last longer than a heartbeat may wait, and the elections that follow
//! would start the loads again.

use crate::context::{Context, Layout};
use crate::inbox::InboxService;
use crate::ranges::{TERM_MAX, first_seq, inbox_id};
use crate::small::SmallSet;
use bifro_core::ids::RangeIdx;
use bifro_core::ports::Completion;
use bifro_core::tenant::{TenantCtx, TenantName};
use bifro_core::time::Instant;
use bifro_range::inbox::{InboxEffect, InboxTable, Loader};
use bifro_store::fatal::Fatal;
use bifro_store::host::StorageCells;
use bifro_store::kv::Pair;
use hashbrown::HashMap;
use std::sync::Arc;

/// Unconfirmed routes of opening ranges. At the limit, the next loaded range waits.
const OPENING_ROUTES_MAX: usize = if cfg!(test) { 2 } else { 8_192 };

/// Finds a tenant by its name. May be called on any shard.
pub type FindTenant = Arc<dyn Fn(&str) -> Arc<TenantCtx> + Send + Sync>;

#[derive(Debug, Default)]
enum Stage {
    /// This node is not the leader.
    #[default]
    Following,
    /// Some shard here has not seen the end of the previous leadership.
    Waiting { term: u64 },
    /// The records are being read. `tenants` are those found so far.
    Loading { term: u64, loader: Box<Loader>, tenants: HashMap<TenantName, Arc<TenantCtx>> },
    /// The driver must pass the tenants to all shards before their routes are added.
    Loaded { term: u64, loader: Box<Loader> },
    /// The table exists. It adds `routes` routes.
    Opening { term: u64, routes: usize },
    /// The range is announced and served.
    Leading { term: u64 },
}

impl Stage {
    /// The term, if the range has a table.
    const fn open_term(&self) -> Option<u64> {
        match self {
            Self::Opening { term, .. } | Self::Leading { term } => Some(*term),
            Self::Following | Self::Waiting { .. } | Self::Loading { .. } | Self::Loaded { .. } => None,
        }
    }
}

/// The stage of each inbox range of this shard.
pub(super) struct Lifecycle {
    stages: Vec<Stage>,
    /// The ranges that are [`Stage::Loaded`].
    loaded: SmallSet<RangeIdx>,
    /// The routes of all ranges that are [`Stage::Opening`].
    opening_routes: usize,
    find_tenant: FindTenant,
    fatal: Fatal,
    cells: Arc<StorageCells>,
    /// As the cells said at the last [`Self::open_next`]. Timeouts are cached, so no other thread may move them.
    lacks_settings: bool,
}

impl Lifecycle {
    pub(super) fn new(layout: &Layout, find_tenant: FindTenant, fatal: Fatal, cells: Arc<StorageCells>) -> Self {
        let stages = layout.local_ranges().map(|_| Stage::Following).collect();
        let lacks_settings = cells.lacks_settings();
        Self { stages, loaded: SmallSet::default(), opening_routes: 0, find_tenant, fatal, cells, lacks_settings }
    }

    pub(super) fn ranges_led(&self, layout: Layout) -> impl Iterator<Item = RangeIdx> {
        let all = layout.local_ranges().zip(&self.stages);
        all.filter(|(_, stage)| matches!(stage, Stage::Leading { .. })).map(|(range, _)| range)
    }

    pub(super) fn ranges_with_table(&self, layout: Layout) -> impl Iterator<Item = RangeIdx> {
        let all = layout.local_ranges().zip(&self.stages);
        all.filter(|(_, stage)| stage.open_term().is_some()).map(|(range, _)| range)
    }

    pub(super) fn elect(&mut self, cx: &Context, range: RangeIdx, term: u64) {
        self.stages[cx.layout.local(range)] = Stage::Waiting { term };
    }

    /// Starts to read a range, if it is waiting.
    pub(super) fn begin_load(&mut self, cx: &mut Context, inbox: &mut InboxService, range: RangeIdx) {
        let stage = &mut self.stages[cx.layout.local(range)];
        let Stage::Waiting { term } = *stage else { return };
        let Some(terms) = cx.host.as_ref().and_then(|host| host.load_terms(inbox_id(range))) else { return };
        let loader = Box::new(Loader::new(inbox.table_to_load(cx, range), terms.changed_in));
        *stage = Stage::Loading { term, loader, tenants: HashMap::new() };
        self.load(cx, range, &[], true);
    }

    /// Loads the next records of a range. After the last of those that were asked for, it asks for the next ones.
    pub(super) fn load(&mut self, cx: &mut Context, range: RangeIdx, pairs: &[Pair], is_last: bool) {
        let stage = &mut self.stages[cx.layout.local(range)];
        let Stage::Loading { term, loader, tenants } = stage else { return };
        let Some(host) = &mut cx.host else { return };
        if host.load_terms(inbox_id(range)).is_none_or(|terms| terms.leads_in != *term) {
            // The leadership has ended, and the host is about to say so.
            return;
        }
        let mut find = |name: &str| match tenants.get(name) {
            Some(tenant) => tenant.clone(),
            None => {
                let tenant = (self.find_tenant)(name);
                tenants.entry(tenant.name.clone()).or_insert(tenant).clone()
            }
        };
        for (key, value) in pairs {
            if let Err(error) = loader.load(key, value, &mut find) {
                return self.fail(&format!("a record of {} cannot be read (key {key:02x?}): {error}", inbox_id(range)));
            }
        }
        if !is_last {
            return;
        }
        match loader.next_keys() {
            Err(error) => return self.fail(&format!("{} cannot be read: {error}", inbox_id(range))),
            Ok(spans) if !spans.is_empty() => return host.begin_load(inbox_id(range), spans),
            Ok(_) => cx.metrics.ranges_recounted.add(loader.has_recounted().into()),
        }
        if let Stage::Loading { term, loader, tenants } = std::mem::take(stage) {
            *stage = Stage::Loaded { term, loader };
            self.loaded.insert(range);
            let mut tenants: Vec<_> = tenants.into_values().collect();
            bifro_core::sort::by_key(&mut tenants, |tenant| tenant.idx.0);
            for tenant in tenants {
                cx.out.complete(Completion::TenantFound { name: tenant.name.clone() });
            }
        }
    }

    /// Ends the process because a range cannot be read.
    pub(super) fn fail(&self, reason: &str) {
        (self.fatal)(reason);
    }

    /// Whether a range is loaded, there is room for its routes, and the settings of its tenants are known.
    pub(super) fn can_open(&self) -> bool {
        !self.loaded.is_empty() && self.opening_routes < OPENING_ROUTES_MAX && !self.lacks_settings
    }

    /// Returns the term and the table of the next range that can open. Call [`Self::await_routes`] next.
    pub(super) fn open_next(&mut self, cx: &Context, now: Instant) -> Option<(u64, InboxTable, Vec<InboxEffect>)> {
        self.lacks_settings = self.cells.lacks_settings();
        let range = if self.can_open() { self.loaded.pop_first()? } else { return None };
        let stage = &mut self.stages[cx.layout.local(range)];
        let Stage::Loaded { term, loader } = std::mem::take(stage) else {
            unreachable!("{range:?} is listed as loaded")
        };
        let mut effects = Vec::new();
        if term > TERM_MAX / 2 {
            let id = inbox_id(range);
            tracing::error!("{id} has used {term} of its {TERM_MAX} terms: restore a backup into a new cluster");
        }
        let table = loader.finish(now, Some(first_seq(term)), &mut effects);
        Some((term, table, effects))
    }

    pub(super) fn await_routes(&mut self, cx: &Context, range: RangeIdx, term: u64, routes: usize) {
        self.opening_routes += routes;
        self.stages[cx.layout.local(range)] = Stage::Opening { term, routes };
    }

    /// Starts to lead the range, and returns true, if it is still opening in this term.
    pub(super) fn try_lead(&mut self, cx: &Context, range: RangeIdx, term: u64) -> bool {
        let stage = &mut self.stages[cx.layout.local(range)];
        let Stage::Opening { term: opening, routes } = stage else { return false };
        if *opening != term {
            return false;
        }
        self.opening_routes -= *routes;
        *stage = Stage::Leading { term };
        self.update_metrics(cx);
        true
    }

    /// Goes back to following. Returns the term if the range had a table.
    pub(super) fn step_down(&mut self, cx: &Context, inbox: &mut InboxService, range: RangeIdx) -> Option<u64> {
        let stage = std::mem::take(&mut self.stages[cx.layout.local(range)]);
        self.loaded.remove(&range);
        if let Stage::Opening { routes, .. } = &stage {
            self.opening_routes -= routes;
        }
        let term = stage.open_term();
        if let Stage::Loading { loader, .. } | Stage::Loaded { loader, .. } = stage {
            inbox.free_later(range, loader.abandon());
        }
        let term = term?;
        tracing::info!(range = range.0, term, "does not lead any more");
        self.update_metrics(cx);
        Some(term)
    }

    fn update_metrics(&self, cx: &Context) {
        cx.metrics.ranges_led.set(self.ranges_led(cx.layout).count() as u64);
    }

    pub(super) fn describe(&self) -> String {
        format!("stages {:?}", self.stages)
    }
}
