//! The result of `fleet`: as text, and as a page with plots.

use super::figures::{Figures, Span, Verdict, shown};
use super::ledger::{Group, Tally};
use super::maintenance::Maintenance;
use crate::page;
use crate::report::{Report, grouped};
use serde::Serialize;
use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};
use std::time::Duration;

/// Silences longer than this are counted during a fault.
pub(super) const LONG_SILENCE: Duration = Duration::from_millis(500);

/// Characters in the column of the events' names.
const EVENT_WIDTH: usize = 12;

/// What it cost to make the sessions. CPU time and memory are for one subscription, with its share of the session.
#[derive(Debug, Default, Serialize)]
pub(super) struct Cost {
    pub(super) devices: u32,
    pub(super) subscriptions: u64,
    pub(super) took_s: f64,
    /// Of all nodes together.
    pub(super) cpu_us: f64,
    pub(super) last_tenth_cpu_us: f64,
    /// For a further subscription of a session that has many.
    pub(super) one_more_cpu_us: f64,
    /// Growth of each node's resident set.
    pub(super) memory_bytes: Vec<f64>,
}

impl Display for Cost {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let (devices, subscriptions) = (grouped(self.devices.into()), grouped(self.subscriptions as f64));
        writeln!(f, "{devices} devices with {subscriptions} subscriptions, made in {:.1} s", self.took_s)?;
        if self.memory_bytes.is_empty() {
            return Ok(());
        }
        let (all, last) = (self.cpu_us, self.last_tenth_cpu_us);
        writeln!(f, "CPU time for a subscription, all nodes: {all:.0} µs; in the last tenth {last:.0} µs")?;
        writeln!(
            f,
            "CPU time for one more subscription, without a session of its own: {:.0} µs",
            self.one_more_cpu_us
        )?;
        let memory: Vec<String> = self.memory_bytes.iter().map(|bytes| format!("{bytes:.0} B")).collect();
        writeln!(f, "memory for a subscription, by node: {}", memory.join(", "))
    }
}

/// What stands above the rows.
pub(super) const HEADING: &str = "
longest silence, s       bystanders        devices that stay   devices of that node
event          took    QoS 0    QoS 1   commands  telemetry   commands  telemetry  disconnects  elections  own lag
";

/// What the clients noticed of one event. A silence is `None` if no such message was due.
#[derive(Debug, Default, Serialize)]
pub(super) struct Row {
    pub(super) event: String,
    pub(super) at_s: f64,
    /// How long the driver ran: for `start`, until the node was ready.
    pub(super) took_s: f64,
    pub(super) bystanders_qos0_s: Option<f64>,
    pub(super) bystanders_qos1_s: Option<f64>,
    pub(super) commands_s: Option<f64>,
    pub(super) telemetry_s: Option<f64>,
    pub(super) stranded_commands_s: Option<f64>,
    pub(super) stranded_telemetry_s: Option<f64>,
    pub(super) disconnects: u64,
    /// The most that any range has had. `None` if they are not counted.
    pub(super) elections: Option<u64>,
    pub(super) generator_lag_s: f64,
    /// Whether the silences had ended when the next event came.
    pub(super) has_recovered: bool,
    /// Empty unless the event is a fault.
    pub(super) waits: Vec<Waits>,
    pub(super) figures: Figures,
    /// `None` if bytes are not counted.
    #[serde(skip)]
    pub(super) bytes: Option<Span>,
}

/// How long the messages of one group waited during a fault.
#[derive(Debug, Serialize)]
pub(super) struct Waits {
    pub(super) group: Group,
    /// Each silence above [`LONG_SILENCE`].
    pub(super) silences_s: Vec<f64>,
    /// Of the messages that were due after `--settle`.
    pub(super) p99_ms: Option<f64>,
}

impl Display for Waits {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let p99 = self.p99_ms.map_or("-".to_owned(), |p99_ms| format!("{p99_ms:.1}"));
        let (name, least_s, silences) = (self.group.name(), LONG_SILENCE.as_secs_f64(), &self.silences_s);
        writeln!(f, "    {name:<18} p99 {p99:>8} ms, silences above {least_s} s: {} {silences:.2?}", silences.len())
    }
}

impl Display for Row {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let shown = |silence: Option<f64>| silence.map_or("-".to_owned(), |seconds| format!("{seconds:.2}"));
        let mut event = self.event.as_str();
        if event.len() > EVENT_WIDTH {
            writeln!(f, "{}", std::mem::take(&mut event))?;
        }
        write!(f, "{event:<EVENT_WIDTH$}{:>7.1}", self.took_s)?;
        for silence in [self.bystanders_qos0_s, self.bystanders_qos1_s] {
            write!(f, "{:>9}", shown(silence))?;
        }
        for silence in [self.commands_s, self.telemetry_s, self.stranded_commands_s, self.stranded_telemetry_s] {
            write!(f, "{:>11}", shown(silence))?;
        }
        let remark = if self.has_recovered { "" } else { "  still silent" };
        let elections = self.elections.map_or("-".to_owned(), |count| count.to_string());
        writeln!(f, "{:>13}{elections:>11}{:>9.2}{remark}", self.disconnects, self.generator_lag_s)?;
        self.bytes.iter().try_for_each(|bytes| writeln!(f, "    {bytes}"))?;
        self.waits.iter().try_for_each(|waits| waits.fmt(f))
    }
}

/// A group over the whole run. Points begin with the time in seconds.
#[derive(Debug, Serialize)]
pub(super) struct Course {
    pub(super) group: Group,
    #[serde(flatten)]
    pub(super) tally: Tally,
    pub(super) received_per_s: Vec<(f64, f64)>,
    pub(super) silence_ms: Vec<(f64, f64)>,
}

/// The result of a run.
#[derive(Debug, Default, Serialize)]
pub struct FleetReport {
    pub(super) cost: Cost,
    /// The rates of all groups before the first event, for `compare`. Its findings count only the messages for
    /// persistent sessions.
    pub(super) calm: Report,
    pub(super) events: Vec<Row>,
    pub(super) groups: Vec<Course>,
    pub(super) strays: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) maintenance: Option<Maintenance>,
    pub(super) targets: Vec<Verdict>,
    /// Why the events were broken off.
    pub(super) failure: Option<String>,
}

impl FleetReport {
    /// Whether all checks passed. QoS 1 allows duplicates, and QoS 0 loss.
    pub fn is_good(&self) -> bool {
        let is_good = |Course { group, tally, .. }: &Course| {
            let is_repeated = *group == Group::BystandersQos0 && tally.duplicates > 0;
            tally.received > 0 && tally.lost == 0 && tally.reordered == 0 && !is_repeated
        };
        self.failure.is_none()
            && self.strays == 0
            && self.targets.iter().all(|target| target.is_met)
            && self.groups.iter().all(is_good)
            && self.maintenance.as_ref().is_none_or(Maintenance::is_good)
    }

    /// The counts of each group, and the verdict.
    pub fn checks(&self) -> String {
        let line = |name: &str, cells: [String; 6]| {
            format!("{name:<18}{}\n", cells.map(|cell| format!("{cell:>14}")).concat())
        };
        let names = ["sent", "acknowledged", "received", "lost", "reordered", "duplicates"];
        let mut text = format!("\n{}", line("messages", names.map(str::to_owned)));
        for Course { group, tally, .. } in &self.groups {
            let counts =
                [tally.sent, tally.acknowledged, tally.received, tally.lost, tally.reordered, tally.duplicates];
            text += &line(group.name(), counts.map(|count| grouped(count as f64)));
        }
        text.extend(self.maintenance.as_ref().map(Maintenance::to_string));
        if self.maintenance.is_some() {
            text += &self.figures();
        }
        text.extend(self.targets.iter().map(Verdict::to_string));
        if self.strays > 0 {
            text += &format!("{} messages came to clients that they were not sent to\n", self.strays);
        }
        if let Some(failure) = &self.failure {
            text += &format!("{failure}\n");
        }
        text + if self.is_good() { "all checks passed\n" } else { "FAILED\n" }
    }

    /// A table with a column for each event.
    fn figures(&self) -> String {
        let line = |name: &dyn Display, cell: &dyn Fn(&Row) -> String| {
            let cells = self.events.iter().map(|row| format!(" {:>1$}", cell(row), row.event.len().max(9)));
            format!("{name:<17}{}\n", String::from_iter(cells))
        };
        let figures = BTreeSet::from_iter(self.events.iter().flat_map(|row| row.figures.keys()));
        let lines = figures.into_iter().map(|figure| line(figure, &|row| shown(row.figures.get(figure).copied())));
        format!("\n{}{}\n", line(&"figures", &|row| row.event.clone()), String::from_iter(lines))
    }

    /// A self-contained page: the tables, and each group's rate and silence over time.
    pub fn page(&self) -> String {
        let rows: String = self.events.iter().map(Row::to_string).collect();
        let mut page = page::top("fleet", &format!("{}{HEADING}{rows}{}", self.cost, self.checks()));
        let marks: Vec<(f64, &str)> = self.events.iter().map(|row| (row.at_s, row.event.as_str())).collect();
        for course in &self.groups {
            let name = course.group.name();
            page +=
                &page::marked_plot(&format!("Received over time (s): {name}"), "/s", &course.received_per_s, &marks);
            page += &page::marked_plot(&format!("Silence over time (s): {name}"), "ms", &course.silence_ms, &marks);
        }
        page
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_good(group: Group, tally: Tally) -> bool {
        let course = Course { group, tally, received_per_s: Vec::new(), silence_ms: Vec::new() };
        FleetReport { groups: vec![course], ..FleetReport::default() }.is_good()
    }

    #[test]
    fn a_run_fails_for_what_mqtt_forbids_and_if_nothing_arrives() {
        let good = Tally { sent: 2, received: 1, ..Tally::default() };
        assert!(is_good(Group::Commands, Tally { duplicates: 1, ..good }));
        assert!(!is_good(Group::BystandersQos0, Tally { duplicates: 1, ..good }));
        assert!(!is_good(Group::Commands, Tally { lost: 1, ..good }));
        assert!(!is_good(Group::Commands, Tally { reordered: 1, ..good }));
        assert!(!is_good(Group::Commands, Tally { received: 0, ..good }));
    }
}
