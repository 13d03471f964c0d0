//! The metrics page: shards' cells, event counters, tenants' quotas and the process, as OpenMetrics text.
//!
//! Series are bounded: metrics times shards, kinds of events, resources times (`tenant_metrics_max` + 1).

use super::process::Reading;
use super::{Context, queue_metrics, session_metrics};
use bifro_control::Control;
use bifro_control::cells::AdminState;
use bifro_core::metrics::{BUCKETS_US, Histogram, Kind, ShardMetrics, TenantTraffic};
use bifro_core::settings::{Quota, Resource};
use bifro_core::tenant::TenantName;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet, text};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::Registry;
use std::fmt;
use std::hash::{BuildHasher, Hash, RandomState};
use std::sync::atomic::Ordering;
use std::sync::{Arc, LazyLock};

/// Each shard counts the same things here, so a sum would count them several times.
const OF_THE_CLUSTER: [&str; 2] = ["ranges_unled", "nodes_unheard"];

/// The label for the sum of all tenants that are not listed individually, and the one if a tenant has that name.
pub(super) const OTHER: &str = "other";
const OTHER_IF_TAKEN: &str = "$other";

/// Whether the reader may learn the names of tenants, sessions, queues and connectors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Names {
    Shown,
    Hidden,
}

/// The label of something whose name is hidden. It keeps its series, so that its alerts still fire.
pub(super) fn pseudonym(name: impl Hash) -> String {
    // With a secret key, nobody can test a guessed name against the hash.
    static KEY: LazyLock<RandomState> = LazyLock::new(RandomState::new);
    format!("hidden-{:016x}", KEY.hash_one(name))
}

/// What one reader of the page gets.
#[derive(Clone, Debug)]
pub(super) struct Scrape {
    pub(super) control: Arc<Control>,
    pub(super) names: Names,
    tenant_metrics_max: usize,
    per_shard: bool,
}

type Encode = fn(&mut DescriptorEncoder<'_>, &Scrape) -> fmt::Result;

/// A part of the page.
#[derive(Debug)]
struct Section(Scrape, Encode);

impl Collector for Section {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> fmt::Result {
        self.1(&mut encoder, &self.0)
    }
}

/// The page as of now.
///
/// # Errors
/// Formatting failed, which only a bug in an encoder can cause.
pub(super) fn encode(context: &Context, names: Names, per_shard: bool) -> Result<String, fmt::Error> {
    let Context { state, control, .. } = context;
    let tenant_metrics_max = if names == Names::Shown { context.tenant_metrics_max } else { 0 };
    let scrape = Scrape { control: control.clone(), names, tenant_metrics_max, per_shard };
    let section = |encode: Encode| Box::new(Section(scrape.clone(), encode));
    let mut registry = Registry::default();
    registry.register_collector(section(encode_process));
    let node = registry.sub_registry_with_prefix("bifro");
    node.register("build", "Version of the broker", Info::new([("version", env!("CARGO_PKG_VERSION"))]));
    node.register("io", "Kernel interface for sockets", Info::new([("backend", state.backend.name())]));
    // An unknown number is left out, because zero would say that all is well.
    if let Some(sessions) = control.sessions_unled() {
        let help = "Persistent sessions in ranges without a leader, estimated from the last counts of leaders";
        node.register("sessions_unled", help, ConstGauge::new(i64::try_from(sessions).unwrap_or(i64::MAX)));
    }
    node.sub_registry_with_prefix("cluster").register_collector(section(encode_cluster));
    node.sub_registry_with_prefix("api").register_collector(section(encode_api));
    node.sub_registry_with_prefix("queue").register_collector(section(queue_metrics::encode));
    node.sub_registry_with_prefix("session").register_collector(section(session_metrics::encode));
    node.register_collector(section(encode_node));
    node.register_collector(Box::new(state.certificates.clone()));
    node.register_collector(section(encode_tenants));
    let mut page = String::new();
    text::encode(&mut page, &registry)?;
    Ok(page)
}

/// Writes the descriptor of a cell's metric.
fn describe<'e>(
    encoder: &'e mut DescriptorEncoder<'_>,
    name: &'e str,
    kind: Kind,
    help: &'e str,
) -> Result<MetricEncoder<'e>, fmt::Error> {
    let metric_type = match kind {
        Kind::Counter => MetricType::Counter,
        Kind::Gauge => MetricType::Gauge,
    };
    // The encoder adds the full stop.
    encoder.encode_descriptor(name, help.trim_end_matches('.'), None, metric_type)
}

/// The shards, the storage, the traffic of tenants, and the events.
fn encode_node(encoder: &mut DescriptorEncoder<'_>, scrape: &Scrape) -> fmt::Result {
    let state = &scrape.control.local.state;
    encode_shards(encoder, &state.metrics, scrape.per_shard)?;
    if let Some(storage) = state.storage.get() {
        encode_cells(encoder, |visit| storage.each(visit))?;
        for (name, help, histogram) in storage.histograms() {
            encode_histogram(encoder, name, help, &[histogram])?;
        }
    }
    encode_traffic(encoder, state, scrape.tenant_metrics_max)?;
    encode_events(encoder, state)
}

/// Encodes the sum of `parts`.
fn encode_histogram(encoder: &mut DescriptorEncoder<'_>, name: &str, help: &str, parts: &[&Histogram]) -> fmt::Result {
    let seconds = |us: u64| us as f64 / 1e6;
    let bounds = BUCKETS_US.into_iter().map(seconds).chain([f64::INFINITY]).enumerate();
    let buckets: Vec<(f64, u64)> =
        bounds.map(|(at, bound)| (bound, parts.iter().map(|part| part.buckets[at].read()).sum())).collect();
    let (sum, count) = (parts.iter().map(|part| part.sum_us.read()).sum(), buckets.iter().map(|bucket| bucket.1).sum());
    let mut metric = encoder.encode_descriptor(name, help.trim_end_matches('.'), None, MetricType::Histogram)?;
    metric.encode_histogram::<NoLabelSet>(seconds(sum), count, &buckets, None)
}

fn encode_api(encoder: &mut DescriptorEncoder<'_>, scrape: &Scrape) -> fmt::Result {
    encode_cells(encoder, |visit| scrape.control.current_metrics().each(visit))
}

type Tenants = Vec<(TenantName, Arc<Quota>)>;

/// The tenants with series of their own, the others, and the label of their sum.
fn split_tenants(state: &AdminState, max: usize) -> (Tenants, Tenants, &'static str) {
    let mut listed = state.tenants.tenants();
    let others = listed.split_off(max.min(listed.len()));
    let label = if listed.iter().any(|(name, _)| &**name == OTHER) { OTHER_IF_TAKEN } else { OTHER };
    (listed, others, label)
}

/// The traffic of the listed tenants, and of all others together.
fn encode_traffic(encoder: &mut DescriptorEncoder<'_>, state: &AdminState, max: usize) -> fmt::Result {
    let (listed, others, label) = split_tenants(state, max);
    let mut rows: Vec<_> = listed.iter().map(|(name, _)| (name.to_string(), state.tenants.traffic(name))).collect();
    if !others.is_empty() {
        rows.push((label.to_owned(), others.iter().flat_map(|(name, _)| state.tenants.traffic(name)).collect()));
    }
    let mut column = |name, help, read: fn(&TenantTraffic) -> u64| {
        let mut metric = describe(encoder, name, Kind::Counter, help)?;
        rows.iter().try_for_each(|(tenant, shards)| {
            let sum = shards.iter().map(|shard| read(shard)).sum();
            encode_value(Kind::Counter, sum, metric.encode_family(&[("tenant", tenant.as_str())])?)
        })
    };
    column("tenant_publishes_received", "PUBLISH packets from a tenant's clients", |of| of.messages_received.read())?;
    column("tenant_publishes_sent", "PUBLISH packets to a tenant's clients", |of| of.messages_sent.read())?;
    column("tenant_received_bytes", "Bytes from a tenant's clients", |of| of.bytes_received.read())?;
    column("tenant_sent_bytes", "Bytes to a tenant's clients", |of| of.bytes_sent.read())
}

/// The underlay's cells, and the sick nodes.
fn encode_cluster(encoder: &mut DescriptorEncoder<'_>, scrape: &Scrape) -> fmt::Result {
    let Some(handle) = scrape.control.local.state.cluster.handle() else { return Ok(()) };
    let view = handle.view.get();
    encode_cells(encoder, |visit| handle.metrics.each(visit))?;
    let help = "1 for each node that cannot join, is slow or is shut out. 0 for this node while it has no fault";
    let mut metric = describe(encoder, "node_sick", Kind::Gauge, help)?;
    for node in view.running().filter(|node| node.id == view.me.id || view.verdicts.of(node.id).cause.is_some()) {
        let (id, verdict) = (node.id.to_string(), view.verdicts.of(node.id));
        let (cause, remedy) = verdict.cause.map_or_default(|cause| (cause.name(), cause.remedy(node)));
        let labels = [("node", &*id), ("state", verdict.state.name()), ("cause", cause), ("remedy", &remedy)];
        encode_value(Kind::Gauge, verdict.cause.is_some().into(), metric.encode_family(&labels)?)?;
    }
    Ok(())
}

/// Name, kind, help and value of a cell.
type VisitCell<'v> = &'v mut dyn FnMut(&'static str, Kind, &'static str, u64);

/// Encodes a table of cells, which `each` visits.
fn encode_cells(encoder: &mut DescriptorEncoder<'_>, each: impl FnOnce(VisitCell<'_>)) -> fmt::Result {
    let mut result = Ok(());
    each(&mut |name, kind, help, value| {
        let encoded = describe(encoder, name, kind, help).and_then(|metric| encode_value(kind, value, metric));
        result = result.and(encoded);
    });
    result
}

fn encode_shards(encoder: &mut DescriptorEncoder<'_>, shards: &[Arc<ShardMetrics>], per_shard: bool) -> fmt::Result {
    // Every shard visits its cells in the same order, so a column is a metric.
    let mut columns: Vec<(&'static str, Kind, &'static str, Vec<u64>)> = Vec::new();
    for (shard, metrics) in shards.iter().enumerate() {
        let mut column = 0;
        metrics.each(|name, kind, help, value| {
            if shard == 0 {
                columns.push((name, kind, help, Vec::with_capacity(shards.len())));
            }
            columns[column].3.push(value);
            column += 1;
        });
    }
    for (name, kind, help, values) in columns {
        let mut metric = describe(encoder, name, kind, help)?;
        if per_shard {
            for (shard, &value) in values.iter().enumerate() {
                let labels = [("shard", shard.to_string())];
                encode_value(kind, value, metric.encode_family(&labels)?)?;
            }
        } else if OF_THE_CLUSTER.contains(&name) {
            encode_value(kind, values.iter().copied().max().unwrap_or(0), metric)?;
        } else {
            encode_value(kind, values.iter().fold(0, |sum, &value| sum.wrapping_add(value)), metric)?;
        }
    }
    for (column, (name, help, _)) in shards.iter().take(1).flat_map(|shard| shard.histograms()).enumerate() {
        let parts: Vec<_> = shards.iter().filter_map(|shard| Some(shard.histograms().nth(column)?.2)).collect();
        encode_histogram(encoder, name, help, &parts)?;
    }
    Ok(())
}

fn encode_value(kind: Kind, value: u64, encoder: MetricEncoder<'_>) -> fmt::Result {
    match kind {
        Kind::Counter => ConstCounter::new(value).encode(encoder),
        Kind::Gauge => encode_gauge(value, encoder),
    }
}

/// The text format's integers end at `i64::MAX`.
fn encode_gauge(value: u64, encoder: MetricEncoder<'_>) -> fmt::Result {
    ConstGauge::new(i64::try_from(value).unwrap_or(i64::MAX)).encode(encoder)
}

fn encode_events(encoder: &mut DescriptorEncoder<'_>, state: &AdminState) -> fmt::Result {
    let mut events = encoder.encode_descriptor("events", "Events by kind", None, MetricType::Counter)?;
    for (kind, count) in state.events.counts() {
        ConstCounter::new(count).encode(events.encode_family(&[("kind", kind.name())])?)?;
    }
    let help = "Log lines dropped because standard error did not keep up or could not be written";
    let dropped = encoder.encode_descriptor("log_lines_dropped", help, None, MetricType::Counter)?;
    ConstCounter::new(state.lines_dropped.load(Ordering::Relaxed)).encode(dropped)
}

/// Usage and limits of the listed tenants, and the usage of all others together.
fn encode_tenants(encoder: &mut DescriptorEncoder<'_>, scrape: &Scrape) -> fmt::Result {
    let (listed, others, label) = split_tenants(&scrape.control.local.state, scrape.tenant_metrics_max);
    let series = |metric: &mut MetricEncoder<'_>, tenant: &str, resource: Resource, value| {
        encode_gauge(value, metric.encode_family(&[("tenant", tenant), ("resource", resource.key())])?)
    };
    let help = "What a tenant uses of a resource; for rates, within the last second that saw any";
    let mut used = describe(encoder, "tenant_used", Kind::Gauge, help)?;
    for (tenant, quota) in &listed {
        // Rates without a limit are not counted.
        for &resource in Resource::ALL.iter().filter(|it| !it.is_rate() || quota.limit(**it) > 0) {
            series(&mut used, tenant, resource, quota.used(resource))?;
        }
    }
    // A sum of rates or limits would mean nothing: some of the others may have no limit.
    for &resource in Resource::ALL.iter().filter(|it| !it.is_rate() && !others.is_empty()) {
        let sum = others.iter().fold(0, |sum, (_, quota)| quota.used(resource).saturating_add(sum));
        series(&mut used, label, resource, sum)?;
    }
    let help = "Limit of a tenant's resource; absent where there is none";
    let mut limit = describe(encoder, "tenant_limit", Kind::Gauge, help)?;
    for (tenant, quota) in &listed {
        for &resource in Resource::ALL.iter().filter(|it| quota.limit(**it) > 0) {
            series(&mut limit, tenant, resource, quota.limit(resource))?;
        }
    }
    Ok(())
}

fn encode_process(encoder: &mut DescriptorEncoder<'_>, _: &Scrape) -> fmt::Result {
    let reading = Reading::now();
    if let Some(seconds) = reading.cpu_s {
        let help = "User and system CPU time, in seconds";
        let metric = encoder.encode_descriptor("process_cpu_seconds", help, None, MetricType::Counter)?;
        ConstCounter::new(seconds).encode(metric)?;
    }
    if let Some(start) = reading.start_s {
        let help = "Start of the process, in seconds since the Unix epoch";
        let metric = encoder.encode_descriptor("process_start_time_seconds", help, None, MetricType::Gauge)?;
        ConstGauge::new(start).encode(metric)?;
    }
    let levels = [
        ("process_resident_memory_bytes", "Resident memory, in bytes", reading.resident_bytes),
        ("process_virtual_memory_bytes", "Virtual memory, in bytes", reading.virtual_bytes),
        ("process_open_fds", "Open file descriptors", reading.open_fds),
        ("process_max_fds", "Open file descriptors at most", reading.max_fds),
        ("process_threads", "Threads", reading.threads),
    ];
    for (name, help, value) in levels {
        let Some(value) = value else { continue };
        encode_gauge(value, encoder.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
    }
    Ok(())
}
