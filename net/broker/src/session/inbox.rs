//! Passes the messages of an inbox to its connected session, and the session's QoS 2 steps to the inbox.

use crate::clients::Clients;
use crate::hub::blobs;
use crate::hub::port::{Awaited, Port};
use bifro_core::ids::{InboxSeq, Slot};
use bifro_core::ports::{InboxAnswer, InboxRequest, Origin};
use bifro_mqtt::packet::PacketId;
use bifro_mqtt::reason::Reason;

/// Takes what an inbox tells the owner of its session.
#[inline(always)]
pub(crate) fn tell_owner(clients: &mut Clients, services: &mut Port, slot: Slot, answer: InboxAnswer) {
    match answer {
        InboxAnswer::Push(mut messages) => {
            messages.iter_mut().for_each(|queued| blobs::load_queued_blob(clients, services, slot, queued));
            clients.work += messages.len();
            clients.with_session(slot, |session, cx, out| session.handle_inbox(cx, messages, out));
        }
        InboxAnswer::Lost => {
            clients.metrics.inboxes_lost.add(1);
            clients.close(slot, Reason::SERVER_BUSY);
        }
        answer => {
            clients.with_session(slot, |session, cx, out| session.handle_answer(cx, &answer, out));
        }
    }
}

/// The client has sent PUBREC.
pub(crate) fn hold(clients: &Clients, services: &mut Port, slot: Slot, seq: InboxSeq, packet_id: PacketId) {
    let req = services.expect(Awaited::Held(slot, packet_id));
    services.ask_inbox(clients, slot, req, |owner| InboxRequest::Hold { owner, seq });
}

/// The client has sent PUBREL.
pub(crate) fn release(clients: &Clients, services: &mut Port, slot: Slot, packet_id: PacketId) {
    let inbox = clients.conns.get(slot).and_then(|conn| conn.session.inbox());
    let (inbox, epoch) = inbox.expect("only a durable inbox stores packet identifiers");
    let req = services.expect(Awaited::Released(slot, packet_id));
    let origin = Origin::new(inbox, epoch, packet_id.get(), 0);
    services.ask().ask_inbox(clients.now, req, inbox.0, InboxRequest::Release(origin));
}
