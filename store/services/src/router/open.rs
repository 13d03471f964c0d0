//! Builds the services of a shard: without storage, with storage, or with replicated storage.

use super::Turn;
use crate::absences::{Absences, Copies};
use crate::blobs::BlobService;
use crate::context::{Context, Layout};
use crate::dict::DictService;
use crate::dist::{DistService, RangeRoutes, RouteCells};
use crate::inbox::InboxService;
use crate::jobs::JobService;
use crate::leaderships::{Leaderships, first_leader, founding};
use crate::leases::{LeaseCells, Leases};
use crate::ranges::inbox_id;
use crate::retain::{RetainService, Summaries};
use crate::sync::Syncs;
use crate::{FindTenant, RangeServices};
use bifro_core::ids::{NodeId, RangeId, RangeKind, ShardId};
use bifro_core::metrics::ShardMetrics;
use bifro_core::nodes::{Member, Nodes};
use bifro_core::roles::{Duties, Roles};
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use bifro_genesis::ClusterGenesis;
use bifro_raft::Membership;
use bifro_range::inbox::SESSION_KEYS;
use bifro_store::fatal::{Fatal, Wake};
use bifro_store::host::{Host, HostError, Node, StorageCells};
use std::sync::Arc;
use std::time::Duration;

/// The place of a shard in its node.
#[derive(Clone, Debug)]
pub struct Placement {
    /// This shard.
    pub shard: ShardId,
    /// The number of shards.
    pub shards: u16,
    /// This shard's metrics.
    pub metrics: Arc<ShardMetrics>,
    /// Shared by all shards of the node.
    pub cells: Cells,
}

/// Memory in which each shard of a node publishes what the others read without asking it.
#[derive(Clone, Debug)]
pub struct Cells {
    leases: Arc<LeaseCells>,
    routes: Arc<RouteCells>,
    retained: Summaries,
}

impl Cells {
    /// For a node with this many shards.
    pub fn new(shards: u16) -> Self {
        Self { leases: LeaseCells::new(shards), routes: RouteCells::new(shards), retained: Summaries::new(shards) }
    }
}

impl RangeServices {
    /// Services that store nothing. `seed` is secret, and the same on all shards of the process.
    ///
    /// # Panics
    /// If `placement.shard` is not below `placement.shards`.
    pub fn volatile(placement: Placement, seed: u64) -> Self {
        let ranges = placement.shards;
        Self::new(placement, ranges, seed)
    }

    /// Services over the node's storage. Blocks while it loads the stored state.
    ///
    /// `tenant` finds a tenant by its name. Before the first request, every shard must know all tenants that any shard
    /// has found. Other threads call `wake` when `poll` has work. During this call, `wake` must unpark this thread.
    ///
    /// # Errors
    /// [`HostError`] names the cause and the remedy.
    ///
    /// # Panics
    /// As [`Self::volatile`].
    pub fn durable(
        placement: Placement,
        node: &Node,
        wake: Wake,
        fatal: Fatal,
        now: Instant,
        tenant: &dyn Fn(&str) -> Arc<TenantCtx>,
    ) -> Result<Self, HostError> {
        let genesis = node.genesis();
        let mut services = Self::new(placement, genesis.ranges, genesis.seed);
        let layout = services.cx.layout;
        let mut host = open_host(&layout, node, wake, fatal, now)?;
        let is_own = |range| host.membership(inbox_id(range)).is_some_and(|of| of.is_sole_voter(genesis.node));
        if let Some(range) = layout.local_ranges().find(|&range| !is_own(range) || host.is_refilling(inbox_id(range))) {
            return Err(HostError::Member { range: inbox_id(range) });
        }
        host.recover(node, now);
        // This node leads all ranges now, for as long as the process lives.
        drop(host.take_changes());
        for range in layout.local_ranges() {
            services.retain.load(&services.cx, &host, range, tenant)?;
            services.inbox.load(&services.cx, &host, now, range, tenant)?;
        }
        services.retain.doubt_clock(now);
        services.cx.host = Some(host);
        services.blobs.start(&services.cx, now);
        Ok(services)
    }

    /// As [`Self::durable`], but inbox ranges are replicated. Each is loaded when this node becomes its leader.
    ///
    /// # Errors
    /// As [`Self::durable`].
    ///
    /// # Panics
    /// As [`Self::volatile`].
    pub fn clustered(
        placement: Placement,
        node: &Node,
        wake: Wake,
        fatal: Fatal,
        now: Instant,
        tenant: FindTenant,
    ) -> Result<Self, HostError> {
        let genesis = node.genesis();
        let mut services = Self::new(placement, genesis.ranges, genesis.seed);
        let layout = services.cx.layout;
        let mut host = open_host(&layout, node, wake, fatal.clone(), now)?;
        for id in layout.local_ranges().map(inbox_id) {
            host.keep_standby(id, SESSION_KEYS);
            if first_leader(id, &genesis.founders) == Some(genesis.node) {
                host.prefer_as_first_leader(now, id);
            }
        }
        host.recover(node, now);
        for range in layout.local_ranges() {
            services.retain.load(&services.cx, &host, range, &*tenant)?;
        }
        services.retain.doubt_clock(now);
        services.cx.host = Some(host);
        services.blobs.start(&services.cx, now);
        services.follow_leaders(tenant, fatal, node.cells());
        services.follow_host();
        Ok(services.join(genesis.node))
    }

    /// Services that store nothing, in a cluster whose other nodes store the sessions. Call [`Self::join`] next.
    ///
    /// # Panics
    /// As [`Self::volatile`].
    pub fn diskless(
        placement: Placement,
        genesis: &ClusterGenesis,
        cells: Arc<StorageCells>,
        fatal: Fatal,
        tenant: FindTenant,
    ) -> Self {
        let mut services = Self::new(placement, genesis.ranges, genesis.seed);
        services.follow_leaders(tenant, fatal, cells);
        services
    }

    /// Sets `store.ack_wait_ms`.
    #[must_use]
    pub const fn with_ack_wait(mut self, limit: Duration) -> Self {
        self.cx.ack_wait.limit = limit;
        self
    }

    /// Keeps no retained payload in memory that could be on disk only. For the simulator, which has few.
    #[must_use]
    pub const fn without_retained_cache(mut self) -> Self {
        self.retain.disable_cache();
        self
    }

    /// From now on, inbox ranges are wherever their announced leaders are.
    pub(crate) fn follow_leaders(&mut self, tenant: FindTenant, fatal: Fatal, cells: Arc<StorageCells>) {
        let layout = self.cx.layout;
        self.cx.metrics.ranges_unled.set(layout.ranges.into());
        self.cx.metrics.routes_unknown.set(1);
        self.inbox.replicate(&layout);
        let leases = self.leases.range_cells(layout.ranges);
        self.dist.replicate(RangeRoutes::new(&layout, tenant.clone(), leases.clone()));
        self.leaderships = Some(Box::new(Leaderships::new(&layout, tenant, fatal, cells, leases)));
        self.turn.is_touched = true;
    }

    /// Takes part in a cluster as node `me`. Call it before the first request.
    #[must_use]
    pub fn join(mut self, me: NodeId) -> Self {
        self.cx.links.join(Nodes::alone(me));
        self.retain.join(me);
        self
    }

    /// Has a node without a cluster remember deleted retained messages, because it may meet other nodes again.
    #[must_use]
    pub fn with_tombstones(mut self, me: NodeId) -> Self {
        self.retain.join(me);
        self
    }

    /// Sets this node's roles until the first `set_nodes`. Call it before the first request.
    #[must_use]
    pub fn with_roles(mut self, roles: Roles) -> Self {
        if self.cx.links.is_clustered() {
            let me = self.cx.links.nodes().me;
            let members = vec![Member { id: me, duties: Duties::new(roles, false) }];
            self.cx.links.join(Nodes { members, ..Nodes::alone(me) });
        }
        self
    }

    pub(crate) fn new(Placement { shard, shards, metrics, cells }: Placement, ranges: u16, seed: u64) -> Self {
        assert!(shard.0 < shards, "{shard:?} is not one of {shards} shards");
        let layout = Layout { shard, shards, ranges, seed };
        Self {
            cx: Context::new(layout, metrics),
            dict: DictService::default(),
            dist: DistService::new(&layout, cells.routes),
            inbox: InboxService::new(&layout, cells.retained.clone()),
            jobs: JobService::default(),
            blobs: BlobService::new(),
            retain: RetainService::new(&layout, cells.retained),
            leases: Leases::new(shard, cells.leases),
            syncs: Syncs::default(),
            absences: Absences::default(),
            copies: Copies::default(),
            leaderships: None,
            turn: Turn::new(),
        }
    }
}

/// Opens the Raft groups of a shard. A retain range always has this node as its only member.
fn open_host(layout: &Layout, node: &Node, wake: Wake, fatal: Fatal, now: Instant) -> Result<Host, HostError> {
    let genesis = node.genesis();
    let groups = layout.local_ranges().flat_map(|range| {
        let (inbox, retain) = (inbox_id(range), RangeId::of(RangeKind::Retain, range));
        [(inbox, founding(inbox, &genesis.founders)), (retain, Membership::single(genesis.node))]
    });
    Host::open(node, groups, wake, fatal, now)
}
