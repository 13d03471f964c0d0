//! Nodes, ranges, traffic rules and listeners. The older routes of [`crate::admin`] do the work.

use super::{Answer, Shared, routes};
use crate::admin::cluster::{self, Reply};
use crate::admin::{ClusterPage, RangesPage, TrafficPage, ranges, recovery, traffic};
use crate::api::access::{ClusterAdmin, ClusterViewer};
use crate::api::calls::Call;
use crate::api::extract::{Body, Nothing, Params};
use crate::api::walk::Page;
use crate::api::{Api, Problem};
use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;

routes! {
    GET "/nodes" => list_nodes,
    POST "/nodes/drain" => drain_node,
    POST "/nodes/undrain" => undrain_node,
    POST "/nodes/remove" => remove_node,
    GET "/ranges" => list_ranges,
    POST "/ranges/lead" => lead_range,
    POST "/ranges/recover" => recover_range,
    GET "/traffic" => list_traffic,
    PUT "/traffic" => direct_traffic,
    GET "/listeners" => list_listeners,
}

/// The outcome of a command.
#[derive(Debug, Serialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
struct Done {
    /// What has happened, for people.
    detail: String,
}

fn done((status, text): Reply) -> Answer<Done> {
    let detail = text.trim_end().to_owned();
    if status.is_success() { Ok(Json(Done { detail })) } else { Err(Problem::new(status, detail)) }
}

/// List the nodes with their roles and loads, as this node sees them. A node without a cluster lists none.
#[cfg_attr(test, utoipa::path(get, path = "/nodes", responses((status = 200, body = ClusterPage))))]
async fn list_nodes(State(api): Shared, _: ClusterViewer, _: Params<Nothing>) -> Json<ClusterPage> {
    cluster::page(&api.admin.cluster, true).await
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct NodeName {
    /// The id of the node.
    node: String,
}

/// Move the replicas and clients of a node to the others.
///
/// Needs an admin of the whole cluster.
#[cfg_attr(test, utoipa::path(
    post, path = "/nodes/drain", request_body = NodeName, responses((status = 200, body = Done))
))]
async fn drain_node(State(api): Shared, _: ClusterAdmin, Body(NodeName { node }): Body<NodeName>) -> Answer<Done> {
    done(cluster::drain(&api.admin.cluster, &node, true).await)
}

/// Cancel the drain of a node.
///
/// Needs an admin of the whole cluster.
#[cfg_attr(test, utoipa::path(
    post, path = "/nodes/undrain", request_body = NodeName, responses((status = 200, body = Done))
))]
async fn undrain_node(State(api): Shared, _: ClusterAdmin, Body(NodeName { node }): Body<NodeName>) -> Answer<Done> {
    done(cluster::drain(&api.admin.cluster, &node, false).await)
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct Removal {
    /// The id of the node.
    node: String,
    /// Its disk is lost: it is never let in again.
    #[serde(default)]
    lost: bool,
    /// With `lost`: accept an id that no live node knows.
    #[serde(default)]
    force: bool,
}

/// Remove a dead or drained node.
///
/// Needs an admin of the whole cluster.
#[cfg_attr(test, utoipa::path(
    post, path = "/nodes/remove", request_body = Removal, responses((status = 200, body = Done))
))]
async fn remove_node(State(api): Shared, _: ClusterAdmin, Body(removal): Body<Removal>) -> Answer<Done> {
    let Removal { node, lost, force } = removal;
    done(if lost {
        cluster::remove_lost(&api.admin, &node, force).await
    } else {
        cluster::remove(&api.admin, &node).await
    })
}

/// List the ranges with their replicas.
#[cfg_attr(test, utoipa::path(get, path = "/ranges", responses((status = 200, body = RangesPage))))]
async fn list_ranges(State(api): Shared, _: ClusterViewer, _: Params<Nothing>) -> Json<RangesPage> {
    ranges::page(&api.admin, &api).await
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct Leadership {
    /// The range, such as `inbox:7`.
    range: String,
    /// The id of one of its voters.
    node: String,
}

/// Make a node the leader of a range.
///
/// Needs an admin of the whole cluster.
#[cfg_attr(test, utoipa::path(
    post, path = "/ranges/lead", request_body = Leadership, responses((status = 200, body = Done))
))]
async fn lead_range(
    State(api): Shared,
    _: ClusterAdmin,
    Body(Leadership { range, node }): Body<Leadership>,
) -> Answer<Done> {
    ranges::transfer_leadership(&api.admin, &range, &node).await.map_or_else(done, |detail| Ok(Json(Done { detail })))
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct Recovery {
    /// The range, or `all`.
    range: String,
    /// Must be true: what only the lost replicas had is lost.
    accept_loss: bool,
}

/// Continue a range whose majority is lost for good.
///
/// Needs an admin of the whole cluster.
#[cfg_attr(test, utoipa::path(
    post, path = "/ranges/recover", request_body = Recovery, responses((status = 200, body = Done))
))]
async fn recover_range(State(api): Shared, _: ClusterAdmin, Body(asked): Body<Recovery>) -> Answer<Done> {
    if !asked.accept_loss {
        return Err(Problem::invalid("accept_loss", "what only lost replicas had is lost then: this must be true"));
    }
    done(recovery::recover(&api.admin, &asked.range).await)
}

/// List the traffic rules, and the groups of nodes.
#[cfg_attr(test, utoipa::path(get, path = "/traffic", responses((status = 200, body = TrafficPage))))]
async fn list_traffic(State(api): Shared, _: ClusterViewer, _: Params<Nothing>) -> Json<TrafficPage> {
    traffic::page(&api.admin)
}

#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
struct TrafficRule {
    /// `mqtt` or `retain`.
    service: String,
    /// The prefix of the tenants' names; empty for all.
    #[serde(default)]
    tenants: String,
    /// Groups of nodes with their weights. Without any, the rule is removed.
    groups: BTreeMap<String, u8>,
}

/// Set or remove a traffic rule.
///
/// Needs an admin of the whole cluster.
#[cfg_attr(test, utoipa::path(
    put, path = "/traffic", request_body = TrafficRule, responses((status = 200, body = Done))
))]
async fn direct_traffic(State(api): Shared, _: ClusterAdmin, Body(rule): Body<TrafficRule>) -> Answer<Done> {
    if let Some(odd) = rule.groups.keys().find(|group| group.contains(|c: char| c == '=' || c.is_whitespace())) {
        return Err(Problem::invalid("groups", format!("{odd:?} is no name of a group")));
    }
    let groups = rule.groups.iter().map(|(group, weight)| format!("{group}={weight}")).collect::<Vec<_>>().join(" ");
    done(traffic::direct(&api.admin, &rule.service, &rule.tenants, (!groups.is_empty()).then_some(&groups)).await)
}

/// A socket on which a node accepts clients.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(in crate::api) struct Listener {
    node: String,
    /// `tcp`, `tls`, `ws`, `wss` or `unix`.
    protocol: String,
    address: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::api) struct ListListeners {}

impl Call for ListListeners {
    const NAME: &str = "list_listeners";
    type Answer = Vec<Listener>;

    async fn run(self, api: &Arc<Api>) -> Result<Vec<Listener>, Problem> {
        let listeners = api.process.get().into_iter().flat_map(|process| &process.listeners).cloned();
        Ok(listeners
            .map(|(protocol, address)| Listener {
                node: api.node().to_string(),
                protocol: protocol.to_owned(),
                address,
            })
            .collect())
    }
}

/// List the listeners of all nodes.
#[cfg_attr(test, utoipa::path(get, path = "/listeners", responses((status = 200, body = Page<Listener>))))]
async fn list_listeners(State(api): Shared, _: ClusterViewer, _: Params<Nothing>) -> Json<Page<Listener>> {
    let (nodes, unanswered) = api.call_all(ListListeners {}).await.split();
    Json(Page { items: nodes.flatten().collect(), next_cursor: None, unanswered })
}
