//! The harness of the process-level tests: real brokers as child processes, and clients that can do everything a real
//! client can, and everything it must not.

pub mod api;
pub mod client;
pub mod cluster;
pub mod curve;
pub mod foreign;
pub mod history;
pub mod http;
pub mod load;
pub mod process;
pub mod release;
pub mod repeater;
pub mod seccomp;
pub mod sparkplug;
pub mod stream;
pub mod tls;
pub mod websocket;

pub use client::{Client, ConnectOptions, Received};
pub use process::Broker;

/// How long a test waits for anything that should happen at once.
pub const PATIENCE: std::time::Duration = std::time::Duration::from_secs(10);

/// The pause between two checks of a condition. Many checks make a broker render a whole page.
pub const POLL: std::time::Duration = std::time::Duration::from_millis(50);

/// Waits for a condition, which may need a failover.
///
/// # Panics
/// If it is not met in time.
#[track_caller]
pub fn until(what: &str, mut is_met: impl FnMut() -> bool) {
    let began = std::time::Instant::now();
    while !is_met() {
        assert!(began.elapsed() < 3 * PATIENCE, "waited in vain until {what}");
        std::thread::sleep(POLL);
    }
}

/// Announces that a test skips its work. The harness swallows what a passing test prints with `eprintln!`, so this
/// writes to standard error itself. `scripts/ci.sh` collects these lines.
pub fn skip(reason: &str) {
    skip_as(std::thread::current().name().unwrap_or_default(), reason);
}

/// As [`skip`], under a name that several tests share.
pub fn skip_as(name: &str, reason: &str) {
    let line = format!("SKIPPED {name}: {reason}\n");
    let _ = std::io::Write::write_all(&mut std::io::stderr(), line.as_bytes());
}
