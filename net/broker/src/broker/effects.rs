//! Carries out the effects of sessions.

use crate::broker::completions::{Awaited, Requests};
use crate::clients::conn::Conn;
use crate::connect::admission::Stage;
use crate::disconnect::ending::LastStep;
use crate::publish::{Departure, Event, HandedBack};
use crate::session::subscriptions::Subscription;
use crate::{Broker, ShardMessage};
use bifro_core::ids::{InboxSeq, ReqId, Slot, publisher_key};
use bifro_core::jobs::Fate;
use bifro_core::plugin::AuthRequest;
use bifro_core::ports::{AttachTerms, DetachState, InboxOwner, Origin};
use bifro_core::tenant::{TenantCtx, TenantName};
use bifro_core::time::Instant;
use bifro_mqtt::packet::PacketId;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::{Closed, Effect, Identity, PublishToken};
use bifro_services::RangeServices;
use std::sync::Arc;

impl Requests<'_> {
    pub(crate) fn attach(&mut self, slot: Slot, awaited: Awaited, terms: AttachTerms) {
        let Some((client, tenant)) = self.clients.identity(slot) else { return };
        let req = self.await_answer(slot, awaited);
        let conn = self.clients.conn_ref(slot);
        self.services.ask().attach(self.clients.now, req, conn, &client, self.clients.tenants.ctx(tenant), terms);
    }

    pub(crate) fn discard(&mut self, slot: Slot) {
        let Some((client, tenant)) = self.clients.identity(slot) else { return };
        let req = self.await_answer(slot, Awaited::Discard(slot));
        self.services.ask().discard(self.clients.now, req, &client, self.clients.tenants.ctx(tenant));
    }

    /// Calls the services on behalf of the connection's inbox.
    pub(crate) fn with_inbox(&mut self, slot: Slot, call: impl FnOnce(&mut RangeServices, Instant, InboxOwner<'_>)) {
        let conn_ref = self.clients.conn_ref(slot);
        let Some(conn) = self.clients.conns.get(slot) else { return };
        let (Some(client), Some((inbox, epoch))) = (conn.session.client(), conn.session.inbox()) else { return };
        let owner = InboxOwner { conn: conn_ref, client, tenant: conn.session.tenant(), inbox, epoch };
        call(self.services.ask(), self.clients.now, owner);
    }

    /// Returns the id for the one request that a handshake waits for. It is forgotten if the session ends first.
    fn await_answer(&mut self, slot: Slot, awaited: Awaited) -> ReqId {
        let req = self.services.expect(awaited);
        if let Some(conn) = self.clients.conns.get_mut(slot) {
            conn.await_answer(req);
        }
        req
    }
}

impl Broker {
    pub(crate) fn carry_out(&mut self, slot: Slot, effect: Effect) {
        match effect {
            Effect::Authenticate(request) => self.authenticate(slot, *request),
            Effect::Identify(identity) => self.identify(slot, &identity),
            Effect::Register => self.register(slot),
            Effect::Attach(terms) => self.requests().attach(slot, Awaited::Attach(slot), terms),
            Effect::Discard => {
                self.clients.scope_publisher_to_user(slot);
                if !self.keep_will(slot) {
                    self.requests().discard(slot);
                }
            }
            Effect::Subscribe { token, full, filter, group, options, .. } => {
                if self.admit_worker(slot, token, &filter, options.qos, group.is_some()) {
                    self.requests().subscribe(slot, Subscription { token, full, filter, group, options });
                }
            }
            Effect::Unsubscribe { token, full, filter, group } => {
                self.workers.review_if_known(slot);
                self.requests().unsubscribe(slot, token, &full, &filter, group.as_ref());
            }
            Effect::Applied(code) => self.admin.subscription_changed(slot, code),
            Effect::FindRetained { token, filter, rest } => {
                let Some(conn) = self.clients.conns.get(slot) else { return };
                let tenant = self.clients.tenants.ctx(conn.session.tenant());
                let req = self.services.expect(Awaited::Retained(slot, token));
                match rest {
                    None => self.services.ask().find(self.now, req, tenant, &filter),
                    Some(rest) => self.services.ask().find_more(self.now, req, tenant, &filter, &rest),
                }
            }
            Effect::PublishWill(will) => self.release_will(slot, will),
            Effect::Commit(done) => self.commit(slot, done),
            Effect::HandBack(seqs) => {
                let req = self.services.next_id();
                self.requests().with_inbox(slot, |services, now, owner| services.hand_back(now, req, owner, seqs));
            }
            Effect::CommitRetained => self.requests().with_inbox(slot, RangeServices::commit_retained),
            Effect::FindBacklog => self.requests().with_inbox(slot, RangeServices::find_backlog),
            Effect::JobEnded(ticket, fate) => self.finish_jobs(slot, std::iter::once(ticket), fate),
            Effect::Reattach(in_hand) => {
                self.metrics.inboxes_moved.add(1);
                self.requests().with_inbox(slot, |services, now, owner| services.reattach(now, owner, in_hand));
            }
            Effect::Hold { seq, packet_id } => {
                let req = self.services.expect(Awaited::Held(slot, packet_id));
                self.requests().with_inbox(slot, |services, now, owner| services.hold(now, req, owner, seq));
            }
            Effect::Release { packet_id } => {
                let Some((inbox, epoch)) = self.clients.conns.get(slot).and_then(|conn| conn.session.inbox()) else {
                    return;
                };
                let req = self.services.expect(Awaited::Released(slot, packet_id));
                self.services.ask().release(self.now, req, Origin::new(inbox, epoch, packet_id.get(), 0));
            }
            Effect::Detach { state, undecided } => self.detach(slot, *state, undecided),
            Effect::Redeliver { filter, group, message } => {
                let Some((_, tenant)) = self.clients.identity(slot) else { return };
                if self.clients.conns.get(slot).is_some_and(|conn| !conn.session.is_connected()) {
                    // It must not be chosen as a member again.
                    self.requests().leave_groups(slot);
                }
                self.route(Event::HandedBack(HandedBack { tenant, filter, group, message, stored: None }));
            }
            Effect::Unregister => self.release_client_id(slot),
            Effect::Reidentified(_) => {
                self.resume_worker(slot);
                self.clients.schedule(slot);
            }
            Effect::Close(closed) => self.session_closed(slot, closed),
            Effect::Connected => self.session_connected(slot),
            Effect::WantsSys => {
                if let Some((client, _)) = self.clients.identity(slot) {
                    (self.wants_sys)(&client.tenant);
                }
            }
            Effect::Event(event) => self.clients.report(event),
        }
    }

    fn commit(&mut self, slot: Slot, mut done: Vec<InboxSeq>) {
        self.finish_jobs(slot, done.extract_if(.., |seq| seq.is_ticket()), Fate::Done);
        if !done.is_empty() {
            self.requests().with_inbox(slot, |services, now, owner| services.commit(now, owner, done));
        }
    }

    fn session_connected(&mut self, slot: Slot) {
        self.arrivals.note_connected(self.now, slot);
        self.resume_worker(slot);
        self.publish_presence(slot, None);
    }

    fn authenticate(&mut self, slot: Slot, request: AuthRequest) {
        if !self.admit(slot, Stage::Unauthenticated(&request)) {
            return;
        }
        let req = self.requests().await_answer(slot, Awaited::Auth(slot));
        if let Some(outcome) = self.authenticator.start(req, request, self.now) {
            self.handle_auth(req, outcome);
        } else {
            self.clients.begin_queue_wait(slot);
        }
    }

    /// Looks up a tenant by name. A new one is first announced to this shard's services and to the other shards.
    pub(crate) fn intern_tenant(&mut self, name: &TenantName) -> Option<Arc<TenantCtx>> {
        let (tenant, new) = self.clients.tenants.intern(name)?;
        if new {
            self.services.ask().set_tenant(tenant.clone());
            self.broadcast(|| ShardMessage::Tenant(tenant.clone()));
        }
        Some(tenant)
    }

    pub(crate) fn identify(&mut self, slot: Slot, identity: &Identity) {
        if !self.admit(slot, Stage::Authenticated(&identity.client)) {
            return;
        }
        let Some(tenant) = self.intern_tenant(&identity.client.tenant) else {
            self.clients.close(slot, Reason::SERVER_BUSY);
            return;
        };
        let key = publisher_key(self.settings.seed, &tenant.name, &identity.client.client_id);
        self.clients.identify(slot, &tenant, key);
    }

    fn register(&mut self, slot: Slot) {
        if !self.admit(slot, Stage::Accepted) {
            return;
        }
        let Some((client, tenant)) = self.clients.identity(slot) else { return };
        let req = self.requests().await_answer(slot, Awaited::Register(slot));
        let conn = self.clients.conn_ref(slot);
        self.services.ask().register(self.now, req, conn, &client, self.clients.tenants.ctx(tenant));
    }

    /// Detaches a session from its inbox, as soon as its QoS 2 publishes are decided.
    fn detach(&mut self, slot: Slot, mut state: DetachState, undecided: Vec<(PublishToken, PacketId)>) {
        state.will = self.wills.take_for_leader(slot).or(state.will);
        let Some((client, tenant)) = self.clients.identity(slot) else { return };
        let Some(conn) = self.clients.conns.get_mut(slot) else { return };
        let Some((inbox, epoch)) = conn.session.inbox() else { return };
        conn.activity.to_mut().ending.leaving = true;
        let departure = Departure { conn: self.clients.conn_ref(slot), client, tenant, inbox, epoch, state, undecided };
        self.await_presence(slot);
        self.route(Event::Departing(Box::new(departure)));
    }

    /// Releases the client id now, unless the session is detaching from an inbox. Then it is released after the detach.
    fn release_client_id(&mut self, slot: Slot) {
        let Some((client, tenant)) = self.clients.identity(slot) else { return };
        if self.clients.conns.get(slot).is_some_and(|conn| conn.activity.ending.leaving) {
            return;
        }
        self.await_presence(slot);
        if !self.forget_will(slot) {
            let conn = self.clients.conn_ref(slot);
            self.endings.leave(&self.clients, &mut self.services, LastStep::ReleaseClientId(conn, client, tenant));
        }
    }

    fn session_closed(&mut self, slot: Slot, closed: Closed) {
        self.metrics.disconnects.add(1);
        self.arrivals.remove(slot);
        match closed {
            Closed::Refused(_) => self.metrics.connects_refused.add(1),
            Closed::Violation(_) => self.metrics.protocol_violations.add(1),
            Closed::ByClient => {
                if let Some(conn) = self.clients.conns.get_mut(slot) {
                    conn.activity.to_mut().ending.disconnect_received = conn.staged.is_none();
                }
            }
            Closed::Transport | Closed::Server(_) => {}
        }
        let awaiting = self.clients.conns.get_mut(slot).and_then(Conn::take_awaited);
        if let Some((req, Awaited::Auth(_))) =
            awaiting.and_then(|req| Some((req, self.services.requests.remove(&req)?)))
        {
            self.authenticator.cancel(req);
        }
        let released = self.clients.slow.remove(slot);
        self.caught_up(released);
        self.route(Event::Closed(slot));
        self.requests().leave_groups(slot);
        if self.clients.conns.get(slot).is_some_and(|conn| !conn.subs.is_empty()) {
            self.clients.leaving.push_back(slot);
        }
        self.admin.abandon_changes(slot);
        self.remove_worker(slot, closed);
        self.publish_presence(slot, Some(closed));
        self.clients.observe_end(slot, closed);
        self.clients.begin_closing(slot);
    }
}
