//! What one operation costs a release build, counted by callgrind: instructions, allocations and simulated cache
//! misses. The counts are stable on noisy machines, and exclude the kernel. `scripts/instructions.sh` builds what is
//! needed, runs this, and lists the options.

mod callgrind;
mod commands;
mod paths;
mod slow_time;

use callgrind::{Profile, TOOL};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

/// A larger regression fails the check.
const TOLERANCE: f64 = 0.10;

const RECORD_HEAD: &str = "\
# Instructions in user space per message delivered (pair, fan-out, spared, written), per message stored for an absent
# session (stored, backlog), and per connection that comes and goes: one shard, epoll, release build, 256 B, windows of
# 100 or as named. Spared, written and backlog use the disk. A handshake is a full one of TLS 1.3 with P-256.
# Commands go to persistent sessions on three nodes, and the counts are those of all nodes together.
# Replicated is one write on three hosts with simulated disks, in the dev build.
# scripts/instructions.sh checks and updates.
";

/// The options, and what has been counted.
struct Run {
    /// Only the counts whose names begin with this.
    only: String,
    /// How many functions to name for each count.
    functions: Option<usize>,
    keep: Option<PathBuf>,
    counted: Vec<(String, u64)>,
}

impl Run {
    fn wants(&self, name: &str) -> bool {
        name.starts_with(&self.only)
    }

    /// Counts what `brokers` do during `work`, which are so many `operations`.
    fn count(&mut self, name: &str, brokers: &[&bifro_tests::Broker], operations: u64, work: impl FnOnce()) -> Profile {
        let profile = callgrind::profile(brokers, self.keep.as_ref().map(|dir| dir.join(name)), work);
        if let Some(count) = self.functions {
            profile.print(name, operations, count);
        }
        self.counted.push((name.to_owned(), profile.total().instructions / operations));
        profile
    }
}

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let value = |option: &str| arguments.iter().skip_while(|argument| *argument != option).nth(1);
    let mut run = Run {
        only: value("--only").cloned().unwrap_or_default(),
        functions: value("--functions").map(|count| count.parse().expect("--functions takes a number")),
        keep: value("--keep").map(PathBuf::from),
        counted: Vec::new(),
    };
    let record = Path::new(env!("CARGO_MANIFEST_DIR")).join("../instructions.toml");
    let mut recorded: BTreeMap<String, u64> = toml::from_str(&std::fs::read_to_string(&record).unwrap_or_default())
        .unwrap_or_else(|error| panic!("{}: {error}", record.display()));
    commands::count(&mut run);
    paths::count(&mut run);
    count_replication(&mut run);
    if run.counted.is_empty() {
        eprintln!("no count begins with {}: {} has their names", run.only, record.display());
        return ExitCode::FAILURE;
    }
    if arguments.iter().any(|argument| argument == "--update") {
        recorded.retain(|name, _| !run.wants(name));
        recorded.extend(run.counted);
        let counts = toml::to_string(&recorded).expect("plain values");
        std::fs::write(record, format!("{RECORD_HEAD}{counts}")).expect("the record can be written");
        return ExitCode::SUCCESS;
    }
    let mut worse = false;
    for (name, now) in &run.counted {
        let Some(&before) = recorded.get(name) else {
            eprintln!("{name} is {now}, and not in {}", record.display());
            worse = true;
            continue;
        };
        let change = *now as f64 / before as f64 - 1.0;
        let verdict = if change > TOLERANCE { "WORSE" } else { "ok" };
        worse |= change > TOLERANCE;
        eprintln!("{name:28} {before:>8} -> {now:>8} each ({:+.1} %) {verdict}", change * 100.0);
    }
    if worse {
        eprintln!("if that is the price of something worth it, record it: scripts/instructions.sh --update");
        return ExitCode::FAILURE;
    }
    ExitCode::SUCCESS
}

/// Instructions and allocations of one write in the program `replication`, without those of its start.
fn count_replication(run: &mut Run) {
    const WRITES: u64 = 4_096;
    if !run.wants("replicated") {
        return;
    }
    let program = std::env::current_exe().expect("it runs").with_file_name("replication");
    let dir = bifro_tests::process::fresh_dir("replication");
    let [start, all] = [WRITES, 2 * WRITES].map(|writes| {
        let options = TOOL[1..].iter().map(|option| option.replace("{dir}", &dir.to_string_lossy()));
        let output = Command::new(TOOL[0]).args(options).arg(&program).arg(writes.to_string()).output();
        let output = output.expect("valgrind is installed");
        let allocations = String::from_utf8_lossy(&output.stdout).trim().parse::<u64>();
        let allocations = allocations.unwrap_or_else(|_| panic!("{}", String::from_utf8_lossy(&output.stderr)));
        let mut profile = Profile::default();
        profile.add_dump(&dir.join("out"));
        (profile.total().instructions, allocations)
    });
    std::fs::remove_dir_all(dir).expect("the dumps were read");
    run.counted.push(("replicated".to_owned(), (all.0 - start.0) / WRITES));
    run.counted.push(("replicated_allocations".to_owned(), (all.1 - start.1).div_ceil(WRITES)));
}
