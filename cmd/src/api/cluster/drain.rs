//! Starts and cancels the drain of a node.
//!
//! The live node with the lowest id decides on all drains, one after the other. So of simultaneous drains, those that
//! would leave no node for a duty are refused before they have any effect.

use super::nodes::{find, refuse_unless_working};
use crate::api::Api;
use crate::api::calls::Call;
use crate::cells::{ClusterCell, traffic};
use bifro_api_types::Problem;
use bifro_cluster::{Handle, View};
use bifro_core::ids::NodeId;
use bifro_core::roles::Roles;
use bifro_core::spread::REPLICAS;
use bifro_swim::{AdminCommand, Announcement, Load, Status};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

calls! { Drain = "drain_node" }

pub(crate) async fn start(api: &Arc<Api>, node: &str) -> Result<String, Problem> {
    let (handle, id) = find_running(&api.state().cluster, node, |id| {
        format!("`bifroctl node remove {id}` lets others take its place")
    })?;
    refuse_unless_working(&handle, id)?;
    let answering = handle.loads().await;
    let decider = api.peers.members().0.into_iter().find(|member| answering.contains_key(&member.id));
    let drain = Drain { node: id.to_string() };
    match decider.filter(|decider| decider.remote.is_some()) {
        Some(decider) => match api.call(&decider, drain.clone()).await {
            // It may be starting, or run a release without this call.
            Err(problem) if problem.is_temporary() => drain.run(api).await,
            decided => decided,
        },
        None => drain.run(api).await,
    }
}

pub(crate) async fn cancel(cell: &ClusterCell, node: &str) -> Result<String, Problem> {
    let (handle, id) = find_running(cell, node, |_| "start it, and then undrain it".to_owned())?;
    let was_draining = command(&handle, id, AdminCommand::ReportLoad).await?.is_draining;
    command(&handle, id, AdminCommand::Drain(false)).await?;
    Ok(format!("{id} {}", if was_draining { "is back in service" } else { "was not draining" }))
}

fn find_running(cell: &ClusterCell, node: &str, advice: fn(NodeId) -> String) -> Result<(Handle, NodeId), Problem> {
    let (handle, id, status) = find(cell, node)?;
    let stopped = || Problem::conflict(format!("{id} is not running: {}", advice(id)));
    status.is_none_or(Status::is_present).then_some((handle, id)).ok_or_else(stopped)
}

async fn command(handle: &Handle, id: NodeId, command: AdminCommand) -> Result<Load, Problem> {
    let silent =
        || Problem::unavailable(format!("{id} has not answered: `bifroctl cluster` shows whether it is draining"));
    handle.command(id, command).await.map(|answer| answer.load).ok_or_else(silent)
}

/// Asks a node to decide on a drain, and to start it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Drain {
    node: String,
}

impl Call for Drain {
    const TIMEOUT: Duration = Duration::from_secs(8);
    type Answer = String;

    async fn run(self, api: &Arc<Api>) -> Result<String, Problem> {
        let _turn = api.turns.drains.lock().await;
        let (handle, id, _) = find(&api.state().cluster, &self.node)?;
        // Gossip may not have told of earlier drains yet, so the nodes are asked.
        let (before, view) = (handle.loads().await, handle.view.get());
        // A frozen node would obey the command whenever it wakes.
        let silent = || Problem::unavailable(format!("{id} does not answer, so its drain was not started: try again"));
        let was_draining = before.get(&id).ok_or_else(silent)?.is_draining;
        if !was_draining {
            refuse_last(&view, id, &before)?;
        }
        let Load { replicas, connections, .. } = command(&handle, id, AdminCommand::Drain(true)).await?;
        // Two nodes may decide at once, during an upgrade or a partition. The last to ask sees both drains.
        let after = handle.loads().await;
        if !was_draining && let Err(refusal) = refuse_last(&view, id, &after) {
            command(&handle, id, AdminCommand::Drain(false)).await?;
            return Err(refusal);
        }
        let wanted = traffic(&view.records).places.values().filter_map(|place| place.replicas).max();
        let few = others_with(&view, id, Roles::INBOX, &after)
            .filter(|&hosts| hosts < wanted.unwrap_or(REPLICAS[0]).into())
            .map(|hosts| {
                format!(
                    ". Only {hosts} other nodes can hold replicas, so there will be no more than {hosts} of each range"
                )
            });
        Ok(format!(
            "{id} is draining: {replicas} replicas and {connections} connections are left{}",
            few.unwrap_or_default()
        ))
    }
}

/// The number of nodes other than `id` that have `role`, work, and are not draining. `None` if `id` lacks the role.
fn others_with(view: &View, id: NodeId, role: Roles, loads: &BTreeMap<NodeId, Load>) -> Option<usize> {
    let members = view.members.iter().map(|member| &member.announcement).chain([&view.me]);
    let (own, others): (Vec<_>, Vec<_>) =
        members.filter(|node| node.duties.roles.has(role)).partition(|node| node.id == id);
    let stays = |node: &&&Announcement| loads.get(&node.id).is_some_and(|load| !load.is_draining);
    let works = |node: &&&Announcement| view.verdicts.of(node.id).state.works();
    (!own.is_empty()).then(|| others.iter().filter(works).filter(stays).count())
}

/// Refuses to drain the last node that stores sessions, accepts clients, or keeps retained messages.
fn refuse_last(view: &View, id: NodeId, loads: &BTreeMap<NodeId, Load>) -> Result<(), Problem> {
    let duties = [
        (Roles::INBOX, "replicas of persistent sessions"),
        (Roles::MQTT, "clients"),
        (Roles::RETAIN, "retained messages"),
    ];
    let Some((_, what)) = duties.into_iter().find(|(role, _)| others_with(view, id, *role, loads) == Some(0)) else {
        return Ok(());
    };
    Err(Problem::conflict(format!(
        "{id} is the last node for {what}: no other node can take them. Start or undrain another one first"
    )))
}
