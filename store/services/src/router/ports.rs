//! The four ports. Each call goes to its service, and then the shard handles the resulting local messages.

use crate::RangeServices;
use crate::dist::Requester;
use crate::links::Peer;
use bifro_core::client::Client;
use bifro_core::ids::{ConnRef, InboxSeq, NodeIdx, RangeIdx, ReqId, ShardId, Slot, TenantIdx};
use bifro_core::ports::{
    Asker, AttachTerms, Completion, DetachState, GroupName, InboxAnswer, InboxOwner, InboxRequest, Insertion,
    InternalState, Matches, OwnerRef, PortError, Receiver, RetainRequest, StoredPublish,
};
use bifro_core::roles::Roles;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use bifro_range::ReplyTo;
use bifro_range::dist::{Route, RouteFilter};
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
    /// Adds a route. `filter` has no `$share` prefix. Completes with [`Completion::RouteAdded`] once every shard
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
    /// Sets or finds retained messages. Completes with [`Completion::Retain`].
    pub fn ask_retain(&mut self, now: Instant, req: ReqId, tenant: &TenantCtx, request: RetainRequest) {
        if matches!(request, RetainRequest::Find { .. }) {
            self.retain.follow_leases(&self.cx, now, self.leases.unsynced());
        }
        self.retain.ask(&mut self.cx, now, req, tenant, request);
        self.run_local(now);
    }
}

/// Persistent sessions: subscriptions, queue, QoS 2 state, will, expiry.
impl RangeServices {
    /// Sends a request to the leader of a range, now or as soon as there is one. `Attach`, `Discard` and `Detach` have
    /// methods of their own.
    pub fn ask_inbox(&mut self, now: Instant, req: ReqId, range: RangeIdx, request: InboxRequest) {
        self.inbox.ask(&mut self.cx, now, req, range, request);
        self.run_local(now);
    }

    /// As [`Self::ask_inbox`], for the [`InboxRequest::Commit`] of the only message that a connection had in flight.
    /// On its way to another node, it may wait for a later datagram.
    pub fn commit_last(&mut self, now: Instant, range: RangeIdx, owner: OwnerRef, done: Vec<InboxSeq>) {
        self.inbox.commit_last(&mut self.cx, now, range, InboxRequest::Commit { owner, done });
        self.run_local(now);
    }

    /// Sends [`InboxRequest::Attach`] to the client's range.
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
            return self.cx.out.complete(Completion::Inbox(Asker::Request(req), answer));
        }
        let range = self.cx.layout.range_of(tenant, &client.client_id);
        let client = client.clone();
        self.ask_inbox(now, req, range, InboxRequest::Attach { conn, tenant: tenant.idx, client, terms });
    }

    /// Sends [`InboxRequest::Discard`] to the client's range.
    pub fn discard(&mut self, now: Instant, req: ReqId, client: &Client, tenant: &TenantCtx) {
        let range = self.cx.layout.range_of(tenant, &client.client_id);
        self.ask_inbox(now, req, range, InboxRequest::Discard { tenant: tenant.idx, client: client.clone() });
    }

    /// Sends [`InboxRequest::Detach`]. From now on, nothing is pushed to the connection.
    pub fn detach(&mut self, now: Instant, req: ReqId, owner: InboxOwner<'_>, state: DetachState) {
        self.inbox.detach(&mut self.cx, now, req, owner, state);
        self.run_local(now);
    }

    /// Stores a message in inboxes of a range that this node leads.
    #[inline]
    pub fn insert(&mut self, now: Instant, req: ReqId, insertion: Insertion) {
        self.inbox.insert(&mut self.cx, req, insertion);
        self.run_local(now);
    }

    /// Whether an internal publish is still to be published here.
    pub fn internal_state(&self, internal: StoredPublish) -> InternalState {
        self.inbox.table(&self.cx, internal.inbox.0).internal_state(internal)
    }

    /// Deletes an internal publish that is published or given up. Completes with [`Completion::Insert`] when that is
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
        self.turn.is_touched = true;
        self.inbox.table_mut(&self.cx, internal.inbox.0).pause_internal(internal);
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
