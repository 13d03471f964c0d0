//! SUBSCRIBE: each filter is checked separately and gets its own code. SUBACK is sent when all are complete.

use super::flags::Flag;
use super::requests::{PendingFilter, Request, Requester};
use super::subscriptions::parse_accepted;
use super::{Cx, Effect, Outbox, Session, Token, Violation};
use crate::packet::{Subscribe, SubscribeFilter};
use crate::reason::Reason;
use crate::topic::{ParsedFilter, TopicLimits, WorkerFilter, checked_form, is_shared, stored_form};
use alloc::format;
use bifro_core::client::Version;
use bifro_core::event::{EventKind, Setting};
use bifro_core::message::QoS;
use bifro_core::plugin::{Action, Manner, Verdict};
use bifro_core::ports::{Cut, PortError, SubOptions};
use bifro_core::settings::Resource;
use core::num::NonZeroU32;

/// The quotas that a session checks before it subscribes.
const QUOTAS: [Resource; 7] = [
    Resource::TotalSessionMemoryBytes,
    Resource::TotalRetainMatchPerSeconds,
    Resource::TotalRetainMatchBytesPerSecond,
    Resource::TotalTransientSubscriptions,
    Resource::TotalSharedSubscriptions,
    Resource::TotalTransientSubscribePerSecond,
    Resource::TotalPersistentSubscribePerSecond,
];

/// A filter that may be subscribed to.
struct Admitted {
    options: SubOptions,
    /// A subscription with this full filter exists.
    replaces: bool,
    wants_retained: bool,
}

impl Session {
    pub(super) fn handle_subscribe(&mut self, cx: &Cx<'_>, subscribe: &Subscribe<'_>, out: &mut Outbox<'_>) {
        let settings = &cx.tenant.settings;
        let shares_without_local = |filter: &SubscribeFilter<'_>| filter.no_local && is_shared(filter.filter);
        if subscribe.filters.iter().any(|filter| shares_without_local(&filter)) {
            return self.fail(cx, Violation::SharedNoLocal, out); // [MQTT5-3.8.3-4]
        }
        let count = subscribe.filters.len();
        let mut request = Request::new(Requester::Client(subscribe.packet_id), false, count, Token(self.next_token));
        let is_v5 = self.version == Version::V5;
        if count > settings.filters_per_packet_max as usize {
            let setting = &Setting::Tenant("filters_per_packet_max");
            self.limit_event(EventKind::TooLargeSubscription, "too many filters in SUBSCRIBE", setting, out);
            request.codes.fill(Reason::QUOTA_EXCEEDED.0);
        } else if is_v5 && self.requests.as_deref().is_some_and(|requests| requests.holds_id(subscribe.packet_id)) {
            request.codes.fill(Reason::PACKET_IDENTIFIER_IN_USE.0);
        } else {
            let subscription_id = subscribe.properties.subscription_ids().next();
            for (code_at, filter) in subscribe.filters.iter().enumerate() {
                // [MQTT-3.8.4-4] [MQTT5-3.8.4-5]: as if each filter had come in a packet of its own.
                self.subscribe_to(cx, &filter, subscription_id, code_at, &mut request, out);
            }
        }
        self.submit(cx, request, out); // [MQTT-3.8.4-1] [MQTT5-3.8.4-1]
    }

    /// Begins one subscription of a request, or sets its code to the refusal.
    pub(super) fn subscribe_to(
        &mut self,
        cx: &Cx<'_>,
        filter: &SubscribeFilter<'_>,
        subscription_id: Option<NonZeroU32>,
        code_at: usize,
        request: &mut Request,
        out: &mut Outbox<'_>,
    ) {
        let filter = &SubscribeFilter { filter: stored_form(filter.filter), ..*filter };
        match self.admit_filter(cx, filter, subscription_id) {
            Ok(admitted) => self.issue(filter.filter, admitted, code_at, request, out),
            Err((reason, kind)) => {
                request.codes[code_at] = reason.0;
                let mut event = self.event_of(kind, &format!("{reason}")).on(filter.filter);
                event.qos = Some(filter.qos);
                event.setting = self.refusing_key(cx, filter.filter, reason);
                out.event(event);
            }
        }
    }

    /// # Errors
    /// The code for SUBACK, and the event for operators.
    fn admit_filter(
        &self,
        cx: &Cx<'_>,
        filter: &SubscribeFilter<'_>,
        subscription_id: Option<NonZeroU32>,
    ) -> Result<Admitted, (Reason, EventKind)> {
        let settings = &cx.tenant.settings;
        let parsed = ParsedFilter::parse(filter.filter, &TopicLimits::of(settings)).map_err(|error| {
            let kind = if error.is_limit() { EventKind::InvalidTopicFilter } else { EventKind::MalformedTopicFilter };
            (Reason::TOPIC_FILTER_INVALID, kind)
        })?;
        let refuse = |reason| Err((reason, EventKind::InvalidTopicFilter));
        if parsed.group.is_some() && !settings.shared_subscription_enabled {
            return refuse(Reason::SHARED_SUBSCRIPTIONS_NOT_SUPPORTED);
        }
        // The filter of a worker selects nothing.
        if parsed.has_wildcard
            && !settings.wildcard_subscription_enabled
            && WorkerFilter::parse(filter.filter).is_none()
        {
            return refuse(Reason::WILDCARD_SUBSCRIPTIONS_NOT_SUPPORTED);
        }
        if subscription_id.is_some() && !settings.subscription_identifier_enabled {
            return refuse(Reason::SUBSCRIPTION_IDENTIFIERS_NOT_SUPPORTED);
        }
        let qos = filter.qos.min(QoS::from_bits(settings.maximum_qos).unwrap_or(QoS::ExactlyOnce));
        let is_ruled_out = self.is_ruled_out(Action::Subscribe, &checked_form(parsed.filter));
        let check_deliveries =
            match if is_ruled_out { Verdict::Denied } else { self.subscribe_verdict(cx, filter.filter, qos) } {
                Verdict::Allowed => false,
                Verdict::Partly => true,
                // Not for groups: the member would be assigned messages that it may not receive.
                Verdict::Beyond if settings.partial_subscription_enabled && parsed.group.is_none() => true,
                Verdict::Beyond | Verdict::Denied => {
                    return Err((Reason::NOT_AUTHORIZED, EventKind::SubActionDisallow));
                }
            };
        let table = self.subscriptions.as_deref();
        let replaces = table.is_some_and(|table| table.find(filter.filter).is_some());
        let is_full = table.is_some_and(|table| table.len() >= settings.subscriptions_per_session_max as usize);
        let exhausted = Err((Reason::QUOTA_EXCEEDED, EventKind::OutOfTenantResource));
        let wants_retained = match filter.retain_handling {
            _ if parsed.group.is_some() => false, // MQTT 5, section 4.8.2: none when a shared subscription is made
            0 => true,                            // [MQTT-3.8.4-3] [MQTT5-3.3.1-9]
            1 => !replaces,                       // [MQTT5-3.3.1-10]
            _ => false,                           // [MQTT5-3.3.1-11]
        };
        let has_room = replaces || !is_full && !cx.over_budget && cx.tenant.quota.has_memory_for_filter();
        if !has_room || !self.spend_subscribe(cx) || wants_retained && !spend_lookup(cx) {
            return exhausted;
        }
        if !replaces && !self.acquire_subscription(cx, parsed.group.is_some()) {
            return exhausted;
        }
        let options = SubOptions {
            qos, // [MQTT-3.8.4-6] [MQTT5-3.8.4-8]
            no_local: filter.no_local || (self.flags.has(Flag::Bridge) && parsed.group.is_none()),
            retain_as_published: filter.retain_as_published || self.flags.has(Flag::Bridge),
            subscription_id,
            check_deliveries,
        };
        Ok(Admitted { options, replaces, wants_retained })
    }

    /// The key of the configuration that has refused a subscription with `reason`.
    fn refusing_key(&self, cx: &Cx<'_>, filter: &str, reason: Reason) -> Option<&'static Setting> {
        let most = cx.tenant.settings.subscriptions_per_session_max as usize;
        let is_full = self.subscriptions.as_deref().is_some_and(|table| table.len() >= most);
        Some(match reason {
            Reason::QUOTA_EXCEEDED if is_full => &Setting::Tenant("subscriptions_per_session_max"),
            Reason::QUOTA_EXCEEDED if cx.over_budget => &Setting::Node("node.memory_budget_mib"),
            Reason::QUOTA_EXCEEDED => cx.tenant.quota.take_refusal(&QUOTAS)?,
            Reason::TOPIC_FILTER_INVALID => super::inbound::topic_limit(cx, filter)?,
            Reason::SHARED_SUBSCRIPTIONS_NOT_SUPPORTED => &Setting::Tenant("shared_subscription_enabled"),
            Reason::WILDCARD_SUBSCRIPTIONS_NOT_SUPPORTED => &Setting::Tenant("wildcard_subscription_enabled"),
            Reason::SUBSCRIPTION_IDENTIFIERS_NOT_SUPPORTED => &Setting::Tenant("subscription_identifier_enabled"),
            _ => return None,
        })
    }

    /// May the client subscribe to this full filter?
    pub(super) fn subscribe_verdict(&self, cx: &Cx<'_>, full: &str, qos: QoS) -> Verdict {
        let Some(client) = self.client.as_deref() else { return Verdict::Denied };
        let parsed = parse_accepted(full);
        cx.authorizer.check_filter(client, &checked_form(parsed.filter), Manner::subscription(qos, parsed.group))
    }

    fn spend_subscribe(&self, cx: &Cx<'_>) -> bool {
        let resource = if self.is_persistent() {
            Resource::TotalPersistentSubscribePerSecond
        } else {
            Resource::TotalTransientSubscribePerSecond
        };
        cx.tenant.quota.spend(resource, 1, cx.now)
    }

    /// Adds the subscription to the table, and emits its effect.
    fn issue(&mut self, full: &str, admitted: Admitted, code_at: usize, request: &mut Request, out: &mut Outbox<'_>) {
        let Admitted { options, replaces, wants_retained } = admitted;
        let token = self.take_token();
        // [MQTT-3.8.4-3] [MQTT5-3.8.4-3]: the same filter replaces the subscription.
        let previous = self.subscriptions.get_or_insert_default().set(full, options, Some(token));
        out.effects.push(Effect::Subscribe { token, full: full.into(), options, replaces });
        let full = full.into();
        let pending = PendingFilter { full, code_at, options, previous, wants_retained, answered: false, cut: None };
        request.filters.push(pending);
        request.issued += 1;
        request.unanswered += 1;
    }

    /// Answer to [`Effect::Subscribe`], with the cut if an inbox has named one.
    pub fn handle_subscribed(
        &mut self,
        cx: &Cx<'_>,
        token: Token,
        result: Result<Option<Cut>, PortError>,
        out: &mut Outbox<'_>,
    ) {
        if !self.is_connected() {
            return;
        }
        let Some((request, place)) = self.requests.as_deref_mut().and_then(|requests| requests.find(token)) else {
            return;
        };
        let Some(filter) = request.filters.get_mut(place).filter(|filter| !filter.answered) else { return };
        (filter.answered, filter.cut) = (true, result.unwrap_or_default());
        request.unanswered -= 1;
        request.codes[filter.code_at] = match result {
            Ok(_) => filter.options.qos as u8,
            Err(PortError::QuotaExceeded) => Reason::QUOTA_EXCEEDED.0,
            Err(PortError::Unavailable) => Reason::IMPLEMENTATION_SPECIFIC_ERROR.0,
            Err(PortError::NotOwner | PortError::Declined(_)) => Reason::UNSPECIFIED_ERROR.0,
        };
        if result.is_err() {
            let (full, previous) = (filter.full.clone(), filter.previous);
            self.undo_subscription(cx, token, &full, previous);
            if result == Err(PortError::QuotaExceeded) {
                let detail = "the subscription is refused: a limit is reached, or the disk is nearly full";
                let mut event = self.event_of(EventKind::OutOfTenantResource, detail).on(&full);
                let quotas = [Resource::TotalPersistentSubscriptions, Resource::TotalSharedSubscriptions];
                let members = is_shared(&full).then_some(&Setting::Tenant("shared_group_members_max"));
                event.setting = cx.tenant.quota.take_refusal(&quotas).or(members);
                out.event(event);
            }
        }
        self.flush_requests(cx, out);
    }

    /// Answer to [`Effect::Subscribe`]: the filter cannot be served. Returns false, and does nothing, if the effect has
    /// only renewed a subscription, because then the client cannot be told.
    pub fn refuse_filter(&mut self, cx: &Cx<'_>, token: Token, detail: &'static str, out: &mut Outbox<'_>) -> bool {
        let is_connected = self.is_connected();
        let found = self.requests.as_deref_mut().filter(|_| is_connected).and_then(|requests| requests.find(token));
        let Some((request, place)) = found else { return false };
        let Some(filter) = request.filters.get_mut(place) else { return false };
        (filter.answered, request.codes[filter.code_at]) = (true, Reason::TOPIC_FILTER_INVALID.0);
        request.unanswered -= 1;
        request.refusal = Some(detail);
        let (full, previous) = (filter.full.clone(), filter.previous);
        self.undo_subscription(cx, token, &full, previous);
        out.event(self.event_of(EventKind::InvalidTopicFilter, detail).on(&full));
        self.flush_requests(cx, out);
        true
    }

    /// Rolls back a refused subscription, unless the client has changed it meanwhile.
    fn undo_subscription(&mut self, cx: &Cx<'_>, token: Token, full: &str, previous: Option<SubOptions>) {
        let Some(table) = self.subscriptions.as_deref_mut() else { return };
        if table.find(full).is_none_or(|subscription| subscription.token != Some(token)) {
            return;
        }
        match previous {
            Some(options) => drop(table.set(full, options, None)),
            None => drop(self.drop_subscription(cx, full)),
        }
    }
}

/// Counts a lookup of retained messages. Above a rate, the next SUBSCRIBE waits. Far above it, the subscription is
/// refused, because a client could not tell that retained messages are missing.
fn spend_lookup(cx: &Cx<'_>) -> bool {
    let quota = &cx.tenant.quota;
    quota.borrow(Resource::TotalRetainMatchBytesPerSecond, 0, cx.now)
        && quota.borrow(Resource::TotalRetainMatchPerSeconds, 1, cx.now)
}
