//! What an operator sees of a session, and does on its behalf.

use super::flags::Flag;
use super::requests::{Request, Requester};
use super::{Cx, Outbox, Session, Token};
use crate::packet::SubscribeFilter;
use crate::reason::Reason;
use alloc::boxed::Box;
use bifro_core::time::Instant;

/// The state of a session that only it knows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Status {
    /// The Keep Alive in force.
    pub keep_alive_s: u16,
    /// The Session Expiry Interval in force.
    pub expiry_s: u32,
    /// Whether CONNECT had Clean Start.
    pub clean_start: bool,
    /// Whether it has an inbox.
    pub is_persistent: bool,
    /// When the client last sent something.
    pub last_packet_at: Instant,
    /// Messages that the client has not acknowledged yet.
    pub in_flight: usize,
    /// The most that it may have.
    pub window: u16,
    /// Messages that wait at the connection. More may wait in the inbox.
    pub queued: usize,
    /// Their bytes.
    pub queued_bytes: usize,
    /// The number of subscriptions.
    pub subscriptions: usize,
    /// PUBLISH packets sent to the client.
    pub publishes_sent: u64,
    /// The topic of its will.
    pub will_topic: Option<Box<str>>,
}

impl Session {
    /// Its state for operators.
    pub fn status(&self) -> Status {
        let outbound = self.outbound.as_deref();
        Status {
            keep_alive_s: self.keep_alive_s,
            expiry_s: self.expiry_s,
            clean_start: self.flags.has(Flag::CleanStart),
            is_persistent: self.is_persistent(),
            last_packet_at: self.last_packet_at,
            in_flight: outbound.map_or(0, |outbound| outbound.in_flight.len()),
            window: outbound.map_or(self.send_window, |outbound| outbound.window_max.min(self.send_window)),
            queued: outbound.map_or(0, |outbound| outbound.queue.len()),
            queued_bytes: self.queued_bytes(),
            subscriptions: self.subscriptions.as_deref().map_or(0, |table| table.len()),
            publishes_sent: self.publishes_sent,
            will_topic: self.will.as_deref().map(|will| will.topic.clone()),
        }
    }

    /// Subscribes as if the client had asked, with its permissions and limits. The session must be connected. The
    /// answer is [`Effect::Applied`](super::Effect::Applied) instead of SUBACK.
    pub fn subscribe_for_operator(&mut self, cx: &Cx<'_>, filter: &SubscribeFilter<'_>, out: &mut Outbox<'_>) {
        let mut request = Request::new(Requester::Operator, false, 1, Token(self.next_token));
        self.subscribe_to(cx, filter, None, 0, &mut request, out);
        self.submit(cx, request, out);
    }

    /// As [`Self::subscribe_for_operator`], to end a subscription.
    pub fn unsubscribe_for_operator(&mut self, cx: &Cx<'_>, full: &str, out: &mut Outbox<'_>) {
        let mut request = Request::new(Requester::Operator, true, 1, Token(self.next_token));
        if self.end_subscription(cx, full, out) {
            (request.codes[0], request.issued, request.unanswered) = (Reason::SUCCESS.0, 1, 1);
        }
        self.submit(cx, request, out);
    }
}
