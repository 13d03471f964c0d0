//! Checks of the machine, each with a remedy. A node runs them before it starts, and `bifroctl doctor` shows them.

pub mod backend;
pub mod directory;
pub mod limits;
pub mod network;

use bifro_config::{Loaded, memory};
use bifro_core::client::Transport;
use bifro_core::config::{ListenerConfig, NodeConfig, ProcessConfig};
use bifro_store::kv::files_cached;
use bifro_transport::cores;
use bifro_transport::ring::Backend;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::fs;
use std::time::UNIX_EPOCH;

/// The oldest supported kernel.
const KERNEL_MIN: (u32, u32) = (4, 18);

/// A clock that shows an earlier year has not been set.
const YEAR_MIN: u64 = 2025;
/// The mean length of a year.
const YEAR_S: u64 = 31_556_952;

/// The default of `fs.nr_open`, above which no descriptor limit can be set.
const NR_OPEN_DEFAULT: u64 = 1 << 20;

/// The parts of the configuration that decide which resources a node needs.
#[derive(Clone, Copy, Debug, Default)]
pub struct Needs {
    /// Shards.
    pub shards: u64,
    /// Listeners.
    pub listeners: u64,
    /// Connections that the configuration asks for; 0 if it says nothing of them.
    pub connections: u64,
}

impl Needs {
    /// What a node with these settings needs.
    pub fn of(config: &NodeConfig, shards: u16) -> Self {
        // The default limit does not mean that the operator expects that many connections.
        let default = ListenerConfig::new(Transport::Tcp).connections_max;
        let stated = config.listener.iter().map(|listener| listener.connections_max).filter(|max| *max != default);
        Self {
            shards: shards.into(),
            listeners: config.listener.len() as u64,
            connections: stated.map(u64::from).sum(),
        }
    }

    /// Descriptors needed to start: a fixed number, plus each shard's rings, eventfds and listeners.
    const fn descriptors_min(&self) -> u64 {
        64 + self.shards * 32
    }

    /// The part of `limit` that clients cannot use, so that the log, the key-value engine, links and the admin endpoint
    /// keep working. It includes accepts that are already pending when the limit is reached.
    fn descriptors_reserved(&self, limit: u64) -> u64 {
        let under_way = 2 * u64::from(bifro_transport::ring::ACCEPTS) * self.shards * self.listeners;
        self.descriptors_min() + under_way + OTHER_FILES + files_cached(limit) as u64
    }
}

/// Log files, admin connections and requests to authentication services.
const OTHER_FILES: u64 = 128;

/// Fewer connections than this are worth a warning, whatever the configuration asks for.
const CONNECTIONS_FEW: u64 = 1_000;

/// Something without which the node cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Lack {
    /// io_uring is demanded and unavailable, for this reason.
    #[error("node.io = \"io_uring\", but {0}. With node.io = \"auto\" the node runs on epoll instead")]
    IoUring(String),
    /// Too few descriptors even for the shards themselves.
    #[error(
        "RLIMIT_NOFILE is {have}, and {need} descriptors are needed before the first connection. Shell: \
         `ulimit -n {advised}`. systemd: LimitNOFILE={advised}. Docker: `--ulimit nofile={advised}`"
    )]
    Descriptors {
        /// The limit.
        have: u64,
        /// What the node needs for itself.
        need: u64,
        /// A generous limit that the system allows.
        advised: u64,
    },
}

/// What the checks found out, for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Findings {
    /// The back end that the shards will use.
    pub backend: Backend,
    /// Connections that fit the limit of open descriptors.
    pub connections_fit: u64,
    /// Things an operator should know, each with its remedy; none of them prevents the start.
    pub warnings: Vec<String>,
}

/// Checks the machine, and raises the soft resource limits that the node needs to the hard ones.
///
/// # Errors
/// Everything that is missing.
pub fn run(config: &NodeConfig, shards: u16) -> Result<Findings, Vec<Lack>> {
    let needs = Needs::of(config, shards);
    match (connection_capacity(&needs), backend::choose(config.node.io, needs.shards)) {
        (Ok((connections_fit, shortage)), Ok((backend, fallback))) => {
            let (kernel, memory) = (kernel_warning(&kernel_release()), memory_warning(&config.node));
            let buffers = config.cluster.as_ref().and_then(|_| bifro_transport::links::socket_buffer_warning());
            let warnings =
                [kernel, fallback, shortage, memory, limits::warning(needs.shards), buffers, clock_warning()];
            Ok(Findings { backend, connections_fit, warnings: warnings.into_iter().flatten().collect() })
        }
        (capacity, backend) => Err(capacity.err().into_iter().chain(backend.err()).collect()),
    }
}

/// The configured number of shards, or else the one that suits the machine.
pub fn shard_count(loaded: &Loaded) -> u16 {
    match loaded.config.node.cores {
        0 => cores::recommended_shards(),
        cores => cores,
    }
}

/// The version of the running kernel.
pub fn kernel_release() -> String {
    fs::read_to_string("/proc/sys/kernel/osrelease")
        .map_or_else(|_| "unknown".to_owned(), |text| text.trim().to_owned())
}

/// Only a warning, because sandboxes and vendor kernels can do more than their version says.
pub fn kernel_warning(release: &str) -> Option<String> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map_while(|part| part.parse::<u32>().ok());
    let (major, minor) = KERNEL_MIN;
    ((numbers.next()?, numbers.next()?) < KERNEL_MIN)
        .then(|| format!("kernel {release} is too old to be supported; upgrade to Linux {major}.{minor} or newer"))
}

/// What the budget does not count: the program, the storage engines' buffers, and the journal that a start reads.
const MEMORY_BESIDE_BUDGET_MIB: u64 = 200;

/// Warns if the kernel would kill the node before its budget slows clients down.
pub fn memory_warning(process: &ProcessConfig) -> Option<String> {
    let (budget, limit) = (memory::budget_bytes(process) >> 20, memory::limit_bytes() >> 20);
    let remedy = if budget + MEMORY_BESIDE_BUDGET_MIB <= limit {
        return None;
    } else if process.memory_budget_mib > 0 {
        format!("it needs {MEMORY_BESIDE_BUDGET_MIB} MiB beside node.memory_budget_mib = {budget}")
    } else {
        "give it at least 512 MiB".to_owned()
    };
    Some(format!(
        "the machine or control group has {limit} MiB of memory, so the node may be killed under load; {remedy}"
    ))
}

/// Warns of a clock that has not been set, as on a machine without a battery.
pub fn clock_warning() -> Option<String> {
    let year = 1970 + UNIX_EPOCH.elapsed().unwrap_or_default().as_secs() / YEAR_S;
    (year < YEAR_MIN).then(|| {
        format!(
            "the clock shows the year {year}, so the validity of certificates and tokens is misjudged; set it (NTP), \
             which needs no restart"
        )
    })
}

/// How many connections fit the descriptor limit, with a warning if those are too few.
pub fn connection_capacity(needs: &Needs) -> Result<(u64, Option<String>), Lack> {
    let system_max = fs::read_to_string("/proc/sys/fs/nr_open").ok().and_then(|text| text.trim().parse().ok());
    check_descriptors(descriptors(), needs, system_max.unwrap_or(NR_OPEN_DEFAULT))
}

/// `system_max` is `fs.nr_open`. No higher limit is advised, because it could not be set.
fn check_descriptors(have: u64, needs: &Needs, system_max: u64) -> Result<(u64, Option<String>), Lack> {
    let need = needs.descriptors_min();
    let Some(left) = have.checked_sub(need) else {
        return Err(Lack::Descriptors { have, need, advised: system_max.min(NR_OPEN_DEFAULT) });
    };
    // A tight limit is shared with the clients.
    let fit = have.saturating_sub(needs.descriptors_reserved(have)).max(left / 2);
    let wanted = needs.connections.max(CONNECTIONS_FEW);
    if fit >= wanted {
        return Ok((fit, None));
    }
    let enough = wanted.saturating_add(needs.descriptors_reserved(u64::MAX));
    let remedy = if enough > system_max {
        format!("fs.nr_open allows only {system_max}, so first `sysctl -w fs.nr_open={enough}`, then raise the limit")
    } else {
        format!("systemd LimitNOFILE={enough}, Docker `--ulimit nofile={enough}`, or `ulimit -n {enough}` as root")
    };
    let warning = format!(
        "RLIMIT_NOFILE is {have}: {fit} clients can be connected at a time, others wait. For {wanted} it has to be \
         {enough}: {remedy}"
    );
    Ok((fit, Some(warning)))
}

/// The descriptor limit of the process; `u64::MAX` is unlimited.
pub fn descriptors() -> u64 {
    raise_to_hard(Resource::Nofile)
}

/// Raises a soft limit to the hard one, as far as the system allows, and returns what is in force.
fn raise_to_hard(resource: Resource) -> u64 {
    let Rlimit { current, maximum } = getrlimit(resource);
    let is_raised = current != maximum && setrlimit(resource, Rlimit { current: maximum, maximum }).is_ok();
    let in_force = if is_raised { maximum } else { current };
    in_force.unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_kernels_are_warned_of_and_odd_names_are_not() {
        for release in ["4.17.19", "4.4", "2.6.32-754.el6.x86_64"] {
            assert!(kernel_warning(release).is_some_and(|warning| warning.contains(release)), "{release}");
        }
        for release in ["4.18.0", "5.15.0-91-generic", "7.0-rc1", "10.2", "", "odd"] {
            assert_eq!(kernel_warning(release), None);
        }
    }

    #[test]
    fn too_few_descriptors_for_the_listeners_warn_and_too_few_for_the_node_refuse() {
        let needs = |connections| Needs { shards: 2, listeners: 2, connections };
        let check = |have, connections| {
            let (fit, warning) = check_descriptors(have, &needs(connections), 1 << 20).expect("the node itself fits");
            (fit, warning.unwrap_or_default())
        };
        let (fit, warning) = check(4_096, 5_000);
        // Of 4,096 the node has 128, 64 for pending accepts, 128 for the log and others, and 512 for tables.
        assert_eq!(fit, 3_264);
        assert!(warning.contains("3264 clients") && warning.contains("LimitNOFILE=6220,"), "{warning}");
        assert!(!warning.contains("nr_open"), "{warning}");
        let (_, beyond) = check(1 << 20, 2_000_000);
        assert!(beyond.contains("`sysctl -w fs.nr_open=2001220`") && !beyond.contains("LimitNOFILE"), "{beyond}");
        for (have, connections) in [(10_000, 5_000), (4_096, 0), (1 << 20, 0), (1 << 30, 10_000_000)] {
            assert_eq!(check(have, connections).1, "", "{have}");
        }
        assert!(check(400, 0).1.contains("136 clients"), "a tight limit is shared");
        let lack = check_descriptors(100, &needs(0), 65_536).expect_err("too few");
        assert!(lack.to_string().contains("LimitNOFILE=65536"), "{lack}");
    }

    #[test]
    fn this_machine_passes_and_soft_limits_are_raised() {
        let findings = run(&NodeConfig::default(), 1).expect("the machine that runs the tests can run the node");
        assert!(findings.connections_fit > 0);
        let limits = fs::read_to_string("/proc/self/limits").expect("proc");
        let files = limits.lines().find(|line| line.starts_with("Max open files")).expect("a line");
        let mut values = files["Max open files".len()..].split_whitespace();
        assert_eq!(values.next(), values.next(), "soft equals hard");
    }
}
