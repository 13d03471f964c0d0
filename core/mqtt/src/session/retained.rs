//! Retained messages for a new subscription [MQTT-3.3.1-6] [MQTT5-3.3.1-9]. There may be millions, so they are fetched
//! one page at a time, as the client consumes them. This bounds memory and the work per turn.

use super::queue::Queued;
use super::requests::Unfinished;
use super::subscriptions::Subscription;
use super::{Cx, Outbox, Session, Token};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bifro_core::client::Client;
use bifro_core::event::{DropReason, EventKind};
use bifro_core::plugin::{Action, Verdict};
use bifro_core::ports::{RetainedMessage, RetainedRest, SubOptions};
use smallvec::SmallVec;

impl Session {
    /// Answer to [`Effect::FindRetained`](super::Effect::FindRetained). The messages go through the queue, exempt from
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
        let Some(full) = self.requests.as_deref_mut().and_then(|requests| requests.take_lookup(token)) else {
            return;
        };
        // The client may have unsubscribed meanwhile.
        let subscription = self.subscriptions.as_deref().and_then(|table| table.find(&full));
        let options = subscription.map(|Subscription { options, .. }| *options);
        if let (Some(requests), Some(rest), true) = (self.requests.as_deref_mut(), rest, options.is_some()) {
            requests.put_unfinished(Unfinished { token, full: full.clone(), rest });
        }
        self.forget_idle_requests();
        let Some(options) = options else { return };
        if !messages.is_empty() {
            out.event(self.event_of(EventKind::RetainMsgMatched, "").on(&full));
        }
        for retained in messages {
            self.queue_retained(cx, retained, &options, out);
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
}
