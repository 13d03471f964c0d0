//! Connectors. They run on threads of their own, because client libraries need tokio and shards must not block.
//!
//! ```text
//! partition ──batch──► reader ──entries──► sink of a kind ──► target
//!     ▲──────commit──────┘                      └──► inlet: messages that come in
//! ```
//! A kind implements [`Target`] and [`Sink`], and is listed in [`target()`].

mod backoff;
mod copy;
mod credentials;
mod http;
mod kafka;
mod mqtt;
mod postgres;
mod reader;
mod signer;
mod target;
mod template;

pub use backoff::Backoff;
pub use copy::CopyMark;
pub use credentials::{HIDDEN, check_files, hide_in_path};
pub use http::read_properties;
pub use reader::{Deposed, Partition, claim, commit, read};
pub use signer::Signer;
pub use target::{CONNECTOR_CLIENT_PREFIX, ConfigError, Context, Fault, Inlet, Sink, Target};

use bifro_api_types::connectors::ConnectorConfig;
use bifro_api_types::connectors::ConnectorKind::{self, Http, Kafka, Mqtt, Postgres};
use std::sync::Arc;

/// Checks the keys of a connector, except those of its queue.
///
/// # Errors
/// The first key that is wrong.
pub fn target(config: &ConnectorConfig) -> Result<Arc<dyn Target>, ConfigError> {
    check_keys(config)?;
    credentials::check(config)?;
    if config.filters.is_empty() && config.incoming.is_empty() {
        return Err(ConfigError::new("filters", "name the topics that go to the target, such as [\"telemetry/#\"]"));
    }
    if config.timeout_s.is_some_and(|seconds| !(1..=3_600).contains(&seconds)) {
        return Err(ConfigError::new("timeout_s", "allowed is 1 to 3600"));
    }
    match config.kind {
        Http => http::target(config),
        Kafka => kafka::target(config),
        Mqtt => mqtt::target(config),
        Postgres => postgres::target(config),
    }
}

/// Refuses the keys of other kinds.
fn check_keys(config: &ConnectorConfig) -> Result<(), ConfigError> {
    let keys: [(&str, bool, &[ConnectorKind]); 28] = [
        ("incoming", !config.incoming.is_empty(), &[Kafka, Mqtt]),
        ("partitions", config.partitions.is_some_and(|count| count != 1), &[Http, Kafka, Postgres]),
        ("body", config.body.is_some(), &[Http, Kafka, Mqtt]),
        ("headers", !config.headers.is_empty(), &[Http, Kafka]),
        ("topic", config.topic.is_some(), &[Kafka, Mqtt]),
        ("qos", config.qos.is_some(), &[Kafka, Mqtt]),
        ("client_id", config.client_id.is_some(), &[Kafka, Mqtt]),
        ("batch", config.batch.is_some(), &[Http]),
        ("secret", config.secret.is_some(), &[Http]),
        ("secret_file", config.secret_file.is_some(), &[Http]),
        ("table", config.table.is_some(), &[Postgres]),
        ("columns", !config.columns.is_empty(), &[Postgres]),
        ("key", config.key.is_some(), &[Kafka]),
        ("sasl", config.sasl.is_some(), &[Kafka]),
        ("incoming_topic", config.incoming_topic.is_some(), &[Kafka]),
        ("version", config.version.is_some(), &[Mqtt]),
        ("local_prefix", config.local_prefix.is_some(), &[Mqtt]),
        ("remote_prefix", config.remote_prefix.is_some(), &[Mqtt]),
        ("retain", config.retain.is_some(), &[Mqtt]),
        ("upsert", !config.upsert.is_empty(), &[Postgres]),
        ("compression", config.compression.is_some(), &[Kafka]),
        ("tombstones", config.tombstones.is_some(), &[Kafka]),
        ("properties", config.properties.is_some(), &[Kafka]),
        ("start", config.start.is_some(), &[Kafka]),
        ("rate", config.rate.is_some(), &[Mqtt]),
        ("alpn", config.alpn.is_some(), &[Mqtt]),
        ("fallback_url", config.fallback_url.is_some(), &[Mqtt]),
        ("status_topic", config.status_topic.is_some(), &[Mqtt]),
    ];
    match keys.into_iter().find(|(_, is_set, kinds)| *is_set && !kinds.contains(&config.kind)) {
        Some((key, ..)) => Err(ConfigError::new(key, format!("the kind {} has no such key", config.kind.name()))),
        None => Ok(()),
    }
}
