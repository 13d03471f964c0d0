//! What follows the end of a session: it detaches from its inbox, releases its client id, and leaves the router.

use super::wills::KeptWills;
use crate::announce::presence::Presence;
use crate::hub::Hub;
use crate::hub::last_words::LastStep;
use crate::publish::{Departure, Event};
use crate::session::subscriptions;
use bifro_core::client::Client;
use bifro_core::ids::{ConnRef, Slot, TenantIdx};
use bifro_core::ports::DetachState;
use bifro_mqtt::packet::PacketId;
use bifro_mqtt::session::{Closed, PublishToken};

/// Detaches a session from its inbox, as soon as its QoS 2 publishes are decided.
pub(crate) fn detach(
    hub: &mut Hub,
    wills: &mut KeptWills,
    presence: &Presence,
    slot: Slot,
    mut state: DetachState,
    undecided: Vec<(PublishToken, PacketId)>,
) {
    state.will = wills.take_for_leader(slot).or(state.will);
    let (client, tenant) = hub.clients.identified(slot);
    let conn = hub.clients.conns.get_mut(slot).expect("a connection outlasts its effects");
    let (inbox, epoch) = conn.session.inbox().expect("only a session with an inbox detaches");
    conn.activity.to_mut().ending.leaving = true;
    let departure = Departure { conn: hub.clients.conn_ref(slot), client, tenant, inbox, epoch, state, undecided };
    presence.await_end(&hub.clients, &mut hub.last_words, slot);
    hub.route(Event::Departing(Box::new(departure)));
}

pub(crate) fn handle_detached(hub: &mut Hub, conn: ConnRef, client: Client, tenant: TenantIdx) {
    hub.route(Event::Detached(conn.slot));
    hub.last_words.leave(&hub.clients, &mut hub.services, LastStep::ReleaseClientId(conn, client, tenant));
}

/// Releases the client id now, unless the session or its will has an inbox. Then [`handle_detached`] releases it.
pub(crate) fn release_client_id(hub: &mut Hub, wills: &mut KeptWills, presence: &Presence, slot: Slot) {
    if hub.clients.conns.get(slot).is_some_and(|conn| conn.activity.ending.leaving) {
        return;
    }
    presence.await_end(&hub.clients, &mut hub.last_words, slot);
    if let Some(departure) = wills.take_departure(&hub.clients, slot) {
        hub.route(Event::Departing(departure));
    } else {
        let ((client, tenant), conn) = (hub.clients.identified(slot), hub.clients.conn_ref(slot));
        hub.last_words.leave(&hub.clients, &mut hub.services, LastStep::ReleaseClientId(conn, client, tenant));
    }
}

/// Counts a session that has ended. It holds up no publish any more, and begins to leave its subscriptions.
pub(crate) fn handle_closed(hub: &mut Hub, slot: Slot, closed: Closed) {
    let clients = &mut hub.clients;
    let conn = clients.conns.get_mut(slot).expect("a connection outlasts its effects");
    clients.metrics.disconnects.add(1);
    match closed {
        Closed::Refused(_) => clients.metrics.connects_refused.add(1),
        Closed::Violation(_) => clients.metrics.protocol_violations.add(1),
        Closed::ByClient => conn.activity.to_mut().ending.disconnect_received = conn.staged.is_none(),
        Closed::Transport | Closed::Server(_) => {}
    }
    let released = clients.slow.remove(slot);
    hub.caught_up(released);
    hub.route(Event::Closed(slot));
    subscriptions::leave_groups(&mut hub.clients, &mut hub.services, slot);
    if hub.clients.conns.get(slot).is_some_and(|conn| !conn.subs.is_empty()) {
        hub.clients.leaving.push_back(slot);
    }
}
