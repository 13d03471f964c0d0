//! Data that a single node takes to the previous release, and back.

use crate::durable::backlogs::{drain, leave, numbers, publish};
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_tests::process::binaries;
use bifro_tests::release::released;
use bifro_tests::{Broker, Client};

/// The previous release reads tables that have skipped the journal. It changes the queues, but not their summaries.
#[test]
fn a_backlog_outlasts_the_way_back_and_is_counted_again_once() {
    let Some(previous) = released() else { return };
    let broker = Broker::start(1, "[store]\nranges = 1\ncheckpoint_mib = 16\n");
    ["early", "late"].iter().for_each(|id| leave(&broker, id, "t"));
    publish(&broker, 0..200, |_| "t".into(), false);
    publish(&broker, 0..600, |n| format!("r/{n:03}"), true);
    broker.wait_for_metric("bifro_kv_checkpoints_total", |checkpoints| checkpoints > 2.0);
    let broker = broker.crash().restart_as(&previous);
    let mut reader = Client::connect(broker.tcp(), Version::V5, "reader");
    reader.subscribe("r/+", QoS::AtLeastOnce);
    assert_eq!(numbers(&mut reader, 600), Vec::from_iter(0..600));
    drain(&broker, "early", 0..200);
    publish(&broker, 200..210, |_| "t".into(), false);
    let broker = broker.stop().restart_as(&binaries().join("bifro-uring"));
    assert_eq!(["bifro_inbox_messages", "bifro_ranges_recounted_total"].map(|name| broker.metric(name)), [220.0, 1.0]);
    publish(&broker, 210..211, |_| "t".into(), false);
    let broker = broker.crash().restart();
    assert_eq!(["bifro_inbox_messages", "bifro_ranges_recounted_total"].map(|name| broker.metric(name)), [222.0, 0.0]);
    drain(&broker, "early", 200..211);
    drain(&broker, "late", 0..211);
}
