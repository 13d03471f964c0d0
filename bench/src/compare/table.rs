//! The table of a comparison: medians for each broker, and ratios between runs that followed each other.

use super::{Config, Scenario};
use crate::report::Report;
use std::collections::BTreeMap;
use std::fmt::Write as _;

/// From this many runs on, the table shows the middle half of the ratios instead of their range.
const QUARTILES_FROM: usize = 12;

/// The column that only a fresh broker can fill.
const MEMORY: &str = "RSS/conn B";

/// A column of the comparison.
type Metric = (&'static str, fn(&Report) -> f64);

const METRICS: [Metric; 7] = [
    ("msg/s", |report| report.received_per_s),
    ("msg/CPU-s", |report| report.received_per_cpu_s),
    ("p50 µs", |report| report.latency.p50_us),
    ("p99 µs", |report| report.latency.p99_us),
    ("p99.9 µs", |report| report.latency.p999_us),
    (MEMORY, |report| report.rss_per_connection),
    ("gen CPUs", |report| report.generator_cpus),
];

/// The median, or 0 for an empty slice. With an even count, the mean of the middle two.
pub fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let (low, high) = (sorted.len().saturating_sub(1) / 2, sorted.len() / 2);
    sorted.get(low).zip(sorted.get(high)).map_or(0.0, |(low, high)| f64::midpoint(*low, *high))
}

/// The range of a few values, or the middle half of many, whose extremes say little.
pub(super) fn spread(values: &[f64]) -> (f64, f64) {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let cut = if sorted.len() < QUARTILES_FROM { 0 } else { sorted.len() / 4 };
    let middle = &sorted[cut..sorted.len() - cut];
    middle.first().zip(middle.last()).map_or((0.0, 0.0), |(low, high)| (*low, *high))
}

/// Appends the medians of a scenario, and the first broker's ratios to the others with their spread over the runs.
pub(super) fn put_scenario(
    table: &mut String,
    config: &Config,
    scenario: &Scenario,
    results: &BTreeMap<String, Vec<Report>>,
) {
    let _ = writeln!(table, "\n{}: {}", scenario.name, scenario.run);
    let runs = results.values().next().map_or(0, Vec::len);
    let spread_is = if runs < QUARTILES_FROM { "range" } else { "middle half" };
    let _ = writeln!(table, "runs of each: {runs}; medians, and the {spread_is} of the ratios");
    let metrics = METRICS.iter().filter(|(name, _)| *name != MEMORY || config.repeats_of(scenario) == 1);
    put_row(table, "", metrics.clone().map(|(name, _)| (*name).to_owned()));
    // A run that failed before it received anything has measured nothing.
    let values = |name: &str, metric: fn(&Report) -> f64| -> Vec<Option<f64>> {
        let has_measured = |report: &Report| report.is_good() || report.received_per_s > 0.0;
        results[name].iter().map(|report| has_measured(report).then(|| metric(report))).collect()
    };
    for name in config.brokers.iter().map(|broker| &broker.name) {
        let medians = metrics.clone().map(|&(_, metric)| {
            let values: Vec<f64> = values(name, metric).into_iter().flatten().collect();
            format!("{:.1}", median(&values))
        });
        let failed = results[name].iter().filter(|report| !report.is_good()).count();
        let synced: Vec<f64> = results[name].iter().filter_map(|report| report.synced_percent).collect();
        let synced = (!synced.is_empty()).then(|| format!("{:.1} % synced", median(&synced)));
        put_row(
            table,
            name,
            medians.chain(synced).chain((failed > 0).then(|| format!("{failed} runs FAILED a check"))),
        );
    }
    let Some((first, others)) = config.brokers.split_first() else { return };
    for other in others {
        let cells = metrics.clone().map(|&(_, metric)| {
            let pairs = values(&first.name, metric).into_iter().zip(values(&other.name, metric));
            let ratios: Vec<f64> = pairs.filter_map(|(one, of)| Some(one? / of.filter(|of| *of > 0.0)?)).collect();
            let (low, high) = spread(&ratios);
            if ratios.is_empty() { "-".into() } else { format!("{:.2} [{low:.2}-{high:.2}]", median(&ratios)) }
        });
        put_row(table, &format!("{} / {}", first.name, other.name), cells);
    }
}

fn put_row(table: &mut String, name: &str, cells: impl Iterator<Item = String>) {
    let _ = write!(table, "{name:<24}");
    for cell in cells {
        let _ = write!(table, " {cell:>16}");
    }
    table.push('\n');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians_of_odd_and_even_numbers() {
        assert!((median(&[3.0, 1.0, 2.0]) - 2.0).abs() < f64::EPSILON);
        assert!((median(&[4.0, 1.0, 2.0, 3.0]) - 2.5).abs() < f64::EPSILON);
        assert!(median(&[]).abs() < f64::EPSILON);
    }

    #[test]
    fn the_spread_of_many_values_is_their_middle_half() {
        let values: Vec<f64> = (1..=12).rev().map(f64::from).collect();
        assert_eq!([spread(&values), spread(&values[1..]), spread(&[])], [(4.0, 9.0), (1.0, 11.0), (0.0, 0.0)]);
    }

    #[test]
    fn a_run_that_has_measured_nothing_is_named_and_not_counted() {
        let mut config: Config = toml::from_str(include_str!("../../compare.toml")).expect("valid");
        config.brokers.truncate(2);
        let good = |received_per_s| Report { received_per_s, ..Report::default() };
        let refused = Report { failures: vec!["refused".into()], ..Report::default() };
        let results = [("bifro-uring", vec![good(30.0), refused]), ("flashmq", vec![good(10.0), good(20.0)])];
        let mut table = String::new();
        put_scenario(
            &mut table,
            &config,
            &config.scenarios[0],
            &results.map(|(name, runs)| (name.into(), runs)).into(),
        );
        let table = table.split_whitespace().collect::<Vec<_>>().join(" ");
        for part in ["bifro-uring 30.0 ", "1 runs FAILED", "/ flashmq 3.00 [3.00-3.00] "] {
            assert!(table.contains(part), "{part}: {table}");
        }
        assert!(!table.contains(MEMORY), "the brokers were not fresh: {table}");
    }
}
