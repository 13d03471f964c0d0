//! Makes Kafka's records from ours, and turns those that come in into entries.

use crate::record::{ID_PROPERTY, VIA};
use crate::target::tenant;
use crate::template::{Body, Template, Value};
use crate::{ConfigError, Decoded, Record};
use bifro_api_types::connectors::ConnectorConfig;
use bifro_core::message::QoS;
use bifro_core::queue::PartitionEntry;
use bifro_mqtt::property::{Properties, PropertyId, PropertyWriter};
use bytes::{Bytes, BytesMut};
use krafka::{Compression, ConsumerRecord};
use std::fmt::Write;

const MQTT_TOPIC: &str = "mqtt-topic";
const MQTT_CLIENT_ID: &str = "mqtt-client-id";
const MQTT_CONTENT_TYPE: &str = "mqtt-content-type";
const MQTT_RESPONSE_TOPIC: &str = "mqtt-response-topic";
const MQTT_CORRELATION_DATA: &str = "mqtt-correlation-data";

/// Kafka's limit for the name of a topic.
const TOPIC_BYTES_MAX: usize = 249;

/// Bytes of a record at most. Kafka closes the connection instead of answering if a request has 100 MiB.
pub(super) const RECORD_BYTES_MAX: usize = 32 << 20;

/// The end of the year 9999, which is the latest time that a template can show.
const TIME_MS_MAX: i64 = 253_402_300_799_999;

fn check_topic(name: &str) -> Result<(), String> {
    let is_plain = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(&byte));
    if is_plain && name.len() <= TOPIC_BYTES_MAX && !matches!(name, "" | "." | "..") {
        return Ok(());
    }
    Err(format!("Kafka does not allow the topic {name:?}: use 1 to {TOPIC_BYTES_MAX} of a-z, A-Z, 0-9, '.', '_', '-'"))
}

/// Copies bytes into a buffer that many records share, which saves an allocation.
fn share(buffer: &mut BytesMut, bytes: &[u8]) -> Bytes {
    buffer.extend_from_slice(bytes);
    buffer.split().freeze()
}

/// The templates of a record.
pub(super) struct Outgoing {
    /// The topic, if messages go out and all go to the same topic.
    pub(super) only_topic: Option<String>,
    topic: Template,
    key: Template,
    body: Body,
    headers: Vec<(String, Template)>,
    pub(super) compression: Compression,
    makes_tombstones: bool,
    passes_properties: bool,
}

impl Outgoing {
    pub(super) fn new(config: &ConnectorConfig) -> Result<Self, ConfigError> {
        let (tenant, name) = (tenant(config), config.topic.as_ref().unwrap_or(&config.name));
        let topic = Template::parse("topic", name, tenant)?;
        let only_topic = (topic.is_constant() && !config.filters.is_empty()).then(|| name.clone());
        only_topic.as_deref().map_or(Ok(()), check_topic).map_err(|problem| ConfigError::new("topic", problem))?;
        let headers = config.headers.iter().map(|(name, value)| {
            let key = format!("headers.{name}");
            if [ID_PROPERTY, MQTT_TOPIC, MQTT_CLIENT_ID, VIA].contains(&name.as_str()) {
                return Err(ConfigError::new(&key, "the connector sets this header itself: choose another name"));
            }
            Ok((name.clone(), Template::parse(&key, value, tenant)?))
        });
        Ok(Self {
            only_topic,
            topic,
            key: Template::parse("key", config.key.as_deref().unwrap_or("${topic}"), tenant)?,
            body: Body::parse(config.body.as_deref().unwrap_or("${payload}"), tenant)?,
            headers: headers.collect::<Result<_, _>>()?,
            compression: match config.compression.as_deref() {
                None | Some("none") => Compression::None,
                Some("gzip") => Compression::Gzip,
                Some("snappy") => Compression::Snappy,
                Some("lz4") => Compression::Lz4,
                Some(_) => return Err(ConfigError::new("compression", "allowed are none, gzip, snappy and lz4")),
            },
            makes_tombstones: config.tombstones.unwrap_or(false),
            passes_properties: config.properties.unwrap_or(false),
        })
    }

    pub(super) fn topic(&self, entry: &Record<'_>) -> Result<String, String> {
        let topic = self.topic.value(entry)?.as_text()?.to_owned();
        check_topic(&topic).map(|()| topic)
    }

    /// Fails with the reason for a dead letter.
    pub(super) fn record(&self, entry: &Record<'_>, buffer: &mut BytesMut) -> Result<krafka::Record, String> {
        let mut record = krafka::Record::new(self.topic(entry)?, Bytes::new());
        let is_tombstone = self.makes_tombstones && entry.payload.is_empty();
        record.value = if is_tombstone { None } else { Some(share(buffer, &self.body.render(entry)?)) };
        record.timestamp = Some((entry.received_at_us / 1_000).cast_signed());
        write!(buffer, "{}", entry.id).expect("the buffer grows");
        record = record
            .header(ID_PROPERTY, buffer.split().freeze())
            .header(MQTT_TOPIC, share(buffer, entry.topic.as_bytes()))
            .header(MQTT_CLIENT_ID, share(buffer, entry.client_id.as_bytes()));
        for (name, value) in self.properties(entry.trusted_properties()) {
            record = record.header(name, share(buffer, value));
        }
        let mut unless_null = |value: Value<'_>| (value != Value::Null).then(|| share(buffer, value.as_bytes()));
        record.key = unless_null(self.key.value(entry)?);
        for (name, template) in &self.headers {
            record.headers.extend(unless_null(template.value(entry)?).map(|value| (name.clone(), Some(value))));
        }
        record.validate().map_err(|error| error.to_string())?;
        if record.estimated_size() > RECORD_BYTES_MAX {
            return Err(format!("the record is too large: the limit is {} MiB", RECORD_BYTES_MAX >> 20));
        }
        Ok(record)
    }

    /// The properties that become headers. A publisher cannot imitate a header that consumers trust.
    fn properties<'a>(&self, all: Properties<'a>) -> impl Iterator<Item = (&'a str, &'a [u8])> {
        let is_reserved = |name: &str| {
            name == ID_PROPERTY
                || name.starts_with("mqtt-")
                || self.headers.iter().any(|(configured, _)| configured == name)
        };
        let standard = [
            (MQTT_CONTENT_TYPE, all.content_type().map(str::as_bytes)),
            (MQTT_RESPONSE_TOPIC, all.response_topic().map(str::as_bytes)),
            (MQTT_CORRELATION_DATA, all.correlation_data()),
        ];
        all.user_properties()
            .filter_map(move |(name, value)| (!is_reserved(name)).then_some((name, value.as_bytes())))
            .chain(standard.into_iter().filter_map(|(name, value)| Some((name, value?))))
            .filter(|(name, _)| self.passes_properties || *name == VIA)
    }

    pub(super) fn sample(&self, entry: &Record<'_>) -> Result<String, String> {
        let record = self.record(entry, &mut BytesMut::new())?;
        let text = |bytes: &Option<Bytes>| String::from_utf8_lossy(bytes.as_deref().unwrap_or(b"(none)")).into_owned();
        let headers = String::from_iter(record.headers.iter().map(|(name, value)| {
            let is_secret = self.headers.iter().any(|(configured, _)| configured == name);
            format!("{name}: {}\n", if is_secret { crate::HIDDEN.to_owned() } else { text(value) })
        }));
        Ok(format!("topic {}, key {}\n{headers}\n{}", record.topic, text(&record.key), text(&record.value)))
    }
}

/// What comes in, and how it is published.
pub(super) struct Incoming {
    pub(super) topics: Vec<String>,
    /// The old records of a topic that the group has never read are left out.
    pub(super) starts_at_end: bool,
    topic: Template,
    qos: QoS,
    group: String,
}

/// The parts of an entry that its record does not have.
pub(super) struct Parts {
    topic: String,
    properties: Vec<u8>,
    reason: String,
}

/// Bytes as a string of MQTT, unless a subscriber may treat them as a malformed packet [MQTT5-1.5.4].
fn mqtt_string(bytes: &[u8]) -> Option<&str> {
    let is_unwanted = |c: char| c.is_control() || matches!(c, '\u{fdd0}'..='\u{fdef}') || c as u32 & 0xfffe == 0xfffe;
    str::from_utf8(bytes).ok().filter(|text| u16::try_from(text.len()).is_ok() && !text.contains(is_unwanted))
}

impl Incoming {
    pub(super) fn new(config: &ConnectorConfig, group: &str) -> Result<Self, ConfigError> {
        let mut topics = config.incoming.iter();
        topics.try_for_each(|topic| check_topic(topic)).map_err(|problem| ConfigError::new("incoming", problem))?;
        let topic = config.incoming_topic.as_deref().unwrap_or("kafka/${topic}");
        let qos = QoS::from_bits(config.qos.unwrap_or(1));
        Ok(Self {
            topics: config.incoming.clone(),
            starts_at_end: match config.start.as_deref() {
                None | Some("earliest") => false,
                Some("latest") => true,
                Some(_) => return Err(ConfigError::new("start", "allowed are earliest and latest")),
            },
            topic: Template::parse("incoming_topic", topic, tenant(config))?,
            qos: qos.ok_or_else(|| ConfigError::new("qos", "allowed are 0, 1 and 2"))?,
            group: group.to_owned(),
        })
    }

    pub(super) fn parts(&self, record: &ConsumerRecord) -> Parts {
        let id = format!("{}/{}/{}", record.topic, record.partition, record.offset);
        // Ours are first, because a template takes the first property of a name.
        let ours = [("kafka-id", Some(id.as_bytes())), ("kafka-key", record.key.as_deref())];
        let headers = record.headers.iter().map(|(name, value)| (name.as_str(), value.as_deref()));
        let mut properties = Vec::new();
        for (name, value) in ours.into_iter().chain(headers).chain([(VIA, Some(self.group.as_bytes()))]) {
            if let (Some(name), Some(value)) = (mqtt_string(name.as_bytes()), value.and_then(mqtt_string)) {
                PropertyWriter::new(&mut properties).pair(PropertyId::UserProperty, name, value);
            }
        }
        let mut parts = Parts { topic: record.topic.to_string(), properties, reason: String::new() };
        match self.mqtt_topic(record, &self.entry(record, &parts)) {
            Ok(topic) => parts.topic = topic,
            Err(reason) => (parts.topic, parts.reason) = (format!("kafka/{}", record.topic), reason),
        }
        parts
    }

    /// The topic of `entry` is still that of the record.
    fn mqtt_topic(&self, record: &ConsumerRecord, entry: &PartitionEntry<'_>) -> Result<String, String> {
        if record.headers.iter().any(|(name, value)| name == VIA && value.as_deref() == Some(self.group.as_bytes())) {
            return Err("this is a loop: another connector has sent the message back, so narrow its filters".to_owned());
        }
        self.topic.render_topic(&Decoded::new(*entry).whole())
    }

    pub(super) fn entry<'a>(&self, record: &'a ConsumerRecord, parts: &'a Parts) -> PartitionEntry<'a> {
        PartitionEntry {
            received_at_us: record.timestamp.clamp(0, TIME_MS_MAX).cast_unsigned() * 1_000,
            properties: &parts.properties,
            qos: self.qos,
            reason: &parts.reason,
            ..PartitionEntry::new(&parts.topic, record.value.as_deref().unwrap_or_default())
        }
    }
}
