//! Lists and removes nodes.

use super::commands::{self, Leave, Load, ReportLoad};
use super::joined;
use super::ranges::gather;
use crate::Answer;
use crate::calls::Peers;
use crate::cells::ClusterCell;
use crate::cells::nodes::page;
use bifro_api_types::Problem;
use bifro_api_types::cluster::{ClusterPage, Done, LoadPage, NodesQuery, Removal};
use bifro_api_types::keys::Principal;
use bifro_cluster::Handle;
use bifro_core::ids::NodeId;
use bifro_core::ranges::ReplicaReport;
use bifro_swim::Status;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

/// How long to wait for a node to leave and for ranges to elect leaders, and the polling interval.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);
const ELECTION: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

pub async fn list_nodes(peers: Arc<Peers>, _: Principal, query: NodesQuery) -> Answer<ClusterPage> {
    let state = &peers.local.state;
    if state.seeds.is_some() && state.cluster.handle().is_none() {
        return Err(Problem::unavailable("the node has not joined its cluster yet: /foundedz and /readyz say more"));
    }
    let loads = if query.loads == Some(false) { HashMap::new() } else { commands::loads(&peers).await };
    Ok(page(&state.cluster, &loads.into_iter().map(|(id, load)| (id, load.page)).collect()))
}

pub async fn remove_node(peers: Arc<Peers>, _: Principal, Removal { node, lost, force }: Removal) -> Answer<Done> {
    let removed = if lost { remove_lost(&peers, &node, force).await } else { remove(&peers, &node).await };
    Ok(Done { detail: removed? })
}

/// A node that does not work cannot hand anything over, so its drain would never end.
pub(super) fn refuse_unless_working(handle: &Handle, id: NodeId) -> Answer<()> {
    let advice = format!("{id} is joining or shut out: repair it, or stop it and run `bifroctl node remove {id}`");
    handle.view.get().verdicts.of(id).state.works().ok_or_else(|| Problem::conflict(advice))
}

pub(super) fn parse(node: &str) -> Answer<NodeId> {
    node.parse().map_err(|_| Problem::malformed(format!("{node} is not a node id")))
}

/// Looks up a node. Its status is `None` if it is this node.
pub(super) fn find(cell: &ClusterCell, node: &str) -> Answer<(Handle, NodeId, Option<Status>)> {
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
async fn remove(peers: &Peers, node: &str) -> Answer<String> {
    let state = &peers.local.state;
    let (handle, id, status) = find(&state.cluster, node)?;
    let status = status.ok_or_else(|| Problem::conflict(format!("{id} is this node: ask another one, with --url")))?;
    if status.is_present() {
        stop_drained(peers, &handle, id).await?;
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
async fn remove_lost(peers: &Peers, node: &str, is_forced: bool) -> Answer<String> {
    let state = &peers.local.state;
    let (id, handle) = (parse(node)?, joined(&state.cluster)?);
    match find(&state.cluster, node).map(|(.., status)| status) {
        Ok(None) => return Err(Problem::conflict(format!("{id} is this node: it is not lost"))),
        Ok(Some(status)) if status.is_present() => {
            return Err(Problem::conflict(format!("{id} is alive: it is not lost")));
        }
        Err(_) if !is_forced && !is_remembered(peers, handle, id).await => {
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
async fn is_remembered(peers: &Peers, handle: &Handle, id: NodeId) -> bool {
    let names = |of: &ReplicaReport| [&of.voters, &of.outgoing, &of.learners].iter().any(|nodes| nodes.contains(&id));
    let view = handle.view.get();
    view.unseen.iter().any(|peer| peer.id == id)
        || view.levels().behind().any(|(node, _)| node == id)
        || gather(peers).await.replicas.iter().any(names)
}

/// Stops a live node, provided that it is fully drained.
async fn stop_drained(peers: &Peers, handle: &Handle, id: NodeId) -> Answer<()> {
    refuse_unless_working(handle, id)?;
    let advice = format!("`bifroctl node drain {id}` first");
    let Some(Load { page, is_draining }) = commands::ask(peers, id, ReportLoad {}).await else {
        return Err(Problem::conflict(format!("{id} does not answer, and is not known to be dead: try again")));
    };
    if !is_draining {
        return Err(Problem::conflict(format!("{id} is alive: {advice}")));
    }
    let LoadPage { replicas, connections, .. } = page;
    if (replicas, connections) != (0, 0) {
        return Err(Problem::conflict(format!(
            "{id} has {replicas} replicas and {connections} connections left: {advice}"
        )));
    }
    if commands::ask(peers, id, Leave {}).await.is_none() {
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
