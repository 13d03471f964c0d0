//! Runs brokers under callgrind, and reads its dumps.

use bifro_tests::Broker;
use std::collections::HashMap;
use std::ops::AddAssign;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The command before the program. `{dir}` stands for the directory of the dumps.
pub(crate) const TOOL: [&str; 6] = [
    "valgrind",
    "--tool=callgrind",
    "--fair-sched=yes",
    "--compress-strings=no",
    "--callgrind-out-file={dir}/out",
    "--quiet",
];

/// Further options, which simulate the caches of one core: 32 KiB for code, 32 KiB for data, and 512 KiB behind them.
pub(crate) const CACHES: [&str; 4] = ["--cache-sim=yes", "--I1=32768,8,64", "--D1=32768,8,64", "--LL=524288,8,64"];

/// The ends of the names of the functions through which Rust allocates.
const ALLOCATORS: [&str; 3] = ["__rust_alloc", "__rust_alloc_zeroed", "__rust_realloc"];

/// What code has cost. Misses need [`CACHES`], and allocations need a program with symbols.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    pub(crate) instructions: u64,
    pub(crate) allocations: u64,
    /// In the two caches of 32 KiB.
    pub(crate) near_misses: u64,
    /// In the cache of 512 KiB.
    pub(crate) far_misses: u64,
}

impl AddAssign for Cost {
    fn add_assign(&mut self, other: Self) {
        self.instructions += other.instructions;
        self.allocations += other.allocations;
        self.near_misses += other.near_misses;
        self.far_misses += other.far_misses;
    }
}

/// The cost of each function in all threads, without the functions that it calls.
#[derive(Debug, Default)]
pub(crate) struct Profile(HashMap<String, Cost>);

impl Profile {
    pub(crate) fn add_dump(&mut self, dump: &Path) {
        let text = std::fs::read_to_string(dump).unwrap_or_else(|error| panic!("{}: {error}", dump.display()));
        let (mut lines, mut function, mut callee) = (text.lines(), "", "");
        while let Some(line) = lines.next() {
            let cost = match line.split_once('=') {
                Some(("fn", name)) => {
                    function = name;
                    continue;
                }
                Some(("cfn", name)) => {
                    callee = name;
                    continue;
                }
                Some(("calls", calls)) => {
                    // The next line has the cost of the callee, which has its own lines too.
                    lines.next();
                    let is_allocator = ALLOCATORS.iter().any(|name| callee.ends_with(name));
                    Cost { allocations: numbers(calls).next().filter(|_| is_allocator).unwrap_or(0), ..Cost::default() }
                }
                None if line.starts_with(|first: char| first.is_ascii_digit() || "+-*".contains(first)) => {
                    // Instructions, reads and writes, and then the misses of these three in each level.
                    let events = Vec::from_iter(numbers(line.split_once(' ').map_or("", |(_, events)| events)));
                    let sum = |first, count| events.iter().skip(first).take(count).sum();
                    Cost { instructions: sum(0, 1), allocations: 0, near_misses: sum(3, 3), far_misses: sum(6, 3) }
                }
                _ => continue,
            };
            *self.0.entry(function.to_owned()).or_default() += cost;
        }
    }

    pub(crate) fn total(&self) -> Cost {
        let mut total = Cost::default();
        self.0.values().for_each(|cost| total += *cost);
        total
    }

    /// Prints the `count` functions with the most instructions, as costs of one of so many `operations`.
    pub(crate) fn print(&self, name: &str, operations: u64, count: usize) {
        let mut functions = Vec::from_iter(self.0.iter().map(|(name, cost)| (name.as_str(), *cost)));
        functions.sort_by_key(|(name, cost)| (std::cmp::Reverse(cost.instructions), *name));
        eprintln!("\ninstructions  allocations  misses 32 KiB  misses 512 KiB  {name}");
        for (function, cost) in [("all", self.total())].into_iter().chain(functions).take(count + 1) {
            let [instructions, allocations, near, far] =
                [cost.instructions, cost.allocations, cost.near_misses, cost.far_misses]
                    .map(|sum| sum as f64 / operations as f64);
            eprintln!("{instructions:12.0} {allocations:12.1} {near:14.1} {far:15.1}  {function}");
        }
    }
}

fn numbers(text: &str) -> impl Iterator<Item = u64> {
    text.split(' ').map_while(|number| number.parse().ok())
}

/// Counts what brokers under [`TOOL`] do during `work`. With `keep`, the dumps get this path and the broker's number.
pub(crate) fn profile(brokers: &[&Broker], keep: Option<PathBuf>, work: impl FnOnce()) -> Profile {
    control(brokers, "--zero");
    work();
    control(brokers, "--dump");
    let mut profile = Profile::default();
    for (number, broker) in brokers.iter().enumerate() {
        let files = std::fs::read_dir(&broker.dir).expect("the broker's directory").flatten();
        let dump = files
            .map(|file| file.path())
            .find(|path| path.file_stem() == Some("out".as_ref()) && path.extension().is_some());
        let dump = dump.expect("callgrind has written a dump");
        profile.add_dump(&dump);
        if let Some(keep) = &keep {
            std::fs::copy(&dump, keep.with_extension(number.to_string())).expect("the dump can be kept");
        }
        std::fs::remove_file(dump).expect("the dump was read");
    }
    profile
}

pub(crate) fn control(brokers: &[&Broker], order: &str) {
    let pids = brokers.iter().map(|broker| broker.pid().to_string());
    let output = Command::new("callgrind_control").arg(order).args(pids).output().expect("valgrind is installed");
    assert!(output.status.success(), "callgrind_control {order}: {}", String::from_utf8_lossy(&output.stderr));
}
