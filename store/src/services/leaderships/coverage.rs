//! Whether this shard knows the routes of all ranges. Only then may it acknowledge a publish.
//!
//! A range is known while the node has a lease on its routes. A leader of an earlier release grants none. It exports
//! its routes before it announces its leadership, so its range is known while it is announced.

use super::table::LeaderTable;
use crate::services::leases::RangeCells;
use crate::services::links::Links;
use bifro_core::ids::RangeIdx;
use bifro_core::ports::Lead;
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

    pub(super) fn read(&mut self, now: Instant, table: &LeaderTable, links: &Links) {
        let is_earlier = |node| links.nodes().get(node).is_some_and(|node| !node.duties.has_range_routes());
        let until = |range, lead: &Lead| match lead.node {
            Some(node) if links.has_earlier_release() && is_earlier(node) => Some(Instant::NEVER),
            None if links.has_earlier_release() => None,
            _ => Some(self.cells.until(RangeIdx(range))).filter(|until| *until > now),
        };
        let mut all = (0..).zip(table.leads()).map(|(range, lead)| until(range, lead));
        self.until = all.try_fold(Instant::NEVER, |first, until| Some(first.min(until?)));
    }
}
