//! The *last words* of a closed connection are its will and its presence event. It detaches from its inbox and releases
//! its client id only when they are published, so the client's next connection cannot overtake them.

use super::port::{Awaited, Port};
use crate::clients::Clients;
use crate::publish::{Departure, Router};
use bifro_core::client::Client;
use bifro_core::ids::{ConnRef, PublisherKey, Slot, TenantIdx};
use bifro_core::ports::InboxOwner;
use bifro_core::time::Instant;
use bifro_core::timing::ENDING_WAIT_MAX;
use hashbrown::HashMap;
use std::collections::VecDeque;
use std::time::Duration;

/// A step of a closed connection that must follow its last words. The release follows a detach.
#[derive(Debug)]
pub(crate) enum LastStep {
    Detach(Box<Departure>),
    ReleaseClientId(ConnRef, Client, TenantIdx),
}

impl LastStep {
    fn slot(&self) -> Slot {
        match self {
            Self::Detach(departure) => departure.conn.slot,
            Self::ReleaseClientId(conn, ..) => conn.slot,
        }
    }

    fn take(self, clients: &Clients, services: &mut Port) {
        match self {
            Self::Detach(departure) => {
                let Departure { conn, client, tenant, inbox, epoch, state, .. } = *departure;
                let req = services.expect(Awaited::Leave { conn, client: client.clone(), tenant });
                let owner = InboxOwner { conn, client: &client, tenant, inbox, epoch };
                services.ask().detach(clients.now, req, owner, state);
            }
            Self::ReleaseClientId(conn, client, tenant) => {
                services.ask().unregister(clients.now, conn, &client, clients.tenants.ctx(tenant));
            }
        }
    }
}

#[derive(Debug, Default)]
struct Wait {
    /// How many words are on their way.
    open: u8,
    step: Option<LastStep>,
    /// No deadline counts before then.
    held_until: Instant,
}

/// The closed connections whose last words are on their way.
#[derive(Debug, Default)]
pub(crate) struct LastWords {
    waits: HashMap<Slot, Wait>,
    /// In order. May also hold connections that wait no longer.
    deadlines: VecDeque<(Instant, Slot)>,
    /// The connections whose will must follow messages that still wait in the router.
    unsent: Vec<(Slot, PublisherKey)>,
}

impl LastWords {
    pub(crate) fn is_empty(&self) -> bool {
        self.waits.is_empty()
    }

    pub(crate) fn next_timeout(&self) -> Option<Instant> {
        self.deadlines.front().map(|(at, _)| *at)
    }

    /// The will or the presence event of a closed connection is published. No deadline counts during `hold`.
    pub(crate) fn await_word(&mut self, slot: Slot, now: Instant, hold: Duration) {
        let wait = self.waits.entry(slot).or_default();
        wait.open += 1;
        wait.held_until = wait.held_until.max(now + hold);
        self.deadlines.push_back((now + ENDING_WAIT_MAX, slot));
    }

    /// The will goes to a range with the detach, which must wait until the publisher's messages have left the router.
    pub(crate) fn await_unsent(&mut self, slot: Slot, now: Instant, publisher: PublisherKey) {
        self.await_word(slot, now, Duration::ZERO);
        self.unsent.push((slot, publisher));
    }

    /// Takes a step of a closed connection, now or after its last words.
    pub(crate) fn leave(&mut self, clients: &Clients, services: &mut Port, step: LastStep) {
        match self.waits.get_mut(&step.slot()) {
            Some(wait) => wait.step = Some(step),
            None => step.take(clients, services),
        }
    }

    /// A word is accepted, or has failed.
    pub(super) fn word_done(&mut self, clients: &Clients, services: &mut Port, slot: Slot) {
        if let Some(step) = self.count_down(slot) {
            step.take(clients, services);
        }
    }

    /// Ends the waits for messages that have left the router, and the waits that have taken too long.
    #[inline]
    pub(crate) fn expire(&mut self, clients: &Clients, services: &mut Port, router: &Router) {
        if !self.unsent.is_empty() {
            let is_over = |(slot, publisher): &mut (Slot, PublisherKey)| {
                !self.waits.contains_key(slot) || !router.has_unsent(*publisher)
            };
            for (slot, _) in Vec::from_iter(self.unsent.extract_if(.., is_over)) {
                self.word_done(clients, services, slot);
            }
        }
        while let Some(slot) = self.pop_overdue(clients.now) {
            if let Some(step) = self.count_down(slot) {
                clients.metrics.order_timeouts.add(1);
                step.take(clients, services);
            }
        }
    }

    /// Waits for one word less. Returns the step that has waited, if that was the last word.
    fn count_down(&mut self, slot: Slot) -> Option<LastStep> {
        // A deadline may have ended the wait.
        let wait = self.waits.get_mut(&slot)?;
        wait.open -= 1;
        if wait.open > 0 { None } else { self.waits.remove(&slot)?.step }
    }

    /// The next connection that has waited long enough for a word.
    fn pop_overdue(&mut self, now: Instant) -> Option<Slot> {
        loop {
            let (_, slot) = self.deadlines.pop_front_if(|(at, slot)| *at <= now || !self.waits.contains_key(slot))?;
            match self.waits.get(&slot) {
                Some(wait) if now < wait.held_until => self.deadlines.push_back((now + ENDING_WAIT_MAX, slot)),
                Some(_) => return Some(slot),
                None => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_presence_event_is_awaited_through_a_failover() {
        let (mut words, start) = (LastWords::default(), Instant::default());
        let [reported, other] = [0, 1].map(|index| Slot { index, generation: 0 });
        words.await_word(reported, start, Duration::ZERO);
        words.await_word(reported, start, bifro_core::timing::PRESENCE_WAIT_MAX);
        words.await_word(other, start, Duration::ZERO);
        let overdue = [1, 2, 3, 4].map(|seconds| words.pop_overdue(start + ENDING_WAIT_MAX * seconds));
        assert_eq!(overdue, [Some(other), None, None, Some(reported)]);
    }
}
