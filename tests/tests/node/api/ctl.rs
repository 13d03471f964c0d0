//! The commands of `bifroctl` that use the API.

use super::{HOSTILE, connect, kept, node, of_user, text};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::api::Api;
use bifro_tests::{Broker, Client};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader};
use std::process::Stdio;

#[test]
fn each_command_does_its_work_and_its_exit_code_says_how_it_went() {
    let (broker, api) = node();
    let _hostile = Client::connect(broker.tcp(), Version::V5, HOSTILE);
    connect(&broker, &kept("away")).disconnect();
    for (line, code, expected) in [
        ("clients", 0, "a\"'<b>\\u001b[2J\\u000a\\u202e/+#&=%41"),
        ("clients show away", 0, "session\n  address"),
        ("clients show nobody", 3, "has no client with the id \"nobody\""),
        ("clients --node n1 show away", 1, "is for the list"),
        ("subs add away t/# -q 1", 0, "subscriptions added: 1"),
        ("subs --topic t/a", 0, "t/#     1    yes"),
        ("publish -t t/a -m hello -q 1 -r --expiry 1h", 0, "receivers: 1"),
        ("publish -t t/# -m hello", 1, "topic: "),
        ("sessions --queued-min 1", 0, "away"),
        ("sessions clear away --limit 1", 1, "--limit does not apply"),
        ("sessions end away --limit 1", 1, "--limit does not apply"),
        ("subs remove away t/# --limit 1", 1, "--limit does not apply"),
        ("retained --limit 1 delete --filter # --yes", 1, "--limit does not apply"),
        ("clients refusals --user alice", 1, "--user does not apply"),
        ("range show inbox:999", 3, "has a replica of inbox:999"),
        ("sessions peek away --limit 1", 0, "hello"),
        ("sessions clear away", 0, "messages dropped: 1"),
        ("subs remove away t/#", 0, "subscriptions removed: 1"),
        ("sessions end away", 0, "sessions ended: 1"),
        ("sessions show away", 3, "no persistent session"),
        ("retained set -t t/b -m x", 0, "messages set: 1"),
        ("retained --filter t/+", 0, "t/b"),
        ("retained get t/a", 0, "hello"),
        ("retained delete --filter t/#", 0, "messages that match: 2"),
        ("retained delete t/a", 0, "messages deleted: 1"),
        ("retained delete --filter t/# --yes", 0, "messages deleted: 1"),
        ("ban add --address 10.0.0.0/8 --for 2h --reason scans", 0, "bans added: 1"),
        ("ban", 0, "scans"),
        ("ban remove --address 10.0.0.0/8", 0, "bans removed: 1"),
        ("tenants set acme session_owner=client_id quota.total_connections=1_000", 0, "settings changed: 2"),
        ("tenants set acme maximum_qos=3", 1, "settings.maximum_qos: 3 is out of range"),
        ("tenants unset acme session_owner", 0, "settings changed: 1"),
        ("tenants show acme --json", 0, "\"source\":\"api\",\"used\":0,\"value\":1000"),
        ("tenants", 0, "acme"),
        ("top -C 1", 0, "1 clients, 0 sessions"),
        ("kick", 2, "required"),
        ("kick --all", 0, "clients disconnected: 1"),
    ] {
        let output = api.ctl(&line.split(' ').collect::<Vec<_>>(), code);
        assert!(output.contains(expected) && !output.contains(['\u{1b}', '\u{202e}']), "{line}: {output}");
    }
}

#[test]
fn address_and_key_come_from_the_environment_or_a_file() {
    let (broker, open) = node();
    let admin =
        Api { key: Some(open.ctl(&["keys", "add", "root", "--role", "admin"], 0).trim().to_owned()), ..open.clone() };
    assert!(open.ctl(&["clients"], 4).contains("BIFROCTL_KEY"));
    let viewer = admin.with_new_key("eve", "viewer", None);
    let from_file = |content: &str| {
        std::fs::write(broker.dir.join("bifroctl.toml"), content).expect("the test's directory");
        let output = open
            .command(&["clients"])
            .env_remove("BIFROCTL_URL")
            .env("XDG_CONFIG_HOME", &broker.dir)
            .output()
            .expect("it runs");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    let (url, key) = (format!("\u{feff}url = \"http://{}/\"\r\n", open.address), viewer.key.as_deref().expect("a key"));
    assert_eq!(from_file(&format!("{url}key = \"{key}\"\r\n")), (Some(0), "none\n".to_owned()));
    let (code, error) = from_file(&format!("{url}key = {key}\r\n"));
    assert!(code == Some(1) && error.contains("bifroctl.toml:2") && !error.contains(key), "{error}");
    viewer.ctl(&["kick", "--all"], 4);
    let listed: Vec<Value> =
        admin.ctl(&["keys", "--json"], 0).lines().map(|line| serde_json::from_str(line).expect("JSON")).collect();
    assert!(listed.len() == 2 && listed.iter().all(|key| key["used_at"].is_string()), "{listed:?}");
    admin.ctl(&["keys", "revoke", "eve"], 0);
    viewer.ctl(&["clients"], 4);
}

#[test]
fn streams_are_printed_line_by_line() {
    let (broker, api) = node();
    let follow = |arguments: &[&str]| {
        let mut child =
            api.command(arguments).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("it starts");
        let first = BufReader::new(child.stderr.take().expect("it is piped")).lines().next();
        assert_eq!(first.and_then(Result::ok).as_deref(), Some("listening"));
        child
    };
    let children = [&["presence", "-C", "1"][..], &["trace", "c", "-C", "1"], &["tail", "t/#", "-C", "1"]].map(follow);
    Client::connect(broker.tcp(), Version::V5, "c").publish_acked("t/\u{202e}", b"a\nb");
    let expected = [
        " n0 default/c connected address=127.0.0.1:",
        " n0 -/c -> CONNECT clean_start=yes",
        "topic=t/\\u202e qos=1 payload=a\\u000ab\n",
    ];
    for (child, expected) in children.into_iter().zip(expected) {
        let output = String::from_utf8(child.wait_with_output().expect("it ends").stdout).expect("text");
        assert!(output.contains(expected), "{output}");
    }
}

/// Entries of format 1, which every release must restore and write again.
const RECORDED: &str = include_str!("../../../fixtures/backup-1.jsonl");

fn entries(backup: &str) -> Vec<String> {
    let lines = backup.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    let mut entries: Vec<_> =
        lines.flat_map(|line| line["data"]["entries"].as_array().cloned().unwrap_or_default()).collect();
    entries
        .iter_mut()
        .filter_map(|entry| entry.pointer_mut("/session/expires_in_s"))
        .for_each(|left| *left = left.is_null().into());
    let mut entries: Vec<_> = entries.iter().map(Value::to_string).collect();
    entries.sort_unstable();
    entries
}

#[test]
fn a_backup_of_format_1_is_restored_whole() {
    let (broker, open) = node();
    let path = |name: &str| broker.dir.join(name).to_string_lossy().into_owned();
    std::fs::write(path("cut"), &RECORDED[..RECORDED.len() - 40]).expect("the test's directory");
    assert!(
        open.ctl(&["restore", &path("cut")], 1).contains("ends too early")
            && open.list("/sessions", &json!({})).is_empty()
    );
    std::fs::write(path("old"), RECORDED).expect("the test's directory");
    let contents = "1 sessions, 2 subscriptions, 2 queued and 1 retained messages, 1 settings, 1 bans, 1 keys";
    assert!(
        open.ctl(&["verify", &path("old")], 0).contains(contents)
            && open.ctl(&["restore", &path("old")], 0).contains(contents)
    );
    let broker: Broker = broker.crash().restart();
    let admin = Api { key: Some("bfk_0000000000000001_fixture".to_owned()), ..Api::of(&broker) };
    assert_eq!(entries(&admin.ctl(&["backup", "-"], 0)), entries(RECORDED));
    let old = broker.dir.join("old").to_string_lossy().into_owned();
    assert!(
        admin.ctl(&["restore", &old], 1).contains("--force")
            && admin.ctl(&["backup", &old], 1).contains("exists already")
    );
    let mut ann = connect(&broker, &of_user("acme/ann", kept("meter")));
    assert_eq!(ann.recv_publishes(2).iter().map(text).collect::<Vec<_>>(), ["t/a=first", "t/b=\0\u{1}"]);
    assert_eq!(ann.subscribe("t/a", QoS::ExactlyOnce), 1, "the tenant's maximum_qos");
    assert_eq!(text(&ann.recv_publish()), "t/a=first");
}
