//! Runs the commands of README, "Getting started" and "Tenants" in order, isolated in Linux namespaces. Only cargo is
//! skipped, because the programs are already built.

use crate::documents::parts;
use crate::sources::root;
use bifro_tests::foreign::{has, may_unshare};
use bifro_tests::process::{binaries, fresh_dir};
use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

/// Seconds for a whole page.
const PATIENCE_S: &str = "300";

/// Whether the user may do everything, as the nodes of a cluster with a network each need it.
fn is_root() -> bool {
    // SAFETY: it only returns a number.
    unsafe { libc::geteuid() == 0 }
}

/// A command that runs in fresh namespaces with a private network. They end with their first process or at a timeout.
/// `None` if the user may not create namespaces.
fn machine() -> Option<Command> {
    let mut flags = vec!["--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"];
    flags.extend((!is_root()).then_some("--map-root-user"));
    let mut command = Command::new("timeout");
    command.args([PATIENCE_S, "unshare"]).args(&flags);
    (has(&["bash", "grep", "ip", "mount", "sed"]) && may_unshare(&flags)).then_some(command)
}

/// Types `first`, and then all commands of a page, with its configuration as node.toml. Returns what was to be seen.
fn follow(page: &str, first: &str) -> Option<String> {
    let mut machine = machine()?;
    let text = fs::read_to_string(root().join(page)).expect("there is such a page");
    let (_, blocks) = parts(&text);
    let all = |wanted: &str| {
        let lines = blocks.iter().filter(|(language, _)| *language == wanted).flat_map(|(_, lines)| lines);
        lines.map(|line| format!("{line}\n")).collect::<String>()
    };
    // Such names directories have.
    let dir = fresh_dir("Erste Schritte für alle");
    let write = |name: &str, text: &str| fs::write(dir.join(name), text).expect("the directory is ours");
    write("node.toml", &all("toml"));
    write("typed", &format!("{first}\n{}", all("sh")));
    write("heard", "");
    symlink(root().join("tests/tests/quick_start/terminal.sh"), dir.join("cargo")).expect("the directory is ours");
    fs::create_dir(dir.join("scripts")).expect("the directory is ours");
    fs::copy(root().join("scripts/cluster.sh"), dir.join("scripts/cluster.sh")).expect("the directory is ours");
    let session = "mount -t tmpfs none /run; ip link set lo up; PATH=$PWD:$PATH; source ./typed; cat heard";
    machine.args(["bash", "-exc", session]).current_dir(&dir);
    machine.env("CHECKOUT", root()).env("BUILT", binaries());
    machine.env("BIFRO_URING", binaries().join("bifro-uring")).env("BIFROCTL", binaries().join("bifroctl"));
    let output = machine.output().expect("unshare runs");
    let told = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned()).concat();
    assert!(output.status.success(), "{page}, in {}:\n{told}", dir.display());
    fs::remove_dir_all(&dir).expect("the directory is ours");
    Some(told)
}

#[test]
fn the_readme_leads_to_a_first_message() {
    let Some(seen) = follow("README.md", "") else { return };
    assert!(seen.lines().any(|line| line == "greetings/world hello"), "{seen}");
}

#[test]
fn getting_started_works_as_typed() {
    if !has(&["find", "mosquitto_pub", "mosquitto_sub", "openssl", "script", "setsid"]) {
        return;
    }
    if !is_root() {
        bifro_tests::skip("a network for each node needs root");
        return;
    }
    let Some(seen) = follow("docs/getting-started.md", "") else { return };
    let messages = ["greetings/world hello", "greetings/world hello from node 1", "for later", "state off"];
    for message in messages.into_iter().chain(["greetings/world still here"]) {
        assert!(seen.lines().any(|line| line == message), "{message:?} was not to be seen:\n{seen}");
    }
}

#[test]
fn a_customers_life_works_as_typed() {
    const PAGE: &str = "docs/tenants.md";
    let Some(seen) = follow(PAGE, r#"cargo build --locked; PATH="$PWD/target/debug:$PATH""#) else { return };
    let text = fs::read_to_string(root().join(PAGE)).expect("there is such a page");
    let shown = parts(&text).1.into_iter().filter(|(language, _)| *language == "text").flat_map(|(_, lines)| lines);
    let mut lines = seen.lines();
    for expected in shown.chain(["tenants deleted: 1", "exit code 3"]) {
        assert!(lines.any(|line| line == expected), "{expected:?} was not to be seen in its place:\n{seen}");
    }
    assert!(seen.lines().any(|line| line == "users added: 2, changed: 0"), "{seen}");
    // Midnight may divide the messages between two rows.
    let received = seen.lines().filter_map(|line| line.split_once(",acme,")?.1.split(',').next()?.parse::<u64>().ok());
    assert_eq!(received.sum::<u64>(), 3, "{seen}");
}
