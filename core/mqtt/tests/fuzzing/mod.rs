//! Runs a fuzzer for `BIFRO_FUZZ_SECONDS` (default 1), from the seed `BIFRO_FUZZ_SEED` (default 1) on.

use bifro_core::rng::Prng;
use std::str::FromStr;
use std::time::{Duration, Instant};

pub(crate) fn from_env<T: FromStr>(key: &str, default: T) -> T {
    std::env::var(key).ok().and_then(|value| value.parse().ok()).unwrap_or(default)
}

/// Runs rounds with seeds counted up until the time is over; a failing round names its seed.
pub(crate) fn fuzz(round: impl Fn(&mut Prng)) {
    let end = Instant::now() + Duration::from_secs(from_env("BIFRO_FUZZ_SECONDS", 1));
    let mut seed = from_env("BIFRO_FUZZ_SEED", 1_u64);
    while Instant::now() < end {
        let named = SeedOnPanic(seed);
        round(&mut Prng::new(seed));
        drop(named);
        seed += 1;
    }
}

struct SeedOnPanic(u64);

impl Drop for SeedOnPanic {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("failed with BIFRO_FUZZ_SEED={}", self.0);
        }
    }
}

pub(crate) fn below(rng: &mut Prng, bound: usize) -> usize {
    usize::try_from(rng.below(bound as u64)).expect("below a usize")
}
