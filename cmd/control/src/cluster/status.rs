//! Collects all that tells whether something is wrong. It costs one call to each node, and reads only counters: no
//! shard is asked.

use super::rebalance;
use crate::Answer;
use crate::calls::Call;
use crate::cells::nodes;
use crate::history::{History, recorder};
use crate::local::Local;
use crate::queues::status::Status as PartitionStatus;
use crate::tenants::backlogs::{self, Backlogs};
use crate::tenants::figures::Count;
use bifro_access::lock;
use bifro_api_types::Timestamp;
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Nothing;
use bifro_api_types::status::{
    ClusterStatus, FillingSession, NodeFigures, QuotaUse, Reconnecting, RefusalCount, Status, TroubledQueue,
};
use bifro_api_types::tenants::Figures;
use bifro_core::settings::Resource;
use bifro_events::clock;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// Time between two events of the stream.
pub const INTERVAL: Duration = Duration::from_secs(2);
/// Quotas, reconnecting clients, and queues in an answer.
const QUOTAS_MAX: usize = 100;
const RECONNECTING_MAX: usize = 20;
const QUEUES_MAX: usize = 20;
/// Connections in a series, over all nodes, from which a client is listed.
const RECONNECTS_MIN: u64 = 5;

calls! { Examiner: Examine = "examine" }

/// The sources of this node's part of the status.
pub(crate) struct Examiner {
    pub(crate) history: Arc<History>,
    pub(crate) backlogs: Arc<Backlogs>,
}

/// Keeps the fullest quotas, each once.
fn keep_fullest(quotas: &mut Vec<QuotaUse>) {
    let share = |quota: &QuotaUse| quota.used as f64 / quota.limit as f64;
    bifro_core::sort::by(quotas, |one, other| share(other).total_cmp(&share(one)));
    let mut known = HashSet::new();
    quotas.retain(|quota| known.len() < QUOTAS_MAX && known.insert((quota.tenant.clone(), quota.key.clone())));
}

/// Gives each quota that holds for the whole cluster the use of all nodes.
fn sum_over_cluster(local: &Local, quotas: &mut [QuotaUse]) {
    bifro_core::sort::by(quotas, |one, other| (&one.tenant, &one.key).cmp(&(&other.tenant, &other.key)));
    for nodes in quotas.chunk_by_mut(|one, other| (&one.tenant, &one.key) == (&other.tenant, &other.key)) {
        if nodes.len() > 1 && crate::tenants::figures::summed_quotas(local, &nodes[0].tenant).contains(&nodes[0].key) {
            (nodes[0].used, nodes[0].node) = (nodes.iter().map(|node| node.used).sum(), "all".to_owned());
        }
    }
}

fn keep_most_restless(clients: &mut Vec<Reconnecting>) {
    bifro_core::sort::by_key(clients, |client| Reverse(client.connects));
    clients.truncate(RECONNECTING_MAX);
}

/// Keeps each queue once, with its worst trouble.
fn keep_worst(queues: &mut Vec<TroubledQueue>) {
    bifro_core::sort::ascending(queues);
    queues.dedup_by(|one, other| (&one.tenant, &one.name) == (&other.tenant, &other.name));
    bifro_core::sort::by_key(queues, |queue| queue.trouble);
    queues.truncate(QUEUES_MAX);
}

/// Asks a node for its part of the status: of one tenant, or of all.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Examine {
    tenant: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Examined {
    figures: NodeFigures,
    quotas: Vec<QuotaUse>,
    reconnecting: Vec<Reconnecting>,
    queues: Vec<TroubledQueue>,
    #[serde(default)]
    sessions: Vec<FillingSession>,
    refusals: BTreeMap<String, RefusalCount>,
    changed_at: Option<Timestamp>,
    is_reload_refused: bool,
    is_distant: bool,
}

impl Call for Examine {
    const TIMEOUT: Duration = INTERVAL;
    type Answer = Examined;

    async fn run(self, examiner: &Arc<Examiner>) -> Answer<Examined> {
        let Examiner { history, backlogs } = &**examiner;
        let local = &history.local;
        let (tenant, node, at) = (self.tenant.as_deref(), local.node().to_string(), clock::now());
        let counted = history.peers.call_here(Count { tenants: self.tenant.iter().cloned().collect() }).await?;
        let (figures, totals) = counted.in_scope();
        let (connects, dropped) = totals.map(|totals| (totals.connects, totals.dropped)).unzip();
        let mut reconnecting = local.reporter.reconnects.list(tenant, at);
        keep_most_restless(&mut reconnecting);
        let (quotas, refusals) = (quotas_in_use(local, tenant), recorder::recent_refusals(history));
        let mut queues = Vec::from_iter(backlogs.queues.statuses().iter().filter_map(PartitionStatus::trouble));
        queues.retain(|queue| tenant.is_none_or(|only| only == queue.tenant));
        keep_worst(&mut queues);
        let mut sessions = backlogs.filling().to_vec();
        sessions.retain(|session| tenant.is_none_or(|only| only == session.tenant));
        let changes = lock(&history.changes);
        let changed_at = changes.seen(tenant).chain(changes.own(tenant)).map(|change| change.at).max();
        let figures = NodeFigures { node, at, figures, connects, dropped };
        let is_reload_refused = local.metrics.reload_refused.read() > 0;
        let is_distant = local.state.metrics.iter().any(|shard| shard.ranges_distant.read() > 0);
        Ok(Examined {
            figures,
            quotas,
            reconnecting,
            queues,
            sessions,
            refusals,
            changed_at,
            is_reload_refused,
            is_distant,
        })
    }
}

fn quotas_in_use(local: &Local, only: Option<&str>) -> Vec<QuotaUse> {
    let tenants = only.map_or_else(|| local.registry.all(), |name| local.registry.find(name).into_iter().collect());
    let mut quotas = Vec::new();
    for tenant in tenants {
        for &resource in Resource::ALL.iter().filter(|resource| !resource.is_rate()) {
            let (used, limit) = (tenant.quota.used(resource), tenant.quota.limit(resource));
            if used > 0 && limit > 0 {
                let (tenant, key) = (tenant.name.to_string(), format!("quota.{}", resource.key()));
                quotas.push(QuotaUse { tenant, key, node: local.node().to_string(), used, limit });
            }
        }
    }
    keep_fullest(&mut quotas);
    quotas
}

pub async fn show_status(history: Arc<History>, who: Principal, _: Nothing) -> Answer<Status> {
    Ok(status(&history, &who).await)
}

pub async fn status(history: &History, who: &Principal) -> Status {
    let (nodes, unanswered) = history.peers.call_all(Examine { tenant: who.tenant.clone() }).await.split();
    let (mut by_node, mut quotas, mut queues, mut changed_at) = (Vec::new(), Vec::new(), Vec::new(), None);
    let (mut series, mut refusals) = (BTreeMap::new(), BTreeMap::<_, RefusalCount>::new());
    let (mut reload_refused_by, mut distant, mut sessions) = (Vec::new(), Vec::new(), Vec::new());
    for node in nodes {
        reload_refused_by.extend(node.is_reload_refused.then(|| node.figures.node.clone()));
        distant.extend(node.is_distant.then(|| node.figures.node.clone()));
        by_node.push(node.figures);
        quotas.extend(node.quotas);
        queues.extend(node.queues);
        sessions.extend(node.sessions);
        changed_at = changed_at.max(node.changed_at);
        for part in node.reconnecting {
            let name = (part.tenant.clone(), part.client_id.clone());
            let sum = series.entry(name).or_insert_with(|| Reconnecting { connects: 0, ..part.clone() });
            (sum.connects, sum.since) = (sum.connects + part.connects, sum.since.min(part.since));
        }
        for (kind, part) in node.refusals {
            let sum = refusals.entry(kind).or_default();
            (sum.last_minute, sum.last_hour) = (sum.last_minute + part.last_minute, sum.last_hour + part.last_hour);
        }
    }
    let mut reconnecting: Vec<_> = series.into_values().filter(|one| one.connects >= RECONNECTS_MIN).collect();
    keep_most_restless(&mut reconnecting);
    sum_over_cluster(&history.local, &mut quotas);
    keep_fullest(&mut quotas);
    keep_worst(&mut queues);
    backlogs::keep_fullest(&mut sessions);
    let nodes = nodes::page(&history.local.state.cluster, &HashMap::new()).nodes;
    let clients_of = |id: &str| by_node.iter().find(|of| of.node == id).map(|of| of.figures.clients);
    let is_rebalance_due = rebalance::is_due(&history.local, clients_of);
    Status {
        node: history.local.node().to_string(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        at: clock::now(),
        figures: by_node.iter().fold(Figures::default(), |sum, node| sum.join(node.figures)),
        by_node,
        quotas,
        reconnecting,
        queues,
        sessions,
        changed_at,
        cluster: who.tenant.is_none().then(|| ClusterStatus {
            nodes,
            leaderless: recorder::leaderless(history),
            refusals,
            reload_refused_by,
            distant,
            is_rebalance_due,
        }),
        unanswered,
    }
}
