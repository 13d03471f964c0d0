//! The node's configuration as values: every section of `node.toml`, with its defaults.
//!
//! These structures say what a key is called, its unit and its default; `cmd` reads the file, checks the bounds and
//! reports mistakes with file, line and key. Unknown keys are errors everywhere, so a key that is here does something.

pub mod address;
mod cidr;
mod cluster;
mod oidc;
mod roles;
mod store;

pub use cidr::Cidr;
pub use cluster::{ClusterConfig, ClusterTlsConfig};
pub use oidc::{OidcConfig, OidcGrant};
pub use roles::RolesConfig;
pub use store::{StoreConfig, StoreDurability};

use crate::client::Transport;
use crate::settings::{QuotaLimits, TenantSettings};
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};
use serde::{Deserialize, Serialize};

/// The node's configuration, except for authentication and access rules.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct NodeConfig {
    /// `[node]`: the process.
    pub node: ProcessConfig,
    /// `[store]`: how persistent sessions and retained messages are kept.
    pub store: StoreConfig,
    /// `[cluster]`: the other nodes; none: this one is alone.
    pub cluster: Option<ClusterConfig>,
    /// `[roles]`: what the node does for the others.
    pub roles: RolesConfig,
    /// `[admin]`: the HTTP endpoint for operators.
    pub admin: AdminConfig,
    /// `[limits]`: bounds of buffers, queues and waits.
    pub limits: LimitsConfig,
    /// `[log]`: what is logged and how.
    pub log: LogConfig,
    /// `[[listener]]`: where clients arrive. At least one, unless `roles.mqtt` is off.
    pub listener: Vec<ListenerConfig>,
    /// `[tenant_defaults]`: settings and quota of tenants that have no table of their own. Read by the loader, which
    /// lays each tenant's table over it.
    #[serde(skip_deserializing)]
    pub tenant_defaults: TenantConfig,
    /// `[tenant.NAME]`: complete settings and quota of the tenants that differ from the defaults.
    #[serde(skip_deserializing)]
    pub tenant: BTreeMap<String, TenantConfig>,
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self {
            node: ProcessConfig::default(),
            store: StoreConfig::default(),
            cluster: None,
            roles: RolesConfig::default(),
            admin: AdminConfig::default(),
            limits: LimitsConfig::default(),
            log: LogConfig::default(),
            listener: alloc::vec![ListenerConfig::loopback(Transport::Tcp), ListenerConfig::loopback(Transport::Ws)],
            tenant_defaults: TenantConfig::default(),
            tenant: BTreeMap::new(),
        }
    }
}

impl NodeConfig {
    /// Settings and quota in force for a tenant.
    pub fn tenant(&self, name: &str) -> &TenantConfig {
        self.tenant.get(name).unwrap_or(&self.tenant_defaults)
    }
}

/// `[node]`: what the process takes from the machine.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ProcessConfig {
    /// Directory of what the node keeps; relative to the configuration file.
    pub data_dir: String,
    /// Shards, one per core; 0 = every core the process may use.
    pub cores: u16,
    /// The kernel interface for sockets.
    pub io: IoMode,
    /// Pin each shard to its core. More shards than usable cores are never pinned.
    pub pin: bool,
    /// Memory the shards together may use for sessions, queues and buffers, in MiB; 0 = 60 % of what the cgroup or the
    /// machine has.
    pub memory_budget_mib: u64,
    /// Time sessions are given to end after SIGTERM, in seconds.
    pub shutdown_deadline_s: u32,
    /// Clients redirected to other nodes per second while this one is drained.
    pub drain_per_s: u32,
    /// How long an idle shard polls before it sleeps, in microseconds; 0 = not at all. Saves wake-ups at the price of a
    /// busy core.
    pub spin_us: u32,
}

impl Default for ProcessConfig {
    fn default() -> Self {
        Self {
            data_dir: String::from("data"),
            cores: 0,
            io: IoMode::Auto,
            pin: true,
            memory_budget_mib: 0,
            shutdown_deadline_s: 30,
            drain_per_s: 1_000,
            spin_us: 0,
        }
    }
}

/// `node.io`: the kernel interface for sockets.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IoMode {
    /// io_uring if it is available, otherwise epoll.
    Auto,
    /// io_uring; without it the node does not start.
    IoUring,
    /// epoll; io_uring is not tried.
    Epoll,
}

/// `[admin]`: metrics, health and the management API over HTTP; `$SYS` topics; webhooks.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct AdminConfig {
    /// Address to listen on; empty = no HTTP endpoint.
    #[serde(serialize_with = "address::or_empty", deserialize_with = "address::of_admin")]
    pub bind: Option<SocketAddr>,
    /// A second address, which serves only the probes and the metrics, without TLS; empty = none.
    #[serde(serialize_with = "address::or_empty", deserialize_with = "address::of_admin")]
    pub monitoring_bind: Option<SocketAddr>,
    /// Host names that the endpoint accepts, besides IP addresses and names of private networks.
    pub hosts: Vec<String>,
    /// Tenants with metrics of their own at most; the others are summed up as `other`.
    pub tenant_metrics_max: u32,
    /// A login may name a tenant that does not exist, even where operators set up all other tenants.
    pub admit_unknown_tenants: bool,
    /// Seconds without a heartbeat after which a shard is unhealthy. If it cannot be woken for as long again, the
    /// process exits.
    pub stall_s: u32,
    /// File with an admin key for the whole cluster; empty = none.
    pub key_file: String,
    /// Seconds between two rounds of `$SYS` statistics; 0 = none.
    pub sys_interval_s: u32,
    /// Tenants that have `$SYS` topics. A name that ends in `*` is a prefix.
    pub sys_tenants: Vec<String>,
    /// Publish a `$SYS` message for each client that connects or disconnects.
    pub sys_client_events: bool,
    /// Where events are posted; empty = nowhere.
    pub events_url: String,
    /// Which ones: `connected`, `disconnected`, and the kinds of `[log.events]`.
    pub events: Vec<String>,
    /// Where settings of tenants are fetched; empty = nowhere.
    pub tenants_url: String,
    /// Seconds between two fetches.
    pub tenants_interval_s: u32,
    /// Where it is asked whether a client may use a topic; empty = nowhere.
    pub authorization_url: String,
    /// Seconds for which a connection remembers an answer.
    pub authorization_cache_s: u32,
    /// File with the secret that signs requests to these URLs.
    pub webhook_secret_file: String,
    /// PEM file of the CAs to trust for them; empty = the public ones.
    pub webhook_ca_file: String,
    /// HTTP proxy through which they are called; empty = none.
    pub webhook_proxy_url: String,
    /// `[admin.tls]`: with it, `bind` serves HTTPS only.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsConfig>,
    /// `[admin.oidc]`: with it, people can sign in with their company's account.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub oidc: Option<OidcConfig>,
}

impl Default for AdminConfig {
    fn default() -> Self {
        Self {
            bind: Some(SocketAddr::new(LOOPBACK, 9091)),
            monitoring_bind: None,
            hosts: Vec::new(),
            tenant_metrics_max: 100,
            admit_unknown_tenants: false,
            stall_s: 10,
            key_file: String::new(),
            sys_interval_s: 10,
            sys_tenants: [crate::tenant::DEFAULT_TENANT.into()].into(),
            sys_client_events: false,
            events_url: String::new(),
            events: ["connected".into(), "disconnected".into()].into(),
            tenants_url: String::new(),
            tenants_interval_s: 30,
            authorization_url: String::new(),
            authorization_cache_s: 60,
            webhook_secret_file: String::new(),
            webhook_ca_file: String::new(),
            webhook_proxy_url: String::new(),
            tls: None,
            oidc: None,
        }
    }
}

/// `[limits]`: bounds that hold for each shard or connection, whatever the tenant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LimitsConfig {
    /// Receive buffers each shard provides to the kernel; a power of two. When all are in use, reading waits.
    pub ring_buffers: u16,
    /// Size of one receive buffer, in bytes.
    pub ring_buffer_bytes: u32,
    /// Messages in the queue between two shards; beyond it they wait on the sender's side and count against its memory.
    pub mesh_capacity: u32,
    /// Bytes waiting in one connection's write buffer beyond which QoS 0 messages are dropped.
    pub write_high_water_bytes: u32,
    /// A connection over the high-water mark for so long is closed, in seconds.
    pub slow_subscriber_s: u32,
    /// How long a QoS 1 or 2 publish waits for all sessions to accept it, in milliseconds. After that MQTT 5 publishers
    /// get 0x83, and 3.x publishers are disconnected.
    pub publish_deadline_ms: u32,
    /// Bytes one connection may have served per turn before the next one gets its share.
    pub turn_bytes: u32,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Self {
            ring_buffers: 1_024,
            ring_buffer_bytes: 16_384,
            mesh_capacity: 8_192,
            write_high_water_bytes: 1 << 20,
            slow_subscriber_s: 30,
            publish_deadline_ms: 5_000,
            turn_bytes: crate::limits::TURN_BYTES_PER_CONN as u32,
        }
    }
}

/// `[log]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct LogConfig {
    /// Least important level that is logged.
    pub level: LogLevel,
    /// Form of a line.
    pub format: LogFormat,
    /// Levels of events by the name of their kind, where they differ from the built-in ones.
    pub events: BTreeMap<String, LogLevel>,
}

/// Importance of a log line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogLevel {
    /// Never logged.
    Off,
    /// Something is broken.
    Error,
    /// Something deserves a look.
    Warn,
    /// Normal operation.
    #[default]
    Info,
    /// Details for troubleshooting.
    Debug,
    /// Everything.
    Trace,
}

/// Form of a log line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One JSON object a line.
    Json,
}

/// One link of a listener's authentication chain; the first that knows the client decides.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AuthMethod {
    /// Admits clients that send no credentials.
    Anonymous,
    /// The users that the management API keeps.
    Users,
    /// User names and password hashes from a file.
    PasswordFile,
    /// SCRAM-SHA-256 by enhanced authentication (MQTT 5.0), credentials in a file.
    Scram,
    /// JSON Web Token as password.
    Jwt,
    /// Users and rules in PostgreSQL or MySQL.
    Database,
    /// A web service is asked.
    Http,
    /// The client certificate names the user.
    Certificate,
    /// Every provider that `[auth]` configures. If there is none, all clients are refused.
    Configured,
}

/// `[[listener]]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ListenerConfig {
    /// The transport protocol.
    pub protocol: Transport,
    /// Address to listen on; all protocols but `unix`.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "address::of_listener")]
    pub bind: Option<SocketAddr>,
    /// Path of the socket; `unix` only, relative to the configuration file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path: Option<String>,
    /// Permission bits of the socket; `unix` only.
    #[serde(default = "listener_default::mode")]
    pub mode: u32,
    /// Authentication chain. Only local listeners may omit it; they then admit anonymous clients.
    #[serde(default)]
    pub auth: Vec<AuthMethod>,
    /// The tenant of all clients that `tenant_by_server_name` does not cover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The tenant for each server name that clients ask for (SNI).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub tenant_by_server_name: BTreeMap<String, String>,
    /// Credentials that name no tenant are valid in every tenant of the listener.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub tenants_share_credentials: bool,
    /// Open connections at most, over all shards.
    #[serde(default = "listener_default::connections_max")]
    pub connections_max: u32,
    /// Open connections from one address at most; 0 = unlimited.
    #[serde(default)]
    pub connections_per_ip_max: u32,
    /// Connections accepted per second at most, over all shards; 0 = unlimited.
    #[serde(default)]
    pub connects_per_s_max: u32,
    /// Time from accept to CONNECT, handshakes included, in seconds.
    #[serde(default = "listener_default::connect_deadline_s")]
    pub connect_deadline_s: u32,
    /// Longest packet taken before authentication has succeeded, in bytes.
    #[serde(default = "listener_default::pre_auth_packet_bytes_max")]
    pub pre_auth_packet_bytes_max: u32,
    /// Connections the kernel keeps waiting for accept, per shard. The kernel cuts it to `net.core.somaxconn`.
    #[serde(default = "listener_default::backlog")]
    pub backlog: u32,
    /// Time without traffic after which the kernel probes a connection, in seconds.
    #[serde(default = "listener_default::tcp_keepalive_s")]
    pub tcp_keepalive_s: u32,
    /// Path of the WebSocket endpoint; `ws` and `wss` only. Default: `/mqtt`, and `/` for clients that have not been
    /// given one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ws_path: Option<String>,
    /// Origins of the web pages that may connect, `*` for any; `ws` and `wss` only. If empty, all may unless the
    /// listener verifies clients, but a page from another machine counts as a remote client.
    #[serde(default)]
    pub ws_origins: Vec<String>,
    /// Expect a PROXY protocol header (version 1 or 2) from the addresses in `proxy_trusted`.
    #[serde(default)]
    pub proxy_protocol: bool,
    /// Networks whose PROXY header is believed; connections from elsewhere are closed when `proxy_protocol` is on.
    #[serde(default)]
    pub proxy_trusted: Vec<Cidr>,
    /// The proxies verify client certificates, and report the Common Name in the PROXY header.
    #[serde(default, skip_serializing_if = "core::ops::Not::not")]
    pub proxy_certificate: bool,
    /// Networks whose `X-Forwarded-For` header is believed; `ws` and `wss` only.
    #[serde(default)]
    pub trust_forwarded_for: Vec<Cidr>,
    /// `[listener.tls]`; `tls` and `wss` only, and required there.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsConfig>,
}

mod listener_default {
    pub(super) const fn mode() -> u32 {
        0o660
    }
    pub(super) const fn connections_max() -> u32 {
        1_000_000
    }
    pub(super) const fn connect_deadline_s() -> u32 {
        20
    }
    pub(super) const fn pre_auth_packet_bytes_max() -> u32 {
        64 << 10
    }
    pub(super) const fn backlog() -> u32 {
        65_535
    }
    /// The load balancers of Azure and AWS forget a connection after 240 and 350 s without traffic.
    pub(super) const fn tcp_keepalive_s() -> u32 {
        200
    }
}

const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

impl ListenerConfig {
    /// A listener with every optional key at its default and neither address nor TLS.
    pub fn new(protocol: Transport) -> Self {
        Self {
            protocol,
            bind: None,
            path: None,
            mode: listener_default::mode(),
            auth: Vec::new(),
            tenant: None,
            tenant_by_server_name: BTreeMap::new(),
            tenants_share_credentials: false,
            connections_max: listener_default::connections_max(),
            connections_per_ip_max: 0,
            connects_per_s_max: 0,
            connect_deadline_s: listener_default::connect_deadline_s(),
            pre_auth_packet_bytes_max: listener_default::pre_auth_packet_bytes_max(),
            backlog: listener_default::backlog(),
            tcp_keepalive_s: listener_default::tcp_keepalive_s(),
            ws_path: None,
            ws_origins: Vec::new(),
            proxy_protocol: false,
            proxy_trusted: Vec::new(),
            proxy_certificate: false,
            trust_forwarded_for: Vec::new(),
            tls: None,
        }
    }

    /// The listener a node without a file has for `protocol`: on loopback, for anonymous clients.
    fn loopback(protocol: Transport) -> Self {
        let port = if protocol.is_websocket() { 8083 } else { 1883 };
        Self {
            bind: Some(SocketAddr::new(LOOPBACK, port)),
            auth: alloc::vec![AuthMethod::Anonymous],
            ..Self::new(protocol)
        }
    }

    /// Whether the listener, or a proxy in front of it, verifies client certificates.
    pub fn verifies_clients(&self) -> bool {
        self.proxy_certificate || self.tls.as_ref().is_some_and(|tls| tls.client_auth != ClientAuth::Off)
    }

    /// Only this machine can reach the listener.
    pub fn is_local(&self) -> bool {
        self.protocol == Transport::Unix || self.bind.is_some_and(|bind| bind.ip().is_loopback())
    }
}

/// `[listener.tls]`; paths are relative to the configuration file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TlsConfig {
    /// Certificate chain, PEM, leaf first; for clients that name no server or none of `sni`.
    pub certificate: String,
    /// Its private key, PEM.
    pub key: String,
    /// CA certificates, PEM, that client certificates are verified with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client_ca: Option<String>,
    /// Whether clients present certificates.
    #[serde(default)]
    pub client_auth: ClientAuth,
    /// Lists of revoked client certificates, PEM or DER.
    #[serde(default)]
    pub crl: Vec<String>,
    /// Refuse clients whose certificate is not covered by a current revocation list.
    #[serde(default)]
    pub crl_strict: bool,
    /// Lowest protocol version.
    #[serde(default)]
    pub min_version: TlsVersion,
    /// Give out no session tickets.
    #[serde(default)]
    pub no_tickets: bool,
    /// Most bytes of plaintext in a record that is sent, for devices that do not ask for a limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record_bytes_max: Option<usize>,
    /// `[[listener.tls.sni]]`: more certificates, chosen by the server name the client asks for.
    #[serde(default)]
    pub sni: Vec<SniCertificate>,
}

/// `[[listener.tls.sni]]`; the names are those in the certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SniCertificate {
    /// Certificate chain, PEM, leaf first.
    pub certificate: String,
    /// Its private key, PEM.
    pub key: String,
}

/// Whether clients present certificates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ClientAuth {
    /// They are not asked.
    #[default]
    Off,
    /// They are asked, and verified if they present one.
    Optional,
    /// Without a valid one the handshake fails.
    Required,
}

/// Version of TLS.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TlsVersion {
    /// TLS 1.2.
    #[default]
    #[serde(rename = "1.2")]
    V12,
    /// TLS 1.3.
    #[serde(rename = "1.3")]
    V13,
}

/// Settings and quota of a tenant; the quota is a table within the tenant's.
#[derive(Clone, Debug, Default, PartialEq, Serialize)]
pub struct TenantConfig {
    /// Keys of `[tenant_defaults]` and `[tenant.NAME]`.
    #[serde(flatten)]
    pub settings: TenantSettings,
    /// Keys of `[tenant_defaults.quota]` and `[tenant.NAME.quota]`.
    pub quota: QuotaLimits,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn without_a_file_only_this_machine_is_served() {
        let config = NodeConfig::default();
        assert!(config.listener.iter().all(ListenerConfig::is_local));
        assert!(config.admin.bind.is_some_and(|bind| bind.ip().is_loopback()));
    }

    #[test]
    fn a_tenant_without_a_table_has_the_defaults() {
        let mut config = NodeConfig::default();
        config.tenant_defaults.quota.total_connections = 7;
        config.tenant.insert(String::from("acme"), TenantConfig::default());
        assert_eq!(config.tenant("other").quota.total_connections, 7);
        assert_eq!(config.tenant("acme").quota.total_connections, 0);
    }
}
