//! Messages as JSON: those that an operator sends, and those that are shown.

use super::timestamp::Timestamp;
use super::{Api, Problem};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_core::client::{Client, ClientInfo, Transport, Version};
use bifro_core::ids::PublisherKey;
use bifro_core::message::{Message, MessageView, QoS};
use bifro_core::plugin::{Action, Effect, Rule};
use bifro_core::settings::TenantSettings;
use bifro_core::time::Instant;
use bifro_mqtt::property::{Properties, PropertyId, PropertyWriter};
use bifro_mqtt::topic::{TopicLimits, check_name};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::sync::Arc;
use std::time::Duration;

/// Bytes of a payload that lists and streams show.
pub(super) const PREVIEW_BYTES: usize = 4_096;
/// Bytes of all properties together: the room that a packet has for them.
const PROPERTIES_BYTES_MAX: usize = 65_535;

/// A user property.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct UserProperty {
    name: String,
    value: String,
}

/// The MQTT 5 properties that go with a message to its subscribers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub(super) struct MessageProperties {
    /// The Payload Format Indicator.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    payload_is_utf8: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    response_topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    correlation_data_base64: Option<String>,
    /// In order; names may repeat.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    user_properties: Vec<UserProperty>,
}

impl MessageProperties {
    fn of(properties: Properties<'_>) -> Self {
        let pair = |(name, value): (&str, &str)| UserProperty { name: name.to_owned(), value: value.to_owned() };
        Self {
            payload_is_utf8: properties.payload_format() == Some(1),
            content_type: properties.content_type().map(str::to_owned),
            response_topic: properties.response_topic().map(str::to_owned),
            correlation_data_base64: properties.correlation_data().map(|data| STANDARD.encode(data)),
            user_properties: properties.user_properties().map(pair).collect(),
        }
    }

    fn encode(&self) -> Result<Vec<u8>, Problem> {
        let correlation = self.correlation_data_base64.as_deref().map(|data| decode("correlation_data_base64", data));
        let correlation = correlation.transpose()?;
        if self.response_topic.as_ref().is_some_and(|topic| topic.is_empty() || topic.contains(['+', '#'])) {
            return Err(Problem::invalid("response_topic", "a topic is not empty, and has no wildcard"));
        }
        let pairs = self.user_properties.iter().flat_map(|pair| [&pair.name, &pair.value]);
        let texts = self.content_type.iter().chain(&self.response_topic).chain(pairs);
        let whole = |detail: &str| Problem::new(axum::http::StatusCode::BAD_REQUEST, detail);
        if texts.clone().any(|text| text.contains('\0')) {
            return Err(whole("MQTT allows no U+0000 in a text"));
        }
        if texts.map(|text| text.len() + 3).chain(correlation.as_ref().map(Vec::len)).sum::<usize>()
            > PROPERTIES_BYTES_MAX
        {
            return Err(whole(&format!("all properties together may have {PROPERTIES_BYTES_MAX} bytes")));
        }
        let mut block = Vec::new();
        let mut writer = PropertyWriter::new(&mut block);
        if self.payload_is_utf8 {
            writer.byte(PropertyId::PayloadFormatIndicator, 1);
        }
        for (id, text) in
            [(PropertyId::ContentType, &self.content_type), (PropertyId::ResponseTopic, &self.response_topic)]
        {
            if let Some(text) = text {
                writer.str(id, text);
            }
        }
        if let Some(data) = &correlation {
            writer.binary(PropertyId::CorrelationData, data);
        }
        for UserProperty { name, value } in &self.user_properties {
            writer.pair(PropertyId::UserProperty, name, value);
        }
        Ok(block)
    }

    fn text_bytes(&self) -> usize {
        let pairs = self.user_properties.iter().flat_map(|pair| [&pair.name, &pair.value]);
        let texts = self.content_type.iter().chain(&self.response_topic).chain(&self.correlation_data_base64);
        texts.chain(pairs).map(|text| text.len() + 16).sum()
    }
}

fn decode(field: &str, text: &str) -> Result<Vec<u8>, Problem> {
    // `base64` breaks its output into lines.
    let joined: Vec<u8> = text.bytes().filter(|byte| !byte.is_ascii_whitespace()).collect();
    STANDARD.decode(joined).map_err(|error| Problem::invalid(field, format!("this is not base64: {error}")))
}

pub(super) fn qos(level: u8) -> Result<QoS, Problem> {
    QoS::from_bits(level).ok_or_else(|| Problem::invalid("qos", format!("{level} is no QoS: allowed is 0, 1 or 2")))
}

/// A message to send. It has at most one of the three payloads.
#[derive(Debug, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub(super) struct NewMessage {
    /// The tenant. Default: the key's, or `default`.
    pub(super) tenant: Option<String>,
    topic: String,
    /// The payload as text.
    payload: Option<String>,
    /// The payload as base64.
    payload_base64: Option<String>,
    /// The payload as JSON, sent exactly as it is written.
    #[cfg_attr(test, schema(value_type = Option<serde_json::Value>))]
    #[serde(default, deserialize_with = "even_null")]
    payload_json: Option<Box<RawValue>>,
    /// 0, 1 or 2.
    #[serde(default)]
    #[cfg_attr(test, schema(maximum = 2))]
    qos: u8,
    #[serde(default)]
    pub(super) retain: bool,
    /// Seconds after which it is no longer delivered.
    expiry_s: Option<u32>,
    #[serde(default)]
    properties: MessageProperties,
}

fn even_null<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Deserialize::deserialize(deserializer).map(Some)
}

impl NewMessage {
    /// Checks the message as a client's would be checked.
    pub(super) fn build(self, settings: &TenantSettings, now: Instant) -> Result<Arc<Message>, Problem> {
        check_name(&self.topic, &TopicLimits::of(settings))
            .map_err(|error| Problem::invalid("topic", error.to_string()))?;
        // Beside another payload, null is a field that a generated client has left unset.
        let has_other = self.payload.is_some() || self.payload_base64.is_some();
        let json = self.payload_json.filter(|json| !has_other || json.get() != "null");
        let (field, payload) = match (self.payload, self.payload_base64, json) {
            (text, None, None) => ("payload", text.unwrap_or_default().into_bytes()),
            (None, Some(text), None) => ("payload_base64", decode("payload_base64", &text)?),
            (None, None, Some(json)) => ("payload_json", json.get().into()),
            _ => return Err(Problem::invalid("payload", "give only one of payload, payload_base64 and payload_json")),
        };
        let (qos, TenantSettings { payload_bytes_max, maximum_qos, .. }) = (qos(self.qos)?, settings);
        if payload.len() > *payload_bytes_max as usize {
            let detail =
                format!("it has {} bytes, and the tenant's payload_bytes_max is {payload_bytes_max}", payload.len());
            return Err(Problem::invalid(field, detail));
        }
        if self.qos > *maximum_qos {
            return Err(Problem::invalid("qos", format!("the tenant's maximum_qos is {maximum_qos}")));
        }
        if self.retain && !settings.retain_enabled {
            return Err(Problem::invalid("retain", "the tenant's retain_enabled is false"));
        }
        if self.properties.payload_is_utf8 && str::from_utf8(&payload).is_err() {
            return Err(Problem::invalid("properties.payload_is_utf8", "the payload is not UTF-8"));
        }
        let properties = self.properties.encode().map_err(|problem| problem.within("properties"))?;
        let expiry_at = self.expiry_s.map(|seconds| now + Duration::from_secs(seconds.into()));
        let (topic, retain, publisher) = (&self.topic, self.retain, OPERATOR);
        Ok(MessageView { topic, properties: &properties, payload: &payload, qos, retain, expiry_at, publisher }
            .to_message())
    }
}

/// No client has this key, but by a chance of one in 2^64.
const OPERATOR: PublisherKey = PublisherKey(0);

/// A message of the broker itself, with QoS 0. An empty payload clears a retained message.
pub(super) fn plain(topic: &str, payload: &[u8]) -> Arc<Message> {
    let (qos, publisher) = (QoS::AtMostOnce, OPERATOR);
    MessageView { topic, properties: &[], payload, qos, retain: false, expiry_at: None, publisher }.to_message()
}

/// The identity under which an operator publishes to `topic`. Its own rule allows that, because the publisher of a
/// retained message is checked at each delivery.
pub(super) fn publisher(tenant: &str, user: &str, topic: &str) -> Client {
    let pattern = match topic.split('/').next() {
        Some(first) if first.starts_with('$') => format!("{first}/#"),
        _ => "#".to_owned(),
    };
    Arc::new(ClientInfo {
        tenant: tenant.into(),
        user: user.into(),
        client_id: "$api".into(),
        version: Version::V5,
        transport: Transport::Tcp,
        peer: None,
        rules: [Rule { effect: Effect::Allow, action: Some(Action::Publish), pattern: pattern.into() }].into(),
        expires_at: None,
    })
}

/// A message. It has `payload` if that is text, and otherwise `payload_base64`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Message))]
pub(super) struct ShownMessage {
    pub(super) topic: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    payload_base64: Option<String>,
    /// The size of the whole payload.
    payload_bytes: usize,
    /// Only the beginning of the payload is shown.
    truncated: bool,
    pub(super) qos: u8,
    retain: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<Timestamp>,
    properties: MessageProperties,
}

impl ShownMessage {
    pub(super) fn text_bytes(&self) -> usize {
        let payload = self.payload.as_ref().or(self.payload_base64.as_ref()).map_or(0, String::len);
        self.topic.len() + payload + self.properties.text_bytes()
    }
}

impl Api {
    /// Shows a message with at most `bytes_max` of its payload.
    pub(super) fn show(&self, view: &MessageView<'_>, bytes_max: usize) -> ShownMessage {
        let (shown, truncated) = (&view.payload[..view.payload.len().min(bytes_max)], view.payload.len() > bytes_max);
        let text = match str::from_utf8(shown) {
            // The cut may be within a character.
            Err(error) if truncated && error.error_len().is_none() => {
                str::from_utf8(&shown[..error.valid_up_to()]).ok()
            }
            text => text.ok(),
        };
        // JSON would spend six bytes on each control character.
        let text = text.filter(|text| !text.bytes().any(|byte| byte < b' ' && !b"\t\n\r".contains(&byte)));
        ShownMessage {
            topic: view.topic.to_owned(),
            payload_base64: text.is_none().then(|| STANDARD.encode(shown)),
            payload: text.map(str::to_owned),
            payload_bytes: view.payload.len(),
            truncated,
            qos: view.qos as u8,
            retain: view.retain,
            expires_at: view.expiry_at.map(|at| self.date(at)),
            properties: MessageProperties::of(Properties::new(view.properties)),
        }
    }

    /// The reverse of [`Self::show`], for a whole payload.
    pub(super) fn rebuild(&self, shown: &ShownMessage) -> Result<Arc<Message>, Problem> {
        check_name(&shown.topic, &super::selector::ANY_TOPIC)
            .map_err(|error| Problem::invalid("topic", error.to_string()))?;
        let binary = shown.payload_base64.as_deref().map(|text| decode("payload_base64", text)).transpose()?;
        let payload = binary.as_deref().unwrap_or_else(|| shown.payload.as_deref().unwrap_or_default().as_bytes());
        if payload.len() != shown.payload_bytes {
            return Err(Problem::invalid("payload_bytes", "the payload has another size"));
        }
        let (qos, properties) = (qos(shown.qos)?, &shown.properties.encode()?);
        let expiry_at = shown.expires_at.map(|date| self.instant(date));
        let (topic, retain, publisher) = (&shown.topic, shown.retain, OPERATOR);
        Ok(MessageView { topic, properties, payload, qos, retain, expiry_at, publisher }.to_message())
    }
}
