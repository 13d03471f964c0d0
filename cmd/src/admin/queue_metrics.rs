//! The metrics of the partitions that this node leads.

use super::metrics::{Names, OTHER, Scrape, pseudonym};
use bifro_api_types::queues::QueueState;
use bifro_control::PartitionStatus;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use std::cmp::Reverse;
use std::fmt;

/// Partitions with series. Beyond this, those that need attention least are left out.
const LISTED_MAX: usize = 1_000;

type Column = (&'static str, &'static str, fn(&PartitionStatus) -> f64);

const GAUGES: [Column; 10] = [
    ("messages", "Messages in the backlog of a queue's partition", |it| it.shown.messages as f64),
    ("bytes", "Bytes of these messages", |it| it.shown.bytes as f64),
    ("limit_bytes", "The partition's part of max_mib", |it| it.shown.bytes_max as f64),
    ("lag_seconds", "Age of the oldest message of the backlog", |it| it.lag_ms() as f64 / 1e3),
    ("dead_letters", "Dead letters of the partition", |it| it.shown.dead_letters as f64),
    ("kept_messages", "Delivered messages that are kept for a replay", |it| it.shown.kept as f64),
    ("kept_bytes", "Bytes of the kept messages", |it| it.shown.kept_bytes as f64),
    ("held", "1 while an error that needs a repair stops delivery", |it| (it.shown.state == QueueState::Held).into()),
    ("awaits_resume", "1 while a connector is paused by a restore or in a copy", |it| it.awaits_resume.into()),
    ("retrying", "1 while a passing error stops delivery", |it| (it.shown.state == QueueState::Retrying).into()),
];

const COUNTERS: [Column; 5] = [
    ("received", "Messages that the partition has stored", |it| it.shown.received as f64),
    ("dropped", "Messages that the partition has dropped because it was full", |it| it.shown.dropped as f64),
    ("expired", "Messages that have expired before their delivery", |it| it.shown.expired as f64),
    ("left_out", "Messages that the connector has left out", |it| it.shown.left_out as f64),
    ("refused", "Publishes that the partition has refused because it was full", |it| it.shown.refused as f64),
];

pub(super) fn encode(encoder: &mut DescriptorEncoder<'_>, scrape: &Scrape) -> fmt::Result {
    let partitions = scrape.control.queues.statuses();
    let mut listed = Vec::from_iter(partitions.iter());
    bifro_core::sort::by_key(&mut listed, |it| {
        Reverse((it.shown.state == QueueState::Held, it.shown.bytes + it.shown.dead_letters))
    });
    listed.truncate(LISTED_MAX);
    // While a queue changes its layout, two partitions may have the same labels.
    bifro_core::sort::by_key(&mut listed, |it| (it.names(), it.shown.index));
    listed.dedup_by_key(|it| (it.names(), it.shown.index));
    let labels = Vec::from_iter(listed.iter().map(|status| labels_of(status, scrape.names)));
    let gauges = GAUGES.iter().map(|column| (MetricType::Gauge, column));
    for (kind, (name, help, read)) in gauges.chain(COUNTERS.iter().map(|column| (MetricType::Counter, column))) {
        let mut metric = encoder.encode_descriptor(name, help, None, kind)?;
        for (status, labels) in listed.iter().zip(&labels) {
            let mut series = metric.encode_family(labels)?;
            match kind {
                MetricType::Counter => series.encode_counter::<NoLabelSet, _, f64>(&read(status), None)?,
                _ => series.encode_gauge(&read(status))?,
            }
        }
    }
    Ok(())
}

fn labels_of(status: &PartitionStatus, names: Names) -> [(&'static str, String); 3] {
    let (tenant, queue) = status.names();
    let (tenant, queue) = match names {
        Names::Shown => (tenant.to_owned(), queue.to_owned()),
        Names::Hidden => (OTHER.to_owned(), pseudonym((tenant, queue))),
    };
    [("tenant", tenant), ("queue", queue), ("partition", status.shown.index.to_string())]
}
