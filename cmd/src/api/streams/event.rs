//! The events of streams and webhooks.

use crate::api::Api;
use crate::api::calls::Unanswered;
use crate::api::message::{PREVIEW_BYTES, ShownMessage};
use crate::api::selector::{Protocol, address_of};
use crate::api::timestamp::Timestamp;
use crate::logging::{shown, shown_claim};
use bifro_core::client::ClientInfo;
use bifro_core::event::Event;
use bifro_core::ids::PublisherKey;
use bifro_core::message::MessageView;
use bifro_mqtt::packet::{Ack, Packet};
use bifro_mqtt::property::Properties;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::Closed;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;

/// Filters or codes of one packet that a trace shows.
const LISTED_MAX: usize = 32;

/// What has happened. This is also the name of the server-sent event.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = StreamEventKind))]
#[serde(rename_all = "snake_case")]
pub(in crate::api) enum Kind {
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
    pub(in crate::api) const fn name(self) -> &'static str {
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
pub(in crate::api) struct StreamEvent {
    pub(in crate::api) event: Kind,
    pub(in crate::api) at: Timestamp,
    pub(in crate::api) node: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::api) tenant: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::api) client_id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::api) user: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::api) address: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::api) protocol: Option<Protocol>,
    /// Pairs `connected` with `disconnected`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) connection: Option<String>,
    /// For `disconnected`: `client`, `connection_lost`, `superseded`, `node_lost`, or the name of an MQTT 5 reason
    /// code, such as `keep_alive_timeout`. For `logged` and `dropped`: a sentence.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::api) reason: Option<String>,
    /// A connection that was reported as `superseded` or `node_lost` turns out to be open.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) resumed: bool,
    /// The client has had a newer connection since. Ignore the event for its present state.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) stale: bool,
    /// For `logged`: the kind, as in `[log.events]`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(in crate::api) kind: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) topic: Option<String>,
    /// The limit or access rule behind it, with file and line.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) decided_by: Option<String>,
    /// The decoded packet: its `type`, and its fields. Passwords and authentication data are left out.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[cfg_attr(test, schema(value_type = Option<HashMap<String, Value>>))]
    pub(super) packet: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) message: Option<Box<ShownMessage>>,
    /// For `dropped`: how many events are missing, if that is known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) count: Option<u64>,
    /// For `started`: the nodes whose events are missing for now.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) unanswered: Vec<Unanswered>,
}

impl StreamEvent {
    /// Roughly the memory that it takes.
    pub(super) fn bytes(&self) -> usize {
        let texts: usize = [&self.client_id, &self.user, &self.reason].into_iter().flatten().map(String::len).sum();
        let packet = self.packet.as_ref().map_or(0, |packet| packet.to_string().len());
        size_of::<Self>() + texts + packet + self.message.as_ref().map_or(0, |message| message.text_bytes())
    }
}

/// An event with the time of its node's monotonic clock, in microseconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::api) struct Stamped {
    pub(super) time: u64,
    pub(in crate::api) event: StreamEvent,
}

fn code_name(code: Reason) -> String {
    code.to_string().rsplit(' ').next().unwrap_or_default().to_ascii_lowercase()
}

pub(super) fn why(closed: Closed) -> String {
    match closed {
        Closed::ByClient => "client".to_owned(),
        Closed::Transport => "connection_lost".to_owned(),
        Closed::Server(code) | Closed::Refused(code) | Closed::Violation(code) => code_name(code),
    }
}

/// The fields of a packet. Those of a PUBLISH are in the event's message.
fn fields(packet: &Packet<'_>) -> Value {
    let outcome = |kind, code: Reason, properties: Properties<'_>| json!({ "type": kind, "code": code.0, "reason": code_name(code), "reason_string": properties.reason_string().map(shown) });
    let with = |mut fields: Value, name: &str, value: Value| {
        fields[name] = value;
        fields
    };
    let ack =
        |kind, ack: &Ack<'_>| with(outcome(kind, ack.reason, ack.properties), "packet_id", ack.packet_id.get().into());
    let listed = |codes: &[u8]| codes[..codes.len().min(LISTED_MAX)].to_vec();
    let mut fields = match packet {
        Packet::Connect(connect) => json!({
            "type": "CONNECT",
            "clean_start": connect.clean_start,
            "keep_alive_s": connect.keep_alive,
            "session_expiry_s": connect.properties.session_expiry_interval(),
            "user": connect.username.map(shown_claim),
            "has_password": connect.password.is_some(),
            "will_topic": connect.will.map(|will| shown(will.topic)),
        }),
        Packet::ConnAck(answer) => {
            with(outcome("CONNACK", answer.reason, answer.properties), "session_present", answer.session_present.into())
        }
        Packet::Publish(publish) => {
            json!({ "type": "PUBLISH", "packet_id": publish.packet_id, "dup": publish.dup, "topic_alias": publish.properties.topic_alias })
        }
        Packet::PubAck(fields) => ack("PUBACK", fields),
        Packet::PubRec(fields) => ack("PUBREC", fields),
        Packet::PubRel(fields) => ack("PUBREL", fields),
        Packet::PubComp(fields) => ack("PUBCOMP", fields),
        Packet::Subscribe(request) => {
            let filters = request
                .filters
                .iter()
                .take(LISTED_MAX)
                .map(|one| json!({ "filter": shown(one.filter), "qos": one.qos as u8 }));
            json!({ "type": "SUBSCRIBE", "packet_id": request.packet_id, "filters": filters.collect::<Vec<_>>() })
        }
        Packet::Unsubscribe(request) => {
            let filters = request.filters.iter().take(LISTED_MAX).map(|filter| json!({ "filter": shown(filter) }));
            json!({ "type": "UNSUBSCRIBE", "packet_id": request.packet_id, "filters": filters.collect::<Vec<_>>() })
        }
        Packet::SubAck(answer) => {
            json!({ "type": "SUBACK", "packet_id": answer.packet_id, "codes": listed(answer.codes) })
        }
        Packet::UnsubAck(answer) => {
            json!({ "type": "UNSUBACK", "packet_id": answer.packet_id, "codes": listed(answer.codes) })
        }
        Packet::PingReq => json!({ "type": "PINGREQ" }),
        Packet::PingResp => json!({ "type": "PINGRESP" }),
        Packet::Disconnect(end) => outcome("DISCONNECT", end.reason, end.properties),
        Packet::Auth(step) => outcome("AUTH", step.reason, step.properties),
    };
    fields.as_object_mut().into_iter().for_each(|fields| fields.retain(|_, value| !value.is_null()));
    fields
}

impl Api {
    /// An event that happens now, on this node.
    pub(super) fn stream_event(&self, event: Kind, client: Option<&ClientInfo>) -> StreamEvent {
        StreamEvent {
            event,
            at: Timestamp::now(),
            node: self.node().to_string(),
            tenant: client.map(|client| client.tenant.to_string()),
            client_id: client.map(|client| client.client_id.to_string()),
            user: client.map(|client| client.user.to_string()),
            address: client.and_then(address_of),
            protocol: client.map(|client| client.version.into()),
            ..StreamEvent::default()
        }
    }

    pub(in crate::api) fn stream_event_of(&self, event: &Event) -> StreamEvent {
        self.admin.events.describe(event, |line| StreamEvent {
            tenant: line.tenant.map(str::to_owned),
            client_id: event.client_id().map(str::to_owned),
            user: line.user.map(str::to_owned),
            address: line.peer.map(|peer| peer.to_string()),
            reason: (!line.detail.is_empty()).then(|| line.detail.to_owned()),
            kind: Some(event.kind.name().to_owned()),
            topic: line.topic.map(str::to_owned),
            decided_by: line.decided_by,
            ..self.stream_event(Kind::Logged, None)
        })
    }

    pub(super) fn packet_event(&self, kind: Kind, client: Option<&ClientInfo>, packet: &Packet<'_>) -> StreamEvent {
        let mut event = StreamEvent { packet: Some(fields(packet)), ..self.stream_event(kind, client) };
        match *packet {
            Packet::Connect(connect) => {
                (event.client_id, event.protocol) = (Some(connect.client_id.to_owned()), Some(connect.version.into()))
            }
            Packet::Publish(publish) => {
                let expiry_at = publish
                    .properties
                    .message_expiry
                    .map(|seconds| self.clock.now() + Duration::from_secs(seconds.into()));
                let (topic, properties, payload) = (publish.topic, publish.properties.all.raw(), publish.payload);
                let view = MessageView {
                    topic,
                    properties,
                    payload,
                    qos: publish.qos,
                    retain: publish.retain,
                    expiry_at,
                    publisher: PublisherKey(0),
                };
                event.message = Some(Box::new(self.show(&view, PREVIEW_BYTES)));
            }
            _ => {}
        }
        event
    }
}
