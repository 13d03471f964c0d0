//! Decides whether a client that is connecting may go on.

use crate::Broker;
use crate::admin::Bans;
use crate::mutation::Mutation;
use crate::session::revocation::end_if_distrusted;
use bifro_core::client::Client;
use bifro_core::event::EventKind;
use bifro_core::ids::Slot;
use bifro_core::plugin::AuthRequest;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::Expulsion;

/// How far a CONNECT has come. Each check runs as soon as the facts that it needs are known.
#[derive(Clone, Copy)]
pub(crate) enum Stage<'a> {
    /// Authentication comes next, and is costly.
    Unauthenticated(&'a AuthRequest),
    /// The tenant and the user are known.
    Authenticated(&'a Client),
    /// The tenant's settings and quotas admit the client. Next it takes over its client id.
    Accepted,
}

impl Broker {
    /// Returns false if the client has been refused or redirected, or must wait for the authorization webhook.
    pub(crate) fn admit(&mut self, slot: Slot, stage: Stage<'_>) -> bool {
        let is_stopped = match stage {
            Stage::Unauthenticated(request) => {
                let address = request.peer.map(|peer| peer.ip());
                self.refuse_unless_working(slot)
                    || self.refuse_if_leaving(slot)
                    // A handshake uses the revocation lists from when the connection was opened.
                    || end_if_distrusted(&mut self.clients, slot)
                    || self.refuse_if_banned(slot, |bans| bans.before_authentication(&request.client_id, address))
            }
            Stage::Authenticated(client) => {
                self.refuse_if_banned(slot, |bans| bans.of_client(client))
                    || self.admin.ask_about_will(&self.clients, slot, client)
            }
            Stage::Accepted => {
                self.stale.close_if_stale(&mut self.clients, slot, true) || self.clients.redirect(&self.nodes, slot)
            }
        };
        !is_stopped
    }

    /// A client owns its client id. It gets its session now, or when its [turn](crate::connect::arrivals) has come.
    pub(crate) fn arrive(&mut self, slot: Slot) {
        let Some(conn) = self.clients.conns.get(slot) else { return };
        if self.arrivals.arrive(self.now, conn.session.tenant(), slot) {
            self.clients.with_session(slot, |session, cx, out| session.handle_registered(cx, out));
        } else {
            self.clients.begin_queue_wait(slot);
        }
    }

    /// Goes on with the clients whose turn has come.
    pub(crate) fn admit_waiting(&mut self) {
        if !self.arrivals.has_turns() {
            return;
        }
        while let Some(slot) = self.arrivals.pop_due(self.now) {
            self.clients.end_queue_wait(slot);
            let is_open = self.clients.conns.get(slot).is_some_and(|conn| !conn.closing);
            // The node may have been frozen meanwhile, or its traffic rules may have changed.
            if is_open && self.admit(slot, Stage::Accepted) {
                self.clients.with_session(slot, |session, cx, out| session.handle_registered(cx, out));
            }
        }
        self.metrics.connects_waiting.set(self.arrivals.waiting_count());
    }

    /// A node that is joining or shut out can serve nobody, and its clients should find another node at once.
    fn refuse_unless_working(&mut self, slot: Slot) -> bool {
        let is_refused = !self.nodes.state.works();
        if is_refused {
            self.clients.close(slot, Reason::SERVER_BUSY);
        }
        is_refused
    }

    /// A client that authenticates again is connected already, and leaves at the pace of the drain.
    fn refuse_if_leaving(&mut self, slot: Slot) -> bool {
        let is_new = self.clients.conns.get(slot).is_some_and(|conn| !conn.session.is_connected());
        let is_refused = self.is_leaving() && is_new && !Mutation::AdmitWhileDraining.is_planted();
        if is_refused {
            self.clients.send_elsewhere(&self.nodes, slot);
        }
        is_refused
    }

    /// The reason of a ban goes to the log, not to the client.
    fn refuse_if_banned(&mut self, slot: Slot, find: impl FnOnce(&dyn Bans) -> Option<&str>) -> bool {
        let Some(detail) = self.admin.bans.as_deref().and_then(find) else { return false };
        let (reason, kind) = (Reason::BANNED, EventKind::NotAuthorizedClient);
        let expulsion = Expulsion { reason, kind, detail, server_reference: None, publishes_will: false };
        self.clients.with_session(slot, |session, cx, out| session.expel(cx, &expulsion, out));
        true
    }
}
