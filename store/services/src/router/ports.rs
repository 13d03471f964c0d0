//! The four ports. Each call goes to its service, and then the shard handles the resulting local messages.

use crate::RangeServices;
use crate::completions;
use crate::dist::{Requester, Route};
use crate::inbox::Insertion;
use crate::links::Peer;
use bifro_core::client::Client;
use bifro_core::ids::{ConnRef, InboxSeq, NodeIdx, RangeIdx, ReqId, ShardId, Slot, TenantIdx};
use bifro_core::message::Message;
use bifro_core::ports::{
    Asker, AttachTerms, DetachState, Flush, GroupName, InHand, InboxAnswer, InboxOwner, InboxPlaces, InboxRequest,
    InternalState, Matches, Origin, PortError, Receiver, RetainRequest, RetainWrite, RetainedMessage, RetainedRest,
    StoredPublish, SubOptions,
};
use bifro_core::roles::Roles;
use bifro_core::round::Standing;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use bifro_range::ReplyTo;
use bifro_range::dist::RouteFilter;
use bifro_range::inbox::InboxEffect;
use std::rc::Rc;
use std::sync::Arc;

/// One owner per (tenant, client id).
impl RangeServices {
    /// Makes `conn` the owner of the client id. If another connection is, it is kicked first, wherever it is; the
    /// completion comes when it has unregistered, or when the takeover deadline has passed.
    pub fn register(&mut self, now: Instant, req: ReqId, conn: ConnRef, client: &Client, tenant: &TenantCtx) {
        self.dict.register(&mut self.cx, req, conn, client, tenant.idx);
        self.run_local(now);
    }

    /// `conn` has closed its session (will handed over, inbox detached) or never got one.
    pub fn unregister(&mut self, now: Instant, conn: ConnRef, client: &Client, tenant: &TenantCtx) {
        self.dict.unregister(&mut self.cx, conn, client, tenant.idx);
        self.run_local(now);
    }
}

/// Routes: topic filters to receivers.
impl RangeServices {
    /// Adds a route. `filter` has no `$share` prefix. Completes with `Completion::RouteAdded` once every shard
    /// finds the route.
    pub fn add_route(
        &mut self,
        now: Instant,
        req: ReqId,
        tenant: &TenantCtx,
        filter: &str,
        group: Option<&GroupName>,
        receiver: Receiver,
    ) {
        let route = Route { tenant: tenant.idx, filter: Arc::new(RouteFilter::new(filter, group)), receiver };
        let awaited = self.cx.links.not_lapsed();
        self.copies.skip(&mut self.cx, now, |node| !awaited.contains(&node));
        self.dist.add_route(&mut self.cx, Requester::Driver(req), route);
        self.run_local(now);
    }

    /// Removes a route. There is no completion, and other shards may find it for a moment longer.
    pub fn remove_route(
        &mut self,
        now: Instant,
        tenant: TenantIdx,
        filter: &str,
        group: Option<&GroupName>,
        receiver: Receiver,
    ) {
        let route = Route { tenant, filter: Arc::new(RouteFilter::new(filter, group)), receiver };
        self.dist.remove_route(&mut self.cx, &route);
        self.run_local(now);
    }

    /// The receivers of a topic. The steps of a search, each about as dear as a delivery, are added to `work`.
    #[inline]
    pub fn matches(&mut self, tenant: TenantIdx, topic: &str, work: &mut usize) -> Rc<Matches> {
        self.dist.table.matches(&self.cx, tenant, topic, work)
    }
}

/// Retained messages.
impl RangeServices {
    /// Stores `message` as its topic's retained message, or clears the topic if the payload is empty [MQTT-3.3.1-10].
    pub fn set(&mut self, now: Instant, req: ReqId, tenant: &TenantCtx, publisher: &Client, message: &Arc<Message>) {
        let retained = RetainedMessage { message: message.clone(), publisher: publisher.clone() };
        self.set_with(now, req, tenant, RetainWrite { retained, flush: Flush::Awaited, lost_at: None });
    }

    /// As [`Self::set`], with all choices.
    pub fn set_with(&mut self, now: Instant, req: ReqId, tenant: &TenantCtx, write: RetainWrite) {
        self.ask_retain(now, req, tenant, RetainRequest::Set(write));
    }

    /// Sets or finds retained messages.
    pub fn ask_retain(&mut self, now: Instant, req: ReqId, tenant: &TenantCtx, request: RetainRequest) {
        if matches!(request, RetainRequest::Find { .. }) {
            self.retain.follow_leases(&self.cx, now, self.leases.unsynced());
        }
        self.retain.ask(&mut self.cx, now, req, tenant, request);
        self.run_local(now);
    }

    /// Finds the retained messages that match `filter` (without prefix), within the tenant's limits. A small result is
    /// sorted by topic. A large one comes in pages.
    pub fn find(&mut self, now: Instant, req: ReqId, tenant: &TenantCtx, filter: &str) {
        self.ask_retain(now, req, tenant, RetainRequest::Find { filter: filter.into(), rest: None });
    }

    /// Fetches the next page, once the previous one is sent. A topic that stays retained is found exactly once.
    pub fn find_more(&mut self, now: Instant, req: ReqId, tenant: &TenantCtx, filter: &str, rest: &RetainedRest) {
        self.ask_retain(
            now,
            req,
            tenant,
            RetainRequest::Find { filter: filter.into(), rest: Some(Box::new(rest.clone())) },
        );
    }
}

impl RangeServices {
    /// Sends a request to the leader of a range, now or as soon as there is one. The requests that begin and end an
    /// attachment have methods of their own.
    pub fn ask_inbox(&mut self, now: Instant, req: ReqId, range: RangeIdx, request: InboxRequest) {
        self.inbox.ask(&mut self.cx, now, req, range, request);
        self.run_local(now);
    }
}

/// Persistent sessions: subscriptions, queue, QoS 2 state, will, expiry.
impl RangeServices {
    /// Attaches `conn` to its client's inbox. Creates one if there is none, or if [`AttachTerms::clean_start`] is set.
    /// Messages that were in flight come in `Attached`. The others follow as `Completion::InboxPush`.
    pub fn attach(
        &mut self,
        now: Instant,
        req: ReqId,
        conn: ConnRef,
        client: &Client,
        tenant: &TenantCtx,
        terms: AttachTerms,
    ) {
        if self.leaderships.is_some() && !self.cx.links.any_has_role(Roles::INBOX) {
            let answer = InboxAnswer::Attached(Err(PortError::Unavailable));
            return self.cx.out.complete(completions::inbox(self.cx.layout, Asker::Request(req), answer));
        }
        let range = self.cx.layout.range_of(tenant, &client.client_id);
        let client = client.clone();
        self.ask_inbox(now, req, range, InboxRequest::Attach { conn, tenant: tenant.idx, client, terms });
    }

    /// Deletes the client's inbox, if any, because a transient session starts. Completes with `Completion::Detached`,
    /// or with a `Completion::Attached` that has a refusal or only `Attached::will`.
    pub fn discard(&mut self, now: Instant, req: ReqId, client: &Client, tenant: &TenantCtx) {
        let range = self.cx.layout.range_of(tenant, &client.client_id);
        self.ask_inbox(now, req, range, InboxRequest::Discard { tenant: tenant.idx, client: client.clone() });
    }

    /// Attaches the owner again, to a new leader. A refusal comes as `Completion::InboxLost`.
    pub fn reattach(&mut self, now: Instant, owner: InboxOwner<'_>, in_hand: InHand) {
        self.inbox.reattach(&mut self.cx, now, owner, in_hand);
        self.run_local(now);
    }

    /// The connection has gone; the session stays for its expiry interval.
    pub fn detach(&mut self, now: Instant, req: ReqId, owner: InboxOwner<'_>, state: DetachState) {
        self.inbox.detach(&mut self.cx, now, req, owner, state);
        self.run_local(now);
    }

    /// Adds or replaces a subscription (full filter as the client wrote it). If it `wants_retained` messages, a durable
    /// inbox stores that they are owed. Should the connection vanish, the next one gets an `OpenLookup`.
    pub fn subscribe(
        &mut self,
        now: Instant,
        req: ReqId,
        owner: InboxOwner<'_>,
        filter: &str,
        options: SubOptions,
        wants_retained: bool,
    ) {
        let request = InboxRequest::Subscribe { owner: owner.claim(), filter: filter.into(), options, wants_retained };
        self.ask_inbox(now, req, owner.inbox.0, request);
    }

    /// The client has all retained messages that were owed. There is no completion.
    pub fn commit_retained(&mut self, now: Instant, owner: InboxOwner<'_>) {
        self.ask_inbox(now, ReqId::NONE, owner.inbox.0, InboxRequest::CommitRetained { owner: owner.claim() });
    }

    /// Asks for `Completion::InboxBacklog`. It does not come if the leader changes meanwhile.
    pub fn find_backlog(&mut self, now: Instant, owner: InboxOwner<'_>) {
        self.ask_inbox(now, ReqId::NONE, owner.inbox.0, InboxRequest::FindBacklog { owner: owner.claim() });
    }

    /// Removes a subscription.
    pub fn unsubscribe(&mut self, now: Instant, req: ReqId, owner: InboxOwner<'_>, filter: &str) {
        let request = InboxRequest::Unsubscribe { owner: owner.claim(), filter: filter.into() };
        self.ask_inbox(now, req, owner.inbox.0, request);
    }

    /// Stores `message` in some inboxes of one range, and pushes it to their connected owners. A publish with an
    /// `origin` is stored only once until [`Self::forget`], even across a crash.
    pub fn insert(
        &mut self,
        now: Instant,
        req: ReqId,
        tenant: TenantIdx,
        (range, places): (RangeIdx, &InboxPlaces),
        message: &Arc<Message>,
        origin: Option<Origin>,
    ) {
        let (places, message) = (places.clone(), message.clone());
        self.inbox.insert(&mut self.cx, Insertion { req, range, tenant, places, message, origin, worst: None });
        self.run_local(now);
    }

    /// As [`Self::insert`], for a member of a shared group. If its standing is worse than `worst`, it stores nothing
    /// and answers [`PortError::Declined`].
    #[expect(clippy::too_many_arguments, reason = "each of another type")]
    pub fn offer(
        &mut self,
        now: Instant,
        req: ReqId,
        tenant: TenantIdx,
        (range, inbox, subscription): (RangeIdx, Slot, u32),
        message: &Arc<Message>,
        origin: Option<Origin>,
        worst: Standing,
    ) {
        let (places, message) = ([(inbox, subscription)].into(), message.clone());
        self.inbox.insert(&mut self.cx, Insertion { req, range, tenant, places, message, origin, worst: Some(worst) });
        self.run_local(now);
    }

    /// The client has acknowledged these messages. The inbox removes them and pushes as many new ones.
    pub fn commit(&mut self, now: Instant, owner: InboxOwner<'_>, done: Vec<InboxSeq>) {
        self.ask_inbox(now, ReqId::NONE, owner.inbox.0, InboxRequest::Commit { owner: owner.claim(), done });
    }

    /// All receivers have a QoS 2 publish of the inbox's client. The inbox keeps the packet identifier until
    /// [`Self::release`], to recognise a duplicate [MQTT-4.3.3-2]. Only for inboxes that are `Attached::durable`.
    /// Completes with `Completion::InboxDone`, as do all QoS 2 steps except [`Self::inquire`].
    pub fn note_received(&mut self, now: Instant, req: ReqId, origin: Origin) {
        self.ask_inbox(now, req, origin.inbox.0, InboxRequest::Receive(origin));
    }

    /// `range` need not recognise the publish any longer, because [`Self::note_received`] is done or the publish has
    /// failed. If `in_doubt`, a copy may still be in flight, and the range will refuse it.
    pub fn forget(&mut self, now: Instant, req: ReqId, range: RangeIdx, origin: Origin, in_doubt: bool) {
        self.ask_inbox(now, req, range, InboxRequest::Forget { origin, in_doubt });
    }

    /// Asks for which groups `range` has stored an earlier attempt of a publish. From then on it refuses earlier
    /// attempts that are still in flight. Completes with `Completion::Found`.
    pub fn inquire(&mut self, now: Instant, req: ReqId, range: RangeIdx, origin: Origin) {
        self.ask_inbox(now, req, range, InboxRequest::Inquire(origin));
    }

    /// The process with `nonce` is about to give a publish to a member of `origin`'s group that has no inbox. The
    /// publisher's inbox keeps that fact until [`Self::note_received`] or [`Self::forget`]. If this is refused, the
    /// member must not get the publish.
    pub fn note_given(&mut self, now: Instant, req: ReqId, origin: Origin, nonce: u64) {
        self.ask_inbox(now, req, origin.inbox.0, InboxRequest::Give { origin, nonce });
    }

    /// PUBREL: the identifier is free again. PUBCOMP waits for the completion.
    pub fn release(&mut self, now: Instant, req: ReqId, origin: Origin) {
        self.ask_inbox(now, req, origin.inbox.0, InboxRequest::Release(origin));
    }

    /// PUBREC: the client has this QoS 2 message, and must get PUBREL whatever happens. PUBREL waits for the
    /// completion.
    pub fn hold(&mut self, now: Instant, req: ReqId, owner: InboxOwner<'_>, seq: InboxSeq) {
        self.ask_inbox(now, req, owner.inbox.0, InboxRequest::Hold { owner: owner.claim(), seq });
    }

    /// Whether an internal publish is still to be published here.
    pub fn internal_state(&self, internal: StoredPublish) -> InternalState {
        self.inbox.table(&self.cx, internal.inbox.0).internal_state(internal)
    }

    /// Deletes an internal publish that is published or given up. Completes with `Completion::Inserted` when that is
    /// durable.
    pub fn finish_internal(&mut self, now: Instant, req: ReqId, internal: StoredPublish) {
        let Self { inbox, cx, dist, .. } = self;
        let to = ReplyTo { node: NodeIdx::HERE, shard: cx.layout.shard, announcement: 0, req };
        inbox.call(cx, dist, internal.inbox.0, |table, cx, effects| {
            let was_open = match cx.is_stopping {
                true => table.finish_internal(now, internal, effects),
                false => table.finish_internal_lazily(now, internal, cx.repeatable_will_qos(), effects),
            };
            let result = if was_open { Ok(()) } else { Err(PortError::Unavailable) };
            effects.push(InboxEffect::Inserted { to, result });
        });
        self.run_local(now);
    }

    /// A delayed message is over, and its receivers have room, so the next one may take its place.
    pub fn vacate_internal(&mut self, now: Instant, internal: StoredPublish) {
        self.inbox
            .call(&mut self.cx, &mut self.dist, internal.inbox.0, |table, _, _| table.vacate_internal(now, internal));
        self.run_local(now);
    }

    /// Whether ranges can store delayed messages, which needs a disk on this node or in its cluster.
    pub fn can_delay(&self) -> bool {
        self.leaderships.is_some() || !self.cx.links.is_clustered() && self.cx.host.is_some()
    }

    /// Lets a planned change of leader go ahead without a handed-back message, which must not be on its way.
    pub fn pause_internal(&mut self, internal: StoredPublish) {
        self.inbox.table_mut(&self.cx, internal.inbox.0).pause_internal(internal);
    }

    /// As [`Self::commit`], for messages that the client may not read. Those of shared groups go to other members.
    pub fn hand_back(&mut self, now: Instant, req: ReqId, owner: InboxOwner<'_>, seqs: Vec<InboxSeq>) {
        self.ask_inbox(now, req, owner.inbox.0, InboxRequest::HandBack { owner: owner.claim(), seqs });
    }

    /// Whether a connection here is known to own its durable inbox. Not while no leader confirms that: the client may
    /// have moved to another node, and what is read from this connection may be old.
    pub fn owns_inbox(&self, conn: Slot) -> bool {
        self.inbox.is_owner(conn)
    }

    /// A shard of another node has acknowledged the leaderships that this node has announced up to this
    /// `ClusterView::leads_version`. Its messages are not meant for later ones.
    pub fn followed_by(&self, node: NodeIdx, shard: ShardId) -> u64 {
        self.leaderships.as_ref().map_or(0, |leaderships| leaderships.followed_by(Peer { node, shard }))
    }
}
