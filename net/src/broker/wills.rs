//! Wills of clients without a session, kept where they outlive this process.
//!
//! A will is due when the connection ends, also if that is because its process or its node has ended: then somebody else has to know of it. A session's inbox does.
//! So a client that has a will and no session is given an inbox for as long as it is connected, in which there is nothing but the will; the client's session
//! does not know of it. Where inboxes end with the process there is no use in that.
//!
//! ```text
//! Discard ── has a will ──► Attach (Clean Start, expires at once) ──► kept ── the connection ends ──► Detach ──► client id given up
//!    └── has none, or the inbox is refused ──► Discard
//! ```

use super::Broker;
use super::completion::Awaited;
use bifro_core::ids::{ConnRef, RangeIdx, Slot};
use bifro_core::ports::{AttachTerms, Attached, DetachState, InHand, InboxOwner, PortError, Services};
use hashbrown::HashMap;

/// Where wills are kept.
#[derive(Debug, Default)]
pub(super) struct KeptWills {
    /// Places and epochs of the inboxes, by connection.
    places: HashMap<Slot, ((RangeIdx, Slot), u64)>,
    /// Inboxes do not outlive this process.
    is_useless: bool,
}

impl<S: Services> Broker<S> {
    /// Asks for an inbox for the will of a client without a session. False if it has none, or there is no use in it.
    pub(super) fn keep_will(&mut self, slot: Slot) -> bool {
        let will = self.clients.conns.get(slot).and_then(|conn| conn.session.future_will());
        let (Some(will), Some((client, tenant)), false) = (will, self.clients.identity(slot), self.wills.is_useless)
        else {
            return false;
        };
        let tenant = self.clients.tenants.ctx(tenant).clone();
        let (req, conn) = (self.await_answer(slot, Awaited::KeepWill(slot)), self.conn_ref(slot));
        let terms = AttachTerms { clean_start: true, expiry_s: 0, will: Some(will) };
        self.services.ask().attach(self.now, req, conn, &client, &tenant, terms);
        true
    }

    /// The answer: the session goes on as if what there was had been discarded.
    pub(super) fn will_kept(&mut self, slot: Slot, result: Result<Box<Attached>, PortError>) {
        self.handshake_answered(slot);
        match result.map(|attached| (attached.inbox, attached.epoch, attached.durable)) {
            Ok((Some(place), epoch, true)) => {
                self.wills.places.insert(slot, (place, epoch));
                let empty = Ok(Box::<Attached>::default());
                self.clients.with_session(slot, |session, cx, out| session.handle_attached(cx, empty, out));
            }
            Ok((_, _, is_durable)) => {
                self.wills.is_useless |= !is_durable;
                self.discard(slot);
            }
            Err(_) => self.discard(slot),
        }
    }

    /// Another node leads the inbox of a connection's will, if that is kept.
    pub(super) fn will_moved(&mut self, conn: ConnRef) {
        self.with_kept_will(conn.slot, |services, now, owner| services.reattach(now, owner, InHand::default()));
    }

    /// The connection has ended, and what was to be published is: the client id is given up when the will is forgotten. False if none was kept.
    pub(super) fn forget_will(&mut self, slot: Slot) -> bool {
        let (Some((client, tenant)), true) = (self.clients.identity(slot), self.wills.places.contains_key(&slot))
        else {
            return false;
        };
        let (req, conn) = (self.services.next_id(), self.conn_ref(slot));
        self.services.requests.insert(req, Awaited::Leave { conn, client, tenant });
        self.with_kept_will(slot, |services, now, owner| services.detach(now, req, owner, DetachState::default()));
        self.wills.places.remove(&slot);
        true
    }

    fn with_kept_will(&mut self, slot: Slot, call: impl FnOnce(&mut S, bifro_core::time::Instant, InboxOwner<'_>)) {
        let (Some(&(inbox, epoch)), Some((client, tenant))) =
            (self.wills.places.get(&slot), self.clients.identity(slot))
        else {
            return;
        };
        let owner = InboxOwner { conn: self.conn_ref(slot), client: &client, tenant, inbox, epoch };
        call(self.services.ask(), self.now, owner);
    }
}
