//! Connected clients, and the conditions that select clients.

use crate::request::{Body, Paged, Query, flag};
use crate::sessions::Session;
use crate::{Changed, Page, Problem, Timestamp, Unanswered};
use bifro_core::client::Version;
use bifro_core::config::Cidr;
use serde::{Deserialize, Serialize};

endpoints! {
    /// List connected clients.
    ListClients: GET "/clients", Viewer, Paged<Selector> => Page<Client>;
    /// Show one client: its connection, its persistent session, and what it was last refused.
    ShowClient: GET "/client", Viewer, Query<ClientQuery> => ClientDetails;
    /// Disconnect clients.
    ///
    /// Their persistent sessions stay, and they may connect again at once.
    DisconnectClients: POST "/clients/disconnect", Operator, Body<Disconnect> => Changed;
    /// List the last refusal of recent clients, the newest first.
    ListRefusals: GET "/refusals", Viewer, Query<RefusalQuery> => Page<Refusal>;
    /// List the clients that send most, receive most, or are furthest behind.
    RankClients: GET "/clients/top", Viewer, Query<Rank> => Page<Ranked>;
}

/// A version of MQTT.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub enum Protocol {
    #[serde(rename = "3.1")]
    V31,
    #[serde(rename = "3.1.1")]
    V311,
    #[serde(rename = "5.0", alias = "5")]
    V5,
}

impl From<Version> for Protocol {
    fn from(version: Version) -> Self {
        match version {
            Version::V31 => Self::V31,
            Version::V311 => Self::V311,
            Version::V5 => Self::V5,
        }
    }
}

impl From<Protocol> for Version {
    fn from(protocol: Protocol) -> Self {
        match protocol {
            Protocol::V31 => Self::V31,
            Protocol::V311 => Self::V311,
            Protocol::V5 => Self::V5,
        }
    }
}

/// Selects those for whom all given conditions hold.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct Selector {
    /// The tenant. Default: all that the key may see.
    pub tenant: Option<String>,
    /// The user; empty for anonymous clients.
    pub user: Option<String>,
    /// The client id.
    pub client_id: Option<String>,
    /// The beginning of the client id.
    pub id_prefix: Option<String>,
    /// An address or a network, such as `10.0.0.0/8`.
    #[cfg_attr(test, param(value_type = Option<String>))]
    pub address: Option<Cidr>,
    /// The node of the connection, or the one that leads the persistent session.
    pub node: Option<String>,
    /// The version of MQTT.
    #[cfg_attr(test, param(inline))]
    pub protocol: Option<Protocol>,
    /// Subscribed to exactly this filter. In a URL, write `+` as `%2B` and `#` as `%23`.
    pub filter: Option<String>,
    /// Subscribed to a filter that matches this topic.
    pub topic: Option<String>,
    /// Connected, or not.
    #[serde(default, deserialize_with = "flag", serialize_with = "as_text")]
    pub connected: Option<bool>,
    /// With at least so many messages queued.
    pub queued_min: Option<usize>,
}

/// As in a query, for other nodes.
fn as_text<S: serde::Serializer>(flag: &Option<bool>, serializer: S) -> Result<S::Ok, S::Error> {
    flag.map(|flag| flag.to_string()).serialize(serializer)
}

/// Names one client.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct ClientQuery {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    /// The client id.
    pub client_id: String,
    /// The user. Needed only if several users have this client id.
    pub user: Option<String>,
}

/// One client that the caller may see.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClientName {
    pub tenant: String,
    pub client_id: String,
    pub user: Option<String>,
}

impl ClientName {
    pub fn selector(&self) -> Selector {
        let Self { tenant, client_id, user } = self.clone();
        Selector { tenant: Some(tenant), client_id: Some(client_id), user, ..Selector::default() }
    }

    /// `what` is missing, for instance "persistent session".
    pub fn missing(&self, what: &str) -> Problem {
        let user = self.user.as_ref().map_or_default(|user| format!(" and the user {user:?}"));
        Problem::not_found(format!("the tenant {:?} has no {what} with the id {:?}{user}", self.tenant, self.client_id))
    }
}

/// A connected client.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Client {
    pub tenant: String,
    pub client_id: String,
    /// Empty for an anonymous client.
    pub user: String,
    /// Address and port; none on a Unix socket.
    pub address: Option<String>,
    pub protocol: Protocol,
    /// `tcp`, `tls`, `ws`, `wss` or `unix`.
    pub transport: String,
    pub node: String,
    pub connected_at: Timestamp,
    pub last_packet_at: Timestamp,
    pub keep_alive_s: u16,
    /// Whether its session outlives the connection.
    pub persistent: bool,
    pub session_expiry_s: u32,
    pub subscriptions: usize,
    /// Messages that it has not acknowledged yet.
    pub in_flight: usize,
    /// Set while it has as many of these as it may. It names the setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub window_full: Option<String>,
    /// Messages that wait at the connection. More may wait in its persistent session.
    pub queued: usize,
    pub queued_bytes: usize,
    /// Bytes that wait for it to read them.
    pub unsent_bytes: usize,
    /// PUBLISH packets from it.
    pub messages_received: u64,
    /// PUBLISH packets to it.
    pub messages_sent: u64,
    pub bytes_received: u64,
    pub bytes_sent: u64,
    pub will_topic: Option<String>,
    /// When its token or certificate expires.
    pub credentials_expire_at: Option<Timestamp>,
}

/// All that is known of a client.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct ClientDetails {
    /// None if it is not connected.
    pub connection: Option<Client>,
    /// None if it has no persistent session.
    pub session: Option<Session>,
    pub last_refusal: Option<Refusal>,
    pub unanswered: Vec<Unanswered>,
}

/// Whom to disconnect, and how. Give `client_id`, `user`, or `all`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Disconnect {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    pub client_id: Option<String>,
    pub user: Option<String>,
    /// All clients of the tenant.
    #[serde(default)]
    pub all: bool,
    /// For the log, and for MQTT 5 clients.
    #[cfg_attr(test, schema(max_length = 1024))]
    pub reason: Option<String>,
    /// Where MQTT 5 clients should go instead. They get the code 0x9C, not 0x98.
    #[cfg_attr(test, schema(max_length = 1024))]
    pub server_reference: Option<String>,
    /// With `server_reference`: the code is 0x9D, Server Moved.
    #[serde(default)]
    pub permanently: bool,
    /// Whether wills are published. Default: true.
    pub will: Option<bool>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct RefusalQuery {
    /// The tenant. Default: all that the key may see; for a key of the whole cluster, also unauthenticated clients.
    pub tenant: Option<String>,
    /// The client id.
    pub client_id: Option<String>,
    /// Most items.
    #[cfg_attr(test, param(minimum = 1, maximum = 1000, default = 100))]
    pub limit: Option<usize>,
}

/// What the broker has last refused a client, or why it has closed its connection.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Refusal {
    pub at: Timestamp,
    pub node: String,
    /// The kind of event, as in the log.
    pub kind: String,
    /// How often this kind has happened to the client in a row.
    pub count: u64,
    /// None if the client was not authenticated.
    pub tenant: Option<String>,
    pub client_id: String,
    pub user: Option<String>,
    pub address: Option<String>,
    pub topic: Option<String>,
    /// The limit or access rule behind it, with file and line.
    pub decided_by: Option<String>,
    pub detail: String,
}

/// What clients are ranked by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum Measure {
    /// Messages from the client, per second.
    #[default]
    MessagesReceived,
    /// Messages to it, per second.
    MessagesSent,
    /// Bytes from it, per second.
    BytesReceived,
    /// Bytes to it, per second.
    BytesSent,
    /// Messages in flight or queued at its connection.
    Backlog,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct Rank {
    /// The tenant. Default: all that the key may see.
    pub tenant: Option<String>,
    /// What to rank by. `backlog` counts messages; the others are rates over the next second.
    #[cfg_attr(test, param(inline))]
    pub by: Option<Measure>,
    /// Most items.
    #[cfg_attr(test, param(minimum = 1, maximum = 1000, default = 100))]
    pub limit: Option<usize>,
}

/// A client in a ranking.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Ranked {
    /// What it is ranked by; above zero.
    pub value: u64,
    pub client: Client,
}
