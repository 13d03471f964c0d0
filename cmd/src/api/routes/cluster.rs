//! Nodes, ranges, traffic rules and listeners. [`bifro_control::cluster`] does the work.

use super::{Route, serve};
use bifro_api_types::cluster::{
    ClusterPage, Done, Listener, NodeName, NodeNames, NodesQuery, Removal, TrafficPage, TrafficRule, route,
};
use bifro_api_types::keys::Principal;
use bifro_api_types::ranges::{Leadership, RangesPage, Recovery, route as range_route};
use bifro_api_types::request::Nothing;
use bifro_api_types::{Page, Problem};
use bifro_control::Control;
use bifro_control::cluster::{drain, nodes, ranges, rebalance, recovery, stop, traffic, upgrade};
use bifro_control::operations::Answer;
use bifro_control::operations::cluster::ListListeners;
use std::sync::Arc;

pub(super) fn routes() -> Vec<Route> {
    vec![
        serve(route::ListNodes, list_nodes),
        serve(route::DrainNode, drain_node),
        serve(route::ReserveStop, reserve_stop),
        serve(route::UndrainNode, undrain_node),
        serve(route::RemoveNode, remove_node),
        serve(route::StartRebalance, |control, _, _| async move { rebalance::start(&control).await }),
        serve(route::ShowRebalance, |control, _, _| async move { rebalance::latest(&control, false).await }),
        serve(route::CancelRebalance, |control, _, _| async move { rebalance::latest(&control, true).await }),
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

async fn list_nodes(control: Arc<Control>, _: Principal, NodesQuery { loads }: NodesQuery) -> Answer<ClusterPage> {
    let state = control.state();
    if state.seeds.is_some() && !state.cluster.has_joined() {
        return Err(Problem::unavailable("the node has not joined its cluster yet: /foundedz and /readyz say more"));
    }
    Ok(if loads == Some(false) { nodes::page(&state.cluster) } else { nodes::with_loads(&state.cluster).await })
}

async fn drain_node(control: Arc<Control>, _: Principal, NodeName { node }: NodeName) -> Answer<Done> {
    drain::start(&control, &node).await.map(done)
}

async fn reserve_stop(control: Arc<Control>, _: Principal, NodeNames { nodes }: NodeNames) -> Answer<Done> {
    stop::reserve(&control, nodes).await.map(done)
}

async fn undrain_node(control: Arc<Control>, _: Principal, NodeName { node }: NodeName) -> Answer<Done> {
    drain::cancel(&control, &node).await.map(done)
}

async fn remove_node(control: Arc<Control>, _: Principal, Removal { node, lost, force }: Removal) -> Answer<Done> {
    if lost {
        nodes::remove_lost(control.state(), &node, force).await
    } else {
        nodes::remove(control.state(), &node).await
    }
    .map(done)
}

async fn finish_upgrade(control: Arc<Control>, _: Principal, _: Nothing) -> Answer<Done> {
    upgrade::finish(&control).await.map(done)
}

async fn list_ranges(control: Arc<Control>, _: Principal, _: Nothing) -> Answer<RangesPage> {
    Ok(ranges::page(&control).await)
}

async fn lead_range(control: Arc<Control>, _: Principal, Leadership { range, node }: Leadership) -> Answer<Done> {
    ranges::transfer_leadership(control.state(), &range, &node).await.map(done)
}

async fn recover_range(control: Arc<Control>, _: Principal, asked: Recovery) -> Answer<Done> {
    if !asked.accept_loss {
        return Err(Problem::invalid(
            "accept_loss",
            "data that only the lost replicas had will be lost: set this to true",
        ));
    }
    recovery::recover(control.state(), &asked.range).await.map(done)
}

async fn list_traffic(control: Arc<Control>, _: Principal, _: Nothing) -> Answer<TrafficPage> {
    Ok(traffic::page(control.state()))
}

async fn direct_traffic(control: Arc<Control>, _: Principal, rule: TrafficRule) -> Answer<Done> {
    if let Some(odd) = rule.groups.keys().find(|group| group.contains(|c: char| c == '=' || c.is_whitespace())) {
        return Err(Problem::invalid("groups", format!("{odd:?} is not a valid group name")));
    }
    let groups = rule.groups.iter().map(|(group, weight)| format!("{group}={weight}")).collect::<Vec<_>>().join(" ");
    traffic::direct(control.state(), &rule.service, &rule.tenants, (!groups.is_empty()).then_some(&groups))
        .await
        .map(done)
}

async fn list_listeners(control: Arc<Control>, _: Principal, _: Nothing) -> Answer<Page<Listener>> {
    let (nodes, unanswered) = control.call_all(ListListeners {}).await.split();
    Ok(Page { items: nodes.flatten().collect(), next_cursor: None, unanswered })
}
