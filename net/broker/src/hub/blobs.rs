//! Loads the [blobs](bifro_core::blob) of the messages that the services hand to sessions.

use super::port::{Awaited, Port};
use crate::clients::Clients;
use bifro_core::ids::Slot;
use bifro_core::message::{Message, QoS};
use bifro_core::ports::InboxMessage;
use std::sync::Arc;

/// Prepares a message for a connection. Its session queues the message until its blob, if any, is loaded.
#[inline]
pub(crate) fn load_blob(
    clients: &mut Clients,
    services: &mut Port,
    conn: Slot,
    message: &mut Arc<Message>,
    is_stored: bool,
) {
    let Some(blob) = message.blob() else { return };
    let Some(tenant) = clients.conns.get(conn).map(|conn| conn.session.tenant()) else { return };
    let (key, blob) = ((blob.id(), is_stored), clients.hold_blob(tenant, blob, is_stored));
    *message = message.view().with_blob(&blob);
    if !blob.is_pending() {
        return;
    }
    let is_first = clients.blobs.wait(key, conn);
    if is_first {
        let req = services.expect(Awaited::Blob(key));
        services.ask().load_blob(clients.now, req, message, None, is_stored);
    }
}

/// The same for the member of a group at this place. `None` if the message has no blob.
#[inline]
pub(crate) fn load_for_member(
    clients: &mut Clients,
    services: &mut Port,
    place: Slot,
    message: &Arc<Message>,
) -> Option<Arc<Message>> {
    let mut message = message.blob().map(|_| message.clone())?;
    load_blob(clients, services, clients.member_at(place)?, &mut message, false);
    Some(message)
}

#[inline]
pub(crate) fn load_queued_blob(clients: &mut Clients, services: &mut Port, conn: Slot, queued: &mut InboxMessage) {
    load_blob(clients, services, conn, &mut queued.message, queued.qos != QoS::AtMostOnce);
}
