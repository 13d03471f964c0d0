//! A running node: shards, listeners, admin thread and signals brought together, from start to exit.
//!
//! Startup does the steps that can fail (configuration, machine, files, addresses) before it serves clients. Shutdown
//! withdraws readiness first, then stops listeners, sessions, shards and the admin thread.

mod address;
mod apart;
mod certificates;
mod cluster;
mod error;
mod listeners;
mod notify;
mod reload;
mod renewal;
mod restart;
mod salvage;
mod stalls;
mod storage;
mod watcher;
mod zones;

pub use apart::set_apart;
pub use error::StartError;
pub use salvage::salvage;

use crate::admin::{self, AdminHandle};
use crate::signals::{self, Request, SignalThread};
use bifro_access::acl::AclAuthorizer;
use bifro_access::auth::{AuthConfig, AuthPlane};
use bifro_access::lock;
use bifro_access::revocations::Rights;
use bifro_broker::{BrokerParts, BrokerSettings, Command, Shard, ShardMessage, ShardParts, TenantRegistry};
use bifro_cluster::Underlay;
use bifro_config::{Loaded, memory};
use bifro_control::cells::{AdminState, CertificateCell, ClusterCell, Phase, Registered, ShardBeat, ShardsCell};
use bifro_control::local::Local;
use bifro_control::policies::Policies;
use bifro_control::{Control, Process};
use bifro_core::ids::{NodeId, ShardId};
use bifro_events::logging::{self, Logging};
use bifro_machine::{Findings, shard_count};
use bifro_store::fatal::Wake;
use bifro_store::host::random;
use bifro_transport::clock::Clock;
use bifro_transport::cores::{self, Executors, ExecutorsConfig, spawn_executors};
use bifro_transport::limiter::Descriptors;
use bifro_transport::links::{Hello, Links};
use bifro_transport::mesh::{Inlet, InletSender, MeshEnd, channel_capacity, inlet, mesh};
use bifro_transport::ring::{Backend, Ring, RingConfig};
use listeners::Sockets;
use notify::Notifier;
use reload::Reloader;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use storage::Storage;

/// Capacity of a shard's command queue. If it is full, the sender retries.
const INLET_CAPACITY: usize = 16_384;
/// How long shards may take beyond the shutdown deadline before the process exits without them.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the log may take to be written at exit.
const LOG_TIMEOUT: Duration = Duration::from_secs(1);

/// Checks everything a start would check, without starting. What a start would warn of goes to standard error.
///
/// # Errors
/// What a start would fail with.
pub fn check(loaded: &Loaded) -> Result<(), StartError> {
    tracing::subscriber::with_default(logging::warnings(), || check_files(loaded))
}

fn check_files(loaded: &Loaded) -> Result<(), StartError> {
    loaded.check_effects()?;
    storage::check_disk(loaded)?;
    let descriptors = Arc::new(Descriptors::new(0));
    for listener in &loaded.config.listener {
        listeners::settings(listener, &descriptors)?;
    }
    if let Some(cluster) = &loaded.config.cluster {
        cluster::secret(cluster)?;
        cluster::certificates(cluster)?;
    }
    AclAuthorizer::load(&loaded.acl)?;
    Control::check(loaded)?;
    admin::load_certificates(&loaded.config.admin)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    AuthPlane::new(&loaded.auth, &loaded.auth_chains(), &loaded.config.listener, runtime.handle().clone())?;
    warn_of_config(loaded);
    Ok(())
}

fn warn_of_config(loaded: &Loaded) {
    let chains = loaded.config.listener.iter().zip(loaded.auth_chains());
    let closed: Vec<_> = chains.filter(|(_, chain)| chain.is_empty()).map(|(one, _)| listeners::name(one)).collect();
    if !closed.is_empty() {
        tracing::warn!("all clients of {} are refused; {}", closed.join(" and "), bifro_access::auth::NO_PROVIDER);
    }
}

/// What one shard is given before it starts.
struct ShardSeed {
    mesh: MeshEnd<ShardMessage>,
    inlet: Inlet<Command>,
    listeners: Vec<(u16, OwnedFd)>,
    links: Option<(Links, Hello)>,
}

/// Runs a node until it is asked to stop.
///
/// # Errors
/// Why it could not start.
pub fn run(loaded: Loaded) -> Result<(), StartError> {
    loaded.check_effects()?;
    bifro_machine::limits::spare_address_space();
    let shards = shard_count(&loaded);
    let logging = Arc::new(Logging::start(&loaded.config.log, usize::from(shards))?);
    let data_dir = loaded.config.node.data_dir.clone();
    let result = run_logged(loaded, shards, &logging).map_err(|error| error.explained(&data_dir));
    if let Err(error) = &result {
        tracing::error!(%error, "the node cannot start");
    }
    logging.flush(LOG_TIMEOUT);
    result
}

fn run_logged(loaded: Loaded, shards: u16, logging: &Arc<Logging>) -> Result<(), StartError> {
    let Findings { backend, connections_fit, .. } = check_machine(&loaded, shards)?;
    let (clock, renewals) = (Clock::start(), renewal::Renewals::of(&loaded.config));
    let early = signals::start(exit_during_startup(logging.clone()))?;
    let policies = Arc::new(Policies::of(&loaded));
    let tenants = Arc::new(TenantRegistry::new(policies.clone()));
    let state = admin_state(&loaded, shards, backend, &tenants, logging, clock);
    let control = Control::new(&loaded, state.clone(), tenants.clone(), policies.clone(), clock)?;
    let acl = Arc::new(AclAuthorizer::load(&loaded.acl)?.with(control.accounts().clone()));
    logging.events().explain_with(listeners::reasons(&loaded, acl.clone()).with(policies));
    // Start this before waiting for the cluster, so that liveness probes succeed meanwhile.
    let admin = admin::start(&loaded.config.admin, state.clone(), control.clone())?;
    let notifier = Notifier::start(&state.metrics, &state.beats)?;
    let (storage, mut member) = found(&loaded, &control, shards, clock, &notifier)?;
    control.attach_storage(storage.cells.clone());
    let nonce = member.as_ref().map_or_else(random, |member| Ok(member.hello.nonce))?;
    let node = member.as_ref().map_or(NodeId(0), |member| member.hello.node);
    control.identify(node, nonce);
    let settings = Arc::new(broker_settings(&loaded, shards, connections_fit, storage.seed, nonce)?);
    let cluster_tls = member.as_ref().and_then(|member| member.certificates.clone());
    certificates::watch(cluster_tls.clone(), &settings, &state, &admin);
    let auth = auth_plane(&loaded, shards, &control)?.attached(control.accounts().clone(), tenants);
    control.revocations().set_file_lines(&auth);
    control.revocations().set_authorities(&settings);
    let sockets = loaded.config.listener.iter().map(|listener| listeners::open(listener, shards));
    let sockets = sockets.collect::<Result<Vec<_>, _>>()?;
    let listeners = listeners::addresses(&loaded.config.listener, &sockets);
    let links = member.as_mut().map_or_default(cluster::Member::take_links);
    let (seeds, mailboxes) = seeds(&loaded, shards, sockets, links);
    state.shards.show(mailboxes);
    let rights = Arc::new(Rights { acl, revocations: control.revocations().clone(), settings: settings.clone() });
    let common = Common { auth: auth.clone(), rights, storage: storage.clone(), control: control.clone(), clock };
    let executors = spawn_shards(&loaded, shards, backend, seeds, common)?;
    stalls::start(state.clone(), executors.shards().to_vec(), loaded.config.admin.stall_s, logging.clone())?;
    let descriptors = settings.listeners.first().map(|listener| listener.limiter.descriptors().clone());
    let reloader = Reloader {
        loaded: loaded.clone(),
        refused: None,
        settings,
        auth: auth.clone(),
        control: control.clone(),
        admin_tls: admin.tls.clone(),
        cluster_tls,
        renewals,
        secrets: cluster::fingerprints(&loaded.config),
    };
    let _signals = handle_signals(reloader, logging.clone(), &notifier)?;
    drop(early);
    if let Err(error) = storage.wait() {
        executors.join();
        return Err(error);
    }
    let calls = control.call_handler(admin.runtime.clone());
    let underlay = member.map(|member| member.join(&loaded, &storage, &state, calls));
    let process = Process { node, nonce, listeners, auth, descriptors };
    let opened = open(&loaded, &admin, &control, process, &storage);
    if opened.is_ok() {
        announce(&loaded, &control.local, &admin, underlay.as_ref(), connections_fit);
        notifier.ready();
    }
    executors.join();
    finish(&admin, control, underlay);
    opened
}

/// Starts the control plane, and then admits clients. After a failure, the shards end as they do at a stop, because
/// they may lead ranges already.
fn open(
    loaded: &Loaded,
    admin: &AdminHandle,
    control: &Arc<Control>,
    process: Process,
    storage: &Storage,
) -> Result<(), StartError> {
    let AdminState { metrics, readiness, .. } = &control.local.state;
    admin.run(control.clone().fetch_lost_settings());
    storage.wait_for_leaders(metrics);
    if let Some(Err(problem)) = admin.run(control.clone().start(process)) {
        readiness.enter(Phase::Draining);
        let within = Duration::from_secs(loaded.config.node.shutdown_deadline_s.into());
        reload::send_to_all(control, &|| Command::Drain { within });
        return Err(StartError::Queue(problem));
    }
    storage.gate.admit_clients();
    readiness.enter(Phase::Ready);
    Ok(())
}

/// The steps that follow the end of the shards.
fn finish(admin: &AdminHandle, control: Arc<Control>, underlay: Option<Underlay>) {
    admin.run(control.clone().save_usage());
    // The other nodes wait for the shards of this one until it has left.
    if let Some(underlay) = underlay {
        underlay.leave();
    }
    admin.run(control.stop());
    tracing::info!("the node has ended");
}

/// Checks that the machine can run the node, and logs the warnings.
fn check_machine(loaded: &Loaded, shards: u16) -> Result<Findings, StartError> {
    storage::check_disk(loaded)?;
    let findings = bifro_machine::run(&loaded.config, shards).map_err(StartError::Machine)?;
    for warning in &findings.warnings {
        tracing::warn!("{warning}");
    }
    Ok(findings)
}

/// The state that the admin endpoint reads, and that the shards and the cluster thread update.
fn admin_state(
    loaded: &Loaded,
    shards: u16,
    backend: Backend,
    tenants: &Arc<TenantRegistry>,
    logging: &Logging,
    clock: Clock,
) -> AdminState {
    AdminState {
        backend,
        metrics: (0..shards).map(|_| Arc::default()).collect(),
        beats: (0..shards).map(|_| Arc::new(ShardBeat::new(clock))).collect(),
        tenants: Arc::new(Registered(tenants.clone())),
        readiness: Arc::default(),
        events: logging.events().clone(),
        lines_dropped: logging.lines_dropped(),
        storage: Arc::default(),
        seeds: loaded.config.cluster.as_ref().map(|cluster| cluster.seeds.clone()),
        cluster: ClusterCell::default(),
        shards: ShardsCell::default(),
        certificates: CertificateCell::default(),
    }
}

/// Waits until the cluster is known, unless the node is standalone, and opens the storage.
fn found(
    loaded: &Loaded,
    control: &Control,
    shards: u16,
    clock: Clock,
    notifier: &Notifier,
) -> Result<(Arc<Storage>, Option<cluster::Member>), StartError> {
    let dir = storage::directory(loaded)?.map(|dir| storage::ready_to_join(loaded, dir)).transpose()?;
    let mut member = cluster::Member::prepare(loaded, dir.as_ref(), shards, clock)?;
    let known = match &mut member {
        Some(member) => {
            notifier.starting("waiting for the cluster's seeds");
            member.found(loaded, control)?
        }
        None => dir.as_ref().map(|dir| dir.alone(loaded.config.store.ranges)).transpose()?,
    };
    known.iter().for_each(|known| cluster::compare_ranges(loaded, known));
    control.local.state.readiness.enter(Phase::Starting);
    notifier.starting("recovering stored data");
    let id = member.as_ref().map(|member| member.hello.node);
    Ok((Arc::new(Storage::open(loaded, dir, known, id, shards)?), member))
}

/// The signal handler during startup. It exits at once, because nothing has been acknowledged yet.
fn exit_during_startup(logging: Arc<Logging>) -> impl FnMut(Request) + Send {
    move |request| match request {
        Request::Reload => tracing::warn!("told to reload while starting: nothing is reloaded"),
        Request::Drain | Request::Exit => {
            tracing::info!("told to end before the node was ready");
            logging.flush(LOG_TIMEOUT);
            std::process::exit(0);
        }
    }
}

fn auth_plane(loaded: &Loaded, shards: u16, control: &Control) -> Result<AuthPlane, StartError> {
    let (cores, budget_bytes) = (shards.min(cores::recommended_shards()), memory::budget_bytes(&loaded.config.node));
    let auth = AuthConfig { hash_threads: loaded.auth.hash_threads_for(cores, budget_bytes), ..loaded.auth.clone() };
    Ok(AuthPlane::new(&auth, &loaded.auth_chains(), &loaded.config.listener, control.local.webhook_runtime().clone())?)
}

fn broker_settings(
    loaded: &Loaded,
    shards: u16,
    connections_fit: u64,
    seed: u64,
    nonce: u64,
) -> Result<BrokerSettings, StartError> {
    let config = &loaded.config;
    let descriptors = Arc::new(Descriptors::new(connections_fit));
    let listeners = config.listener.iter().map(|listener| listeners::settings(listener, &descriptors));
    let limits = &config.limits;
    Ok(BrokerSettings {
        shards,
        listeners: listeners.collect::<Result<_, _>>()?,
        write_high_water_bytes: limits.write_high_water_bytes as usize,
        stall_deadline: Duration::from_secs(limits.slow_subscriber_s.into()),
        publish_deadline: Duration::from_millis(limits.publish_deadline_ms.into()),
        shard_budget_bytes: (memory::budget_bytes(&config.node) / u64::from(shards)).max(1),
        stored: Default::default(),
        large: Default::default(),
        turn_bytes_per_conn: limits.turn_bytes as usize,
        drain_per_s: config.node.drain_per_s,
        nonce,
        seed,
    })
}

fn seeds(
    loaded: &Loaded,
    shards: u16,
    sockets: Vec<Sockets>,
    links: Vec<(Links, Hello)>,
) -> (Vec<ShardSeed>, Vec<InletSender<Command>>) {
    let (mut seeds, mut mailboxes, mut links) = (Vec::new(), Vec::new(), links.into_iter());
    for mesh in mesh(shards, channel_capacity(shards, loaded.config.limits.mesh_capacity as usize)) {
        let (mailbox, inlet) = inlet(INLET_CAPACITY);
        mailboxes.push(mailbox);
        seeds.push(ShardSeed { mesh, inlet, listeners: Vec::new(), links: links.next() });
    }
    for (listener, sockets) in (0..).zip(sockets) {
        for (seed, fd) in seeds.iter_mut().zip(sockets.fds) {
            seed.listeners.push((listener, fd));
        }
    }
    (seeds, mailboxes)
}

/// What all shards are given.
#[derive(Clone)]
struct Common {
    auth: AuthPlane,
    rights: Arc<Rights>,
    storage: Arc<Storage>,
    control: Arc<Control>,
    clock: Clock,
}

fn spawn_shards(
    loaded: &Loaded,
    shards: u16,
    backend: Backend,
    seeds: Vec<ShardSeed>,
    common: Common,
) -> Result<Executors, StartError> {
    let config = &loaded.config;
    let pin = if config.node.pin { cores::pinning(shards) } else { None };
    let ring = RingConfig {
        backend,
        buffers: config.limits.ring_buffers,
        buffer_bytes: config.limits.ring_buffer_bytes,
        turn_bytes: config.limits.turn_bytes as usize,
        spin: Duration::from_micros(config.node.spin_us.into()),
        ..bifro_machine::backend::ring_sizes(shards)
    };
    // A shard's parts cannot be shared, so each shard takes its own out of the list.
    let seeds: Mutex<Vec<Option<ShardSeed>>> = Mutex::new(seeds.into_iter().map(Some).collect());
    let start = move |shard: ShardId| {
        let seed = lock(&seeds)[shard.index()].take().expect("each shard is started once");
        run_shard(shard, seed, ring, common.clone())
    };
    Ok(spawn_executors(&ExecutorsConfig { backend, shards, pin, name: "shard".to_owned() }, start)?)
}

/// Recovers the data of a shard, and runs its event loop.
async fn run_shard(shard: ShardId, seed: ShardSeed, ring: RingConfig, common: Common) {
    let ShardSeed { mesh, inlet, listeners, links } = seed;
    let Common { auth, rights: authorizer, storage, control, clock } = common;
    let state = &control.local.state;
    let mailbox = state.shards.mailboxes()[shard.index()].clone();
    let reply: bifro_access::auth::Reply = Arc::new(move |req, outcome| {
        // A full mailbox drops the answer; the client's CONNECT deadline then ends the attempt.
        let _ = mailbox.send(Command::Auth { req, outcome });
    });
    let (events, wants_sys) = (control.event_sink(shard), control.sys_subscribers());
    let authenticator = Box::new(auth.for_shard(reply));
    let (thread, bell) = (std::thread::current(), mesh.bell());
    let wake: Wake = Arc::new(move || {
        bell.ring();
        // Before its event loop starts, the shard parks its thread instead.
        thread.unpark();
    });
    let (metrics, tenants) = (state.metrics[shard.index()].clone(), control.local.registry.clone());
    let Some(services) = storage.services(shard, metrics.clone(), wake, clock.now(), &tenants) else { return };
    let ring = Ring::new(ring).unwrap_or_else(|error| panic!("the network ring cannot be made: {error}"));
    let settings = authorizer.settings.clone();
    let broker =
        BrokerParts { shard, settings, metrics, events, wants_sys, services, authenticator, authorizer, tenants };
    let beat = state.beats[shard.index()].clone().for_shard();
    let parts = ShardParts { broker, beat, mesh, inlet, links, ring, listeners, clock, gate: storage.gate.clone() };
    let shard = Shard::new(parts).unwrap_or_else(|error| panic!("the shard cannot watch its links: {error}"));
    shard.run().await.unwrap_or_else(|error| panic!("the network ring failed: {error}"));
}

fn handle_signals(reloader: Reloader, logging: Arc<Logging>, notifier: &Notifier) -> io::Result<SignalThread> {
    let deadline = Duration::from_secs(reloader.loaded.config.node.shutdown_deadline_s.into());
    let control = reloader.control.clone();
    let (notifier, reloader) = (notifier.clone(), Arc::new(Mutex::new(reloader)));
    renewal::start(Arc::downgrade(&reloader))?;
    let act = move |request| match request {
        Request::Reload => notifier.reloading(|| lock(&reloader).reload(&logging)),
        Request::Drain => {
            control.local.state.readiness.enter(Phase::Draining);
            notifier.stopping(deadline + DRAIN_TIMEOUT + LOG_TIMEOUT);
            tracing::info!(deadline_s = deadline.as_secs(), "draining: no new connections, sessions are being ended");
            reload::send_to_all(&control, &|| Command::Drain { within: deadline });
            exit_after(deadline + DRAIN_TIMEOUT, logging.clone());
        }
        Request::Exit => {
            tracing::warn!("told to end a second time: exiting without waiting for the sessions");
            logging.flush(LOG_TIMEOUT);
            std::process::exit(1);
        }
    };
    signals::start(act)
}

/// A shard that hangs must not keep the process alive.
fn exit_after(patience: Duration, logging: Arc<Logging>) {
    std::thread::spawn(move || {
        std::thread::sleep(patience);
        tracing::error!("a shard has not ended in time; exiting without it");
        logging.flush(LOG_TIMEOUT);
        std::process::exit(1);
    });
}

fn announce(loaded: &Loaded, local: &Local, admin: &AdminHandle, underlay: Option<&Underlay>, connections_fit: u64) {
    for (protocol, address) in local.listeners() {
        tracing::info!(protocol, %address, "listening");
    }
    if let Some(address) = admin.address {
        tracing::info!(protocol = "admin", %address, "listening");
    }
    if let Some(address) = admin.monitoring_address {
        tracing::info!(protocol = "monitoring", %address, "listening");
    }
    if let Some(underlay) = underlay {
        tracing::info!(protocol = "cluster", address = %underlay.address(), "listening");
    }
    warn_of_config(loaded);
    if cfg!(debug_assertions) {
        tracing::info!("this build is not fully optimised: for production or benchmarks, use `cargo build --release`");
    }
    let version = env!("CARGO_PKG_VERSION");
    let (io, shards) = (local.state.backend.name(), local.state.metrics.len());
    tracing::info!(version, io, shards, connections_fit, configuration = %loaded.source, "ready");
}
