//! The figures of tenants, and of the whole cluster.

use super::calls::{Call, Unanswered};
use super::{Api, Problem};
use bifro_core::metrics::{ShardMetrics, TenantTraffic};
use bifro_core::settings::Resource;
use bifro_core::tenant::TenantCtx;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// What there is now, and what has gone through the live nodes since they started.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct Figures {
    /// Connected clients.
    pub(super) clients: u64,
    /// Persistent sessions, without those of ranges that have no leader.
    pub(super) sessions: u64,
    /// Of these, the ones whose client is connected.
    pub(super) sessions_connected: u64,
    pub(super) subscriptions: u64,
    /// Bytes queued in persistent sessions.
    pub(super) queued_bytes: u64,
    /// Retained messages.
    pub(super) retained: u64,
    pub(super) retained_bytes: u64,
    /// PUBLISH packets from clients.
    pub(super) messages_received: u64,
    /// PUBLISH packets to clients.
    pub(super) messages_sent: u64,
    pub(super) bytes_received: u64,
    pub(super) bytes_sent: u64,
}

impl Figures {
    /// Adds the figures of another tenant on the same node.
    fn plus(self, other: Self) -> Self {
        Self {
            clients: self.clients + other.clients,
            sessions: self.sessions + other.sessions,
            sessions_connected: self.sessions_connected + other.sessions_connected,
            subscriptions: self.subscriptions + other.subscriptions,
            queued_bytes: self.queued_bytes + other.queued_bytes,
            retained: self.retained + other.retained,
            retained_bytes: self.retained_bytes + other.retained_bytes,
            messages_received: self.messages_received + other.messages_received,
            messages_sent: self.messages_sent + other.messages_sent,
            bytes_received: self.bytes_received + other.bytes_received,
            bytes_sent: self.bytes_sent + other.bytes_sent,
        }
    }

    /// Adds the figures of another node, which has a copy of the same retained messages or none.
    pub(super) fn join(self, other: Self) -> Self {
        let (retained, retained_bytes) =
            (self.retained.max(other.retained), self.retained_bytes.max(other.retained_bytes));
        Self { retained, retained_bytes, ..self.plus(other) }
    }
}

/// Figures that are not kept for each tenant.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(super) struct Totals {
    /// Nodes that have answered.
    pub(super) nodes: u64,
    /// Messages queued in persistent sessions.
    pub(super) queued: u64,
    /// Messages dropped because a client was too slow, or its queue full.
    pub(super) dropped: u64,
    /// Connections accepted.
    pub(super) sockets: u64,
    /// CONNECT packets accepted.
    pub(super) connects: u64,
    /// CONNECT packets refused.
    pub(super) connects_refused: u64,
    /// Memory that counts against the nodes' budgets.
    pub(super) memory_bytes: u64,
    /// The longest time that a node has been running.
    pub(super) uptime_s: u64,
}

impl Totals {
    fn join(self, other: Self) -> Self {
        Self {
            nodes: self.nodes + other.nodes,
            queued: self.queued + other.queued,
            dropped: self.dropped + other.dropped,
            sockets: self.sockets + other.sockets,
            connects: self.connects + other.connects,
            connects_refused: self.connects_refused + other.connects_refused,
            memory_bytes: self.memory_bytes + other.memory_bytes,
            uptime_s: self.uptime_s.max(other.uptime_s),
        }
    }
}

/// Asks a node for its figures, and for those of some tenants.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Count {
    pub(super) tenants: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Counted {
    pub(super) all: Figures,
    pub(super) totals: Totals,
    /// In the order of [`Count::tenants`].
    pub(super) tenants: Vec<Figures>,
}

impl Counted {
    /// The figures of the one tenant that was asked for; else those of all, with the totals that no tenant may see.
    pub(super) fn in_scope(mut self) -> (Figures, Option<Totals>) {
        self.tenants.pop().map_or((self.all, Some(self.totals)), |own| (own, None))
    }
}

impl Call for Count {
    const NAME: &str = "count";
    type Answer = Counted;

    async fn run(self, api: &Arc<Api>) -> Result<Counted, Problem> {
        let sum = |read: fn(&ShardMetrics) -> u64| api.admin.metrics.iter().map(|shard| read(shard)).sum();
        let totals = Totals {
            nodes: 1,
            queued: sum(|shard| shard.inbox_messages.read()),
            dropped: sum(|shard| shard.dropped_qos0_slow.read() + shard.dropped_queue_full.read()),
            sockets: sum(|shard| shard.connections_accepted.read()),
            connects: sum(|shard| shard.connects_accepted.read()),
            connects_refused: sum(|shard| shard.connects_refused.read()),
            memory_bytes: sum(|shard| shard.memory_used_bytes.read()),
            uptime_s: api.started.elapsed().as_secs(),
        };
        let all =
            api.registry.all().iter().map(|tenant| api.figures_of(tenant)).fold(Figures::default(), Figures::plus);
        let named = |name: &String| api.registry.find(name).map(|tenant| api.figures_of(&tenant)).unwrap_or_default();
        Ok(Counted { all, totals, tenants: self.tenants.iter().map(named).collect() })
    }
}

impl Api {
    /// The figures of a tenant on this node.
    pub(super) fn figures_of(&self, tenant: &TenantCtx) -> Figures {
        let (used, shards) = (|resource| tenant.quota.used(resource), self.registry.traffic(tenant.idx));
        let sum = |read: fn(&TenantTraffic) -> u64| shards.iter().map(|shard| read(shard)).sum();
        Figures {
            clients: used(Resource::TotalConnections),
            sessions: used(Resource::TotalPersistentSessions),
            sessions_connected: sum(|shard| shard.sessions_connected.read()),
            subscriptions: used(Resource::TotalTransientSubscriptions) + used(Resource::TotalPersistentSubscriptions),
            queued_bytes: used(Resource::TotalPersistentSessionSpaceBytes),
            retained: used(Resource::TotalRetainTopics),
            retained_bytes: used(Resource::TotalRetainMessageSpaceBytes),
            messages_received: sum(|shard| shard.messages_received.read()),
            messages_sent: sum(|shard| shard.messages_sent.read()),
            bytes_received: sum(|shard| shard.bytes_received.read()),
            bytes_sent: sum(|shard| shard.bytes_sent.read()),
        }
    }

    /// The figures of all nodes together.
    pub(super) async fn count(self: &Arc<Self>, tenants: Vec<String>) -> (Counted, Vec<Unanswered>) {
        let none = Counted { tenants: vec![Figures::default(); tenants.len()], ..Counted::default() };
        let (nodes, unanswered) = self.call_all(Count { tenants }).await.split();
        let join = |sum: Counted, node: Counted| Counted {
            all: sum.all.join(node.all),
            totals: sum.totals.join(node.totals),
            tenants: sum.tenants.into_iter().zip(node.tenants).map(|(sum, node)| sum.join(node)).collect(),
        };
        (nodes.fold(none, join), unanswered)
    }
}
