//! Retained messages for a new subscription [MQTT-3.3.1-6] [MQTT5-3.3.1-9]. There may be millions, so they are fetched
//! one page at a time, as the client consumes them. This bounds memory and the work per turn.
//!
//! They belong where the subscription begins among the session's live messages, so that a client never ends with a
//! replaced value. Older live messages on their topics go first, so the first page waits for the backlog of an inbox,
//! and for messages that earlier lookups hold back. Newer ones are [held](super::held). If too many are held, they go
//! ahead. Those with the retain flag then replace the retained messages of their topics, which are left out.

use super::exchange::{Delivered, Delivery};
use super::held::Position;
use super::in_flight::Outbound;
use super::lookups::{Behind, Lookup, Lookups, Page};
use super::queue::Queued;
use super::requests::{PendingFilter, Requests};
use super::subscriptions::split_filter;
use super::{Cx, Outbox, Session, Token};
use crate::codec::Fanout;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bifro_core::client::Client;
use bifro_core::event::{DropReason, EventKind};
use bifro_core::ids::InboxSeq;
use bifro_core::limits::{HELD_BEHIND_RETAINED_BYTES_MAX, HELD_FROM_INBOX_MAX, INBOX_PUSH_WINDOW};
use bifro_core::message::QoS;
use bifro_core::pace::Window;
use bifro_core::plugin::{Action, Manner};
use bifro_core::ports::{InboxRequest, OpenLookup, RetainedMessage, RetainedRest, SubOptions};
use bifro_core::timing::BACKLOG_SILENCE_MAX;
use smallvec::SmallVec;

impl Session {
    /// Whether live messages wait behind retained ones.
    #[inline]
    pub(super) fn is_holding(&self) -> bool {
        self.requests.as_deref().is_some_and(|requests| requests.lookups.is_holding)
    }

    /// Whether a new subscription waits for a backlog that the inbox can push without the client's help.
    pub(super) fn awaits_pushes(&self, lookups: &Lookups) -> bool {
        lookups.is_first_page_behind() && !self.blocks_inbox(lookups)
    }

    /// Whether the inbox may be waiting for the client to read or acknowledge. When memory is short, a backlog on disk
    /// waits for every message.
    fn blocks_inbox(&self, lookups: &Lookups) -> bool {
        let window = if self.has_durable_inbox() { 1 } else { INBOX_PUSH_WINDOW };
        let is_full = |outbound: &Outbound| outbound.in_flight.len() + lookups.held.stored() >= window;
        self.outbound.as_deref().is_some_and(|outbound| !outbound.is_clear() || is_full(outbound))
    }

    /// Whether a SUBSCRIBE is unanswered, or its retained messages are on their way. False while they wait for the
    /// client's acknowledgements, because these may be behind the packet that asks.
    pub fn is_sending_retained(&self) -> bool {
        let Some(requests) = self.requests.as_deref() else { return false };
        let has_room = self.outbound.as_deref().is_none_or(|outbound| outbound.has_room(self.send_window));
        let lookups = &requests.lookups;
        let goes_on = if lookups.behind.is_empty() { has_room } else { !self.blocks_inbox(lookups) };
        requests.awaits_suback() || !lookups.asked.is_empty() || lookups.is_holding && goes_on
    }

    /// Begins to look up the retained messages of a subscription. `arrival` is that of its SUBSCRIBE.
    pub(super) fn look_up(&mut self, cx: &Cx<'_>, filter: PendingFilter, arrival: u64, out: &mut Outbox<'_>) {
        let (token, PendingFilter { full, options, cut, .. }) = (self.take_token(), filter);
        let lookups = &mut self.requests.get_or_insert_default().lookups;
        lookups.is_holding = true;
        // Without a cut, whatever an inbox has pushed so far may be older than the subscription.
        let arrival = if self.inbox.is_some() && cut.is_none() { lookups.held.next_arrival() } else { arrival };
        // A held value may have come through a subscription that has ended, and then its successor is only in the page.
        let arrival = lookups.held.arrival_behind_retained(arrival, split_filter(&full).0);
        let since = Position { arrival, seq: cut.map(|cut| cut.seq) };
        let lookup = Lookup { full, rest: None, since, options: Some(options), is_unsubscribed: false };
        let is_only = lookups.open().next().is_none() && !lookups.has_found;
        let older = if is_only { lookups.held_before(since) } else { 0 };
        let follows_held =
            !is_only && lookups.held.iter().any(|(position, topic)| position.is_before(since) && lookup.matches(topic));
        let backlog = cut.filter(|cut| cut.has_backlog);
        if backlog.is_some() || follows_held {
            let (backlog_end, has_qos0) = (backlog.map(|cut| cut.seq), backlog.is_some_and(|cut| cut.has_qos0));
            out.effects.push(lookups.request(token, &lookup));
            lookups.behind.push_back(Behind { token, lookup, page: Page::Asked, backlog_end, follows_held, has_qos0 });
        } else {
            self.ask_for_page(token, lookup, out);
        }
        self.send_ahead(cx, older, out);
    }

    /// Takes the lookups of an earlier connection.
    pub(super) fn resume_lookups(&mut self, mut unfinished: Vec<OpenLookup>) {
        unfinished.sort_by_key(|open| open.cut);
        for OpenLookup { full, rest, cut } in unfinished {
            let (token, since) = (self.take_token(), Position { arrival: 0, seq: cut });
            let lookups = &mut self.requests.get_or_insert_default().lookups;
            lookups.is_holding = true;
            let (lookup, page) = (Lookup { full, rest, since, options: None, is_unsubscribed: false }, Page::Later);
            lookups.behind.push_back(Behind {
                token,
                lookup,
                page,
                backlog_end: cut,
                follows_held: false,
                has_qos0: true,
            });
        }
    }

    fn ask_for_page(&mut self, token: Token, lookup: Lookup, out: &mut Outbox<'_>) {
        let lookups = &mut self.requests.get_or_insert_default().lookups;
        out.effects.push(lookups.request(token, &lookup));
        lookups.asked.insert(token, lookup);
    }

    /// Answer to `Effect::FindRetained`. The messages go through the queue, exempt from
    /// its limits, so that as many as the lookup's own limits allow reach even a slow client. `rest` is the cursor of
    /// the next page.
    pub fn handle_retained(
        &mut self,
        cx: &Cx<'_>,
        token: Token,
        messages: Vec<RetainedMessage>,
        rest: Option<Box<RetainedRest>>,
        out: &mut Outbox<'_>,
    ) {
        if !self.is_connected() {
            return;
        }
        let Some(Requests { lookups, .. }) = self.requests.as_deref_mut() else { return };
        let is_its = |behind: &&mut Behind| behind.token == token && matches!(behind.page, Page::Asked);
        if let Some(lookup) = lookups.asked.remove(&token) {
            self.queue_page(cx, (token, lookup), messages, rest, out);
        } else if let Some(behind) = lookups.behind.iter_mut().find(is_its) {
            behind.page = Page::Found(messages, rest);
            lookups.page_bytes += behind.page.bytes();
        }
        self.drain(cx, out);
    }

    fn queue_page(
        &mut self,
        cx: &Cx<'_>,
        (token, lookup): (Token, Lookup),
        mut messages: Vec<RetainedMessage>,
        rest: Option<Box<RetainedRest>>,
        out: &mut Outbox<'_>,
    ) {
        let lookups = &mut self.requests.get_or_insert_default().lookups;
        messages.retain(|retained| !lookups.held.has_replaced(retained.message.topic(), lookup.since));
        // The first page is as old as the subscription, so it may well be older than what is held.
        if lookup.rest.is_some() {
            lookups.held.rewind(&mut messages);
        }
        let subscription = self.subscriptions.as_deref().and_then(|table| table.find(&lookup.full));
        if let Some(options) = lookup.options(subscription.map(|subscription| subscription.options)) {
            let full = lookup.full.clone();
            if rest.is_some() {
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
    }

    fn queue_retained(&mut self, cx: &Cx<'_>, retained: RetainedMessage, options: &SubOptions, out: &mut Outbox<'_>) {
        let RetainedMessage { message, publisher } = retained;
        let view = message.view();
        let is_own = |client: &Client| (&client.client_id, &client.user) == (&publisher.client_id, &publisher.user);
        if options.no_local && self.client.as_ref().is_some_and(is_own) {
            return; // [MQTT5-3.8.3-3]
        }
        // Once it is queued, it could pass for a copy that a shared group has given.
        let manner = Manner::subscription(options.qos, None);
        let bars = |client: &Client| cx.authorizer.bars_manner(client, view.topic, manner);
        let is_barred = options.check_deliveries && self.client.as_ref().is_some_and(bars);
        // Its publisher may have lost permission for the topic since.
        if is_barred || !cx.authorizer.permits(&publisher, Action::Publish, view.topic, Manner::message(view.qos, true))
        {
            out.tally.dropped(DropReason::NoSubPermission);
            return;
        }
        let qos = view.qos.min(options.qos); // [MQTT-3.8.4-6] [MQTT5-3.8.4-8]
        let subscription_ids: SmallVec<_, _> = options.subscription_id.into_iter().collect(); // [MQTT5-3.3.4-3]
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
        if !self.is_connected() {
            return;
        }
        self.pass_backlog(cx, self.inbox.as_deref().map(|inbox| inbox.next), out);
        let is_sent = self.is_all_sent(out);
        let is_durable = self.has_durable_inbox();
        let Some(requests) = self.requests.as_deref_mut() else { return };
        if let Some((token, lookup)) = requests.lookups.unfinished.pop_front_if(|_| is_sent) {
            return self.ask_for_page(token, lookup, out);
        }
        let Lookups { is_holding, has_found, .. } = requests.lookups;
        let is_looked_up = requests.lookups.open().next().is_none() && !requests.awaits_suback();
        if is_holding && is_looked_up && (is_sent || !has_found) {
            let held = core::mem::take(&mut requests.lookups).held;
            requests.owes_commit = is_durable;
            self.send_held(cx, held.into_messages(), out);
        }
        self.commit_retained(out);
        self.requests.take_if(|requests| requests.is_idle());
    }

    /// Tells the inbox once all retained messages are acknowledged. Only they are in flight without a number.
    fn commit_retained(&mut self, out: &mut Outbox<'_>) {
        let Some(requests) = self.requests.as_deref_mut() else { return };
        let mut in_flight = self.outbound.iter().flat_map(|outbound| &outbound.in_flight);
        if requests.owes_commit && !requests.lookups.is_holding && in_flight.all(|message| message.seq.is_some()) {
            requests.owes_commit = false;
            self.ask_inbox(|owner| InboxRequest::CommitRetained { owner }, out);
        }
    }

    fn is_all_sent(&self, out: &Outbox<'_>) -> bool {
        !out.congested && self.outbound.as_deref().is_none_or(|outbound| outbound.is_clear())
    }

    /// Takes the oldest waiting lookup if its backlog ends before `next`. The held messages that it follows are sent.
    fn take_due(&mut self, cx: &Cx<'_>, next: Option<InboxSeq>, out: &mut Outbox<'_>) -> Option<Behind> {
        let is_sent = self.is_all_sent(out);
        let lookups = &mut self.requests.as_deref_mut()?.lookups;
        lookups.backlog_silent_at = None;
        let first = lookups.behind.front_mut()?;
        if first.backlog_end > next {
            lookups.backlog_silent_at = Some(cx.now + BACKLOG_SILENCE_MAX);
            return None;
        }
        first.backlog_end = None;
        if first.follows_held {
            if !lookups.asked.is_empty() || !lookups.unfinished.is_empty() || lookups.has_found && !is_sent {
                return None;
            }
            let since = first.lookup.since;
            let older = lookups.held_before(since);
            self.send_ahead(cx, older, out);
        }
        self.requests.as_deref_mut()?.lookups.behind.pop_front()
    }

    /// Goes on with the waiting lookups that are due.
    fn pass_backlog(&mut self, cx: &Cx<'_>, next: Option<InboxSeq>, out: &mut Outbox<'_>) {
        while let Some(Behind { token, lookup, page, .. }) = self.take_due(cx, next, out) {
            let lookups = &mut self.requests.get_or_insert_default().lookups;
            lookups.page_bytes -= page.bytes();
            match page {
                Page::Asked => _ = lookups.asked.insert(token, lookup),
                Page::Found(messages, rest) => {
                    self.queue_page(cx, (token, lookup), messages, rest, out);
                    self.send_queued(cx, out);
                }
                Page::Later if lookup.rest.is_some() => lookups.unfinished.push_back((token, lookup)),
                Page::Later => {
                    // An answer for the old token may still come.
                    let token = self.take_token();
                    self.ask_for_page(token, lookup, out);
                }
            }
        }
    }

    /// Nothing was pushed or acknowledged for [`BACKLOG_SILENCE_MAX`]. The inbox may wait for the client, or for
    /// messages that are held here. Otherwise only the inbox knows whether the rest is late or has expired.
    pub(super) fn handle_silent_backlog(&mut self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        let is_idle = self.outbound.as_deref().is_none_or(|it| it.is_clear() && it.in_flight.is_empty());
        match self.requests.as_deref().map(|requests| &requests.lookups) {
            Some(lookups) if !self.blocks_inbox(lookups) => {
                self.ask_inbox(|owner| InboxRequest::FindBacklog { owner }, out)
            }
            Some(lookups) if is_idle => self.send_ahead(cx, lookups.held.len(), out),
            _ => {}
        }
        self.continue_retained(cx, out);
    }

    /// The inbox says that no message before `begins_at` is still to come.
    pub(super) fn handle_backlog(&mut self, cx: &Cx<'_>, begins_at: InboxSeq, out: &mut Outbox<'_>) {
        if self.is_connected() {
            self.pass_backlog(cx, Some(begins_at), out);
            self.drain(cx, out);
        }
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
        let position = Position { arrival: lookups.held.next_arrival(), seq: delivery.seq };
        let precedes_all = lookups.precedes_all(position);
        // It need not take the held ones along if they are all of QoS 0.
        if precedes_all && lookups.held.stored() == 0 && delivery.qos != QoS::AtMostOnce {
            self.send_held(cx, [queued], out);
            return Delivered::Queued;
        }
        lookups.held.push(queued);
        // They must fit into the queue when they are let go.
        let (messages, bytes) = (lookups.held.len(), lookups.held.message_bytes());
        let (messages_max, bytes_max) = Window::of(&cx.tenant.settings).for_slow;
        let is_half_full = backlog.messages + messages >= messages_max || backlog.bytes + bytes as u64 >= bytes_max;
        let blocks_inbox = lookups.held.stored() >= HELD_FROM_INBOX_MAX;
        let are_too_many = bytes >= HELD_BEHIND_RETAINED_BYTES_MAX || is_half_full || blocks_inbox || cx.over_budget;
        if lookups.put_ahead(position, &message.view) || precedes_all || are_too_many {
            self.send_ahead(cx, messages, out);
        }
        self.end_if_overrun(cx, out);
        Delivered::Queued
    }

    /// Sends the first `count` held messages ahead of the retained ones.
    fn send_ahead(&mut self, cx: &Cx<'_>, count: usize, out: &mut Outbox<'_>) {
        let Some(requests) = self.requests.as_deref_mut() else { return };
        let (awaits_suback, mut held) = (requests.awaits_suback(), core::mem::take(&mut requests.lookups.held));
        let is_newer = |position: Position| requests.lookups.open().any(|lookup| !position.is_before(lookup.since));
        let paged_at = requests.lookups.paged_at();
        // A later lookup finds a retained message itself, or a newer one.
        let is_found_later = |position: Position| paged_at.is_none_or(|paged_at| position.arrival < paged_at);
        let may_replace = |position| !is_found_later(position) && (awaits_suback || is_newer(position));
        let passing = held.let_pass(count, may_replace);
        requests.lookups.held = held;
        self.send_held(cx, passing, out);
    }

    /// QoS 0 is queued on a congested connection too, because the retained messages have congested it.
    fn send_held(&mut self, cx: &Cx<'_>, held: impl IntoIterator<Item = Queued>, out: &mut Outbox<'_>) {
        let start = out.wire.len();
        for queued in held {
            let (message, delivery) = (&mut Fanout::of(&queued.message, cx.now), &queued.delivery());
            if self.must_queue(delivery.qos, delivery.seq)
                || message.awaits_blob()
                || out.congested
                || out.wire.len() - start >= out.share
            {
                self.enqueue(cx, message, delivery, out);
            } else {
                self.transmit(cx, message, delivery, None, out);
            }
        }
    }

    /// The session ends. Held messages join the queue, and share its fate. Returns the lookups that are not finished.
    pub(super) fn end_retained(&mut self) -> Vec<OpenLookup> {
        let Some(requests) = self.requests.take() else { return Vec::new() };
        let Lookups { behind, asked, unfinished, held, .. } = requests.lookups;
        for queued in held.into_messages() {
            self.outbound.get_or_insert_default().queue.push(queued);
        }
        let open = asked
            .into_iter()
            .chain(unfinished)
            .chain(behind.into_iter().map(|behind| (behind.token, behind.lookup)))
            .filter(|(_, lookup)| !lookup.is_unsubscribed);
        open.map(|(_, Lookup { full, rest, since, .. })| OpenLookup { full, rest, cut: since.seq }).collect()
    }
}
