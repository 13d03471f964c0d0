//! Ends a turn: converts pending output into effects, each message with the write that it depends on.

use super::durable::PendingWrite;
use super::{Group, State};
use crate::effect::{Effect, LogWrite};
use crate::limits::SPARE_TAIL_BYTES;
use crate::message::{Body, Message};
use crate::partners::Partners;
use crate::types::WriteId;
use bifro_core::ids::NodeId;
use bifro_core::time::Instant;

/// The state that must be durable before a message is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Needs {
    /// Nothing. Used only by mutations, because even a rejection reveals the sender's term.
    Nothing,
    /// Term and vote.
    HardState,
    /// The log as it is now.
    Log,
}

/// A message that will leave at the end of the turn.
#[derive(Clone, Debug)]
pub(super) struct Outgoing {
    pub(super) to: NodeId,
    pub(super) message: Message,
    pub(super) needs: Needs,
}

impl Group {
    /// Queues a message that depends only on the hard state.
    pub(super) fn send(&mut self, to: NodeId, body: Body) {
        self.send_after(to, body, Needs::HardState);
    }

    pub(super) fn send_after(&mut self, to: NodeId, body: Body, needs: Needs) {
        self.outgoing.push(Outgoing { to, message: Message { term: self.term(), body }, needs });
    }

    /// Ends the turn and passes its effects to `out`, in order. There are none if there was no input since the last
    /// call.
    pub(crate) fn poll_effects(&mut self, now: Instant, partners: &mut Partners, out: &mut impl FnMut(Effect)) {
        self.advance(now);
        if matches!(self.state, State::Leader(_)) {
            self.choose_spared(partners);
            self.replicate();
            self.report_appends(partners);
        }
        self.announce_role(out);
        self.write(out);
        self.hand_out_appliable();
        if !self.events.is_empty() {
            self.events.drain(..).for_each(out);
        }
        self.evict();
    }

    /// Only peers need applied entries. A follower does not know which.
    pub(super) fn evict(&mut self) {
        if self.log.tail_bytes() <= SPARE_TAIL_BYTES.min(self.config.tail_bytes_max) && self.members.current().len() > 1
        {
            return;
        }
        let last = self.log.last().index;
        let (replicated, spare_bytes) = match &self.state {
            State::Leader(leader) => match leader.peers.values().map(|peer| peer.matched).min() {
                Some(slowest) => (slowest, SPARE_TAIL_BYTES),
                None => (last, 0),
            },
            _ => (last, SPARE_TAIL_BYTES),
        };
        self.log.evict(&self.config, replicated, spare_bytes);
    }

    fn announce_role(&mut self, out: &mut impl FnMut(Effect)) {
        let current = (self.role(), self.term(), self.leader);
        if self.announced != current {
            self.announced = current;
            let (role, term, leader) = current;
            out(Effect::RoleChanged { role, term, leader });
        }
    }

    /// Emits the turn's write, then the messages with their durability conditions.
    fn write(&mut self, out: &mut impl FnMut(Effect)) {
        if self.hard_state_changed || self.log.has_unwritten() {
            let write = WriteId(self.last_write.0 + 1);
            self.last_write = write;
            let hard_state = core::mem::take(&mut self.hard_state_changed).then_some(self.hard_state);
            if hard_state.is_some() {
                self.hard_state_write = write;
            }
            let log: LogWrite = self.log.take_unwritten();
            self.writes.push_back(PendingWrite { write, last: self.log.last().index });
            out(Effect::Persist { write, hard_state, log });
        }
        if self.outgoing.is_empty() {
            return;
        }
        let unless_durable = |write: WriteId| if write <= self.durable_write { WriteId::NONE } else { write };
        for Outgoing { to, message, needs } in self.outgoing.drain(..) {
            let after = match needs {
                Needs::Nothing => WriteId::NONE,
                Needs::HardState => unless_durable(self.hard_state_write),
                Needs::Log => unless_durable(self.last_write),
            };
            out(Effect::Send { to, message, after });
        }
    }
}
