//! The schema of Protobuf, from the declaration or from a file.

use crate::credentials::{read_bytes, wrong};
use crate::{ConfigError, Fault};
use bifro_api_types::connectors::ConnectorConfig;
use bifro_decode::protobuf::Schema;
use std::time::{Duration, Instant};

/// How often a busy reader looks whether the file has changed.
const REFRESH_INTERVAL: Duration = Duration::from_secs(2);

pub(super) fn check(config: &ConnectorConfig) -> Result<(), ConfigError> {
    let checked = match (&config.schema, &config.schema_file) {
        (Some(text), None) => compile(text.as_bytes(), config.schema_message.as_deref()).map(drop),
        (None, Some(_)) => Ok(()),
        _ => Err("give either the text of a .proto file here, or its path as schema_file".to_owned()),
    };
    checked.map_err(|problem| ConfigError::new("schema", problem))
}

fn compile(bytes: &[u8], message: Option<&str>) -> Result<Schema, String> {
    Schema::of_descriptors(bytes, message).unwrap_or_else(|| {
        Schema::compile(&bifro_core::text::decode(bytes.to_vec()).map_err(|error| error.to_string())?, message)
    })
}

pub(crate) struct SchemaSource {
    /// `None` if the declaration has the text.
    file: Option<String>,
    message: Option<String>,
    bytes: Vec<u8>,
    /// What the bytes give, and when they were read.
    compiled: Option<(Schema, Instant)>,
}

impl SchemaSource {
    pub(super) fn new(config: &ConnectorConfig) -> Self {
        let bytes = config.schema.clone().unwrap_or_default().into_bytes();
        Self { file: config.schema_file.clone(), message: config.schema_message.clone(), bytes, compiled: None }
    }

    /// A wrong file holds the queue, because the old schema may give wrong values.
    pub(super) fn refresh(&mut self) -> Result<(), Fault> {
        if self.compiled.as_ref().is_some_and(|(_, at)| self.file.is_none() || at.elapsed() < REFRESH_INTERVAL) {
            return Ok(());
        }
        let mut known = self.compiled.take().map(|(schema, _)| schema);
        if let Some(file) = &self.file {
            let before = std::mem::replace(&mut self.bytes, read_bytes("schema_file", file)?);
            known.take_if(|_| before != self.bytes);
        }
        let schema = known.map_or_else(|| compile(&self.bytes, self.message.as_deref()), Ok);
        let schema =
            schema.map_err(|problem| wrong("schema_file", self.file.as_deref().unwrap_or_default(), problem))?;
        self.compiled = Some((schema, Instant::now()));
        Ok(())
    }

    pub(super) fn schema(&self) -> &Schema {
        &self.compiled.as_ref().expect("it is refreshed before each batch").0
    }
}
