//! The options of mosquitto 2.0 and 2.1: what each applies to, and what to tell the user if it is not translated.

use self::Scope::{Bridge, DefaultListener, Global, Listener, Security};
use super::conf::Conf;
use super::report::Report;

/// What an option applies to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    Global,
    /// The current listener.
    Listener,
    /// The default listener, wherever the line is.
    DefaultListener,
    /// The current listener with `per_listener_settings true`, otherwise all listeners.
    Security,
    /// The latest `connection`.
    Bridge,
}

/// For options that are translated wherever they have an effect.
const INACTIVE: &str = "not imported: it has no effect in this place, or its listener is left out or locked; check \
                        that it follows the intended `listener` line in the same file";

/// Scope, option names (`*` ends a prefix) and advice.
const OPTIONS: &[(Scope, &str, &str)] = &[
    (DefaultListener, "port bind_address", INACTIVE),
    (
        Listener,
        "listener protocol socket_domain bind_interface mount_point max_connections max_qos max_topic_alias certfile \
         keyfile tls_version require_certificate use_identity_as_username use_subject_as_username \
         use_username_as_clientid psk_hint tls_engine tls_engine_kpass_sha1 tls_keyform \
         listener_allow_anonymous plugin_use websockets_origin enable_proxy_protocol proxy_protocol_v2_require_tls",
        INACTIVE,
    ),
    (Security, "allow_anonymous password_file acl_file psk_file plugin", INACTIVE),
    (
        Global,
        "per_listener_settings clientid_prefixes persistence persistent_client_expiration queue_qos0_messages \
         retain_available max_inflight_messages max_queued_messages max_queued_bytes max_packet_size \
         message_size_limit memory_limit log_type global_plugin plugin_load",
        INACTIVE,
    ),
    (
        Listener,
        "cafile capath crlfile",
        "not imported: no client certificates are verified with it; if it holds intermediate certificates of the \
         server, append them to the server's certificate file",
    ),
    (
        Listener,
        "ciphers ciphers_tls1.3 dhparamfile",
        "cipher suites are fixed (ECDHE with AES-GCM or ChaCha20); check that old devices support one",
    ),
    (Listener, "http_dir", "the broker serves no files; use a web server"),
    (
        Security,
        "allow_zero_length_clientid auto_id_prefix",
        "a client without an id always gets one that starts with `auto-`; check rules that rely on client ids",
    ),
    (Global, "include_dir", "ignored in an included file, as mosquitto does; move it to the main file to use it"),
    (
        Global,
        "auth_opt_* plugin_opt_* auth_plugin_deny_special_chars",
        "option of a plugin; see the note on the `plugin` line",
    ),
    (
        Bridge,
        "connection address addresses topic cleansession notifications clientid username password remote_clientid \
         remote_username remote_password bridge_cafile bridge_capath bridge_certfile bridge_keyfile bridge_identity \
         bridge_psk bridge_insecure bridge_outgoing_retain bridge_protocol_version bridge_tls_use_os_certs",
        "not imported: it has no effect in this place, or its bridge is left out",
    ),
    (
        Bridge,
        "local_cleansession local_clientid local_password local_username",
        "not needed: a connector runs inside the node, and does not log in there",
    ),
    (
        Bridge,
        "notification_topic notifications_local_only",
        "set `status_topic` in the connector; it gets online and offline instead of 1 and 0",
    ),
    (
        Bridge,
        "idle_timeout restart_timeout round_robin start_type threshold",
        "a connector is always connected, and reconnects within seconds; to stop it, set paused = true",
    ),
    (Bridge, "keepalive_interval", "Keep Alive is 60 s; timeout_s sets how long the far side may be silent"),
    (Bridge, "try_private", "not needed: the bridge flag is tried, and dropped if the far side refuses it"),
    (Bridge, "bridge_attempt_unsubscribe", "not needed: a subscription that `incoming` lacks is always ended"),
    (Bridge, "bridge_alpn", "set `alpn` in the connector"),
    (Bridge, "bridge_*", "a connector has no such setting; check that the far side accepts it without"),
    (
        Global,
        "persistence_file persistence_location",
        "mosquitto's database is not read; set node.data_dir to a new directory and run `bifroctl copy retained`",
    ),
    (Global, "autosave_interval autosave_on_changes", "not needed: each change is stored at once"),
    (Global, "pid_file user", "the broker neither forks nor changes its user; set this in the service manager"),
    (Global, "log_dest log_facility", "the log goes to standard error; collect it with the service manager"),
    (Global, "log_timestamp log_timestamp_format", "timestamps are fixed; for parsers set log.format = \"json\""),
    (Global, "connection_messages", "set the level of client_connected and other events in [log.events]"),
    (Global, "websockets_log_level websockets_headers_size", "not needed: it configures libwebsockets"),
    (Global, "sys_interval", "set admin.sys_interval_s"),
    (Global, "set_tcp_nodelay", "not needed: TCP_NODELAY is always set"),
    (Global, "check_retain_source", "always on; keep the publish permission of users who have retained messages"),
    (Global, "allow_duplicate_messages", "cannot be configured; test clients that have overlapping subscriptions"),
    (Global, "upgrade_outgoing_qos", "QoS is never raised on delivery; publish with the QoS that subscribers need"),
    (Global, "max_keepalive", "Keep Alive has no upper limit; set it in the clients"),
    (Global, "max_inflight_bytes", "messages in flight are limited by count; set tenant_defaults.send_maximum"),
    (Global, "retry_interval", "mosquitto 2.0 ignores it; to resend, set tenant_defaults.resend_timeout_s"),
    (Global, "retain_expiry_interval", "not needed: expired retained messages are always removed"),
    (Global, "enable_control_api", "there are no $CONTROL topics; use bifroctl or the management API"),
    (
        Global,
        "global_max_clients global_max_connections",
        "set total_connections and total_persistent_sessions in [tenant_defaults.quota]",
    ),
    (Global, "packet_buffer_size", "not needed: receive buffers are shared; see limits.ring_buffer_bytes"),
    (
        Listener,
        "accept_protocol_versions",
        "all versions are accepted; set mqtt_31_enabled, mqtt_311_enabled and mqtt_5_enabled in [tenant_defaults]",
    ),
    (Listener, "disable_client_cert_date_checks", "expired client certificates are always refused; renew them"),
    (Listener, "listener_auto_id_prefix", "a client without an id always gets one that starts with `auto-`"),
    (Listener, "max_topic_alias_broker", "tenant_defaults.topic_alias_max applies to both directions"),
    (Global, "store_clean_interval", "not needed: it is obsolete in mosquitto too"),
];

/// The scope and advice of a known option.
pub(super) fn lookup(key: &str) -> Option<(Scope, &'static str)> {
    let matches = |name: &str| name.strip_suffix('*').map_or(name == key, |prefix| key.starts_with(prefix));
    OPTIONS.iter().find(|(_, names, _)| names.split(' ').any(matches)).map(|&(scope, _, advice)| (scope, advice))
}

/// Reports every line that the translation has not used.
pub(super) fn report_unused(conf: &Conf, report: &mut Report) {
    for line in conf.unused() {
        let (_, advice) = lookup(&line.key).expect("the reader rejects unknown options");
        line.note(report, advice);
    }
}
