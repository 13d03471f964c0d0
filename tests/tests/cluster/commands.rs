//! Requests through any node, and the programs of docs/commands.md.

use super::replication::replicated;
use crate::documents::parts;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::Packet;
use bifro_tests::api::Api;
use bifro_tests::foreign::{checkout, python_with_paho};
use bifro_tests::{Broker, Client};
use serde_json::json;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

#[test]
fn each_of_many_requests_through_any_node_gets_its_own_answer() {
    const CALLERS: usize = 30;
    const EACH: usize = 5;
    let nodes = replicated(3);
    let mut device = Client::connect(nodes[2].tcp(), Version::V5, "device");
    device.subscribe("cmd", QoS::AtMostOnce);
    std::thread::scope(|scope| {
        for caller in 0..CALLERS {
            let api = Api::of(&nodes[caller % 3]);
            scope.spawn(move || {
                for payload in (0..EACH).map(|n| format!("{caller}/{n}")) {
                    // A new topic needs a new route, which the fastest reply must find.
                    let reply_topic =
                        if caller % 2 == 0 { "replies/${id}".to_owned() } else { format!("{payload}/${{id}}") };
                    let fields = json!({ "topic": "cmd", "payload": payload, "reply_topic": reply_topic });
                    assert_eq!(api.ok("POST /request", &fields)["reply"]["payload"], payload);
                }
            });
        }
        for _ in 0..CALLERS * EACH {
            let received = device.recv_publish();
            let Packet::Publish(command) = received.packet() else { panic!("not a publish: {received:?}") };
            let topic = command.properties.all.response_topic().expect("a Response Topic");
            device.publish(topic, command.payload, QoS::AtMostOnce, false);
        }
    });
    for node in &nodes {
        assert_eq!(Api::of(node).call("POST /request", &json!({ "topic": "nobody" })).0, 404);
    }
}

/// A Python program, which ends with the test.
pub(super) struct Program(Child);

impl Program {
    pub(super) fn start(python: &Path, source: &str) -> Self {
        let mut command = Command::new("timeout");
        command.arg("120").arg(python).args(["-c", source]).env("no_proxy", "*");
        Self(command.stdout(Stdio::piped()).spawn().expect("Python runs"))
    }

    /// Its next lines; fewer if it ends.
    pub(super) fn lines(&mut self, count: usize) -> Vec<String> {
        let output = BufReader::with_capacity(1, self.0.stdout.as_mut().expect("it is piped"));
        output.lines().map_while(Result::ok).take(count).collect()
    }
}

impl Drop for Program {
    fn drop(&mut self) {
        // SAFETY: no pointers. The child has not been waited for, so the id is still its own.
        unsafe { libc::kill(self.0.id().cast_signed(), libc::SIGTERM) };
        self.0.wait().expect("it is a child");
    }
}

#[test]
fn the_programs_of_the_manual_print_what_it_says() {
    let Some(python) = python_with_paho() else { return };
    let page = std::fs::read_to_string(checkout().join("docs/commands.md")).expect("there is such a page");
    let [("python", device), ("python", backend), ("text", printed), ..] = &parts(&page).1[..] else {
        panic!("the page has other blocks")
    };
    let node = Broker::start(2, "");
    let start = |lines: &[&str]| {
        let source = lines.join("\n").replace("127.0.0.1:9091", &node.address("admin").to_string());
        Program::start(&python, &source.replace(", 1883)", &format!(", {})", node.tcp().port())))
    };
    let mut device = start(device);
    assert_eq!(device.lines(1), ["ready"]);
    assert_eq!(start(backend).lines(printed.len()), *printed);
}
