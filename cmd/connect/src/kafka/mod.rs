//! The kind `kafka`: entries become records, and records of the `incoming` topics become messages.

mod client;
pub mod group;
mod record;
mod sink;
mod source;

pub(crate) use client::client_id;

use crate::{Attempt, ConfigError, Context, Record, Sink, Target};
use bifro_api_types::connectors::ConnectorConfig;
use client::{Access, Client};
use record::{Incoming, Outgoing};
use std::sync::Arc;
use tokio::task::JoinSet;

pub(crate) struct KafkaTarget {
    client: Client,
    outgoing: Outgoing,
    incoming: Incoming,
}

pub(crate) fn target(config: &ConnectorConfig) -> Result<KafkaTarget, ConfigError> {
    let client = Client::new(config)?;
    let (outgoing, incoming) = (Outgoing::new(config)?, Incoming::new(config, &client.id)?);
    Ok(KafkaTarget { client, outgoing, incoming })
}

impl Target for KafkaTarget {
    fn open(self: Arc<Self>, context: Context) -> Box<dyn Sink> {
        let source = context.inlet.clone().map(|inlet| source::run(self.clone(), inlet, context));
        Box::new(sink::KafkaSink::new(self, JoinSet::from_iter(source)))
    }

    fn probe(&self) -> Attempt<'_> {
        Box::pin(async {
            let admin = self.client.connect(false).await?.admin();
            if let Some(topic) = &self.outgoing.only_topic {
                self.client.describe(&admin, topic, Access::Write).await?;
            }
            for topic in &self.incoming.topics {
                self.client.describe(&admin, topic, Access::Read).await?;
            }
            if !self.incoming.topics.is_empty() {
                source::committed(&self.client, &admin).await?;
            }
            Ok(())
        })
    }

    fn sample(&self, record: &Record<'_>) -> Result<String, String> {
        self.outgoing.sample(record)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Decoded;
    use bifro_core::queue::PartitionEntry;
    use serde_json::{Value, json};

    fn configured(keys: Value) -> Result<KafkaTarget, ConfigError> {
        let mut config = json!({ "name": "out", "kind": "kafka", "url": "kafka://k:9092", "filters": ["#"] });
        keys.as_object().unwrap().iter().for_each(|(key, value)| config[key] = value.clone());
        target(&serde_json::from_value(config).unwrap())
    }

    #[test]
    fn a_wrong_key_is_named() {
        for (keys, wrong) in [
            (json!({ "url": "k:9092" }), "url"),
            (json!({ "url": "kafka://k:9092,l" }), "url"),
            (json!({ "url": "kafka://user:secret@k:9092" }), "url"),
            (json!({ "ca_file": "ca.pem" }), "url"),
            (json!({ "user": "u", "password": "secret" }), "sasl"),
            (json!({ "user": "u", "password": "secret", "sasl": "gssapi" }), "sasl"),
            (json!({ "user": "u", "sasl": "plain" }), "sasl"),
            (json!({ "client_id": "" }), "client_id"),
            (json!({ "topic": "a/b" }), "topic"),
            (json!({ "headers": { "bifro-id": "secret" } }), "headers.bifro-id"),
            (json!({ "incoming": ["a/#"] }), "incoming"),
            (json!({ "incoming": ["a"], "qos": 3 }), "qos"),
            (json!({ "incoming": ["a"], "start": "now" }), "start"),
            (json!({ "compression": "zip" }), "compression"),
        ] {
            let error = configured(keys).err().unwrap();
            assert!(error.key == wrong && !error.problem.contains("secret"), "{error}");
        }
        assert!(configured(json!({ "url": "kafkas://[::1]:9093,k.example:9093" })).is_ok());
    }

    #[test]
    fn a_sample_hides_the_values_of_configured_headers() {
        let target = configured(json!({ "topic": "t.${topic.1}", "headers": { "token": "secret" } })).unwrap();
        let show = |entry| target.sample(&Decoded::new(entry).whole());
        let sample = show(PartitionEntry { client_id: "c", ..PartitionEntry::new("a/b", b"21") }).unwrap();
        let id = "0000000000000000-0000000000000000";
        let headers = format!("bifro-id: {id}\nmqtt-topic: a/b\nmqtt-client-id: c\ntoken: ********");
        assert_eq!(sample, format!("topic t.a, key a/b\n{headers}\n\n21"));
        assert!(show(PartitionEntry::new("ä/b", b"")).unwrap_err().contains("does not allow"));
    }
}
