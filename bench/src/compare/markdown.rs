//! The tables of a comparison of setups, in Markdown: a row for each load, and a column for each setup.

use super::setups::Shape;
use super::table::spread;
use super::{Config, Results, median};
use crate::meter::{COUNTS, Cost};
use crate::report::{Report, figure};
use std::fmt::Write as _;

/// A figure of a run, if the run has measured it.
type Figure<'a> = &'a dyn Fn(&Report) -> Option<f64>;

struct Tables<'a> {
    config: &'a Config,
    results: &'a Results,
    setups: Vec<&'a str>,
    text: String,
}

pub(super) fn tables(config: &Config, results: &Results) -> String {
    let setups = config.brokers.iter().map(|broker| broker.name.as_str()).collect();
    let text = format!(
        "\nMedians over {}. Rounds: {}. CPUs of the brokers: {:?}, of the generator: {:?}.\n",
        if config.tls { "TLS" } else { "TCP" },
        config.rounds,
        config.broker_cpus,
        config.generator_cpus
    );
    let mut tables = Tables { config, results, setups, text };
    let positive = |value: f64| (value > 0.0).then_some(value);
    let cpu_us = |run: &Report| run.cpu_us().filter(|_| !run.is_idle());
    let rate = |run: &Report| positive(run.received_per_s).filter(|_| !run.is_idle());
    tables.put_medians("CPU time of all nodes for one operation, in µs", &cpu_us);
    tables.put_ratios("Ratios of CPU time, with their spread over the rounds", &cpu_us);
    tables.put_medians("Operations a second", &rate);
    if config.own_cpus {
        tables.put_ratios("Speed-up, with its spread over the rounds", &rate);
    }
    for count in COUNTS {
        let title = format!("For one operation, or one idle second: {}", count.title);
        tables.put_medians(&title, &|run| run.cost.counts.get(count.key).copied());
    }
    tables.put_medians("Mean latency, in ms", &|run| positive(run.latency.mean_us / 1e3));
    tables.put_medians("99th percentile of the latency, in ms", &|run| positive(run.latency.p99_us / 1e3));
    tables.put_medians("CPUs that all nodes use", &|run| positive(run.target_cpus));
    tables.put_medians("CPUs that the generator uses", &|run| positive(run.generator_cpus));
    let mib = |run: &Report| positive(run.target_after.rss_bytes as f64 / f64::from(1 << 20));
    tables.put_medians("Resident memory of all nodes, in MiB", &mib);
    tables.put_by_setup("CPU time by thread", &thread_shares);
    tables.put_remarks();
    tables.text
}

fn thread_shares(runs: &[Report]) -> Option<String> {
    let mut all = Cost::default();
    for (name, us) in runs.iter().flat_map(|run| &run.cost.threads_us) {
        *all.threads_us.entry(name.clone()).or_default() += us;
    }
    (!all.threads_us.is_empty()).then(|| all.shares())
}

/// Whether the ratio of `setup` to `base` shows the effect of one change: of the program, the shards, the nodes or
/// their roles.
fn is_base(setup: &str, base: &str) -> bool {
    let Some(one) = Shape::parse(setup).filter(|one| !one.is_old && setup != base) else { return false };
    let Some(base) = Shape::parse(base) else { return (one.nodes, one.shards) == (1, 1) };
    let smaller = if one.shards > 1 { Shape { shards: 1, ..one } } else { Shape { nodes: 1, ..one } };
    base == smaller || base == Shape { is_old: true, ..one } || base == Shape { retaining: None, ..one }
}

fn heading(setup: &str) -> String {
    setup.replace('x', "×").replace(':', " ")
}

impl<'a> Tables<'a> {
    fn runs(&self, load: &str, setup: &str) -> &'a [Report] {
        self.results.get(load).and_then(|of_load| of_load.get(setup)).map_or(&[], Vec::as_slice)
    }

    fn put_medians(&mut self, title: &str, of: Figure<'_>) {
        self.put_by_setup(title, &|runs| {
            let values: Vec<f64> = runs.iter().filter_map(of).collect();
            (!values.is_empty()).then(|| figure(median(&values)))
        });
    }

    fn put_by_setup(&mut self, title: &str, cell: &dyn Fn(&[Report]) -> Option<String>) {
        let headings: Vec<_> = self.setups.iter().map(|setup| heading(setup)).collect();
        self.text += &self.table(title, &headings, |load, column| {
            let runs = self.runs(load, self.setups[column]);
            Some(cell(runs)? + if runs.iter().all(Report::is_good) { "" } else { " (failed)" })
        });
    }

    /// Divides runs of the same round, if both have passed their checks.
    fn put_ratios(&mut self, title: &str, of: Figure<'_>) {
        let pairs = self.setups.iter().flat_map(|&setup| self.setups.iter().map(move |&base| (setup, base)));
        let pairs: Vec<_> = pairs.filter(|(setup, base)| is_base(setup, base)).collect();
        let headings: Vec<_> = pairs.iter().map(|(setup, base)| heading(&format!("{setup} / {base}"))).collect();
        self.text += &self.table(title, &headings, |load, column| {
            let rounds = self.runs(load, pairs[column].0).iter().zip(self.runs(load, pairs[column].1));
            let good = rounds.filter(|(run, base)| run.is_good() && base.is_good());
            let ratios: Vec<f64> = good.filter_map(|(run, base)| Some(of(run)? / of(base)?)).collect();
            let (low, high) = spread(&ratios);
            (!ratios.is_empty()).then(|| format!("{:.2} ({low:.2} to {high:.2})", median(&ratios)))
        });
    }

    /// Leaves out empty rows, and is empty if all rows are.
    fn table(&self, title: &str, headings: &[String], cell: impl Fn(&str, usize) -> Option<String>) -> String {
        let mut rows = String::new();
        for load in self.config.scenarios.iter().map(|scenario| &scenario.name) {
            let cells: Vec<_> = (0..headings.len()).map(|column| cell(load, column).unwrap_or_default()).collect();
            if cells.iter().any(|cell| !cell.is_empty()) {
                let _ = writeln!(rows, "| `{load}` | {} |", cells.join(" | "));
            }
        }
        if rows.is_empty() {
            return rows;
        }
        format!("\n{title}\n\n| load | {} |\n|---|{}\n{rows}", headings.join(" | "), "---|".repeat(headings.len()))
    }

    fn put_remarks(&mut self) {
        self.text.push('\n');
        for (load, of_load) in self.results {
            for (setup, run) in of_load.iter().flat_map(|(setup, runs)| runs.iter().map(move |run| (setup, run))) {
                let failures = run.failures.iter().map(|failure| format!("FAILED: {failure}"));
                for remark in failures.chain(run.notes.iter().cloned()) {
                    let _ = writeln!(self.text, "- `{load}` on {}: {remark}", heading(setup));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_run_is_marked_and_gives_no_ratio() {
        let mut config: Config = toml::from_str(include_str!("../../devices.toml")).expect("valid");
        config.add_setups(None).expect("valid");
        let run = |us: f64| Report { received_per_cpu_s: 1e6 / us, ..Report::default() };
        let failed = Report { failures: vec!["lost".into()], ..run(2000.0) };
        let runs = [("flashmq", run(40.0)), ("1x1", run(30.0)), ("1x16", failed)];
        let text = tables(&config, &[("boot".into(), runs.map(|(name, run)| (name.into(), vec![run])).into())].into());
        for line in [
            "| `boot` | 40.0 | 30.0 | 2,000 (failed) |  |  |",
            "| load | 1×1 / flashmq | 1×16 / 1×1 | 3×1 / 1×1 | 3×16 / 3×1 |",
            "| `boot` | 0.75 (0.75 to 0.75) |  |  |  |",
            "- `boot` on 1×16: FAILED: lost",
        ] {
            assert!(text.contains(line), "{line}\n{text}");
        }
    }
}
