//! Starts and cancels the drain of a node.
//!
//! A drain is checked under an [intent](super::intents), so one that is refused has no effect.

use super::Maintenance;
use super::commands::{self, Load, ReportLoad, SetDraining};
use super::intents::{Intend, Intent, Leaving, decide};
use super::nodes::{find, refuse_unless_working};
use super::stop::keep_majorities;
use crate::Answer;
use crate::calls::{Call, Peers};
use crate::cells::{ClusterCell, traffic};
use crate::inserted;
use crate::queues;
use bifro_api_types::Problem;
use bifro_api_types::cluster::{Done, LoadPage, NodeName};
use bifro_api_types::keys::Principal;
use bifro_cluster::{Handle, View};
use bifro_core::ids::NodeId;
use bifro_core::roles::Roles;
use bifro_core::spread::REPLICAS;
use bifro_swim::{Announcement, Status};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

calls! { Maintenance: Drain = "drain_node" }

pub async fn drain_node(peers: Arc<Peers>, _: Principal, NodeName { node }: NodeName) -> Answer<Done> {
    let advice = |id| format!("`bifroctl node remove {id}` lets others take its place");
    let (handle, id) = find_running(&peers.local.state.cluster, &node, advice)?;
    refuse_unless_working(&handle, id)?;
    Ok(Done { detail: decide(&peers, Drain { node: id.to_string() }).await? })
}

pub async fn undrain_node(peers: Arc<Peers>, _: Principal, NodeName { node }: NodeName) -> Answer<Done> {
    let (_, id) = find_running(&peers.local.state.cluster, &node, |_| "start it, and then undrain it".to_owned())?;
    // A reservation that this misses ends by itself.
    let _ = Intend::CancelStops.send(&peers, id).await;
    let before = commands::ask(&peers, id, ReportLoad {}).await.ok_or_else(|| unanswered(id))?;
    commands::ask(&peers, id, SetDraining(false)).await.ok_or_else(|| unanswered(id))?;
    Ok(Done { detail: format!("{id} {}", if before.is_draining { "is back in service" } else { "was not draining" }) })
}

fn find_running(cell: &ClusterCell, node: &str, advice: fn(NodeId) -> String) -> Answer<(Handle, NodeId)> {
    let (handle, id, status) = find(cell, node)?;
    let stopped = || Problem::conflict(format!("{id} is not running: {}", advice(id)));
    status.is_none_or(Status::is_present).then_some((handle, id)).ok_or_else(stopped)
}

fn unanswered(id: NodeId) -> Problem {
    Problem::unavailable(format!("{id} has not answered: `bifroctl cluster` shows whether it is draining"))
}

/// Asks a node to decide on a drain, and to start it.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Drain {
    node: String,
}

impl Call for Drain {
    const TIMEOUT: Duration = Duration::from_secs(8);
    type Answer = String;

    async fn run(self, maintenance: &Arc<Maintenance>) -> Answer<String> {
        let _turn = maintenance.intents.turn.lock().await;
        let (handle, id, _) = find(&maintenance.local.state.cluster, &self.node)?;
        let (request, view) = (queues::random(), handle.view.get());
        let started = check_and_start(&maintenance.peers, &handle, id, request).await;
        // A node that has not answered may still obey, so its intent is left to expire.
        if !started.as_ref().is_err_and(Problem::is_temporary) {
            let _ = Intend::Withdraw(request).send(&maintenance.peers, id).await;
        }
        let (Load { page: LoadPage { replicas, connections, .. }, .. }, staying) = started?;
        let wanted = traffic(&view.records).places.values().filter_map(|place| place.replicas).max();
        let few = others_with(&view, id, Roles::INBOX, &staying)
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

/// Returns the load of the node, and those of the nodes without an intent.
async fn check_and_start(
    peers: &Peers,
    handle: &Handle,
    id: NodeId,
    request: u64,
) -> Answer<(Load, HashMap<NodeId, Load>)> {
    // A frozen node would obey the command whenever it wakes.
    let silent = || Problem::unavailable(format!("{id} does not answer, so its drain was not started: try again"));
    if Intend::Add(request, Intent::Drain).send(peers, id).await.is_err() {
        return Err(silent());
    }
    let leaving = Leaving::ask(peers).await;
    // Gossip may not have told of earlier drains yet, so the nodes are asked.
    let (mut loads, view) = (commands::loads(peers).await, handle.view.get());
    let before = loads.remove(&id).ok_or_else(silent)?;
    loads.retain(|&node, _| leaving.stays(node));
    if !before.is_draining {
        refuse_last(&view, id, &loads)?;
        let stopping: BTreeSet<_> = inserted(leaving.stopping().filter(|&node| node != id));
        if let Some(other) = stopping.first().filter(|_| before.page.replicas > 0) {
            keep_majorities(peers, &stopping, &leaving).await.map_err(|Problem { detail, .. }| {
                Problem::conflict(format!("{other} is about to stop, so drain {id} when it is back: {detail}"))
            })?;
        }
    }
    let load = commands::ask(peers, id, SetDraining(true)).await.ok_or_else(|| unanswered(id))?;
    Ok((load, loads))
}

/// The number of nodes other than `id` that have `role`, work, and are not draining. `None` if `id` lacks the role.
fn others_with(view: &View, id: NodeId, role: Roles, loads: &HashMap<NodeId, Load>) -> Option<usize> {
    let members = view.members.iter().map(|member| &member.announcement).chain([&view.me]);
    let (own, others): (Vec<_>, Vec<_>) =
        members.filter(|node| node.duties.roles.has(role)).partition(|node| node.id == id);
    let stays = |node: &&&Announcement| loads.get(&node.id).is_some_and(|load| !load.is_draining);
    let works = |node: &&&Announcement| view.verdicts.of(node.id).state.works();
    (!own.is_empty()).then(|| others.iter().filter(works).filter(stays).count())
}

/// Refuses to drain the last node that stores sessions, accepts clients, or keeps retained messages.
fn refuse_last(view: &View, id: NodeId, loads: &HashMap<NodeId, Load>) -> Answer<()> {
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
