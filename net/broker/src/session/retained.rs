//! Looks up the retained messages for a new subscription, one page at a time.

use crate::clients::Clients;
use crate::hub::blobs;
use crate::hub::port::{Awaited, Port};
use bifro_core::ids::{ReqId, Slot};
use bifro_core::ports::{RetainRequest, RetainedMessage, RetainedRest};
use bifro_core::settings::Resource;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::Token;

/// Asks for the first page, or for the one behind `rest`.
pub(crate) fn find(clients: &Clients, services: &mut Port, slot: Slot, token: Token, request: RetainRequest) {
    let conn = clients.conns.get(slot).expect("a connection outlasts its effects");
    let tenant = clients.tenants.ctx(conn.session.tenant());
    let req = services.expect(Awaited::Retained(slot, token));
    services.ask().ask_retain(clients.now, req, tenant, request);
}

/// SUBACK is sent already, so only the end of its connection tells a client that it lacks retained messages.
pub(crate) fn handle_unavailable(clients: &mut Clients, services: &mut Port, req: ReqId) {
    if let Some(Awaited::Retained(slot, _)) = services.requests.remove(&req) {
        clients.close(slot, Reason::SERVER_BUSY);
    }
}

pub(crate) fn handle_page(
    clients: &mut Clients,
    services: &mut Port,
    req: ReqId,
    mut page: Vec<RetainedMessage>,
    rest: Option<Box<RetainedRest>>,
) {
    let Some(Awaited::Retained(slot, token)) = services.requests.remove(&req) else { return };
    page.iter_mut().for_each(|retained| blobs::load_blob(clients, services, slot, &mut retained.message, false));
    let bytes = page.iter().map(|retained| retained.message.footprint_bytes() as u64).sum();
    clients.with_session(slot, |session, cx, out| {
        cx.tenant.quota.charge(Resource::TotalRetainMatchBytesPerSecond, bytes, cx.now);
        session.handle_retained(cx, token, page, rest, out);
    });
}
