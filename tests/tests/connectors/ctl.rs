//! `bifroctl queue` and `bifroctl connector`.

use super::http::service::Service;
use super::nodes::{self, free_address, publish, until_empty, until_queue, until_state};
use bifro_tests::Broker;
use bifro_tests::api::Api;
use serde_json::{Value, json};

/// Runs a command line without quotes, which must end with `code`.
fn ctl(node: &Broker, line: &str, code: i32) -> String {
    Api::of(node).ctl(&Vec::from_iter(line.split(' ')), code)
}

/// The objects that a command prints with `--json`.
fn objects(node: &Broker, line: &str) -> Vec<Value> {
    ctl(node, &format!("{line} --json"), 0).lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

/// Standard output of a command that must end with 1.
fn output_of_failure(node: &Broker, line: &str) -> String {
    let output = Api::of(node).command(&Vec::from_iter(line.split(' '))).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Checks that `text` has `part`, with any width of the columns.
#[track_caller]
fn assert_has(text: &str, part: &str) {
    assert!(Vec::from_iter(text.split_whitespace()).join(" ").contains(part), "{part:?} is not in\n{text}");
}

/// Writes a file for `bifroctl` in a directory of its own, and returns its path.
fn file(node: &Broker, name: &str, text: &str) -> String {
    let path = node.dir.join("operator").join(name);
    std::fs::create_dir_all(path.parent().unwrap()).unwrap();
    std::fs::write(&path, text).unwrap();
    path.display().to_string()
}

fn hook(name: &str, address: std::net::SocketAddr, keys: &str) -> String {
    format!("[[connector]]\nname = {name:?}\nkind = 'http'\nfilters = ['t/#']\nurl = 'http://{address}/in'\n{keys}\n")
}

/// A change keeps the keys that it does not name, and no message is dropped without a confirmation.
#[test]
fn a_queue_is_made_changed_read_purged_and_deleted() {
    let node = nodes::one("", &[]);
    assert_has(&ctl(&node, "queue set jobs", 1), "filters");
    assert_eq!(ctl(&node, "queue set jobs --filter a/# --partitions 1 --when-full drop_oldest", 0), "queues set: 1\n");
    ctl(&node, "queue set jobs --max-mib 7", 0);
    ctl(&node, "queue set jobs --filter b/# --filter c", 0);
    assert_has(&ctl(&node, "queue set jobs --partitions 2", 1), "cannot be changed");
    let config = json!({
        "name": "jobs", "tenant": "default", "filters": ["b/#", "c"], "partitions": 1, "partition_by": "topic",
        "max_mib": 7, "when_full": "drop_oldest", "ack_timeout_s": 60,
    });
    assert_eq!(objects(&node, "queue show jobs")[0]["config"], config);

    publish(&node, [("b/1", "first"), ("c", "red\u{1b}[31m"), ("c", "third")]);
    ctl(&node, "queue set jobs --tenant acme --filter #", 0);
    assert_has(&ctl(&node, "queue", 0), "default jobs - 0 waiting 3 0%");
    assert_eq!((objects(&node, "queue list").len(), objects(&node, "queue list --tenant acme").len()), (2, 1));
    let shown = ctl(&node, "queue show jobs", 0);
    ["max_mib 7", "messages 3", "PARTITION LEADER", "waiting 3"].iter().for_each(|part| assert_has(&shown, part));
    let messages = ctl(&node, "queue messages jobs --limit 2", 0);
    ["publisher b/1 first", "c - cmVkG1szMW0="].iter().for_each(|part| assert_has(&messages, part));
    assert_eq!(messages.lines().count(), 3, "{messages}");

    assert_has(&ctl(&node, "queue delete jobs", 1), "force");
    assert_has(&ctl(&node, "queue purge jobs", 1), "has 3 messages; add --yes");
    assert_eq!(ctl(&node, "queue purge jobs --dead --yes", 0), "dead letters dropped: 0\n");
    assert_eq!(ctl(&node, "queue purge jobs --yes", 0), "messages dropped: 3\n");
    publish(&node, [("c", "fourth")]);
    assert_eq!(ctl(&node, "queue delete jobs --force", 0), "queues deleted: 1\n");
    ctl(&node, "queue delete jobs --tenant acme", 0);
    ctl(&node, "queue show jobs", 3);
}

/// A pause keeps the secrets, which no command prints. The lists say why a queue is held, and dead letters come back.
#[test]
fn a_connector_is_set_paused_resumed_and_deleted() {
    let (node, service) = (nodes::one("", &[]), Service::new());
    let keys = "partitions = 1\nheaders = { x-key = 'hush' }\nuser = 'me'\npassword_file = 'password'";
    file(&node, "password", "beside-the-file\n");
    let whole = format!("[node]\ncores = 1\n[admin]\nbind = '127.0.0.1:0'\n{}", hook("hook", service.address, keys));
    assert_eq!(ctl(&node, &format!("connector set {}", file(&node, "node.toml", &whole)), 0), "connectors set: 1\n");
    assert_eq!(ctl(&node, "connector pause hook", 0), "connectors paused: 1\n");
    until_state(&node, "hook", "paused", "");
    publish(&node, [("t/a", "1"), ("t/a", "2")]);
    assert_has(&ctl(&node, "connector", 0), &format!("default hook http http://{}/in paused 2", service.address));
    let shown = ctl(&node, "connector show hook", 0);
    assert_has(&shown, "x-key ********");
    assert!(!shown.contains("hush") && !ctl(&node, "connector list --json", 0).contains("hush"));

    service.answer(|_| 404);
    assert_eq!(ctl(&node, "connector resume hook", 0), "connectors resumed: 1\n");
    until_state(&node, "hook", "held", "404");
    ["connector list", "queue list"].iter().for_each(|line| assert_has(&ctl(&node, line, 0), "404"));
    service.answer(|request| if request.json()["payload"] == "1" { 422 } else { 200 });
    until_queue(&node, "hook", |queue| queue["dead_letters"] == 1 && queue["messages"] == 0);
    assert_has(ctl(&node, "queue messages hook --dead", 0).split_once("t/a").unwrap().1, "422");
    assert_has(&ctl(&node, "connector delete hook", 1), "force");

    service.answer(|_| 200);
    assert_eq!(ctl(&node, "queue replay hook", 0), "dead letters replayed: 1\n");
    until_empty(&node, "hook");
    assert_eq!(service.payloads(), ["2", "1"]);
    assert!(service.requests().iter().all(|request| request.headers["x-key"] == "hush"));
    assert_eq!(ctl(&node, "connector delete hook", 0), "connectors deleted: 1\n");
    ctl(&node, "connector pause hook", 3);
}

/// A test tries every connector of a file, or one that exists. It saves nothing, and sends no message.
#[test]
fn a_test_shows_the_sample_and_fails_if_anything_is_wrong() {
    let service = Service::new();
    let good = hook("good", service.address, "body = '{\"n\":${json.n}}'");
    let node = nodes::one(&good, &[]);
    let passed = ctl(&node, r#"connector test good --topic t/a --payload {"n":47}"#, 0);
    ["good: the target is ready", r#"{"n":47}"#].iter().for_each(|part| assert_has(&passed, part));
    let bad_sample = output_of_failure(&node, "connector test good --topic t/a --payload text");
    assert_has(&bad_sample, "good: the sample would not arrive");
    assert_has(&output_of_failure(&node, r#"connector test good --topic other --payload {"n":1}"#), "no filter");
    assert_has(&ctl(&node, "connector test good", 0), "made up");
    ctl(&node, "connector test other", 3);
    ctl(&node, "connector test good --payload text", 2);

    let two = file(&node, "two.toml", &(hook("down", free_address(), "") + &hook("up", service.address, "")));
    let both = output_of_failure(&node, &format!("connector test {two}"));
    ["cannot use the target", "up: the target is ready", "t/sample"].iter().for_each(|part| assert_has(&both, part));
    assert_eq!(ctl(&node, &format!("connector test {two}"), 1), "bifroctl: the test failed: down\n");
    assert!(objects(&node, "connector list").len() == 1 && service.requests().iter().all(|it| it.body.is_empty()));
}

/// A mistake in a file sets none of its connectors, and a connector of the node's own file is changed only there.
#[test]
fn mistakes_name_their_place() {
    let address = free_address();
    let (own, new) = (hook("own", address, "paused = true"), hook("new", address, "paused = true"));
    let node = nodes::one(&own, &[]);
    let set = |text: &str| ctl(&node, &format!("connector set {}", file(&node, "a.toml", text)), 1);
    assert_has(&set(&format!("{new}{own}max_mib = 0")), "a.toml:13");
    assert_has(&set("[node]"), "no [[connector]] table");
    ctl(&node, "connector show new", 3);
    assert_has(&set(&(new + &own)), "stopped at \"own\"; connectors set before it: 1");
    assert_has(&ctl(&node, "connector resume own", 1), "change it there");
}
