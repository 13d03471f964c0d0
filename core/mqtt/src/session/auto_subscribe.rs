//! The subscriptions that the server makes at each connect, for firmware that never subscribes.
//!
//! They are one SUBSCRIBE ahead of the client's own packets, with the client's permissions and limits, and without
//! SUBACK. So the client cannot learn of a failure: if another attempt may succeed, it is disconnected.

use super::requests::{Request, Requester};
use super::{Cx, Outbox, Session, Token, Violation};
use crate::packet::SubscribeFilter;
use crate::reason::Reason;
use crate::topic::template;
use alloc::string::String;
use bifro_core::event::{EventKind, Setting};
use bifro_core::message::QoS;
use bifro_core::settings::AutoSubscription;

impl Session {
    pub(super) fn auto_subscribe(&mut self, cx: &Cx<'_>, out: &mut Outbox<'_>) {
        let wanted = &cx.tenant.settings.auto_subscribe;
        if wanted.is_empty() || !self.is_connected() {
            return;
        }
        let mut request = Request::new(Requester::Server, false, wanted.len(), Token(self.next_token));
        for (code_at, subscription) in wanted.iter().enumerate() {
            let AutoSubscription { ref topic, qos, no_local, retain_as_published, retain_handling } = *subscription;
            let Some(filter) = &self.fill_in(topic, &Setting::Tenant("auto_subscribe"), out) else {
                request.codes[code_at] = Reason::TOPIC_FILTER_INVALID.0;
                continue;
            };
            // The client may have subscribed with a higher QoS in an earlier connection.
            let before = self.subscriptions.as_deref().and_then(|table| table.find(filter)).map(|it| it.options.qos);
            let qos = QoS::from_bits(qos).unwrap_or(QoS::ExactlyOnce).max(before.unwrap_or(QoS::AtMostOnce));
            let filter = SubscribeFilter { filter, qos, no_local, retain_as_published, retain_handling };
            self.subscribe_to(cx, &filter, None, code_at, &mut request, out);
        }
        self.submit(cx, request, out);
    }

    /// The `topic` of a setting with the client's names. Reports it if a name cannot be used.
    pub(super) fn fill_in(&self, topic: &str, setting: &'static Setting, out: &mut Outbox<'_>) -> Option<String> {
        let filled = template::fill(topic, self.client.as_deref()?);
        if filled.is_none() {
            let detail = "left out for this client: its id or user name is empty, contains +, # or /, or begins with $";
            out.event(self.event_of(EventKind::InvalidTopicFilter, detail).on(topic).because_of(setting));
        }
        filled
    }
}

/// Why the client must connect again, given the results of the server's subscriptions.
pub(super) fn failure(codes: &[u8]) -> Option<Violation> {
    codes.iter().find_map(|&code| match Reason(code) {
        Reason::QUOTA_EXCEEDED => Some(Violation::AutoSubscribeQuota),
        Reason::UNSPECIFIED_ERROR | Reason::IMPLEMENTATION_SPECIFIC_ERROR => Some(Violation::AutoSubscribeFailed),
        _ => None,
    })
}
