//! Subscribing and unsubscribing. A persistent session's subscriptions are in its inbox. Those of other sessions are in
//! the shard's fan-out table, and dist has one route for each filter in that table.

use crate::clients::Clients;
use crate::clients::fanout::{LocalFilter, Route, Subscriber};
use crate::hub::Hub;
use crate::hub::port::{Awaited, Port};
use crate::publish::Event;
use bifro_core::ids::{ReqId, Slot, TenantIdx};
use bifro_core::message::Message;
use bifro_core::ports::{GroupName, HandedBack, InboxRequest, PortError, Receiver, SubOptions};
use bifro_mqtt::session::{Token, split_filter};
use std::rc::Rc;
use std::sync::Arc;

/// Subscriptions of closed connections that are removed per turn. Each takes a few microseconds.
const REMOVALS_PER_TURN: usize = if cfg!(test) { 2 } else { 2_048 };

pub(crate) fn subscribe(
    clients: &mut Clients,
    services: &mut Port,
    slot: Slot,
    token: Token,
    full: Box<str>,
    options: SubOptions,
) {
    let conn = clients.conns.get(slot).expect("a connection outlasts its effects");
    if conn.session.is_persistent() {
        let req = services.expect(Awaited::InboxSubscribe(slot, token));
        let wants_retained = conn.session.wants_retained(token);
        let request = |owner| InboxRequest::Subscribe { owner, filter: full, options, wants_retained };
        return services.ask_inbox(clients, slot, req, request);
    }
    let tenant = conn.session.tenant();
    let (filter, group) = split_filter(&full);
    let subscriber = Subscriber::new(slot, options, conn.session.publisher_key());
    let place = match clients.fanout().find(tenant, slot, filter, group.as_ref()) {
        Some(place) => {
            clients.change_fanout(slot, |fanout, conns| {
                if !fanout.replace(conns, place, slot, options) {
                    fanout.subscribe(conns, place, subscriber);
                }
            });
            place
        }
        None => subscribe_first(clients, services, tenant, filter, group, subscriber),
    };
    count_subscriptions(clients);
    match clients.route_mut(place).expect("the entry has a subscriber") {
        Route::Adding(_, waiting) => waiting.push((slot, token)),
        Route::Added => {
            clients.with_session(slot, |session, cx, out| session.handle_subscribed(cx, token, Ok(None), out));
        }
    }
}

fn count_subscriptions(clients: &Clients) {
    clients.metrics.subscriptions.set(clients.fanout().subscriptions() as u64);
    clients.metrics.subscription_bytes.set(clients.fanout().bytes() as u64);
}

/// Adds the first subscriber of a filter on this shard, and requests a route from dist.
fn subscribe_first(
    clients: &mut Clients,
    services: &mut Port,
    tenant: TenantIdx,
    filter: &str,
    group: Option<GroupName>,
    subscriber: Subscriber,
) -> Slot {
    let req = services.next_id();
    let entry = LocalFilter {
        tenant,
        filter: Rc::from(filter),
        group: group.clone().map(Rc::new),
        subscribers: Vec::new(),
        route: Route::Adding(req, Vec::new()),
    };
    let place = clients.change_fanout(subscriber.conn, |fanout, conns| {
        let place = fanout.create(entry);
        fanout.subscribe(conns, place, subscriber);
        place
    });
    services.requests.insert(req, Awaited::Route(place));
    let receiver = Receiver::Live { shard: clients.shard, slot: place };
    let tenant = clients.tenants.ctx(tenant);
    services.ask().add_route(clients.now, req, tenant, filter, group.as_ref(), receiver);
    place
}

pub(crate) fn handle_route_added(
    clients: &mut Clients,
    services: &mut Port,
    req: ReqId,
    result: Result<(), PortError>,
) {
    let place = match services.requests.remove(&req) {
        Some(Awaited::Route(place)) => place,
        // Only the route of a shared group can be refused.
        Some(Awaited::ReplyRoute(place)) => return clients.replies.route_added(place),
        _ => return,
    };
    let Some(route) = clients.route_mut(place) else { return };
    let waiting = match std::mem::replace(route, Route::Added) {
        Route::Adding(expected, waiting) if expected == req => waiting,
        other => {
            *route = other;
            return;
        }
    };
    if result.is_err() {
        for &(conn, _) in &waiting {
            clients.change_fanout(conn, |fanout, conns| fanout.unsubscribe(conns, place, conn));
        }
    }
    let result = result.map(|()| None);
    for (conn, token) in waiting {
        clients.with_session(conn, |session, cx, out| session.handle_subscribed(cx, token, result, out));
    }
}

pub(crate) fn unsubscribe(clients: &mut Clients, services: &mut Port, slot: Slot, token: Token, full: &str) {
    let conn = clients.conns.get(slot).expect("a connection outlasts its effects");
    if conn.session.is_persistent() {
        let req = services.expect(Awaited::InboxUnsubscribe(slot, token));
        services.ask_inbox(clients, slot, req, |owner| InboxRequest::Unsubscribe { owner, filter: full.into() });
        return;
    }
    let (filter, group) = split_filter(full);
    if let Some(place) = clients.fanout().find(conn.session.tenant(), slot, filter, group.as_ref()) {
        let left = clients.change_fanout(slot, |fanout, conns| fanout.unsubscribe(conns, place, slot));
        end_entry(clients, services, place, left);
    }
    clients.with_session(slot, |session, cx, out| session.handle_unsubscribed(cx, token, out));
}

/// Removes the route of an entry that has lost its last subscriber.
fn end_entry(clients: &mut Clients, services: &mut Port, place: Slot, left: Option<LocalFilter>) {
    if let Some(entry) = left {
        let receiver = Receiver::Live { shard: clients.shard, slot: place };
        let group = entry.group.as_deref();
        services.ask().remove_route(clients.now, entry.tenant, &entry.filter, group, receiver);
        // Subscriptions that were removed while they waited for the route still get their SUBACK [MQTT-3.8.4-1]
        // [MQTT5-3.8.4-1].
        if let Route::Adding(req, waiting) = entry.route {
            services.requests.remove(&req);
            for (conn, token) in waiting {
                clients.with_session(conn, |session, cx, out| session.handle_subscribed(cx, token, Ok(None), out));
            }
        }
    }
    count_subscriptions(clients);
}

/// Offers a message that a member of a shared group will not take to the other members.
pub(crate) fn redeliver(hub: &mut Hub, slot: Slot, filter: Box<str>, group: GroupName, message: Arc<Message>) {
    let (_, tenant) = hub.clients.identified(slot);
    if hub.clients.conns.get(slot).is_some_and(|conn| !conn.session.is_connected()) {
        // It must not be chosen as a member again.
        leave_groups(&mut hub.clients, &mut hub.services, slot);
    }
    hub.route(Event::HandedBack(HandedBack { tenant, filter, group, message, stored: None }));
}

/// Removes a connection from its shared groups.
pub(crate) fn leave_groups(clients: &mut Clients, services: &mut Port, slot: Slot) {
    // Iterate backwards, because a removal moves the last element into the gap.
    for at in (0..clients.conns.get(slot).map_or(0, |conn| conn.subs.len())).rev() {
        if listed(clients, slot, at).is_some_and(|(_, entry)| entry.group.is_some()) {
            leave_listed(clients, services, slot, at);
        }
    }
}

/// Removes up to [`REMOVALS_PER_TURN`] subscriptions of closing connections. A connection closes when it has none
/// left.
pub(crate) fn continue_leaving(clients: &mut Clients, services: &mut Port) {
    for _ in 0..REMOVALS_PER_TURN {
        let Some(&slot) = clients.leaving.front() else { break };
        match clients.conns.get(slot).map_or(0, |conn| conn.subs.len()) {
            0 => {
                clients.leaving.pop_front();
                clients.mark_dirty(slot);
            }
            subscriptions => leave_listed(clients, services, slot, subscriptions - 1),
        }
    }
}

/// The entry that a connection lists at `at`.
fn listed(clients: &Clients, slot: Slot, at: usize) -> Option<(Slot, &LocalFilter)> {
    let place = clients.fanout().place(clients.conns.get(slot)?.subs.get(at)?.entry)?;
    Some((place, clients.fanout().entry(place)?))
}

fn leave_listed(clients: &mut Clients, services: &mut Port, slot: Slot, at: usize) {
    let Some((place, _)) = listed(clients, slot, at) else { return };
    let left = clients.change_fanout(slot, |fanout, conns| fanout.remove(conns, slot, at));
    end_entry(clients, services, place, left);
}
