//! Executes the effects of a shard's Raft groups: batches log writes, applies entries and puts messages into frames.

use super::Host;
use crate::host::frame::Part;
use crate::host::peers::Incoming;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::time::Instant;
use bifro_raft::{Effect, Entry, EntryKind, FetchError, HardState, LogWrite, Membership, SnapshotMeta, WriteId};

impl Host {
    /// Executes the groups' effects until there are none left. No effect removes a replica.
    #[inline]
    pub(super) fn carry_out(&mut self, now: Instant) {
        while !self.replicas.multi.is_idle() {
            self.carry_out_once(now);
        }
    }

    fn carry_out_once(&mut self, now: Instant) {
        let mut effects = std::mem::take(&mut self.scratch.effects);
        let multi = &mut self.replicas.multi;
        multi.poll_effects(now, &mut effects);
        multi.take_messages(&mut self.scratch.messages);
        for (to, range, message) in self.scratch.messages.drain(..) {
            match self.catch_ups.note_append(now, range, to, &message.body, multi) {
                Some(lane) => self.outbox.send_in(lane, to, range, Part::Raft(message)),
                None => self.outbox.send(to, range, Part::Raft(message)),
            }
        }
        effects.drain(..).for_each(|(range, effect)| self.carry_out_one(now, range, effect));
        self.scratch.effects = effects;
    }

    fn carry_out_one(&mut self, now: Instant, id: RangeId, effect: Effect) {
        match effect {
            Effect::Persist { write, hard_state, log } => self.persist(id, write, hard_state, &log),
            Effect::Apply { entries } => self.apply(now, id, &entries),
            Effect::RoleChanged { role, term, leader } => {
                let leads = self.replicas.handle_role(now, id, role, term, leader);
                if !leads {
                    self.end_leadership(id);
                }
            }
            Effect::Send { .. } => unreachable!("Multi keeps messages to itself"),
            // These entries are not in memory. They are needed after a restart, or for a peer that is far behind.
            Effect::Fetch { fetch, first, last, bytes_max } => {
                let has_begun = self.log.fetch(id, fetch, first.0..last.0 + 1, bytes_max);
                if !has_begun {
                    self.replicas.group_mut(id).handle_fetched(now, fetch, Err(FetchError::Failed));
                }
            }
            Effect::Behind { peer } => self.catch_ups.add(peer, id),
            Effect::PrepareSnapshot { to, .. } => self.offers.want(id, to),
            Effect::InstallSnapshot { from, meta } => self.begin_install(now, id, from, meta),
        }
    }

    /// Drops all work that only a leader does.
    pub(super) fn end_leadership(&mut self, id: RangeId) {
        self.proposals.forget(id, &mut self.replicas.ranges);
        self.blobs.end_leadership(id);
        self.loads.cancel(id);
        self.reads.cancel(id, &mut self.replicas.ranges);
        self.offers.cancel(id);
    }

    pub(super) fn begin_install(&mut self, now: Instant, id: RangeId, from: NodeId, meta: SnapshotMeta) {
        let incoming = Incoming::new(now, from, meta, self.log.last_token());
        self.installs.begin(id, incoming, self.replicas.range_mut(id), &self.kv, &mut self.blobs);
    }

    fn persist(&mut self, id: RangeId, write: WriteId, hard_state: Option<HardState>, log: &LogWrite) {
        let range = self.replicas.range_mut(id);
        range.hard_state = hard_state.unwrap_or(range.hard_state);
        self.log.persist(id, write, &range.hard_state, hard_state.is_some(), log);
        if self.replicas.refills.is_waiting(id) {
            self.replicas.refills.follow(id, self.replicas.multi.group(id));
        }
    }

    /// Applies committed entries, on leaders and followers. They may include proposals of a deposed leader that its
    /// successor has committed: see `HostedRange::end_leadership`.
    pub(super) fn apply(&mut self, now: Instant, id: RangeId, entries: &[Entry]) {
        let range = self.replicas.ranges.get_mut(&id).expect("only a replica has entries");
        let (gate, buffer_bytes) = (range.applied(), range.space.buffer_bytes());
        for entry in entries {
            match &entry.kind {
                EntryKind::Data(data) => {
                    if let Err(error) = range.apply(entry.id, data) {
                        self.checkpoints.recount_buffers();
                        return (self.fatal)(&format!(
                            "{id}: entry {} of the log cannot be applied: it {error}",
                            entry.id
                        ));
                    }
                }
                EntryKind::Noop => range.mark_applied(entry.id),
                EntryKind::Membership(members) => {
                    let (_, before) = range.set_members(entry.id, Membership::clone(members));
                    range.mark_applied(entry.id);
                    if let Some(group) = self.replicas.multi.group(id) {
                        self.removals.handle_committed(group, entry.id, &before, &mut self.outbox);
                    }
                }
            }
        }
        self.checkpoints.resize_buffer(buffer_bytes, range.space.buffer_bytes());
        if range.space.wants_checkpoint() {
            self.checkpoints.consider(id);
        }
        if range.applied() != gate {
            self.replicas.reached.push(id);
        }
        self.replicas.note_applied(now, id);
    }
}
