//! The items of `admin`, `cli`, `config`, `ctl`, `logging`, `node`, `selfcheck`, `signals`.

use bifro_api_types::connectors::ConnectorConfig;
use bifro_api_types::queues::QueueConfig;
use bifro_cluster::{ClaimError, FoundingError, Handle, UnderlayError};
use bifro_cmd::{acl, admin, auth, cli, config, ctl, logging, node, selfcheck, signals};
use bifro_core::config::{AdminConfig, IoMode, LogConfig, NodeConfig, ProcessConfig};
use bifro_core::event::{Event, EventKind};
use bifro_core::metrics::{ShardMetrics, TenantTraffic};
use bifro_core::ranges::{RangeAnswer, RangeCommand};
use bifro_core::settings::Quota;
use bifro_core::tenant::TenantName;
use bifro_core::traffic::Place;
use bifro_mqtt::reason::Reason;
use bifro_net::broker::Command;
use bifro_net::cores::SpawnError;
use bifro_net::links::{CertificateFault, Certificates};
use bifro_net::mesh::InletSender;
use bifro_net::ring::Backend;
use bifro_net::stage::tls::TlsCell;
use bifro_store::host::{HostError, StorageCells};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::error::Error;
use std::ffi::c_int;
use std::fmt::{Debug, Display};
use std::io;
use std::io::{Read, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

const _: fn() = || {
    implements!(logging::EventLog: Send, Sync, Debug);
    let _: fn(usize, &LogConfig) -> logging::EventLog = logging::EventLog::new;
    let _: fn(&logging::EventLog, &LogConfig) = logging::EventLog::apply;
    let _: fn(&logging::EventLog, usize, &Event) = logging::EventLog::log_event;
    let _: fn(&logging::EventLog, Instant) = logging::EventLog::tell_repeated;
    let _: fn(&logging::EventLog, logging::Reasons) = logging::EventLog::explain_with;
    let _: fn(&logging::EventLog) -> Arc<acl::AclAuthorizer> = logging::EventLog::acl;
    fn event_log_counts(it: &logging::EventLog) -> impl Iterator<Item = (EventKind, u64)> {
        logging::EventLog::counts(it)
    }
    let _: fn(&str) -> &str = logging::shown;
    let _: fn(&str) -> &str = logging::shown_claim;
    implements!(logging::Lines: Send, Sync, Clone, Debug, Default, PartialEq);
    fn lines_new<'a>(
        lines: impl Iterator<Item = (&'a str, u32)>,
        variables: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> logging::Lines {
        logging::Lines::new(lines, variables)
    }
    let _: fn(&logging::Lines, &str) -> bool = logging::Lines::has;
    let _: fn(&logging::Lines, &str, &str) -> Option<String> = logging::Lines::origin;
    let _: fn(&str) -> String = logging::printable;
    implements!(logging::Origins: Send, Sync, Debug, Default);
    has!(logging::Origins => file: String, lines: logging::Lines);
    #[derive(Debug)]
    enum OwnOverridden {}
    impl logging::Overridden for OwnOverridden {
        fn by(&self, _: &str, _: &str) -> Option<String> {
            match *self {}
        }
    }
    implements!(logging::Reasons: Send, Sync, Debug, Default);
    fn reasons_new(
        origins: impl Into<logging::Origins>,
        listeners: Vec<String>,
        acl: Arc<acl::AclAuthorizer>,
    ) -> logging::Reasons {
        logging::Reasons::new(origins, listeners, acl)
    }
    let _: fn(logging::Reasons, Arc<dyn logging::Overridden>) -> logging::Reasons = logging::Reasons::with;
    let _: fn(&logging::Reasons, u16) -> Option<&str> = logging::Reasons::listener;
    let _: fn(&logging::Reasons, &Event) -> Option<String> = logging::Reasons::behind;
    implements!(logging::Logging: Send, Sync, Debug);
    let _: fn(&LogConfig, usize) -> Result<logging::Logging, tracing::dispatcher::SetGlobalDefaultError> =
        logging::Logging::start;
    let _: fn(&logging::Logging, &LogConfig) = logging::Logging::apply;
    let _: fn(&logging::Logging) -> &Arc<logging::EventLog> = logging::Logging::events;
    let _: fn(&logging::Logging) -> Arc<AtomicU64> = logging::Logging::lines_dropped;
    let _: fn(&logging::Logging, Duration) = logging::Logging::flush;
    fn logging_warnings() -> impl tracing::Subscriber + Send + Sync {
        logging::warnings()
    }
};

const _: fn() = || {
    implements!(admin::AdminState: Send, Sync, Clone, Debug);
    has!(admin::AdminState => backend: Backend, metrics: Vec<Arc<ShardMetrics>>, beats: Vec<Arc<admin::ShardBeat>>,
        tenants: Arc<dyn admin::TenantSource>, readiness: Arc<admin::Readiness>, events: Arc<logging::EventLog>,
        lines_dropped: Arc<AtomicU64>, storage: Arc<OnceLock<Arc<StorageCells>>>, seeds: Option<Vec<String>>,
        cluster: admin::ClusterCell, shards: admin::ShardsCell, certificates: admin::CertificateCell);
    implements!(admin::CertificateCell: Send, Sync, Clone, Debug, Default);
    let _: fn(&admin::CertificateCell, Vec<(String, admin::Terms)>) = admin::CertificateCell::show;
    let _: fn(&admin::CertificateCell, i64) -> Vec<String> = admin::CertificateCell::remarks;
    implements!(admin::ClusterCell: Send, Sync, Clone, Debug, Default);
    let _: fn(&admin::ClusterCell, Handle) = admin::ClusterCell::show;
    let _: fn(&admin::ClusterCell, &Place) = admin::ClusterCell::set_place;
    implements!(admin::Phase: Send, Sync, Clone, Copy, Debug, PartialEq, Eq);
    let _ = [admin::Phase::Founding, admin::Phase::Starting, admin::Phase::Ready, admin::Phase::Draining];
    implements!(admin::Readiness: Send, Sync, Debug, Default);
    let _: fn(&admin::Readiness, admin::Phase) = admin::Readiness::enter;
    let _: fn(&admin::Readiness) -> admin::Phase = admin::Readiness::phase;
    let _: admin::ShardBeat;
    implements!(admin::ShardsCell: Send, Sync, Clone, Default, Debug);
    let _: fn(&admin::ShardsCell, Vec<InletSender<Command>>) = admin::ShardsCell::show;
    let _: fn(&admin::ShardsCell, RangeCommand, Box<dyn FnOnce(RangeAnswer) + Send>) = admin::ShardsCell::ask;
    #[derive(Debug)]
    enum OwnTenantSource {}
    impl admin::TenantSource for OwnTenantSource {
        fn tenants(&self) -> Vec<(TenantName, Arc<Quota>)> {
            match *self {}
        }
        fn traffic(&self, _: &str) -> Vec<Arc<TenantTraffic>> {
            match *self {}
        }
    }
    implements!(admin::Terms: Send, Sync, Clone, Debug);
    has!(admin::Terms::Live => 0: Arc<TlsCell>);
    has!(admin::Terms::Cluster => 0: Certificates);
    let _: fn() -> i64 = admin::now_s;
    let _: admin::ClusterPage;
    let _: admin::LoadPage;
    let _: admin::NodePage;
    let _: admin::PlacePage;
    let _: admin::RulePage;
    let _: admin::TrafficPage;
    let _: admin::Leaderless;
    let _: admin::Moving;
    let _: admin::RangePage;
    let _: admin::RangesPage;
    let _: admin::ReplicaPage;
    let _: admin::Survival;
    implements!(admin::AdminHandle: Send, Sync, Debug);
    let _: fn(&admin::AdminHandle) -> Option<SocketAddr> = admin::AdminHandle::address;
    let _: fn(&admin::AdminHandle) -> Option<SocketAddr> = admin::AdminHandle::monitoring_address;
    let _: fn(&admin::AdminHandle) -> &tokio::runtime::Handle = admin::AdminHandle::runtime;
    let _: fn(&AdminConfig, admin::AdminState) -> io::Result<admin::AdminHandle> = admin::start;
};

const _: fn() = || {
    implements!(cli::Arguments: Send, Sync, Debug, clap::Parser);
    has!(cli::Arguments => cores: Option<u16>, config: Option<PathBuf>, volatile: bool, as_new_cluster: Option<String>,
        salvage: bool, check_config: bool, print_config: bool);
};

const _: fn() = || {
    let _: u64 = config::memory::BUDGET_MIB_MIN;
    let _: fn(&ProcessConfig) -> u64 = config::memory::budget_bytes;
    let _: fn() -> u64 = config::memory::limit_bytes;
};

const _: fn() = || {
    let _: config::Lines;
    let _: fn(&str) -> Option<(i64, i64)> = config::bound;
    implements!(config::Environment: Send, Sync, Clone, Default, PartialEq, Eq, Debug);
    let _: fn() -> config::Environment = config::Environment::of_process;
    implements!(config::ConfigError: Send, Sync, Clone, Debug, PartialEq, Eq, Error, Display);
    has!(config::ConfigError => file: String, line: Option<usize>, key: String, problem: String);
    implements!(config::ConfigErrors: Send, Sync, Clone, Debug, PartialEq, Eq, Error, Display);
    has!(config::ConfigErrors => 0: Vec<config::ConfigError>);
    implements!(config::QueuesConfig: Send, Sync, Clone, Debug, Default, PartialEq, Eq, Serialize,
        DeserializeOwned);
    has!(config::QueuesConfig => queue: Vec<QueueConfig>, connector: Vec<ConnectorConfig>);
    implements!(config::Reload: Send, Sync, Clone, Debug, PartialEq);
    has!(config::Reload => config: NodeConfig, needs_restart: Vec<String>);
    let _: fn(&config::Loaded, &config::Loaded) -> config::Reload = config::diff;
    let _: &str = config::REFERENCE;
    implements!(config::Source: Send, Sync, Clone, Debug, PartialEq, Eq, Display);
    has!(config::Source::File => 0: PathBuf);
    let _ = [config::Source::Defaults];
    implements!(config::Loaded: Send, Sync, Clone, Debug, PartialEq);
    has!(config::Loaded => config: NodeConfig, auth: auth::config::AuthConfig, acl: acl::AclConfig,
        queues: config::QueuesConfig, source: config::Source, environment: config::Environment,
        cores_flag: Option<u16>, volatile_flag: bool, names_ranges: bool, lines: logging::Lines);
    let _: fn(&config::Loaded) -> String = config::Loaded::to_annotated_toml;
    let _: fn(config::Source) -> Result<config::Loaded, config::ConfigErrors> = config::Loaded::load;
    let _: fn(config::Source, &config::Environment) -> Result<config::Loaded, config::ConfigErrors> =
        config::Loaded::load_with;
    let _: fn(&config::Loaded) -> Result<config::Loaded, config::ConfigErrors> = config::Loaded::load_again;
    let _: fn(&str, config::Source) -> Result<config::Loaded, config::ConfigErrors> = config::Loaded::parse;
    let _: fn(&config::Loaded) -> auth::ListenerChains = config::Loaded::auth_chains;
    let _: fn(config::Loaded, u16) -> Result<config::Loaded, config::ConfigErrors> = config::Loaded::with_cores;
    let _: fn(config::Loaded) -> config::Loaded = config::Loaded::volatile;
    let _: fn(&config::Loaded) -> String = config::Loaded::to_toml;
};

const _: fn() = || {
    let _: fn(&str, SocketAddr) -> io::Result<SocketAddr> = node::look_up;
    let _: fn(&io::Error) -> &'static str = node::bind_remedy;
    let _: fn(&config::Loaded, &str) -> Result<String, node::StartError> = node::set_apart;
    implements!(node::StartError: Send, Sync, Debug, Error, Display);
    has!(node::StartError::Machine => 0: Vec<selfcheck::Lack>);
    has!(node::StartError::Listener => 0: _);
    has!(node::StartError::Load => 0: auth::LoadError);
    has!(node::StartError::Store => 0: HostError);
    has!(node::StartError::DataDir => 0: String);
    has!(node::StartError::Cluster => 0: UnderlayError);
    has!(node::StartError::Founding => 0: FoundingError);
    has!(node::StartError::Claim => 0: ClaimError);
    has!(node::StartError::Advertise => 0: String);
    has!(node::StartError::Apart => 0: &'static str);
    has!(node::StartError::ClusterPort => address: SocketAddr, shards: u16, error: io::Error);
    has!(node::StartError::Secret => file: String, problem: String);
    has!(node::StartError::Certificates => 0: CertificateFault);
    has!(node::StartError::Spawn => 0: SpawnError);
    has!(node::StartError::Logging => 0: tracing::dispatcher::SetGlobalDefaultError);
    has!(node::StartError::System => 0: io::Error);
    let _: fn(&node::StartError) -> ExitCode = node::StartError::exit_code;
    let _: fn(&config::Loaded) -> Result<String, node::StartError> = node::salvage;
    let _: fn(&config::Loaded) -> Result<(), node::StartError> = node::check;
    let _: fn(config::Loaded) -> Result<(), node::StartError> = node::run;
    let _: fn(&config::Loaded) -> u16 = node::shard_count;
};

const _: fn() = || {
    let _: fn(IoMode, u64) -> Result<(Backend, Option<String>), selfcheck::Lack> = selfcheck::backend::choose;
    let _: fn() -> u64 = selfcheck::backend::lockable_bytes;
    let _: fn(u64, u64) -> Result<(), String> = selfcheck::backend::check_memlock;
};

const _: fn() = || {
    let _: fn(&Path) -> PathBuf = selfcheck::directory::nearest_existing;
    let _: fn(&Path) -> Option<String> = selfcheck::directory::obstacle;
    let _: fn(&Path, c_int) -> io::Result<()> = selfcheck::directory::access;
};

const _: fn() = || {
    let _: fn(u64) -> Option<String> = selfcheck::limits::warning;
};

const _: fn() = || {
    implements!(selfcheck::Needs: Send, Sync, Clone, Copy, Debug, Default);
    has!(selfcheck::Needs => shards: u64, listeners: u64, connections: u64);
    let _: fn(&NodeConfig, u16) -> selfcheck::Needs = selfcheck::Needs::of;
    implements!(selfcheck::Lack: Send, Sync, Debug, Error, Display);
    has!(selfcheck::Lack::IoUring => 0: String);
    has!(selfcheck::Lack::Descriptors => have: u64, need: u64, advised: u64);
    has!(selfcheck::Lack::Limits => 0: io::Error);
    implements!(selfcheck::Findings: Send, Sync, Clone, Debug, PartialEq, Eq);
    has!(selfcheck::Findings => backend: Backend, connections_fit: u64, warnings: Vec<String>);
    let _: fn(&NodeConfig, u16) -> Result<selfcheck::Findings, Vec<selfcheck::Lack>> = selfcheck::run;
    let _: fn() -> String = selfcheck::kernel_release;
    let _: fn(&str) -> Option<String> = selfcheck::kernel_warning;
    let _: fn(&ProcessConfig) -> Option<String> = selfcheck::memory_warning;
    let _: fn() -> Option<String> = selfcheck::clock_warning;
    let _: fn(&selfcheck::Needs) -> Result<(u64, Option<String>), selfcheck::Lack> = selfcheck::connection_capacity;
    let _: fn() -> u64 = selfcheck::descriptors;
};

const _: fn() = || {
    implements!(signals::Request: Send, Sync, Clone, Copy, Debug, PartialEq, Eq);
    let _ = [signals::Request::Reload, signals::Request::Drain, signals::Request::Exit];
    implements!(signals::SignalThread: Send, Sync, Debug);
    fn signals_start(act: impl FnMut(signals::Request) + Send + 'static) -> io::Result<signals::SignalThread> {
        signals::start(act)
    }
};

const _: fn() = || {
    implements!(ctl::CtlError: Send, Sync, Debug, Error, Display);
    has!(ctl::CtlError::Load => 0: auth::LoadError);
    has!(ctl::CtlError::File => path: PathBuf, action: &'static str, source: io::Error);
    has!(ctl::CtlError::Busy => lock: PathBuf);
    has!(ctl::CtlError::Exists => path: PathBuf);
    has!(ctl::CtlError::CertificateFile => file: String, problem: String);
    has!(ctl::CtlError::Certificate => 0: rcgen::Error);
    has!(ctl::CtlError::NoSuchUser => path: PathBuf, login: String);
    has!(ctl::CtlError::WrongPassword => login: String);
    has!(ctl::CtlError::Usage => 0: String);
    has!(ctl::CtlError::Incomplete => 0: String);
    has!(ctl::CtlError::Input => what: &'static str, source: io::Error);
    has!(ctl::CtlError::Output => 0: io::Error);
    has!(ctl::CtlError::Admin => server: String, problem: String);
    has!(ctl::CtlError::Problem => status: u16, detail: String);
    has!(ctl::CtlError::NotFound => 0: String);
    has!(ctl::CtlError::Unanswered => 0: String);
    has!(ctl::CtlError::Connect => server: String, source: io::Error);
    has!(ctl::CtlError::Tls => server: String, problem: String);
    has!(ctl::CtlError::Lost => server: String, doing: &'static str, source: io::Error);
    has!(ctl::CtlError::Timeout => server: String, doing: &'static str);
    has!(ctl::CtlError::Refused => server: String, what: String, reason: Reason, detail: String);
    has!(ctl::CtlError::Protocol => server: String, problem: String);
    let _ = [ctl::CtlError::OutputClosed];
    implements!(ctl::Cli: Send, Sync, Debug, clap::Parser);
    let _: fn(&ctl::Cli, &mut ctl::Console<'_>) -> Result<(), ctl::CtlError> = ctl::Cli::run;
    let _: fn(&ctl::Cli) -> ExitCode = ctl::Cli::run_in_process;
    implements!(ctl::Console<'static>: Debug);
    has!(ctl::Console => input: &'static mut dyn Read, output: &'static mut dyn Write, notes: &'static mut dyn Write,
        prompt: &'static mut dyn FnMut(&str) -> io::Result<String>);
    let _: fn() -> ExitCode = ctl::main;
};

/// Types that gain keys can still be built from their defaults, which a private field would prevent.
const _: fn() = || {
    let _ = AdminConfig { stall_s: 5, ..Default::default() };
    let _ = bifro_core::config::ClusterConfig { seeds: Vec::new(), ..Default::default() };
    let _ = bifro_core::settings::TenantSettings { suspended: true, ..Default::default() };
    let _ = auth::AuthConfig { hash_threads: 1, ..Default::default() };
};
