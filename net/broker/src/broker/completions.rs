//! Dispatches each completion of the ports to its requester.

use crate::admin::Retention;
use crate::announce::delayed::Due;
use crate::announce::rights::Undecided;
use crate::clients::BlobKey;
use crate::clients::Clients;
use crate::disconnect::ending::LastStep;
use crate::publish::{Departure, Event, HandedBack};
use crate::{Broker, Mutation};
use bifro_core::admin::Reply;
use bifro_core::blob::Blob;
use bifro_core::client::Client;
use bifro_core::ids::{ConnRef, InboxSeq, ReqId, Slot, TenantIdx};
use bifro_core::plugin::AuthOutcome;
use bifro_core::ports::{
    Attached, Completion, InboxMessage, InboxOwner, Matches, Out, PortError, RetainedMessage, RetainedRest,
    StoredPublish, Subscribed,
};
use bifro_core::settings::Resource;
use bifro_core::time::Instant;
use bifro_mqtt::packet::PacketId;
use bifro_mqtt::reason::Reason;
use bifro_mqtt::session::Token;
use bifro_services::{Message, RangeServices};
use hashbrown::HashMap;
use std::rc::Rc;
use std::sync::Arc;

/// What an open request is for.
#[derive(Debug)]
pub(crate) enum Awaited {
    /// A session is being authenticated.
    Auth(Slot),
    /// A session registers as the owner of its client id.
    Register(Slot),
    /// A session attaches to its inbox.
    Attach(Slot),
    /// A transient session discards an old inbox.
    Discard(Slot),
    /// A transient session stores its will, which also discards an old inbox.
    KeepWill(Slot),
    /// A session detaches from its inbox, and then releases its client id.
    Leave { conn: ConnRef, client: Client, tenant: TenantIdx },
    /// Subscriptions that wait for the route of this place of the fan-out table.
    Route(Slot),
    /// Requests that wait for the route of this listener for replies.
    ReplyRoute(Slot),
    /// A persistent session's subscription.
    InboxSubscribe(Slot, Token),
    /// A persistent session's unsubscription.
    InboxUnsubscribe(Slot, Token),
    /// A session's lookup of retained messages.
    Retained(Slot, Token),
    /// A session's inbox records a PUBREC.
    Held(Slot, PacketId),
    /// A session's inbox releases a packet identifier.
    Released(Slot, PacketId),
    /// Connections wait for this blob.
    Blob(BlobKey),
    /// The blob of a delayed message is loaded.
    DelayedBlob(TenantIdx, Due),
    /// The blob of an operator's retained message is staged.
    OperatorBlob(Box<Retention>),
    /// An operator sets a retained message.
    OperatorRetain(Reply<Result<(), PortError>>),
}

/// The services, and the requests that sessions have open with them.
pub(crate) struct Port {
    services: RangeServices,
    /// The services were called since they were last drained. Draining costs more than delivering a message, and most
    /// messages do not involve them.
    asked: bool,
    out: Out<Message>,
    pub(crate) requests: HashMap<ReqId, Awaited>,
    last_id: u64,
}

impl Port {
    pub(crate) fn new(services: RangeServices) -> Self {
        Self { services, asked: false, out: Out::default(), requests: HashMap::new(), last_id: 0 }
    }

    /// Returns the services and marks them to be drained.
    pub(crate) const fn ask(&mut self) -> &mut RangeServices {
        self.asked = true;
        &mut self.services
    }

    pub(crate) const fn peek(&self) -> &RangeServices {
        &self.services
    }

    pub(crate) fn matches(&mut self, tenant: TenantIdx, topic: &str, work: &mut usize) -> Rc<Matches> {
        self.services.matches(tenant, topic, work)
    }

    pub(crate) fn make_blob(&mut self, payload: &[u8], matches: &Matches, is_retained: bool) -> Option<Arc<Blob>> {
        self.services.make_blob(payload, matches, is_retained)
    }

    pub(crate) const fn next_id(&mut self) -> ReqId {
        self.last_id += 1;
        ReqId(self.last_id)
    }

    /// Returns the id for a new request.
    pub(crate) fn expect(&mut self, awaited: Awaited) -> ReqId {
        let req = self.next_id();
        self.requests.insert(req, awaited);
        req
    }

    /// Detaches a closed connection from its inbox, or releases its client id. The release follows a detach.
    pub(crate) fn leave(&mut self, clients: &Clients, step: LastStep) {
        match step {
            LastStep::Detach(departure) => {
                let Departure { conn, client, tenant, inbox, epoch, state, .. } = *departure;
                let req = self.expect(Awaited::Leave { conn, client: client.clone(), tenant });
                self.ask().detach(clients.now, req, InboxOwner { conn, client: &client, tenant, inbox, epoch }, state);
            }
            LastStep::ReleaseClientId(conn, client, tenant) => {
                self.ask().unregister(clients.now, conn, &client, clients.tenants.ctx(tenant));
            }
        }
    }

    /// Calls [`RangeServices::begin_turn`] and records whether there is output to drain.
    pub(crate) fn begin_turn(&mut self, now: Instant) {
        self.asked |= self.services.begin_turn(now);
    }

    pub(crate) fn note_idle(&mut self, now: Instant) {
        self.services.note_idle(now);
    }

    /// Calls [`RangeServices::poll`] and records whether there is output to drain.
    pub(crate) fn poll(&mut self, now: Instant) -> bool {
        let worked = self.services.poll(now);
        self.asked |= worked;
        worked
    }

    /// Calls [`RangeServices::end_turn`] and returns whether there is output to drain.
    pub(crate) fn end_turn(&mut self, now: Instant) -> bool {
        self.asked |= self.services.end_turn(now);
        self.asked
    }

    pub(crate) fn skip_internal(&mut self, now: Instant, stored: StoredPublish) {
        let req = self.next_id();
        self.ask().finish_internal(now, req, stored);
    }
}

/// What it takes to pass the requests of sessions to the services, and the answers back.
pub(crate) struct Requests<'a> {
    pub(crate) clients: &'a mut Clients,
    pub(crate) services: &'a mut Port,
}

impl Requests<'_> {
    /// SUBACK is sent already, so only the end of its connection tells a client that it lacks retained messages.
    fn handle_retained_unavailable(&mut self, req: ReqId) {
        if let Some(Awaited::Retained(slot, _)) = self.services.requests.remove(&req) {
            self.clients.close(slot, Reason::SERVER_BUSY);
        }
    }

    fn handle_retained(&mut self, req: ReqId, mut page: Vec<RetainedMessage>, rest: Option<Box<RetainedRest>>) {
        let Some(Awaited::Retained(slot, token)) = self.services.requests.remove(&req) else { return };
        page.iter_mut().for_each(|retained| self.load_blob(slot, &mut retained.message, false));
        let bytes = page.iter().map(|retained| retained.message.footprint_bytes() as u64).sum();
        self.clients.with_session(slot, |session, cx, out| {
            cx.tenant.quota.charge(Resource::TotalRetainMatchBytesPerSecond, bytes, cx.now);
            session.handle_retained(cx, token, page, rest, out);
        });
    }

    fn attach_again(&mut self, req: ReqId) {
        if let Some(Awaited::Attach(slot) | Awaited::Discard(slot) | Awaited::KeepWill(slot)) =
            self.services.requests.remove(&req)
        {
            self.clients.handshake_answered(slot);
            self.clients.with_session(slot, |session, cx, out| session.attach_again(cx, out));
        }
    }

    #[inline(always)]
    fn handle_push(&mut self, conn: ConnRef, mut messages: Vec<InboxMessage>) {
        messages.iter_mut().for_each(|queued| self.load_queued_blob(conn.slot, queued));
        self.clients.work += messages.len();
        self.clients.with_session(conn.slot, |session, cx, out| session.handle_inbox(cx, messages, out));
    }

    fn handle_backlog(&mut self, conn: ConnRef, begins_at: InboxSeq) {
        self.clients.with_session(conn.slot, |session, cx, out| session.handle_backlog(cx, begins_at, out));
    }

    fn handle_unsubscribed(&mut self, req: ReqId) {
        let Some(Awaited::InboxUnsubscribe(slot, token)) = self.services.requests.remove(&req) else { return };
        self.clients.with_session(slot, |session, cx, out| session.handle_unsubscribed(cx, token, out));
    }

    fn handle_subscribed(&mut self, req: ReqId, result: Result<Subscribed, PortError>) {
        let Some(Awaited::InboxSubscribe(slot, token)) = self.services.requests.remove(&req) else { return };
        let result = result.map(|answer| answer.cut);
        self.clients.with_session(slot, |session, cx, out| session.handle_subscribed(cx, token, result, out));
    }
}

impl Broker {
    pub(crate) const fn requests(&mut self) -> Requests<'_> {
        Requests { clients: &mut self.clients, services: &mut self.services }
    }

    /// Carries out what sessions and services have asked for, until nothing is left.
    #[inline]
    pub(crate) fn run_effects(&mut self) {
        while self.services.asked || !self.clients.effects.is_empty() {
            self.run_effects_once();
        }
    }

    /// Out of line: after most packets there is nothing to do.
    #[inline(never)]
    fn run_effects_once(&mut self) {
        if std::mem::take(&mut self.services.asked) {
            self.services.services.drain(&mut self.services.out);
            let sends = self.services.out.sends.drain(..);
            self.to_peers.extend(sends.map(|(shard, message)| (shard, crate::ShardMessage::Service(message))));
            for send in self.services.out.remote.drain(..) {
                self.remotes.send_service(&send, &self.clients.tenants);
            }
            let mut completions = std::mem::take(&mut self.services.out.completions);
            for completion in completions.drain(..) {
                self.handle_completion(completion);
            }
            self.services.out.completions = completions;
        }
        while let Some((slot, effect)) = self.clients.effects.pop_front() {
            self.carry_out(slot, effect);
        }
    }

    /// All shards have recovered, so receivers can be found. Publishes the messages that fell due before.
    pub fn publish_early(&mut self) {
        for completion in self.early.take().unwrap_or_default() {
            self.handle_completion(completion);
        }
    }

    pub(crate) fn handle_completion(&mut self, completion: Completion) {
        // In a cluster, routing waits by itself.
        if let Some(early) = self.early.as_mut().filter(|_| is_internal(&completion))
            && !self.services.peek().cluster().is_replicated
        {
            return early.push(completion);
        }
        match completion {
            Completion::Registered { req } => {
                if let Some(Awaited::Register(slot)) = self.services.requests.remove(&req) {
                    self.clients.handshake_answered(slot);
                    self.arrive(slot);
                }
            }
            Completion::Kick { .. } if Mutation::IgnoreKicks.is_planted() => {}
            Completion::Kick { conn } => {
                self.metrics.takeovers.add(1);
                self.take_over(conn.slot);
            }
            Completion::InboxMoved { conn } => self.handle_inbox_moved(conn),
            Completion::Missed(missed) => {
                self.gaps.note_missed(self.now, &missed);
                self.stale.note_moved(missed.clients.as_deref());
            }
            Completion::InboxLost { conn } => {
                self.metrics.inboxes_lost.add(1);
                self.clients.close(conn.slot, Reason::SERVER_BUSY);
            }
            Completion::LeaderLost { node, range } => self.route(Event::LeaderLost(node, range)),
            Completion::SettleRange { range, token } => self.route(Event::SettleRange(range, token)),
            // A tenant beyond the limit falls back to the default tenant. Its clients are refused anyway.
            Completion::TenantFound { name } => _ = self.intern_tenant(&name),
            Completion::RouteAdded { req, result } => self.requests().handle_route_added(req, result),
            Completion::Attached { req, result } => self.handle_attached(req, result),
            Completion::AskAgain { req } => self.requests().attach_again(req),
            Completion::Detached { req } => self.handle_detached(req),
            Completion::InboxSubscribed { req, result } => self.requests().handle_subscribed(req, result),
            Completion::InboxUnsubscribed { req, .. } => self.requests().handle_unsubscribed(req),
            Completion::Inserted { req, result } => self.route(Event::Completed(req, result)),
            Completion::RetainVisible { req } => self.route(Event::Visible(req)),
            Completion::RetainSet { req, result } => self.handle_retain_set(req, result),
            Completion::InboxProgress { reqs } => self.route(Event::InboxProgress(&reqs)),
            Completion::InboxBehind { req } => self.route(Event::InboxBehind(req)),
            Completion::InboxCaughtUp { reqs } => {
                reqs.into_iter().for_each(|req| self.route(Event::InboxCaughtUp(req)))
            }
            Completion::InboxDone { req, result } => self.handle_inbox_done(req, result),
            Completion::Found { req, groups, given } => {
                self.route(Event::Found { req, groups: &groups, given: &given })
            }
            Completion::InboxPush { conn, messages } => self.requests().handle_push(conn, messages),
            Completion::InboxBacklog { conn, begins_at } => self.requests().handle_backlog(conn, begins_at),
            Completion::Retained { req, messages, rest } => self.requests().handle_retained(req, messages, rest),
            Completion::RetainedUnavailable { req } => self.requests().handle_retained_unavailable(req),
            Completion::WillDue { client, will, stored } => self.will_due(client, will, stored),
            Completion::DelayedDue(due) => self.decide_or_hold(Undecided::Delayed(due)),
            Completion::OwnerLost { client, connection, stored } => self.publish_loss(client, connection, stored),
            Completion::Redeliver { tenant, filter, group, message, stored } => {
                self.route(Event::HandedBack(HandedBack { tenant, filter, group, message, stored: Some(stored) }));
            }
            Completion::BlobStaged { req } => self.handle_blob(req, None),
            Completion::BlobLoaded { req, bytes } => self.handle_blob(req, bytes),
            Completion::Jobs(handout) => self.send_jobs(handout),
            Completion::WorkerHangs(slot) => self.dismiss_worker(slot),
            Completion::Event(event) => self.clients.report(event),
        }
    }

    fn handle_retain_set(&mut self, req: ReqId, result: Result<(), PortError>) {
        match self.services.requests.remove(&req) {
            Some(Awaited::OperatorRetain(reply)) => reply.send(result),
            _ => self.route(Event::Completed(req, result)),
        }
    }

    /// A step of a QoS 2 exchange is durable. An error means that another connection owns the session, so nothing more
    /// is sent on this one.
    fn handle_inbox_done(&mut self, req: ReqId, result: Result<(), PortError>) {
        match self.services.requests.remove(&req) {
            None => self.route(Event::Completed(req, result)),
            Some(_) if result.is_err() => {}
            Some(Awaited::Held(slot, packet_id)) => {
                self.clients.with_session(slot, |session, cx, out| session.handle_held(cx, packet_id, out));
            }
            Some(Awaited::Released(slot, packet_id)) => {
                self.clients.with_session(slot, |session, _, out| session.handle_released(packet_id, out));
            }
            _ => {}
        }
    }

    fn handle_attached(&mut self, req: ReqId, mut result: Result<Box<Attached>, PortError>) {
        let slot = match self.services.requests.remove(&req) {
            Some(Awaited::Attach(slot) | Awaited::Discard(slot)) => slot,
            Some(Awaited::KeepWill(slot)) => return self.will_kept(slot, result),
            _ => return,
        };
        self.clients.handshake_answered(slot);
        if let Ok(attached) = &mut result {
            for resent in attached.in_flight.iter_mut().filter(|in_flight| !in_flight.released) {
                self.requests().load_queued_blob(slot, &mut resent.message);
            }
            if attached.is_apart {
                self.clients.scope_publisher_to_user(slot);
            }
            self.publish_inherited_will(slot, attached);
            self.route(Event::Attached(attached));
        }
        self.clients.with_session(slot, |session, cx, out| session.handle_attached(cx, result, out));
    }

    fn handle_detached(&mut self, req: ReqId) {
        match self.services.requests.remove(&req) {
            Some(Awaited::Discard(slot)) => {
                let empty = Ok(Box::<Attached>::default());
                self.clients.handshake_answered(slot);
                self.clients.with_session(slot, |session, cx, out| session.handle_attached(cx, empty, out));
            }
            Some(Awaited::Leave { conn, client, tenant }) => {
                self.route(Event::Detached(conn.slot));
                self.endings.leave(&self.clients, &mut self.services, LastStep::ReleaseClientId(conn, client, tenant));
            }
            _ => {}
        }
    }

    /// The authentication chain has answered.
    pub(crate) fn handle_auth(&mut self, req: ReqId, mut outcome: AuthOutcome) {
        if let AuthOutcome::Granted(grant) = &mut outcome {
            grant.expires_at = grant.expires_at.map(|date| self.clocks.moment(date));
        }
        if let Some(Awaited::Auth(slot)) = self.services.requests.remove(&req) {
            self.clients.handshake_answered(slot);
            self.metrics.auth_failures.add(matches!(outcome, AuthOutcome::Refused(..)).into());
            self.clients.with_session(slot, |session, cx, out| session.handle_auth(cx, outcome, out));
            self.revocation.authenticated(&mut self.clients, req, slot);
        }
    }
}

const fn is_internal(completion: &Completion) -> bool {
    use Completion::{DelayedDue, OwnerLost, Redeliver, WillDue};
    matches!(completion, WillDue { .. } | DelayedDue(_) | OwnerLost { .. } | Redeliver { .. })
}
