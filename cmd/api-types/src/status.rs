//! The state of the cluster, and its recent past.

use crate::cluster::NodePage;
use crate::ranges::Leaderless;
use crate::request::{Nothing, Query};
use crate::tenants::Figures;
use crate::{Page, Timestamp, Unanswered};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

endpoints! {
    /// Show what may need attention: nodes, leaderless ranges, full quotas, queues and sessions, refusals, and clients
    /// that keep reconnecting.
    ShowStatus: GET "/status", Viewer, Query<Nothing> => Status;
    /// Follow the status: one event at once, and then one every two seconds.
    StreamStatus: GET "/streams/status", Viewer, Query<Nothing> => Status;
    /// List the traffic of the live nodes in the last hour, in steps of ten seconds, the oldest first.
    ListSamples: GET "/history", ClusterViewer, Query<Nothing> => Page<Sample>;
    /// List what has happened to nodes and ranges, and what operators have done, the newest first.
    ///
    /// The key of a tenant gets only what keys of that tenant have done.
    ListChanges: GET "/changes", Viewer, Query<Nothing> => Page<Change>;
}

/// The state of the cluster, or of the key's tenant.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Status {
    /// The node that answers.
    pub node: String,
    /// Its release.
    pub version: String,
    /// Its time.
    pub at: Timestamp,
    pub figures: Figures,
    pub by_node: Vec<NodeFigures>,
    /// The 100 fullest quotas.
    pub quotas: Vec<QuotaUse>,
    /// The 20 clients with the longest series of at least 5 connections.
    pub reconnecting: Vec<Reconnecting>,
    /// Up to 20 queues that need attention.
    #[serde(default)]
    #[cfg_attr(test, schema(required))]
    pub queues: Vec<TroubledQueue>,
    /// The 20 fullest persistent sessions, if they have reached half of a limit.
    #[serde(default)]
    #[cfg_attr(test, schema(required))]
    pub sessions: Vec<FillingSession>,
    /// The time of the newest item of `/changes`.
    pub changed_at: Option<Timestamp>,
    pub cluster: Option<ClusterStatus>,
    pub unanswered: Vec<Unanswered>,
}

/// What only keys of the whole cluster see.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ClusterStatus {
    /// Without their loads. Empty on a node without a cluster.
    pub nodes: Vec<NodePage>,
    pub leaderless: Option<Leaderless>,
    /// By the kind of event, as in the log.
    pub refusals: BTreeMap<String, RefusalCount>,
    /// The nodes that have refused their last reload, or changed TLS files.
    #[serde(default)]
    #[cfg_attr(test, schema(required))]
    pub reload_refused_by: Vec<String>,
    /// The nodes that leave leaderships to others, because they are far from the other replicas.
    #[serde(default)]
    #[cfg_attr(test, schema(required))]
    pub distant: Vec<String>,
    /// Some nodes have many more clients than others.
    #[serde(default)]
    #[cfg_attr(test, schema(required))]
    pub is_rebalance_due: bool,
}

/// The figures of one node. Rates follow from two of these.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct NodeFigures {
    pub node: String,
    pub at: Timestamp,
    pub figures: Figures,
    /// CONNECT packets accepted. None for the key of a tenant.
    pub connects: Option<u64>,
    /// Messages dropped because a client was too slow, or its queue full. Likewise.
    pub dropped: Option<u64>,
}

/// The use of a quota on the node where it is highest. Quotas per second are left out.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct QuotaUse {
    pub tenant: String,
    /// Such as `quota.total_connections`.
    pub key: String,
    /// `all` if several nodes use a quota that holds for the whole cluster.
    pub node: String,
    pub used: u64,
    pub limit: u64,
}

/// A client with a series of connections, each within 30 s of the one before, that is still going on.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Reconnecting {
    pub tenant: String,
    /// Its first 256 bytes.
    pub client_id: String,
    /// Connections in the series.
    pub connects: u64,
    /// When the series began.
    pub since: Timestamp,
}

/// A persistent session that has reached half of a limit.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct FillingSession {
    pub tenant: String,
    pub client_id: String,
    pub user: String,
    pub messages: u64,
    pub bytes: u64,
    /// Of the nearest limit. Wills and delayed messages can take it above 100.
    pub percent: u32,
    /// It makes the publishes fail that it matches.
    pub is_refusing: bool,
}

/// A queue that needs attention.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct TroubledQueue {
    pub tenant: String,
    pub name: String,
    pub trouble: QueueTrouble,
}

/// What is wrong with a queue. Earlier ones are worse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum QueueTrouble {
    /// Somebody must repair its target, or resume it after a restore.
    Held,
    /// A partition has 90 % of its bound.
    NearlyFull,
    /// Its target fails, and a message has waited for a minute.
    Stalled,
}

/// How often clients were refused for one cause.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct RefusalCount {
    /// In the last 60 to 70 seconds.
    pub last_minute: u64,
    pub last_hour: u64,
}

/// The ten seconds before `at`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Sample {
    pub at: Timestamp,
    pub clients: u64,
    pub messages_received_per_s: f64,
    pub messages_sent_per_s: f64,
    pub bytes_received_per_s: f64,
    pub bytes_sent_per_s: f64,
    pub connects_per_s: f64,
}

impl Sample {
    /// Adds the sample of another node.
    pub fn add(&mut self, other: Self) {
        self.clients += other.clients;
        self.messages_received_per_s += other.messages_received_per_s;
        self.messages_sent_per_s += other.messages_sent_per_s;
        self.bytes_received_per_s += other.bytes_received_per_s;
        self.bytes_sent_per_s += other.bytes_sent_per_s;
        self.connects_per_s += other.connects_per_s;
    }
}

/// Something that has changed.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Change {
    pub at: Timestamp,
    pub what: What,
}

/// What has changed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = ChangeDetails))]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum What {
    /// A node has another state: its status as in `/nodes`, or else `draining` or `impaired`.
    Node {
        node: String,
        /// None if it was not known before.
        from: Option<String>,
        to: String,
    },
    /// The number of ranges without a leader has changed.
    Leaderless { ranges: usize },
    /// A node has begun to lead ranges.
    Leads { node: String, ranges: usize },
    /// An operator's request has succeeded.
    Request {
        /// The name of the key.
        by: String,
        /// The tenant of the key.
        key_tenant: Option<String>,
        /// Method and path, such as `POST /bans`.
        request: String,
        /// The client, topic, node, range or tenant that it names.
        subject: Option<String>,
    },
}
