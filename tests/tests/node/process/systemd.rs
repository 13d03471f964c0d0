//! What a node reports to its service manager, played here by a socket of the test.

use super::environment::{LISTENER, launch};
use super::held::Traced;
use bifro_core::client::Version;
use bifro_tests::{Broker, Client, PATIENCE};
use std::net::UdpSocket;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::{Duration, Instant};

struct Systemd(UnixDatagram);

impl Systemd {
    fn start(config: &str) -> (Self, Broker) {
        let dir = Broker::directory(config, &[]);
        let path = dir.join("notify");
        let systemd = Self(UnixDatagram::bind(&path).expect("a socket"));
        (systemd, launch(dir, &[("NOTIFY_SOCKET", &path.to_string_lossy()), ("WATCHDOG_USEC", "2000000")]))
    }

    /// The next message that contains `wanted`.
    fn receive(&self, wanted: &str, timeout: Duration) -> Option<String> {
        let (deadline, mut buffer) = (Instant::now() + timeout, [0; 1024]);
        loop {
            self.0.set_read_timeout(Some(deadline.checked_duration_since(Instant::now())?)).ok()?;
            let Ok(length) = self.0.recv(&mut buffer) else { continue };
            let message = String::from_utf8_lossy(&buffer[..length]);
            if message.contains(wanted) {
                return Some(message.into_owned());
            }
        }
    }

    fn expect(&self, wanted: &str) -> String {
        self.receive(wanted, 3 * PATIENCE).unwrap_or_else(|| panic!("no message with {wanted}"))
    }
}

/// A seed that never answers, and the configuration of a node that waits for it.
pub(super) fn silent_cluster() -> (UdpSocket, String) {
    let seed = UdpSocket::bind("127.0.0.1:0").expect("a socket");
    let address = seed.local_addr().expect("it is bound");
    (seed, format!("{LISTENER}[cluster]\nbind = \"127.0.0.1:0\"\nseeds = [\"{address}\"]\n"))
}

#[test]
fn start_reload_and_stop_are_reported() {
    let (systemd, broker) = Systemd::start(LISTENER);
    systemd.expect("STATUS=recovering");
    systemd.expect("READY=1");
    let mut broker = broker.until_ready();
    let client = Client::connect(broker.tcp(), Version::V5, "counted");
    systemd.expect("connections: 1");
    for is_refused in [false, true] {
        broker.signal(libc::SIGHUP);
        assert!(systemd.expect("RELOADING=1").contains("MONOTONIC_USEC="));
        assert_eq!(systemd.expect("READY=1").contains("reload was refused"), is_refused);
        std::fs::write(broker.dir.join("node.toml"), "[broken").expect("a file");
    }
    client.disconnect();
    broker.signal(libc::SIGTERM);
    assert!(systemd.expect("STOPPING=1").contains("EXTEND_TIMEOUT_USEC=36000000"));
    assert!(broker.wait(PATIENCE).success());
}

#[test]
fn the_watchdog_is_not_fed_while_one_shard_is_stopped() {
    let (systemd, broker) = Systemd::start(LISTENER);
    systemd.expect("READY=1");
    systemd.expect("WATCHDOG=1");
    let shard = Traced::shard_of(&broker);
    // Beats from before the stop may still be reported.
    assert!((0..5).any(|_| systemd.receive("WATCHDOG=1", Duration::from_secs(3)).is_none()));
    drop(shard);
    systemd.expect("WATCHDOG=1");
}

#[test]
fn a_long_start_keeps_extending_its_timeout() {
    let (_seed, config) = silent_cluster();
    let dir = Broker::directory(&config, &[]);
    let name = format!("bifro-notify-{}", std::process::id());
    let address = SocketAddr::from_abstract_name(&name).expect("a short name");
    let systemd = Systemd(UnixDatagram::bind_addr(&address).expect("a socket"));
    let _broker = launch(dir, &[("NOTIFY_SOCKET", &format!("@{name}"))]);
    systemd.expect("STATUS=waiting for the cluster");
    for _ in 0..3 {
        assert_eq!(systemd.expect(""), "EXTEND_TIMEOUT_USEC=30000000");
    }
}

#[test]
fn a_missing_socket_is_a_warning() {
    let dir = Broker::directory(LISTENER, &[]);
    let missing = dir.join("missing");
    let broker = launch(dir, &[("NOTIFY_SOCKET", &missing.to_string_lossy())]).until_ready();
    assert_eq!(broker.log_lines().iter().filter(|line| line.contains("NOTIFY_SOCKET")).count(), 1);
}
