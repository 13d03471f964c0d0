//! The figures of tenants, and of the whole cluster.

use super::usage;
use crate::Answer;
use crate::calls::Call;
use crate::local::Local;
use crate::records::RecordStore;
use bifro_access::accounts::Accounts;
use bifro_api_types::Unanswered;
use bifro_api_types::tenants::{Figures, Totals};
use bifro_broker::TenantPolicy;
use bifro_core::metrics::{ShardMetrics, TenantTraffic};
use bifro_core::settings::{QuotaScope, Resource};
use bifro_core::tenant::TenantCtx;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

calls! { RecordStore: Count = "count" }

/// Asks a node for its figures, and for those of some tenants.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Count {
    pub(crate) tenants: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Counted {
    pub(crate) all: Figures,
    pub(crate) totals: Totals,
    /// In the order of [`Count::tenants`].
    pub(crate) tenants: Vec<Figures>,
}

impl Counted {
    /// The figures of the one tenant that was asked for; else those of all, with the totals that no tenant may see.
    pub(crate) fn in_scope(mut self) -> (Figures, Option<Totals>) {
        self.tenants.pop().map_or((self.all, Some(self.totals)), |own| (own, None))
    }
}

impl Call for Count {
    type Answer = Counted;

    async fn run(self, store: &Arc<RecordStore>) -> Answer<Counted> {
        let sum = |read: fn(&ShardMetrics) -> u64| store.local.state.metrics.iter().map(|shard| read(shard)).sum();
        let totals = Totals {
            nodes: 1,
            queued: sum(|shard| shard.inbox_messages.read()),
            dropped: sum(|shard| shard.dropped_qos0_slow.read() + shard.dropped_queue_full.read()),
            sockets: sum(|shard| shard.connections_accepted.read()),
            connects: sum(|shard| shard.connects_accepted.read()),
            connects_refused: sum(|shard| shard.connects_refused.read()),
            memory_bytes: sum(|shard| shard.memory_used_bytes.read()),
            uptime_s: store.local.uptime().as_secs(),
        };
        let met = store.local.registry.all();
        let all = met.iter().map(|tenant| of_tenant(&store.local, tenant)).fold(Figures::default(), Figures::plus);
        let tenants = self.tenants.iter().map(|name| of_name(&store.local, &store.accounts, name)).collect();
        Ok(Counted { all, totals, tenants })
    }
}

/// The figures of a tenant on this node, with the traffic before its last start.
pub(crate) fn of_name(local: &Local, accounts: &Accounts, name: &str) -> Figures {
    let running = local.registry.find(name).map(|tenant| of_tenant(local, &tenant));
    usage::with_earlier(local, accounts, name, running.unwrap_or_default())
}

/// The keys of a tenant's quotas against which the use of all nodes counts together.
pub(crate) fn summed_quotas(local: &Local, tenant: &str) -> Vec<String> {
    let is_of_cluster = local.policies.policy(tenant).0.quota_scope == QuotaScope::Cluster;
    let summed = Resource::ALL.iter().filter(|resource| is_of_cluster && !resource.is_on_every_node());
    summed.map(|resource| format!("quota.{}", resource.key())).collect()
}

/// The figures of a tenant in this process.
pub(crate) fn of_tenant(local: &Local, tenant: &TenantCtx) -> Figures {
    let (used, shards) = (|resource| tenant.quota.used(resource), local.registry.traffic(tenant.idx));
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
pub(crate) async fn count(store: &RecordStore, tenants: Vec<String>) -> (Counted, Vec<Unanswered>) {
    let none = Counted { tenants: vec![Figures::default(); tenants.len()], ..Counted::default() };
    let answers = store.peers.call_all(Count { tenants: tenants.clone() }).await;
    let (answered, (nodes, unanswered)) = (answers.nodes(), answers.split());
    let join = |sum: Counted, node: Counted| Counted {
        all: sum.all.join(node.all),
        totals: sum.totals.join(node.totals),
        tenants: sum.tenants.into_iter().zip(node.tenants).map(|(sum, node)| sum.join(node)).collect(),
    };
    let mut sum = nodes.fold(none, join);
    for (sum, name) in sum.tenants.iter_mut().zip(&tenants) {
        *sum = usage::with_absent(&store.accounts, name, *sum, &answered);
    }
    (sum, unanswered)
}
