//! The faults of one process over time. Each return costs the other nodes a little, and each relapse a few seconds. So
//! a node returns only after a probation, which doubles with each relapse.

use crate::limits::{OUTLIER_ROUNDS, PROBATION_MAX, PROBATION_MIN, RELAPSE_WITHIN};
use crate::verdict::Cause;
use bifro_core::nodes::State;
use bifro_core::time::Instant;
use core::time::Duration;

#[derive(Debug, Default)]
pub(crate) struct Case {
    /// The fault, until the end of its probation.
    cause: Option<Cause>,
    /// Rounds in a row with a finding.
    streak: u32,
    /// The fault was found in the last round.
    is_current: bool,
    /// The cluster has agreed. A fault that only this node sees has no probation, and counts as no relapse.
    is_confirmed: bool,
    /// Confirmed faults that have followed each other closely, and when the last one was seen.
    faults: u32,
    seen_at: Instant,
}

impl Case {
    /// The fault, and whether it still lasts.
    pub(crate) fn cause(&self) -> Option<(Cause, bool)> {
        self.cause.map(|cause| (cause, self.is_current))
    }

    /// Takes the finding of a round. `state` is the verdict so far.
    pub(crate) fn update(&mut self, now: Instant, finding: Option<Cause>, state: State) {
        self.streak = if finding.is_some() { self.streak.saturating_add(1) } else { 0 };
        let finding = finding.filter(|cause| cause.is_certain() || self.is_confirmed || self.streak >= OUTLIER_ROUNDS);
        // Free space is known for certain, so a full disk needs no probation.
        let needs_probation = self.cause.is_some_and(|cause| cause != Cause::FullDisk);
        if needs_probation && !self.is_confirmed && matches!(state, State::Slow | State::ShutOut) {
            self.is_confirmed = true;
            self.count_fault(now);
        }
        match (self.cause, finding) {
            // The first figure stays, so that the report does not change in every round.
            (Some(old), Some(new)) if core::mem::discriminant(&old) == core::mem::discriminant(&new) => {
                self.is_current = true;
            }
            // A shard that wakes up answers old probes. That delay belongs to the fault that has ended.
            (Some(old), Some(new)) if self.is_confirmed && old.is_total() && matches!(new, Cause::LateShards(_)) => {
                (self.is_current, self.seen_at) = (false, now);
            }
            (Some(old), new) if self.is_on_probation(now) && new.is_none_or(|new| new.state() < old.state()) => {
                self.is_current = false;
            }
            (_, new) => {
                (self.cause, self.is_current) = (new, new.is_some());
                self.is_confirmed &= new.is_some();
            }
        }
        if self.is_current && self.is_confirmed {
            self.seen_at = now;
        }
    }

    /// SWIM has declared the process dead. The first time, it may return at once.
    pub(crate) fn note_death(&mut self, now: Instant) {
        if !self.is_confirmed {
            self.count_fault(now);
            self.is_confirmed = self.faults > 1;
        }
        self.cause = self.cause.max(Some(Cause::Flapping)).filter(|_| self.is_confirmed);
    }

    /// The process answers again. Its probation begins now.
    pub(crate) const fn note_return(&mut self, now: Instant) {
        (self.is_current, self.seen_at) = (false, now);
    }

    fn count_fault(&mut self, now: Instant) {
        self.faults = if now.since(self.seen_at) < RELAPSE_WITHIN { self.faults + 1 } else { 1 };
        self.seen_at = now;
    }

    fn is_on_probation(&self, now: Instant) -> bool {
        self.is_confirmed && now.since(self.seen_at) < self.probation()
    }

    fn probation(&self) -> Duration {
        PROBATION_MIN.saturating_mul(2_u32.saturating_pow(self.faults - 1)).min(PROBATION_MAX)
    }
}
