//! Remembers a step forward of the clock, for as long as a range may have dates from before it.
//!
//! A leader rewrites its dates after a step. If it fails first, its heir must read them by the old clock, or sessions
//! would expire early. But dates of the new clock come late by the old one, and so do wills. So a step is forgotten
//! once the range has had a leader for long enough.

use crate::context::Context;
use crate::ranges::inbox_id;
use bifro_core::time::{Calendar, Instant};
use bifro_core::timing::DATES_REWRITTEN_WITHIN;

#[derive(Clone, Copy, Debug)]
struct Step {
    from: Calendar,
    led_since: Option<Instant>,
}

/// One entry for each range of the shard.
#[derive(Debug)]
pub(crate) struct ClockSteps(Vec<Option<Step>>);

impl ClockSteps {
    pub(super) fn new(ranges: usize) -> Self {
        Self(vec![None; ranges])
    }

    pub(super) fn note(&mut self, local: usize, before: Calendar, after: Calendar) {
        let from = self.0[local].map_or(before, |step| step.from);
        self.0[local] = (!after.gain_over(from).is_zero()).then_some(Step { from, led_since: None });
    }

    /// The calendar by which a new leader reads the range's dates, unless it is the current one.
    pub(super) fn take(&mut self, local: usize) -> Option<Calendar> {
        self.0[local].take().map(|step| step.from)
    }

    /// Call it about once a second.
    pub(crate) fn forget_old(&mut self, cx: &Context, now: Instant) {
        for (range, entry) in cx.layout.local_ranges().zip(&mut self.0) {
            entry.take_if(|step| {
                let is_led = cx.host.as_ref().is_some_and(|host| host.leader(inbox_id(range)).is_some());
                step.led_since = is_led.then(|| step.led_since.unwrap_or(now));
                step.led_since.is_some_and(|since| now.since(since) >= DATES_REWRITTEN_WITHIN)
            });
        }
    }
}
