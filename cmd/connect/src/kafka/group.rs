//! The consumer group of a connector that has no `client_id`.
//!
//! Two clusters in one group would each skip what the other has read. So a new connector gets a `client_id` with a
//! number of its cluster. That id becomes part of the stored declaration, where backups and every release find it. A
//! declaration without it is from release 0.5 or earlier, and keeps the group in which its offsets are.

use crate::target::tenant;
use bifro_api_types::connectors::{ConnectorConfig, ConnectorKind};

const CLUSTER_DIGITS: usize = 8;

/// The group of a declaration that names none.
pub(super) fn plain(config: &ConnectorConfig) -> String {
    format!("bifro.{}.{}", tenant(config), config.name)
}

/// Whether a connector reads from Kafka, and names no group.
pub fn is_unnamed(config: &ConnectorConfig) -> bool {
    config.kind == ConnectorKind::Kafka && !config.incoming.is_empty() && config.client_id.is_none()
}

/// The `client_id` for a new connector of this cluster.
pub fn generate(config: &ConnectorConfig, cluster: u64) -> String {
    format!("{}.{:0CLUSTER_DIGITS$x}", plain(config), cluster as u32)
}

/// The `client_id`, if it has the form of a generated one.
pub fn generated(config: &ConnectorConfig) -> Option<&str> {
    let id = config.client_id.as_deref()?;
    let digits = id.strip_prefix(&plain(config))?.strip_prefix('.')?;
    (digits.len() == CLUSTER_DIGITS && digits.bytes().all(|byte| byte.is_ascii_hexdigit())).then_some(id)
}
