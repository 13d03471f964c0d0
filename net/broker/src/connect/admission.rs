//! Takes a client from its CONNECT until it owns its client id and has its turn. Each check runs as soon as the facts
//! that it needs are known.

use super::arrivals::Arrivals;
use crate::clients::Clients;
use crate::clients::conn::Conn;
use crate::cluster::Cluster;
use crate::disconnect::drain;
use crate::hub::Hub;
use crate::hub::port::{Awaited, Port};
use crate::mutation::Mutation;
use crate::session::decisions::{self, TopicService};
use crate::session::revocation::{Revocation, end_if_distrusted};
use bifro_core::client::Client;
use bifro_core::event::EventKind;
use bifro_core::ids::{ReqId, Slot, publisher_key};
use bifro_core::nodes::Nodes;
use bifro_core::plugin::{AuthOutcome, AuthRequest, Authenticator};
use bifro_core::time::Calendar;
use bifro_mqtt::reason::Reason;
use bifro_process::Bans;
use std::sync::Arc;

/// Admits the clients of one shard.
pub(crate) struct Admission {
    authenticator: Box<dyn Authenticator>,
    /// This machine's clock, by which credentials expire.
    clock: Calendar,
    pub(crate) bans: Option<Arc<dyn Bans>>,
    pub(crate) arrivals: Arrivals,
}

impl Admission {
    pub(crate) fn new(authenticator: Box<dyn Authenticator>, shards: u16) -> Self {
        Self { authenticator, clock: Calendar::default(), bans: None, arrivals: Arrivals::new(shards) }
    }

    pub(crate) fn set_clock(&mut self, clock: Calendar) {
        self.clock = clock;
        self.authenticator.set_calendar(clock);
    }

    /// Asks the authentication chain, which is costly, unless the client is refused anyway. Returns the answer for
    /// [`Self::handle_auth`] if there is one at once.
    pub(crate) fn authenticate(
        &mut self,
        clients: &mut Clients,
        services: &mut Port,
        nodes: &Nodes,
        slot: Slot,
        request: AuthRequest,
    ) -> Option<(ReqId, AuthOutcome)> {
        let address = request.peer.map(|peer| peer.ip());
        let is_refused = refuse_unless_serving(clients, nodes, slot)
            // A handshake uses the revocation lists from when the connection was opened.
            || end_if_distrusted(clients, slot)
            || self.refuse_if_banned(clients, slot, |bans| bans.before_authentication(&request.client_id, address));
        if is_refused {
            return None;
        }
        let req = services.expect_for_handshake(clients, slot, Awaited::Auth(slot));
        let Some(outcome) = self.authenticator.start(req, request, clients.now) else {
            clients.begin_queue_wait(slot);
            return None;
        };
        Some((req, outcome))
    }

    /// The authentication chain has answered.
    pub(crate) fn handle_auth(
        &self,
        clients: &mut Clients,
        services: &mut Port,
        revocation: &mut Revocation,
        req: ReqId,
        mut outcome: AuthOutcome,
    ) {
        let Some(Awaited::Auth(slot)) = services.requests.remove(&req) else { return };
        match &mut outcome {
            AuthOutcome::Granted(grant) => grant.expires_at = grant.expires_at.map(|date| self.clock.moment(date)),
            AuthOutcome::Refused(..) => clients.metrics.auth_failures.add(1),
            _ => {}
        }
        clients.handshake_answered(slot);
        clients.with_session(slot, |session, cx, out| session.handle_auth(cx, outcome, out));
        revocation.authenticated(clients, req, slot);
    }

    /// Assigns an authenticated client to its tenant, unless it is banned or must wait for a decision on its will.
    pub(crate) fn identify(&self, hub: &mut Hub, service: Option<&dyn TopicService>, slot: Slot, client: &Client) {
        let is_stopped = self.refuse_if_banned(&mut hub.clients, slot, |bans| bans.of_client(client))
            || service.is_some_and(|service| decisions::ask_about_will(service, &hub.clients, slot, client));
        if is_stopped {
            return;
        }
        let Some(tenant) = hub.intern_tenant(&client.tenant) else {
            return hub.clients.close(slot, Reason::SERVER_BUSY);
        };
        let key = publisher_key(hub.clients.settings.seed, &tenant.name, &client.client_id);
        hub.clients.identify(slot, &tenant, key);
    }

    /// A client owns its client id. It gets its session now, or when its [turn](super::arrivals) has come.
    pub(crate) fn handle_registered(&mut self, clients: &mut Clients, services: &mut Port, req: ReqId) {
        let Some(Awaited::Register(slot)) = services.requests.remove(&req) else { return };
        clients.handshake_answered(slot);
        let may_enter = self.arrivals.arrive(clients.now, clients.identified(slot).1, slot);
        if may_enter {
            clients.with_session(slot, |session, cx, out| session.handle_registered(cx, out));
        } else {
            clients.begin_queue_wait(slot);
        }
    }

    /// Goes on with the clients whose turn has come.
    pub(crate) fn admit_waiting(&mut self, clients: &mut Clients, cluster: &Cluster) {
        if !self.arrivals.has_turns() {
            return;
        }
        while let Some(slot) = self.arrivals.pop_due(clients.now) {
            clients.end_queue_wait(slot);
            let is_open = clients.conns.get(slot).is_some_and(|conn| !conn.closing);
            // The node may have been frozen meanwhile, or its traffic rules may have changed.
            if is_open && !refuse_if_misplaced(clients, cluster, slot) {
                clients.with_session(slot, |session, cx, out| session.handle_registered(cx, out));
            }
        }
        clients.metrics.connects_waiting.set(self.arrivals.waiting_count());
    }

    /// A session has ended. Forgets what its handshake has waited for.
    pub(crate) fn forget(&mut self, clients: &mut Clients, services: &mut Port, slot: Slot) {
        self.arrivals.remove(slot);
        let Some(req) = clients.conns.get_mut(slot).and_then(Conn::take_awaited) else { return };
        if let Some(Awaited::Auth(_)) = services.requests.remove(&req) {
            self.authenticator.cancel(req);
        }
    }

    /// The reason of a ban goes to the log, not to the client.
    fn refuse_if_banned(
        &self,
        clients: &mut Clients,
        slot: Slot,
        find: impl FnOnce(&dyn Bans) -> Option<&str>,
    ) -> bool {
        let Some(detail) = self.bans.as_deref().and_then(find) else { return false };
        clients.expel(slot, Reason::BANNED, EventKind::NotAuthorizedClient, detail, false);
        true
    }
}

/// The tenant's settings and quotas admit the client. Asks for its client id, unless it is refused or redirected.
pub(crate) fn register(clients: &mut Clients, services: &mut Port, cluster: &Cluster, slot: Slot) {
    if refuse_if_misplaced(clients, cluster, slot) {
        return;
    }
    let (client, tenant) = clients.identified(slot);
    let req = services.expect_for_handshake(clients, slot, Awaited::Register(slot));
    services.ask().register(clients.now, req, clients.conn_ref(slot), &client, clients.tenants.ctx(tenant));
}

/// Sends a client to another node at once, if this one is joining, shut out or being drained.
fn refuse_unless_serving(clients: &mut Clients, nodes: &Nodes, slot: Slot) -> bool {
    if !nodes.state.works() {
        clients.close(slot, Reason::SERVER_BUSY);
        return true;
    }
    // A client that authenticates again is connected already, and leaves at the pace of the drain.
    let is_new = clients.conns.get(slot).is_some_and(|conn| !conn.session.is_connected());
    let is_refused = is_new && nodes.my_duties().is_draining && !Mutation::AdmitWhileDraining.is_planted();
    if is_refused {
        drain::send_elsewhere(clients, nodes, slot);
    }
    is_refused
}

/// Ends a connection whose client may be on another node by now, or belongs there.
fn refuse_if_misplaced(clients: &mut Clients, cluster: &Cluster, slot: Slot) -> bool {
    cluster.stale.close_if_stale(clients, slot, true) || drain::redirect(clients, &cluster.nodes, slot)
}
