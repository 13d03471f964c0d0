//! Nodes, ranges, traffic rules and listeners. [`crate::api::cluster`] does the work.

use super::{Answer, Route, serve};
use crate::api::Api;
use crate::api::calls::Call;
use crate::api::cluster::{drain, nodes, ranges, rebalance, recovery, stop, traffic, upgrade};
use bifro_api_types::cluster::{
    ClusterPage, Done, Listener, NodeName, NodeNames, Removal, TrafficPage, TrafficRule, route,
};
use bifro_api_types::keys::Principal;
use bifro_api_types::ranges::{Leadership, RangesPage, Recovery, route as range_route};
use bifro_api_types::request::{Body, Nothing, Query};
use bifro_api_types::{Page, Problem};
use serde::{Deserialize, Serialize};
use std::sync::Arc;

calls! { ListListeners = "list_listeners" }

pub(super) fn routes() -> Vec<Route> {
    vec![
        serve(route::ListNodes, list_nodes),
        serve(route::DrainNode, drain_node),
        serve(route::ReserveStop, reserve_stop),
        serve(route::UndrainNode, undrain_node),
        serve(route::RemoveNode, remove_node),
        serve(route::StartRebalance, |api, _, _| async move { rebalance::start(&api).await }),
        serve(route::ShowRebalance, |api, _, _| async move { rebalance::latest(&api, false).await }),
        serve(route::CancelRebalance, |api, _, _| async move { rebalance::latest(&api, true).await }),
        serve(route::FinishUpgrade, finish_upgrade),
        serve(range_route::ListRanges, list_ranges),
        serve(range_route::LeadRange, lead_range),
        serve(range_route::RecoverRange, recover_range),
        serve(route::ListTraffic, list_traffic),
        serve(route::DirectTraffic, direct_traffic),
        serve(route::ListListeners, list_listeners),
    ]
}

fn done(detail: String) -> Done {
    Done { detail }
}

async fn list_nodes(api: Arc<Api>, _: Principal, _: Query<Nothing>) -> Answer<ClusterPage> {
    Ok(nodes::with_loads(&api.state().cluster).await)
}

async fn drain_node(api: Arc<Api>, _: Principal, Body(NodeName { node }): Body<NodeName>) -> Answer<Done> {
    drain::start(&api, &node).await.map(done)
}

async fn reserve_stop(api: Arc<Api>, _: Principal, Body(NodeNames { nodes }): Body<NodeNames>) -> Answer<Done> {
    stop::reserve(&api, nodes).await.map(done)
}

async fn undrain_node(api: Arc<Api>, _: Principal, Body(NodeName { node }): Body<NodeName>) -> Answer<Done> {
    drain::cancel(&api, &node).await.map(done)
}

async fn remove_node(api: Arc<Api>, _: Principal, Body(Removal { node, lost, force }): Body<Removal>) -> Answer<Done> {
    if lost { nodes::remove_lost(api.state(), &node, force).await } else { nodes::remove(api.state(), &node).await }
        .map(done)
}

async fn finish_upgrade(api: Arc<Api>, _: Principal, _: Query<Nothing>) -> Answer<Done> {
    upgrade::finish(&api).await.map(done)
}

async fn list_ranges(api: Arc<Api>, _: Principal, _: Query<Nothing>) -> Answer<RangesPage> {
    Ok(ranges::page(&api).await)
}

async fn lead_range(api: Arc<Api>, _: Principal, Body(Leadership { range, node }): Body<Leadership>) -> Answer<Done> {
    ranges::transfer_leadership(api.state(), &range, &node).await.map(done)
}

async fn recover_range(api: Arc<Api>, _: Principal, Body(asked): Body<Recovery>) -> Answer<Done> {
    if !asked.accept_loss {
        return Err(Problem::invalid(
            "accept_loss",
            "data that only the lost replicas had will be lost: set this to true",
        ));
    }
    recovery::recover(api.state(), &asked.range).await.map(done)
}

async fn list_traffic(api: Arc<Api>, _: Principal, _: Query<Nothing>) -> Answer<TrafficPage> {
    Ok(traffic::page(api.state()))
}

async fn direct_traffic(api: Arc<Api>, _: Principal, Body(rule): Body<TrafficRule>) -> Answer<Done> {
    if let Some(odd) = rule.groups.keys().find(|group| group.contains(|c: char| c == '=' || c.is_whitespace())) {
        return Err(Problem::invalid("groups", format!("{odd:?} is not a valid group name")));
    }
    let groups = rule.groups.iter().map(|(group, weight)| format!("{group}={weight}")).collect::<Vec<_>>().join(" ");
    traffic::direct(api.state(), &rule.service, &rule.tenants, (!groups.is_empty()).then_some(&groups)).await.map(done)
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ListListeners {}

impl Call for ListListeners {
    type Answer = Vec<Listener>;

    async fn run(self, api: &Arc<Api>) -> Result<Vec<Listener>, Problem> {
        let listeners = api.local.listeners().iter().cloned();
        Ok(listeners
            .map(|(protocol, address)| Listener {
                node: api.local.node().to_string(),
                protocol: protocol.to_owned(),
                address,
            })
            .collect())
    }
}

async fn list_listeners(api: Arc<Api>, _: Principal, _: Query<Nothing>) -> Answer<Page<Listener>> {
    let (nodes, unanswered) = api.call_all(ListListeners {}).await.split();
    Ok(Page { items: nodes.flatten().collect(), next_cursor: None, unanswered })
}
