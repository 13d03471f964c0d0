//! Messages as JSON: those that an operator sends, and those that are shown.

use super::clock::ClusterClock;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_api_types::messages::{API_CLIENT_ID, MessageProperties, NewMessage, ShownMessage, UserProperty};
use bifro_api_types::queues::QueueEntry;
use bifro_api_types::{Problem, Timestamp};
use bifro_core::client::{Client, ClientInfo, Transport, Version};
use bifro_core::delayed;
use bifro_core::ids::PublisherKey;
use bifro_core::message::{Message, MessageView, QoS};
use bifro_core::plugin::{Action, Effect, Rule};
use bifro_core::queue::PartitionEntry;
use bifro_core::settings::TenantSettings;
use bifro_core::time::Instant;
use bifro_decode::sparkplug::Viewer;
use bifro_mqtt::property::{Properties, PropertyId, PropertyWriter};
use bifro_mqtt::topic::{TopicLimits, check_name};
use std::sync::Arc;
use std::time::Duration;

/// Bytes of a payload that lists and streams show.
pub const PREVIEW_BYTES: usize = 4_096;

/// Bytes of a payload that is decoded to be shown. A shard does that for a stream.
const DECODED_BYTES_MAX: usize = 64 << 10;
/// Bytes of all properties together: the room that a packet has for them.
const PROPERTIES_BYTES_MAX: usize = 65_535;

fn write_properties(properties: &MessageProperties) -> Result<Vec<u8>, Problem> {
    let correlation = properties.correlation_data_base64.as_deref().map(|data| decode("correlation_data_base64", data));
    let correlation = correlation.transpose()?;
    if properties.response_topic.as_ref().is_some_and(|topic| topic.is_empty() || topic.contains(['+', '#'])) {
        return Err(Problem::invalid("response_topic", "a topic must not be empty or have a wildcard"));
    }
    let pairs = properties.user_properties.iter().flat_map(|pair| [&pair.name, &pair.value]);
    let texts = properties.content_type.iter().chain(&properties.response_topic).chain(pairs);
    if texts.clone().any(|text| text.contains('\0')) {
        return Err(Problem::malformed("MQTT allows no U+0000 in a text"));
    }
    if texts.map(|text| text.len() + 3).chain(correlation.as_ref().map(Vec::len)).sum::<usize>() > PROPERTIES_BYTES_MAX
    {
        return Err(Problem::malformed(format!("all properties together may have {PROPERTIES_BYTES_MAX} bytes")));
    }
    let mut block = Vec::new();
    let mut writer = PropertyWriter::new(&mut block);
    if properties.payload_is_utf8 {
        writer.byte(PropertyId::PayloadFormatIndicator, 1);
    }
    for (id, text) in
        [(PropertyId::ContentType, &properties.content_type), (PropertyId::ResponseTopic, &properties.response_topic)]
    {
        if let Some(text) = text {
            writer.str(id, text);
        }
    }
    if let Some(data) = &correlation {
        writer.binary(PropertyId::CorrelationData, data);
    }
    for UserProperty { name, value } in &properties.user_properties {
        writer.pair(PropertyId::UserProperty, name, value);
    }
    Ok(block)
}

fn decode(field: &str, text: &str) -> Result<Vec<u8>, Problem> {
    // `base64` breaks its output into lines.
    let joined: Vec<u8> = text.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
    STANDARD.decode(joined).map_err(|error| Problem::invalid(field, format!("this is not base64: {error}")))
}

pub fn qos(level: u8) -> Result<QoS, Problem> {
    QoS::from_bits(level).ok_or_else(|| Problem::invalid("qos", format!("{level} is not a QoS: use 0, 1 or 2")))
}

/// Checks the message as a client's would be checked.
pub fn build(new: NewMessage, tenant: &str, settings: &TenantSettings, now: Instant) -> Result<Arc<Message>, Problem> {
    check_name(&new.topic, &TopicLimits::of(settings)).map_err(|error| Problem::invalid("topic", error.to_string()))?;
    // Beside another payload, null is a field that a generated client has left unset.
    let has_other = new.payload.is_some() || new.payload_base64.is_some();
    let json = new.payload_json.filter(|json| !has_other || json.get() != "null");
    let (field, payload) = match (new.payload, new.payload_base64, json) {
        (text, None, None) => ("payload", text.unwrap_or_default().into_bytes()),
        (None, Some(text), None) => ("payload_base64", decode("payload_base64", &text)?),
        (None, None, Some(json)) => ("payload_json", json.get().into()),
        _ => return Err(Problem::invalid("payload", "give only one of payload, payload_base64 and payload_json")),
    };
    let (qos, TenantSettings { payload_bytes_max, maximum_qos, .. }) = (qos(new.qos)?, settings);
    if payload.len() > *payload_bytes_max as usize {
        let detail =
            format!("it has {} bytes, and the tenant's payload_bytes_max is {payload_bytes_max}", payload.len());
        return Err(Problem::invalid(field, detail));
    }
    if new.qos > *maximum_qos {
        return Err(Problem::invalid("qos", format!("the tenant's maximum_qos is {maximum_qos}")));
    }
    if new.retain && !settings.retain_enabled {
        return Err(Problem::invalid("retain", "the tenant's retain_enabled is false"));
    }
    if new.properties.payload_is_utf8 && str::from_utf8(&payload).is_err() {
        return Err(Problem::invalid("properties.payload_is_utf8", "the payload is not UTF-8"));
    }
    let properties = &write_properties(&new.properties).map_err(|problem| problem.within("properties"))?;
    let expiry_at = new.expiry_s.map(|seconds| now + Duration::from_secs(seconds.into()));
    let view = MessageView::new(&new.topic, &payload, qos, PublisherKey::of_operator(tenant));
    Ok(MessageView { properties, retain: new.retain, expiry_at, ..view }.to_message())
}

/// A message that no client has sent, with QoS 0 and without properties.
pub(crate) const fn bare<'a>(topic: &'a str, payload: &'a [u8]) -> MessageView<'a> {
    MessageView::new(topic, payload, QoS::AtMostOnce, PublisherKey::NOBODY)
}

/// A message of the broker itself, with QoS 0. An empty payload clears a retained message.
pub fn plain(topic: &str, payload: &[u8]) -> Arc<Message> {
    bare(topic, payload).to_message()
}

/// The identity under which an operator publishes to `topic`. Its own rule allows that, because the publisher of a
/// retained message is checked at each delivery, and that of a delayed one when it is due.
pub fn publisher(tenant: &str, user: &str, topic: &str) -> Client {
    let rule = |topic: &str| {
        let first = topic.split('/').next().filter(|first| first.starts_with('$'));
        let pattern = first.map_or_else(|| "#".to_owned(), |first| format!("{first}/#"));
        Rule { effect: Effect::Allow, action: Some(Action::Publish), pattern: pattern.into() }
    };
    let target = delayed::parse(topic, Instant::NEVER).and_then(Result::ok).map(|(_, target)| target);
    Arc::new(ClientInfo {
        tenant: tenant.into(),
        user: user.into(),
        client_id: API_CLIENT_ID.into(),
        version: Version::V5,
        transport: Transport::Tcp,
        peer: None,
        rules: [topic].into_iter().chain(target).map(rule).collect(),
        expires_at: None,
        credentials: Default::default(),
    })
}

/// Shows a message with at most `bytes_max` of its payload. A blob that is not loaded shows none.
pub fn show(clock: &ClusterClock, view: &MessageView<'_>, bytes_max: usize) -> ShownMessage {
    let shown = &view.payload[..view.payload.len().min(bytes_max)];
    let truncated = shown.len() < view.payload_bytes();
    let text = match str::from_utf8(shown) {
        // The cut may be within a character.
        Err(error) if truncated && error.error_len().is_none() => str::from_utf8(&shown[..error.valid_up_to()]).ok(),
        text => text.ok(),
    };
    // JSON would spend six bytes on each control character.
    let text = text.filter(|text| !text.bytes().any(|byte| byte < b' ' && !b"\t\n\r".contains(&byte)));
    let decoded = Viewer::default().show(view.topic, view.payload, DECODED_BYTES_MAX).filter(|_| !shown.is_empty());
    let decoded = decoded.map(|json| json[..json.floor_char_boundary(bytes_max)].into());
    ShownMessage {
        topic: view.topic.to_owned(),
        payload_base64: text.is_none().then(|| STANDARD.encode(shown)),
        payload: text.map(str::to_owned),
        decoded,
        payload_bytes: view.payload_bytes(),
        truncated,
        qos: view.qos as u8,
        retain: view.retain,
        expires_at: view.expiry_at.map(|at| clock.date(at)),
        properties: Properties::new(view.properties).into(),
    }
}

/// The reverse of [`show`], for a whole payload.
pub fn rebuild(clock: &ClusterClock, shown: &ShownMessage) -> Result<Arc<Message>, Problem> {
    check_name(&shown.topic, &TopicLimits::HARD).map_err(|error| Problem::invalid("topic", error.to_string()))?;
    let binary = shown.payload_base64.as_deref().map(|text| decode("payload_base64", text)).transpose()?;
    let payload = binary.as_deref().unwrap_or_else(|| shown.payload.as_deref().unwrap_or_default().as_bytes());
    if payload.len() != shown.payload_bytes {
        return Err(Problem::invalid("payload_bytes", "the payload has another size"));
    }
    let (qos, properties) = (qos(shown.qos)?, &write_properties(&shown.properties)?);
    let expiry_at = shown.expires_at.map(|date| clock.instant(date));
    Ok(MessageView { properties, qos, retain: shown.retain, expiry_at, ..bare(&shown.topic, payload) }.to_message())
}

/// Shows an entry of a queue.
pub fn show_entry(clock: &ClusterClock, partition: u8, entry: &PartitionEntry<'_>) -> QueueEntry {
    let PartitionEntry { topic, properties, payload, qos, retain, .. } = *entry;
    let view = MessageView { properties, qos, retain, ..bare(topic, payload) };
    let expires_at = entry.expires_at_us.map(|at| Timestamp(at / 1_000));
    QueueEntry {
        id: entry.id.to_string(),
        partition,
        received_at: Timestamp(entry.received_at_us / 1_000),
        client_id: entry.client_id.to_owned(),
        user: entry.user.to_owned(),
        reason: (!entry.reason.is_empty()).then(|| entry.reason.to_owned()),
        message: ShownMessage { expires_at, ..show(clock, &view, PREVIEW_BYTES) },
    }
}
