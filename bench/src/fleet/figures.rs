//! The figures of an event, and the bounds that `--expect` sets for them.

use super::report::Row;
use clap::ValueEnum;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::str::FromStr;

/// Something that is measured during an event. docs/load-tests.md defines each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
#[value(rename_all = "snake_case")]
pub(super) enum Figure {
    WaitS,
    LaterWaitS,
    Refused,
    Lost,
    Disconnects,
    Elections,
    Wills,
    MissingWills,
    LastWillS,
    LinksMb,
    WritesMb,
    LinkShare,
}

pub(super) type Figures = BTreeMap<Figure, f64>;

impl Display for Figure {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.pad(self.to_possible_value().expect("no figure is hidden").get_name())
    }
}

/// A value with at most three decimals.
pub(super) fn shown(value: Option<f64>) -> String {
    value.map_or("-".to_owned(), |value| ((value * 1e3).round() / 1e3).to_string())
}

/// What the driver answers to `counters`.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Counters {
    /// The time of the run at which they were read.
    #[serde(skip)]
    pub(super) at_s: f64,
    pub(super) mbit_per_s: f64,
    pub(super) nodes: Vec<NodeBytes>,
}

#[derive(Clone, Copy, Debug, Deserialize)]
pub(super) struct NodeBytes {
    sent: f64,
    received: f64,
    written: f64,
}

/// The counters at the start and at the end of some time.
#[derive(Clone, Debug)]
pub(super) struct Span(pub(super) Counters, pub(super) Counters);

impl Span {
    fn seconds(&self) -> f64 {
        self.1.at_s - self.0.at_s
    }

    /// For each node.
    fn mb_per_s(&self, read: fn(&NodeBytes) -> f64) -> impl Iterator<Item = f64> {
        let nodes = self.0.nodes.iter().zip(&self.1.nodes);
        nodes.map(move |(before, after)| (read(after) - read(before)) / 1e6 / self.seconds())
    }

    /// The bytes beyond what the rates of `calm` explain: between all nodes, and on the disk with the most.
    pub(super) fn added(&self, calm: &Self) -> [(Figure, f64); 2] {
        let added =
            |read| self.mb_per_s(read).zip(calm.mb_per_s(read)).map(|(now, calm)| (now - calm) * self.seconds());
        let writes = added(|node| node.written).fold(f64::MIN, f64::max);
        [(Figure::LinksMb, added(|node| node.sent).sum()), (Figure::WritesMb, writes)]
    }

    /// How full the link was towards the node that has received most.
    pub(super) fn link_share(&self) -> f64 {
        self.mb_per_s(|node| node.received).fold(0.0, f64::max) * 8.0 / self.1.mbit_per_s
    }
}

impl Display for Span {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let mb = |read| Vec::from_iter(self.mb_per_s(read).map(|rate| rate * self.seconds()));
        let (sent, received, written) = (mb(|node| node.sent), mb(|node| node.received), mb(|node| node.written));
        write!(
            f,
            "MB in {:.1} s, by node: sent {sent:.1?}, received {received:.1?}, written {written:.1?}",
            self.seconds()
        )
    }
}

/// A bound for a figure of all events of one kind, such as `kill:wait_s<=2`.
#[derive(Clone, Debug, PartialEq)]
pub struct Expectation {
    verb: String,
    figure: Figure,
    is_upper: bool,
    bound: f64,
}

impl FromStr for Expectation {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let (verb, rest) = text.split_once(':')?;
            let (figure, bound) = rest.split_once("<=").or_else(|| rest.split_once(">="))?;
            let figure = Figure::from_str(figure, false).ok()?;
            Some(Self { verb: verb.to_owned(), figure, is_upper: rest.contains("<="), bound: bound.parse().ok()? })
        };
        let figures = Vec::from_iter(Figure::value_variants().iter().map(Figure::to_string)).join(", ");
        parse().ok_or_else(|| format!("write EVENT:FIGURE<=NUMBER or EVENT:FIGURE>=NUMBER, with one of {figures}"))
    }
}

impl Expectation {
    pub(super) fn judge(&self, rows: &[Row]) -> Verdict {
        let Self { verb, figure, is_upper, bound } = self;
        let meant = rows.iter().filter(|row| row.event.split(':').next() == Some(verb));
        let values: Option<Vec<f64>> = meant.map(|row| row.figures.get(figure).copied()).collect();
        let worst = values.into_iter().flatten().reduce(if *is_upper { f64::max } else { f64::min });
        let is_met = worst.is_some_and(|worst| if *is_upper { worst <= *bound } else { worst >= *bound });
        Verdict { target: format!("{verb}: {figure} {} {bound}", if *is_upper { "<=" } else { ">=" }), worst, is_met }
    }
}

/// What became of an [`Expectation`].
#[derive(Debug, Serialize)]
pub(super) struct Verdict {
    target: String,
    /// `None` if the figure was not measured. That misses the target.
    worst: Option<f64>,
    pub(super) is_met: bool,
}

impl Display for Verdict {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        writeln!(f, "{:<36}{:>10}  {}", self.target, shown(self.worst), if self.is_met { "met" } else { "MISSED" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_event_decides_and_a_figure_that_was_not_measured_misses() {
        let row = |(event, wait): (&str, f64)| Row {
            event: event.to_owned(),
            figures: [(Figure::WaitS, wait)].into(),
            ..Row::default()
        };
        let rows = [("pause:5:2", 1.0), ("pause:5:3", 2.0), ("kill:3", 9.0)].map(row);
        let is_met = |text: &str| text.parse::<Expectation>().map(|it| it.judge(&rows).is_met).ok();
        assert_eq!(["pause:wait_s<=2", "pause:wait_s>=1"].map(is_met), [Some(true); 2]);
        let missed = ["pause:wait_s<=1.9", "pause:wait_s>=1.1", "pause:wills<=0", "stop:wait_s<=9"];
        assert_eq!(missed.map(is_met), [Some(false); 4]);
        assert_eq!(["wait_s<=2", "pause:wait<=2", "pause:wait_s<2", "pause:wait_s<="].map(is_met), [None; 4]);
    }

    #[test]
    fn calm_traffic_does_not_count_as_added() {
        let at = |at_s, mb: [f64; 2]| {
            let nodes = mb.map(|mb| NodeBytes { sent: mb * 1e6, received: mb * 2e6, written: mb * 3e6 }).into();
            Counters { at_s, mbit_per_s: 128.0, nodes }
        };
        let calm = Span(at(0.0, [0.0, 0.0]), at(2.0, [2.0, 4.0]));
        let event = Span(calm.1.clone(), at(6.0, [18.0, 13.0]));
        assert_eq!(event.added(&calm), [(Figure::LinksMb, 13.0), (Figure::WritesMb, 36.0)]);
        assert_eq!(event.link_share(), 0.5);
    }
}
