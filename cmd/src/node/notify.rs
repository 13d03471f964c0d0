//! Reports the node's state to systemd (`Type=notify`), by the protocol of sd_notify(3).
//!
//! A thread extends the start timeout until the node is ready, because a restart would only begin the recovery or the
//! wait for the cluster again. After that it feeds the watchdog, but only when every shard has run since the last time.

use bifro_access::lock;
use bifro_control::cells::ShardBeat;
use bifro_core::metrics::ShardMetrics;
use rustix::time::{ClockId, clock_gettime};
use std::ffi::OsStr;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{env, io};

/// Shortest and longest interval between periodic reports.
const INTERVAL: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));
/// Each report during the start asks for this much more time.
const START_EXTENSION: Duration = Duration::from_secs(30);
/// How long a message may wait for room in the service manager's queue.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

/// The connection to the service manager. Does nothing if there is none.
#[derive(Clone)]
pub(super) struct Notifier(Option<Arc<Mutex<Service>>>);

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Starting,
    Ready,
    Reloading,
    Stopping,
}

struct Service {
    socket: UnixDatagram,
    address: SocketAddr,
    state: State,
    /// The last status line sent while ready; empty if `READY=1` still has to be sent.
    status: String,
    is_reload_refused: bool,
    has_warned: bool,
    metrics: Vec<Arc<ShardMetrics>>,
}

impl Notifier {
    /// Starts reporting if `NOTIFY_SOCKET` is set.
    ///
    /// # Errors
    /// The variable is no socket address, or the thread cannot be started.
    pub(super) fn start(metrics: &[Arc<ShardMetrics>], beats: &[Arc<ShardBeat>]) -> io::Result<Self> {
        let Some(name) = env::var_os("NOTIFY_SOCKET").filter(|name| !name.is_empty()) else { return Ok(Self(None)) };
        let service = Service::open(&name, metrics.to_vec())
            .map_err(|error| io::Error::new(error.kind(), format!("NOTIFY_SOCKET={}: {error}", name.display())))?;
        let notifier = Self(Some(Arc::new(Mutex::new(service))));
        let (periodic, beats) = (notifier.clone(), beats.to_vec());
        std::thread::Builder::new().name("notify".to_owned()).spawn(move || periodic.report_periodically(&beats))?;
        Ok(notifier)
    }

    /// Shows what the start is waiting for.
    pub(super) fn starting(&self, status: &str) {
        self.when(State::Starting, |service| service.send(&format!("STATUS={status}")));
    }

    /// The node accepts clients.
    pub(super) fn ready(&self) {
        self.when(State::Starting, Service::become_ready);
    }

    /// Reports a reload around `reload`, which returns whether the new configuration was accepted.
    pub(super) fn reloading(&self, reload: impl FnOnce() -> bool) {
        self.when(State::Ready, |service| {
            service.state = State::Reloading;
            service.send(&format!("RELOADING=1\nMONOTONIC_USEC={}\nSTATUS=reloading", monotonic_us()));
        });
        let is_accepted = reload();
        self.when(State::Reloading, |service| {
            service.is_reload_refused = !is_accepted;
            service.become_ready();
        });
    }

    /// The node shuts down, and needs at most `timeout` for that.
    pub(super) fn stopping(&self, timeout: Duration) {
        self.with(|service| {
            service.state = State::Stopping;
            service.send(&format!("STOPPING=1\nEXTEND_TIMEOUT_USEC={}\nSTATUS=closing sessions", timeout.as_micros()));
        });
    }

    fn report_periodically(&self, beats: &[Arc<ShardBeat>]) {
        let watchdog = watchdog_timeout();
        let interval = watchdog.map_or(INTERVAL.1, |timeout| (timeout / 4).clamp(INTERVAL.0, INTERVAL.1));
        let mut fed_at = vec![Duration::ZERO; beats.len()];
        loop {
            self.with(|service| match service.state {
                State::Starting => service.send(&format!("EXTEND_TIMEOUT_USEC={}", START_EXTENSION.as_micros())),
                State::Ready => service.report_ready(),
                State::Reloading | State::Stopping => {}
            });
            let latest: Vec<Duration> = beats.iter().map(|beat| beat.last()).collect();
            if watchdog.is_some() && latest.iter().zip(&fed_at).all(|(latest, fed_at)| latest > fed_at) {
                fed_at = latest;
                self.with(|service| service.send("WATCHDOG=1"));
            }
            std::thread::sleep(interval);
        }
    }

    fn when(&self, state: State, act: impl FnOnce(&mut Service)) {
        self.with(|service| {
            if service.state == state {
                act(service);
            }
        });
    }

    fn with(&self, act: impl FnOnce(&mut Service)) {
        if let Some(service) = &self.0 {
            act(&mut lock(service));
        }
    }
}

impl Service {
    fn open(name: &OsStr, metrics: Vec<Arc<ShardMetrics>>) -> io::Result<Self> {
        let address = match name.as_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name)?,
            None => SocketAddr::from_pathname(name)?,
        };
        let socket = UnixDatagram::unbound()?;
        socket.set_write_timeout(Some(SEND_TIMEOUT))?;
        let (state, status) = (State::Starting, String::new());
        Ok(Self { socket, address, state, status, is_reload_refused: false, has_warned: false, metrics })
    }

    fn become_ready(&mut self) {
        self.state = State::Ready;
        self.status.clear();
        self.report_ready();
    }

    fn report_ready(&mut self) {
        let connections: u64 = self.metrics.iter().map(|shard| shard.connections.read()).sum();
        let mut status = format!("ready, connections: {connections}");
        if self.metrics.iter().any(|shard| shard.ranges_unled.read() > 0) {
            status += "; some ranges have no leader";
        }
        if self.is_reload_refused {
            status += "; the last reload was refused, see the log";
        }
        if status != self.status {
            let ready = if self.status.is_empty() { "READY=1\n" } else { "" };
            let message = format!("{ready}STATUS={status}");
            self.status = status;
            self.send(&message);
        }
    }

    fn send(&mut self, message: &str) {
        let Err(error) = self.socket.send_to_addr(message.as_bytes(), &self.address) else { return };
        self.status.clear();
        if !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(%error, "the service manager cannot be reached at NOTIFY_SOCKET");
        }
    }
}

/// `WatchdogSec=` of the unit, if it applies to this process.
fn watchdog_timeout() -> Option<Duration> {
    if env::var("WATCHDOG_PID").is_ok_and(|pid| pid.parse() != Ok(std::process::id())) {
        return None;
    }
    env::var("WATCHDOG_USEC").ok()?.parse().ok().filter(|us| *us > 0).map(Duration::from_micros)
}

/// `CLOCK_MONOTONIC`, by which systemd matches a reload with its request.
fn monotonic_us() -> i64 {
    let time = clock_gettime(ClockId::Monotonic);
    time.tv_sec * 1_000_000 + time.tv_nsec / 1_000
}
