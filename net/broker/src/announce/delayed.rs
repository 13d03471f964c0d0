//! Delayed publish: sends a message for `$delayed/N/TOPIC` to its range, and publishes it when that says it is due.

use crate::Broker;
use crate::broker::completions::Awaited;
use crate::publish::{Event, Principal};
use bifro_core::blob::BlobBytes;
use bifro_core::client::Client;
use bifro_core::delayed::{Delay, DelayError, DelayedMessage, DueMessage};
use bifro_core::event::{Event as Report, EventKind};
use bifro_core::ids::TenantIdx;
use bifro_core::message::{MessageView, QoS};
use bifro_core::plugin::Remnant;
use bifro_core::ports::InternalState;
use bifro_services::DelayEnvelope;

pub(crate) type Due = Box<DueMessage>;

impl Broker {
    /// Tells the sessions whether `$delayed/` delays, and by which clock.
    pub(crate) fn update_delays(&mut self) {
        self.clients.delays = self.services().can_delay().then(|| self.clocks.agreed());
    }

    /// Calls `route` with the envelope of a delayed publish. Returns false, and reports it, if the delay is invalid.
    pub(crate) fn with_envelope(
        &mut self,
        client: &Client,
        parsed: Result<(Delay, &str), DelayError>,
        view: &MessageView<'_>,
        route: impl FnOnce(&mut Self, &MessageView<'_>),
    ) -> bool {
        match parsed {
            Ok((delay, topic)) => {
                let today = self.clocks.agreed().date(self.now);
                let envelope = DelayEnvelope::new(delay, &MessageView { topic, ..*view }, client, self.now, today);
                route(self, &envelope.around(view));
            }
            Err(error) => {
                self.metrics.delayed_refused.add(1);
                self.clients.report(Report::of(EventKind::InvalidTopic, Some(client), error.text()).on(view.topic));
            }
        }
        parsed.is_ok()
    }

    /// Publishes a message that is due, or drops it.
    pub(crate) fn decide_delayed(&mut self, due: Due) {
        let DueMessage { delayed: DelayedMessage { client, message, .. }, expiry_at, stored } = &*due;
        match self.right_to_publish(client, message, Remnant::DelayedMessage) {
            Err(why) => self.drop_delayed(&due, why),
            Ok(_) if expiry_at.is_some_and(|at| at <= self.now) => {
                self.drop_delayed(&due, "it is overdue, and its Message Expiry Interval has passed");
            }
            Ok(_) if stored.is_repeated && message.qos() == QoS::AtMostOnce => {
                self.drop_delayed(&due, "it has QoS 0, and may have been sent before a failure");
            }
            Ok(tenant) if message.blob().is_some() => {
                let message = message.clone();
                let req = self.services.expect(Awaited::DelayedBlob(tenant, due));
                self.services.ask().load_blob(self.now, req, &message, None, true);
            }
            Ok(tenant) => self.publish_delayed(tenant, &due, message.payload()),
        }
    }

    /// The blob of a due message is loaded, or no node has it.
    pub(crate) fn delayed_blob_loaded(&mut self, tenant: TenantIdx, due: &Due, bytes: Option<BlobBytes>) {
        match bytes {
            // The next leader has it.
            _ if self.services().internal_state(due.stored) == InternalState::Gone => {}
            Some(payload) => self.publish_delayed(tenant, due, &payload),
            None => self.drop_delayed(due, "no node has its payload any more"),
        }
    }

    fn publish_delayed(&mut self, tenant: TenantIdx, due: &Due, payload: &[u8]) {
        let DueMessage { delayed: DelayedMessage { client, received_at, message, .. }, expiry_at, stored } = &**due;
        let view = &MessageView { payload, blob: None, expiry_at: *expiry_at, was_delayed: true, ..message.view() };
        self.metrics.delayed_published.add(1);
        self.clients.work += 1;
        self.clients.observe_message(tenant, Some(client), view);
        self.with_sender_at((tenant, client), *received_at, view, |this, view| {
            this.route(Event::Announce { tenant, view, client, principal: Principal::Range(*stored) })
        });
    }

    fn drop_delayed(&mut self, due: &Due, why: &str) {
        let DueMessage { delayed: DelayedMessage { client, message, .. }, stored, .. } = &**due;
        let detail = format!("a delayed message is dropped: {why}");
        self.metrics.dropped_delayed.add(1);
        self.clients.report(Report::of(EventKind::PubDistError, Some(client), detail).on(message.topic()));
        self.services.ask().vacate_internal(self.now, *stored);
    }
}
