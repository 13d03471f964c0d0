//! Ends a connection only after what it has sent, and lets the client's next connection begin only after that.
//!
//! ```text
//! taken over, or a send fails ──► the socket is read empty ─┐
//!                   the peer has closed or reset its side ──┴─► its packets take effect ──► the session ends
//!                     the client id is released ◄── it detaches from its inbox ◄── its last messages left ◄─┘
//! ```
//! So a DISCONNECT that has arrived always counts [MQTT-3.14.4-3]. The detach passes the [will](crate::disconnect::wills) to the
//! range, so the will follows the connection's messages.
//!
//! A wait ends after [`ENDING_WAIT_MAX`] without progress, or later if all publishes are slow. A connection that is
//! taken over has [`TAKEN_OVER_WAIT_MAX`] in all, because its client may still be sending.

use crate::Broker;
use crate::broker::completions::Port;
use crate::clients::Clients;
use crate::clients::conn::{ConnTable, PauseReasons, RingOp};
use crate::publish::{Departure, Event};
use bifro_core::client::Client;
use bifro_core::ids::{ConnRef, PublisherKey, Slot, TenantIdx};
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::{ENDING_WAIT_MAX, TAKEN_OVER_WAIT_MAX};
use bifro_mqtt::reason::Reason;
use hashbrown::HashMap;
use std::collections::VecDeque;
use std::num::NonZeroU16;
use std::time::Duration;

/// A step of a closed connection that must follow its will.
#[derive(Debug)]
pub(crate) enum LastStep {
    Detach(Box<Departure>),
    ReleaseClientId(ConnRef, Client, TenantIdx),
}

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

/// The will and the presence event of a closed connection.
#[derive(Debug, Default)]
struct LastWords {
    /// How many are on their way.
    open: u8,
    step: Option<LastStep>,
    /// No deadline counts before then.
    held_until: Instant,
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
    /// Closed connections whose will or presence event is on its way.
    wills: HashMap<Slot, LastWords>,
    will_deadlines: VecDeque<(Instant, Slot)>,
    /// Those among them whose will must follow messages that still wait in the router.
    pub(crate) unsent: Vec<(Slot, PublisherKey)>,
}

impl Endings {
    pub(crate) const fn has_news(&self) -> bool {
        self.has_news
    }

    pub(crate) fn has_last_steps(&self) -> bool {
        !self.wills.is_empty()
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        earlier(self.deadlines.front().map(|deadline| deadline.at), self.will_deadlines.front().map(|(at, _)| *at))
    }

    /// The will or the presence event of a closed connection is published. No deadline counts during `hold`.
    pub(crate) fn await_word(&mut self, slot: Slot, now: Instant, hold: Duration) {
        let words = self.wills.entry(slot).or_default();
        (words.open, words.held_until) = (words.open + 1, words.held_until.max(now + hold));
        self.will_deadlines.push_back((now + ENDING_WAIT_MAX, slot));
    }

    /// That message is accepted, or has failed. Returns true if this lets a waiting step be taken.
    pub(crate) fn word_done(&mut self, clients: &Clients, services: &mut Port, slot: Slot) -> bool {
        let Some(words) = self.wills.get_mut(&slot) else { return false };
        words.open -= 1;
        let step = if words.open > 0 { None } else { self.wills.remove(&slot).and_then(|words| words.step) };
        step.map(|step| services.leave(clients, step)).is_some()
    }

    /// The next connection that has waited long enough for one of the two.
    fn pop_overdue(&mut self, now: Instant) -> Option<Slot> {
        loop {
            let (_, slot) =
                self.will_deadlines.pop_front_if(|(at, slot)| *at <= now || !self.wills.contains_key(slot))?;
            match self.wills.get(&slot) {
                Some(words) if now < words.held_until => self.will_deadlines.push_back((now + ENDING_WAIT_MAX, slot)),
                Some(_) => return Some(slot),
                None => {}
            }
        }
    }

    /// Takes a step of a closed connection, now or after its will.
    pub(crate) fn leave(&mut self, clients: &Clients, services: &mut Port, step: LastStep) {
        let conn = match &step {
            LastStep::Detach(departure) => departure.conn,
            LastStep::ReleaseClientId(conn, ..) => *conn,
        };
        match self.wills.get_mut(&conn.slot) {
            Some(words) => words.step = Some(step),
            None => services.leave(clients, step),
        }
    }

    fn expect_progress(&mut self, clients: &Clients, slot: Slot, latest: Option<Instant>) {
        let Some(conn) = clients.conns.get(slot).filter(|conn| !conn.closing) else { return };
        let (at, publishes) = (clients.now + ENDING_WAIT_MAX, conn.traffic.publishes_received);
        self.deadlines.push_back(Deadline { at, since: clients.now, slot, publishes, latest });
    }
}

impl Broker {
    /// Another connection takes the client id.
    pub(crate) fn take_over(&mut self, slot: Slot) {
        match self.clients.conns.get_mut(slot).filter(|conn| conn.admitted) {
            Some(conn) => {
                let activity = conn.activity.to_mut();
                activity.ending.is_taken_over = true;
                // The next connection should not wait for a limit that it does not share.
                self.clients.resumable.extend(activity.throttled_until.take().map(|_| slot));
                if let Some(shaper) = &mut activity.shaper {
                    shaper.lift_inbound_limit();
                    self.clients.ring_ops.push_back(RingOp::Limit(slot, NonZeroU16::MAX));
                    self.clients.unpause(slot, PauseReasons::RATE);
                }
                self.end_after_unread(slot, Some(self.now + TAKEN_OVER_WAIT_MAX));
            }
            None => self.clients.close(slot, Reason::SESSION_TAKEN_OVER),
        }
    }

    /// Nothing can be sent any more. A client that has sent DISCONNECT and gone resets the connection at our next
    /// packet, so the socket may still hold input.
    pub(crate) fn send_failed(&mut self, slot: Slot) {
        if self.clients.conns.get(slot).is_some_and(|conn| conn.admitted) {
            self.end_after_unread(slot, None);
        } else {
            self.handle_broken(slot);
        }
    }

    fn end_after_unread(&mut self, slot: Slot, latest: Option<Instant>) {
        // What is left of its input does not wait for slow subscribers.
        self.route(Event::Blocked(slot));
        self.endings.unread.push(slot);
        self.endings.has_news = true;
        self.endings.expect_progress(&self.clients, slot, latest);
    }

    /// Goes on with the connections that end once their socket is read empty. `has_unread` says whether a
    /// connection has input that was not passed to [`Self::receive`] yet.
    pub fn end_read_empty(&mut self, has_unread: impl Fn(Slot) -> bool) {
        self.endings.has_news = false;
        if self.endings.unread.is_empty() {
            return;
        }
        let conns = &self.clients.conns;
        let is_empty = |slot: &mut Slot| conns.get(*slot).is_none_or(|conn| conn.closing) || !has_unread(*slot);
        for slot in self.endings.unread.extract_if(.., is_empty).collect::<Vec<_>>() {
            self.handle_peer_ended(slot);
        }
    }

    /// The connection is broken: nothing can be received or sent any more.
    pub fn handle_broken(&mut self, slot: Slot) {
        let Some(conn) = self.clients.conns.get_mut(slot) else { return };
        conn.activity.to_mut().ending.broken = true;
        if conn.admitted {
            self.handle_peer_ended(slot);
        } else {
            self.end_now(slot);
        }
        self.clients.mark_dirty(slot);
    }

    /// The peer has shut down its sending side. Input already received is still handled, and the peer may still read.
    pub fn handle_peer_ended(&mut self, slot: Slot) {
        let Some(conn) = self.clients.conns.get_mut(slot) else { return };
        conn.activity.to_mut().ending.ended = true;
        self.end_if_drained(slot);
        if self.clients.conns.get(slot).is_some_and(|conn| conn.activity.ending.is_taken_over) {
            // A busy client would never be drained if it could go on sending.
            self.clients.pause(slot, PauseReasons::ENDED);
        }
        self.endings.expect_progress(&self.clients, slot, None);
    }

    /// Ends the session of a connection whose input has ended, once all of it has taken effect.
    pub(crate) fn end_if_drained(&mut self, slot: Slot) {
        let conn = self.clients.conns.get(slot);
        if conn.is_some_and(|conn| conn.activity.ending.ended && !conn.closing && conn.is_drained())
            && !self.is_unsettled(slot)
        {
            self.end_now(slot);
        }
    }

    fn end_now(&mut self, slot: Slot) {
        let Some(conn) = self.clients.conns.get(slot).filter(|conn| !conn.closing) else { return };
        let ending = conn.activity.ending;
        self.clients.with_session(slot, |session, cx, out| match ending {
            _ if ending.is_taken_over => session.close(cx, Reason::SESSION_TAKEN_OVER, None, out),
            _ if ending.broken => session.handle_broken(cx, out),
            _ => session.handle_closed(cx, out),
        });
        self.run_effects();
    }

    /// Ends the waits that have taken too long.
    pub(crate) fn expire_endings(&mut self) {
        let now = self.now;
        let is_over = |conns: &ConnTable, slot| conns.get(slot).is_none_or(|conn| conn.closing);
        while let Some(deadline @ Deadline { since, slot, publishes, latest, .. }) =
            self.endings.deadlines.pop_front_if(|next| next.at <= now || is_over(&self.clients.conns, next.slot))
        {
            let Some(conn) = self.clients.conns.get(slot).filter(|conn| !conn.closing) else { continue };
            let has_time = latest.is_none_or(|latest| now < latest);
            let is_staging = conn.admitted && self.router.is_staging(conn.session.publisher_key());
            if has_time && (is_staging || conn.traffic.publishes_received != publishes) {
                self.endings.expect_progress(&self.clients, slot, latest);
            } else if has_time && self.router.is_load_to_blame(now, since) {
                self.endings.deadlines.push_back(Deadline { at: now + ENDING_WAIT_MAX, ..deadline });
            } else {
                self.hurry(slot);
            }
        }
        let Endings { unsent, wills, .. } = &mut self.endings;
        let is_over = |(slot, publisher): &mut (Slot, PublisherKey)| {
            !wills.contains_key(slot) || !self.router.has_unsent(*publisher)
        };
        for (slot, _) in if unsent.is_empty() { Vec::new() } else { unsent.extract_if(.., is_over).collect() } {
            self.endings.word_done(&self.clients, &mut self.services, slot);
        }
        while let Some(slot) = self.endings.pop_overdue(now) {
            self.metrics.order_timeouts.add(self.endings.word_done(&self.clients, &mut self.services, slot).into());
        }
    }

    /// Handles the remaining packets of a connection without waiting for earlier ones.
    fn hurry(&mut self, slot: Slot) {
        let Some(conn) = self.clients.conns.get_mut(slot).filter(|conn| !conn.closing) else { return };
        let (is_waiting, publisher) = (conn.paused.has(PauseReasons::ORDER), conn.session.publisher_key());
        let ending = &mut conn.activity.to_mut().ending;
        ending.is_overdue = true;
        let ending = *ending;
        self.metrics.order_timeouts.add((is_waiting || ending.is_taken_over).into());
        self.resume_session(slot);
        // A decision has its own deadline, and a DISCONNECT may wait behind it.
        let is_asking = self.clients.conns.get(slot).is_some_and(|conn| conn.session.is_asking());
        if ending.is_taken_over || ending.broken && !is_asking {
            self.end_now(slot);
        } else if let Some(conn) = self.clients.conns.get_mut(slot) {
            conn.activity.to_mut().ending.ended = true;
        }
        if ending.is_taken_over {
            self.route(Event::Overtaken(publisher));
            self.run_effects();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_presence_event_is_awaited_through_a_failover() {
        let (mut endings, start) = (Endings::default(), Instant::default());
        let [reported, other] = [0, 1].map(|index| Slot { index, generation: 0 });
        endings.await_word(reported, start, Duration::ZERO);
        endings.await_word(reported, start, bifro_core::timing::PRESENCE_WAIT_MAX);
        endings.await_word(other, start, Duration::ZERO);
        let overdue = [1, 2, 3, 4].map(|seconds| endings.pop_overdue(start + ENDING_WAIT_MAX * seconds));
        assert_eq!(overdue, [Some(other), None, None, Some(reported)]);
    }
}
