//! A range on its shard: a state machine whose effects wait until its changes are durable. So nothing is answered that
//! a crash could undo.

mod set;

pub(crate) use set::RangeSet;

use crate::host::{Gate, Host};
use bifro_core::ids::{RangeId, RangeIdx, RangeKind};
use bifro_core::time::Instant;
use bifro_range::changes::Changes;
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

    /// Whether there are such records, or [`Self::seal`] would add some.
    fn has_changes(&mut self) -> bool {
        self.changes().is_some_and(|changes| !changes.is_empty())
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
}

impl<M: Machine> Range<M> {
    const fn new(idx: RangeIdx, machine: M) -> Self {
        Self { idx, machine, held: VecDeque::new() }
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
        let gate = self.next_gate(host);
        if gate > host.applied(self.id()) || !self.held.is_empty() {
            self.held.extend(effects.drain(..).map(|effect| (gate, effect)));
        }
    }

    /// Moves the held effects whose changes are now durable into `effects`.
    pub(crate) fn release(&mut self, host: &Host, effects: &mut Vec<M::Effect>) {
        let applied = host.applied(self.id());
        while let Some((_, effect)) = self.held.pop_front_if(|(gate, _)| *gate <= applied) {
            effects.push(effect);
        }
    }

    /// The effects that wait.
    pub(crate) fn held(&self) -> impl Iterator<Item = &M::Effect> {
        self.held.iter().map(|(_, effect)| effect)
    }

    /// Removes and returns all held effects. They will never run, because the leadership has ended.
    pub(crate) fn take_held(&mut self) -> impl Iterator<Item = M::Effect> {
        std::mem::take(&mut self.held).into_iter().map(|(_, effect)| effect)
    }

    /// Whether an effect is held although its changes are durable.
    #[cfg(feature = "simulation")]
    pub(crate) fn is_releasable(&self, host: &Host) -> bool {
        self.held.front().is_some_and(|(gate, _)| *gate <= host.applied(self.id()))
    }

    /// How many effects wait.
    #[cfg(feature = "simulation")]
    pub(crate) fn held_count(&self) -> usize {
        self.held.len()
    }

    /// Hands large changes to the host early. They become one entry, which must be small enough to replicate.
    pub(crate) fn record_if_large(&mut self, host: &mut Host) {
        if self.machine.changes().is_some_and(|changes| changes.len() >= ENTRY_BYTES) {
            self.record(host);
        }
    }

    /// Hands the turn's changes to the host.
    fn record(&mut self, host: &mut Host) {
        let id = self.id();
        self.machine.seal();
        if let Some(changes) = self.machine.changes().filter(|changes| !changes.is_empty()) {
            host.record(id, changes.take());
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
