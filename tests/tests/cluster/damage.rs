//! One node of three has a bad disk. Nothing acknowledged is lost, and the node heals without a command.

use super::departures::bifroctl;
use super::harm::{Harm, stored_files};
use super::ranges::{list, text};
use super::recovery::{publish_to_all, recover_all, seeds, until_equal};
use super::replication::{leave_sessions, payload, resume, until_replicated};
use bifro_core::client::Version::V5;
use bifro_core::message::QoS::AtLeastOnce;
use bifro_tests::cluster::{cluster_with, id};
use bifro_tests::process::{Crashed, binaries};
use bifro_tests::release::{released, three, until_served};
use bifro_tests::{Broker, Client, PATIENCE, until};
use std::path::{Path, PathBuf};
use std::time::Instant;

fn until_healed(node: &Broker) {
    until("all ranges are well", || {
        list(node, &["--kind", "inbox"]).iter().all(|range| text(range, "health") == "well")
    });
    until_equal(node);
    assert_eq!(node.metric("bifro_replicas_refilling"), 0.0);
}

/// The largest file with this in its path.
fn largest(dir: &Path, kind: &str) -> PathBuf {
    let files = stored_files(&dir.join("data")).into_iter().filter(|file| file.to_string_lossy().contains(kind));
    files.max_by_key(|file| file.metadata().map_or(0, |found| found.len())).unwrap_or_else(|| panic!("no {kind}"))
}

fn assert_delivered(node: &Broker, payloads: &[String]) {
    for turn in 0..16 {
        let (mut client, is_present) = resume(node, &format!("s{turn}"));
        assert!(is_present, "s{turn}");
        let mut received = Vec::new();
        while received.last() != payloads.last() {
            received.push(payload(&mut client));
        }
        // A publish during an election may be repeated.
        received.dedup();
        assert!(received == payloads, "s{turn} has {} of {} messages", received.len(), payloads.len());
    }
}

/// Harms one kind of file after the other. In the end, the harmed node is the only source of all data.
fn heals(harm: Harm) {
    let mut nodes = cluster_with(3, "[node]\nmemory_budget_mib = 128\n[store]\nranges = 8\ncheckpoint_mib = 16\n");
    until_replicated(&nodes);
    leave_sessions(&nodes[1], 16);
    let mut publisher = Client::connect(nodes[1].tcp(), V5, "retainer");
    publisher.publish("kept", b"value", AtLeastOnce, true);
    drop(publisher.recv());
    let mut payloads = Vec::new();
    while payloads.len() < 12 || !nodes[0].dir.join("data/kv/keyspaces/1/v1").exists() {
        assert!(payloads.len() < 60, "no table is written");
        let payload = format!("{:04}", payloads.len()).repeat(20_000);
        publish_to_all(&nodes[1], "p", &payload);
        payloads.push(payload);
        if payloads.len() >= 12 {
            std::thread::sleep(PATIENCE / 10);
        }
    }
    // The first node has founded the cluster alone, so an empty log would make it the only voter again.
    let mut victim = nodes.remove(0);
    for (repairs, kind) in (1..).zip(["/tables/", ".jnl", ".raftlog", "keyspaces/1/current"]) {
        payloads.push(kind.to_owned());
        publish_to_all(&victim, "p", kind);
        let crashed = victim.crash();
        harm.apply(&largest(&crashed.dir, kind), 500);
        victim = crashed.restart();
        assert_eq!(victim.metric("bifro_store_repairs_kept"), f64::from(repairs), "{kind}");
        until_healed(&victim);
    }
    let mut subscriber = Client::connect(victim.tcp(), V5, "subscriber");
    subscriber.subscribe("kept", AtLeastOnce);
    assert_eq!(payload(&mut subscriber), "value");
    // Two damaged nodes of three need the operator's word.
    let crashed = Vec::from_iter(nodes.into_iter().map(Broker::crash));
    for (crashed, folder) in crashed.iter().flat_map(|one| [(one, "data/wal"), (one, "data/kv")]) {
        std::fs::remove_dir_all(crashed.dir.join(folder)).expect("removed");
    }
    let emptied = start_all(crashed);
    let is_stuck =
        |range| text(&range, "leader").is_empty() && text(&range, "health").matches("lacks data").count() == 2;
    until("both are named", || list(&victim, &["--kind", "inbox"]).into_iter().all(is_stuck));
    let (is_done, told) = recover_all(&victim);
    assert!(is_done && told.matches(&id(&victim)).count() == 8, "{told}");
    assert_delivered(&victim, &payloads);
    until("three replicas", || emptied.iter().all(|node| node.metric("bifro_replicas_refilling") == 0.0));
    until_healed(&victim);
}

fn start_all(crashed: Vec<Crashed>) -> Vec<Broker> {
    Vec::from_iter(crashed.into_iter().map(Crashed::begin_again)).into_iter().map(Broker::until_ready).collect()
}

#[test]
fn deleted_files_heal() {
    heals(Harm::Delete);
}

#[test]
fn files_that_are_cut_short_heal() {
    heals(Harm::Cut);
}

#[test]
fn flipped_bits_heal() {
    heals(Harm::Flip);
}

#[test]
fn a_replica_without_its_log_neither_counts_nor_elects_one_that_lags() {
    let (_, mut nodes) = seeds(3);
    leave_sessions(&nodes[0], 16);
    let lagging = nodes.remove(2).stop();
    publish_to_all(&nodes[0], "p", "on two disks");
    let (damaged, intact) = (nodes.remove(1).crash(), nodes.remove(0).crash());
    std::fs::remove_dir_all(damaged.dir.join("data/wal")).expect("removed");
    // They wait for leaders before they are ready.
    let nodes = start_all(vec![lagging, damaged]);
    for range in list(&nodes[0], &["--kind", "inbox"]) {
        let health = text(&range, "health");
        assert!(
            health.starts_with("no leader") && health.contains(&format!("{} lacks data", id(&nodes[1]))),
            "{health}"
        );
    }
    let since = Instant::now();
    until("they outlast the time after which a replica without a leader is deleted", || {
        assert_eq!(nodes[1].metric("bifro_replicas_refilling"), 8.0);
        since.elapsed() > bifro_core::timing::REMOVAL_SILENCE
    });
    let intact = intact.restart();
    until_healed(&nodes[1]);
    let (is_safe, told) =
        bifroctl(&["node", "can-stop", &id(&intact), "--admin", &intact.address("admin").to_string()]);
    assert!(is_safe, "{told}");
    drop(intact);
    assert_delivered(&nodes[1], &["on two disks".to_owned()]);
}

#[test]
fn a_running_node_finds_damage_that_nobody_reads_and_restarts_to_repair_it() {
    let (_, nodes) = seeds(3);
    leave_sessions(&nodes[0], 16);
    publish_to_all(&nodes[0], "p", "before");
    Harm::Flip.apply(&largest(&nodes[2].dir, ".raftlog"), 500);
    nodes[2].wait_for_log("the finding", |line| line.contains("raftlog is damaged") && line.contains("restarts"));
    until("it is ready again", || nodes[2].log_lines().iter().filter(|line| line.contains("\"ready\"")).count() == 2);
    until_healed(&nodes[0]);
    assert!(nodes[2].dir.join("data/damaged/1/wal").exists());
    assert_delivered(&nodes[0], &["before".to_owned()]);
}

#[test]
fn peers_of_the_previous_release_refill_a_node_and_a_downgrade_is_no_damage() {
    let Some(previous) = released() else { return };
    let (mut nodes, current) = (three(&previous), binaries().join("bifro-uring"));
    leave_sessions(&nodes[0], 16);
    let mut payloads = Vec::new();
    let steps = [(&current, None), (&current, Some(Harm::Cut)), (&previous, None), (&current, None)];
    for (step, (program, harm)) in steps.into_iter().enumerate() {
        payloads.push(step.to_string());
        publish_to_all(&nodes[0], "p", &payloads[step]);
        let crashed = nodes.remove(2).crash();
        harm.iter().for_each(|harm| harm.apply(&largest(&crashed.dir, ".raftlog"), 500));
        nodes.push(crashed.restart_as(program));
        until_served(&nodes);
        until_equal(&nodes[2]);
    }
    assert_eq!(nodes[2].metric("bifro_store_repairs_kept"), 1.0);
    drop(nodes.remove(0));
    assert_delivered(&nodes[1], &payloads);
}
