//! The main function that the micro-benchmarks share. `scripts/micro.sh` runs them.

/// Runs these benchmarks, with the options of the command line.
#[cfg(feature = "criterion")]
pub fn run(benchmarks: &[fn(&mut criterion::Criterion)]) {
    let mut criterion = criterion::Criterion::default().configure_from_args();
    benchmarks.iter().for_each(|benchmark| benchmark(&mut criterion));
    criterion.final_summary();
}
