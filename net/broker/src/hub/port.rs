//! The way to the services of this shard, and the requests that are open with them.

use super::peers::{Peers, ShardMessage};
use super::remotes::Remotes;
use crate::clients::{BlobKey, Clients};
use bifro_core::admin::Reply;
use bifro_core::client::Client;
use bifro_core::delayed::DueMessage;
use bifro_core::ids::{ConnRef, InboxSeq, ReqId, Slot, TenantIdx};
use bifro_core::ports::{AttachTerms, Completion, InboxRequest, Out, OwnerRef, PortError, StoredPublish};
use bifro_core::tenant::TenantCtx;
use bifro_core::time::{Calendar, Instant};
use bifro_mqtt::packet::PacketId;
use bifro_mqtt::session::{Published, Token};
use bifro_services::{Message, RangeServices};
use hashbrown::HashMap;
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
    DelayedBlob(TenantIdx, Box<DueMessage>),
    /// The blob of an operator's retained message is staged.
    OperatorBlob(Box<Retention>),
    /// The router has an operator's message of so many bytes.
    OperatorPublish { tenant: TenantIdx, bytes: u64, reply: Reply<Published> },
    /// An operator sets a retained message.
    OperatorRetain(Reply<Result<(), PortError>>),
}

/// An operator's request to retain a message.
#[derive(Debug)]
pub(crate) struct Retention {
    pub(crate) tenant: Arc<TenantCtx>,
    pub(crate) client: Client,
    pub(crate) message: Arc<bifro_core::message::Message>,
    pub(crate) reply: Reply<Result<(), PortError>>,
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
    /// The clock for stored dates, as the services know it.
    calendar: Calendar,
}

impl Port {
    pub(crate) fn new(services: RangeServices) -> Self {
        Self {
            services,
            asked: false,
            out: Out::default(),
            requests: HashMap::new(),
            last_id: 0,
            calendar: Calendar::default(),
        }
    }

    /// Returns the services and marks them to be drained.
    pub(crate) const fn ask(&mut self) -> &mut RangeServices {
        self.asked = true;
        &mut self.services
    }

    /// Returns the services for a call that leaves nothing to drain.
    pub(crate) const fn quietly(&mut self) -> &mut RangeServices {
        &mut self.services
    }

    pub(crate) const fn peek(&self) -> &RangeServices {
        &self.services
    }

    pub(crate) const fn is_asked(&self) -> bool {
        self.asked
    }

    /// Passes on what the services have for other shards and nodes, and returns what they have for this shard. Give the
    /// buffer back with [`Self::recycle`].
    #[inline]
    pub(crate) fn drain(&mut self, peers: &mut Peers, remotes: &mut Remotes, clients: &Clients) -> Vec<Completion> {
        self.asked = false;
        self.services.drain(&mut self.out);
        if !self.out.sends.is_empty() {
            peers
                .queued
                .extend(self.out.sends.drain(..).map(|(shard, message)| (shard, ShardMessage::Service(message))));
        }
        self.out.remote.iter().for_each(|send| remotes.send_service(clients.now, send, &clients.tenants));
        self.out.remote.clear();
        std::mem::take(&mut self.out.completions)
    }

    #[inline]
    pub(crate) fn recycle(&mut self, buffer: Vec<Completion>) {
        self.out.completions = buffer;
    }

    pub(crate) const fn calendar(&self) -> Calendar {
        self.calendar
    }

    pub(crate) fn set_calendar(&mut self, calendar: Calendar) {
        self.calendar = calendar;
        self.ask().set_calendar(calendar);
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

    /// Returns the id for the one request that a handshake waits for. It is forgotten if the session ends first.
    pub(crate) fn expect_for_handshake(&mut self, clients: &mut Clients, slot: Slot, awaited: Awaited) -> ReqId {
        let req = self.expect(awaited);
        let conn = clients.conns.get_mut(slot).expect("the request of a handshake is forgotten before its connection");
        conn.await_answer(req);
        req
    }

    pub(crate) fn attach(&mut self, clients: &mut Clients, slot: Slot, awaited: Awaited, terms: AttachTerms) {
        let (client, tenant) = clients.identified(slot);
        let req = self.expect_for_handshake(clients, slot, awaited);
        self.ask().attach(clients.now, req, clients.conn_ref(slot), &client, clients.tenants.ctx(tenant), terms);
    }

    pub(crate) fn discard(&mut self, clients: &mut Clients, slot: Slot) {
        let (client, tenant) = clients.identified(slot);
        let req = self.expect_for_handshake(clients, slot, Awaited::Discard(slot));
        self.ask().discard(clients.now, req, &client, clients.tenants.ctx(tenant));
    }

    /// Sends a request to the connection's inbox, if it has one.
    pub(crate) fn ask_inbox(
        &mut self,
        clients: &Clients,
        slot: Slot,
        req: ReqId,
        request: impl FnOnce(OwnerRef) -> InboxRequest,
    ) {
        if let Some(((range, inbox), epoch)) = clients.conns.get(slot).and_then(|conn| conn.session.inbox()) {
            self.ask().ask_inbox(clients.now, req, range, request(OwnerRef { inbox, epoch }));
        }
    }

    /// Tells the connection's inbox, if it has one, that the client has acknowledged these messages.
    pub(crate) fn commit(&mut self, clients: &Clients, slot: Slot, done: Vec<InboxSeq>) {
        let Some(session) = clients.conns.get(slot).map(|conn| &conn.session) else { return };
        let Some(((range, inbox), epoch)) = session.inbox() else { return };
        let owner = OwnerRef { inbox, epoch };
        if done.len() == 1 && !session.awaits_acknowledgement() {
            self.ask().commit_last(clients.now, range, owner, done);
        } else {
            self.ask().ask_inbox(clients.now, ReqId::NONE, range, InboxRequest::Commit { owner, done });
        }
    }

    /// Calls [`RangeServices::begin_turn`] and records whether there is output to drain.
    pub(crate) fn begin_turn(&mut self, now: Instant) {
        self.asked |= self.services.begin_turn(now);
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

    /// Ends an [`Awaited::OperatorPublish`].
    pub(crate) fn answer_operator(&mut self, clients: &mut Clients, req: ReqId, outcome: Published) {
        let Some(Awaited::OperatorPublish { tenant, bytes, reply }) = self.requests.remove(&req) else { return };
        if matches!(outcome, Published::Done { .. }) {
            let traffic = clients.outboxes.traffic.of(tenant);
            traffic.messages_received.add(1);
            traffic.bytes_received.add(bytes);
        }
        reply.send(outcome);
    }

    pub(crate) fn skip_internal(&mut self, now: Instant, stored: StoredPublish) {
        let req = self.next_id();
        self.ask().finish_internal(now, req, stored);
    }
}
