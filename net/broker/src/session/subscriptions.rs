//! Subscribing and unsubscribing. A persistent session's subscriptions are in its inbox. Those of other sessions are in
//! the shard's fan-out table, and dist has one route for each filter in that table.

use crate::broker::completions::{Awaited, Requests};
use crate::clients::fanout::{LocalFilter, Route, Subscriber};
use bifro_core::ids::{ReqId, Slot, TenantIdx};
use bifro_core::ports::{GroupName, PortError, Receiver, SubOptions};
use bifro_mqtt::session::Token;
use std::rc::Rc;

/// Subscriptions of closed connections that are removed per turn. Each takes a few microseconds.
const REMOVALS_PER_TURN: usize = if cfg!(test) { 2 } else { 2_048 };

/// A subscription as the session asks for it.
pub(crate) struct Subscription {
    pub(crate) token: Token,
    pub(crate) full: Box<str>,
    pub(crate) filter: Box<str>,
    pub(crate) group: Option<GroupName>,
    pub(crate) options: SubOptions,
}

impl Requests<'_> {
    pub(crate) fn subscribe(&mut self, slot: Slot, subscription: Subscription) {
        let Some(conn) = self.clients.conns.get(slot) else { return };
        if conn.session.is_persistent() {
            let req = self.services.expect(Awaited::InboxSubscribe(slot, subscription.token));
            let wants_retained = conn.session.wants_retained(subscription.token);
            let (full, options) = (subscription.full, subscription.options);
            self.with_inbox(slot, |services, now, owner| {
                services.subscribe(now, req, owner, &full, options, wants_retained)
            });
            return;
        }
        let tenant = conn.session.tenant();
        let Subscription { token, filter, group, options, .. } = subscription;
        let existing = match &group {
            None => self.clients.fanout().find(tenant, &filter),
            Some(group) => self.clients.fanout().find_member(slot, &filter, group),
        };
        let subscriber = Subscriber::new(slot, options, conn.session.publisher_key());
        let place = match existing {
            Some(place) => {
                self.clients.change_fanout(slot, |fanout, conns| {
                    if !fanout.replace(conns, place, slot, options) {
                        fanout.subscribe(conns, place, subscriber);
                    }
                });
                place
            }
            None => self.subscribe_first(tenant, &filter, group, subscriber),
        };
        self.count_subscriptions();
        match self.clients.route_mut(place) {
            Some(Route::Adding(_, waiting)) => waiting.push((slot, token)),
            Some(Route::Added) => {
                self.clients.with_session(slot, |session, cx, out| session.handle_subscribed(cx, token, Ok(None), out));
            }
            None => {}
        }
    }

    fn count_subscriptions(&self) {
        self.clients.metrics.subscriptions.set(self.clients.fanout().subscriptions() as u64);
        self.clients.metrics.subscription_bytes.set(self.clients.fanout().bytes() as u64);
    }

    /// Adds the first subscriber of a filter on this shard, and requests a route from dist.
    fn subscribe_first(
        &mut self,
        tenant: TenantIdx,
        filter: &str,
        group: Option<GroupName>,
        subscriber: Subscriber,
    ) -> Slot {
        let req = self.services.next_id();
        let entry = LocalFilter {
            tenant,
            filter: Rc::from(filter),
            group: group.clone().map(Rc::new),
            subscribers: Vec::new(),
            route: Route::Adding(req, Vec::new()),
        };
        let place = self.clients.change_fanout(subscriber.conn, |fanout, conns| {
            let place = fanout.create(entry);
            fanout.subscribe(conns, place, subscriber);
            place
        });
        self.services.requests.insert(req, Awaited::Route(place));
        let receiver = Receiver::Live { shard: self.clients.shard, slot: place };
        let tenant = self.clients.tenants.ctx(tenant);
        self.services.ask().add_route(self.clients.now, req, tenant, filter, group.as_ref(), receiver);
        place
    }

    pub(crate) fn handle_route_added(&mut self, req: ReqId, result: Result<(), PortError>) {
        let place = match self.services.requests.remove(&req) {
            Some(Awaited::Route(place)) => place,
            // Only the route of a shared group can be refused.
            Some(Awaited::ReplyRoute(place)) => return self.clients.replies.route_added(place),
            _ => return,
        };
        let Some(route) = self.clients.route_mut(place) else { return };
        let waiting = match std::mem::replace(route, Route::Added) {
            Route::Adding(expected, waiting) if expected == req => waiting,
            other => {
                *route = other;
                return;
            }
        };
        if result.is_err() {
            for &(conn, _) in &waiting {
                self.clients.change_fanout(conn, |fanout, conns| fanout.unsubscribe(conns, place, conn));
            }
        }
        let result = result.map(|()| None);
        for (conn, token) in waiting {
            self.clients.with_session(conn, |session, cx, out| session.handle_subscribed(cx, token, result, out));
        }
    }

    pub(crate) fn unsubscribe(
        &mut self,
        slot: Slot,
        token: Token,
        full: &str,
        filter: &str,
        group: Option<&GroupName>,
    ) {
        let Some(conn) = self.clients.conns.get(slot) else { return };
        if conn.session.is_persistent() {
            let req = self.services.expect(Awaited::InboxUnsubscribe(slot, token));
            self.with_inbox(slot, |services, now, owner| services.unsubscribe(now, req, owner, full));
            return;
        }
        let place = match group {
            None => self.clients.fanout().find(conn.session.tenant(), filter),
            Some(group) => self.clients.fanout().find_member(slot, filter, group),
        };
        if let Some(place) = place {
            let left = self.clients.change_fanout(slot, |fanout, conns| fanout.unsubscribe(conns, place, slot));
            self.end_entry(place, left);
        }
        self.clients.with_session(slot, |session, cx, out| session.handle_unsubscribed(cx, token, out));
    }

    /// Removes the route of an entry that has lost its last subscriber.
    fn end_entry(&mut self, place: Slot, left: Option<LocalFilter>) {
        if let Some(entry) = left {
            let receiver = Receiver::Live { shard: self.clients.shard, slot: place };
            let group = entry.group.as_deref();
            self.services.ask().remove_route(self.clients.now, entry.tenant, &entry.filter, group, receiver);
            // Subscriptions that were removed while they waited for the route still get their SUBACK [MQTT-3.8.4-1]
            // [MQTT5-3.8.4-1].
            if let Route::Adding(req, waiting) = entry.route {
                self.services.requests.remove(&req);
                for (conn, token) in waiting {
                    self.clients
                        .with_session(conn, |session, cx, out| session.handle_subscribed(cx, token, Ok(None), out));
                }
            }
        }
        self.count_subscriptions();
    }

    /// Removes a connection from its shared groups.
    pub(crate) fn leave_groups(&mut self, slot: Slot) {
        // Iterate backwards, because a removal moves the last element into the gap.
        for at in (0..self.clients.conns.get(slot).map_or(0, |conn| conn.subs.len())).rev() {
            if self.listed(slot, at).is_some_and(|(_, entry)| entry.group.is_some()) {
                self.leave_listed(slot, at);
            }
        }
    }

    /// Removes up to [`REMOVALS_PER_TURN`] subscriptions of closing connections. A connection closes when it has none
    /// left.
    pub(crate) fn continue_leaving(&mut self) {
        for _ in 0..REMOVALS_PER_TURN {
            let Some(&slot) = self.clients.leaving.front() else { break };
            match self.clients.conns.get(slot).map_or(0, |conn| conn.subs.len()) {
                0 => {
                    self.clients.leaving.pop_front();
                    self.clients.mark_dirty(slot);
                }
                subscriptions => self.leave_listed(slot, subscriptions - 1),
            }
        }
    }

    /// The entry that a connection lists at `at`.
    fn listed(&self, slot: Slot, at: usize) -> Option<(Slot, &LocalFilter)> {
        let place = self.clients.fanout().place(self.clients.conns.get(slot)?.subs.get(at)?.entry)?;
        Some((place, self.clients.fanout().entry(place)?))
    }

    fn leave_listed(&mut self, slot: Slot, at: usize) {
        let Some((place, _)) = self.listed(slot, at) else { return };
        let left = self.clients.change_fanout(slot, |fanout, conns| fanout.remove(conns, slot, at));
        self.end_entry(place, left);
    }
}
