//! Publishes of 3.x clients that nobody takes over in time, or that are refused. MQTT 3 has no word for that, and its clients repeat a publish on their next
//! connection, never before. So the connection is closed [MQTT-4.8.0-2]: a client that is left waiting stands still for good.
//!
//! Whoever is closed comes back at once, and a cluster that was without a majority has thousands of such clients at the same moment. So they are closed at the rate at which a node
//! that is to go sends its clients away (`node.drain_per_s`). Until its turn a publish is tried on, and if it is taken over after all, its connection stays.
//! What was refused waits for its deadline too: its client would be back with the same message as soon as it is closed.
//!
//! What a closed connection has sent behind such a publish is not tried any more: its client repeats all of it in order [MQTT-4.6.0-1], and else the later messages would come first.

use super::{Waiter, Waiting};
use crate::broker::Broker;
use bifro_core::client::Version;
use bifro_core::event::{Event, EventKind};
use bifro_core::ids::{ReqId, Slot};
use bifro_core::ports::{PortError, Services};
use bifro_core::time::Instant;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::PublishToken;
use hashbrown::{HashMap, HashSet};
use std::collections::VecDeque;
use std::time::Duration;

/// From one time that connections are closed to the next.
const STEP: Duration = Duration::from_millis(100);

/// See the module's page.
#[derive(Debug, Default)]
pub(in crate::broker) struct Overdue {
    /// Publishes past their deadline, in its order.
    publishes: VecDeque<ReqId>,
    /// When connections may be closed next.
    next_at: Instant,
    /// Publishes that were refused and wait for their deadline, by connection.
    refused: HashMap<Slot, Vec<ReqId>>,
}

impl Overdue {
    pub(super) fn next_at(&self) -> Option<Instant> {
        (!self.publishes.is_empty()).then_some(self.next_at)
    }

    pub(super) fn push(&mut self, publish: ReqId) {
        self.publishes.push_back(publish);
    }
}

impl Waiting {
    /// Whether one of these connections waits, and will say it all again. A publish that is recognised when it is repeated is seen to by whoever leaves the inbox.
    fn is_repeated_by(&self, closed: &HashSet<Slot>) -> bool {
        matches!(self.waiter, Waiter::Session(conn, _) if closed.contains(&conn)) && !self.is_exchange()
    }
}

impl<S: Services> Broker<S> {
    /// Whether the end of its connection is all that tells a client that its publish has failed.
    pub(super) fn hears_by_closing(&self, waiter: Waiter) -> bool {
        let Waiter::Session(conn, _) = waiter else { return false };
        self.conns.get(conn).is_some_and(|conn| conn.session.is_connected() && conn.session.version() != Version::V5)
    }

    /// A session has refused a publish, and its client hears that at the deadline, by the end of its connection.
    pub(in crate::broker) fn refuse_publish(&mut self, conn: Slot, token: PublishToken) {
        let publish = self.next_req_id();
        self.enter_as(publish, Waiter::Session(conn, token), None);
        self.publish_part_done(publish, Err(PortError::QuotaExceeded));
    }

    /// All parts of a publish are done, or have failed. True if it was refused and its client hears that at its deadline.
    pub(super) fn waits_for_closing(&mut self, publish: ReqId) -> bool {
        let Some(waiting) = self.publishes.waiting.get(&publish) else { return false };
        // Whoever has lost its session is closed at once.
        let is_refused = waiting.failed.is_some_and(|error| error != PortError::NotOwner);
        let Waiter::Session(conn, _) = waiting.waiter else { return false };
        if !is_refused || !self.hears_by_closing(waiting.waiter) {
            return false;
        }
        if let Some(waiting) = self.publishes.waiting.get_mut(&publish) {
            waiting.parts = 1;
        }
        self.publishes.overdue.refused.entry(conn).or_default().push(publish);
        true
    }

    /// A session is over: nobody is left to hear what was refused.
    pub(in crate::broker) fn forget_refused(&mut self, conn: Slot) {
        for publish in self.publishes.overdue.refused.remove(&conn).unwrap_or_default() {
            self.expire(publish);
        }
    }

    /// Closes the connections of publishes that are overdue, as many as may be.
    pub(super) fn close_overdue(&mut self) {
        if self.publishes.overdue.next_at().is_none_or(|at| at > self.now) {
            return;
        }
        self.publishes.overdue.next_at = self.now + STEP;
        let per_s = self.settings.drain_per_s / u32::from(self.settings.shards);
        let most = (per_s as usize * STEP.as_millis() as usize / 1_000).max(1);
        let mut closed = HashSet::new();
        while closed.len() < most
            && let Some(publish) = self.publishes.overdue.publishes.pop_front()
        {
            // Taken over after all, or repeated as a whole.
            let Some(waiting) = self.publishes.waiting.get(&publish) else { continue };
            let waiter = waiting.waiter;
            if let Waiter::Session(conn, _) = waiter
                && self.hears_by_closing(waiter)
            {
                self.close_unanswered(conn);
                self.forget_refused(conn);
                closed.insert(conn);
            }
            self.expire(publish);
        }
        if !closed.is_empty() && self.services.peek().cluster().is_replicated {
            let repeated = self.publishes.waiting.iter().filter(|(_, waiting)| waiting.is_repeated_by(&closed));
            for publish in repeated.map(|(publish, _)| *publish).collect::<Vec<_>>() {
                self.expire(publish);
            }
        }
    }

    fn close_unanswered(&mut self, conn: Slot) {
        let client = self.conns.get(conn).and_then(|conn| conn.session.client().cloned());
        let detail = "a publish was not taken over: the connection is closed, since an MQTT 3 client publishes it again on the next one only";
        self.report(Event::of(EventKind::PubDistError, client.as_ref(), detail));
        self.with_session(conn, |session, cx, out| session.close(cx, Reason::IMPLEMENTATION_SPECIFIC_ERROR, None, out));
    }
}
