//! Founding and joining the cluster, if one is configured.

use super::StartError;
use super::address::advertised;
use super::listeners::once_free;
use super::restart;
use super::storage::{Storage, was_member};
use super::watcher::Watcher;
use bifro_access::auth::LoadError;
use bifro_cluster::identity::Identity;
use bifro_cluster::{CallHandler, Certificates, Entrance, Founding, Place, Secret, Settings, ShardPorts, Underlay};
use bifro_config::{Loaded, PLACE_BYTES_MAX};
use bifro_control::Control;
use bifro_control::cells::{AdminState, now_s, warn};
use bifro_core::config::{ClusterConfig, NodeConfig, StoreConfig};
use bifro_core::ids::{ClusterId, NodeId, ShardId};
use bifro_core::metrics::ShardMetrics;
use bifro_core::timing::LINK_IDLE;
use bifro_core::traffic;
use bifro_genesis::{ClusterGenesis, Draft};
use bifro_health::Vitals;
use bifro_store::data_dir::START_FORMAT;
use bifro_store::fatal::exit_process;
use bifro_store::host::{NodeDir, random};
use bifro_swim::Config;
use bifro_transport::clock::Clock;
use bifro_transport::cores::Throttling;
use bifro_transport::files::read_bytes;
use bifro_transport::links::{Hello, LinkLimits, LinkVersion, Links, LinksConfig};
use ring::digest::{SHA256, digest};
use std::io;
use std::net::{SocketAddr, UdpSocket};
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

/// How long a joining node waits for a peer before it accepts clients, whose messages could not be forwarded until
/// then.
const JOIN_TIMEOUT: Duration = Duration::from_secs(2);
/// How often the system is asked for a port that is followed by as many free ones as there are shards.
const BIND_ATTEMPTS: u32 = 64;

/// Bytes of the longest secret.
const SECRET_BYTES_MAX: usize = 1 << 20;
/// Characters of the shortest secret.
const SECRET_CHARACTERS_MIN: usize = 16;

/// The configured secret, or an empty one. The rules allow that only with certificates or on loopback.
pub(super) fn secret(config: &ClusterConfig) -> Result<Secret, StartError> {
    let Some(file) = &config.secret_file else { return Ok(Secret::new("")) };
    let own = read_secret(file).map_err(|problem| StartError::Secret { file: file.clone(), problem })?;
    let Some(file) = &config.accepted_secret_file else { return Ok(own) };
    let refuse = |problem| LoadError::setting("cluster.accepted_secret_file", format!("{file}: {problem}"));
    Ok(own.accepting(read_secret(file).map_err(refuse)?))
}

/// The key that names a secret's file, and a hash of that file.
pub(super) type Fingerprint = (&'static str, Vec<u8>);

pub(super) fn fingerprints(config: &NodeConfig) -> Vec<Fingerprint> {
    let Some(ClusterConfig { secret_file, accepted_secret_file, .. }) = &config.cluster else { return Vec::new() };
    let hash = |file: &String| {
        let bytes = read_bytes(Path::new(file), SECRET_BYTES_MAX).unwrap_or_default();
        digest(&SHA256, bytes.trim_ascii()).as_ref().to_vec()
    };
    let files = [("cluster.secret_file", secret_file), ("cluster.accepted_secret_file", accepted_secret_file)];
    files.into_iter().filter_map(|(key, file)| Some((key, hash(file.as_ref()?)))).collect()
}

fn read_secret(file: &str) -> Result<Secret, String> {
    // A byte-order mark is kept, because earlier releases treat it as part of the secret.
    let bytes = read_bytes(Path::new(file), SECRET_BYTES_MAX).map_err(|fault| fault.problem)?;
    let text = String::from_utf8(bytes).map_err(|_| "is no text; `openssl rand -hex 32` makes a good one")?;
    let length = text.trim().chars().count();
    if length < SECRET_CHARACTERS_MIN {
        let advice = "`openssl rand -hex 32` makes a good one; it must be the same on all nodes";
        return Err(format!("has {length} characters, and at least {SECRET_CHARACTERS_MIN} are needed: {advice}"));
    }
    Ok(Secret::new(&text))
}

/// What this node announces. The name of its machine is only for people, so it is left out if it does not fit.
pub(super) fn place(config: &ClusterConfig, store: &StoreConfig) -> traffic::Place {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let place = traffic::Place { host: Some(name.trim().into()), ..config.place(store) };
    let fits = place.check_host().is_ok() && place.to_string().len() <= PLACE_BYTES_MAX;
    if fits { place } else { config.place(store) }
}

/// Loads the cluster's certificates, if configured, and warns if they expire soon.
pub(super) fn certificates(config: &ClusterConfig) -> Result<Option<Certificates>, StartError> {
    let certificates = config.tls.as_ref().map(Certificates::load).transpose()?;
    warn(certificates.iter().filter_map(|certificates| certificates.term().remark(now_s())));
    Ok(certificates)
}

/// This node's part in the cluster, before it joins.
pub(super) struct Member {
    config: ClusterConfig,
    /// Has this node's id, and the random number that identifies this process to other nodes.
    pub(super) hello: Hello,
    identity: Identity,
    entrance: Entrance,
    pub(super) certificates: Option<Certificates>,
    /// The shards' ends of their links to other nodes, by shard.
    links: Vec<Links>,
    shard_ports: ShardPorts,
    /// The node did not know a cluster at its start.
    is_new: bool,
    /// See [`Settings::founders`].
    founders: Vec<NodeId>,
}

impl Member {
    /// If a cluster is configured, binds its ports and starts to found or discover it. A volatile node has no `dir`.
    pub(super) fn prepare(
        loaded: &Loaded,
        dir: Option<&NodeDir>,
        shards: u16,
        clock: Clock,
    ) -> Result<Option<Self>, StartError> {
        let Some(config) = &loaded.config.cluster else { return Ok(None) };
        let (node, identity) = match dir {
            Some(dir) => (dir.node(), Identity::open(Path::new(&loaded.config.node.data_dir))?),
            None => (NodeId(random()?), Identity::volatile()),
        };
        let (secret, certificates) = (secret(config)?, certificates(config)?);
        let (starts, nonce) = (identity.starts(), random()?);
        let hello = Hello { cluster: None, node, starts, nonce, shard: ShardId(0), shards };
        let links = |address, shard| {
            Links::bind(LinksConfig {
                bind: address,
                me: Hello { shard, ..hello },
                secret: secret.clone(),
                certificates: certificates.clone(),
                clock,
                versions: LinkVersion::SPOKEN,
                limits: LinkLimits { idle: LINK_IDLE, ..LinkLimits::default() },
            })
        };
        let (socket, mut links) = bind(config.bind, shards, links)?;
        let shard_ports = ShardPorts::new(&mut links)?;
        let founding = dir.map(|dir| founding(dir, loaded.config.store.ranges, &identity, config)).transpose()?;
        let (advertise, seeds) = (Some(advertised(config, socket.local_addr()?)?), config.seeds.clone());
        let place = Place { id: node, nonce, socket, advertise, seeds, secret, certificates: certificates.clone() };
        let is_new = founding.as_ref().is_some_and(|founding| founding.ledger.decided.is_none());
        let (entrance, config, founders) = (Entrance::open(place, founding)?, config.clone(), Vec::new());
        Ok(Some(Self { config, hello, identity, entrance, certificates, links, shard_ports, is_new, founders }))
    }

    /// Waits without a timeout until the cluster is known, and checks that no other process has this node's identity.
    /// `None` if the node and its seeds are volatile.
    pub(super) fn found(&mut self, loaded: &Loaded, control: &Control) -> Result<Option<ClusterGenesis>, StartError> {
        let known = self.entrance.wait()?;
        self.entrance.claim()?;
        let is_founder = known.as_ref().is_none_or(|genesis| genesis.founders.contains(&self.hello.node));
        if !is_founder && !was_member(loaded) {
            leave_own_records(control)?;
        }
        self.identity.begin()?;
        if let Some(genesis) = &known {
            self.hello.cluster = Some(genesis.cluster);
            if self.is_new && is_founder {
                self.founders.clone_from(&genesis.founders);
            }
            self.links.iter_mut().for_each(|links| links.set_cluster(genesis.cluster));
        }
        Ok(known)
    }

    /// Takes each shard's links and its handshake message. Call it once.
    pub(super) fn take_links(&mut self) -> Vec<(Links, Hello)> {
        let hello = self.hello;
        let greeted = |(shard, links)| (links, Hello { shard: ShardId(shard), ..hello });
        (0..).zip(self.links.drain(..)).map(greeted).collect()
    }

    /// Joins, and waits until all shards know another member. It times out, because there may be none.
    pub(super) fn join(self, loaded: &Loaded, storage: &Storage, state: &AdminState, calls: CallHandler) -> Underlay {
        let config = &self.config;

        let address = self.entrance.address().to_string();
        let is_first = self.identity.known().peers.is_empty() && config.seeds.iter().all(|seed| *seed == address);
        let (joined, has_joined) = mpsc::channel();

        let mut watcher = Watcher::new(state.shards.mailboxes().to_vec(), config);
        let underlay = self.entrance.join(Settings {
            cluster: self.hello.cluster,
            identity: self.identity,
            swim: timings(config),
            shards: self.hello.shards,
            shard_ports: self.shard_ports,
            roles: storage.roles,
            place: place(config, &loaded.config.store).to_string(),
            level: storage.cells.format().level(),
            founders: self.founders,
            calls,
            end: Box::new(end_process),
            is_first,
            vitals: Box::new(vitals(storage, state, Duration::from_secs(loaded.config.admin.stall_s.into()))),
            watcher: Box::new(move |view| {
                if watcher.update(view) {
                    // The receiver is gone after startup.
                    let _ = joined.send(());
                }
            }),
            fatal: exit_process(),
        });
        state.cluster.show(underlay.handle().clone());
        let is_alone = || underlay.handle().view.get().running().count() == 1;
        if !is_first && has_joined.recv_timeout(JOIN_TIMEOUT).is_err() && is_alone() {
            let seeds = &config.seeds;
            tracing::warn!(?seeds, "no other node has answered yet; this node continues alone, and keeps asking them");
        }
        underlay
    }
}

/// Restarts without the records of a node that has run alone, if it has any.
fn leave_own_records(control: &Control) -> Result<(), StartError> {
    let refuse = |error| StartError::DataDir(format!("the records of this node cannot be set aside: {error}"));
    if let Some(aside) = control.set_records_aside().map_err(refuse)? {
        tracing::warn!(
            "this node joins a cluster, and takes the cluster's keys, users, rules, bans, settings and connectors. \
             Its own are kept in {}. It restarts now",
            aside.display()
        );
        restart::now();
    }
    Ok(())
}

/// This node's proposal and stored state for founding the cluster.
fn founding(dir: &NodeDir, ranges: u16, identity: &Identity, config: &ClusterConfig) -> Result<Founding, StartError> {
    let draft = Draft { cluster: ClusterId(random()?.max(1)), seed: random()?, ranges };
    let file = dir.file();
    let keep = move |ledger: &_| file.keep(ledger).map_err(|error| error.to_string());
    let peers = identity.known().peers.clone();
    Ok(Founding {
        ledger: dir.ledger()?,
        draft,
        keep: Box::new(keep),
        is_newcomer: peers.is_empty(),
        has_older_format: dir.format().number() < START_FORMAT,
        start: identity.starts(),
        detection: timings(config).detection(peers.len() + 1),
        peers,
    })
}

/// Warns if the configured number of ranges differs from the cluster's.
pub(super) fn compare_ranges(loaded: &Loaded, decided: &ClusterGenesis) {
    let (configured, in_force) = (loaded.config.store.ranges, decided.ranges);
    if loaded.names_ranges && configured != in_force {
        tracing::warn!(
            "store.ranges = {configured} is ignored: the data directory, or the cluster, was made with {in_force} ranges, and keeps them. Set {in_force} or leave the key out"
        );
    }
}

/// Binds the underlay's port and the following ports for the shards. With port 0 it retries until the following ports
/// are free too.
fn bind(
    address: SocketAddr,
    shards: u16,
    links: impl Fn(SocketAddr, ShardId) -> io::Result<Links>,
) -> Result<(UdpSocket, Vec<Links>), StartError> {
    let refuse = |address, error| StartError::ClusterPort { address, shards, error };
    let is_chosen = address.port() == 0;
    let mut attempts = if is_chosen { BIND_ATTEMPTS } else { 1 };
    loop {
        attempts -= 1;
        let socket = once_free(|| UdpSocket::bind(address)).map_err(|error| refuse(address, error))?;
        let base = socket.local_addr()?;
        let end = |shard: u16| match base.port().checked_add(shard + 1) {
            Some(port) => {
                let address = SocketAddr::new(base.ip(), port);
                let bind = || links(address, ShardId(shard));
                let bound = if is_chosen { bind() } else { once_free(bind) };
                bound.map_err(|error| refuse(address, error))
            }
            None => Err(refuse(base, io::Error::other("there are no more ports"))),
        };
        match (0..shards).map(end).collect() {
            Ok(links) => return Ok((socket, links)),
            Err(error) if attempts == 0 => return Err(error),
            Err(_) => {}
        }
    }
}

/// A function that reads what the health monitor needs to know of this node.
fn vitals(storage: &Storage, state: &AdminState, stall: Duration) -> impl Fn() -> Vitals + Send + use<> {
    let (beats, metrics, storage) = (state.beats.clone(), state.metrics.clone(), storage.cells.clone());
    let throttling = Throttling::find(Path::new("/"));
    move || {
        let any = |read: fn(&ShardMetrics) -> u64| metrics.iter().any(|shard| read(shard) > 0);
        let (syncs, sync_time) = storage.syncs();
        // Datagrams count when they leave. A burst of frames counts at once, although it fills the network for long.
        let traffic = metrics
            .iter()
            .flat_map(|it| [&it.sent_bytes, &it.received_bytes, &it.link_sent_datagram_bytes, &it.link_received_bytes]);
        Vitals {
            turns: beats.iter().map(|beat| beat.last().as_micros() as u64).collect(),
            syncs,
            sync_time,
            unsynced_nodes: metrics.iter().map(|shard| shard.nodes_unheard.read()).max().unwrap_or(0),
            traffic_bytes: traffic.map(|bytes| bytes.read()).sum(),
            pauses: throttling.pauses(),
            is_shard_stalled: beats.iter().any(|beat| beat.silence() >= stall),
            is_disk_stalled: any(|shard| shard.store_stalled.read()),
            is_disk_full: storage.is_space_short(),
            has_fragile_ranges: any(|shard| shard.ranges_critical.read()),
            has_unled_ranges: any(|shard| shard.ranges_unled.read()),
        }
    }
}

/// Ends this process as SIGTERM from outside would.
fn end_process() {
    tracing::warn!("an operator has removed this node from the cluster, so it stops");
    if let Err(error) = signal_hook::low_level::raise(signal_hook::consts::SIGTERM) {
        tracing::error!(%error, "the process cannot be told to end: stop it");
    }
}

/// Scales the membership timings with the probe interval, in the proportions of the defaults.
fn timings(config: &ClusterConfig) -> Config {
    let probe_interval = Duration::from_millis(config.probe_interval_ms.into());
    Config {
        probe_interval,
        probe_timeout: probe_interval * 2 / 5,
        gossip_interval: probe_interval / 2,
        eviction_grace: Duration::from_secs(config.eviction_grace_s.into()),
        ..Config::default()
    }
}
