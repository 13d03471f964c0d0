//! The stages between winning an election and serving a range.
//!
//! ```text
//!            elected,         previous end         all records        end of          all nodes have
//!          log applied      seen by all shards        read           the turn           the routes
//! Following ─────────► Waiting ──────────► Loading ─────────► Loaded ────────► Opening ────────────► Leading
//! ```
//! A new term leads back to `Following` from any stage. Each leadership builds a new table from the committed records.
//! Nothing that an earlier one had in memory is used.

use crate::fatal::Fatal;
use crate::kv::Pair;
use crate::services::context::{Context, Layout};
use crate::services::inbox::InboxService;
use crate::services::ranges::inbox_id;
use crate::services::sort_for_replay;
use bifro_core::ids::{InboxSeq, RangeIdx, Slot};
use bifro_core::ports::{Completion, Receiver};
use bifro_core::tenant::{TenantCtx, TenantName};
use bifro_core::time::Instant;
use bifro_range::inbox::{InboxEffect, InboxTable, Loader};
use hashbrown::{HashMap, HashSet};
use std::sync::Arc;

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
    /// The table exists. The routes of these subscriptions are not confirmed yet.
    Opening { term: u64, routes: HashSet<(Slot, u32)> },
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
    /// Some range may be [`Stage::Loaded`].
    has_loaded: bool,
    find_tenant: FindTenant,
    fatal: Fatal,
}

impl Lifecycle {
    pub(super) fn new(layout: &Layout, find_tenant: FindTenant, fatal: Fatal) -> Self {
        let stages = layout.local_ranges().map(|_| Stage::Following).collect();
        Self { stages, has_loaded: false, find_tenant, fatal }
    }

    pub(super) fn ranges_led(&self, layout: Layout) -> impl Iterator<Item = RangeIdx> + Clone {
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
        let table = inbox.table_to_load(cx, range);
        *stage = Stage::Loading { term, loader: Box::new(Loader::new(table)), tenants: HashMap::new() };
        if let Some(host) = &mut cx.host {
            host.begin_load(inbox_id(range));
        }
    }

    /// Loads the next records of a range.
    pub(super) fn load(&mut self, cx: &mut Context, range: RangeIdx, pairs: &[Pair], is_last: bool) {
        let stage = &mut self.stages[cx.layout.local(range)];
        let Stage::Loading { loader, tenants, .. } = stage else { return };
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
        if is_last && let Stage::Loading { term, loader, tenants } = std::mem::take(stage) {
            *stage = Stage::Loaded { term, loader };
            self.has_loaded = true;
            let mut tenants: Vec<_> = tenants.into_values().collect();
            sort_for_replay(&mut tenants, |tenant| tenant.idx.0);
            for tenant in tenants {
                cx.out.complete(Completion::TenantFound { name: tenant.name.clone() });
            }
        }
    }

    /// Ends the process because a range cannot be read.
    pub(super) fn fail(&self, reason: &str) {
        (self.fatal)(reason);
    }

    pub(super) const fn has_loaded(&self) -> bool {
        self.has_loaded
    }

    pub(super) fn take_has_loaded(&mut self) -> bool {
        std::mem::take(&mut self.has_loaded)
    }

    /// Builds the table of a range, if it is loaded. The effects add its routes.
    pub(super) fn open(
        &mut self,
        cx: &Context,
        now: Instant,
        range: RangeIdx,
    ) -> Option<(InboxTable, Vec<InboxEffect>)> {
        let stage = &mut self.stages[cx.layout.local(range)];
        let taken = std::mem::take(stage);
        let Stage::Loaded { term, loader } = taken else {
            *stage = taken;
            return None;
        };
        let mut effects = Vec::new();
        let table = loader.finish(now, Some(first_seq(term)), &mut effects);
        let routes = effects.iter().filter_map(|effect| match effect {
            InboxEffect::AddRoute { receiver: Receiver::Inbox { inbox, subscription, .. }, .. } => {
                Some((*inbox, *subscription))
            }
            _ => None,
        });
        *stage = Stage::Opening { term, routes: routes.collect() };
        Some((table, effects))
    }

    pub(super) fn route_added(&mut self, cx: &Context, range: RangeIdx, place: (Slot, u32)) {
        if let Stage::Opening { routes, .. } = &mut self.stages[cx.layout.local(range)] {
            routes.remove(&place);
        }
    }

    /// Starts to lead a range if its last route has just been confirmed. Returns the term then.
    pub(super) fn try_lead(&mut self, cx: &Context, range: RangeIdx) -> Option<u64> {
        let stage = &mut self.stages[cx.layout.local(range)];
        let term = match stage {
            Stage::Opening { term, routes } if routes.is_empty() => *term,
            _ => return None,
        };
        *stage = Stage::Leading { term };
        self.update_metrics(cx);
        Some(term)
    }

    /// Goes back to following. Returns the term if the range had a table.
    pub(super) fn step_down(&mut self, cx: &Context, range: RangeIdx) -> Option<u64> {
        let term = std::mem::take(&mut self.stages[cx.layout.local(range)]).open_term()?;
        tracing::info!(range = range.0, term, "does not lead any more");
        self.update_metrics(cx);
        Some(term)
    }

    fn update_metrics(&self, cx: &Context) {
        cx.metrics.ranges_led.set(self.ranges_led(cx.layout).count() as u64);
    }

    #[cfg(feature = "simulation")]
    pub(super) fn describe(&self) -> String {
        format!("stages {:?}", self.stages)
    }
}

/// The first sequence number that the leader of a term assigns. Leaders of earlier terms never reach it.
const fn first_seq(term: u64) -> InboxSeq {
    InboxSeq(term << 40)
}
