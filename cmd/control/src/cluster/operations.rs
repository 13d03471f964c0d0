//! The operations on nodes, ranges and traffic rules.

use super::{drain, nodes, ranges, recovery, stop, traffic, upgrade};
use crate::Answer;
use crate::calls::Peers;
use crate::cells;
use crate::history::History;
use crate::local::Local;
use bifro_api_types::Problem;
use bifro_api_types::cluster::{ClusterPage, Done, NodeName, NodeNames, NodesQuery, Removal, TrafficPage, TrafficRule};
use bifro_api_types::keys::Principal;
use bifro_api_types::ranges::{Leadership, RangesPage, Recovery};
use bifro_api_types::request::Nothing;
use std::collections::BTreeMap;
use std::sync::Arc;

fn done(detail: String) -> Done {
    Done { detail }
}

pub async fn list_nodes(local: Arc<Local>, _: Principal, NodesQuery { loads }: NodesQuery) -> Answer<ClusterPage> {
    let state = &local.state;
    if state.seeds.is_some() && !state.cluster.has_joined() {
        return Err(Problem::unavailable("the node has not joined its cluster yet: /foundedz and /readyz say more"));
    }
    Ok(if loads == Some(false) {
        cells::nodes::page(&state.cluster, &BTreeMap::new())
    } else {
        nodes::with_loads(&state.cluster).await
    })
}

pub async fn drain_node(peers: Arc<Peers>, _: Principal, NodeName { node }: NodeName) -> Answer<Done> {
    drain::start(&peers, &node).await.map(done)
}

pub async fn reserve_stop(peers: Arc<Peers>, _: Principal, NodeNames { nodes }: NodeNames) -> Answer<Done> {
    stop::reserve(&peers, nodes).await.map(done)
}

pub async fn undrain_node(peers: Arc<Peers>, _: Principal, NodeName { node }: NodeName) -> Answer<Done> {
    drain::cancel(&peers, &node).await.map(done)
}

pub async fn remove_node(local: Arc<Local>, _: Principal, Removal { node, lost, force }: Removal) -> Answer<Done> {
    if lost { nodes::remove_lost(&local.state, &node, force).await } else { nodes::remove(&local.state, &node).await }
        .map(done)
}

pub async fn finish_upgrade(peers: Arc<Peers>, _: Principal, _: Nothing) -> Answer<Done> {
    upgrade::finish(&peers).await.map(done)
}

pub async fn list_ranges(history: Arc<History>, _: Principal, _: Nothing) -> Answer<RangesPage> {
    Ok(ranges::page(&history).await)
}

pub async fn lead_range(local: Arc<Local>, _: Principal, Leadership { range, node }: Leadership) -> Answer<Done> {
    ranges::transfer_leadership(&local.state, &range, &node).await.map(done)
}

pub async fn recover_range(local: Arc<Local>, _: Principal, asked: Recovery) -> Answer<Done> {
    if !asked.accept_loss {
        return Err(Problem::invalid(
            "accept_loss",
            "data that only the lost replicas had will be lost: set this to true",
        ));
    }
    recovery::recover(&local.state, &asked.range).await.map(done)
}

pub async fn list_traffic(local: Arc<Local>, _: Principal, _: Nothing) -> Answer<TrafficPage> {
    Ok(traffic::page(&local.state))
}

pub async fn direct_traffic(local: Arc<Local>, _: Principal, rule: TrafficRule) -> Answer<Done> {
    if let Some(odd) = rule.groups.keys().find(|group| group.contains(|c: char| c == '=' || c.is_whitespace())) {
        return Err(Problem::invalid("groups", format!("{odd:?} is not a valid group name")));
    }
    let groups = rule.groups.iter().map(|(group, weight)| format!("{group}={weight}")).collect::<Vec<_>>().join(" ");
    traffic::direct(&local.state, &rule.service, &rule.tenants, (!groups.is_empty()).then_some(&groups)).await.map(done)
}
