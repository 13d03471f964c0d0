//! The last step before CONNACK. A persistent session attaches to its inbox. Any other discards the inbox that an
//! earlier session may have left, or replaces it by one that [stores its will](crate::disconnect::wills).

use crate::announce::presence::Presence;
use crate::announce::wills;
use crate::clients::Clients;
use crate::disconnect::wills::KeptWills;
use crate::hub::port::Port;
use crate::hub::{Hub, blobs};
use crate::publish::Event;
use bifro_core::ids::Slot;
use bifro_core::ports::{Attached, PortError};

pub(crate) fn discard(clients: &mut Clients, services: &mut Port, kept: &KeptWills, presence: &Presence, slot: Slot) {
    clients.scope_publisher_to_user(slot);
    let is_replaced = kept.request_inbox(clients, services, presence, slot);
    if !is_replaced {
        services.discard(clients, slot);
    }
}

/// No old inbox is left, so a transient session can begin.
pub(crate) fn handle_discarded(clients: &mut Clients, slot: Slot) {
    clients.handshake_answered(slot);
    clients.with_session(slot, |session, cx, out| session.handle_attached(cx, Ok(Box::default()), out));
}

pub(crate) fn handle_attached(hub: &mut Hub, slot: Slot, mut result: Result<Box<Attached>, PortError>) {
    hub.clients.handshake_answered(slot);
    if let Ok(attached) = &mut result {
        for resent in attached.in_flight.iter_mut().filter(|in_flight| !in_flight.released) {
            blobs::load_queued_blob(&mut hub.clients, &mut hub.services, slot, &mut resent.message);
        }
        if attached.is_apart {
            hub.clients.scope_publisher_to_user(slot);
        }
        wills::publish_inherited(hub, slot, attached);
        hub.route(Event::Attached(attached));
    }
    hub.clients.with_session(slot, |session, cx, out| session.handle_attached(cx, result, out));
}

/// The inbox for a transient session's will is attached, or refused. The session goes on as after a discard.
pub(crate) fn handle_will_inbox(hub: &mut Hub, kept: &mut KeptWills, slot: Slot, attached: Option<&Attached>) {
    if let Some(attached) = attached {
        wills::publish_inherited(hub, slot, attached);
        let is_stored = kept.handle_attached(slot, attached);
        if is_stored {
            return handle_discarded(&mut hub.clients, slot);
        }
    }
    hub.services.discard(&mut hub.clients, slot);
}
