//! The kind `mqtt`.

use crate::{ConfigError, Target};
use bifro_api_types::connectors::ConnectorConfig;
use std::sync::Arc;

pub(crate) fn target(_: &ConnectorConfig) -> Result<Arc<dyn Target>, ConfigError> {
    Err(ConfigError::new("kind", "this build does not have it"))
}
