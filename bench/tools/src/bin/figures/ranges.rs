//! What an idle node of three costs if the cluster has very many ranges.

use crate::cluster::until_led;
use crate::cpus::cpu_of;
use crate::{Row, span};
use bifro_tests::cluster::cluster_with;
use std::thread::sleep;

const RANGES: u16 = 1_000;

pub(crate) fn measure() -> Vec<Row> {
    let nodes = cluster_with(3, &format!("[store]\nranges = {RANGES}\n"));
    // Replicas and leaders move after the founding, until they are balanced.
    sleep(6 * span());
    until_led(&nodes);
    let before: Vec<_> = nodes.iter().map(|node| cpu_of(node.pid())).collect();
    sleep(span());
    let costs = nodes.iter().zip(before).map(|(node, before)| {
        let percent = 100.0 * (cpu_of(node.pid()) - before).div_duration_f64(span());
        format!("{percent:.1} % of a core, {} MiB", node.resident_bytes() >> 20)
    });
    vec![Row::new(format!("each of three idle nodes with {RANGES} ranges"), costs.collect::<Vec<_>>().join("; "))]
}
