//! Deadlines in order of time, ties in order of key, so that equal inputs fire in equal order.

use alloc::collections::BTreeSet;
use bifro_core::time::Instant;
use core::ops::Bound;

/// A set of (time, key) pairs. The caller must remember a deadline's time in order to clear it.
#[derive(Debug)]
pub(crate) struct Deadlines<K> {
    ordered: BTreeSet<(Instant, K)>,
}

impl<K> Default for Deadlines<K> {
    fn default() -> Self {
        Self { ordered: BTreeSet::new() }
    }
}

impl<K: Ord> Deadlines<K> {
    pub(crate) fn set(&mut self, at: Instant, key: K) {
        self.ordered.insert((at, key));
    }

    pub(crate) fn clear(&mut self, at: Instant, key: K) {
        self.ordered.remove(&(at, key));
    }

    /// The deadlines in order, from `first` on, or all of them.
    pub(crate) fn iter_from(&self, first: Option<(Instant, K)>) -> impl Iterator<Item = &(Instant, K)> {
        self.ordered.range((first.map_or(Bound::Unbounded, Bound::Included), Bound::Unbounded))
    }

    /// The earliest deadline.
    pub(crate) fn next(&self) -> Option<Instant> {
        self.ordered.first().map(|&(at, _)| at)
    }

    /// Takes out the earliest deadline that is due.
    pub(crate) fn pop_due(&mut self, now: Instant) -> Option<K> {
        if self.next()? > now {
            return None;
        }
        self.pop_first()
    }

    /// Takes out the earliest deadline.
    pub(crate) fn pop_first(&mut self) -> Option<K> {
        self.ordered.pop_first().map(|(_, key)| key)
    }
}
