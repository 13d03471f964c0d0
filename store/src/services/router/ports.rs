//! The four ports. Each call goes to its service, and then the shard handles the resulting local messages.

use crate::services::RangeServices;
use crate::services::dist::{Requester, Route};
use crate::services::inbox::{ExchangeStep, InboxRequest, Insertion, owner_ref};
use crate::services::links::Peer;
use bifro_core::client::Client;
use bifro_core::ids::{ConnRef, InboxSeq, NodeIdx, RangeIdx, ReqId, ShardId, Slot, TenantIdx};
use bifro_core::message::Message;
use bifro_core::ports::{
    AttachTerms, Completion, DetachState, Dist, ErrandState, GroupName, InHand, Inbox, InboxOwner, InboxPlaces,
    Matches, Origin, PortError, Receiver, Retain, RetainedRest, SessionDict, StoredErrand, SubOptions,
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

impl SessionDict for RangeServices {
    fn register(&mut self, now: Instant, req: ReqId, conn: ConnRef, client: &Client, tenant: &TenantCtx) {
        self.dict.register(&mut self.cx, req, conn, client, tenant.idx);
        self.run_local(now);
    }

    fn unregister(&mut self, now: Instant, conn: ConnRef, client: &Client, tenant: &TenantCtx) {
        self.dict.unregister(&mut self.cx, conn, client, tenant.idx);
        self.run_local(now);
    }
}

impl Dist for RangeServices {
    fn add_route(
        &mut self,
        now: Instant,
        req: ReqId,
        tenant: &TenantCtx,
        filter: &str,
        group: Option<&GroupName>,
        receiver: Receiver,
    ) {
        let route = Route { tenant: tenant.idx, filter: Arc::new(RouteFilter::new(filter, group)), receiver };
        self.dist.add_route(&mut self.cx, Requester::Driver(req), route);
        self.run_local(now);
    }

    fn remove_route(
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

    fn matches(&mut self, tenant: TenantIdx, topic: &str) -> Option<Rc<Matches>> {
        self.dist.matches(&self.cx, tenant, topic)
    }

    fn request_matches(&mut self, now: Instant, req: ReqId, tenant: TenantIdx, topic: &str) {
        self.dist.request_matches(&mut self.cx, req, tenant, topic);
        self.run_local(now);
    }
}

impl Retain for RangeServices {
    fn set(&mut self, now: Instant, req: ReqId, tenant: &TenantCtx, publisher: &Client, message: &Arc<Message>) {
        self.retain.set(&mut self.cx, now, req, tenant, publisher, message);
        self.run_local(now);
    }

    fn find(&mut self, now: Instant, req: ReqId, tenant: &TenantCtx, filter: &str) {
        self.retain.find(&mut self.cx, now, req, tenant, filter);
        self.run_local(now);
    }

    fn find_more(&mut self, now: Instant, req: ReqId, tenant: &TenantCtx, filter: &str, rest: &RetainedRest) {
        self.retain.find_more(&mut self.cx, now, req, tenant.idx, filter, rest);
        self.run_local(now);
    }
}

impl RangeServices {
    fn ask(&mut self, now: Instant, range: RangeIdx, request: InboxRequest) {
        self.inbox.ask(&mut self.cx, now, range, request);
        self.run_local(now);
    }
}

impl Inbox for RangeServices {
    fn attach(
        &mut self,
        now: Instant,
        req: ReqId,
        conn: ConnRef,
        client: &Client,
        tenant: &TenantCtx,
        terms: AttachTerms,
    ) {
        if self.leaderships.is_some() && !self.cx.links.any_has_role(Roles::INBOX) {
            return self.cx.out.complete(Completion::Attached { req, result: Err(PortError::Unavailable) });
        }
        let range = self.cx.layout.range_of(tenant, &client.client_id);
        self.ask(now, range, InboxRequest::Attach { req, conn, tenant: tenant.idx, client: client.clone(), terms });
    }

    fn discard(&mut self, now: Instant, req: ReqId, client: &Client, tenant: &TenantCtx) {
        let range = self.cx.layout.range_of(tenant, &client.client_id);
        self.ask(now, range, InboxRequest::Discard { req, tenant: tenant.idx, client: client.clone() });
    }

    fn reattach(&mut self, now: Instant, owner: InboxOwner<'_>, in_hand: InHand) {
        self.inbox.reattach(&mut self.cx, now, owner, in_hand);
        self.run_local(now);
    }

    fn detach(&mut self, now: Instant, req: ReqId, owner: InboxOwner<'_>, state: DetachState) {
        self.inbox.detach(&mut self.cx, now, req, owner, state);
        self.run_local(now);
    }

    fn subscribe(
        &mut self,
        now: Instant,
        req: ReqId,
        owner: InboxOwner<'_>,
        filter: &str,
        options: SubOptions,
        wants_retained: bool,
    ) {
        let request =
            InboxRequest::Subscribe { req, owner: owner_ref(&owner), filter: filter.into(), options, wants_retained };
        self.ask(now, owner.inbox.0, request);
    }

    fn commit_retained(&mut self, now: Instant, owner: InboxOwner<'_>) {
        self.ask(now, owner.inbox.0, InboxRequest::CommitRetained { owner: owner_ref(&owner) });
    }

    fn unsubscribe(&mut self, now: Instant, req: ReqId, owner: InboxOwner<'_>, filter: &str) {
        let request = InboxRequest::Unsubscribe { req, owner: owner_ref(&owner), filter: filter.into() };
        self.ask(now, owner.inbox.0, request);
    }

    fn insert(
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

    fn offer(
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

    fn commit(&mut self, now: Instant, owner: InboxOwner<'_>, done: Vec<InboxSeq>) {
        self.ask(now, owner.inbox.0, InboxRequest::Commit { owner: owner_ref(&owner), done });
    }

    fn note_received(&mut self, now: Instant, req: ReqId, origin: Origin) {
        self.ask(now, origin.inbox.0, InboxRequest::Step { req, step: ExchangeStep::Receive(origin) });
    }

    fn forget(&mut self, now: Instant, req: ReqId, range: RangeIdx, origin: Origin, in_doubt: bool) {
        self.ask(now, range, InboxRequest::Step { req, step: ExchangeStep::Forget(origin, in_doubt) });
    }

    fn inquire(&mut self, now: Instant, req: ReqId, range: RangeIdx, origin: Origin) {
        self.ask(now, range, InboxRequest::Step { req, step: ExchangeStep::Inquire(origin) });
    }

    fn note_given(&mut self, now: Instant, req: ReqId, origin: Origin, nonce: u64) {
        self.ask(now, origin.inbox.0, InboxRequest::Step { req, step: ExchangeStep::Give(origin, nonce) });
    }

    fn release(&mut self, now: Instant, req: ReqId, origin: Origin) {
        self.ask(now, origin.inbox.0, InboxRequest::Step { req, step: ExchangeStep::Release(origin) });
    }

    fn hold(&mut self, now: Instant, req: ReqId, owner: InboxOwner<'_>, seq: InboxSeq) {
        self.ask(now, owner.inbox.0, InboxRequest::Step { req, step: ExchangeStep::Hold(owner_ref(&owner), seq) });
    }

    fn errand_state(&self, errand: StoredErrand) -> ErrandState {
        self.inbox.table(&self.cx, errand.inbox.0).errand_state(errand)
    }

    fn finish_errand(&mut self, now: Instant, req: ReqId, errand: StoredErrand) {
        let Self { inbox, cx, dist, .. } = self;
        let to = ReplyTo { node: NodeIdx::HERE, shard: cx.layout.shard, announcement: 0, req };
        inbox.call(cx, dist, errand.inbox.0, |table, _, effects| {
            let result = if table.finish_errand(now, errand, effects) { Ok(()) } else { Err(PortError::Unavailable) };
            effects.push(InboxEffect::Inserted { to, result });
        });
        self.run_local(now);
    }

    fn pause_errand(&mut self, errand: StoredErrand) {
        self.inbox.table_mut(&self.cx, errand.inbox.0).pause_errand(errand);
    }

    fn hand_back(&mut self, now: Instant, req: ReqId, owner: InboxOwner<'_>, seqs: Vec<InboxSeq>) {
        if self.cx.links.has_previous_release() {
            return self.commit(now, owner, seqs);
        }
        self.ask(now, owner.inbox.0, InboxRequest::HandBack { req, owner: owner_ref(&owner), seqs });
    }

    fn owns_inbox(&self, conn: Slot) -> bool {
        self.inbox.is_owner(conn)
    }

    fn followed_by(&self, node: NodeIdx, shard: ShardId) -> u64 {
        self.leaderships.as_ref().map_or(0, |leaderships| leaderships.followed_by(Peer { node, shard }))
    }
}
