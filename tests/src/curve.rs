//! Records the brokers' resource usage at each restart of a soak test, and detects unbounded growth.

use std::fmt;
use std::io::Write;
use std::time::Duration;

/// Minimum number of samples needed to detect growth.
const LINES_MIN: usize = 12;
/// Something has grown only if so many earlier lines lie below its level at the end, or all in a shorter run. A few low
/// lines prove nothing: a restart may just have met an empty log, and the next five may not.
const LINES_BELOW_MIN: usize = 10;
const MIB: f64 = (1 << 20) as f64;

/// Prints a line, ignoring errors.
pub fn say(line: impl fmt::Display) {
    let _ = writeln!(std::io::stdout(), "{line}");
}

/// After one restart: sums over all nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Line {
    /// Since the run began.
    pub time: Duration,
    /// Bytes of payload acknowledged so far.
    pub bytes: u64,
    /// Bytes of payload acknowledged per second since the previous line.
    pub bytes_per_s: f64,
    /// Resident memory.
    pub memory_bytes: u64,
    /// The size of the data directories.
    pub disk_bytes: u64,
    /// Open files.
    pub files: usize,
    /// How long the restarted node took to get ready.
    pub start: Duration,
    /// The longest time without an acknowledgement since the previous line.
    pub pause: Duration,
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mib = |bytes: u64| bytes as f64 / MIB;
        write!(
            f,
            "| {:.1} | {:.0} | {:.1} | {:.0} | {:.0} | {} | {:.2} | {:.2} |",
            self.time.as_secs_f64() / 60.0,
            mib(self.bytes),
            self.bytes_per_s / MIB,
            mib(self.memory_bytes),
            mib(self.disk_bytes),
            self.files,
            self.start.as_secs_f64(),
            self.pause.as_secs_f64()
        )
    }
}

/// All lines.
#[derive(Debug, Default)]
pub struct Curve(Vec<Line>);

impl Curve {
    /// Prints the head of the table.
    pub fn begin() -> Self {
        say("| minutes | MiB through | MiB/s | memory, MiB | disk, MiB | open files | start, s | longest pause, s |");
        say("|---|---|---|---|---|---|---|---|");
        Self::default()
    }

    /// Adds a line with its throughput, and prints it.
    pub fn push(&mut self, mut line: Line) {
        let before = self.0.last().copied().unwrap_or_default();
        let seconds = (line.time - before.time).as_secs_f64().max(0.001);
        line.bytes_per_s = (line.bytes - before.bytes) as f64 / seconds;
        say(line);
        self.0.push(line);
    }

    /// The number of lines.
    pub const fn restarts(&self) -> usize {
        self.0.len()
    }

    /// Describes a value that grew by half, and by more than noise, from the second third of the run to the last.
    /// `None` if no value did, or if there are too few lines.
    pub fn growth(&self) -> Option<String> {
        /// A column: its name, its value, its noise threshold, and the percentile that stands for a third of the run.
        type Column = (&'static str, fn(&Line) -> f64, f64, usize);
        // Resources pile up until a flush or compaction frees them, for up to a minute. Only a leak lifts their floor.
        let columns: [Column; 5] = [
            ("memory in MiB", |line| line.memory_bytes as f64 / MIB, 128.0, 0),
            // Subscribers stay away for up to 30 s, which queues about a gigabyte.
            ("disk in MiB", |line| line.disk_bytes as f64 / MIB, 1024.0, 0),
            ("open files", |line| line.files as f64, 64.0, 0),
            ("time to start in seconds", |line| line.start.as_secs_f64(), 2.0, 50),
            // The soak test itself stops nodes for up to 5.5 s.
            ("longest pause in seconds", |line| line.pause.as_secs_f64(), 6.0, 50),
        ];
        if self.0.len() < LINES_MIN {
            return None;
        }
        let third = self.0.len() / 3;
        columns.iter().find_map(|(name, value, slack, percentile)| {
            let level = |lines: &[Line]| {
                let mut values: Vec<f64> = lines.iter().map(value).collect();
                values.sort_unstable_by(f64::total_cmp);
                values[values.len() * percentile / 100]
            };
            let (second, last) = (level(&self.0[third..2 * third]), level(&self.0[2 * third..]));
            let below = self.0[..2 * third].iter().filter(|line| value(line) < last).count();
            let grows = last > 1.5 * second && last > second + slack && below >= LINES_BELOW_MIN.min(2 * third);
            grows.then(|| format!("{name} grows: {second:.1} in the second third of the run, {last:.1} in the last"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A line in which one column has this level.
    type Column = fn(u64) -> Line;

    const COLUMNS: [(&str, Column); 5] = [
        ("memory", |level| Line { memory_bytes: level << 25, ..Line::default() }),
        ("disk", |level| Line { disk_bytes: level << 27, ..Line::default() }),
        ("open files", |level| Line { files: 16 * level as usize, ..Line::default() }),
        ("time to start", |level| Line { start: Duration::from_secs(level), ..Line::default() }),
        ("longest pause", |level| Line { pause: Duration::from_secs(level), ..Line::default() }),
    ];

    #[test]
    fn a_column_that_keeps_growing_is_named() {
        for (name, column) in COLUMNS {
            let growth = Curve((0..30).map(column).collect()).growth();
            assert!(growth.as_ref().is_some_and(|growth| growth.starts_with(name)), "{name}: {growth:?}");
        }
    }

    #[test]
    fn a_column_that_levels_off_passes_despite_a_peak() {
        for (name, column) in COLUMNS {
            let levels = (0..30).map(|restart| if restart == 25 { 100 } else { restart.min(10) });
            assert_eq!(Curve(levels.map(column).collect()).growth(), None, "{name}");
        }
    }

    /// After a start, memory follows the part of the log that was read again. These are two minutes of one node.
    const MEMORY_MIB: [u64; 16] = [239, 279, 291, 495, 648, 459, 492, 524, 278, 261, 498, 695, 499, 427, 627, 449];

    fn of_memory(mib: impl Iterator<Item = u64>) -> Curve {
        Curve(mib.map(|mib| Line { memory_bytes: mib << 20, ..Line::default() }).collect())
    }

    #[test]
    fn memory_that_comes_in_waves_passes_in_every_phase() {
        for phase in 0..MEMORY_MIB.len() {
            let mib = MEMORY_MIB.into_iter().cycle().skip(phase).take(MEMORY_MIB.len());
            assert_eq!(of_memory(mib).growth(), None, "{phase}");
        }
    }

    #[test]
    fn a_leak_shows_below_the_waves_and_a_longer_run_finds_a_smaller_one() {
        for (restarts, leak_mib) in [(16, 40), (160, 10)] {
            let mib = (0..restarts).zip(MEMORY_MIB.into_iter().cycle()).map(|(restart, mib)| mib + restart * leak_mib);
            assert!(of_memory(mib).growth().is_some(), "{restarts}");
        }
    }

    #[test]
    fn a_disk_that_fills_and_is_compacted_passes_in_every_phase() {
        // Two minutes of one node.
        let mut mib = [
            302, 443, 933, 571, 497, 588, 839, 732, 985, 1192, 1485, 1982, 1982, 1845, 1957, 685, 1114, 1287, 645, 997,
            1233,
        ];
        for _ in 0..mib.len() {
            mib.rotate_left(1);
            let lines = mib.map(|mib: u64| Line { disk_bytes: mib << 20, ..Line::default() });
            assert_eq!(Curve(lines.into()).growth(), None, "{mib:?}");
        }
    }
}
