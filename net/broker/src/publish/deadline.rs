//! Publishes that are not accepted in time.
//!
//! A fan-out that makes progress is not late, however long it takes. Else its publisher would repeat it, and add to
//! the load that has delayed it. For the same reason, a publish is not late while the others succeed almost as slowly.
//!
//! A forwarded publish does not expire while it waits for its receivers. Its sender would retry it, behind the later
//! ones that still wait here. Nor does an [internal publish](super::internal).
//!
//! An MQTT 5 client gets an error. MQTT 3 has no such error, and its clients repeat a publish only on their next
//! connection. So their connection is closed [MQTT-4.8.0-2].
//!
//! A client repeats what has no answer, so no later message may pass it. Therefore a publish expires only when its
//! error can be sent, or together with all later ones of its connection.
//!
//! A closed client comes back at once, and a cluster that had no majority has thousands of them. So they are closed at
//! the rate `node.drain_per_s`. If a publish succeeds before its turn, the connection stays. A refused publish also
//! waits for its deadline, or its client would be back with the same message at once. If it is refused again, it waits
//! until no session or queue of its tenant is full, for at most [`RESENT_REFUSAL_WAIT_MAX`].

use super::by_request::ByRequest;
use super::event::Awaited;
use super::latency::Latency;
use super::pending::{Ack, Pending, Waiter};
use super::routing::Scope;
use super::{Driver, Effect, NodeReply, Router};
use crate::mutation::Mutation;
use bifro_core::client::Version;
use bifro_core::ids::{ReqId, Slot};
use bifro_core::ports::PortError;
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::RESENT_REFUSAL_WAIT_MAX;
use hashbrown::{HashMap, HashSet};
use std::collections::VecDeque;
use std::time::Duration;

/// Time between two rounds of closing connections.
const CLOSE_INTERVAL: Duration = Duration::from_millis(100);
/// Time between two attempts to send errors that had to wait.
const UNTOLD_INTERVAL: Duration = Duration::from_millis(100);
/// Deadlines of finished publishes are swept out when they outnumber the others by this much.
const STALE_DEADLINES_MAX: usize = 1_024;

#[derive(Debug, Default)]
pub(super) struct Deadlines {
    /// Sorted, because every publish gets the same time. May hold finished publishes.
    queue: VecDeque<(Instant, ReqId)>,
    /// Publishes of MQTT 3 clients that are past their deadline.
    overdue: VecDeque<ReqId>,
    /// When connections may be closed next.
    close_at: Instant,
    /// Publishes that are past their deadline, and whose clients cannot be told yet.
    untold: Vec<ReqId>,
    /// When that is tried again.
    tell_at: Instant,
    /// The connections that have had a failed publish. Those of MQTT 3 clients wait here for their deadline.
    refused: HashMap<Slot, Vec<ReqId>>,
    /// The number of those publishes. They cause no more work.
    pub(super) refused_count: usize,
    /// Connections that have ended, perhaps without learning of a failure. Their other publishes expire in this turn.
    left: HashSet<Slot>,
    pub(super) latency: Latency,
}

impl Deadlines {
    pub(super) fn next_timeout(&self) -> Option<Instant> {
        let late = earlier(
            (!self.overdue.is_empty()).then_some(self.close_at),
            (!self.untold.is_empty()).then_some(self.tell_at),
        );
        earlier(self.queue.front().map(|(at, _)| *at), late)
    }

    pub(super) fn push(&mut self, at: Instant, id: ReqId, pending: &ByRequest<Pending>) {
        if self.queue.len() >= 2 * pending.len() + STALE_DEADLINES_MAX {
            self.queue.retain(|(_, id)| pending.contains_key(id));
        }
        self.queue.push_back((at, id));
    }

    pub(super) fn validate(&self, pending: &ByRequest<Pending>) {
        assert!(self.queue.iter().is_sorted_by_key(|(at, _)| at));
        let ids = self.queue.iter().map(|(_, id)| id).chain(&self.overdue).chain(&self.untold);
        let timed = ids.filter(|id| pending.contains_key(*id));
        assert_eq!(timed.count(), pending.len(), "every pending publish has one deadline");
    }
}

/// The connection of a waiter, if it is a connected MQTT 3 client.
fn mqtt3_connection(waiter: Waiter, driver: &impl Driver) -> Option<Slot> {
    let Waiter::Session(conn, _) = waiter else { return None };
    (driver.connected(conn)? != Version::V5).then_some(conn)
}

impl Router {
    /// Whether load explains a wait that began at `since`: publishes still succeed, and are slow too.
    pub(crate) fn is_load_to_blame(&self, now: Instant, since: Instant) -> bool {
        self.deadlines.latency.is_slow_now(now, since, self.settings.publish_deadline)
    }

    /// The shard has stood still. That time says nothing about the receivers, so all deadlines begin again.
    pub(crate) fn handle_pause(&mut self, now: Instant) {
        self.pending.values_mut().filter_map(|pending| pending.progress_at.as_mut()).for_each(|at| *at = now);
    }

    pub(super) fn expire_due(&mut self, driver: &mut impl Driver) {
        let now = driver.now();
        if !self.deadlines.untold.is_empty() && self.deadlines.tell_at <= now {
            self.deadlines.tell_at = now + UNTOLD_INTERVAL;
            let mut untold = std::mem::take(&mut self.deadlines.untold);
            bifro_core::sort::ascending(&mut untold);
            untold.into_iter().for_each(|id| self.handle_deadline(id, driver));
        }
        while let Some((_, id)) =
            self.deadlines.queue.pop_front_if(|(at, id)| *at <= now || !self.pending.contains_key(id))
        {
            self.handle_deadline(id, driver);
        }
        if !self.deadlines.overdue.is_empty() && self.deadlines.close_at <= now {
            self.close_overdue(driver);
        }
        if !self.deadlines.left.is_empty() {
            self.expire_left(driver);
        }
    }

    fn handle_deadline(&mut self, id: ReqId, driver: &mut impl Driver) {
        let (now, deadline) = (driver.now(), self.settings.publish_deadline);
        let Some(Pending { waiter, exchange, since, progress_at, failed, .. }) = self.pending.get(&id) else { return };
        let goes_on = match self.internals.get(&id) {
            Some(internal) => !internal.is_abandoned(driver),
            None if failed.is_none() && self.deadlines.latency.was_slow(now, *since, deadline) => true,
            None => progress_at.is_none_or(|at| now.since(at) < deadline),
        };
        if goes_on {
            return self.deadlines.queue.push_back((now + deadline, id));
        }
        let Waiter::Session(conn, token) = *waiter else { return self.expire(id, driver) };
        match driver.connected(conn) {
            None => {
                self.deadlines.left.insert(conn);
                self.expire(id, driver);
            }
            Some(Version::V5) if exchange.as_ref().is_some_and(|exchange| exchange.must_not_fail()) => {
                self.deadlines.queue.push_back((now + deadline, id));
            }
            Some(Version::V5) if Mutation::RefuseInSilence.is_planted() => self.expire(id, driver),
            Some(Version::V5) if driver.answers_next(conn, token) && !driver.is_ending(conn) => {
                self.deadlines.refused.entry(conn).or_default();
                self.expire(id, driver);
            }
            Some(Version::V5) => self.deadlines.untold.push(id),
            Some(_)
                if *failed == Some(PortError::QuotaExceeded)
                    && now.since(*since) < RESENT_REFUSAL_WAIT_MAX
                    && driver.would_be_refused_again(conn, token) =>
            {
                self.deadlines.queue.push_back((now + deadline, id));
            }
            Some(_) => self.deadlines.overdue.push_back(id),
        }
    }

    /// These insertions wait behind others, which make progress.
    pub(super) fn insertions_progress(&mut self, reqs: &[ReqId], driver: &mut impl Driver) {
        for req in reqs {
            if let Some(&Awaited::Insertion(id, _)) = self.requests.get(req) {
                self.note_progress(id, driver);
            }
        }
    }

    /// The fan-out of a publish makes progress. The node that has forwarded it is told.
    pub(super) fn note_progress(&mut self, id: ReqId, driver: &mut impl Driver) {
        let now = driver.now();
        let Some(pending) = self.pending.get_mut(&id).filter(|pending| pending.progress_at < Some(now)) else { return };
        // A suspended deadline stays so.
        pending.progress_at = pending.progress_at.and(Some(now));
        if let Waiter::Node(caller) = pending.waiter {
            driver.apply(Effect::Reply(caller, NodeReply::Progress));
        }
    }

    /// Suspends the deadline of a forwarded publish, or starts it again at `since`.
    pub(super) fn restart_deadline(&mut self, ack: Ack, scope: &Scope, since: Option<Instant>) {
        if let Some(pending) = ack.id().filter(|_| scope.is_forwarded()).and_then(|id| self.pending.get_mut(&id)) {
            pending.progress_at = since;
        }
    }

    /// Returns true if a waiting part must not be sent any more, and completes it then. That is so if its publish has
    /// expired, or is an exchange whose client has left: the client may repeat it, or reuse its packet identifier.
    pub(super) fn drop_if_abandoned(&mut self, ack: Ack, driver: &mut impl Driver) -> bool {
        let Some(id) = ack.id() else { return false };
        let Some(pending) = self.pending.get(&id) else { return true };
        if pending.is_exchange() && (pending.waiter.has_left(driver) || pending.failed.is_some()) {
            self.part_done(id, Err(pending.failed.unwrap_or(PortError::Unavailable)), driver);
        } else if matches!(pending.waiter, Waiter::InternalPublish) && self.internals[&id].is_abandoned(driver) {
            self.expire(id, driver);
        } else {
            return false;
        }
        true
    }

    fn expire(&mut self, id: ReqId, driver: &mut impl Driver) {
        let Some(pending) = self.pending.remove(&id) else { return };
        let is_late = pending.failed != Some(PortError::QuotaExceeded)
            && !matches!(pending.waiter, Waiter::InternalPublish | Waiter::Receipt);
        self.metrics.publish_timeouts.add(is_late.into());
        let is_done = pending.failed.is_none() && pending.exchange.as_ref().is_some_and(|exchange| exchange.is_noted());
        let is_done = is_done || Mutation::AcknowledgeAtDeadline.is_planted();
        self.answer(id, &pending, if is_done { Ok(()) } else { Err(PortError::Unavailable) }, driver);
    }

    /// Keeps a failed publish of an MQTT 3 client until its deadline. Returns false for any other.
    pub(super) fn defer_refusal(&mut self, id: ReqId, driver: &impl Driver) -> bool {
        // A connection that has lost its session is closed at once.
        let pending = self.pending.get_mut(&id).filter(|pending| pending.failed != Some(PortError::NotOwner));
        let Some(pending) = pending else { return false };
        let Some(conn) = mqtt3_connection(pending.waiter, driver) else { return false };
        (pending.parts, pending.kept) = (1, None);
        self.deadlines.refused_count += 1;
        self.deadlines.refused.entry(conn).or_default().push(id);
        true
    }

    /// A session has ended, so its refused publishes need not wait any longer.
    pub(super) fn expire_refused(&mut self, conn: Slot, driver: &mut impl Driver) {
        if let Some(refused) = self.deadlines.refused.remove(&conn) {
            self.deadlines.refused_count -= refused.len();
            self.deadlines.left.insert(conn);
            refused.into_iter().for_each(|id| self.expire(id, driver));
        }
    }

    fn close_overdue(&mut self, driver: &mut impl Driver) {
        self.deadlines.close_at = driver.now() + CLOSE_INTERVAL;
        let per_s = self.settings.drain_per_s / u32::from(self.settings.shards);
        let closed_max = (per_s as usize * CLOSE_INTERVAL.as_millis() as usize / 1_000).max(1);
        let mut closed = 0;
        while closed < closed_max
            && let Some(id) = self.deadlines.overdue.pop_front()
        {
            let Some(&Pending { waiter: Waiter::Session(conn, _), .. }) = self.pending.get(&id) else { continue };
            if driver.connected(conn).is_some() {
                driver.apply(Effect::CloseUnanswered(conn));
                self.expire_refused(conn, driver);
                closed += 1;
            }
            self.deadlines.left.insert(conn);
            self.expire(id, driver);
        }
    }

    /// Clients that have gone without an answer repeat all their open publishes in order [MQTT-4.6.0-1], so a
    /// retry of a later one would come too early.
    /// Exchanges stay: their departure waits for them.
    fn expire_left(&mut self, driver: &mut impl Driver) {
        let closed = std::mem::take(&mut self.deadlines.left);
        if !driver.cluster().is_replicated {
            return;
        }
        let is_theirs =
            |pending: &Pending| matches!(pending.waiter, Waiter::Session(conn, _) if closed.contains(&conn));
        let theirs = self.pending.iter().filter(|(_, pending)| is_theirs(pending) && !pending.is_exchange());
        let mut ids: Vec<ReqId> = theirs.map(|(id, _)| *id).collect();
        ids.sort_unstable();
        for id in ids {
            self.expire(id, driver);
        }
    }
}
