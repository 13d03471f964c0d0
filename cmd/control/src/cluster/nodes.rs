//! Lists and removes nodes.

use super::joined;
use super::ranges::gather;
use crate::cells::nodes::page;
use crate::cells::{AdminState, ClusterCell};
use bifro_api_types::Problem;
use bifro_api_types::cluster::{ClusterPage, LoadPage};
use bifro_cluster::Handle;
use bifro_core::ids::NodeId;
use bifro_core::ranges::ReplicaReport;
use bifro_swim::{AdminCommand, Answer, Load, Status};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long to wait for a node to leave and for ranges to elect leaders, and the polling interval.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);
const ELECTION: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// This node's view of the cluster, with the load of each node that answers.
pub(super) async fn with_loads(cell: &ClusterCell) -> ClusterPage {
    let loads = match cell.handle() {
        Some(handle) => handle.loads().await,
        None => BTreeMap::new(),
    };
    page(cell, &loads.iter().map(|(&id, it)| (id, load(it))).collect())
}

const fn load(&Load { connections, replicas, led, listeners, retained, .. }: &Load) -> LoadPage {
    LoadPage { connections, replicas, led, listeners, retained }
}

/// A node that does not work cannot hand anything over, so its drain would never end.
pub(super) fn refuse_unless_working(handle: &Handle, id: NodeId) -> Result<(), Problem> {
    let advice = format!("{id} is joining or shut out: repair it, or stop it and run `bifroctl node remove {id}`");
    handle.view.get().verdicts.of(id).state.works().ok_or_else(|| Problem::conflict(advice))
}

pub(super) fn parse(node: &str) -> Result<NodeId, Problem> {
    node.parse().map_err(|_| Problem::malformed(format!("{node} is not a node id")))
}

/// Looks up a node. Its status is `None` if it is this node.
pub(super) fn find(cell: &ClusterCell, node: &str) -> Result<(Handle, NodeId, Option<Status>), Problem> {
    let (id, handle) = (parse(node)?, joined(cell)?);
    let view = handle.view.get();
    if view.me.id == id {
        return Ok((handle.clone(), id, None));
    }
    match view.members.iter().find(|member| member.announcement.id == id) {
        Some(member) => Ok((handle.clone(), id, Some(member.status))),
        None if view.unseen.iter().any(|peer| peer.id == id) => Err(Problem::conflict(format!(
            "{id} has not been seen since this node started: start it, or ask another node with --url. If its disk is lost: `bifroctl node remove {id} --lost`"
        ))),
        None => Err(Problem::not_found(format!("there is no node {id}: `bifroctl cluster` shows them"))),
    }
}

/// Removes a dead or drained node so that others replace it. A drained node is stopped first. Ranges without a leader
/// block the removal of a dead node, because its replicas can be rebuilt only from a majority.
pub(super) async fn remove(state: &AdminState, node: &str) -> Result<String, Problem> {
    let (handle, id, status) = find(&state.cluster, node)?;
    let status = status.ok_or_else(|| Problem::conflict(format!("{id} is this node: ask another one, with --url")))?;
    if status.is_present() {
        stop_drained(&handle, id).await?;
    } else if tokio::time::timeout(ELECTION, until(|| state.unled().is_empty())).await.is_err() {
        let ranges: Vec<_> = state.unled().iter().map(ToString::to_string).collect();
        return Err(Problem::conflict(format!(
            "{id} may be needed: {} have no live majority, so their replicas cannot be copied to other nodes. \
             Start {id} or the other nodes that have them. If their disks are permanently lost, run \
             `bifroctl node remove {id} --lost` for each node, then `bifroctl range recover --all --accept-loss`",
            ranges.join(", ")
        )));
    }
    handle.remove(id, false).await.then(|| format!("{id} is removed: others take its place")).ok_or_else(|| is_back(id))
}

/// Removes a node whose disk is lost, even if no other copy of its data exists. It is never admitted again.
///
/// This node may have started later, and know the other only from its ranges. Any other id needs `is_forced`.
pub(super) async fn remove_lost(state: &AdminState, node: &str, is_forced: bool) -> Result<String, Problem> {
    let (id, handle) = (parse(node)?, joined(&state.cluster)?);
    match find(&state.cluster, node).map(|(.., status)| status) {
        Ok(None) => return Err(Problem::conflict(format!("{id} is this node: it is not lost"))),
        Ok(Some(status)) if status.is_present() => {
            return Err(Problem::conflict(format!("{id} is alive: it is not lost")));
        }
        Err(_) if !is_forced && !is_remembered(state, handle, id).await => {
            let advice = "`bifroctl cluster` shows them. If the id is right, add --force";
            return Err(Problem::not_found(format!("there is no node {id}: {advice}")));
        }
        _ => {}
    }
    let done = || format!("{id} is removed permanently: it can never join again with the data it had");
    handle.remove(id, true).await.then(done).ok_or_else(|| is_back(id))
}

fn is_back(id: NodeId) -> Problem {
    Problem::conflict(format!("{id} is alive again"))
}

/// Whether this node has met `id` before its start, or a range has it as a member.
async fn is_remembered(state: &AdminState, handle: &Handle, id: NodeId) -> bool {
    let names = |of: &ReplicaReport| [&of.voters, &of.outgoing, &of.learners].iter().any(|nodes| nodes.contains(&id));
    let view = handle.view.get();
    view.unseen.iter().any(|peer| peer.id == id)
        || view.levels().behind().any(|(node, _)| node == id)
        || gather(state).await.replicas.iter().any(names)
}

/// Stops a live node, provided that it is fully drained.
async fn stop_drained(handle: &Handle, id: NodeId) -> Result<(), Problem> {
    refuse_unless_working(handle, id)?;
    let advice = format!("`bifroctl node drain {id}` first");
    let Some(Answer { load, .. }) = handle.command(id, AdminCommand::ReportLoad).await else {
        return Err(Problem::conflict(format!("{id} does not answer, and is not known to be dead: try again")));
    };
    if !load.is_draining {
        return Err(Problem::conflict(format!("{id} is alive: {advice}")));
    }
    if (load.replicas, load.connections) != (0, 0) {
        let (replicas, connections) = (load.replicas, load.connections);
        return Err(Problem::conflict(format!(
            "{id} has {replicas} replicas and {connections} connections left: {advice}"
        )));
    }
    if handle.command(id, AdminCommand::Leave).await.is_none() {
        return Err(Problem::conflict(format!("{id} does not answer: try again")));
    }
    let is_here = || {
        let view = handle.view.get();
        view.members.iter().any(|member| member.announcement.id == id && member.status.is_present())
    };
    let late = |_| Problem::conflict(format!("{id} was told to stop, and has not stopped yet: try again"));
    tokio::time::timeout(LEAVE_TIMEOUT, until(|| !is_here())).await.map_err(late)
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
