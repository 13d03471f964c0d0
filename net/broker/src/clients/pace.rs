//! Connections that are behind with their messages, and the publishes that wait for them; see [`bifro_core::pace`].

use super::Clients;
use super::conn::{Conn, PauseReasons};
use crate::publish::PublishRef;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::Slot;
use bifro_core::pace::{Pace, SILENT, Verdict, Window, pacemaker};
use bifro_core::settings::TenantSettings;
use bifro_core::time::Instant;
use std::collections::VecDeque;

#[derive(Debug, Default)]
pub(crate) struct SlowReceivers {
    waiting: Pace<PublishRef>,
    /// Slow receivers of the message that is being delivered, with the length of their queues.
    met: Vec<(usize, Slot)>,
    /// Receivers that were found silent, and are not logged yet.
    silent: Vec<Slot>,
}

impl SlowReceivers {
    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.waiting.next_timeout()
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_idle() && self.silent.is_empty()
    }

    /// A connection has queued the message that is being delivered.
    pub(super) fn note_queued(&mut self, now: Instant, conn: &Conn, settings: &TenantSettings) {
        let (window, backlog) = (Window::of(settings), conn.session.backlog());
        if window.is_exceeded_by(&backlog) {
            match self.waiting.judge(now, conn.slot, &window, &backlog) {
                Verdict::Wait => self.met.push((backlog.messages, conn.slot)),
                Verdict::Silent => self.silent.push(conn.slot),
                Verdict::Pass => {}
            }
        }
    }

    /// Ends a delivery to `receivers` connections. Returns the one that the publisher must wait for.
    #[inline]
    pub(super) fn pacemaker(&mut self, receivers: usize) -> Option<Slot> {
        if self.met.is_empty() {
            return None;
        }
        let found = pacemaker(&mut self.met, receivers);
        self.met.clear();
        found
    }

    /// A session has ended. Returns the publishes that waited for it.
    pub(crate) fn remove(&mut self, conn: Slot) -> VecDeque<PublishRef> {
        self.waiting.look(conn, None)
    }
}

impl Clients {
    pub(crate) fn wait_for(&mut self, receiver: Slot, publish: PublishRef) {
        let Some(conn) = self.conns.get(receiver) else { return };
        let window = Window::of(&self.tenants.ctx(conn.session.tenant()).settings);
        self.slow.waiting.wait(self.now, receiver, window, conn.session.backlog(), publish);
    }

    /// The publishes for which a connection has made room.
    pub(crate) fn take_caught_up(&mut self, slot: Slot) -> VecDeque<PublishRef> {
        self.slow.waiting.look(slot, self.conns.get(slot).map(|conn| conn.session.backlog()))
    }

    /// Whether a client has messages to acknowledge, but is not read until its own publishes are answered.
    pub(crate) fn is_blocked(&self, slot: Slot) -> bool {
        let conn = self.conns.get(slot);
        conn.is_some_and(|conn| {
            conn.paused.has(PauseReasons::ORDER)
                || conn.paused.has(PauseReasons::SESSION) && conn.session.awaits_acknowledgement()
        })
    }

    /// Reports receivers that are too slow. Returns the publishes that no longer wait for them.
    pub(crate) fn expire_slow(&mut self) -> VecDeque<PublishRef> {
        let mut released = VecDeque::new();
        while let Some(slot) = self.slow.silent.pop() {
            self.report_slow(slot, SILENT);
        }
        for (slot, detail, publishes) in self.slow.waiting.expire(self.now) {
            self.report_slow(slot, detail);
            released.extend(publishes);
        }
        released
    }

    fn report_slow(&self, slot: Slot, detail: &'static str) {
        let client = self.conns.get(slot).and_then(|conn| conn.session.client());
        self.report(&Event::of(EventKind::SubStalled, client, detail));
    }
}
