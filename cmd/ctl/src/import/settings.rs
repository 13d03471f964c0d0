//! Translates limits and the log level.

use super::conf::{Conf, Directive, Section};
use super::dynamic::Accounts;
use super::listener::Listener;
use super::plugins;
use super::report::Report;
use bifro_access::auth::LoadError;
use bifro_config::bound;
use std::collections::BTreeMap;
use toml::Value;

const TENANTS: &str = "tenant_defaults";

/// Limits for which 0 means unlimited, and their keys in `[tenant_defaults]`.
const LIMITS: [(&str, &[&str]); 5] = [
    ("max_inflight_messages", &["receive_maximum", "send_maximum", "mqtt_3_qos2_send_maximum"]),
    ("max_queued_messages", &["inbox_messages_max"]),
    ("max_queued_bytes", &["inbox_bytes_max"]),
    ("message_size_limit", &["payload_bytes_max", "will_bytes_max"]),
    ("max_packet_size", &["payload_bytes_max", "will_bytes_max"]),
];

/// Values of node.toml by table and key.
#[derive(Debug, Default)]
pub(super) struct Settings(pub(super) BTreeMap<&'static str, BTreeMap<&'static str, Value>>);

impl Settings {
    fn set(&mut self, table: &'static str, key: &'static str, value: impl Into<Value>) {
        self.0.entry(table).or_default().insert(key, value.into());
    }

    /// Sets a limit of tenants, within its bounds; `None` is unlimited. Of several values the lowest wins.
    fn limit(&mut self, key: &'static str, wanted: Option<i64>, line: &Directive, report: &mut Report) {
        let (low, high) = bound(&format!("{TENANTS}.{key}")).expect("every number of the configuration has bounds");
        let value = wanted.map_or(high, |wanted| wanted.clamp(low, high));
        if wanted.is_some_and(|wanted| wanted != value) {
            line.note(report, &format!("{key} is set to {value}, the nearest possible value; check that it suits"));
        }
        let earlier = self.0.get(TENANTS).and_then(|table| table.get(key)?.as_integer());
        self.set(TENANTS, key, value.min(earlier.unwrap_or(value)));
    }
}

pub(super) fn translate(
    conf: &Conf,
    listeners: &[Listener<'_>],
    accounts: Option<&Accounts>,
    report: &mut Report,
) -> Result<Settings, LoadError> {
    let (mut settings, global) = (Settings::default(), &conf.global);
    // The node stores its data in any case. Otherwise the restart on mosquitto's ports would lose the copied messages.
    global.boolean("persistence")?;
    settings.set("store", "durability", "fsync");
    settings.set("node", "data_dir", "data");
    settings.set(TENANTS, "qos0_queue_offline", global.boolean("queue_qos0_messages")?.unwrap_or(false));
    if plugins::is_loaded(conf, plugins::SPARKPLUG) {
        settings.set(TENANTS, "sparkplug_aware", true);
    }
    if let Some(available) = global.boolean("retain_available")? {
        settings.set(TENANTS, "retain_enabled", available);
    }
    if let Some(accounts) = accounts {
        settings.set(TENANTS, "partial_subscription_enabled", accounts.partial_subscriptions);
    }
    // use_username_as_clientid and fixed client ids exist to keep users from taking over each other's sessions.
    let by_user = listeners.iter().any(|listener| listener.access.user_is_client_id)
        || accounts.is_some_and(|accounts| accounts.binds_client_ids);
    settings.set(TENANTS, "session_owner", if by_user { "user" } else { "client_id" });
    settings.set(TENANTS, "session_expiry_max_s", u32::MAX);
    if let Some(line) = global.take("persistent_client_expiration") {
        settings.limit("session_expiry_max_s", Some(seconds(line)?), line, report);
    }
    for (option, keys) in LIMITS {
        let Some(line) = global.take(option) else { continue };
        let wanted = Some(line.integer()?).filter(|limit| *limit > 0);
        keys.iter().for_each(|key| settings.limit(key, wanted, line, report));
        // Refusing at a limit that was chosen for dropping would let one absent client stop its publishers.
        if wanted.is_some() && option.starts_with("max_queued_") {
            settings.set(TENANTS, "inbox_when_full", "drop_newest");
            line.note(report, "a full session drops messages, as in mosquitto; to keep them, delete the inbox_ keys");
        }
    }
    if let Some(line) = global.take("max_packet_size") {
        line.note(report, "imported as a limit on the payload alone; to disconnect senders, set disconnect_on_excess");
    }
    for (option, key) in [("max_qos", "maximum_qos"), ("max_topic_alias", "topic_alias_max")] {
        for line in listeners.iter().filter_map(|listener| listener.section.take(option)) {
            settings.limit(key, Some(line.integer()?), line, report);
            if listeners.len() > 1 {
                line.note(report, &format!("the lowest value now applies to all listeners; check {TENANTS}.{key}"));
            }
        }
    }
    if let Some(line) = global.take("memory_limit")
        && line.integer()? > 0
    {
        settings.set("node", "memory_budget_mib", (line.integer()? >> 20).max(64));
        line.note(report, "imported as a budget for sessions and queues, at least 64 MiB; use a cgroup as hard limit");
    }
    if let Some(level) = log_level(global)? {
        settings.set("log", "level", level);
    }
    Ok(settings)
}

fn seconds(line: &Directive) -> Result<i64, LoadError> {
    const DAY: i64 = 86_400;
    let units = [('s', 1), ('h', 3_600), ('d', DAY), ('w', 7 * DAY), ('m', 30 * DAY), ('y', 365 * DAY)];
    let seconds = units.into_iter().find_map(|(unit, seconds)| {
        let count: u32 = line.word().strip_suffix(unit)?.parse().ok()?;
        Some(i64::from(count) * seconds)
    });
    seconds
        .filter(|seconds| *seconds > 0)
        .ok_or_else(|| line.expected("a positive number followed by s, h, d, w, m or y"))
}

/// The level that includes all `log_type` lines.
fn log_level(global: &Section) -> Result<Option<&'static str>, LoadError> {
    let mut level = None;
    for line in global.take_all("log_type") {
        level = match line.word() {
            "none" => Some((0, "off")),
            "error" => level.max(Some((1, "error"))),
            "warning" => level.max(Some((2, "warn"))),
            "notice" | "information" | "subscribe" | "unsubscribe" | "websockets" => level.max(Some((3, "info"))),
            "debug" | "internal" | "all" => Some((4, "debug")),
            _ => return Err(line.expected("a log type such as error, warning, notice or all")),
        };
    }
    Ok(level.map(|(_, name)| name))
}
