//! Server-sent events. Webhooks get the same events.

use crate::clients::Protocol;
use crate::messages::ShownMessage;
use crate::request::Query;
use crate::{Timestamp, Unanswered};
use serde::{Deserialize, Serialize};
use serde_json::Value;

endpoints! {
    /// Follow clients that connect and disconnect.
    ///
    /// The header `Last-Event-ID` resumes any stream on the same node.
    StreamPresence: GET "/streams/presence", Viewer, Query<PresenceQuery> => StreamEvent;
    /// Follow the packets and events of a client, connected or not yet.
    ///
    /// Only a key for the whole cluster sees what happens before authentication.
    StreamTrace: GET "/streams/trace", Viewer, Query<TraceQuery> => StreamEvent;
    /// Follow the messages that are published to a filter.
    StreamTail: GET "/streams/tail", Viewer, Query<TailQuery> => StreamEvent;
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct PresenceQuery {
    /// The tenant. Default: all that the key may see.
    pub tenant: Option<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct TraceQuery {
    /// The tenant. Default: all that the key may see.
    pub tenant: Option<String>,
    /// The client id.
    pub client_id: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct TailQuery {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    /// A topic filter. In a URL, write `+` as `%2B` and `#` as `%23`.
    #[cfg_attr(test, param(min_length = 1, max_length = 65535))]
    pub filter: String,
}

/// What has happened. This is also the name of the server-sent event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = StreamEventKind))]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// The stream has begun, or is resumed.
    #[default]
    Started,
    Connected,
    Disconnected,
    /// A packet from the client.
    Received,
    /// A packet to the client.
    Sent,
    /// An event of the log.
    Logged,
    Published,
    /// Events are missing here.
    Dropped,
    /// A node is dead or cut off, and its connections count as ended.
    NodeLost,
}

impl Kind {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Started => "started",
            Self::Connected => "connected",
            Self::Disconnected => "disconnected",
            Self::Received => "received",
            Self::Sent => "sent",
            Self::Logged => "logged",
            Self::Published => "published",
            Self::Dropped => "dropped",
            Self::NodeLost => "node_lost",
        }
    }
}

/// An event. Fields that do not apply are absent.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct StreamEvent {
    pub event: Kind,
    pub at: Timestamp,
    pub node: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub client_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub protocol: Option<Protocol>,
    /// Pairs `connected` with `disconnected`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connection: Option<String>,
    /// For `disconnected`: `client`, `connection_lost`, `superseded`, `node_lost`, or the name of an MQTT 5 reason
    /// code, such as `keep_alive_timeout`. For `logged` and `dropped`: a sentence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
    /// A connection that was reported as `superseded` or `node_lost` turns out to be open.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub resumed: bool,
    /// The client has had a newer connection since. Ignore the event for its present state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stale: bool,
    /// For `logged`: the kind, as in `[log.events]`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub topic: Option<String>,
    /// The limit or access rule behind it, with file and line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub decided_by: Option<String>,
    /// The decoded packet: its `type`, and its fields. Passwords and authentication data are left out.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(value_type = Option<HashMap<String, Value>>))]
    pub packet: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub message: Option<Box<ShownMessage>>,
    /// For `dropped`: how many events are missing, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// For `started`: the nodes whose events are missing for now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unanswered: Vec<Unanswered>,
}

impl StreamEvent {
    /// Roughly the memory that it takes.
    pub fn bytes(&self) -> usize {
        let texts: usize = [&self.client_id, &self.user, &self.reason].into_iter().flatten().map(String::len).sum();
        let packet = self.packet.as_ref().map_or(0, |packet| packet.to_string().len());
        size_of::<Self>() + texts + packet + self.message.as_ref().map_or(0, |message| message.text_bytes())
    }
}
