//! SUBSCRIBEs and UNSUBSCRIBEs that wait for completions, answered in the order of receipt.
//!
//! The tokens of one request are consecutive, so that a completion finds its filter without search.

use super::flags::Flag;
use super::lookups::Lookups;
use super::{Cx, Effect, Outbox, Session, Token, auto_subscribe};
use crate::packet::{Packet, PacketId, SubAck};
use crate::property::{Properties, PropertyId, PropertyWriter};
use crate::reason::Reason;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bifro_core::client::Version;
use bifro_core::event::EventKind;
use bifro_core::ports::{Cut, SubOptions};

/// The driver stops reading at this many unanswered SUBSCRIBEs and UNSUBSCRIBEs.
const PENDING_MAX: usize = 8;

/// A session's pending requests and lookups.
#[derive(Debug, Default)]
pub(super) struct Requests {
    waiting: VecDeque<Request>,
    pub(super) lookups: Lookups,
    /// A durable inbox waits for [`CommitRetained`](bifro_core::ports::InboxRequest::CommitRetained).
    pub(super) owes_commit: bool,
}

/// Who has made a request, and gets the answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Requester {
    Client(PacketId),
    Operator,
    /// See [`auto_subscribe`].
    Server,
}

/// One SUBSCRIBE or UNSUBSCRIBE.
#[derive(Debug)]
pub(super) struct Request {
    requester: Requester,
    pub(super) unsubscribes: bool,
    /// One MQTT 5 reason code per filter.
    pub(super) codes: Vec<u8>,
    /// Explains a refusal that its code does not explain.
    pub(super) refusal: Option<&'static str>,
    /// First token.
    pub(super) first: Token,
    /// Tokens issued.
    pub(super) issued: u32,
    /// Tokens not answered yet.
    pub(super) unanswered: u32,
    /// Per token, for SUBSCRIBE.
    pub(super) filters: Vec<PendingFilter>,
    /// The [arrival](super::held::Position) of the first live message after it.
    arrival: u64,
}

/// A filter that is being subscribed to.
#[derive(Debug)]
pub(super) struct PendingFilter {
    pub(super) full: Box<str>,
    /// Index in the packet.
    pub(super) code_at: usize,
    pub(super) options: SubOptions,
    /// The options to restore on failure.
    pub(super) previous: Option<SubOptions>,
    /// Retained messages are wanted.
    pub(super) wants_retained: bool,
    pub(super) answered: bool,
    pub(super) cut: Option<Cut>,
}

impl Request {
    /// A request for `count` filters, none of which has succeeded yet.
    pub(super) fn new(requester: Requester, unsubscribes: bool, count: usize, first: Token) -> Self {
        let code = if unsubscribes { Reason::NO_SUBSCRIPTION_EXISTED } else { Reason::UNSPECIFIED_ERROR };
        let codes = alloc::vec![code.0; count];
        let filters = Vec::new();
        Self { requester, unsubscribes, codes, refusal: None, first, issued: 0, unanswered: 0, filters, arrival: 0 }
    }

    fn holds(&self, token: Token) -> Option<usize> {
        let place = token.0.wrapping_sub(self.first.0);
        (place < self.issued).then_some(place as usize)
    }
}

impl Requests {
    /// Whether so many requests are unanswered that the driver must stop reading.
    pub(super) fn is_full(&self) -> bool {
        self.waiting.len() >= PENDING_MAX
    }

    /// A request with this packet identifier is unanswered.
    pub(super) fn holds_id(&self, packet_id: PacketId) -> bool {
        self.waiting.iter().any(|request| request.requester == Requester::Client(packet_id))
    }

    /// The request to which a token belongs, and the token's index in it.
    pub(super) fn find(&mut self, token: Token) -> Option<(&mut Request, usize)> {
        self.waiting.iter_mut().find_map(|request| request.holds(token).map(|place| (request, place)))
    }

    fn pop_answered(&mut self) -> Option<Request> {
        self.waiting.pop_front_if(|request| request.unanswered == 0)
    }

    /// Whether a SUBSCRIBE is unanswered.
    pub(super) fn awaits_suback(&self) -> bool {
        self.waiting.iter().any(|request| !request.unsubscribes)
    }

    pub(super) fn is_idle(&self) -> bool {
        self.waiting.is_empty() && !self.lookups.is_holding && !self.owes_commit
    }

    /// Bytes on the heap.
    pub(super) fn memory_bytes(&self) -> usize {
        let request = |request: &Request| request.codes.len() + request.filters.len() * size_of::<PendingFilter>();
        size_of::<Self>()
            + self.waiting.capacity() * size_of::<Request>()
            + self.waiting.iter().map(request).sum::<usize>()
            + self.lookups.memory_bytes()
    }

    /// # Panics
    /// If an answered request waits.
    pub(super) fn validate(&self) {
        assert!(self.waiting.front().is_none_or(|front| front.unanswered > 0), "no SUBACK is held back");
        self.lookups.validate();
    }
}

impl Session {
    /// Whether a SUBSCRIBE or UNSUBSCRIBE has not taken effect yet, or has not looked up its retained messages.
    #[inline]
    pub fn is_subscribing(&self) -> bool {
        let is_open = |requests: &Requests| {
            !requests.waiting.is_empty()
                || requests.lookups.awaits_first_page()
                || self.awaits_pushes(&requests.lookups)
        };
        self.requests.as_deref().is_some_and(is_open)
    }

    /// Whether the [`Effect::Subscribe`] with this token will be followed by a lookup of retained messages.
    pub fn wants_retained(&self, token: Token) -> bool {
        let mut waiting = self.requests.iter().flat_map(|requests| &requests.waiting);
        waiting.find_map(|request| request.filters.get(request.holds(token)?)).is_some_and(|it| it.wants_retained)
    }

    /// Queues a request, and answers it if it is complete and the first.
    pub(super) fn submit(&mut self, cx: &Cx<'_>, mut request: Request, out: &mut Outbox<'_>) {
        let requests = self.requests.get_or_insert_default();
        requests.lookups.is_holding |= request.filters.iter().any(|it| it.wants_retained);
        request.arrival = requests.lookups.held.next_arrival();
        requests.waiting.push_back(request);
        self.flush_requests(cx, out);
    }

    /// Answers the completed requests in order, and starts their retained lookups.
    pub(super) fn flush_requests(&mut self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        while let Some(request) = self.requests.as_deref_mut().and_then(Requests::pop_answered) {
            match request.requester {
                Requester::Client(packet_id) => self.acknowledge(packet_id, &request, out),
                Requester::Operator => out.effects.push(Effect::Applied(Reason(request.codes[0]))),
                Requester::Server => {
                    if let Some(violation) = auto_subscribe::failure(&request.codes) {
                        return self.fail(cx, violation, out);
                    }
                }
            }
            for filter in request.filters {
                self.conclude(cx, filter, request.arrival, &request.codes, out);
            }
        }
        self.continue_retained(cx, out);
    }

    /// SUBACK or UNSUBACK with the identifier of the request [MQTT-3.8.4-2] [MQTT-3.10.4-4] [MQTT5-3.8.4-2]
    /// [MQTT5-3.10.4-4] and one code per filter, in their order [MQTT-3.8.4-5] [MQTT-3.9.3-1] [MQTT5-3.9.3-1].
    fn acknowledge(&self, packet_id: PacketId, request: &Request, out: &mut Outbox<'_>) {
        let is_v5 = self.version == Version::V5;
        let mut codes = request.codes.clone();
        if !is_v5 {
            // [MQTT-3.9.3-2]: 3.1.1 has one failure code. 3.1 has none, but a success code would be wrong.
            codes.iter_mut().filter(|code| **code >= 0x80).for_each(|code| *code = 0x80);
        }
        let codes: &[u8] = if request.unsubscribes && !is_v5 { &[] } else { &codes };
        let packet = SubAck { packet_id, properties: Properties::default(), codes };
        if request.unsubscribes {
            self.send(&Packet::UnsubAck(packet), out);
            self.event(EventKind::UnsubAcked, "", out);
        } else if !request.refusal.is_some_and(|text| self.send_suback_with_text(packet, text, out)) {
            self.send(&Packet::SubAck(packet), out);
        }
    }

    /// Sends SUBACK with a reason string. Returns false, and sends nothing, if the client wants none [MQTT5-3.1.2-29]
    /// or it does not fit [MQTT5-3.9.2-1].
    fn send_suback_with_text(&self, packet: SubAck<'_>, text: &str, out: &mut Outbox<'_>) -> bool {
        if self.version != Version::V5 || self.flags.has(Flag::NoProblemInformation) {
            return false;
        }
        let mut block = Vec::new();
        PropertyWriter::new(&mut block).str(PropertyId::ReasonString, text);
        self.send(&Packet::SubAck(SubAck { properties: Properties::new(&block), ..packet }), out)
    }

    fn conclude(&mut self, cx: &Cx<'_>, filter: PendingFilter, arrival: u64, codes: &[u8], out: &mut Outbox<'_>) {
        if codes.get(filter.code_at).is_none_or(|&code| code >= 0x80) {
            return;
        }
        let mut event = self.event_of(EventKind::SubAcked, "").on(&filter.full);
        event.qos = Some(filter.options.qos);
        out.event(event);
        out.note_subscription(&filter.full);
        let is_subscribed = self.subscriptions.as_deref().is_some_and(|table| table.find(&filter.full).is_some());
        if filter.wants_retained && is_subscribed {
            self.look_up(cx, filter, arrival, out);
        }
    }
}
