//! A range on its shard: a state machine whose effects wait until its changes are durable. So nothing is confirmed that
//! a crash could undo. `router/mod.rs` releases the effects when the host has applied their changes.
//!
//! A QoS 1 message may go to a connected client first. If the client acknowledges it in time, it is never written.

mod set;

pub(crate) use set::RangeSet;

use bifro_core::changes::Changes;
use bifro_core::ids::{InboxSeq, RangeId, RangeIdx, RangeKind};
use bifro_core::metrics::ShardMetrics;
use bifro_core::time::Instant;
use bifro_store::host::{Gate, Host};
use std::collections::VecDeque;

/// At this size, changes become a log entry without waiting for the end of the turn.
const ENTRY_BYTES: usize = 1 << 20;

/// A state machine that keeps its state in records.
pub(crate) trait Machine {
    /// An action that the machine requests from its caller.
    type Effect;

    /// The kind of its ranges.
    const KIND: RangeKind;

    /// The changed records that were not taken yet; none if nothing is stored.
    fn changes(&mut self) -> Option<&mut Changes>;

    /// Whether an effect is for a publisher or an operator, so that what is for a session may overtake it.
    fn may_be_passed(_: &Self::Effect) -> bool {
        false
    }

    /// Whether such records are due, or [`Self::seal`] would add some.
    fn has_changes(&mut self) -> bool {
        self.changes().is_some_and(|changes| changes.is_due())
    }

    /// Adds the records that are written once for each batch of changes.
    fn seal(&mut self) {}

    /// The machine's next timeout.
    fn next_timeout(&self) -> Option<Instant>;
}

/// A range: the machine, and the effects that depend on changes which are not durable yet, in order.
#[derive(Debug)]
pub(crate) struct Range<M: Machine> {
    pub(crate) idx: RangeIdx,
    pub(crate) machine: M,
    held: VecDeque<(Gate, M::Effect)>,
    /// The held effects from this position on [may be passed](Machine::may_be_passed).
    passable_from: usize,
}

impl<M: Machine> Range<M> {
    const fn new(idx: RangeIdx, machine: M) -> Self {
        Self { idx, machine, held: VecDeque::new(), passable_from: 0 }
    }

    fn id(&self) -> RangeId {
        RangeId::of(M::KIND, self.idx)
    }

    /// The gate that opens when all changes so far are durable.
    #[inline]
    pub(crate) fn next_gate(&mut self, host: &Host) -> Gate {
        let recorded = host.recorded(self.id());
        let has_changed = self.machine.has_changes();
        // Changes that the host does not have yet go into its next entry.
        if has_changed { Gate(recorded.0 + 1) } else { recorded }
    }

    /// Holds `effects` back while a change is not durable or earlier effects are held. Otherwise leaves them in place.
    pub(crate) fn gate(&mut self, host: &Host, effects: &mut Vec<M::Effect>) {
        if effects.is_empty() {
            return;
        }
        let gate = self.next_gate(host);
        if !self.held.is_empty() || gate > host.applied(self.id()) {
            if let Some(last) = effects.iter().rposition(|effect| !M::may_be_passed(effect)) {
                self.passable_from = self.held.len() + last + 1;
            }
            self.held.extend(effects.drain(..).map(|effect| (gate, effect)));
        }
    }

    /// Takes an effect that depends on no change. It waits only for the effects that it may not pass. Returns it if
    /// there are none.
    pub(crate) fn pass(&mut self, effect: M::Effect) -> Option<M::Effect> {
        let Some(last) = self.passable_from.checked_sub(1) else { return Some(effect) };
        self.held.insert(self.passable_from, (self.held[last].0, effect));
        self.passable_from += 1;
        None
    }

    /// Moves the held effects whose changes are now durable into `effects`.
    pub(crate) fn release(&mut self, host: &Host, effects: &mut Vec<M::Effect>) {
        let applied = host.applied(self.id());
        while let Some((_, effect)) = self.held.pop_front_if(|(gate, _)| *gate <= applied) {
            effects.push(effect);
            self.passable_from = self.passable_from.saturating_sub(1);
        }
    }

    /// Removes and returns all held effects. They will never run, because the leadership has ended.
    pub(crate) fn take_held(&mut self) -> impl Iterator<Item = M::Effect> {
        self.passable_from = 0;
        std::mem::take(&mut self.held).into_iter().map(|(_, effect)| effect)
    }

    /// Whether an effect is held although its changes are durable.
    pub(crate) fn is_releasable(&self, host: &Host) -> bool {
        self.held.front().is_some_and(|(gate, _)| *gate <= host.applied(self.id()))
    }

    /// How many effects wait.
    pub(crate) fn held_count(&self) -> usize {
        self.held.len()
    }

    /// Hands large changes to the host early. They become one entry, which must be small enough to replicate.
    pub(crate) fn record_if_large(&mut self, host: &mut Host, metrics: &ShardMetrics) {
        if self.machine.changes().is_some_and(|changes| changes.len() >= ENTRY_BYTES) {
            self.record(host, metrics);
        }
    }

    /// Hands the turn's changes to the host.
    fn record(&mut self, host: &mut Host, metrics: &ShardMetrics) {
        let id = self.id();
        self.machine.seal();
        if let Some(changes) = self.machine.changes().filter(|changes| changes.is_due()) {
            let blobs = changes.take_required();
            host.record(id, changes.take());
            host.require(id, blobs);
            if self.held.back().is_some_and(|(gate, _)| *gate == host.recorded(id)) {
                metrics.awaited_log_entries.add(host.membership(id).map_or(1, |members| members.voters.len() as u64));
            }
        }
    }
}

/// The Raft group of an inbox range.
pub(crate) fn inbox_id(range: RangeIdx) -> RangeId {
    RangeId::of(RangeKind::Inbox, range)
}

/// The inbox range of a Raft group; none if the group is of another kind.
pub(crate) fn inbox_range(id: RangeId) -> Option<RangeIdx> {
    id.parts().filter(|(kind, _)| *kind == RangeKind::Inbox).map(|(_, range)| range)
}

/// Each term has `1 << TERM_SHIFT` sequence numbers.
const TERM_SHIFT: u32 = 40;
/// The last term with numbers of its own, because higher numbers are tickets. Later terms share its numbers. Stored
/// queues stay valid then, but a connection that outlasts a leader may miss or repeat messages.
pub(crate) const TERM_MAX: u64 = (InboxSeq::FIRST_TICKET.0 >> TERM_SHIFT) - 1;

/// The lowest sequence number that the leader of a term assigns. Leaders of earlier terms never reach it.
pub(crate) fn first_seq(term: u64) -> InboxSeq {
    InboxSeq(term.min(TERM_MAX) << TERM_SHIFT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_term_turns_the_numbers_of_messages_into_tickets_or_makes_them_smaller() {
        let firsts = [1, (1 << 23) - 1, 1 << 23, 1 << 24, u64::MAX].map(first_seq);
        assert!(firsts.is_sorted() && firsts[0] < firsts[1] && !firsts.iter().any(|first| first.is_ticket()));
    }
}
