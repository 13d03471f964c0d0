//! Stalls that are too short to count alone, but add up.

use crate::limits::{STALLS, WINDOW};

/// Bit `n` is set if a stall has ended `n` rounds ago. That covers about 25 s.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Stalls(u128);

impl Stalls {
    pub(crate) fn add_round(&mut self, has_stalled: bool) {
        self.0 = self.0 << 1 | u128::from(has_stalled);
    }

    pub(crate) const fn count(self) -> u32 {
        self.0.count_ones()
    }

    pub(crate) const fn any(self) -> bool {
        self.0 != 0
    }

    /// Whether there were several, and the last one is recent.
    pub(crate) const fn recur(self) -> bool {
        self.0.count_ones() >= STALLS && (self.0.trailing_zeros() as usize) < WINDOW
    }
}
