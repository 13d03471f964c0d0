//! Counts the answers that a publish waits for, and answers its publisher after the last one.
//!
//! Each answer completes one *part*. Routing itself is the first part, so a publish cannot end while it is still being
//! handed out. A publish whose receivers are all on this shard is answered without ever entering the table.

use super::exactly_once::Exchange;
use super::large::Receipt;
use super::{Caller, Driver, Effect, NodeReply, PublishRef, Router};
use crate::frames::ForwardError;
use bifro_core::ids::{PublisherKey, ReqId, Slot, TenantIdx};
use bifro_core::message::Message;
use bifro_core::ports::PortError;
use bifro_core::time::Instant;
use bifro_mqtt::session::{PublishToken, Published};
use std::sync::Arc;
use std::time::Duration;

/// Who waits for a message to be accepted.
#[derive(Clone, Copy, Debug)]
pub(super) enum Waiter {
    Session(Slot, PublishToken),
    Node(Caller),
    Operator(ReqId),
    InternalPublish,
    /// The FIFO of this publisher waits for a barrier.
    Barrier(PublisherKey),
    /// The window of [large](super::large) messages waits for the barrier behind one with QoS 0.
    Receipt,
}

impl Waiter {
    /// Whether it is a client that has disconnected, and so will repeat its publish.
    pub(super) fn has_left(self, driver: &impl Driver) -> bool {
        matches!(self, Self::Session(conn, _) if driver.connected(conn).is_none())
    }
}

/// How a publish is acknowledged.
#[derive(Clone, Copy, Debug)]
pub(super) enum Ack {
    /// Not at all: QoS 0.
    None,
    /// As soon as it is routed.
    Direct(Waiter),
    /// When all its parts are done.
    Pending(ReqId),
}

impl Ack {
    pub(super) const fn id(self) -> Option<ReqId> {
        match self {
            Self::Pending(id) => Some(id),
            Self::None | Self::Direct(_) => None,
        }
    }
}

/// A publish that waits for answers.
#[derive(Debug)]
pub(super) struct Pending {
    pub(super) waiter: Waiter,
    pub(super) since: Instant,
    /// When its fan-out last made progress; at first `since`. `None` while it must not expire.
    pub(super) progress_at: Option<Instant>,
    /// Answers still to come; at least one.
    pub(super) parts: u32,
    /// The topic has subscribers.
    pub(super) matched: bool,
    /// The first error among the answers.
    pub(super) failed: Option<PortError>,
    pub(super) exchange: Option<Box<Exchange>>,
    /// The message, if a destination that misses it gets it again.
    pub(super) kept: Option<(TenantIdx, Arc<Message>)>,
    /// Slow receivers that the publisher waits for after the last part.
    pub(super) behind: u32,
}

impl Pending {
    /// Whether it is a QoS 2 publish of a client here that has a durable inbox.
    pub(super) fn is_exchange(&self) -> bool {
        self.exchange.as_ref().is_some_and(|it| !it.origin.is_numbered()) && matches!(self.waiter, Waiter::Session(..))
    }
}

impl Router {
    /// Enters a publish into the table, with one part. Ids rise, so they give the order of publication.
    pub(super) fn enter(&mut self, waiter: Waiter, exchange: Option<Box<Exchange>>, driver: &mut impl Driver) -> ReqId {
        let id = driver.next_id();
        let since = driver.now();
        let pending = Pending {
            waiter,
            since,
            progress_at: Some(since),
            parts: 1,
            matched: false,
            failed: None,
            exchange,
            kept: None,
            behind: 0,
        };
        self.pending.insert(id, pending);
        self.deadlines.push(since + self.settings.publish_deadline, id, &self.pending);
        id
    }

    /// Enters a publish unless it is in the table already. `None` if nobody waits for it.
    pub(super) fn make_pending(&mut self, ack: &mut Ack, driver: &mut impl Driver) -> Option<ReqId> {
        if let Ack::Direct(waiter) = *ack {
            *ack = Ack::Pending(self.enter(waiter, None, driver));
        }
        ack.id()
    }

    /// Makes a publish wait for one more answer. `None` if nobody waits for it.
    pub(super) fn open_part(&mut self, ack: &mut Ack, driver: &mut impl Driver) -> Option<ReqId> {
        let id = self.make_pending(ack, driver)?;
        self.pending.get_mut(&id)?.parts += 1;
        Some(id)
    }

    /// Makes a publish in the table wait for more answers.
    pub(super) fn add_parts(&mut self, id: ReqId, parts: u32) {
        if let Some(pending) = self.pending.get_mut(&id) {
            pending.parts += parts;
        }
    }

    /// A receiver cannot be given the message.
    pub(super) fn fail_part(&mut self, ack: &mut Ack, error: PortError, driver: &mut impl Driver) {
        if let Some(id) = self.open_part(ack, driver) {
            self.part_done(id, Err(error), driver);
        }
    }

    /// A reference to one of this shard's publishes that is valid on all shards.
    pub(super) const fn own(&self, id: ReqId) -> PublishRef {
        PublishRef { shard: self.shard, id }
    }

    /// The message has been handed to all its receivers.
    #[inline]
    pub(super) fn finish_routing(&mut self, ack: Ack, matched: bool, driver: &mut impl Driver) {
        match ack {
            Ack::None | Ack::Direct(Waiter::Barrier(_) | Waiter::InternalPublish | Waiter::Receipt) => {}
            Ack::Direct(Waiter::Operator(req)) => {
                driver.apply(Effect::AnswerOperator(req, Published::Done { matched }))
            }
            Ack::Direct(Waiter::Session(conn, token)) => {
                self.metrics.publish_ack_seconds.observe(Duration::ZERO);
                driver.apply(Effect::Answer { conn, token, outcome: Published::Done { matched } });
            }
            Ack::Direct(Waiter::Node(caller)) => driver.apply(Effect::Reply(caller, NodeReply::Done(Ok(())))),
            Ack::Pending(id) => {
                if let Some(pending) = self.pending.get_mut(&id) {
                    pending.matched = matched;
                }
                self.part_done(id, Ok(()), driver);
            }
        }
    }

    /// One answer has come.
    pub(super) fn part_done(&mut self, id: ReqId, result: Result<(), PortError>, driver: &mut impl Driver) {
        let Some(pending) = self.pending.get_mut(&id) else { return };
        pending.parts -= 1;
        pending.failed = pending.failed.or(result.err());
        if let (Some(exchange), Err(error)) = (&mut pending.exchange, result) {
            exchange.part_failed(error);
        }
        // An internal publish has no deadline, and may have waited through an outage.
        let is_timed = pending.failed.is_none() && !matches!(pending.waiter, Waiter::InternalPublish | Waiter::Receipt);
        if pending.parts > 0 {
            if is_timed {
                self.deadlines.latency.note_answer(driver.now(), pending.since, self.settings.publish_deadline);
            }
            return;
        }
        let has_failed = pending.failed.is_some();
        self.large.note_receipt(driver.now(), Receipt::Answers(id));
        if pending.exchange.is_some() && self.advance_exchange(id, driver) {
            return;
        }
        if has_failed && self.defer_refusal(id, driver) {
            return;
        }
        let Some(pending) = self.pending.remove(&id) else { return };
        if is_timed && pending.failed.is_none() {
            self.deadlines.latency.note_success(driver.now(), pending.since, self.settings.publish_deadline);
            self.window.note_success(driver.now().since(pending.since), self.pending.len());
        }
        match pending.failed {
            None if pending.behind > 0 => self.hold(id, pending, driver),
            None => self.answer(id, &pending, Ok(()), driver),
            Some(error) => self.answer(id, &pending, Err(error), driver),
        }
    }

    /// Answers the publisher.
    pub(super) fn answer(
        &mut self,
        id: ReqId,
        pending: &Pending,
        result: Result<(), PortError>,
        driver: &mut impl Driver,
    ) {
        let outcome = result.map_or_else(Published::Failed, |()| Published::Done { matched: pending.matched });
        if let Some(exchange) = pending.exchange.as_ref().filter(|exchange| exchange.origin.is_numbered())
            && !matches!(pending.waiter, Waiter::Node(_))
        {
            self.forget_number(exchange, result.is_err(), driver);
        }
        match pending.waiter {
            Waiter::Receipt => {}
            Waiter::InternalPublish => self.finish_internal(id, result, driver),
            Waiter::Barrier(publisher) => self.barrier_passed(publisher, driver),
            Waiter::Operator(req) => driver.apply(Effect::AnswerOperator(req, outcome)),
            Waiter::Session(conn, token) => {
                self.metrics.publish_ack_seconds.observe(driver.now().since(pending.since));
                match result {
                    // The client repeats the publish on the connection that has the session now.
                    Err(PortError::NotOwner) => driver.apply(Effect::CloseTakenOver(conn)),
                    _ => driver.apply(Effect::Answer { conn, token, outcome }),
                }
                if driver.connected(conn).is_none() {
                    self.departures.decide(conn, token, result.is_ok(), driver);
                }
            }
            Waiter::Node(caller) => {
                let exchange = pending.exchange.as_deref();
                // An inquiry that a shard has not answered in time is refused: its findings are not complete.
                if let (Some(groups), Ok(())) = (exchange.and_then(Exchange::found), result) {
                    return driver.apply(Effect::Reply(caller, NodeReply::Found(groups)));
                }
                if let Some(noted) = exchange.and_then(Exchange::noted) {
                    driver.apply(Effect::Reply(caller, noted));
                }
                driver.apply(Effect::Reply(caller, NodeReply::Done(result.map_err(ForwardError::Port))));
            }
        }
    }

    /// Refuses a forwarded message that no receiver has got, and forgets its publish.
    pub(super) fn refuse_forwarded(&mut self, ack: &mut Ack, refusal: ForwardError, driver: &mut impl Driver) {
        let waiter = match std::mem::replace(ack, Ack::None) {
            Ack::None => None,
            Ack::Direct(waiter) => Some(waiter),
            Ack::Pending(id) => self.pending.remove(&id).map(|pending| pending.waiter),
        };
        if let Some(Waiter::Node(caller)) = waiter {
            driver.apply(Effect::Reply(caller, NodeReply::Done(Err(refusal))));
        }
    }
}
