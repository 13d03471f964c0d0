//! Delayed messages survive kills, wrong clocks and a restore.

use super::commands::Program;
use super::faults::{CLOCK, all_alive, lead, shim, shimmed};
use super::replication::{payload, replicated, resume, sum, until_replicated};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::api::Api;
use bifro_tests::foreign::{has, python_with_paho};
use bifro_tests::process::Crashed;
use bifro_tests::{Broker, Client, PATIENCE, until};
use serde_json::{Value, json};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant, UNIX_EPOCH};

/// It keeps its session, and prints each command with the time of its arrival.
const DEVICE: &str = r#"
import time, paho.mqtt.client as mqtt
device = mqtt.Client(mqtt.CallbackAPIVersion.VERSION2, "lamp", clean_session=False)
device.on_connect = lambda client, _, flags, *__: flags.session_present or client.subscribe("lamp", qos=2)
device.on_subscribe = lambda *_: print("subscribed", flush=True)
device.on_message = lambda _, __, command: print(command.payload.decode(), int(time.time()), flush=True)
device.connect("127.0.0.1", PORT)
device.loop_forever()
"#;

fn device(python: &Path, node: &Broker) -> Program {
    Program::start(python, &DEVICE.replace("PORT", &node.tcp().port().to_string()))
}

fn run(program: &str, arguments: &[&str]) -> Vec<u8> {
    let output = Command::new(program).args(arguments).output().expect("it is installed");
    assert!(output.status.success(), "{program} {arguments:?}: {output:?}");
    output.stdout
}

fn curl(node: &Broker, method: &str, route: &str, body: &str) -> Value {
    let url = format!("http://{}/api/v1{route}", node.address("admin"));
    let answer = run("curl", &["-sS", "--noproxy", "*", "--fail-with-body", "-X", method, "-d", body, &url]);
    serde_json::from_slice(&answer).expect("JSON")
}

#[test]
fn a_command_survives_the_kill_of_all_nodes_and_a_restore_and_a_cancelled_one_never_arrives() {
    let Some(python) = python_with_paho().filter(|_| has(&["mosquitto_pub", "curl"])) else { return };
    let (nodes, fresh) = (replicated(3), Broker::start(1, "[store]\nranges = 3\n"));
    assert_eq!(device(&python, &nodes[0]).lines(1), ["subscribed"]);
    let due = UNIX_EPOCH.elapsed().expect("after 1970").as_secs() + 15;
    let (topic, port) = (format!("$delayed/{due}/lamp"), nodes[1].tcp().port().to_string());
    for command in ["cancelled", "first"] {
        run("mosquitto_pub", &["-h", "127.0.0.1", "-p", &port, "-q", "2", "-t", &topic, "-m", command]);
    }
    let last = json!({ "topic": format!("$delayed/{}/lamp", due + 2), "payload": "last", "qos": 2 });
    curl(&nodes[2], "POST", "/publish", &last.to_string());
    let next = curl(&nodes[0], "GET", "/delayed", "")["items"][0].take();
    assert_eq!(next["message"]["payload"], "cancelled");
    curl(&nodes[0], "DELETE", &format!("/delayed/message?id={}", next["id"].as_str().expect("an id")), "");
    let file = fresh.dir.join("backup").to_string_lossy().into_owned();
    assert!(Api::of(&nodes[0]).ctl(&["backup", &file], 0).contains("2 delayed messages"));
    let killed = Vec::from_iter(nodes.into_iter().map(Broker::crash));
    let begun = Vec::from_iter(killed.into_iter().map(Crashed::begin_again));
    Api::of(&fresh).ctl(&["restore", &file], 0);
    let nodes = Vec::from_iter(begun.into_iter().map(Broker::until_ready));
    until_replicated(&nodes);
    for mut device in [device(&python, &nodes[2]), device(&python, &fresh)] {
        let lines = device.lines(2);
        let arrivals = Vec::from_iter(lines.iter().filter_map(|line| line.split_once(' ')));
        let [("first", first), ("last", last)] = arrivals[..] else { panic!("{lines:?}") };
        assert!(first.parse::<u64>().is_ok_and(|at| at >= due) && last.parse::<u64>().is_ok_and(|at| at >= due + 2));
    }
    until("none waits", || sum(&nodes, "bifro_delayed_messages") + fresh.metric("bifro_delayed_messages") == 0.0);
}

/// The first node has a wrong clock. It stores messages and dies, or it takes them over from one that dies.
#[test]
fn a_wrong_clock_sends_nothing_early_or_much_too_late() {
    const DELAY: Duration = Duration::from_secs(10);
    const TOPICS: usize = 40;
    let library = shim("clock-delayed", CLOCK);
    for (offset_s, doomed) in [(600, 1), (600, 0), (-600, 1), (-600, 0)] {
        let mut nodes = shimmed(&library, &[offset_s, 0, 0].map(|offset| format!("CLOCK_OFFSET_S={offset}")));
        all_alive(&nodes);
        for node in &nodes {
            node.wait_for_metric("bifro_clock_difference_ms", |apart| apart > 599_000.0);
        }
        until_replicated(&nodes);
        (0..8).for_each(|range| lead(&nodes[range % 2], &format!("inbox:{range}")));
        let (mut device, _) = resume(&nodes[2], "device");
        device.subscribe("#", QoS::AtLeastOnce);
        let mut senders = [0, 1].map(|at| Client::connect(nodes[at].tcp(), Version::V5, ""));
        let (began, date) = (Instant::now(), (UNIX_EPOCH.elapsed().expect("after 1970") + DELAY).as_secs() + 1);
        for n in 0..TOPICS {
            let topic = format!("$delayed/{}/{n}", if n % 4 < 2 { DELAY.as_secs() } else { date });
            assert!(!senders[n % 2].publish_acked(&topic, n.to_string().as_bytes()).is_error());
        }
        drop(nodes.remove(doomed).crash());
        let first = device.recv_within(DELAY + 3 * PATIENCE).flatten();
        assert!(first.is_some() && began.elapsed() >= DELAY, "{offset_s} s, {doomed}: {:?}", began.elapsed());
        let others = std::collections::BTreeSet::from_iter((1..TOPICS).map(|_| payload(&mut device)));
        assert_eq!(others.len(), TOPICS - 1);
    }
}
