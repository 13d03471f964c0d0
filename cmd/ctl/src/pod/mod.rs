//! `bifroctl pod`: what a pod of the Helm chart runs. The chart sets the variables, and mounts the files.

mod kubernetes;
mod seeds;
mod stop;

use super::cluster::page;
use super::endpoint::Admin;
use super::error::CtlError;
use super::progress::Progress;
use super::{Console, load_config};
use bifro_access::acl::AclAuthorizer;
use bifro_api_types::cluster::{NodeName, route};
use bifro_api_types::request::Body;
use bifro_transport::files;
use clap::Subcommand;
use rustix::process::{Pid, Signal, kill_process};
use std::collections::BTreeMap;
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs, io, process};

/// The configuration of the pod's revision. It never changes.
pub(crate) const CONFIG: &str = "/etc/bifro-uring/config/node.toml";
/// Files that change while the pod runs.
const LIVE: &str = "/etc/bifro-uring/live";
const SECRETS: &str = "/etc/bifro-uring/secrets";
/// Has the broker's process id.
const LOCK: &str = "/var/lib/bifro-uring/data/LOCK";
/// Tells a drain by the hook, which ends at the next start, from one by an operator, which lasts.
const DRAINED: &str = "/var/lib/bifro-uring/drained-by-hook";
const ADMIN: &str = "localhost:9091";
const KEY_BYTES_MAX: usize = 4_096;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const WATCH_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Subcommand)]
pub(crate) enum PodCommand {
    /// Start the broker, with the seeds of this pod.
    Run {
        /// More arguments for it.
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<String>,
    },
    /// Check the configuration and the rules. Secrets are not read, because they may be created later.
    Check,
    /// The startup probe.
    Started,
    /// The readiness probe for the policy OrderedReady.
    ReadyInOrder,
    /// The preStop hook.
    Stop(stop::StopArgs),
    /// Make the broker reload whenever a mounted file changes.
    Watch,
    /// Check that a port accepts connections, for `helm test`.
    Reach {
        /// Host and port.
        address: String,
    },
}

/// A pod of a StatefulSet.
#[derive(Debug)]
struct Pod {
    /// The name of the StatefulSet.
    set: String,
    ordinal: u32,
    /// The DNS name of its headless Service.
    domain: String,
}

impl Pod {
    fn this() -> Result<Self, CtlError> {
        let name = variable("POD_NAME")?;
        let (set, ordinal) = split(&name).ok_or_else(|| CtlError::Usage(format!("{name} is in no StatefulSet")))?;
        Ok(Self { set: set.to_owned(), ordinal, domain: variable("POD_DOMAIN")? })
    }

    fn host(&self, ordinal: u32) -> String {
        format!("{}-{ordinal}.{}", self.set, self.domain)
    }
}

/// The StatefulSet and the ordinal in the name of a pod.
fn split(name: &str) -> Option<(&str, u32)> {
    name.rsplit_once('-').and_then(|(set, ordinal)| Some((set, ordinal.parse().ok()?)))
}

fn variable(name: &str) -> Result<String, CtlError> {
    env::var(name).map_err(|_| CtlError::Usage(format!("{name} is not set: this runs only in a pod of the chart")))
}

fn resolves(host: &str) -> bool {
    (host, 0).to_socket_addrs().is_ok()
}

/// The value `replicas`. It is late by up to a minute, and `kubectl scale` does not change it.
fn replicas_of_chart() -> Result<u32, CtlError> {
    let file = Path::new(LIVE).join("replicas");
    let text = fs::read_to_string(&file).map_err(CtlError::file(&file, "read it"))?;
    text.trim().parse().map_err(|_| CtlError::Usage(format!("{}: is no number", file.display())))
}

fn broker_pid() -> Option<Pid> {
    fs::read_to_string(LOCK).ok()?.trim().parse().ok().filter(|pid| *pid > 0).and_then(Pid::from_raw)
}

/// The endpoint of this pod, with the key that its node has read from `admin.key_file`.
///
/// The variable comes first, because the file changes with its Secret, and the node reads the file only at its start.
fn admin_with_key() -> Result<Admin, CtlError> {
    let admin = Admin::at(ADMIN.to_owned());
    if let Ok(key) = env::var("POD_KEY") {
        return Ok(Admin { key: Some(key), ..admin });
    }
    let file = load_config(Path::new(CONFIG))?.config.admin.key_file;
    let key = (!file.is_empty()).then(|| files::read_text(Path::new(&file), KEY_BYTES_MAX)).transpose()?;
    Ok(Admin { key, ..admin })
}

fn reach(address: &str) -> Result<(), CtlError> {
    let connected = address.to_socket_addrs().and_then(|mut found| {
        TcpStream::connect_timeout(&found.next().ok_or(io::ErrorKind::NotFound)?, CONNECT_TIMEOUT)
    });
    connected.map(drop).map_err(|source| CtlError::Connect { server: address.to_owned(), source })
}

fn local_id(admin: &Admin) -> Result<String, CtlError> {
    Ok(page(admin)?.local.unwrap_or_default())
}

impl PodCommand {
    pub(crate) fn run(&self, console: &mut Console<'_>) -> Result<(), CtlError> {
        let probe = |path| Admin::at(ADMIN.to_owned()).probe(path).map(drop);
        match self {
            Self::Run { arguments } => Err(run(arguments)?),
            Self::Check => {
                let loaded = load_config(Path::new(CONFIG))?;
                loaded.check_effects().map_err(|errors| CtlError::Usage(errors.to_string()))?;
                let acl = loaded.acl;
                let is_mounted = acl.file.as_ref().is_some_and(|file| file.starts_with(LIVE));
                Ok(is_mounted.then(|| AclAuthorizer::load(&acl)).transpose().map(drop)?)
            }
            Self::Started => {
                probe("/healthz")?;
                // This needs a node that has read its data. Until then the probe fails, and is repeated.
                if Path::new(DRAINED).exists() {
                    let admin = admin_with_key()?;
                    admin.command(route::UndrainNode, &Body(NodeName { node: local_id(&admin)? }))?;
                    fs::remove_file(DRAINED).map_err(CtlError::file(Path::new(DRAINED), "remove it"))?;
                }
                Ok(())
            }
            // A pod is created once those before it are ready, but they need it for a majority.
            Self::ReadyInOrder => probe("/readyz").or_else(|unready| {
                let last = Pod::this()?.host(replicas_of_chart()?.saturating_sub(1));
                if resolves(&last) { Err(unready) } else { probe("/healthz") }
            }),
            Self::Stop(args) => args.run(&Pod::this()?, &admin_with_key()?),
            Self::Reach { address } => reach(address),
            Self::Watch => watch(&mut Progress::new(console.notes), || probe("/healthz").is_ok()),
        }
    }
}

/// Returns only if the broker cannot be started.
fn run(arguments: &[String]) -> Result<CtlError, CtlError> {
    let mut broker = process::Command::new("bifro-uring");
    // The chart leaves POD_SEEDS out if the user has named the seeds.
    if let Some(most) = env::var("POD_SEEDS").ok().and_then(|most| most.parse::<u32>().ok()) {
        let pod = Pod::this()?;
        if env::var_os("BIFRO_CLUSTER__SEEDS").is_none() {
            let seeds = seeds::of(pod.ordinal, most.min(replicas_of_chart()?), |other| resolves(&pod.host(other)));
            let seeds = Vec::from_iter(seeds.map(|seed| format!("{}:7946", pod.host(seed))));
            broker.env("BIFRO_CLUSTER__SEEDS", serde_json::json!(seeds).to_string());
        }
    }
    let error = broker.args(["--config", CONFIG]).args(arguments).exec();
    Ok(CtlError::file(Path::new("bifro-uring"), "run it")(error))
}

/// The kubelet updates mounted files without a signal.
fn watch(progress: &mut Progress<'_>, is_running: impl Fn() -> bool) -> Result<(), CtlError> {
    let mut loaded = mounted_files();
    loop {
        std::thread::sleep(WATCH_INTERVAL);
        let current = mounted_files();
        let reload = |pid| kill_process(pid, Signal::HUP).is_ok();
        if current != loaded && is_running() && broker_pid().is_some_and(reload) {
            progress.note("mounted files have changed: asked the broker to reload");
            loaded = current;
        }
    }
}

fn mounted_files() -> BTreeMap<PathBuf, Vec<u8>> {
    let entries = |directory: PathBuf| fs::read_dir(directory).into_iter().flatten().flatten().map(|it| it.path());
    let files = entries(SECRETS.into()).flat_map(entries).chain([Path::new(LIVE).join("acl.conf")]);
    files.filter_map(|file| fs::read(&file).ok().map(|content| (file, content))).collect()
}
