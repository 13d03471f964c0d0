//! Pauses between attempts.

use ring::rand::{SystemRandom, generate};
use std::time::Duration;

const FIRST: Duration = Duration::from_millis(100);

/// Short enough that delivery goes on within seconds after the target is back.
const LONGEST: Duration = Duration::from_secs(5);

/// Pauses that double. Each is shortened at random by up to half, so that many nodes do not return together.
#[derive(Debug, Default)]
pub struct Backoff {
    failures: u32,
}

impl Backoff {
    /// The pause after one more failure.
    pub fn pause(&mut self) -> Duration {
        let whole = FIRST.saturating_mul(2_u32.saturating_pow(self.failures)).min(LONGEST);
        self.failures = self.failures.saturating_add(1);
        let random = generate(&SystemRandom::new()).map_or(0, |random| u16::from_le_bytes(random.expose()));
        whole - whole / 2 * u32::from(random) / u32::from(u16::MAX)
    }

    /// Begins again with short pauses.
    pub const fn reset(&mut self) {
        self.failures = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_a_limit_and_differ() {
        let mut backoff = Backoff::default();
        let pauses = Vec::from_iter((0..50).map(|_| backoff.pause()));
        assert!((FIRST / 2..=FIRST).contains(&pauses[0]) && (FIRST * 2..=FIRST * 4).contains(&pauses[2]));
        assert!(pauses[10..].iter().all(|pause| (LONGEST / 2..=LONGEST).contains(pause)));
        assert!(pauses[10..].iter().any(|pause| *pause != pauses[10]));
        backoff.reset();
        assert!(backoff.pause() <= FIRST);
    }
}
