//! What decides how more cores scale: messages between shards, wake-ups, and the CPU time that they cost.

use crate::{Row, choose, generator};
use bifro_tests::Broker;

const LOADS: [&str; 4] = [
    "pair --pairs 200 --qos 1 --rate 20000",
    "pair --pairs 200 --qos 1 --window 10",
    "pair --pairs 200 --qos 0 --window 100",
    "fanout --subscribers 1000 --qos 0 --window 100",
];

/// Per delivered message: messages between shards, times that a shard has slept, and nanoseconds of CPU time.
fn cost(load: &str, shards: u16) -> [f64; 3] {
    let broker = Broker::start(shards, "");
    let line = format!("{load} --warm-up 0.5 --duration {}", choose(5, 2));
    let report = generator::run(&line, &[broker.tcp()], &[broker.pid()]);
    let each = |name| broker.metric(name) / broker.metric("bifro_publishes_sent_total");
    let per_cpu_s = report["received_per_cpu_s"].as_f64().expect("a number");
    [each("bifro_mesh_sent_total"), each("bifro_parks_total"), 1e9 / per_cpu_s]
}

pub(crate) fn measure() -> Vec<Row> {
    let runs = LOADS.into_iter().flat_map(|load| [1, 2].map(|shards| (load, shards)));
    runs.map(|(load, shards)| {
        let [mesh, wake_ups, ns] = cost(load, shards);
        let figure = format!("{mesh:.4} messages between shards, {wake_ups:.4} wake-ups, {ns:.0} ns");
        Row::new(format!("{load}, {shards} shards: each delivery"), figure)
    })
    .collect()
}
