//! Whether this shard knows the routes of all ranges. Only then may it acknowledge a publish.
//!
//! A range is known while the node has a lease on its routes.

use crate::leases::RangeCells;
use bifro_core::time::Instant;

/// This shard's latest reading of the leases on ranges.
#[derive(Debug)]
pub(super) struct Coverage {
    cells: RangeCells,
    /// When the first lease ends. None if some range is not known.
    until: Option<Instant>,
}

impl Coverage {
    pub(super) const fn new(cells: RangeCells) -> Self {
        Self { cells, until: None }
    }

    #[inline]
    pub(super) const fn is_complete(&self) -> bool {
        self.until.is_some()
    }

    #[inline]
    pub(super) fn is_stale(&self, now: Instant) -> bool {
        self.until.is_none_or(|until| until <= now)
    }

    pub(super) fn read(&mut self, now: Instant) {
        self.until = self.cells.all().try_fold(Instant::NEVER, |first, until| (until > now).then(|| first.min(until)));
    }
}
