//! A node of one shard: everything is done within the call, nothing is sent.

use super::*;
use bifro_core::ports::{DetachState, GroupName, InboxOwner, PortError, Receiver};

struct One {
    sim: Sim,
    client: Client,
}

impl One {
    fn new() -> Self {
        Self { sim: Sim::new(1, 1), client: client("c") }
    }

    /// Makes a call and returns its single completion.
    fn done(&mut self, call: impl FnOnce(&mut RangeServices, Instant, ReqId, &Client, &TenantCtx)) -> Completion {
        let (req, client) = (self.sim.req(), self.client.clone());
        self.sim.call(ShardId(0), |services, now, tenant| call(services, now, req, &client, tenant));
        assert!(self.sim.mesh.is_empty(), "there is nobody to send to");
        let mut completed = self.sim.take_completed();
        assert_eq!(completed.len(), 1, "{completed:?}");
        completed.remove(0).1
    }
}

#[test]
fn every_request_is_completed_within_its_call() {
    let mut one = One::new();
    let (here, group) = (conn(ShardId(0), 1), GroupName { name: "g".into(), ordered: true });
    let listener = Receiver::Live { shard: ShardId(0), slot: slot(1) };
    let published = message("a/b", "m", QoS::AtLeastOnce);

    let completed = one.done(|s, now, req, client, tenant| s.register(now, req, here, client, tenant));
    assert!(matches!(completed, Completion::Dict(DictAnswer::Registered { .. })));
    let completed =
        one.done(|s, now, req, client, tenant| s.attach(now, req, here, client, tenant, AttachTerms::default()));
    let Completion::Inbox(_, InboxAnswer::Attached(Ok(attached))) = completed else { panic!("{completed:?}") };
    let inbox = attached.inbox.expect("a place");
    let client = one.client.clone();
    let owner = InboxOwner { conn: here, client: &client, tenant: TENANT, inbox, epoch: attached.epoch };
    let subscribe =
        InboxRequest::Subscribe { owner: owner.claim(), filter: "a/#".into(), options: QOS1, wants_retained: false };
    let completed = one.done(|s, now, req, _, _| s.ask_inbox(now, req, inbox.0, subscribe));
    assert!(matches!(completed, Completion::Inbox(_, InboxAnswer::Subscribed(Ok(answer))) if !answer.existed));
    let completed = one.done(|s, now, req, _, tenant| s.add_route(now, req, tenant, "+/b", Some(&group), listener));
    assert!(matches!(completed, Completion::RouteAdded { result: Ok(()), .. }));
    let matches = one.sim.matches(ShardId(0), "a/b");
    assert_eq!((matches.inboxes.len(), matches.groups[0].members.len()), (1, 1));
    let completed =
        one.done(|s, now, req, client, tenant| s.ask_retain(now, req, tenant, RetainRequest::set(client, &published)));
    assert!(matches!(completed, Completion::Retain(_, RetainAnswer::Set(Ok(())))));
    let completed = one.done(|s, now, req, _, tenant| s.ask_retain(now, req, tenant, RetainRequest::find("#")));
    assert!(matches!(completed, Completion::Retain(_, RetainAnswer::Found { messages, .. }) if messages.len() == 1));
    let completed = one.done(|s, now, req, _, _| {
        s.ask_inbox(now, req, owner.inbox.0, InboxRequest::Unsubscribe { owner: owner.claim(), filter: "a/#".into() })
    });
    assert!(matches!(completed, Completion::Inbox(_, InboxAnswer::Unsubscribed { existed: true })));
    let (_, places) = &matches.inboxes[0];
    let completed = one.done(|s, now, req, _, tenant| {
        s.insert(
            now,
            req,
            Insertion {
                range: RangeIdx(0),
                tenant: tenant.idx,
                places: places.clone(),
                message: published.clone(),
                origin: None,
                worst: None,
            },
        )
    });
    assert!(
        matches!(completed, Completion::Insert(InsertAnswer::Inserted { result: Ok(()), .. })),
        "unsubscribed: nothing is pushed"
    );
    let state = DetachState { expiry_s: 60, ..DetachState::default() };
    let completed = one.done(|s, now, req, _, _| s.detach(now, req, owner, state));
    assert!(matches!(completed, Completion::Inbox(_, InboxAnswer::Detached)));
    let stale = InboxOwner { epoch: 0, ..owner };
    let subscribe =
        InboxRequest::Subscribe { owner: stale.claim(), filter: "x".into(), options: QOS1, wants_retained: false };
    let completed = one.done(|s, now, req, _, _| s.ask_inbox(now, req, inbox.0, subscribe));
    assert!(matches!(completed, Completion::Inbox(_, InboxAnswer::Subscribed(Err(PortError::NotOwner)))));
}

/// [MQTT5-3.1.2-8] [MQTT5-3.1.3-9]
#[test]
fn the_timer_publishes_wills_and_ends_sessions() {
    let mut one = One::new();
    let here = conn(ShardId(0), 1);
    let completed = one.done(|s, now, req, client, tenant| {
        s.attach(now, req, here, client, tenant, AttachTerms { clean_start: true, ..AttachTerms::default() })
    });
    let Completion::Inbox(_, InboxAnswer::Attached(Ok(attached))) = completed else { panic!("{completed:?}") };
    let client = one.client.clone();
    let inbox = attached.inbox.expect("a place");
    let owner = InboxOwner { conn: here, client: &client, tenant: TENANT, inbox, epoch: attached.epoch };
    let will = Some((Duration::from_secs(5), message("w", "will", QoS::AtLeastOnce)));
    let state = DetachState { will, expiry_s: 10, ..DetachState::default() };
    one.done(|s, now, req, _, _| s.detach(now, req, owner, state));
    one.sim.advance(5);
    assert!(
        matches!(&one.sim.take_completed()[..], [(_, Completion::Due(DuePublish::Will { will, .. }))] if text(will) == "will")
    );
    one.sim.advance(5);
    assert!(matches!(one.sim.take_completed()[..], [(_, Completion::Event(_))]));
    one.sim.assert_nothing_used();
    assert_eq!(one.sim.shards[0].next_timeout(), None);
}

#[test]
fn a_tenant_nobody_was_told_of_is_refused_and_nothing_hangs() {
    let mut one = One::new();
    one.sim.shards[0].cx.tenants = context::Tenants::default();
    let published = message("a/b", "m", QoS::AtLeastOnce);
    let here = conn(ShardId(0), 1);
    let unavailable = Err(PortError::Unavailable);
    let completed =
        one.done(|s, now, req, client, tenant| s.attach(now, req, here, client, tenant, AttachTerms::default()));
    assert!(matches!(completed, Completion::Inbox(_, InboxAnswer::Attached(Err(PortError::Unavailable)))));
    let completed =
        one.done(|s, now, req, client, tenant| s.ask_retain(now, req, tenant, RetainRequest::set(client, &published)));
    assert!(matches!(completed, Completion::Retain(_, RetainAnswer::Set(result)) if result == unavailable));
    let completed = one.done(|s, now, req, _, tenant| s.ask_retain(now, req, tenant, RetainRequest::find("#")));
    assert!(matches!(completed, Completion::Retain(_, RetainAnswer::Found { messages, .. }) if messages.is_empty()));
}

/// The metrics count each dropped message once.
#[test]
fn messages_that_full_inboxes_refuse_are_counted() {
    let settings = TenantSettings { inbox_messages_max: 1, ..TenantSettings::default() };
    let mut one = One { sim: Sim::with(1, 1, settings, &QuotaLimits::default()), client: client("c") };
    let here = conn(ShardId(0), 1);
    let completed =
        one.done(|s, now, req, client, tenant| s.attach(now, req, here, client, tenant, AttachTerms::default()));
    let Completion::Inbox(_, InboxAnswer::Attached(Ok(attached))) = completed else { panic!("{completed:?}") };
    let client = one.client.clone();
    let inbox = attached.inbox.expect("a place");
    let owner = InboxOwner { conn: here, client: &client, tenant: TENANT, inbox, epoch: attached.epoch };
    one.done(|s, now, req, _, _| {
        s.ask_inbox(
            now,
            req,
            owner.inbox.0,
            InboxRequest::Subscribe { owner: owner.claim(), filter: "a".into(), options: QOS1, wants_retained: false },
        )
    });
    let places: Arc<[_]> = Arc::from([(inbox.1, 0)]);
    for payload in ["kept", "refused", "refused"] {
        let published = message("a", payload, QoS::AtLeastOnce);
        let req = one.sim.req();
        one.sim.call(ShardId(0), |s, now, tenant| {
            s.insert(
                now,
                req,
                Insertion {
                    range: RangeIdx(0),
                    tenant: tenant.idx,
                    places: places.clone(),
                    message: published.clone(),
                    origin: None,
                    worst: None,
                },
            )
        });
    }
    let metrics = &one.sim.metrics[0];
    assert_eq!((metrics.inbox_refused.read(), metrics.inbox_messages.read(), metrics.inboxes.read()), (2, 1, 1));
    assert!(metrics.inbox_bytes.read() > 0);
}
