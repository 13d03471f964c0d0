//! A backup of a cluster under load, restored into clusters of other sizes.

use super::replication::{replicated, replicated_with, resume};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::cluster::wait_for;
use bifro_tests::{Broker, Client, PATIENCE};
use serde_json::json;
use std::io::{BufRead, BufReader};
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

const SESSIONS: usize = 12;
/// Messages before the backup begins, and their size: each queue needs two pages.
const BEFORE: usize = 300;
const PAYLOAD_BYTES: usize = 8_000;

/// Publishes numbers to all sessions, and retains each on a topic of its own, until it is over or refused.
fn publish(node: &Broker, acknowledged: &AtomicUsize, is_over: &AtomicBool) {
    let mut client = Client::connect(node.tcp(), Version::V5, "publisher");
    for number in (0..).take_while(|_| !is_over.load(SeqCst)) {
        client.publish(&format!("t/{number}"), &[b'x'; PAYLOAD_BYTES], QoS::AtLeastOnce, true);
        let answer = client.recv_within(3 * PATIENCE).flatten();
        if !answer.is_some_and(|answer| matches!(answer.packet(), Packet::PubAck(ack) if !ack.reason.is_error())) {
            return;
        }
        acknowledged.store(number + 1, SeqCst);
        std::thread::sleep(Duration::from_millis(if number < BEFORE { 0 } else { 20 }));
    }
}

#[test]
fn every_message_acknowledged_before_a_backup_is_restored_although_a_node_dies_during_it() {
    let mut nodes = replicated(3);
    for n in 0..SESSIONS {
        let mut client = resume(&nodes[n % 3], &format!("s{n}")).0;
        client.subscribe("t/#", QoS::AtLeastOnce);
        client.disconnect();
    }
    let (file, doomed) = (nodes[0].dir.join("backup").to_string_lossy().into_owned(), nodes.remove(2));
    let (acknowledged, is_over) = (AtomicUsize::new(0), AtomicBool::new(false));
    let before = std::thread::scope(|scope| {
        let publisher = scope.spawn(|| publish(&nodes[1], &acknowledged, &is_over));
        while acknowledged.load(SeqCst) < BEFORE && !publisher.is_finished() {
            std::thread::sleep(Duration::from_millis(10));
        }
        let before = acknowledged.load(SeqCst);
        let backup = Api::of(&nodes[0]).command(&["backup", &file]).stdout(Stdio::null()).spawn();
        std::thread::sleep(Duration::from_millis(300));
        drop(doomed.crash());
        let status = backup.and_then(|mut backup| backup.wait());
        is_over.store(true, SeqCst);
        assert!(before >= BEFORE && status.is_ok_and(|status| status.success()));
        before
    });
    for fresh in [vec![Broker::start(1, "[store]\nranges = 3\n")], replicated(2)] {
        let api = Api::of(&fresh[0]);
        assert!(api.ctl(&["restore", &file], 0).contains(&format!("{SESSIONS} sessions, {SESSIONS} subscriptions")));
        let (last, topics) = (&fresh[fresh.len() - 1], api.column("/retained", &json!({}), "/message/topic"));
        assert!((0..before).all(|number| topics.contains(&format!("t/{number}"))), "{} retained", topics.len());
        assert_eq!(api.ok("POST /publish", &json!({ "topic": "t/new", "qos": 1 }))["receivers"], SESSIONS);
        for n in 0..SESSIONS {
            let (mut client, is_present) = resume(last, &format!("s{n}"));
            assert!(is_present);
            for (number, received) in client.recv_publishes(before).iter().enumerate() {
                let Packet::Publish(publish) = received.packet() else { panic!("not a publish: {received:?}") };
                assert_eq!((publish.topic, publish.payload.len()), (&*format!("t/{number}"), PAYLOAD_BYTES), "s{n}");
            }
        }
    }
}

#[test]
fn messages_that_an_ending_member_hands_to_one_that_was_read_already_are_in_the_backup() {
    let nodes = replicated(1);
    let (api, members) = (Api::of(&nodes[0]), ["first", "second", "third", "fourth"]);
    for member in members {
        let mut client = resume(&nodes[0], member).0;
        client.subscribe("$share/g/t/#", QoS::AtLeastOnce);
        client.disconnect();
    }
    for n in 0..40 {
        api.ok("POST /publish", &json!({ "topic": format!("t/{n}"), "qos": 1 }));
    }
    let (mut saved, mut query, mut have_ended) = (String::new(), json!({}), false);
    loop {
        let page = api.until("GET /backup", &query, |page| page["entries"].is_array());
        saved += &page["entries"].to_string();
        let unread = Vec::from_iter(members.into_iter().filter(|member| !saved.contains(&format!("\"{member}\""))));
        if !have_ended && unread.len() < members.len() {
            have_ended = true;
            assert!(!unread.is_empty(), "the members are in several ranges");
            unread.iter().for_each(|member| _ = api.ok("DELETE /session", &json!({ "client_id": member })));
        }
        let Some(cursor) = page["next_cursor"].as_str() else { break };
        query = json!({ "cursor": cursor });
    }
    assert_eq!((0..40).find(|n| !saved.contains(&format!("\"t/{n}\""))), None);
}

#[test]
fn a_backup_that_lacks_the_messages_for_a_full_group_is_saved_and_fails() {
    let nodes = replicated_with(1, "[tenant_defaults]\ninbox_messages_max = 4\n");
    let (api, file) = (Api::of(&nodes[0]), nodes[0].dir.join("backup").to_string_lossy().into_owned());
    for member in ["first", "second"] {
        let mut client = resume(&nodes[0], member).0;
        client.subscribe("$share/g/t", QoS::AtLeastOnce);
        client.disconnect();
    }
    for _ in 0..8 {
        api.ok("POST /publish", &json!({ "topic": "t", "qos": 1 }));
    }
    api.ok("DELETE /session", &json!({ "client_id": "first" }));
    let error = api.ctl(&["backup", &file], 1);
    assert!(error.contains("the backup is saved, but it may lack") && error.contains("\"default\""), "{error}");
    api.ctl(&["verify", &file], 0);
}

#[test]
fn a_node_that_has_just_come_back_leaves_no_retained_message_out_and_no_quota_hinders_the_restore() {
    let mut nodes = replicated(3);
    let (api, away) = (Api::of(&nodes[0]), nodes.remove(2).crash());
    wait_for(&nodes[0], &["alive", "alive", "dead"]);
    for batch in 0..4 {
        let message =
            |n| json!({ "topic": format!("{batch}/{n}"), "payload": "x".repeat(500), "retain": true, "qos": 1 });
        api.until("POST /publish/batch", &json!({ "messages": (0..1_000).map(message).collect::<Vec<_>>() }), |done| {
            done["failed"] == 0
        });
    }
    api.ok("PATCH /tenant", &json!({ "tenant": "default", "settings": { "quota.total_retain_topics": 5 } }));
    let (file, fresh) = (nodes[0].dir.join("backup").to_string_lossy().into_owned(), Broker::start(1, ""));
    let back = away.restart();
    assert!(Api::of(&back).ctl(&["backup", &file], 0).contains("4000 retained"));
    Api::of(&fresh).ctl(&["restore", &file], 0);
    assert_eq!(Api::of(&fresh).call("PUT /retained/message", &json!({ "topic": "one more", "payload": "x" })).0, 409);
}

#[test]
fn a_backup_just_after_the_return_of_a_node_has_no_deleted_retained_message() {
    let mut nodes = replicated(3);
    let api = Api::of(&nodes[0]);
    for batch in 0..4 {
        let message = |n| json!({ "topic": format!("t/{batch}/{n}"), "payload": "x", "retain": true, "qos": 1 });
        api.until("POST /publish/batch", &json!({ "messages": (0..1_000).map(message).collect::<Vec<_>>() }), |done| {
            done["failed"] == 0
        });
    }
    let away = nodes.remove(2).crash();
    wait_for(&nodes[0], &["alive", "alive", "dead"]);
    api.until("DELETE /retained", &json!({ "filter": "t/#", "dry_run": false }), |done| done["count"] == 0);
    api.ok("PUT /retained/message", &json!({ "topic": "kept", "payload": "x" }));
    let (file, back) = (nodes[0].dir.join("backup").to_string_lossy().into_owned(), away.restart());
    let saved = Api::of(&back).ctl(&["backup", &file], 0);
    assert!(saved.contains(" 1 retained"), "{saved}");
}

#[test]
fn a_backup_that_waits_for_a_majority_says_why_and_leaves_no_file_when_it_is_ended() {
    let mut nodes = replicated(3);
    nodes.drain(1..).for_each(|node| drop(node.crash()));
    nodes[0].wait_for_metric("bifro_ranges_unled", |unled| unled > 0.0);
    let dir = nodes[0].dir.join("backups");
    std::fs::create_dir(&dir).expect("the test's directory");
    let mut command = Api::of(&nodes[0]).command(&["backup", &dir.join("monday").to_string_lossy()]);
    let mut backup = command.stderr(Stdio::piped()).spawn().expect("the tool runs");
    let mut notes = BufReader::new(backup.stderr.take().expect("piped")).lines();
    let note = notes.next().expect("a note").expect("text");
    let files = || std::fs::read_dir(&dir).expect("the test's directory").count();
    let during = files();
    // SAFETY: it takes no pointers, and the child has not been waited for, so the id is still its own.
    assert_eq!(unsafe { libc::kill(backup.id().cast_signed(), libc::SIGTERM) }, 0);
    assert_eq!(backup.wait().expect("it ends").signal(), Some(libc::SIGTERM));
    assert!(note.starts_with("waiting: "), "{note}");
    assert_eq!((during, files()), (1, 0));
}
