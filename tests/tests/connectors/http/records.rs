//! Batches of lines, and replays.

use super::{HOOK, Service, hook, url};
use crate::connectors::manual;
use crate::connectors::nodes::{self, publish, until_empty};
use bifro_tests::api::Api;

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
