//! The pace of draining: all sessions are told to go within a share of the time there is, at an even rate, but never slower
//! than a few at a time, so that a small node does not use up its deadline.

use super::completion::Awaited;
use super::publish::Event;
use super::{Broker, Mutation, RingOp, ShardMessage};
use bifro_core::ports::Services;
use bifro_core::time::Instant;
use bifro_mqtt::reason::Reason;
use std::ops::Range;
use std::time::Duration;

/// Share of the time until the deadline in which every session is to have been told.
const SHARE_PERCENT: u32 = 80;
/// Sessions told per step at least.
const STEP_MIN: u64 = 64;
/// Length of a step.
pub(super) const STEP: Duration = Duration::from_millis(10);

/// How long it is waited, once all connections have gone, until what their sessions leave is safe. Who leads their inboxes may be gone as well.
const FAREWELL: Duration = Duration::from_secs(1);

/// Ending all sessions of a shard within a deadline.
#[derive(Debug)]
pub(crate) struct Drain {
    begun: Instant,
    /// When the last session should have been told.
    until: Instant,
    deadline: Instant,
    /// The connections below this have been told.
    told: u32,
    /// Since when there are no connections.
    empty_since: Option<Instant>,
    announced: bool,
}

impl Drain {
    pub(crate) fn new(now: Instant, within: Duration) -> Self {
        let until = now + within * SHARE_PERCENT / 100;
        Self { begun: now, until, deadline: now + within, told: 0, empty_since: None, announced: false }
    }

    pub(crate) const fn deadline(&self) -> Instant {
        self.deadline
    }

    /// The connections to tell now, of those below `bound`; each is named once.
    pub(crate) fn advance(&mut self, now: Instant, bound: u32) -> Range<u32> {
        let elapsed = now.since(self.begun).as_micros();
        let even = u128::from(bound) * elapsed / self.until.since(self.begun).as_micros().max(1);
        let least = (elapsed / STEP.as_micros() + 1) * u128::from(STEP_MIN);
        let target = u32::try_from(even.max(least)).unwrap_or(u32::MAX).min(bound).max(self.told);
        std::mem::replace(&mut self.told, target)..target
    }

    /// This shard has no connections any more. Whether what their sessions leave may still be waited for.
    pub(crate) fn may_wait(&mut self, now: Instant) -> bool {
        now.since(*self.empty_since.get_or_insert(now)) < FAREWELL
    }

    /// This shard has no connections any more. True if its peers have to be told.
    pub(crate) const fn announce(&mut self) -> bool {
        !std::mem::replace(&mut self.announced, true)
    }
}

impl<S: Services> Broker<S> {
    /// Accepts no more, and begins to end all sessions.
    pub(super) fn begin_drain(&mut self, within: Duration) {
        self.clients.ring_ops.push_back(RingOp::StopListening);
        self.draining.get_or_insert_with(|| Drain::new(self.now, within));
        self.route(Event::Draining);
        self.services.ask().hand_over(self.now);
        self.run_effects();
    }

    pub(super) const fn is_draining(&self) -> bool {
        self.draining.is_some()
    }

    /// Ends the next few sessions of a draining shard. True when the shard is done: no connection is left here, and none
    /// elsewhere whose session might need what this shard holds; or the deadline has passed.
    pub fn continue_drain(&mut self) -> bool {
        let Some(drain) = &mut self.draining else { return false };
        if self.now >= drain.deadline() {
            return true;
        }
        for index in drain.advance(self.now, self.clients.conns.bound()) {
            if let Some(slot) = self.clients.conns.at(index) {
                self.clients.close(slot, Reason::SERVER_SHUTTING_DOWN);
            }
        }
        self.run_effects();
        let Some(drain) = &mut self.draining else { return false };
        let has_connections = self.clients.conns.len() > 0 && !Mutation::StopWithConnections.is_planted();
        // A publisher elsewhere waits for every range that nobody leads.
        if has_connections || !self.services.peek().is_handed_over() {
            return false;
        }
        // What sessions leave: their state, and wills, which are matched and retained.
        let is_detaching = self.services.requests.values().any(|awaited| matches!(awaited, Awaited::Leave { .. }));
        if (is_detaching || self.router.is_matching_or_retaining()) && drain.may_wait(self.now) {
            return false;
        }
        if self.router.is_redelivering(self.now) {
            return false;
        }
        if drain.announce() {
            self.broadcast(|| ShardMessage::Drained);
        }
        self.peers_drained + 1 >= self.settings.shards
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const START: Instant = Instant::from_micros(1_000_000);

    #[test]
    fn many_sessions_are_told_at_an_even_rate_however_often_it_is_asked() {
        let mut drain = Drain::new(START, Duration::from_secs(100));
        let mut told = 0;
        for step in 0..=80_000 {
            let range = drain.advance(START + Duration::from_millis(step), 1_000_000);
            assert_eq!(range.start, told);
            told = range.end;
            assert!(range.len() <= 77, "{} at {step}", range.len());
        }
        assert_eq!(told, 1_000_000, "all have been told after four fifths of the time");
    }

    #[test]
    fn a_few_sessions_are_told_at_once() {
        let mut drain = Drain::new(START, Duration::from_secs(100));
        assert_eq!(drain.advance(START, 10), 0..10);
        assert_eq!(drain.advance(START, 10), 10..10);
        assert!(drain.may_wait(START) && !drain.may_wait(START + FAREWELL));
        assert!(drain.announce() && !drain.announce());
    }
}
