//! Messages: those that an operator publishes, and those that answers show.

use crate::request::Body;
use crate::{Problem, Timestamp};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_mqtt::property::Properties;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

/// The client id of what the API publishes.
pub const API_CLIENT_ID: &str = "$api";

endpoints! {
    /// Publish a message.
    ///
    /// With QoS 1 or 2 the answer means what an acknowledgement means. A message for `$delayed/SECONDS/TOPIC` is
    /// stored, and published to `TOPIC` later.
    Publish: POST "/publish", Operator, Body<NewMessage> => Receipt;
    /// Publish several messages. Those to one topic keep their order.
    ///
    /// If one is invalid, none is published.
    PublishBatch: POST "/publish/batch", Operator, Body<Batch> => Receipts;
    /// Publish a command, and wait for the reply.
    ///
    /// Status 404 means that nobody subscribes to the topic, 504 that no reply has come in time, and 429 that too many
    /// requests of the tenant wait.
    SendRequest: POST "/request", Operator, Body<NewRequest> => Replied;
}

/// A user property.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct UserProperty {
    pub name: String,
    pub value: String,
}

/// The MQTT 5 properties that go with a message to its subscribers.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
pub struct MessageProperties {
    /// The Payload Format Indicator.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub payload_is_utf8: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub response_topic: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub correlation_data_base64: Option<String>,
    /// In order; names may repeat.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub user_properties: Vec<UserProperty>,
}

impl From<Properties<'_>> for MessageProperties {
    fn from(properties: Properties<'_>) -> Self {
        let pair = |(name, value): (&str, &str)| UserProperty { name: name.to_owned(), value: value.to_owned() };
        Self {
            payload_is_utf8: properties.payload_format() == Some(1),
            content_type: properties.content_type().map(str::to_owned),
            response_topic: properties.response_topic().map(str::to_owned),
            correlation_data_base64: properties.correlation_data().map(|data| STANDARD.encode(data)),
            user_properties: properties.user_properties().map(pair).collect(),
        }
    }
}

impl MessageProperties {
    fn text_bytes(&self) -> usize {
        let pairs = self.user_properties.iter().flat_map(|pair| [&pair.name, &pair.value]);
        let texts = self.content_type.iter().chain(&self.response_topic).chain(&self.correlation_data_base64);
        texts.chain(pairs).map(|text| text.len() + 16).sum()
    }
}

/// A message to send. It has at most one of the three payloads.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NewMessage {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    #[cfg_attr(test, schema(min_length = 1, max_length = 65535))]
    pub topic: String,
    /// The payload as text.
    pub payload: Option<String>,
    /// The payload as base64.
    pub payload_base64: Option<String>,
    /// The payload as JSON, sent exactly as it is written.
    #[cfg_attr(test, schema(value_type = Option<serde_json::Value>))]
    #[serde(default, deserialize_with = "even_null", skip_serializing_if = "Option::is_none")]
    pub payload_json: Option<Box<RawValue>>,
    /// 0, 1 or 2.
    #[serde(default)]
    #[cfg_attr(test, schema(maximum = 2))]
    pub qos: u8,
    #[serde(default)]
    pub retain: bool,
    /// Seconds after which it is no longer delivered.
    pub expiry_s: Option<u32>,
    #[serde(default)]
    pub properties: MessageProperties,
}

/// A command that expects a reply. It has at most one of the three payloads.
///
/// `${id}` stands for the id of the request in `topic`, `reply_topic`, `payload` and `payload_json`. MQTT 5 devices
/// also get the id as Correlation Data, and `reply_topic` as Response Topic if it has no wildcard.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct NewRequest {
    /// The tenant. Default: the key's, or `default`.
    pub tenant: Option<String>,
    #[cfg_attr(test, schema(min_length = 1, max_length = 65535))]
    pub topic: String,
    /// The payload as text.
    pub payload: Option<String>,
    /// The payload as base64.
    pub payload_base64: Option<String>,
    /// The payload as JSON.
    #[cfg_attr(test, schema(value_type = Option<serde_json::Value>))]
    #[serde(default, deserialize_with = "even_null", skip_serializing_if = "Option::is_none")]
    pub payload_json: Option<Box<RawValue>>,
    /// With 1 or 2, a command that was in flight is sent again when its device returns, even after the timeout.
    #[cfg_attr(test, schema(maximum = 2))]
    #[serde(default)]
    pub qos: u8,
    #[serde(default)]
    pub properties: MessageProperties,
    /// How long to wait. The command expires then.
    #[cfg_attr(test, schema(minimum = 1, maximum = 60, default = 10))]
    pub timeout_s: Option<u32>,
    /// The topic of the reply, or a filter. Default: `replies/${id}`.
    pub reply_topic: Option<String>,
    /// The field of a JSON reply that has the id, such as `id` or `results[0].id`. Without this, the id must be in the
    /// topic of the reply if `reply_topic` has `${id}`, and otherwise in its Correlation Data.
    pub id_field: Option<String>,
    /// Your own id, of letters, digits and `-_.:`. Never use one twice. Default: a random number of 15 digits.
    #[cfg_attr(test, schema(min_length = 1, max_length = 128))]
    pub id: Option<String>,
}

/// The reply to a command.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Replied {
    /// The id of the request.
    pub id: String,
    /// From the command to the reply.
    pub elapsed_ms: u64,
    pub reply: ShownMessage,
}

fn even_null<'de, D: serde::Deserializer<'de>>(deserializer: D) -> Result<Option<Box<RawValue>>, D::Error> {
    Deserialize::deserialize(deserializer).map(Some)
}

/// A message. It has `payload` if that is text, and otherwise `payload_base64`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema), schema(as = Message))]
pub struct ShownMessage {
    pub topic: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub payload_base64: Option<String>,
    /// A payload of Sparkplug B as JSON, or the beginning of that.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub decoded: Option<Box<str>>,
    /// The size of the whole payload.
    pub payload_bytes: usize,
    /// Only the beginning of the payload is shown.
    pub truncated: bool,
    pub qos: u8,
    pub retain: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    pub properties: MessageProperties,
}

impl ShownMessage {
    pub fn text_bytes(&self) -> usize {
        let payload = self.payload.as_ref().or(self.payload_base64.as_ref()).map_or(0, String::len);
        self.topic.len() + payload + self.decoded.as_deref().map_or(0, str::len) + self.properties.text_bytes()
    }
}

/// What has come of a message.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Receipt {
    /// Sessions and shared groups that subscribed to the topic just before. None if a node has not answered.
    pub receivers: Option<u64>,
    /// When a delayed message is due.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub due_at: Option<Timestamp>,
    /// In a batch: why this message has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub problem: Option<Problem>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct Batch {
    #[cfg_attr(test, schema(max_items = 1000))]
    pub messages: Vec<NewMessage>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Receipts {
    /// How many of them have a problem.
    pub failed: usize,
    /// In the order of the messages.
    pub receipts: Vec<Receipt>,
}
