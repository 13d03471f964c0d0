//! Nodes, traffic rules and listeners.

use crate::request::{Body, Nothing, Query};
use crate::{Page, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

endpoints! {
    /// List the nodes with their roles and loads, as this node sees them. A node without a cluster lists none.
    ListNodes: GET "/nodes", ClusterViewer, Query<NodesQuery> => ClusterPage;
    /// Move the replicas and clients of a node to the others.
    DrainNode: POST "/nodes/drain", ClusterAdmin, Body<NodeName> => Done;
    /// Check that nodes can be stopped together, and reserve that for five minutes against other stops and drains.
    ReserveStop: POST "/nodes/reserve-stop", ClusterAdmin, Body<NodeNames> => Done;
    /// Cancel the drain of a node, and its reservation for a stop.
    UndrainNode: POST "/nodes/undrain", ClusterAdmin, Body<NodeName> => Done;
    /// Remove a dead or drained node.
    RemoveNode: POST "/nodes/remove", ClusterAdmin, Body<Removal> => Done;
    /// Begin to move clients from the fullest nodes, until all nodes have about as many.
    ///
    /// Connections are closed at `node.drain_per_s`, without wills. The clients must reconnect through a load balancer,
    /// or follow a Server Reference.
    StartRebalance: POST "/nodes/rebalance", ClusterAdmin, Query<Nothing> => Rebalance;
    /// Show the rebalance that runs, or ran last.
    ShowRebalance: GET "/nodes/rebalance", ClusterViewer, Query<Nothing> => Rebalance;
    /// End a rebalance early.
    CancelRebalance: DELETE "/nodes/rebalance", ClusterAdmin, Query<Nothing> => Rebalance;
    /// Finish an upgrade: all nodes change to the newest data format. Afterwards the previous release cannot start.
    FinishUpgrade: POST "/nodes/finish-upgrade", ClusterAdmin, Query<Nothing> => Done;
    /// List the traffic rules, and the groups of nodes.
    ListTraffic: GET "/traffic", ClusterViewer, Query<Nothing> => TrafficPage;
    /// Set or remove a traffic rule.
    DirectTraffic: PUT "/traffic", ClusterAdmin, Body<TrafficRule> => Done;
    /// List the listeners of all nodes.
    ListListeners: GET "/listeners", ClusterViewer, Query<Nothing> => Page<Listener>;
}

/// The outcome of a command.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Done {
    /// What has happened, for people.
    pub detail: String,
}

/// The progress of a rebalance.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Rebalance {
    pub state: RebalanceState,
    pub began_at: Timestamp,
    /// Connections that it has closed. A client that comes back to a full node is moved again.
    pub moved: u64,
    /// The connections of each node that takes clients, by its id.
    pub connections: BTreeMap<String, u64>,
    /// For people.
    pub detail: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum RebalanceState {
    Running,
    /// The nodes have about as many clients.
    Done,
    /// It was cancelled, or cannot go on.
    Stopped,
}

#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct NodesQuery {
    /// With false, the other nodes are not asked for their loads, so a silent node causes no wait. Default: true.
    #[serde(default, deserialize_with = "crate::request::flag")]
    pub loads: Option<bool>,
}

/// What `GET /nodes` answers.
#[derive(Clone, Debug, Serialize, Deserialize)]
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
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct NodePage {
    /// Its id.
    pub id: String,
    /// Where its underlay listens.
    pub address: String,
    /// `alive`, `suspect`, `dead`, `evicted`, `left`, `removed`, `lost` (removed permanently) or `unseen` (known from
    /// before this node started, with no contact since).
    pub status: String,
    /// `well`, or `impaired` if it has a fault. `unknown` for an unseen node, whose later fields are unknown too.
    pub health: String,
    /// `joining`, `well`, `slow` or `shut_out`. Only a node that runs has a state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<String>,
    /// Its fault: `closed_port`, `cannot_reach`, `stuck_shard`, `packet_loss`, `flapping`, `slow_shards`, `slow_disk`,
    /// `stalled_disk`, `full_disk`, `cpu_limit` or `broken_links`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
    /// Why it is not well, and the remedy, for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
    /// How many times it has started.
    pub starts: u32,
    /// Its shards.
    pub shards: u16,
    /// Its roles.
    pub roles: Vec<String>,
    /// Its zone, if it has one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The name of its machine or pod, if it has announced one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// It is being drained.
    pub draining: bool,
    /// Its load, if that was requested and the node replied.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load: Option<LoadPage>,
}

impl NodePage {
    /// Whether the node counts as running. A suspect node does, until it is declared dead.
    pub fn is_up(&self) -> bool {
        matches!(self.status.as_str(), "alive" | "suspect")
    }

    /// Whether the node should have reported its load, but has not. Stopped and evicted nodes are not expected to.
    pub fn is_silent(&self) -> bool {
        self.load.is_none() && (self.is_up() || matches!(self.status.as_str(), "dead" | "unseen"))
    }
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

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NodeName {
    /// The id of the node.
    pub node: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NodeNames {
    /// The ids of the nodes.
    pub nodes: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Removal {
    /// The id of the node.
    pub node: String,
    /// Its disk is lost: it is never let in again.
    #[serde(default)]
    pub lost: bool,
    /// With `lost`: accept an id that no live node knows.
    #[serde(default)]
    pub force: bool,
}

/// What `GET /traffic` answers.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct TrafficPage {
    /// In the order of services and prefixes.
    pub rules: Vec<RulePage>,
    /// Nodes that belong to a group or have a server reference, by id.
    pub nodes: Vec<PlacePage>,
}

/// A rule.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct RulePage {
    /// `mqtt` or `retain`.
    pub service: String,
    /// The prefix of its tenants' names.
    pub tenants: String,
    /// Groups with their weights.
    pub groups: BTreeMap<String, u8>,
}

/// A node's groups and server reference.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct PlacePage {
    /// Its id.
    pub id: String,
    /// Its groups.
    pub groups: Vec<String>,
    /// Where clients reach it.
    pub server_reference: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TrafficRule {
    /// `mqtt` or `retain`.
    pub service: String,
    /// The prefix of the tenants' names; empty for all.
    #[serde(default)]
    pub tenants: String,
    /// Groups of nodes with their weights. Without any, the rule is removed.
    pub groups: BTreeMap<String, u8>,
}

/// A socket on which a node accepts clients.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Listener {
    pub node: String,
    /// `tcp`, `tls`, `ws`, `wss` or `unix`.
    pub protocol: String,
    pub address: String,
}
