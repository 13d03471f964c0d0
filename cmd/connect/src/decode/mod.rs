//! The key `decode`: a binary payload becomes JSON before anything else reads it.

mod schema;
mod sparkplug;

use crate::{ConfigError, Decoded, Fault};
use bifro_api_types::connectors::{ConnectorConfig, PayloadFormat};
use bifro_core::queue::{Batch, PartitionEntry};
use bifro_decode::cbor;
use schema::SchemaSource;
use sparkplug::Plant;

/// Where and when an entry is read.
#[derive(Clone, Copy)]
pub(crate) struct Place<'a> {
    /// It has the entry.
    pub(crate) batch: &'a Batch,
    pub(crate) ordinal: u64,
    /// No entry before this one will be read again, except in a replay.
    pub(crate) oldest_open: u64,
    pub(crate) now_us: u64,
}

/// The decoder of one partition.
pub(crate) enum Decoder {
    /// JSON is parsed only if it is needed.
    Json,
    Cbor {
        is_senml: bool,
    },
    Protobuf(SchemaSource),
    Sparkplug(Box<Plant>),
}

/// Checks the keys about decoding, without reading a file.
pub(crate) fn check(config: &ConnectorConfig) -> Result<(), ConfigError> {
    let keys = [
        ("schema", config.schema.is_some(), PayloadFormat::Protobuf),
        ("schema_file", config.schema_file.is_some(), PayloadFormat::Protobuf),
        ("schema_message", config.schema_message.is_some(), PayloadFormat::Protobuf),
        ("rebirth", config.rebirth.is_some(), PayloadFormat::Sparkplug),
        ("reorder_timeout_ms", config.reorder_timeout_ms.is_some(), PayloadFormat::Sparkplug),
    ];
    if let Some((key, _, format)) = keys.iter().find(|(_, is_set, format)| *is_set && config.decode != Some(*format)) {
        return Err(ConfigError::new(key, format!("it needs decode = \"{}\"", format.name())));
    }
    match config.decode {
        Some(_) if config.filters.is_empty() => Err(ConfigError::new("decode", "only what goes out is decoded")),
        Some(PayloadFormat::Protobuf) => schema::check(config),
        Some(PayloadFormat::Sparkplug) => sparkplug::check(config),
        _ => Ok(()),
    }
}

/// A topic and a payload that fit a declaration, for a trial.
pub fn made_up_sample(config: &ConnectorConfig) -> Option<(String, Vec<u8>)> {
    let topic = config.filters.first()?.replace(['+', '#'], "sample");
    Some(match config.decode.unwrap_or_default() {
        PayloadFormat::Json => (topic, br#"{"value":21.5}"#.into()),
        PayloadFormat::Cbor => (topic, b"\xa1\x65value\xf9\x4d\x60".into()),
        PayloadFormat::Protobuf => (topic, Vec::new()),
        PayloadFormat::Sparkplug => sparkplug::made_up_birth(&topic),
    })
}

impl Decoder {
    pub(crate) fn new(config: &ConnectorConfig) -> Self {
        match config.decode.unwrap_or_default() {
            PayloadFormat::Json => Self::Json,
            PayloadFormat::Cbor => Self::Cbor { is_senml: config.each.as_deref() == Some("senml") },
            PayloadFormat::Protobuf => Self::Protobuf(SchemaSource::new(config)),
            PayloadFormat::Sparkplug => Self::Sparkplug(Plant::new(config).into()),
        }
    }

    /// Loads the schema, or a changed one. Call it before each batch.
    pub(crate) fn prepare(&mut self) -> Result<(), Fault> {
        if let Self::Protobuf(source) = self { source.refresh() } else { Ok(()) }
    }

    pub(crate) fn plant(&mut self) -> Option<&mut Plant> {
        if let Self::Sparkplug(plant) = self { Some(plant) } else { None }
    }

    /// `None` if the entry must wait for a later one.
    pub(crate) fn decode<'a>(&mut self, entry: PartitionEntry<'a>, place: Place<'_>) -> Option<Decoded<'a>> {
        Some(match self {
            Self::Json => Decoded::new(entry),
            Self::Cbor { is_senml } => Decoded::binary(entry, "CBOR", cbor::to_json(entry.payload, *is_senml)),
            Self::Protobuf(source) => Decoded::binary(entry, "Protobuf", source.schema().to_json(entry.payload)),
            Self::Sparkplug(plant) => plant.decode(entry, place)?,
        })
    }
}
