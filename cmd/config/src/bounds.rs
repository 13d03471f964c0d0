//! The allowed range of every number in the configuration, so that no value reaches the code that would divide by zero,
//! overflow or allocate without end.

use super::document::Document;
use super::error::ConfigError;
use bifro_core::settings::TENANT_BOUNDS;

/// Key without array indexes, lowest and highest value.
const NODE_BOUNDS: &[(&str, i64, i64)] = &[
    ("node.cores", 0, 1_024),
    ("node.memory_budget_mib", 0, 16 << 20),
    ("node.shutdown_deadline_s", 0, 3_600),
    ("node.drain_per_s", 1, 1_000_000),
    ("node.spin_us", 0, 1_000_000),
    ("store.ranges", 1, 1_024),
    ("store.disk_reserve_mib", 0, 16 << 20),
    ("store.replicas", 3, 5),
    ("store.move_mib_per_s", 1, 1 << 20),
    ("store.checkpoint_mib", 16, 1 << 20),
    ("store.ack_wait_ms", 0, 50),
    ("cluster.probe_interval_ms", 50, 60_000),
    ("cluster.connection_grace_s", 0, 600),
    ("cluster.eviction_grace_s", 1, 86_400),
    ("admin.tenant_metrics_max", 0, 10_000),
    ("admin.stall_s", 1, 3_600),
    ("admin.sys_interval_s", 0, 86_400),
    ("admin.tenants_interval_s", 1, 86_400),
    ("admin.authorization_cache_s", 1, 86_400),
    ("limits.ring_buffers", 16, 32_768),
    ("limits.ring_buffer_bytes", 256, 1 << 20),
    ("limits.mesh_capacity", 64, 1 << 20),
    ("limits.write_high_water_bytes", 16 << 10, 1 << 30),
    ("limits.slow_subscriber_s", 1, 86_400),
    ("limits.publish_deadline_ms", 100, 600_000),
    ("limits.turn_bytes", 1_024, 16 << 20),
    ("listener.mode", 0, 0o777),
    ("listener.connections_max", 1, 10_000_000),
    ("listener.connections_per_ip_max", 0, 10_000_000),
    ("listener.connects_per_s_max", 0, 10_000_000),
    ("listener.connect_deadline_s", 1, 600),
    ("listener.pre_auth_packet_bytes_max", 256, 16 << 20),
    ("listener.backlog", 1, 65_535),
    ("listener.tcp_keepalive_s", 30, 32_767),
];

/// The bounds of all keys. Those of tenant settings are declared with the settings.
pub(super) fn all() -> impl Iterator<Item = &'static (&'static str, i64, i64)> {
    NODE_BOUNDS.iter().chain(TENANT_BOUNDS)
}

/// The range of a key, if it is a number that the configuration knows.
pub fn bound(pattern: &str) -> Option<(i64, i64)> {
    let table = pattern.rsplit_once('.').map_or("", |(table, _)| table);
    let named = |name: &str| name == pattern || name.strip_suffix(".*") == Some(table);
    all().find(|(name, ..)| named(name)).map(|&(_, low, high)| (low, high))
}

/// Every number of the file that is out of its range.
pub(super) fn check(document: &Document<'_>) -> Vec<ConfigError> {
    let outside = |entry: &super::document::KeyInFile| {
        let value = entry.integer?;
        let (low, high) = bound(&entry.pattern)?;
        let allowed = i128::from(low)..=i128::from(high);
        (!allowed.contains(&value))
            .then(|| document.error(&entry.path, format!("{value} is out of range: allowed is {low} to {high}")))
    };
    document.entries().iter().filter_map(outside).collect()
}
