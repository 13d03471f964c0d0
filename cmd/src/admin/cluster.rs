//! The routes under `/cluster`: listing, draining and removing nodes.

use super::AdminState;
use super::ranges::gather;
use crate::node::traffic;
use axum::Json;
use axum::http::StatusCode;
use bifro_cluster::{Handle, UnderlayMetrics, View};
use bifro_core::ids::NodeId;
use bifro_core::ranges::ReplicaReport;
use bifro_core::roles::Roles;
use bifro_core::spread::REPLICAS;
use bifro_core::traffic::Place;
use bifro_swim::{AdminCommand, Announcement, Answer, Health, Load, Peer, Status};
use serde::{Deserialize, Serialize};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// How long to wait for a node to leave and for ranges to elect leaders, and the polling interval.
const LEAVE_TIMEOUT: Duration = Duration::from_secs(10);
const ELECTION: Duration = Duration::from_secs(3);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The cluster, once the node has joined one.
#[derive(Clone, Debug, Default)]
pub struct ClusterCell(Arc<OnceLock<Handle>>);

impl ClusterCell {
    /// The node has joined.
    pub fn show(&self, handle: Handle) {
        // A node joins once; a second call would be of the same cluster.
        let _ = self.0.set(handle);
    }

    /// Announces this node's new groups and server reference to the cluster. Do not call it from an async task.
    pub fn set_place(&self, place: &Place) {
        if let Some(handle) = self.0.get() {
            handle.set_place(place.to_string());
        }
    }

    /// The cluster handle, or an error reply if this node is not in a cluster.
    pub(super) fn joined(&self) -> Result<&Handle, Reply> {
        self.0.get().ok_or_else(|| refused("this node is alone: its configuration has no [cluster]".to_owned()))
    }

    pub(crate) fn handle(&self) -> Option<&Handle> {
        self.0.get()
    }

    pub(super) fn metrics(&self) -> Option<&Arc<UnderlayMetrics>> {
        self.0.get().map(|handle| &handle.metrics)
    }

    /// Whether the node has joined.
    pub(super) fn has_joined(&self) -> bool {
        self.0.get().is_some()
    }

    /// Whether this node is being drained.
    pub(super) fn is_draining(&self) -> bool {
        self.0.get().is_some_and(|handle| handle.view.get().me.duties.is_draining)
    }
}

/// What `GET /cluster` answers.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ClusterPage {
    /// The cluster id. `None` if this node is alone, or neither it nor any node it knows stores data.
    pub cluster: Option<String>,
    /// This node; none if it is alone.
    pub local: Option<String>,
    /// All nodes, this one included, by id.
    pub nodes: Vec<NodePage>,
}

/// One node.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct NodePage {
    /// Its id.
    pub id: String,
    /// Where its underlay listens.
    pub address: String,
    /// `alive`, `suspect`, `dead`, `evicted`, `left`, `removed`, `lost` (removed permanently) or `unseen` (known from
    /// before this node started, with no contact since).
    pub status: String,
    /// `well` or `impaired`, as the node reports it. `unknown` for an unseen node, whose later fields are unknown too.
    pub health: String,
    /// How many times it has started.
    pub starts: u32,
    /// Its shards.
    pub shards: u16,
    /// Its roles.
    pub roles: Vec<String>,
    /// Its zone, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// It is being drained.
    pub draining: bool,
    /// Its load, if that was requested and the node replied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<LoadPage>,
}

/// The load of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct LoadPage {
    /// Connections of clients.
    pub connections: u32,
    /// Replicas of ranges of persistent sessions.
    pub replicas: u16,
    /// Ranges among these that it leads.
    pub led: u16,
    /// Listeners for clients.
    pub listeners: u16,
    /// Retained messages of which it has a copy.
    pub retained: u32,
}

impl From<Load> for LoadPage {
    fn from(load: Load) -> Self {
        let Load { connections, replicas, led, listeners, retained, is_draining: _ } = load;
        Self { connections, replicas, led, listeners, retained }
    }
}

impl NodePage {
    fn new(announcement: &Announcement, status: &str) -> Self {
        let health = match announcement.health {
            Health::Well => "well",
            Health::Impaired => "impaired",
        };
        Self {
            id: announcement.id.to_string(),
            address: announcement.address.to_string(),
            status: status.to_owned(),
            health: health.to_owned(),
            starts: announcement.incarnation.start,
            shards: announcement.shards,
            roles: announcement.duties.roles.names().map(str::to_owned).collect(),
            draining: announcement.duties.is_draining,
            zone: None,
            load: None,
        }
    }

    fn unseen(peer: &Peer) -> Self {
        Self {
            id: peer.id.to_string(),
            address: peer.address.to_string(),
            status: "unseen".to_owned(),
            health: "unknown".to_owned(),
            starts: 0,
            shards: 0,
            roles: Vec::new(),
            draining: false,
            zone: None,
            load: None,
        }
    }
}

/// This node's view of the cluster. With `asks_loads`, each node is asked for its load.
pub(crate) async fn page(cell: &ClusterCell, asks_loads: bool) -> Json<ClusterPage> {
    let Some(handle) = cell.0.get() else { return Json(ClusterPage { cluster: None, local: None, nodes: Vec::new() }) };
    let loads = if asks_loads { handle.loads().await } else { Default::default() };
    let view = handle.view.get();
    let places = traffic(&view.records).places;
    let page = |announcement: &Announcement, status| {
        let load = loads.get(&announcement.id).copied().map(LoadPage::from);
        let zone = places.get(&announcement.id).and_then(|place| place.zone.as_deref()).map(str::to_owned);
        NodePage { load, zone, ..NodePage::new(announcement, status) }
    };
    let mut nodes = vec![page(&view.me, "alive")];
    nodes.extend(view.members.iter().map(|member| {
        let status = match member.status {
            Status::Alive => "alive",
            Status::Suspect => "suspect",
            Status::Dead if member.evicted => "evicted",
            Status::Dead => "dead",
            Status::Left => "left",
            Status::Removed if member.is_expelled() => "lost",
            Status::Removed => "removed",
        };
        page(&member.announcement, status)
    }));
    nodes.extend(view.unseen.iter().map(NodePage::unseen));
    nodes.sort_by(|one, other| one.id.cmp(&other.id));
    let cluster = view.cluster.map(|cluster| cluster.to_string());
    Json(ClusterPage { cluster, local: Some(view.me.id.to_string()), nodes })
}

/// The HTTP response to an admin command.
pub(crate) type Reply = (StatusCode, String);

pub(super) fn refused(text: String) -> Reply {
    (StatusCode::CONFLICT, text + "\n")
}

/// Looks up a node. Its status is `None` if it is this node.
pub(super) fn find(cell: &ClusterCell, node: &str) -> Result<(Handle, NodeId, Option<Status>), Reply> {
    let Ok(id) = node.parse::<NodeId>() else {
        return Err((StatusCode::BAD_REQUEST, format!("{node} is no id of a node\n")));
    };
    let handle = cell.joined()?;
    let view = handle.view.get();
    if view.me.id == id {
        return Ok((handle.clone(), id, None));
    }
    match view.members.iter().find(|member| member.announcement.id == id) {
        Some(member) => Ok((handle.clone(), id, Some(member.status))),
        None if view.unseen.iter().any(|peer| peer.id == id) => Err(refused(format!(
            "{id} has not been met since this node was started: start it, or ask a node that knows more, by --admin. If its disk is lost: `bifroctl node remove {id} --lost`"
        ))),
        None => Err((StatusCode::NOT_FOUND, format!("there is no node {id}: `bifroctl cluster` shows them\n"))),
    }
}

/// Starts or cancels the drain of a node.
pub(crate) async fn drain(cell: &ClusterCell, node: &str, is_draining: bool) -> Reply {
    let (handle, id, status) = match find(cell, node) {
        Ok(found) => found,
        Err(reply) => return reply,
    };
    if !status.is_none_or(Status::is_present) {
        return refused(format!("{id} does not live: `bifroctl node remove {id}` lets others take its place"));
    }
    let view = handle.view.get();
    let was_draining = present(&view).any(|node| node.id == id && node.duties.is_draining);
    if is_draining && let Some(reply) = refuse_last(&view, id, |node| !node.duties.is_draining) {
        return reply;
    }
    let silent = (StatusCode::SERVICE_UNAVAILABLE, format!("{id} has not answered: try again\n"));
    let Some(Answer { load, .. }) = handle.command(id, AdminCommand::Drain(is_draining)).await else { return silent };
    if !is_draining {
        let how = if was_draining { "is a node like any other again" } else { "was not draining" };
        return (StatusCode::OK, format!("{id} {how}\n"));
    }
    // Gossip may not have told of other drains yet. Of simultaneous commands, the last to ask sees all the others.
    let loads = handle.loads().await;
    let stays = |node: &Announcement| loads.get(&node.id).is_some_and(|load| !load.is_draining);
    if !was_draining && let Some(reply) = refuse_last(&view, id, stays) {
        return handle.command(id, AdminCommand::Drain(false)).await.map_or(silent, |_| reply);
    }
    let replicas = traffic(&view.records).places.values().filter_map(|place| place.replicas).max();
    let few = others_with(&view, id, Roles::INBOX, stays)
        .filter(|&hosts| hosts < replicas.unwrap_or(REPLICAS[0]).into())
        .map(|hosts| {
            format!(". Of other nodes {hosts} may hold replicas, so there will be no more than {hosts} of each range")
        });
    let (replicas, connections, few) = (load.replicas, load.connections, few.unwrap_or_default());
    (StatusCode::OK, format!("{id} is draining: {replicas} replicas and {connections} connections are left{few}\n"))
}

/// The live nodes, this one included.
fn present(view: &View) -> impl Iterator<Item = &Announcement> {
    let members = view.members.iter().filter(|member| member.status.is_present());
    members.map(|member| &member.announcement).chain([&view.me])
}

/// The number of nodes other than `id` that have `role` and stay. `None` if `id` lacks the role.
fn others_with(view: &View, id: NodeId, role: Roles, stays: impl Fn(&Announcement) -> bool) -> Option<usize> {
    let all = || present(view).filter(|node| node.duties.roles.has(role));
    all().any(|node| node.id == id).then(|| all().filter(|node| node.id != id && stays(node)).count())
}

/// Refuses to drain the last node that stores sessions, accepts clients, or keeps retained messages.
fn refuse_last(view: &View, id: NodeId, stays: impl Fn(&Announcement) -> bool) -> Option<Reply> {
    let duties = [
        (Roles::INBOX, "replicas of persistent sessions"),
        (Roles::MQTT, "clients"),
        (Roles::RETAIN, "retained messages"),
    ];
    let (_, what) = duties.into_iter().find(|(role, _)| others_with(view, id, *role, &stays) == Some(0))?;
    Some(refused(format!(
        "{id} is the last node for {what}: there is nobody to give them to. Start or undrain another one first"
    )))
}

/// Removes a dead or drained node so that others replace it. A drained node is stopped first. Ranges without a leader
/// block the removal of a dead node, because its replicas can be rebuilt only from a majority.
pub(crate) async fn remove(state: &AdminState, node: &str) -> Reply {
    let (cell, unled) = (&state.cluster, || state.unled());
    let (handle, id, status) = match find(cell, node) {
        Ok(found) => found,
        Err(reply) => return reply,
    };
    let Some(status) = status else {
        return refused(format!("{id} is this node: ask another one, by --admin"));
    };
    if status.is_present() {
        if let Err(reply) = stop_drained(&handle, id).await {
            return reply;
        }
    } else if tokio::time::timeout(ELECTION, until(|| unled().is_empty())).await.is_err() {
        let ranges: Vec<_> = unled().iter().map(ToString::to_string).collect();
        return refused(format!(
            "{id} may be needed: of {} of persistent sessions no majority of the replicas lives, and so nothing can be made again elsewhere. \
             Start {id} or the others that have them. If their disks are lost for good: `bifroctl node remove {id} --lost`, and so on, then \
             `bifroctl range recover --all --accept-loss`",
            ranges.join(", ")
        ));
    }
    match handle.remove(id, false).await {
        true => (StatusCode::OK, format!("{id} is removed: others take its place\n")),
        false => refused(format!("{id} lives again")),
    }
}

/// Removes a node whose disk is lost, even if no other copy of its data exists. It is never admitted again.
///
/// This node may have started later, and know the other only from its ranges. Any other id needs `is_forced`.
pub(crate) async fn remove_lost(state: &AdminState, node: &str, is_forced: bool) -> Reply {
    let cell = &state.cluster;
    let (handle, id) = match find(cell, node) {
        Ok((_, id, None)) => return refused(format!("{id} is this node: it is not lost")),
        Ok((_, id, Some(status))) if status.is_present() => return refused(format!("{id} lives: it is not lost")),
        Ok((handle, id, _)) => (handle, id),
        Err(reply) => match (cell.0.get(), node.parse::<NodeId>()) {
            (Some(handle), Ok(id)) if is_forced || is_remembered(state, handle, id).await => (handle.clone(), id),
            (Some(_), Ok(id)) => {
                let advice = "`bifroctl cluster` shows them. If the id is right, add --force";
                return (StatusCode::NOT_FOUND, format!("there is no node {id}: {advice}\n"));
            }
            _ => return reply,
        },
    };
    match handle.remove(id, true).await {
        true => (StatusCode::OK, format!("{id} is removed for good: it is never let in again with the data it had\n")),
        false => refused(format!("{id} lives again")),
    }
}

/// Whether this node has met `id` before its start, or a range has it as a member.
async fn is_remembered(state: &AdminState, handle: &Handle, id: NodeId) -> bool {
    let names = |of: &ReplicaReport| [&of.voters, &of.outgoing, &of.learners].iter().any(|nodes| nodes.contains(&id));
    handle.view.get().unseen.iter().any(|peer| peer.id == id) || gather(state).await.replicas.iter().any(names)
}

/// Stops a live node, provided that it is fully drained.
async fn stop_drained(handle: &Handle, id: NodeId) -> Result<(), Reply> {
    let advice = format!("`bifroctl node drain {id}` first");
    let Some(Answer { load, .. }) = handle.command(id, AdminCommand::ReportLoad).await else {
        return Err(refused(format!("{id} does not answer, and is not known to be dead: try again")));
    };
    if !load.is_draining {
        return Err(refused(format!("{id} lives: {advice}")));
    }
    if (load.replicas, load.connections) != (0, 0) {
        let (replicas, connections) = (load.replicas, load.connections);
        return Err(refused(format!("{id} has {replicas} replicas and {connections} connections left: {advice}")));
    }
    if handle.command(id, AdminCommand::Leave).await.is_none() {
        return Err(refused(format!("{id} does not answer: try again")));
    }
    let is_here = || {
        let view = handle.view.get();
        view.members.iter().any(|member| member.announcement.id == id && member.status.is_present())
    };
    let late = |_| refused(format!("{id} has been told to end, and has not ended yet: try again"));
    tokio::time::timeout(LEAVE_TIMEOUT, until(|| !is_here())).await.map_err(late)
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
