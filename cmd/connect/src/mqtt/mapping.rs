//! What a message becomes on its way out or in: topic, QoS, retain flag, properties and payload.

use super::message::Message;
use crate::record::ID_PROPERTY;
use crate::template::{Body, Template};
use crate::{ConfigError, Record, target};
use bifro_api_types::connectors::ConnectorConfig;
use bifro_core::message::QoS;
use bifro_core::queue::PartitionEntry;
use bifro_mqtt::property::Properties;
use bifro_mqtt::topic::{TopicLimits, check_filter, check_name, filter_matches, filters_overlap};

/// Filters in `incoming` at most. Each has a packet identifier of its own.
pub(super) const INCOMING_MAX: usize = 1_000;

/// The far side has limits of its own, and says so when a topic exceeds them.
const ANY_TOPIC: TopicLimits =
    TopicLimits { bytes_max: u16::MAX as usize, levels_max: usize::MAX, level_bytes_max: usize::MAX };

#[derive(Debug)]
pub(super) struct Mapping {
    local_prefix: String,
    remote_prefix: String,
    topic: Option<Template>,
    body: Option<Body>,
    pub(super) incoming: Vec<String>,
    pub(super) qos: QoS,
    pub(super) retain: bool,
    /// A filter of `incoming` that can match what goes out.
    pub(super) echo: Option<String>,
    /// The first message of each connection. The will has the same topic.
    pub(super) status: Option<Message>,
}

fn prefix(key: &str, prefix: Option<&String>) -> Result<String, ConfigError> {
    match prefix {
        Some(prefix) if prefix.contains(['+', '#', '\0']) => Err(ConfigError::new(key, "it cannot contain + or #")),
        _ => Ok(prefix.cloned().unwrap_or_default()),
    }
}

/// What follows the prefix in a filter.
fn behind<'a>(key: &str, filter: &'a str, prefix_key: &str, prefix: &str) -> Result<&'a str, ConfigError> {
    let problem = || format!("{filter:?} must begin with {prefix_key}, which is {prefix:?}");
    filter.strip_prefix(prefix).ok_or_else(|| ConfigError::new(key, problem()))
}

fn check_incoming(incoming: &[String], remote_prefix: &str) -> Result<(), ConfigError> {
    let wrong = |problem| Err(ConfigError::new("incoming", problem));
    if incoming.len() > INCOMING_MAX {
        return wrong(format!("allowed are {INCOMING_MAX} filters: use wildcards"));
    }
    for filter in incoming {
        if let Err(error) = check_filter(filter, &ANY_TOPIC) {
            return wrong(format!("{filter:?} is not a topic filter: {error}"));
        }
        // It cannot have No Local [MQTT5-3.8.3-4].
        if filter.starts_with("$share/") {
            return wrong(format!("{filter:?} is shared: remove $share/GROUP/, since a cluster subscribes only once"));
        }
        behind("incoming", filter, "remote_prefix", remote_prefix)?;
    }
    Ok(())
}

/// Whether a message has gone out before, from the same partition.
pub(super) fn has_returned(entry: &PartitionEntry<'_>) -> bool {
    let incarnation = |id: &str| u64::from_str_radix(id.split_once('-')?.0, 16).ok();
    let mut properties = Properties::new(entry.properties).user_properties();
    properties.any(|(name, id)| name == ID_PROPERTY && incarnation(id) == Some(entry.id.incarnation))
}

/// A filter for all topics that a template can make.
fn filter_of(template: &str) -> String {
    let Some((constant, _)) = template.split_once("${") else { return template.to_owned() };
    format!("{}#", &constant[..constant.rfind('/').map_or(0, |slash| slash + 1)])
}

impl Mapping {
    pub(super) fn new(config: &ConnectorConfig) -> Result<Self, ConfigError> {
        let tenant = target::tenant(config);
        let local_prefix = prefix("local_prefix", config.local_prefix.as_ref())?;
        let remote_prefix = prefix("remote_prefix", config.remote_prefix.as_ref())?;
        check_incoming(&config.incoming, &remote_prefix)?;
        let far_filter = |filter: &String| match &config.topic {
            Some(template) => Ok(filter_of(template)),
            None => Ok([&remote_prefix, behind("filters", filter, "local_prefix", &local_prefix)?].concat()),
        };
        let outgoing = config.filters.iter().map(far_filter).collect::<Result<Vec<_>, ConfigError>>()?;
        if outgoing.iter().any(|filter| filter.starts_with("$SYS/")) {
            return Err(ConfigError::new("filters", "brokers refuse messages on $SYS/: set remote_prefix or topic"));
        }
        let topic = config.topic.as_ref().map(|text| Template::parse("topic", text, tenant)).transpose()?;
        if config.topic.as_ref().is_some_and(|text| text.is_empty() || text.contains(['+', '#', '\0'])) {
            return Err(ConfigError::new("topic", "it cannot be empty, or contain + or #"));
        }
        let qos =
            QoS::from_bits(config.qos.unwrap_or(2)).ok_or_else(|| ConfigError::new("qos", "allowed is 0 to 2"))?;
        let retain = config.retain.unwrap_or(true);
        let status = config.status_topic.clone().map(|topic| {
            check_name(&topic, &ANY_TOPIC).map_err(|error| ConfigError::new("status_topic", error.to_string()))?;
            Ok(Message { topic, payload: "online".into(), qos: qos.min(QoS::AtLeastOnce), retain, ..Message::NONE })
        });
        Ok(Self {
            local_prefix,
            remote_prefix,
            topic,
            body: config.body.as_ref().map(|text| Body::parse(text, tenant)).transpose()?,
            incoming: config.incoming.clone(),
            qos,
            retain,
            status: status.transpose()?,
            echo: config.incoming.iter().find(|it| outgoing.iter().any(|out| filters_overlap(it, out))).cloned(),
        })
    }

    /// Fails with the reason for a dead letter.
    pub(super) fn outgoing(&self, entry: &Record<'_>) -> Result<Message, String> {
        let topic = self.far_topic(entry)?;
        check_name(&topic, &ANY_TOPIC).map_err(|error| format!("its topic on the far side is not valid: {error}"))?;
        Ok(Message {
            topic,
            properties: entry.passed_properties(self.body.is_none()),
            payload: self.body.as_ref().map_or(Ok(entry.payload.into()), |body| body.render(entry))?.into_owned(),
            qos: entry.qos.min(self.qos),
            retain: entry.retain && self.retain,
            expires_at_us: entry.expires_at_us,
        })
    }

    pub(super) fn far_topic(&self, entry: &Record<'_>) -> Result<String, String> {
        if let Some(template) = &self.topic {
            return template.render_topic(entry);
        }
        let rest = entry.topic.strip_prefix(&self.local_prefix).ok_or("its topic does not begin with local_prefix")?;
        Ok([&self.remote_prefix, rest].concat())
    }

    /// Whether a filter of `incoming` matches a topic of the far side.
    pub(super) fn wants(&self, topic: &str) -> bool {
        self.incoming.iter().any(|filter| filter_matches(filter, topic))
    }

    /// `None` if the topic lacks the prefix, as `a` does although it matches `a/#`.
    pub(super) fn local_topic(&self, topic: &str) -> Option<String> {
        topic.strip_prefix(&self.remote_prefix).map(|rest| [&self.local_prefix, rest].concat())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Decoded;

    fn mapping(keys: serde_json::Value) -> Result<Mapping, ConfigError> {
        let mut config = serde_json::json!({ "name": "b", "kind": "mqtt", "url": "mqtt://far" });
        config.as_object_mut().unwrap().extend(keys.as_object().unwrap().clone());
        Mapping::new(&serde_json::from_value(config).unwrap())
    }

    #[test]
    fn wrong_keys_are_named() {
        for (keys, key) in [
            (serde_json::json!({ "filters": ["a/#"], "local_prefix": "b/" }), "filters"),
            (serde_json::json!({ "incoming": ["a/#"], "remote_prefix": "b/" }), "incoming"),
            (serde_json::json!({ "incoming": ["a/#/b"] }), "incoming"),
            (serde_json::json!({ "incoming": ["$share/g/a"] }), "incoming"),
            (serde_json::json!({ "remote_prefix": "+/" }), "remote_prefix"),
            (serde_json::json!({ "topic": "a/#" }), "topic"),
            (serde_json::json!({ "filters": ["$SYS/presence/#"] }), "filters"),
            (serde_json::json!({ "qos": 3 }), "qos"),
            (serde_json::json!({ "status_topic": "a/+" }), "status_topic"),
        ] {
            assert_eq!(mapping(keys).unwrap_err().key, key);
        }
    }

    #[test]
    fn an_echo_is_found_behind_prefixes_and_templates() {
        let echoes = |keys| mapping(keys).unwrap().echo.is_some();
        assert!(echoes(serde_json::json!({ "filters": ["a/#"], "incoming": ["e/+/x"], "remote_prefix": "e/" })));
        assert!(!echoes(serde_json::json!({ "filters": ["a/#"], "incoming": ["e/b/#"], "remote_prefix": "e/" })));
        assert!(echoes(serde_json::json!({ "filters": ["a"], "incoming": ["e/xy"], "topic": "e/x${user}" })));
        assert!(!echoes(serde_json::json!({ "filters": ["a"], "incoming": ["a"], "topic": "e/${topic}" })));
    }

    #[test]
    fn values_stay_one_level_of_the_topic() {
        let mapping = mapping(serde_json::json!({ "topic": "e/${payload}/${topic}" })).unwrap();
        let topic = |payload: &[u8]| {
            mapping.outgoing(&Decoded::new(PartitionEntry::new("a/b", payload)).whole()).map(|message| message.topic)
        };
        assert_eq!(topic(b"'..\"").unwrap(), "e/'..\"/a/b");
        for payload in [&b"a/b"[..], b"#", b"+", b"\0", b"\xff"] {
            assert!(topic(payload).is_err(), "{payload:?}");
        }
        let both = "a/b";
        let message = Decoded::new(PartitionEntry::new(both, both.as_bytes()));
        assert!(mapping.outgoing(&message.whole()).is_err(), "a payload is never the topic");
    }
}
