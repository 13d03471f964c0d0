//! Publishers that wait for sessions whose clients are connected and behind: see [`bifro_core::pace`].

use super::effect::InboxEffect;
use super::table::InboxTable;
use crate::key::ReplyTo;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::Slot;
use bifro_core::pace::{Window, pacemaker};
use bifro_core::time::Instant;

impl InboxTable {
    /// How far the client of a session is behind, if publishers are to wait for it.
    pub(super) fn lag(&self, window: &Window, slot: Slot) -> Option<(usize, Slot)> {
        let inbox = self.inboxes.occupant(slot).filter(|inbox| inbox.has_owner())?;
        let backlog = inbox.queue.backlog();
        (window.is_exceeded_by(&backlog) && self.pace.counts(slot, &backlog)).then_some((backlog.messages, slot))
    }

    /// Has whoever publishes a message wait for one of those that are `behind` of all its `receivers`.
    pub(super) fn keep_pace(
        &mut self,
        now: Instant,
        to: ReplyTo,
        window: Window,
        (behind, receivers): (&mut [(usize, Slot)], usize),
        effects: &mut Vec<InboxEffect>,
    ) {
        if let Some(slot) = pacemaker(behind, receivers)
            && let Some(inbox) = self.inboxes.occupant(slot)
        {
            self.pace.wait(now, slot, window, inbox.queue.backlog(), to);
            effects.push(InboxEffect::Behind { to });
        }
    }

    /// A client may have taken messages: as many publishers go on.
    pub(super) fn advance_pace(&mut self, slot: Slot, effects: &mut Vec<InboxEffect>) {
        if !self.pace.is_idle() {
            let inbox = self.inboxes.occupant(slot).filter(|inbox| inbox.has_owner());
            let backlog = inbox.map(|inbox| inbox.queue.backlog());
            go_on(self.pace.look(slot, backlog), effects);
        }
    }

    /// A session's connection has gone, or another one has the session: nobody waits for it.
    pub(super) fn release_pace(&mut self, slot: Slot, effects: &mut Vec<InboxEffect>) {
        go_on(self.pace.look(slot, None), effects);
    }

    /// Nobody waits any more for clients that are too slow.
    pub(super) fn give_up_stalled(&mut self, now: Instant, effects: &mut Vec<InboxEffect>) {
        for (slot, detail, waiters) in self.pace.expire(now) {
            if let Some(inbox) = self.inboxes.occupant(slot) {
                effects.push(InboxEffect::Event(Event::of(EventKind::SubStalled, Some(&inbox.client), detail)));
            }
            go_on(waiters, effects);
        }
    }
}

/// These wait no longer.
pub(super) fn go_on(waiters: VecDeque<ReplyTo>, effects: &mut Vec<InboxEffect>) {
    if !waiters.is_empty() {
        effects.push(InboxEffect::CaughtUp { to: waiters.into() });
    }
}
