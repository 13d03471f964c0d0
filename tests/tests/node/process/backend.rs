//! `node.io`: which back end a node chooses, and what it says about it.

use super::container::{assert_delivers, under};
use super::environment::LISTENER;
use bifro_tests::foreign::{has, may_mount};
use bifro_tests::seccomp::{self, Action, IO_URING};
use bifro_tests::{Broker, PATIENCE, http, process};
use std::process::Command;

fn launch(mut command: Command, mode: &str) -> Broker {
    command.env("BIFRO_NODE__IO", mode);
    Broker::begin_by(command, 2, LISTENER)
}

fn filtered(calls: &[libc::c_long], action: Action) -> Command {
    let mut command = under(&["env"], "bifro-uring");
    seccomp::refuse(&mut command, calls, action);
    command
}

/// Checks that the node works on `backend`, and returns its warnings about a fallback.
fn assert_runs_on(broker: Broker, backend: &str) -> Vec<String> {
    let broker = broker.until_ready();
    broker.wait_for_log("the back end", |line| line.contains(&format!("\"io\":\"{backend}\"")));
    let metrics = http::get(broker.address("admin"), "/metrics").body;
    assert!(metrics.contains(&format!("bifro_io_info{{backend=\"{backend}\"}} 1")));
    assert_delivers(&broker);
    let warnings = broker.log_lines().into_iter().filter(|line| line.contains("using epoll")).collect();
    assert!(broker.terminate().success());
    warnings
}

#[test]
fn auto_prefers_io_uring() {
    let (backend, warnings) = if seccomp::is_io_uring_refused() { ("epoll", 1) } else { ("io_uring", 0) };
    assert_eq!(assert_runs_on(launch(process::broker_command(), "auto"), backend).len(), warnings);
}

#[test]
fn auto_falls_back_and_says_why_in_one_line() {
    if !has(&["prlimit"]) {
        return;
    }
    for (command, cause) in [
        (filtered(&IO_URING, Action::Errno(libc::EPERM)), "seccomp"),
        (filtered(&IO_URING, Action::Errno(libc::ENOSYS)), "seccomp"),
        (filtered(&IO_URING, Action::Kill), "the caller is killed"),
        (filtered(&[libc::SYS_io_uring_enter], Action::Errno(libc::EPERM)), "seccomp"),
        (filtered(&[libc::SYS_io_uring_register], Action::Errno(libc::EINVAL)), "is refused"),
        (under(&["prlimit", "--memlock=65536"], "bifro-uring"), "LimitMEMLOCK"),
    ] {
        let warnings = assert_runs_on(launch(command, "auto"), "epoll");
        assert!(
            matches!(&warnings[..], [one] if one.contains(cause) && one.contains("more system calls")),
            "{warnings:?}"
        );
    }
}

#[test]
fn nodes_with_many_shards_start_within_the_usual_limit_of_locked_memory() {
    if !has(&["prlimit", "setpriv"]) || !may_mount() || seccomp::is_io_uring_refused() {
        return;
    }
    // Root is exempt only through this capability. No other process of root is charged.
    let limited = ["prlimit", "--memlock=8388608", "setpriv", "--bounding-set=-ipc_lock", "--inh-caps=-ipc_lock"];
    let first = Broker::begin_by(under(&limited, "bifro-uring"), 16, LISTENER).until_ready();
    let warnings = assert_runs_on(Broker::begin_by(under(&limited, "bifro-uring"), 16, LISTENER), "epoll");
    assert!(matches!(&warnings[..], [one] if one.contains("other processes of this user")), "{warnings:?}");
    assert_runs_on(first, "io_uring");
}

#[test]
fn an_explicit_choice_is_kept() {
    assert!(assert_runs_on(launch(filtered(&IO_URING, Action::Kill), "epoll"), "epoll").is_empty());
    let mut refused = launch(filtered(&IO_URING, Action::Errno(libc::EPERM)), "io_uring");
    refused.wait_for_log("the refusal", |line| line.contains("node.io = \"io_uring\", but io_uring_setup"));
    assert_eq!(refused.wait(PATIENCE).code(), Some(1));
    assert!(!refused.dir.join("data").exists());
}

#[test]
fn without_sys_a_node_runs_on_epoll() {
    let hide = ["unshare", "--mount", "sh", "-c", "mount -t tmpfs none /sys && exec \"$@\"", "sh"];
    if !may_mount() {
        return;
    }
    let broker = Broker::start_under(&hide, 1, "[[listener]]\nprotocol = \"tcp\"\nbind = \"127.0.0.1:0\"\n");
    broker.wait_for_log("the reason", |line| line.contains("using epoll") && line.contains("mount /sys"));
}
