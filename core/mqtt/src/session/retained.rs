//! Retained messages for a new subscription [MQTT-3.3.1-6] [MQTT5-3.3.1-9]. There may be millions, so they are fetched
//! one page at a time, as the client consumes them. This bounds memory and the work per turn.
//!
//! Live messages are *held* until the retained ones are sent, so that a client never ends with a replaced value. If too
//! many are held, they go ahead, and the retained messages of their topics are left out.

use super::exchange::{Delivered, Delivery};
use super::queue::Queued;
use super::requests::Requests;
use super::subscriptions::split_filter;
use super::{Cx, Effect, Outbox, Session, Token};
use crate::codec::Fanout;
use crate::topic::filter_matches;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::client::Client;
use bifro_core::event::{DropReason, EventKind};
use bifro_core::ids::InboxSeq;
use bifro_core::limits::{HELD_BEHIND_RETAINED_BYTES_MAX, HELD_FROM_INBOX_MAX};
use bifro_core::message::Message;
use bifro_core::pace::Window;
use bifro_core::plugin::{Action, Verdict};
use bifro_core::ports::{OpenLookup, RetainedMessage, RetainedRest, SubOptions};
use smallvec::SmallVec;

/// The lookup of one subscription.
#[derive(Debug)]
struct Lookup {
    full: Box<str>,
    /// Where its next page begins; `None` for the first.
    rest: Option<Box<RetainedRest>>,
    /// Set when the client has unsubscribed. It still gets what its SUBSCRIBE has asked for.
    last_options: Option<SubOptions>,
    /// Topics on which a newer message has gone ahead.
    passed: BTreeSet<Box<str>>,
    passed_bytes: usize,
}

impl Lookup {
    fn new(OpenLookup { full, rest }: OpenLookup) -> Self {
        Self { full, rest, last_options: None, passed: BTreeSet::new(), passed_bytes: 0 }
    }

    fn note_passed(&mut self, topic: &str) {
        if filter_matches(split_filter(&self.full).0, topic) && self.passed.insert(topic.into()) {
            self.passed_bytes += size_of::<Box<str>>() + topic.len();
        }
    }
}

/// A session's lookups of retained messages, and the live messages behind them.
#[derive(Debug, Default)]
pub(super) struct Lookups {
    /// A page of each is being looked up.
    asked: BTreeMap<Token, Lookup>,
    /// These go on when the queue is empty.
    unfinished: VecDeque<(Token, Lookup)>,
    pub(super) is_holding: bool,
    /// Retained messages have been queued since the holding began.
    has_found: bool,
    held: Vec<Queued>,
    held_bytes: usize,
    /// The sum of the lookups' `passed_bytes`.
    passed_bytes: usize,
}

impl Lookups {
    /// Whether a subscription has not got its first page yet.
    pub(super) fn awaits_first_page(&self) -> bool {
        self.asked.values().any(|lookup| lookup.rest.is_none())
    }

    fn open(&mut self) -> impl Iterator<Item = &mut Lookup> {
        self.asked.values_mut().chain(self.unfinished.iter_mut().map(|(_, lookup)| lookup))
    }

    /// The client ends a subscription that had these options.
    pub(super) fn outlive(&mut self, full: &str, options: SubOptions) {
        for lookup in self.open().filter(|lookup| *lookup.full == *full) {
            // A reload checks only the subscriptions that exist.
            lookup.last_options = Some(SubOptions { check_deliveries: true, ..options });
        }
    }

    /// The held messages that an inbox has pushed.
    pub(super) fn held_seqs(&self) -> impl Iterator<Item = InboxSeq> {
        self.held.iter().filter_map(|queued| queued.seq)
    }

    /// The bytes of the held messages, and of the topics of those that went ahead.
    pub(super) const fn held_bytes(&self) -> usize {
        self.held_bytes + self.passed_bytes
    }

    /// Takes the held messages to send them ahead of the retained ones.
    fn let_pass(&mut self) -> Vec<Queued> {
        let held = core::mem::take(&mut self.held);
        let mut passed_bytes = 0;
        for lookup in self.open() {
            values(&held).for_each(|message| lookup.note_passed(message.topic()));
            passed_bytes += lookup.passed_bytes;
        }
        (self.held_bytes, self.passed_bytes) = (0, passed_bytes);
        held
    }

    /// Puts the oldest held value of a topic in place of its retained one, which may be newer. So no value steps back.
    fn rewind(&self, page: &mut Vec<RetainedMessage>) {
        let retained = values(&self.held).rev().filter(|message| message.view().retain);
        let mut oldest = BTreeMap::new();
        oldest.extend(retained.map(|message| (message.topic(), message)));
        page.retain_mut(|RetainedMessage { message, .. }| {
            if let Some(&held) = oldest.get(message.topic()) {
                *message = held.clone();
            }
            !message.view().payload.is_empty()
        });
    }

    /// Bytes on the heap, excluding messages.
    pub(super) fn memory_bytes(&self) -> usize {
        (self.asked.len() + self.unfinished.capacity()) * size_of::<(Token, Lookup)>()
            + self.held.capacity() * size_of::<Queued>()
    }

    /// # Panics
    /// If a message is held for nothing.
    pub(super) fn validate(&self) {
        let is_idle = self.asked.is_empty() && self.unfinished.is_empty() && self.held.is_empty();
        assert!(self.is_holding || is_idle, "live messages are held exactly while retained ones are due");
        assert_eq!(self.held_bytes, self.held.iter().map(|queued| queued.message.footprint_bytes()).sum::<usize>());
    }
}

/// The messages that count as values of their topics. The next message of a group may go to another member.
fn values(held: &[Queued]) -> impl DoubleEndedIterator<Item = &Arc<Message>> {
    held.iter().filter(|queued| queued.shared.is_none()).map(|queued| &queued.message)
}

impl Session {
    /// Whether live messages wait behind retained ones.
    #[inline]
    pub(super) fn is_holding(&self) -> bool {
        self.requests.as_deref().is_some_and(|requests| requests.lookups.is_holding)
    }

    /// Whether a SUBSCRIBE is unanswered, or its retained messages are on their way. False while they wait for the
    /// client's acknowledgements, because these may be behind the packet that asks.
    pub fn is_sending_retained(&self) -> bool {
        let Some(requests) = self.requests.as_deref() else { return false };
        let has_room = self.outbound.as_deref().is_none_or(|outbound| outbound.has_room(self.send_window));
        requests.awaits_suback() || !requests.lookups.asked.is_empty() || requests.lookups.is_holding && has_room
    }

    /// Begins to look up the retained messages of a subscription, or goes on with that.
    pub(super) fn look_up(&mut self, open: OpenLookup, out: &mut Outbox<'_>) {
        let token = self.take_token();
        self.ask_for_page(token, Lookup::new(open), out);
    }

    /// Takes the lookups of an earlier connection. They go on when the queue is empty.
    pub(super) fn resume_lookups(&mut self, unfinished: Vec<OpenLookup>) {
        for open in unfinished {
            let token = self.take_token();
            let lookups = &mut self.requests.get_or_insert_default().lookups;
            lookups.is_holding = true;
            lookups.unfinished.push_back((token, Lookup::new(open)));
        }
    }

    fn ask_for_page(&mut self, token: Token, lookup: Lookup, out: &mut Outbox<'_>) {
        let (filter, rest) = (split_filter(&lookup.full).0.into(), lookup.rest.clone());
        out.effects.push(Effect::FindRetained { token, filter, rest });
        let lookups = &mut self.requests.get_or_insert_default().lookups;
        lookups.is_holding = true;
        lookups.asked.insert(token, lookup);
    }

    /// Answer to [`Effect::FindRetained`]. The messages go through the queue, exempt from its limits, so that as many
    /// as the lookup's own limits allow reach even a slow client. `rest` is the cursor of the next page.
    pub fn handle_retained(
        &mut self,
        cx: &Cx<'_>,
        token: Token,
        mut messages: Vec<RetainedMessage>,
        rest: Option<Box<RetainedRest>>,
        out: &mut Outbox<'_>,
    ) {
        if !self.is_connected() {
            return;
        }
        let Some(Requests { lookups, .. }) = self.requests.as_deref_mut() else { return };
        let Some(lookup) = lookups.asked.remove(&token) else { return };
        messages.retain(|retained| !lookup.passed.contains(retained.message.topic()));
        // The first page is as old as the subscription, so it may well be older than what is held.
        if lookup.rest.is_some() {
            lookups.rewind(&mut messages);
        }
        lookups.passed_bytes -= lookup.passed_bytes;
        // An operator may have ended the subscription.
        let subscription = self.subscriptions.as_deref().and_then(|table| table.find(&lookup.full));
        if let Some(options) = subscription.map(|subscription| subscription.options).or(lookup.last_options) {
            let full = lookup.full.clone();
            if rest.is_some() {
                lookups.passed_bytes += lookup.passed_bytes;
                lookups.unfinished.push_back((token, Lookup { rest, ..lookup }));
            }
            if !messages.is_empty() {
                lookups.has_found = true;
                out.event(self.event_of(EventKind::RetainMsgMatched, "").on(&full));
            }
            for retained in messages {
                self.queue_retained(cx, retained, &options, out);
            }
        }
        self.drain(cx, out);
    }

    fn queue_retained(&mut self, cx: &Cx<'_>, retained: RetainedMessage, options: &SubOptions, out: &mut Outbox<'_>) {
        let RetainedMessage { message, publisher } = retained;
        let view = message.view();
        let is_own = |client: &Client| (&client.client_id, &client.user) == (&publisher.client_id, &publisher.user);
        if options.no_local && self.client.as_ref().is_some_and(is_own) {
            return; // [MQTT5-3.8.3-3]
        }
        // Skip the message if its publisher has since lost permission for the topic.
        if cx.authorizer.check(&publisher, Action::Publish, view.topic) != Verdict::Allowed {
            out.tally.dropped(DropReason::NoSubPermission);
            return;
        }
        let qos = view.qos.min(options.qos); // [MQTT-3.8.4-6] [MQTT5-3.8.4-8]
        let subscription_ids: SmallVec<_> = options.subscription_id.into_iter().collect(); // [MQTT5-3.3.4-3]
        self.outbound.get_or_insert_default().queue.push(Queued {
            message,
            subscription_ids,
            seq: None,
            shared: None,
            resumes: None,
            qos,
            retain: true, // [MQTT-3.3.1-8] [MQTT5-3.3.1-8]
            check: options.check_deliveries,
            exempt: true,
        });
    }

    /// Asks for the next page when the last one is sent. After the last page, the held messages follow.
    pub(super) fn continue_retained(&mut self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        let is_connected = self.is_connected();
        let Some(requests) = self.requests.as_deref_mut().filter(|_| is_connected) else { return };
        let is_sent = !out.congested && self.outbound.as_deref().is_none_or(|outbound| outbound.is_clear());
        if let Some((token, lookup)) = requests.lookups.unfinished.pop_front_if(|_| is_sent) {
            return self.ask_for_page(token, lookup, out);
        }
        let Lookups { asked, unfinished, is_holding, has_found, .. } = &requests.lookups;
        let is_looked_up = asked.is_empty() && unfinished.is_empty() && !requests.awaits_suback();
        if *is_holding && is_looked_up && (is_sent || !has_found) {
            let held = core::mem::take(&mut requests.lookups).held;
            self.send_held(cx, held, out);
        }
        self.requests.take_if(|requests| requests.is_idle());
    }

    /// Holds a live message behind the retained ones.
    #[inline(never)]
    pub(super) fn hold_behind_retained(
        &mut self,
        cx: &Cx<'_>,
        message: &mut Fanout<'_>,
        delivery: &Delivery<'_>,
        out: &mut Outbox<'_>,
    ) -> Delivered {
        let (queued, backlog) = (self.queued(message, delivery), self.backlog());
        let lookups = &mut self.requests.get_or_insert_default().lookups;
        lookups.held_bytes += queued.message.footprint_bytes();
        lookups.held.push(queued);
        // They must fit into the queue when they are let go.
        let (messages, bytes) = (lookups.held.len(), lookups.held_bytes);
        let (messages_max, bytes_max) = Window::of(&cx.tenant.settings).for_slow;
        let is_half_full = backlog.messages + messages >= messages_max || backlog.bytes + bytes as u64 >= bytes_max;
        let blocks_inbox = self.inbox.is_some() && messages >= HELD_FROM_INBOX_MAX;
        if bytes >= HELD_BEHIND_RETAINED_BYTES_MAX || is_half_full || blocks_inbox || cx.over_budget {
            let held = lookups.let_pass();
            self.send_held(cx, held, out);
        }
        Delivered::Queued
    }

    /// QoS 0 is queued on a congested connection too, because the retained messages have congested it.
    fn send_held(&mut self, cx: &Cx<'_>, held: Vec<Queued>, out: &mut Outbox<'_>) {
        let start = out.wire.len();
        for queued in held {
            let (message, delivery) = (&mut Fanout::of(&queued.message, cx.now), &queued.delivery());
            if self.must_queue(delivery.qos) || out.congested || out.wire.len() - start >= out.share {
                self.enqueue(cx, message, delivery, out);
            } else {
                self.transmit(cx, message, delivery, None, out);
            }
        }
    }

    /// The session ends. Held messages join the queue, and share its fate. Returns the lookups that are not finished.
    pub(super) fn end_retained(&mut self) -> Vec<OpenLookup> {
        let Some(requests) = self.requests.take() else { return Vec::new() };
        let Lookups { asked, unfinished, held, .. } = requests.lookups;
        for queued in held {
            self.outbound.get_or_insert_default().queue.push(queued);
        }
        let open = asked.into_iter().chain(unfinished).filter(|(_, lookup)| lookup.last_options.is_none());
        open.map(|(_, Lookup { full, rest, .. })| OpenLookup { full, rest }).collect()
    }
}
