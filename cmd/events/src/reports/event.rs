//! The events of streams and webhooks.

use super::Reporter;
use crate::clock;
use crate::logging::{shown, shown_claim};
use crate::message::{self, PREVIEW_BYTES};
use crate::selection::address_of;
use bifro_api_types::streams::{Kind, StreamEvent};
use bifro_core::client::ClientInfo;
use bifro_core::event::Event;
use bifro_core::ids::Slot;
use bifro_core::message::MessageView;
use bifro_core::ports::ConnectionId;
use bifro_mqtt::packet::{Ack, Packet};
use bifro_mqtt::property::Properties;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::Closed;
use bifro_process::ConnectionTerms;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;

/// Filters or codes of one packet that a trace shows.
const LISTED_MAX: usize = 32;

/// An event with the time of its node's monotonic clock, in microseconds.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Stamped {
    pub time: u64,
    pub event: StreamEvent,
    /// Of a connection that begins or ends. It stays on this node.
    #[serde(skip)]
    pub terms: Option<ConnectionTerms>,
}

fn code_name(code: Reason) -> String {
    code.to_string().rsplit(' ').next().unwrap_or_default().to_ascii_lowercase()
}

fn why(closed: Closed) -> String {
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

/// An event that happens now, on this node.
pub fn now(reporter: &Reporter, event: Kind, client: Option<&ClientInfo>) -> StreamEvent {
    StreamEvent {
        event,
        at: clock::now(),
        node: reporter.node().to_string(),
        tenant: client.map(|client| client.tenant.to_string()),
        client_id: client.map(|client| client.client_id.to_string()),
        user: client.map(|client| client.user.to_string()),
        address: client.and_then(address_of),
        protocol: client.map(|client| client.version.into()),
        ..StreamEvent::default()
    }
}

/// A connection on a shard has begun, or has ended.
pub(super) fn of_presence(
    reporter: &Reporter,
    client: &ClientInfo,
    (shard, slot): (usize, Slot),
    end: Option<Closed>,
) -> StreamEvent {
    let connection = Some(name_of(reporter.nonce(), shard, slot));
    let kind = if end.is_some() { Kind::Disconnected } else { Kind::Connected };
    StreamEvent { connection, reason: end.map(why), ..now(reporter, kind, Some(client)) }
}

/// The end of a connection that was lost with its node.
pub(super) fn of_loss(reporter: &Reporter, client: &ClientInfo, lost: ConnectionId) -> StreamEvent {
    let connection = Some(name_of(lost.nonce, lost.shard.index(), lost.slot));
    StreamEvent { connection, reason: Some("node_lost".into()), ..now(reporter, Kind::Disconnected, Some(client)) }
}

fn name_of(nonce: u64, shard: usize, Slot { index, generation }: Slot) -> String {
    format!("{nonce:x}-{shard}-{index}-{generation}")
}

pub(super) fn logged(reporter: &Reporter, event: &Event) -> StreamEvent {
    reporter.log.describe(event, |line| StreamEvent {
        tenant: line.tenant.map(str::to_owned),
        client_id: event.client_id().map(str::to_owned),
        user: line.user.map(str::to_owned),
        address: line.peer.map(|peer| peer.to_string()),
        reason: (!line.detail.is_empty()).then(|| line.detail.to_owned()),
        kind: Some(event.kind.name().to_owned()),
        topic: line.topic.map(str::to_owned),
        decided_by: line.decided_by,
        ..now(reporter, Kind::Logged, None)
    })
}

pub(super) fn of_packet(
    reporter: &Reporter,
    kind: Kind,
    client: Option<&ClientInfo>,
    packet: &Packet<'_>,
) -> StreamEvent {
    let mut event = StreamEvent { packet: Some(fields(packet)), ..now(reporter, kind, client) };
    match *packet {
        Packet::Connect(connect) => {
            (event.client_id, event.protocol) = (Some(connect.client_id.to_owned()), Some(connect.version.into()))
        }
        Packet::Publish(publish) => {
            let expiry_at = publish
                .properties
                .message_expiry
                .map(|seconds| reporter.clock.now() + Duration::from_secs(seconds.into()));
            let (properties, qos, retain) = (publish.properties.all.raw(), publish.qos, publish.retain);
            let view =
                MessageView { properties, qos, retain, expiry_at, ..message::bare(publish.topic, publish.payload) };
            event.message = Some(Box::new(message::show(&reporter.clock, &view, PREVIEW_BYTES)));
        }
        _ => {}
    }
    event
}
