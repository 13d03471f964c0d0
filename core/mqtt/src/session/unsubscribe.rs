//! UNSUBSCRIBE: subscriptions end one by one; the packet is answered when all have ended [MQTT-3.10.4-4]
//! [MQTT5-3.10.4-4].

use super::requests::{Request, Requester};
use super::{Cx, Effect, Outbox, Session, Token};
use crate::packet::Unsubscribe;
use crate::reason::Reason;
use crate::topic::stored_form;
use bifro_core::client::Version;
use bifro_core::event::{EventKind, Setting};
use bifro_core::settings::Resource;

impl Session {
    pub(super) fn handle_unsubscribe(&mut self, cx: &Cx<'_>, unsubscribe: &Unsubscribe<'_>, out: &mut Outbox<'_>) {
        let count = unsubscribe.filters.len();
        let mut request = Request::new(Requester::Client(unsubscribe.packet_id), true, count, Token(self.next_token));
        let is_v5 = self.version == Version::V5;
        // A 3.x UNSUBACK cannot report failure, so limits apply only to MQTT 5. The work is bounded by the existing
        // subscriptions.
        if is_v5 && count > cx.tenant.settings.filters_per_packet_max as usize {
            let setting = &Setting::Tenant("filters_per_packet_max");
            self.limit_event(EventKind::TooLargeUnsubscription, "too many filters in UNSUBSCRIBE", setting, out);
            request.codes.fill(Reason::IMPLEMENTATION_SPECIFIC_ERROR.0);
        } else if is_v5 && self.requests.as_deref().is_some_and(|requests| requests.holds_id(unsubscribe.packet_id)) {
            request.codes.fill(Reason::PACKET_IDENTIFIER_IN_USE.0);
        } else {
            for (code, full) in request.codes.iter_mut().zip(unsubscribe.filters.iter()) {
                // [MQTT-3.10.4-6] [MQTT5-3.10.4-6]: as if each filter had come in a packet of its own.
                if !cx.tenant.quota.spend(self.unsubscribe_rate(), 1, cx.now) && is_v5 {
                    *code = Reason::IMPLEMENTATION_SPECIFIC_ERROR.0;
                    let detail = "too many unsubscriptions per second";
                    self.limit_event(EventKind::OutOfTenantResource, detail, self.unsubscribe_rate().setting(), out);
                    // [MQTT-3.10.4-1] [MQTT5-3.10.4-1]: compared character by character.
                } else if self.unsubscribe_from(cx, full, out) {
                    *code = Reason::SUCCESS.0;
                    request.issued += 1;
                    request.unanswered += 1;
                }
            }
        }
        self.submit(cx, request, out);
    }

    fn unsubscribe_rate(&self) -> Resource {
        if self.is_persistent() {
            Resource::TotalPersistentUnsubscribePerSecond
        } else {
            Resource::TotalTransientUnsubscribePerSecond
        }
    }

    fn unsubscribe_from(&mut self, cx: &Cx<'_>, full: &str, out: &mut Outbox<'_>) -> bool {
        // Release 0.4 has stored every filter as it was written.
        let is_stored = self.subscriptions.as_deref().is_some_and(|table| table.find(full).is_some());
        let full = if is_stored { full } else { stored_form(full) };
        let subscription = self.subscriptions.as_deref().and_then(|table| table.find(full));
        if let (Some(requests), Some(subscription)) = (self.requests.as_deref_mut(), subscription) {
            requests.lookups.outlive(full, subscription.options);
        }
        self.end_subscription(cx, full, out)
    }

    /// Ends a subscription, if it exists [MQTT-3.10.4-2] [MQTT5-3.10.4-2].
    pub(super) fn end_subscription(&mut self, cx: &Cx<'_>, full: &str, out: &mut Outbox<'_>) -> bool {
        let Some(subscription) = self.drop_subscription(cx, full) else { return false };
        out.effects.push(Effect::Unsubscribe { token: self.take_token(), full: subscription.full });
        true
    }

    /// Answer to [`Effect::Unsubscribe`].
    pub fn handle_unsubscribed(&mut self, cx: &Cx<'_>, token: Token, out: &mut Outbox<'_>) {
        if !self.is_connected() {
            return;
        }
        let Some((request, _)) = self.requests.as_deref_mut().and_then(|requests| requests.find(token)) else { return };
        if !request.unsubscribes {
            return;
        }
        request.unanswered = request.unanswered.saturating_sub(1);
        self.flush_requests(cx, out);
    }
}
