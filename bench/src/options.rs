//! The command line.

use crate::devices::DevicesOptions;
use crate::fleet::FleetOptions;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use clap::{Args, Parser, Subcommand, ValueEnum};
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

/// The address of `HOST:PORT`. IPv4 is preferred, because a broker on `localhost` often listens only there.
pub(crate) fn resolve(text: &str) -> Result<SocketAddr, String> {
    let found = text.to_socket_addrs().map_err(|error| format!("{error}; write HOST:PORT"))?;
    found.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| "the host has no address".to_owned())
}

/// Loads an MQTT broker, checks every message, compares brokers. Exits with 1 when a check fails.
#[derive(Debug, Parser)]
#[command(name = "bifro-bench", version, args_override_self = true)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
}

/// What to do.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Idle connections: ramp up, hold, memory per connection; or, with --churn, connect and disconnect as fast as it
    /// goes.
    Conn(ConnOptions),
    /// Publishers to as many subscribers, each pair on a topic of its own.
    Pair(PairOptions),
    /// Few publishers on one topic to many subscribers.
    Fanout(FanoutOptions),
    /// Many publishers to the members of a shared group.
    Fanin(FaninOptions),
    /// Publishers on the leaves of a tree, subscribers with wildcards.
    Tree(TreeOptions),
    /// Retained messages: store, replay to a new subscriber, clear.
    Retain(RetainOptions),
    /// Persistent sessions: queue while the client is away, return, drain (online: `pair --persistent`).
    Session(SessionOptions),
    /// One client identifier connects again and again; each connection must end the one before.
    Takeover(TakeoverOptions),
    /// Several loads at once, weighted by a TOML file.
    Mix(MixOptions),
    /// Many devices with persistent sessions: what they cost, and what clients notice when nodes fail.
    #[command(args_override_self = true)]
    Fleet(FleetOptions),
    /// What devices do all day, with MQTT 3.1.1 and QoS 1, and what one operation costs the broker.
    ///
    /// Rates and latencies are those of whole operations. Every acknowledged message and every will must arrive, in
    /// order at each receiver. With --target-admin, no node may be shut out. Persistent sessions and retained values
    /// stay in the broker; their names begin with `bench-`.
    Devices(DevicesOptions),
    /// Starts brokers in turn and compares them.
    ///
    /// Run it in the root of the repository. These files for --config compare setups, and print Markdown:
    ///   bench/devices.toml   what devices do all day, with all brokers on one CPU
    ///   bench/public.toml    the loads of published benchmarks
    ///   bench/nats.toml      commands to persistent sessions, beside three nodes of NATS
    ///   bench/topics.toml    retained values on a million topics
    ///   bench/nodes.toml     what grows with 3, 6 and 12 nodes
    ///   bench/scaling.toml   the speed-up with a CPU for each shard; the generator takes half of the machine
    ///   bench/storm.toml     15,000 devices boot at once, and then lose their connections at once
    #[command(verbatim_doc_comment)]
    Compare(CompareOptions),
    /// A peer that speaks just enough MQTT to show how fast the generator is.
    Sink(SinkOptions),
}

/// Version of the protocol.
#[derive(Clone, Copy, Debug, ValueEnum, PartialEq, Eq)]
pub enum Protocol {
    /// 3.1.
    #[value(name = "3.1")]
    V31,
    /// 3.1.1.
    #[value(name = "3.1.1")]
    V311,
    /// 5.0.
    #[value(name = "5")]
    V5,
}

impl From<Protocol> for Version {
    fn from(protocol: Protocol) -> Self {
        match protocol {
            Protocol::V31 => Self::V31,
            Protocol::V311 => Self::V311,
            Protocol::V5 => Self::V5,
        }
    }
}

/// Options common to all loads.
#[derive(Args, Clone, Debug)]
pub struct LoadOptions {
    /// Broker; several are used in turn.
    #[arg(long = "target", default_value = "127.0.0.1:1883", value_parser = resolve)]
    pub targets: Vec<SocketAddr>,
    /// Broker for the publishers, if it differs from the subscribers'; several are used in turn.
    #[arg(long)]
    pub publish_to: Vec<SocketAddr>,
    /// Protocol version.
    #[arg(long, value_enum, default_value = "3.1.1")]
    pub protocol: Protocol,
    /// Quality of service of publications and subscriptions.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=2))]
    pub qos: u8,
    /// Payload in bytes, at least 24 for the stamp.
    #[arg(long, default_value_t = 256)]
    pub payload: usize,
    /// Messages published a second by all publishers together, at fixed times. Without it: saturation with --window.
    #[arg(long)]
    pub rate: Option<f64>,
    /// Messages in flight per publisher: published, and not yet received by all subscribers (and acknowledged, above
    /// QoS 0).
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u64).range(1..=60_000))]
    pub window: u64,
    /// Seconds of load before measuring.
    #[arg(long, default_value_t = 1.0)]
    pub warm_up: f64,
    /// Seconds to measure.
    #[arg(long, default_value_t = 10.0)]
    pub duration: f64,
    /// Keep sessions (Clean Session 0; in MQTT 5 with an expiry of an hour).
    #[arg(long)]
    pub persistent: bool,
    /// Threads of the generator.
    #[arg(long, default_value_t = 1)]
    pub cores: usize,
    /// CPUs to pin the threads to, comma-separated.
    #[arg(long, value_delimiter = ',')]
    pub cpus: Vec<usize>,
    /// Seed for client identifiers and topics; a run with the same seed reuses the previous sessions.
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// User name.
    #[arg(long)]
    pub username: Option<String>,
    /// Password.
    #[arg(long, default_value = "")]
    pub password: String,
    /// Connect through TLS; needs --ca or --insecure.
    #[arg(long)]
    pub tls: bool,
    /// Trusted CA certificates, in PEM.
    #[arg(long)]
    pub ca: Option<PathBuf>,
    /// Trust any certificate.
    #[arg(long)]
    pub insecure: bool,
    /// Name expected in the broker's certificate; defaults to its address.
    #[arg(long)]
    pub server_name: Option<String>,
    /// Make a full TLS handshake for every connection, instead of resuming sessions.
    #[arg(long)]
    pub no_resumption: bool,
    /// Connect through WebSocket.
    #[arg(long)]
    pub ws: bool,
    /// Path of the WebSocket.
    #[arg(long, default_value = "/mqtt")]
    pub ws_path: String,
    /// Process whose CPU time and memory are recorded; several are summed.
    #[arg(long = "target-pid")]
    pub target_pids: Vec<u32>,
    /// Admin address of a bifro-uring node, for messages between shards, wake-ups and datagrams; several are summed.
    #[arg(long = "target-admin", value_parser = resolve)]
    pub target_admins: Vec<SocketAddr>,
    /// Writes the result as JSON.
    #[arg(long)]
    pub json: Option<PathBuf>,
    /// Writes the result as a self-contained page.
    #[arg(long)]
    pub html: Option<PathBuf>,
}

impl LoadOptions {
    /// The protocol version.
    pub fn version(&self) -> Version {
        self.protocol.into()
    }

    /// The quality of service.
    pub fn quality(&self) -> QoS {
        QoS::from_bits(self.qos).unwrap_or(QoS::AtMostOnce)
    }

    /// The time to measure.
    pub fn measured(&self) -> Duration {
        Duration::from_secs_f64(self.duration.max(0.1))
    }

    /// User name and password, if there is a user name.
    pub fn credentials(&self) -> Option<(String, String)> {
        self.username.clone().map(|name| (name, self.password.clone()))
    }
}

/// `conn`.
#[derive(Args, Clone, Debug)]
pub struct ConnOptions {
    /// Connections to hold; with --churn, connections open at a time.
    #[arg(long, default_value_t = 1000)]
    pub connections: u32,
    /// Connections opened a second; 0 is as fast as it goes.
    #[arg(long, default_value_t = 0)]
    pub ramp: u32,
    /// Keep-alive in seconds; PINGREQ is sent at half that interval.
    #[arg(long, default_value_t = 60)]
    pub keep_alive: u16,
    /// Connect, CONNACK, DISCONNECT, again.
    #[arg(long)]
    pub churn: bool,
    /// Options common to all loads.
    #[command(flatten)]
    pub load: LoadOptions,
}

/// `pair`.
#[derive(Args, Clone, Debug)]
pub struct PairOptions {
    /// Pairs.
    #[arg(long, default_value_t = 50)]
    pub pairs: u32,
    /// Publish each message to a topic that was not used before, so that no broker has it in a cache.
    #[arg(long)]
    pub new_topics: bool,
    /// Options common to all loads.
    #[command(flatten)]
    pub load: LoadOptions,
}

/// `fanout`.
#[derive(Args, Clone, Debug)]
pub struct FanoutOptions {
    /// Publishers.
    #[arg(long, default_value_t = 1)]
    pub publishers: u32,
    /// Subscribers.
    #[arg(long, default_value_t = 1000)]
    pub subscribers: u32,
    /// Gives each publisher a topic of its own. Every subscriber takes all of them.
    #[arg(long)]
    pub own_topics: bool,
    /// Options common to all loads.
    #[command(flatten)]
    pub load: LoadOptions,
}

/// `fanin`.
#[derive(Args, Clone, Debug)]
pub struct FaninOptions {
    /// Publishers.
    #[arg(long, default_value_t = 100)]
    pub publishers: u32,
    /// Members of the group.
    #[arg(long, default_value_t = 4)]
    pub members: u32,
    /// Options common to all loads.
    #[command(flatten)]
    pub load: LoadOptions,
}

/// `tree`.
#[derive(Args, Clone, Debug)]
pub struct TreeOptions {
    /// Publishers, one leaf each.
    #[arg(long, default_value_t = 64)]
    pub publishers: u32,
    /// Subscribers; a third each with `#`, with `+` in the middle, with two `+`.
    #[arg(long, default_value_t = 48)]
    pub subscribers: u32,
    /// Options common to all loads.
    #[command(flatten)]
    pub load: LoadOptions,
}

/// `retain`.
#[derive(Args, Clone, Debug)]
pub struct RetainOptions {
    /// Retained messages, one topic each.
    #[arg(long, default_value_t = 10_000)]
    pub topics: u32,
    /// Subscribers that get them all, one after the other.
    #[arg(long, default_value_t = 10)]
    pub replays: u32,
    /// Options common to all loads.
    #[command(flatten)]
    pub load: LoadOptions,
}

/// `session`.
#[derive(Args, Clone, Debug)]
pub struct SessionOptions {
    /// Sessions.
    #[arg(long, default_value_t = 100)]
    pub sessions: u32,
    /// Messages queued for each; brokers bound their queues.
    #[arg(long, default_value_t = 500)]
    pub messages: u32,
    /// Publishers, each with its share of the sessions. As many sessions are drained at once.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub publishers: u32,
    /// Options common to all loads.
    #[command(flatten)]
    pub load: LoadOptions,
}

/// `takeover`.
#[derive(Args, Clone, Debug)]
pub struct TakeoverOptions {
    /// Options common to all loads.
    #[command(flatten)]
    pub load: LoadOptions,
}

/// `mix`.
#[derive(Args, Clone, Debug)]
pub struct MixOptions {
    /// Weights of the loads: a table with any of pair, fanout, fanin and tree.
    #[arg(long)]
    pub weights: PathBuf,
    /// Publishers in all, divided by weight.
    #[arg(long, default_value_t = 100)]
    pub publishers: u32,
    /// Options common to all loads.
    #[command(flatten)]
    pub load: LoadOptions,
}

/// `compare`.
#[derive(Args, Clone, Debug)]
pub struct CompareOptions {
    /// Brokers and scenarios.
    #[arg(long, default_value = "bench/compare.toml")]
    pub config: PathBuf,
    /// Scenarios to run, comma-separated; defaults to all.
    #[arg(long, value_delimiter = ',')]
    pub only: Vec<String>,
    /// Brokers to run, comma-separated; defaults to all.
    #[arg(long, value_delimiter = ',')]
    pub brokers: Vec<String>,
    /// Setups to run instead of the file's brokers, comma-separated: NODESxSHARDS such as 3x16, old:NODESxSHARDS,
    /// 6x1:retain=3 (three nodes have that role), nats:NODES, nats-sync:NODES, flashmq (from PATH), mosquitto, or
    /// limit:3 (the least that three nodes must do for `devices commands`).
    #[arg(long, value_delimiter = ',')]
    pub setups: Vec<String>,
    /// The program of the setups that begin with `old:`.
    #[arg(long)]
    pub old: Option<PathBuf>,
    /// Further options for every scenario, such as "--devices 9000 --busy 8000".
    #[arg(long, allow_hyphen_values = true)]
    pub with: Option<String>,
    /// CPUs of the brokers, comma-separated, instead of the file's.
    #[arg(long, value_delimiter = ',')]
    pub broker_cpus: Option<Vec<usize>>,
    /// CPUs of the generator, comma-separated, instead of the file's.
    #[arg(long, value_delimiter = ',')]
    pub generator_cpus: Option<Vec<usize>>,
    /// Rounds; each starts every broker once.
    #[arg(long)]
    pub rounds: Option<u32>,
    /// Seconds to measure.
    #[arg(long)]
    pub duration: Option<f64>,
    /// Runs the scenarios through TLS, with the brokers that have a `tls_port`, and the first also without, unless
    /// it is a setup.
    #[arg(long)]
    pub tls: bool,
    /// Also counts the brokers' system calls, in a run of its own under strace.
    #[arg(long)]
    pub syscalls: bool,
    /// Writes the result as JSON.
    #[arg(long)]
    pub json: Option<PathBuf>,
}

/// A fault that the sink injects.
#[derive(Clone, Copy, Debug, ValueEnum, PartialEq, Eq)]
pub enum Fault {
    /// Drops every n-th message.
    Drop,
    /// Forwards every n-th message twice.
    Duplicate,
    /// Forwards every n-th message after its successor.
    Reorder,
}

/// `sink`.
#[derive(Args, Clone, Debug)]
pub struct SinkOptions {
    /// Address to listen on.
    #[arg(long, default_value = "127.0.0.1:1883")]
    pub bind: SocketAddr,
    /// CPU to pin it to.
    #[arg(long)]
    pub cpu: Option<usize>,
    /// The fault to inject.
    #[arg(long, value_enum)]
    pub fault: Option<Fault>,
    /// Inject the fault at every n-th message of a connection.
    #[arg(long, default_value_t = 1000)]
    pub every: u64,
}
