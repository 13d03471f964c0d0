//! What containers do to a node: unknown users, volumes that it cannot write, limits of the control group.

use super::doctor::{assert_line, doctor};
use super::environment::LISTENER;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::foreign::{has, may_unshare};
use bifro_tests::{Broker, Client, PATIENCE, process};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

/// Runs a program without capabilities, passwd entry or environment, as OpenShift does.
const ARBITRARY_USER: [&str; 5] = ["unshare", "--map-user=1000620000", "--map-group=0", "env", "-i"];

/// One of the project's programs, started by `tool`.
pub(super) fn under(tool: &[&str], program: &str) -> Command {
    let mut command = Command::new(tool[0]);
    command.args(&tool[1..]).arg(process::binaries().join(program));
    command
}

#[test]
fn a_node_starts_in_a_small_address_space_and_survives_the_signals_of_other_brokers() {
    if !has(&["prlimit"]) {
        return;
    }
    for mib in [512_u64, 1_024, 1_536, 2_048] {
        let command = under(&["prlimit", &format!("--as={}", mib << 20)], "bifro-uring");
        let mut broker = Broker::launch(command, 1, Broker::directory(LISTENER, &[])).until_ready();
        broker.wait_for_log("the limit", |line| line.contains(&format!("RLIMIT_DATA is {mib} MiB")));
        Client::connect(broker.tcp(), Version::V311, "device").disconnect();
        for (signal, name) in [(libc::SIGUSR1, "SIGUSR1"), (libc::SIGUSR2, "SIGUSR2")] {
            broker.signal(signal);
            broker.wait_for_log(name, |line| line.contains(name));
        }
        broker.assert_alive();
    }
}

/// A tool that runs `script` in a mount namespace of its own.
fn with_mounts(script: &str) -> Option<[&str; 7]> {
    let tool = ["unshare", "--map-root-user", "--mount", "sh", "-ec", script, "sh"];
    (has(&["mount"]) && may_unshare(&tool[1..3])).then_some(tool)
}

pub(super) fn assert_delivers(broker: &Broker) {
    let mut subscriber = Client::connect(broker.tcp(), Version::V5, "subscriber");
    subscriber.subscribe("t", QoS::AtLeastOnce);
    assert!(!Client::connect(broker.tcp(), Version::V5, "publisher").publish_acked("t", b"hello").is_error());
    subscriber.recv_publish();
}

fn chmod(path: &Path, mode: u32) {
    fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("the test owns it");
}

/// The node and the doctor give the same reason. Dropping the result removes `dir`.
fn assert_refused(tool: &[&str], dir: &Path, reason: &str) -> Broker {
    assert_line(&doctor(under(tool, "bifroctl"), dir, 1), "FAIL  data directory", reason);
    let mut broker = Broker::launch(under(tool, "bifro-uring"), 1, dir.to_owned());
    broker.wait_for_log(reason, |line| line.contains(reason));
    assert_eq!(broker.wait(PATIENCE).code(), Some(1));
    broker
}

#[test]
fn an_arbitrary_user_runs_on_a_volume_once_it_is_writable() {
    if !may_unshare(&ARBITRARY_USER[1..3]) {
        return;
    }
    let dir = Broker::directory(LISTENER, &[]);
    let (volume, lost) = (dir.join("data"), dir.join("data/lost+found"));
    fs::create_dir_all(&lost).expect("a directory");
    chmod(&lost, 0o000);
    chmod(&volume, 0o555);
    let _refused = assert_refused(&ARBITRARY_USER, &dir, "this process runs as 1000620000:0");
    chmod(&volume, 0o775);
    doctor(under(&ARBITRARY_USER, "bifroctl"), &dir, 0);
    let broker = Broker::launch(under(&ARBITRARY_USER, "bifro-uring"), 1, dir.clone()).until_ready();
    assert_delivers(&broker);
    broker.stop();
    chmod(&volume.join("wal"), 0o000);
    let _refused = assert_refused(&ARBITRARY_USER, &dir, "data/wal belongs to");
    chmod(&volume.join("wal"), 0o700);
    chmod(&lost, 0o700);
}

#[test]
fn a_read_only_data_directory_is_refused_unless_nothing_is_kept() {
    let Some(tool) = with_mounts("mkdir -p data; mount -t tmpfs -o ro none data; exec \"$@\"") else { return };
    assert_refused(&tool, &Broker::directory(LISTENER, &[]), "is on a read-only file system; mount a writable volume");
    assert_delivers(&Broker::start_under(&tool, 1, &format!("{LISTENER}[store]\ndurability = \"volatile\"")));
}

#[test]
fn a_data_directory_in_memory_is_refused_unless_the_risk_is_named() {
    let script = "mount -t tmpfs none /mnt; export BIFRO_NODE__DATA_DIR=/mnt/data; exec \"$@\"";
    let Some(tool) = with_mounts(script) else { return };
    let mut broker = Broker::launch(under(&tool, "bifro-uring"), 1, Broker::directory(LISTENER, &[]));
    broker.wait_for_log("the refusal", |line| line.contains("is in memory (tmpfs or ramfs)"));
    assert_eq!(broker.wait(PATIENCE).code(), Some(1));
    assert_delivers(&Broker::start_under(&tool, 1, &format!("{LISTENER}[store]\ndurability = \"os\"")));
}

/// The control group is made of plain files, which takes no privileges.
#[test]
fn limits_of_the_control_group_size_the_node() {
    let Some(tool) = with_mounts(
        "g=/sys/fs/cgroup; mount -t tmpfs none $g; echo 209715200 >$g/memory.max; echo 50000 100000 >$g/cpu.max
         exec \"$@\"",
    ) else {
        return;
    };
    let broker = Broker::start_under(&tool, 0, LISTENER);
    broker.wait_for_log("one shard", |line| line.contains("\"shards\":1,"));
    broker.wait_for_metric("bifro_memory_budget_bytes", |bytes| bytes == f64::from(120 << 20));
    broker.wait_for_log("the warning", |line| line.contains("give it at least 512 MiB"));
    assert_delivers(&broker);
    let greedy = Broker::start_under(&tool, 1, &format!("{LISTENER}[node]\nmemory_budget_mib = 512"));
    greedy.wait_for_log("the warning", |line| line.contains("has 200 MiB") && line.contains("memory_budget_mib = 512"));
}

/// Each range keeps log entries and changes in memory, so the default number of ranges is the hard case.
#[test]
fn a_node_whose_budget_is_full_of_retained_messages_fits_into_a_small_container() {
    let broker =
        Broker::start_with(2, &format!("{LISTENER}[node]\nmemory_budget_mib = 307\n{}", process::DEFAULT_RANGES), &[]);
    let (mut client, payload) = (Client::connect(broker.tcp(), Version::V5, "filler"), vec![7; 60_000]);
    // The topics fill the budget, and the payloads fill their cache.
    let is_full = (0..6_000).any(|topic| {
        client.publish(&format!("t/{topic:060000}"), &payload, QoS::AtLeastOnce, true);
        matches!(client.recv().packet(), Packet::PubAck(ack) if ack.reason.is_error())
    });
    let resident_mib = broker.resident_bytes() >> 20;
    assert!(is_full && resident_mib < 512, "{resident_mib} MiB");
}
