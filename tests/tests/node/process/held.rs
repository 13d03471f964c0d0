//! A shard whose thread is not run for a while, as on a crowded host or in a paused container, goes on when it is let.
//! Here the thread is held on purpose, at each of its system calls in turn.

use bifro_core::client::Version;
use bifro_mqtt::packet::Packet;
use bifro_tests::{Broker, Client, PATIENCE, http, process};
use std::fs;
use std::time::{Duration, Instant};

/// What a thread may miss on a busy host.
const HOLD: Duration = Duration::from_millis(120);

/// System calls after which it is held: more than one round of the shard's loop has.
const CALLS: usize = 24;

/// A thread of a broker that stops at its system calls.
pub(super) struct Traced {
    thread: libc::pid_t,
}

impl Traced {
    /// The first shard's. Returns when it has stopped.
    pub(super) fn shard_of(broker: &Broker) -> Self {
        let tasks = format!("/proc/{}/task", broker.pid());
        let threads = fs::read_dir(&tasks).expect("the broker lives").map(|entry| entry.expect("a thread").path());
        let shards = threads.filter(|path| fs::read_to_string(path.join("comm")).is_ok_and(|name| name == "shard-0\n"));
        // The executor's thread for blocking work has the same name, and never runs.
        let ran = |path: &std::path::PathBuf| -> u64 {
            let line = fs::read_to_string(path.join("schedstat")).expect("the kernel counts");
            line.split(' ').next().and_then(|ran| ran.parse().ok()).expect("a number")
        };
        let busiest = shards.max_by_key(ran).expect("the broker has a shard");
        let name = busiest.file_name().and_then(|name| name.to_str()).expect("a number");
        let traced = Self { thread: name.parse().expect("a number") };
        traced.ask(libc::PTRACE_SEIZE, libc::PTRACE_O_TRACESYSGOOD);
        traced.ask(libc::PTRACE_INTERRUPT, 0);
        assert!(traced.stops(|| {}), "it can be stopped");
        traced
    }

    fn try_ask(&self, what: libc::c_uint, data: libc::c_int) -> bool {
        // SAFETY: none of these requests reads or writes memory of this process.
        unsafe { libc::ptrace(what, self.thread, 0_usize, data as usize) == 0 }
    }

    fn ask(&self, what: libc::c_uint, data: libc::c_int) {
        assert!(self.try_ask(what, data), "ptrace: {}", std::io::Error::last_os_error());
    }

    /// Whether it comes to its next stop in time. `meanwhile` is called over and over.
    fn stops(&self, mut meanwhile: impl FnMut()) -> bool {
        let deadline = Instant::now() + PATIENCE;
        while Instant::now() < deadline {
            // SAFETY: a null status is not written.
            let stopped = unsafe { libc::waitpid(self.thread, std::ptr::null_mut(), libc::WNOHANG | libc::__WALL) };
            if stopped == self.thread {
                return true;
            }
            meanwhile();
        }
        false
    }
}

/// Lets it run on, for good. Who is still traced cannot be waited for.
impl Drop for Traced {
    fn drop(&mut self) {
        if !self.try_ask(libc::PTRACE_DETACH, 0) && self.try_ask(libc::PTRACE_INTERRUPT, 0) && self.stops(|| {}) {
            self.try_ask(libc::PTRACE_DETACH, 0);
        }
    }
}

#[test]
fn a_shard_that_was_held_after_any_system_call_goes_on() {
    let broker = Broker::start(1, "");
    let mut client = Client::connect(broker.tcp(), Version::V311, "patient");
    let shard = Traced::shard_of(&broker);
    let mut ping = || {
        client.send(&Packet::PingReq);
        let _ = client.recv_within(Duration::from_millis(1));
    };
    // Each system call is two stops: on the way in and on the way out.
    for call in 0..CALLS {
        for stop in ["enters", "leaves"] {
            shard.ask(libc::PTRACE_SYSCALL, 0);
            assert!(
                shard.stops(&mut ping),
                "the shard sleeps, held {call} times, and never {stop} its next system call"
            );
        }
        std::thread::sleep(HOLD);
    }
    drop(shard);
    while client.recv_within(Duration::from_millis(50)).is_some() {}
    client.expect_silence();
}

#[test]
fn a_shard_that_does_not_turn_is_named_with_what_it_waits_for() {
    let dir = process::fresh_dir("held");
    let listener = "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\n";
    let config = format!("{listener}[admin]\nbind = \"127.0.0.1:0\"\nstall_s = 1\n[log]\nformat = \"json\"\n");
    fs::write(dir.join("node.toml"), config).expect("a configuration");
    let broker = Broker::start_in(1, dir);
    let shard = Traced::shard_of(&broker);
    let line = broker.wait_for_log("a stall", |line| line.contains("the shard is stalled"));
    assert!(line.contains("it was stopped from outside"), "{line}");
    assert_eq!(http::get(broker.address("admin"), "/healthz").status, 503);
    drop(shard);
    broker.wait_for_log("its end", |line| line.contains("turns again"));
    Client::connect(broker.tcp(), Version::V5, "patient").disconnect();
}
