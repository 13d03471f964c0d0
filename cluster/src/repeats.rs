//! Rate limiting for log lines that peers can trigger. The first is logged at once. Repeats are counted, and the count
//! is logged periodically.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The minimum interval between two lines of one kind.
const PAUSE: Duration = Duration::from_secs(600);
/// Most kinds tracked at a time. Further kinds are not logged, so a peer cannot fill the disk by varying them.
const KINDS: usize = 256;

/// A log rate limiter. `K` identifies a kind of line.
#[derive(Debug)]
pub(crate) struct Repeats<K>(Mutex<HashMap<K, Kind>>);

#[derive(Debug)]
struct Kind {
    logged: Instant,
    /// Occurrences since the last logged line.
    count: u64,
}

impl<K> Default for Repeats<K> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<K: Eq + Hash> Repeats<K> {
    /// Counts an occurrence. If it should be logged, returns the number of occurrences since the last line.
    pub(crate) fn count(&self, kind: K) -> Option<u64> {
        self.count_at(kind, Instant::now())
    }

    fn count_at(&self, kind: K, now: Instant) -> Option<u64> {
        let mut kinds = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let is_over = |logged: Instant| now.duration_since(logged) >= PAUSE;
        if let Some(known) = kinds.get_mut(&kind) {
            known.count += 1;
            if !is_over(known.logged) {
                return None;
            }
            known.logged = now;
            return Some(std::mem::take(&mut known.count));
        }
        if kinds.len() >= KINDS {
            kinds.retain(|_, known| !is_over(known.logged));
        }
        if kinds.len() >= KINDS {
            return None;
        }
        kinds.insert(kind, Kind { logged: now, count: 0 });
        Some(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_is_written_at_once_and_the_others_are_counted() {
        let (repeats, start) = (Repeats::default(), Instant::now());
        assert_eq!(repeats.count_at("a", start), Some(1));
        assert_eq!(repeats.count_at("a", start), None);
        assert_eq!(repeats.count_at("b", start), Some(1), "another kind");
        assert_eq!(repeats.count_at("a", start + PAUSE / 2), None);
        assert_eq!(repeats.count_at("a", start + PAUSE), Some(3));
        assert_eq!(repeats.count_at("a", start + PAUSE * 3 / 2), None);
    }

    #[test]
    fn made_up_kinds_fill_no_disk() {
        let (repeats, start) = (Repeats::default(), Instant::now());
        assert_eq!((0..10 * KINDS).filter_map(|kind| repeats.count_at(kind, start)).count(), KINDS);
        assert_eq!(repeats.count_at(usize::MAX, start + PAUSE), Some(1), "old ones make room");
    }
}
