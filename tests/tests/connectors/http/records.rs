//! Batches of lines, limits, and replays.

use super::{HOOK, Service, hook, url};
use crate::connectors::manual;
use crate::connectors::nodes::{self, publish, until_empty};
use bifro_tests::api::Api;
use serde_json::json;

#[test]
fn a_batch_lingers_until_it_is_full() {
    let service = Service::new();
    let keys = "batch = 3\nlinger_ms = 60000\nbody = '${topic.2},${payload|csv}'";
    let node = nodes::one(&hook(&url(service.address), keys), &[]);
    until_empty(&node, HOOK);
    ["x", "y,\"", "z"].into_iter().for_each(|payload| publish(&node, [("telemetry/a", payload)]));
    until_empty(&node, HOOK);
    let [request] = &service.requests()[..] else { panic!("{:?}", service.requests()) };
    assert_eq!(request.body, b"a,\"x\"\na,\"y,\"\"\"\na,\"z\"\n");
}

#[test]
fn yesterday_once_more() {
    let (service, heading) = (Service::new(), "Yesterday once more");
    let node = nodes::one(&manual::configuration(heading, "127.0.0.1:8099", &service.address.to_string()), &[]);
    publish(&node, [("sensors/a", "1"), ("sensors/a", "2")]);
    until_empty(&node, "archive");
    Api::of(&node).ctl(&Vec::from_iter(manual::recipe(heading)[1].split_whitespace().skip(1)), 0);
    until_empty(&node, "archive");
    assert_eq!(service.payloads(), ["1", "2", "1", "2"]);
}

#[test]
fn each_limit_of_arrays_and_conditions_counts_its_dead_letters() {
    let service = Service::new();
    let keys = "each = 'json.a'\nwhen = 'size(json.tested) == 1'\nbody = '${json.sent}'";
    let (node, long) = (nodes::one(&hook(&url(service.address), keys), &[]), "x".repeat(100_000));
    let cases = [
        ("arrays_too_long", json!({ "a": vec![0; 10_001], "tested": "x" })),
        ("arrays_too_large", json!({ "a": vec![0; 200], "tested": "x", "sent": long })),
        ("conditions_too_deep", json!({ "a": [0, 0], "tested": (0..30).fold(json!(0), |inner, _| json!([inner])) })),
        ("conditions_too_costly", json!({ "a": vec![0; 100], "tested": long })),
    ];
    for (name, payload) in cases {
        publish(&node, [("telemetry/a", payload.to_string())]);
        node.wait_for_metric(&format!("bifro_api_{name}_total"), |count| count == 1.0);
    }
    assert_eq!(until_empty(&node, HOOK)["dead_letters"], 4);
}

#[test]
fn a_conflict_holds_no_key() {
    for (path, dead_letters) in [("/${id}", 0), ("", 2)] {
        let service = Service::new();
        service.answer(|_| 409);
        let node = nodes::one(&hook(&(url(service.address) + path), ""), &[]);
        publish(&node, [("telemetry/a", "1"), ("telemetry/a", "2")]);
        assert_eq!(until_empty(&node, HOOK)["dead_letters"], dead_letters);
    }
}
