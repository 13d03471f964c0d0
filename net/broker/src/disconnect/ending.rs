//! Ends a connection only after what it has sent, and lets the client's next connection begin only after that.
//!
//! ```text
//! taken over, or a send fails ──► the socket is read empty ─┐
//!                   the peer has closed or reset its side ──┴─► its packets take effect ──► the session ends
//!                     the client id is released ◄── it detaches from its inbox ◄── its last messages left ◄─┘
//! ```
//! So a DISCONNECT that has arrived always counts [MQTT-3.14.4-3]. The detach passes the [will](super::wills) to the
//! range, so the will follows the connection's messages.
//!
//! A wait ends after [`ENDING_WAIT_MAX`] without progress, or later if all publishes are slow. A connection that is
//! taken over has [`TAKEN_OVER_WAIT_MAX`] in all, because its client may still be sending.

use crate::clients::Clients;
use crate::clients::activity::Ending;
use crate::clients::conn::{ConnTable, PauseReasons, RingOp};
use crate::hub::Hub;
use crate::publish::{Event, Router};
use crate::session::order;
use bifro_core::ids::{PublisherKey, Slot};
use bifro_core::time::Instant;
use bifro_core::timing::{ENDING_WAIT_MAX, TAKEN_OVER_WAIT_MAX};
use bifro_mqtt::reason::Reason;
use std::collections::VecDeque;
use std::num::NonZeroU16;

/// The next look at a connection that is ending.
#[derive(Debug)]
struct Deadline {
    at: Instant,
    /// When it has last made progress.
    since: Instant,
    slot: Slot,
    /// The publishes that it had handled at the last look.
    publishes: u64,
    /// Progress does not count from then on.
    latest: Option<Instant>,
}

/// The connections of a shard that are about to end.
#[derive(Debug, Default)]
pub(crate) struct Endings {
    /// Their sockets may hold input.
    unread: Vec<Slot>,
    /// `unread` has grown since the sockets were last looked at.
    has_news: bool,
    /// In order. May also hold connections that have ended.
    deadlines: VecDeque<Deadline>,
}

impl Endings {
    pub(crate) const fn has_news(&self) -> bool {
        self.has_news
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.deadlines.front().map(|deadline| deadline.at)
    }

    /// Another connection takes the client id.
    pub(crate) fn take_over(&mut self, hub: &mut Hub, slot: Slot) {
        let clients = &mut hub.clients;
        clients.metrics.takeovers.add(1);
        let Some(conn) = clients.conns.get_mut(slot).filter(|conn| conn.admitted) else {
            return clients.close(slot, Reason::SESSION_TAKEN_OVER);
        };
        let activity = conn.activity.to_mut();
        activity.ending.is_taken_over = true;
        // The next connection should not wait for a limit that it does not share.
        if activity.throttled_until.take().is_some() {
            clients.resumable.push(slot);
        }
        if let Some(shaper) = &mut activity.shaper {
            shaper.lift_inbound_limit();
            clients.ring_ops.push_back(RingOp::Limit(slot, NonZeroU16::MAX));
            clients.unpause(slot, PauseReasons::RATE);
        }
        let latest = clients.now + TAKEN_OVER_WAIT_MAX;
        self.await_unread(hub, slot, Some(latest));
    }

    /// The connection ends when its socket is read empty.
    pub(crate) fn await_unread(&mut self, hub: &mut Hub, slot: Slot, latest: Option<Instant>) {
        // What is left of its input does not wait for slow subscribers.
        hub.route(Event::Blocked(slot));
        self.unread.push(slot);
        self.has_news = true;
        self.expect_progress(&hub.clients, slot, latest);
    }

    /// Takes the connections whose socket is read empty.
    #[inline]
    pub(crate) fn take_read_empty(&mut self, conns: &ConnTable, has_unread: impl Fn(Slot) -> bool) -> Vec<Slot> {
        self.has_news = false;
        if self.unread.is_empty() {
            return Vec::new();
        }
        self.unread.extract_if(.., |slot| has_ended(conns, *slot) || !has_unread(*slot)).collect()
    }

    /// No more input comes. Waits for the rest to take effect, unless the session has ended already.
    pub(crate) fn await_drained(&mut self, clients: &mut Clients, slot: Slot) {
        if clients.conns.get(slot).is_some_and(|conn| conn.activity.ending.is_taken_over) {
            // A busy client would never be drained if it could go on sending.
            clients.pause(slot, PauseReasons::ENDED);
        }
        self.expect_progress(clients, slot, None);
    }

    fn expect_progress(&mut self, clients: &Clients, slot: Slot, latest: Option<Instant>) {
        let Some(conn) = clients.conns.get(slot).filter(|conn| !conn.closing) else { return };
        let (at, publishes) = (clients.now + ENDING_WAIT_MAX, conn.traffic.publishes_received);
        self.deadlines.push_back(Deadline { at, since: clients.now, slot, publishes, latest });
    }

    /// The next open connection that has waited for too long.
    #[inline]
    pub(crate) fn pop_overdue(&mut self, clients: &Clients, router: &Router) -> Option<Slot> {
        let now = clients.now;
        loop {
            let deadline =
                self.deadlines.pop_front_if(|next| next.at <= now || has_ended(&clients.conns, next.slot))?;
            let Deadline { since, slot, publishes, latest, .. } = deadline;
            let Some(conn) = clients.conns.get(slot).filter(|conn| !conn.closing) else { continue };
            let has_time = latest.is_none_or(|latest| now < latest);
            let is_staging = conn.admitted && router.is_staging(conn.session.publisher_key());
            if has_time && (is_staging || conn.traffic.publishes_received != publishes) {
                self.expect_progress(clients, slot, latest);
            } else if has_time && router.is_load_to_blame(now, since) {
                self.deadlines.push_back(Deadline { at: now + ENDING_WAIT_MAX, ..deadline });
            } else {
                return Some(slot);
            }
        }
    }
}

fn has_ended(conns: &ConnTable, slot: Slot) -> bool {
    conns.get(slot).is_none_or(|conn| conn.closing)
}

/// Whether the input of a connection has ended, and all of it has taken effect.
pub(crate) fn is_drained(hub: &mut Hub, slot: Slot) -> bool {
    let conn = hub.clients.conns.get(slot);
    conn.is_some_and(|conn| conn.activity.ending.ended && !conn.closing && conn.is_drained())
        && !order::is_unsettled(hub, slot)
}

/// Ends a session now, for the reason for which its input has ended.
pub(crate) fn end_session(clients: &mut Clients, slot: Slot) {
    let Some(conn) = clients.conns.get(slot).filter(|conn| !conn.closing) else { return };
    let ending = conn.activity.ending;
    clients.with_session(slot, |session, cx, out| match ending {
        _ if ending.is_taken_over => session.close(cx, Reason::SESSION_TAKEN_OVER, None, out),
        _ if ending.broken => session.handle_broken(cx, out),
        _ => session.handle_closed(cx, out),
    });
}

/// The packets of a connection from [`Endings::pop_overdue`] no longer wait for earlier ones.
pub(crate) fn stop_waiting(clients: &mut Clients, slot: Slot) -> (Ending, PublisherKey) {
    let conn = clients.conns.get_mut(slot).expect("an overdue connection is open");
    conn.activity.to_mut().ending.is_overdue = true;
    if conn.paused.has(PauseReasons::ORDER) || conn.activity.ending.is_taken_over {
        clients.metrics.order_timeouts.add(1);
    }
    (conn.activity.ending, conn.session.publisher_key())
}
