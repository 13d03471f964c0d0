//! Carries out the effects of the [`Router`](crate::publish::Router), and answers its questions.

use super::blobs;
use super::last_words::{LastStep, LastWords};
use super::peers::{Peers, ShardMessage};
use super::port::Port;
use super::remotes::Remotes;
use crate::clients::Clients;
use crate::mutation::Mutation;
use crate::publish::{Caller, Driver, Effect, LinkState, NodeRequest, Qos2Publish, ServiceRequest};
use bifro_core::absence::filter_name;
use bifro_core::blob::Blob;
use bifro_core::client::Version;
use bifro_core::event::{Event as Report, EventKind};
use bifro_core::ids::{NodeIdx, ReqId, Slot, TenantIdx};
use bifro_core::message::MessageView;
use bifro_core::ports::{ClusterView, InternalState, Matches, StoredPublish};
use bifro_core::round::Standing;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::{PublishToken, Published};
use std::rc::Rc;
use std::sync::Arc;

/// The parts of the hub that the router works with.
pub(super) struct ShardDriver<'a> {
    pub(super) clients: &'a mut Clients,
    pub(super) services: &'a mut Port,
    pub(super) remotes: &'a mut Remotes,
    pub(super) peers: &'a mut Peers,
    pub(super) last_words: &'a mut LastWords,
    pub(super) slow_receiver: Option<Slot>,
}

impl ShardDriver<'_> {
    fn answer(&mut self, conn: Slot, token: PublishToken, outcome: Published) {
        let tenant = self.clients.with_session(conn, |session, cx, out| {
            session.handle_published(cx, token, outcome, out);
            session.tenant()
        });
        if let (Some(tenant), Published::Done { .. }) = (tenant, outcome) {
            self.clients.outboxes.traffic.of(tenant).messages_received.add(1);
        }
    }

    fn close_unanswered(&mut self, conn: Slot) {
        let client = self.clients.conns.get(conn).and_then(|conn| conn.session.client());
        let detail =
            "a publish failed: the connection is closed, because an MQTT 3 client retries only after a reconnect";
        self.clients.report(&Report::of(EventKind::PubDistError, client, detail));
        // The log has the event above once for all clients, so this client's own line must give the cause too.
        let (reason, event) = (Reason::IMPLEMENTATION_SPECIFIC_ERROR, Report::of(EventKind::ByServer, None, detail));
        self.clients.put_out(conn, reason, event);
    }

    fn ask(&mut self, req: ReqId, request: ServiceRequest<'_>) {
        let (services, now) = (self.services.ask(), self.clients.now);
        match request {
            ServiceRequest::FinishInternal(internal) => services.finish_internal(now, req, internal),
            ServiceRequest::Stage { message, matches, is_retained } => {
                services.stage(now, req, message, matches, is_retained)
            }
            ServiceRequest::LoadBlob { message, from } => services.load_blob(now, req, message, Some(from), false),
            ServiceRequest::VacateInternal(internal) => services.vacate_internal(now, internal),
            ServiceRequest::PauseInternal(internal) => services.pause_internal(internal),
            ServiceRequest::Retain(tenant, request) => {
                services.ask_retain(now, req, self.clients.tenants.ctx(tenant), request)
            }
            ServiceRequest::Insert(insertion) => services.insert(now, req, insertion),
            ServiceRequest::Inbox(range, request) => services.ask_inbox(now, req, range, request),
        }
    }
}

impl Driver for ShardDriver<'_> {
    /// Inlined, so that the match costs nothing: every caller passes a known variant.
    #[inline(always)]
    fn apply(&mut self, effect: Effect<'_>) {
        match effect {
            Effect::Deliver { tenant, view: view @ MessageView { blob: Some(blob), .. }, places, .. } => {
                self.slow_receiver = self.clients.deliver_blob(tenant, view, blob, places);
            }
            Effect::Deliver { tenant, view, owned, places } => {
                self.slow_receiver = self.clients.deliver_live(tenant, view, owned, places);
            }
            Effect::DeliverToMember { tenant, message, place } => {
                let loading = blobs::load_for_member(self.clients, self.services, place, message);
                self.slow_receiver = self.clients.deliver_to_member(tenant, loading.as_ref().unwrap_or(message), place);
            }
            Effect::WaitFor { receiver, publish } => self.clients.wait_for(receiver, publish),
            Effect::Answer { conn, token, outcome } => self.answer(conn, token, outcome),
            Effect::AnswerOperator(req, outcome) => self.services.answer_operator(self.clients, req, outcome),
            Effect::CloseTakenOver(conn) => self.clients.close(conn, Reason::SESSION_TAKEN_OVER),
            Effect::CloseUnanswered(conn) => self.close_unanswered(conn),
            Effect::Detach(departure) => {
                self.last_words.leave(self.clients, self.services, LastStep::Detach(departure))
            }
            Effect::RangeSettled(token) => self.services.ask().range_settled(token),
            Effect::InternalDone(conn) => self.last_words.word_done(self.clients, self.services, conn),
            Effect::Miss(node, filter) => {
                let name = filter.map(|(tenant, id)| filter_name(&self.clients.tenants.ctx(tenant).name, id));
                if !Mutation::HideGaps.is_planted() {
                    self.services.ask().note_missed(self.clients.now, node, name);
                }
            }
            Effect::Resume(conn) => self.clients.resumable.push(conn),
            Effect::Ask(req, request) => self.ask(req, request),
            Effect::ToShard(shard, message) => self.peers.queued.push((shard, ShardMessage::Publish(message))),
            Effect::ToNode(node, number, request) => {
                self.remotes.send_request(self.clients.now, node, number, request, &self.clients.tenants);
                if let NodeRequest::Forward(forward) = request
                    && forward.view.blob.is_some()
                {
                    self.services.ask().lend_blob(self.clients.now, node, &forward.view.to_message());
                }
            }
            Effect::Reply(caller, reply) => self.remotes.send_reply(caller, reply),
            Effect::Report(report) => self.clients.report(report),
        }
    }

    fn now(&self) -> Instant {
        self.clients.now
    }

    fn next_id(&mut self) -> ReqId {
        self.services.next_id()
    }

    fn tenant(&self, tenant: TenantIdx) -> &TenantCtx {
        self.clients.tenants.ctx(tenant)
    }

    fn is_memory_exhausted(&self, tenant: TenantIdx) -> bool {
        self.clients.budget.is_exhausted(self.tenant(tenant))
    }

    #[inline(always)]
    fn cluster(&self) -> ClusterView<'_> {
        self.services.peek().cluster()
    }

    fn matches(&mut self, tenant: TenantIdx, topic: &str) -> Rc<Matches> {
        self.services.quietly().matches(tenant, topic, &mut self.clients.work)
    }

    fn make_blob(&mut self, payload: &[u8], matches: &Matches, is_retained: bool) -> Option<Arc<Blob>> {
        self.services.quietly().make_blob(payload, matches, is_retained)
    }

    fn connected(&self, conn: Slot) -> Option<Version> {
        let session = &self.clients.conns.get(conn)?.session;
        session.is_connected().then(|| session.version())
    }

    fn is_ending(&self, conn: Slot) -> bool {
        let ending = self.clients.conns.get(conn).map(|conn| conn.activity.ending);
        ending.is_some_and(|ending| ending.broken || ending.is_taken_over)
    }

    fn answers_next(&self, conn: Slot, token: PublishToken) -> bool {
        self.clients.conns.get(conn).is_some_and(|conn| conn.session.answers_next(token))
    }

    fn would_be_refused_again(&self, conn: Slot, token: PublishToken) -> bool {
        let session = self.clients.conns.get(conn).map(|conn| &conn.session);
        session.is_some_and(|it| it.is_resent(token) && self.tenant(it.tenant()).quota.has_full_receiver())
    }

    fn qos2_publish(&self, conn: Slot, token: PublishToken) -> Option<Qos2Publish> {
        let session = &self.clients.conns.get(conn).filter(|conn| conn.session.has_durable_inbox())?.session;
        let ((inbox, epoch), (packet_id, is_repeated)) = (session.inbox()?, session.qos2_publish(token)?);
        Some(Qos2Publish { inbox, epoch, packet_id: packet_id.get(), is_repeated, version: session.version() })
    }

    fn internal_state(&self, internal: StoredPublish) -> InternalState {
        self.services.peek().internal_state(internal)
    }

    fn owns_inbox(&self, conn: Slot) -> bool {
        self.services.peek().owns_inbox(conn)
    }

    fn standing(&self, tenant: TenantIdx, place: Slot, view: &MessageView<'_>) -> Standing {
        self.clients.standing(tenant, place, view)
    }

    fn slow_receiver(&self) -> Option<Slot> {
        self.slow_receiver
    }

    fn node_with(&self, nonce: u64) -> Option<NodeIdx> {
        self.services.peek().known_nodes().find(|node| node.nonce == nonce).map(|node| node.idx)
    }

    fn link(&self, node: NodeIdx) -> Option<LinkState> {
        self.remotes.state(node)
    }

    fn followed_by(&self, caller: Caller) -> u64 {
        self.services.peek().followed_by(caller.node, caller.shard)
    }
}
