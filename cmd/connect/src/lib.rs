//! Connectors. They run on threads of their own, because client libraries need tokio and shards must not block.
//!
//! ```text
//! partition ──batch──► driver ──records──► sink of a kind ──► target
//!     ▲──────settle──────┘                      └──► inlet: messages that come in
//! ```
//! A kind implements [`Target`] and [`Sink`], and is listed in [`target()`].

mod backoff;
mod copy;
mod credentials;
mod decode;
mod driver;
mod http;
mod json;
mod kafka;
mod local;
mod mqtt;
mod order;
mod partition;
mod path;
mod postgres;
mod record;
mod select;
mod signer;
pub mod sql;
mod target;
mod template;
mod time;
mod trial;
mod verifier;

pub use backoff::Backoff;
pub use copy::CopyMark;
pub use credentials::{HIDDEN, check_files, hide_in_path};
pub use decode::made_up_sample;
pub use driver::{Plan, read};
pub use kafka::group;
pub use local::is_copy_of_command;
pub use order::SCATTERED_KEY;
pub use partition::{Deposed, Limit, Partition, claim, store};
pub use path::JsonPath;
pub use record::{Decoded, Record, RecordId};
pub use select::{Findings, keeps_last_values, mistakes};
pub use signer::Signer;
pub use target::{
    Attempt, CONNECTOR_CLIENT_PREFIX, ConfigError, Context, Fault, Inlet, OrderingKey, Outcome, Sink, Target,
};
pub use trial::{Preview, Trial};

use bifro_api_types::connectors::ConnectorConfig;
use bifro_api_types::connectors::ConnectorKind::{self, Http, Kafka, Local, Mqtt, Postgres};
use select::Selection;
use std::sync::Arc;
use template::Field;

/// The settings of a connector, as its kind has parsed them.
enum Parsed {
    Http(Arc<http::Service>),
    Kafka(Arc<kafka::KafkaTarget>),
    Local(Arc<local::Local>),
    Mqtt(Arc<mqtt::Bridge>),
    Postgres(Arc<postgres::Postgres>),
}

/// Checks the keys of a connector, except those of its queue. A program that calls only this function does not contain
/// the clients of the targets.
///
/// # Errors
/// The first key that is wrong.
pub fn check(config: &ConnectorConfig) -> Result<(), ConfigError> {
    parse(config).map(drop)
}

/// The target of a connector.
///
/// # Errors
/// As [`check`].
pub fn target(config: &ConnectorConfig) -> Result<Arc<dyn Target>, ConfigError> {
    Ok(match parse(config)? {
        Parsed::Http(target) => target,
        Parsed::Kafka(target) => target,
        Parsed::Local(target) => target,
        Parsed::Mqtt(target) => target,
        Parsed::Postgres(target) => target,
    })
}

fn parse(config: &ConnectorConfig) -> Result<Parsed, ConfigError> {
    check_keys(config)?;
    credentials::check(config)?;
    if config.filters.is_empty() && config.incoming.is_empty() {
        return Err(ConfigError::new("filters", "name the topics that go to the target, such as [\"telemetry/#\"]"));
    }
    if config.timeout_s.is_some_and(|seconds| !(1..=3_600).contains(&seconds)) {
        return Err(ConfigError::new("timeout_s", "allowed is 1 to 3600"));
    }
    if config.hold_s.is_some_and(|seconds| seconds > 86_400) {
        return Err(ConfigError::new("hold_s", "allowed is 0 to 86400"));
    }
    decode::check(config)?;
    if !Selection::new(config)?.has_items() {
        check_elements(config)?;
    }
    let parsed = match config.kind {
        Local => Parsed::Local(local::target(config)?.into()),
        _ if config.url.is_empty() => return Err(ConfigError::new("url", "name the address of the target")),
        Http => Parsed::Http(http::Service::new(config)?.into()),
        Kafka => Parsed::Kafka(kafka::target(config)?.into()),
        Mqtt => Parsed::Mqtt(mqtt::target(config)?.into()),
        Postgres => Parsed::Postgres(postgres::target(config)?.into()),
    };
    mistakes(config).into_iter().next().map_or(Ok(parsed), Err)
}

/// Refuses templates that name an element when there is no array.
fn check_elements(config: &ConnectorConfig) -> Result<(), ConfigError> {
    let is_of_element = |(_, field): (&str, &Field)| matches!(field, Field::Item(_) | Field::Index);
    if template::all(config).any(|(_, template)| template.fields().any(is_of_element)) {
        return Err(ConfigError::new("each", "${item} and ${index} need an array, such as each = \"json.readings\""));
    }
    Ok(())
}

/// Refuses the keys of other kinds.
fn check_keys(config: &ConnectorConfig) -> Result<(), ConfigError> {
    const REMOTE: &[ConnectorKind] = &[Http, Kafka, Mqtt, Postgres];
    let keys: [(&str, bool, &[ConnectorKind]); _] = [
        ("url", !config.url.is_empty(), REMOTE),
        ("user", config.user.is_some(), REMOTE),
        ("password", config.password.is_some(), REMOTE),
        ("password_file", config.password_file.is_some(), REMOTE),
        ("ca_file", config.ca_file.is_some(), REMOTE),
        ("cert_file", config.cert_file.is_some(), REMOTE),
        ("accept_any_host_name", config.accept_any_host_name.is_some(), &[Http, Mqtt]),
        ("deliver_expired", config.deliver_expired.is_some(), &[Http, Kafka, Postgres]),
        ("incoming", !config.incoming.is_empty(), &[Kafka, Mqtt]),
        ("partitions", config.partitions.is_some_and(|count| count != 1), &[Http, Kafka, Postgres, Local]),
        ("body", config.body.is_some(), &[Http, Kafka, Mqtt, Local]),
        ("headers", !config.headers.is_empty(), &[Http, Kafka]),
        ("topic", config.topic.is_some(), &[Kafka, Mqtt, Local]),
        ("qos", config.qos.is_some(), &[Kafka, Mqtt, Local]),
        ("client_id", config.client_id.is_some(), &[Kafka, Mqtt]),
        ("batch", config.batch.is_some(), &[Http]),
        ("linger_ms", config.linger_ms.is_some(), &[Http]),
        ("format", config.format.is_some(), &[Http]),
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
        ("retain", config.retain.is_some(), &[Mqtt, Local]),
        ("upsert", !config.upsert.is_empty(), &[Postgres]),
        ("keep_old_values", config.keep_old_values.is_some(), &[Postgres]),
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
