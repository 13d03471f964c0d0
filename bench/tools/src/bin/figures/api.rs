//! Publishing through the HTTP API, and its lists with many clients, on one node and on three.

use crate::cpus::cpu_of_all;
use crate::failures::{three_nodes, until_settled};
use crate::{Row, choose};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::packet::{Disconnect, Packet};
use bifro_mqtt::property::Properties;
use bifro_mqtt::reason::Reason;
use bifro_tests::api::Api;
use bifro_tests::load::{Incoming, Swarm};
use bifro_tests::process::DEFAULT_RANGES;
use bifro_tests::{Broker, Client, ConnectOptions, http};
use serde_json::{Value, json};
use std::io::{BufReader, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

const RUN: Duration = Duration::from_secs(2);
const CALLERS: usize = 16;
const CONNECTING_AT_ONCE: usize = 500;

fn for_one_node_and_three(measure: impl Fn(&[Broker]) -> Vec<Row>) -> Vec<Row> {
    let mut rows = measure(&[Broker::start(1, DEFAULT_RANGES)]);
    rows.extend(measure(&three_nodes()));
    rows
}

pub(crate) fn publishes() -> Vec<Row> {
    for_one_node_and_three(|nodes| {
        let mut device = Client::connect(nodes[nodes.len() - 1].tcp(), Version::V311, "device");
        device.subscribe("commands/#", QoS::AtLeastOnce);
        Vec::from(
            [(1, 1), (CALLERS, 1), (1, 1_000)].map(|(callers, batch)| publish(nodes, &mut device, callers, batch)),
        )
    })
}

/// Each caller keeps its connection if it may, and has one request of `batch` messages under way.
fn publish(nodes: &[Broker], device: &mut Client, callers: usize, batch: usize) -> Row {
    let api = Api::of(&nodes[0]);
    let message =
        |number: usize| json!({ "topic": format!("commands/{number}"), "qos": 1, "payload": "x".repeat(256) });
    let request = |caller| match batch {
        1 => api.lasting_request("POST /publish", &message(caller)),
        _ => {
            api.lasting_request("POST /publish/batch", &json!({ "messages": Vec::from_iter((0..batch).map(message)) }))
        }
    };
    let connect = || BufReader::new(TcpStream::connect(api.address).expect("the API listens"));
    let caller = |number| (connect(), request(number));
    let mut connections = Vec::from_iter((0..callers).map(caller));
    let (before, began, mut count) = (cpu_of_all(nodes), Instant::now(), 0);
    while began.elapsed() < RUN {
        for (stream, request) in &mut connections {
            stream.get_mut().write_all(request.as_bytes()).expect("the node reads");
        }
        count += device.recv_publishes(callers * batch).len() as u32;
        for (stream, _) in &mut connections {
            let answer = http::read(stream).expect("the node answers");
            assert!(answer.status == 200 && !answer.body.contains("\"detail\""), "{answer:?}");
            if answer.closes() {
                *stream = connect();
            }
        }
    }
    let (cpu, rate) = ((cpu_of_all(nodes) - before) / count, f64::from(count) / began.elapsed().as_secs_f64());
    let what = format!("{} nodes, {callers} callers, batches of {batch}: CPU time of a message; rate", nodes.len());
    Row::new(what, format!("{cpu:.0?}; {rate:.0}/s"))
}

pub(crate) fn lists() -> Vec<Row> {
    let count = choose(1_000_000, 100_000);
    for_one_node_and_three(|nodes| {
        create_sessions(nodes, count);
        if nodes.len() > 1 {
            until_settled(nodes);
        }
        let (api, last) = (Api::of(&nodes[0]), format!("device-{:07}", count - 1));
        let time = |what: &str, route: &str, query: Value, expected: usize| {
            let began = Instant::now();
            assert_eq!(api.list(route, &query).len(), expected, "{what}");
            Row::new(format!("{count} sessions on {} nodes: {what}", nodes.len()), format!("{:.2?}", began.elapsed()))
        };
        let began = Instant::now();
        assert_eq!(api.ok("GET /sessions", &json!({ "limit": 100 }))["items"].as_array().map(Vec::len), Some(100));
        vec![
            Row::new(format!("{count} sessions on {} nodes: a page", nodes.len()), format!("{:.2?}", began.elapsed())),
            time("one by its id", "/sessions", json!({ "client_id": last }), 1),
            time("ten by a prefix", "/sessions", json!({ "id_prefix": last[..last.len() - 1] }), 10),
            time("none with a backlog", "/sessions", json!({ "queued_min": 1 }), 0),
            time("the subscriber of a topic", "/subscriptions", json!({ "topic": format!("{last}/commands") }), 1),
            time("all, in pages of 1,000", "/sessions", json!({ "limit": 1_000 }), count),
        ]
    })
}

/// Each has one subscription, and is offline afterwards.
fn create_sessions(nodes: &[Broker], count: usize) {
    let (mut swarm, mut created, mut opened) = (Swarm::new(nodes[0].tcp()), 0, 0);
    while opened < count || !swarm.is_empty() {
        while opened < count && swarm.len() < CONNECTING_AT_ONCE {
            let id = format!("device-{opened:07}");
            swarm.set_broker(nodes[opened % nodes.len()].tcp());
            let key = swarm.connect(&ConnectOptions { clean: false, ..ConnectOptions::new(Version::V311, &id) });
            swarm.sender(key).expect("it is open").subscribe([(&*format!("{id}/commands"), QoS::AtLeastOnce)]);
            opened += 1;
        }
        // The node closes first, so that this process does not run out of ports.
        swarm.turn(Duration::from_millis(10), |_, sender, incoming| {
            if let Incoming::Packet(Packet::SubAck(_)) = incoming {
                let (reason, properties) = (Reason::SUCCESS, Properties::default());
                sender.packet(&Packet::Disconnect(Disconnect { reason, properties }));
                created += 1;
            }
        });
    }
    assert_eq!(created, count, "each device has subscribed");
}
