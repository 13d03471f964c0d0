//! Executes the effects of a shard's Raft groups: batches log writes, applies entries and puts messages into frames.

use super::change::Change;
use super::frame::Part;
use super::shard::Host;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::time::Instant;
use bifro_raft::{Effect, Entry, EntryKind, FetchError, Group, HardState, LogWrite, Message, Role, Term, WriteId};

/// Buffers for effects and messages, which are empty between calls.
pub(super) type Scratch = (Vec<(RangeId, Effect)>, Vec<(NodeId, RangeId, Message)>);

impl Host {
    /// Executes the groups' effects until there are none left.
    pub(super) fn carry_out(&mut self, now: Instant) {
        // Executing an effect may lead here again, and then finds the buffers empty.
        let (mut effects, mut messages) = std::mem::take(&mut self.scratch);
        loop {
            self.multi.poll_effects(now, &mut effects);
            self.multi.take_messages(&mut messages);
            for (to, range, message) in messages.drain(..) {
                match self.note_append(now, range, to, &message.body) {
                    Some(lane) => self.send_in(lane, to, range, Part::Raft(message)),
                    None => self.send(to, range, Part::Raft(message)),
                }
            }
            if effects.is_empty() {
                break;
            }
            effects.drain(..).for_each(|(range, effect)| self.carry_out_one(now, range, effect));
        }
        self.scratch = (effects, messages);
    }

    fn carry_out_one(&mut self, now: Instant, range: RangeId, effect: Effect) {
        match effect {
            Effect::Persist { write, hard_state, log } => self.persist(range, write, hard_state, &log),
            Effect::Apply { entries } => self.apply(now, range, &entries),
            Effect::RoleChanged { role, term, leader } => self.handle_role(now, range, role, term, leader),
            Effect::Send { .. } => {}
            Effect::Fetch { fetch, first, last, bytes_max } => {
                // These entries are not in memory. They are needed after a restart, or for a peer that is far behind.
                self.last_request += 1;
                if !self.log.fetch(self.last_request, (range, fetch), first.0..last.0 + 1, bytes_max) {
                    self.with_group(range, |group| group.handle_fetched(now, fetch, Err(FetchError::Failed)));
                }
            }
            Effect::Behind { peer } => self.catch_ups.add(peer, range),
            Effect::PrepareSnapshot { to, .. } => self.want_snapshot(range, to),
            Effect::InstallSnapshot { from, meta } => self.begin_incoming(now, range, from, meta),
        }
    }

    /// Handles a role change. A leadership ends immediately, but begins only when all earlier entries are applied.
    fn handle_role(&mut self, now: Instant, id: RangeId, role: Role, term: Term, leader: Option<NodeId>) {
        tracing::debug!(range = %id, ?role, term = term.0, "role changed");
        let Some(range) = self.ranges.get_mut(&id) else { return };
        range.leaderless_since = if leader.is_some() { None } else { range.leaderless_since.or(Some(now)) };
        let still_leads = role == Role::Leader && range.leadership().is_none_or(|leadership| leadership == term);
        if !still_leads {
            range.end_leadership();
            self.blobs.end_leadership(id);
            self.cancel_reads(id);
            self.unproposed.remove(&id);
            self.changes.push(Change::Follows { range: id, leader: leader.filter(|_| role != Role::Leader), term });
        }
    }

    /// Begins a leadership once the leader has applied an entry of its own term, and so all entries of earlier terms.
    fn begin_leadership(&mut self, id: RangeId) {
        let (Some(range), Some(group)) = (self.ranges.get_mut(&id), self.multi.group(id)) else { return };
        let term = group.term();
        if group.role() == Role::Leader && range.leadership().is_none() && range.applied_id().term == term {
            range.begin_leadership(term);
            self.changes.push(Change::Leads { range: id, term });
        }
    }

    pub(super) fn with_group(&mut self, range: RangeId, call: impl FnOnce(&mut Group)) {
        if let Some(group) = self.multi.input(range) {
            call(group);
        }
    }

    fn persist(&mut self, id: RangeId, write: WriteId, hard_state: Option<HardState>, log: &LogWrite) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        range.hard_state = hard_state.unwrap_or(range.hard_state);
        self.log.persist(id, write, &range.hard_state, hard_state.is_some(), log);
        if self.is_refilling(id) {
            self.follow_refill(id);
        }
    }

    /// Applies committed entries, on leaders and followers. They may include proposals of a deposed leader that its
    /// successor has committed: see [`super::range::HostedRange::end_leadership`].
    pub(super) fn apply(&mut self, now: Instant, id: RangeId, entries: &[Entry]) {
        let Some(last) = entries.last() else { return };
        let before = self.applied(id);
        for entry in entries {
            let Some(range) = self.ranges.get_mut(&id) else { return };
            let applied = match &entry.kind {
                EntryKind::Data(data) => {
                    let before = range.space.buffer_bytes();
                    let applied = range.apply(entry.id, data);
                    self.checkpoints.resize_buffer(before, range.space.buffer_bytes());
                    applied
                }
                EntryKind::Noop => {
                    range.mark_applied(entry.id);
                    Ok(())
                }
                EntryKind::Membership(members) => {
                    let (_, before) = range.set_members(entry.id, members.clone());
                    range.mark_applied(entry.id);
                    self.notify_removed(id, entry.id, &before);
                    Ok(())
                }
            };
            if let Err(error) = applied {
                return (self.fatal)(&format!("{id}: entry {} of the log cannot be applied: it {error}", entry.id));
            }
        }
        if self.ranges.get(&id).is_some_and(|range| range.space.wants_checkpoint()) {
            self.checkpoints.consider(id);
        }
        if self.applied(id) != before {
            self.reached.push(id);
        }
        self.begin_leadership(id);
        self.with_group(id, |group| group.handle_applied(now, last.id.index));
    }
}
