//! Decides which of two processes with the same identity stays.
//!
//! A process started from a copied data directory has a higher start count than the original. So does a legitimate
//! replacement for a hung process. The older process distinguishes the two cases by its own history. It has *tenure* if
//! it has run without a pause while a majority of the members was present. With tenure, it raises its start count above
//! its rival's, and the rival exits. Without tenure, it exits itself.
//!
//! A process does not notice when its whole machine is suspended. Then both may have tenure, and each defends its
//! identity a limited number of times. The older one is challenged first, so it gives up first. Incarnations only grow,
//! and a process yields only to a higher one, so they never both exit.

use crate::limits;
use crate::member::{Announcement, Incarnation, Member, Status};
use crate::swim::Swim;
use bifro_core::time::Instant;
use core::time::Duration;

/// Tenure requires this many probe intervals with a majority present.
const PROBES: u32 = 25;
/// A pause of more probe intervals than this resets tenure, because peers may have admitted a successor. Shorter pauses
/// are normal on a busy machine.
const PAUSE_MAX: u32 = 4;

/// Tracks whether this process has tenure.
#[derive(Debug)]
pub(crate) struct Tenure {
    started: Instant,
    /// The start of the current uninterrupted period with a majority. `None` while there is no majority.
    since: Option<Instant>,
    /// The nonce of the last rival, and the number of defences against it.
    against: (u64, u32),
}

impl Tenure {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { started: now, since: Some(now), against: (0, 0) }
    }

    fn lasts(&self, now: Instant, wanted: Duration) -> bool {
        self.since.is_some_and(|since| now.since(since) >= wanted)
    }

    /// Counts a defence against the process with `nonce`. Returns false if the limit is exceeded.
    fn defend(&mut self, nonce: u64) -> bool {
        let before = if self.against.0 == nonce { self.against.1 } else { 0 };
        self.against = (nonce, before + 1);
        before < limits::DEFENCES
    }
}

impl Swim {
    /// Records a pause of length `late` that has just ended.
    pub(crate) fn record_pause(&mut self, late: Duration, now: Instant) {
        if late > self.config.probe_interval * PAUSE_MAX {
            self.tenure.since = self.tenure.since.map(|_| now);
        }
    }

    /// Checks whether a majority is present. Evicted members do not count.
    pub(crate) fn check_majority(&mut self, now: Instant) {
        let is_missed = |member: &&Member| member.status == Status::Dead && !member.evicted;
        let mut missed = self.members.values().filter(is_missed).count();
        if now.since(self.tenure.started) < self.config.eviction_grace {
            missed += self.unseen().count();
        }
        let has_majority = self.present() > missed;
        self.tenure.since = if has_majority { self.tenure.since.or(Some(now)) } else { None };
    }

    /// Whether this process has run long enough, without a pause, with a majority present.
    pub(crate) fn has_tenure(&self, now: Instant) -> bool {
        // Messages are handled before timeouts, so a pause may not have been recorded yet.
        let late = self.next_deadline().map_or(Duration::ZERO, |due| now.since(due));
        late <= self.config.probe_interval * PAUSE_MAX && self.tenure.lasts(now, self.config.probe_interval * PROBES)
    }

    /// Overrides a later process with this node's identity. Returns false if this process must yield instead.
    pub(crate) fn defend_identity(&mut self, other: &Announcement, now: Instant) -> bool {
        let start = other.incarnation.start.saturating_add(1);
        if start == Incarnation::LAST.start || !self.has_tenure(now) || !self.tenure.defend(other.nonce) {
            return false;
        }
        self.me.incarnation = Incarnation { start, word: 0 };
        self.announce();
        true
    }
}
