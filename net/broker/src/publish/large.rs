//! Large messages that are too small to be [blobs](super::blobs). They share the ordinary lane with all other clients,
//! so a burst of them would make everybody wait on a thin link.
//!
//! A node therefore has only a [`LargeWindow`] of their bytes on the way to other nodes. The others wait in their
//! [FIFOs](super::fifo). Shards take turns, and so do the publishers of each shard. Nobody answers for a QoS 0 message,
//! so a [barrier](super::barrier) follows it as its *receipt*.
//!
//! A large will needs room twice: when its session [departs](super::departure) and hands it to its range, and when that
//! range publishes it.

use super::departure::Departure;
use super::fifo::{Place, Waiting};
use super::pending::Waiter;
use super::{Driver, Router};
use bifro_core::ids::{ReqId, Slot};
use bifro_core::ports::Matches;
use bifro_core::time::Instant;
use bifro_process::{LargeWindow, Ticket};
use hashbrown::HashMap;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// The smallest large payload. It takes 13 ms at 10 Mbit/s.
pub(super) const LARGE_BYTES_MIN: usize = 16 << 10;
/// After this time, a message probably waits for a node that has failed. It leaves the window.
pub(super) const COUNTED_FOR: Duration = Duration::from_secs(2);
/// How often a waiting shard looks whether other shards have made room.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// What waits for room.
#[derive(Debug)]
pub(super) enum Turn {
    Message(Place),
    Departure(Box<Departure>),
}

/// What shows that the other nodes have it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Receipt {
    /// This pending entry has all its answers.
    Answers(ReqId),
    /// The session of this connection has detached.
    Detach(Slot),
}

/// The large messages of one shard.
#[derive(Debug)]
pub(super) struct LargeMessages {
    window: Arc<LargeWindow>,
    /// Since when each is in the window.
    under_way: HashMap<Receipt, (Instant, Ticket)>,
    /// The next message of each publisher that waits. It may also hold messages that were withdrawn.
    pub(super) turns: VecDeque<Turn>,
    /// The ticket of the first of them.
    ticket: Option<Ticket>,
    poll_at: Instant,
    /// No message under way is overdue before then.
    expire_at: Instant,
}

impl LargeMessages {
    pub(super) fn new(window: Arc<LargeWindow>) -> Self {
        let (poll_at, expire_at) = Default::default();
        Self { window, under_way: HashMap::new(), turns: VecDeque::new(), ticket: None, poll_at, expire_at }
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        match self.ticket {
            Some(ticket) if !self.window.admits(ticket) => Some(self.poll_at),
            _ if !self.turns.is_empty() => Some(Instant::default()),
            _ => (!self.under_way.is_empty()).then_some(self.expire_at),
        }
    }

    #[inline]
    pub(super) fn note_receipt(&mut self, now: Instant, receipt: Receipt) {
        if !self.under_way.is_empty() {
            self.release(now, receipt);
        }
    }

    #[inline(never)]
    fn release(&mut self, now: Instant, receipt: Receipt) {
        if let Some((since, ticket)) = self.under_way.remove(&receipt) {
            self.window.finish(ticket, now.since(since));
        }
    }

    /// Releases the messages that have waited for too long, and those whose entries were given up.
    #[inline]
    pub(super) fn expire(&mut self, now: Instant) {
        if !self.under_way.is_empty() && self.expire_at <= now {
            let overdue = self.under_way.extract_if(|_, (since, _)| now.since(*since) >= COUNTED_FOR);
            overdue.for_each(|(_, (since, ticket))| self.window.finish(ticket, now.since(since)));
            self.expire_at = self.under_way.values().map(|(since, _)| *since).min().unwrap_or(now) + COUNTED_FOR;
        }
    }

    /// Takes the ticket of the first message if there is room for it.
    fn take_room(&mut self, now: Instant, bytes: usize) -> Option<Ticket> {
        self.ticket.get_or_insert_with(|| self.window.draw(bytes as u64));
        self.poll_at = now + POLL_INTERVAL;
        self.ticket.take_if(|ticket| self.window.admits(*ticket))
    }

    pub(super) fn validate(&self) {
        assert!(self.ticket.is_none() || !self.turns.is_empty(), "a ticket belongs to a message");
    }
}

impl Router {
    /// Whether a message that is no blob needs room in the window.
    pub(super) fn is_large(&self, bytes: usize, matches: &Matches, is_retained: bool) -> bool {
        let may_leave = is_retained || matches.inboxes.len() + matches.nodes.len() + matches.groups.len() > 0;
        bytes >= LARGE_BYTES_MIN && may_leave && !self.nodes.is_empty()
    }

    /// The bytes in the FIFOs, if large messages wait for room there.
    pub(crate) fn crowded_large_bytes(&self) -> u64 {
        if self.large.turns.is_empty() { 0 } else { self.fifos.bytes() }
    }

    /// Lets a session detach, after its turn if it hands over a large will.
    pub(super) fn depart(&mut self, departure: Box<Departure>, driver: &mut impl Driver) {
        // One with open publishes must not miss their answers.
        if departure.will_bytes() < LARGE_BYTES_MIN || self.nodes.is_empty() || !departure.undecided.is_empty() {
            return self.departures.begin(departure, driver);
        }
        self.large.turns.push_back(Turn::Departure(departure));
        self.admit_large(driver);
    }

    /// Lets messages go on while the window has room.
    #[inline]
    pub(super) fn admit_large(&mut self, driver: &mut impl Driver) {
        while let Some(turn) = self.large.turns.front() {
            let needed = match turn {
                Turn::Message(place) => self.room_needed(*place, driver),
                Turn::Departure(departure) => Some(departure.will_bytes()),
            };
            let ticket = needed.and_then(|bytes| self.large.take_room(driver.now(), bytes));
            if needed.is_some() && ticket.is_none() {
                return;
            }
            // The message has waited with a ticket, and needs it no more.
            if let Some(unused) = self.large.ticket.take() {
                self.large.window.give_back(unused);
            }
            match self.large.turns.pop_front().expect("it was just there") {
                Turn::Message(place) => {
                    if let Some(ticket) = ticket {
                        let receipt = Receipt::Answers(self.await_receipt(place, driver));
                        self.large.under_way.insert(receipt, (driver.now(), ticket));
                    }
                    self.end_wait(place, driver);
                }
                Turn::Departure(departure) => {
                    let ticket = ticket.expect("a departure always needs room");
                    self.large.under_way.insert(Receipt::Detach(departure.conn.slot), (driver.now(), ticket));
                    self.departures.begin(departure, driver);
                }
            }
        }
    }

    /// The size of a waiting message, unless it would fill the window but no link.
    fn room_needed(&mut self, place: Place, driver: &mut impl Driver) -> Option<usize> {
        let Waiting { tenant, message, ack, .. } = self.fifos.message_at(place)?;
        let is_abandoned = ack.id().is_some_and(|id| !self.pending.contains_key(&id));
        // A planned change of leader ends soon, so its messages count.
        let is_unled = driver.cluster().has_lost_leader() && {
            let matches = driver.matches(*tenant, message.topic());
            driver.cluster().lacks_leader(&matches)
        };
        (!is_abandoned && !is_unled).then(|| message.payload().len())
    }

    /// The pending entry that ends when the other nodes have a message.
    fn await_receipt(&mut self, place: Place, driver: &mut impl Driver) -> ReqId {
        let ack = self.fifos.message_at(place).expect("it needs room").ack.id();
        let id = ack.unwrap_or_else(|| self.enter(Waiter::Receipt, None, driver));
        self.fifos.message_at(place).expect("it needs room").receipt = ack.is_none().then_some(id);
        id
    }
}
