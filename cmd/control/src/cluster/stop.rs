//! Checks that nodes can stop, and reserves that with [intents](super::intents).

use super::intents::{Intend, Intent, Leaving, STOP_RESERVED_FOR, decide};
use super::nodes::{find, parse};
use super::{Maintenance, commands, joined, ranges};
use crate::Answer;
use crate::calls::{Call, Peers, detours};
use crate::local::tasks::join_all;
use crate::queues;
use bifro_api_types::Problem;
use bifro_api_types::cluster::{Done, NodeNames};
use bifro_api_types::keys::Principal;
use bifro_api_types::ranges::STRAGGLING;
use bifro_core::ids::NodeId;
use futures_util::future::join3;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

calls! { Maintenance: Reserve = "reserve_stop" }

pub async fn reserve_stop(peers: Arc<Peers>, _: Principal, NodeNames { nodes }: NodeNames) -> Answer<Done> {
    if nodes.is_empty() {
        return Err(Problem::invalid("nodes", "name at least one node"));
    }
    Ok(Done { detail: decide(&peers, Reserve { nodes }).await? })
}

/// Asks a node to decide on a stop.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Reserve {
    nodes: Vec<String>,
}

impl Call for Reserve {
    const TIMEOUT: Duration = Duration::from_secs(8);
    type Answer = String;

    async fn run(self, maintenance: &Arc<Maintenance>) -> Answer<String> {
        let mut ids = BTreeSet::new();
        for node in &self.nodes {
            ids.insert(find(&maintenance.local.state.cluster, node)?.1);
        }
        let _turn = maintenance.intents.turn.lock().await;
        let (request, names) = (queues::random(), self.nodes.join(" "));
        if let Err(problem) = reserve_all(&maintenance.peers, request, &ids).await {
            join_all(ids.iter().map(|&id| Intend::Withdraw(request).send(&maintenance.peers, id))).await;
            return Err(Problem { detail: format!("do not stop {names} now: {}", problem.detail), ..problem });
        }
        Ok(format!("{names} can be stopped: that is reserved for {} s", STOP_RESERVED_FOR.as_secs()))
    }
}

async fn reserve_all(peers: &Peers, request: u64, ids: &BTreeSet<NodeId>) -> Answer<()> {
    for &id in ids {
        Intend::Add(request, Intent::Stop).send(peers, id).await.map_err(|problem| Problem {
            detail: format!("{}, so it cannot be reserved; check without --reserve", problem.detail),
            ..problem
        })?;
    }
    keep_majorities(peers, ids, &Leaving::ask(peers).await).await
}

/// Fails if a range needs one of the `stopping` nodes, once the others that are leaving have gone.
pub(super) async fn keep_majorities(peers: &Peers, stopping: &BTreeSet<NodeId>, leaving: &Leaving) -> Answer<()> {
    let handle = joined(&peers.local.state.cluster)?;
    let (loads, mut page, apart) = join3(commands::loads(peers), ranges::reported(peers), detours::apart(peers)).await;
    if page.has_stragglers() {
        tokio::time::sleep(STRAGGLING).await;
        page = ranges::reported(peers).await.without_stragglers(&page);
    }
    if page.ranges.is_empty() && handle.view.get().cluster.is_some() {
        return Err(Problem::conflict("no node has reported its ranges"));
    }
    let stays = |id| leaving.stays(id) && loads.get(&id).is_some_and(|load| !load.is_draining);
    let hosts: BTreeSet<_> = page.of_sessions().flat_map(|range| &range.replicas).map(|it| it.node.clone()).collect();
    page.leaving = hosts.into_iter().filter(|node| !parse(node).is_ok_and(stays)).collect();
    page.apart = apart;
    let names: Vec<String> = stopping.iter().map(ToString::to_string).collect();
    let objection = page.objection_to_stop(&names.iter().map(String::as_str).collect::<Vec<_>>());
    objection.map_or(Ok(()), |why| Err(Problem::conflict(why)))
}
