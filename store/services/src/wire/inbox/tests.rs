//! Every field survives the round trip between nodes. Invalid input is refused and never panics.

use super::*;
use crate::inbox::{ExchangeStep, InboxRequest};
use crate::wire::Remote;
use bifro_core::client::{Client, ClientInfo, Peer, Transport, Version};
use bifro_core::credentials::{Credentials, Proof, Reliance, U56};
use bifro_core::ids::{ConnRef, InboxSeq, NodeId, PublisherKey, ReqId, Slot, TenantIdx};
use bifro_core::limits::TOPIC_LEVELS_HARD_MAX;
use bifro_core::message::{Message, MessageView, QoS};
use bifro_core::plugin::{Action, Effect, Rule};
use bifro_core::ports::{
    AttachTerms, Attached, Cut, DetachState, FutureWill, Given, InFlight, InHand, InboxMessage, Left, OpenLookup,
    Origin, PortError, RetainedMessage, RetainedRest, SubOptions, Subscribed,
};
use bifro_core::settings::{Quota, QuotaLimits, TenantSettings};
use bifro_range::inbox::OwnerRef;
use bifro_range::retain::{self, Replica};
use proptest::prelude::*;
use std::num::{NonZeroU16, NonZeroU32};
use std::sync::Arc;
use std::time::Duration;

const NODE: NodeIdx = NodeIdx(3);
const TERM: u64 = 77;
const ANNOUNCEMENT: u32 = 7;
const SHARD: ShardId = ShardId(5);
const RANGE: RangeIdx = RangeIdx(11);
const REQ: ReqId = ReqId(u64::MAX - 1);
/// The clocks of the two nodes.
const SENT_AT: Instant = Instant::from_micros(7_000_000_000);
const READ_AT: Instant = Instant::from_micros(2_000_000_000);

const fn slot(index: u32) -> Slot {
    Slot { index, generation: u32::MAX - index }
}

const fn id(id: u32) -> NonZeroU32 {
    NonZeroU32::new(id).expect("above 0")
}

const fn packet_id(id: u16) -> NonZeroU16 {
    NonZeroU16::new(id).expect("above 0")
}

const fn owner() -> OwnerRef {
    OwnerRef { inbox: slot(4), epoch: 1 << 40 }
}

const fn origin(range: RangeIdx) -> Origin {
    Origin { inbox: (range, slot(8)), epoch: 1 << 50, packet_id: 65_535, nth: 1 << 60, group: 0, attempt: u64::MAX }
}

fn tenant(name: &str) -> TenantCtx {
    let (settings, quota) = (TenantSettings::default(), Arc::new(Quota::new(&QuotaLimits::default())));
    TenantCtx { idx: TenantIdx(6), name: name.into(), settings, quota }
}

fn client() -> Client {
    let rule = |effect, action| Rule { effect, action, pattern: "a/%c".into() };
    Arc::new(ClientInfo {
        tenant: "t".into(),
        user: "ann".into(),
        client_id: "client".into(),
        version: Version::V311,
        transport: Transport::Wss,
        peer: Some(Peer { ip: [127, 0, 0, 1].into(), port: 1_883 }),
        rules: [rule(Effect::Deny, None), rule(Effect::Allow, Some(Action::Publish))].into(),
        // The issuer's time, not the sender's.
        expires_at: Some(Instant::from_micros(99)),
        credentials: Default::default(),
    })
}

/// Clients with each kind of proof, and with the transports, versions and addresses that [`client`] lacks.
fn logins() -> [Client; 4] {
    let [secret, own, issuer] = [1, 2, 3].map(U56::from_bits);
    let reliance = Arc::new(Reliance { certificates: [own][..].into(), authorities: [issuer][..].into(), port: 8_883 });
    let peer = Some(Peer { ip: std::net::Ipv6Addr::LOCALHOST.into(), port: 4 });
    [
        (Transport::Tcp, Version::V31, peer, Proof::User(secret), None),
        (Transport::Tls, Version::V5, peer, Proof::None, Some(reliance)),
        (Transport::Ws, Version::V5, peer, Proof::File(secret), None),
        (Transport::Unix, Version::V5, None, Proof::Database(secret), None),
    ]
    .map(|(transport, version, peer, proof, certificate)| {
        let credentials = Credentials { proof, certificate };
        let rules = [Rule { effect: Effect::Allow, action: Some(Action::Subscribe), pattern: "#".into() }].into();
        Arc::new(ClientInfo { transport, version, peer, rules, credentials, ..Arc::unwrap_or_clone(client()) })
    })
}

/// A message with properties that expires 3 s after `now`.
fn message(payload: &[u8], now: Instant) -> Arc<Message> {
    let properties = b"\x01\x01\x26\x00\x03key\x00\x05value";
    let (qos, publisher) = (QoS::ExactlyOnce, PublisherKey(77));
    let expiry_at = Some(now + Duration::from_secs(3));
    MessageView { properties, retain: true, expiry_at, ..MessageView::new("a/b", payload, qos, publisher) }.to_message()
}

fn queued(seq: Option<u64>, now: Instant) -> InboxMessage {
    InboxMessage {
        seq: seq.map(InboxSeq),
        message: message(b"queued", now),
        qos: QoS::AtLeastOnce,
        retain: true,
        subscription_ids: [id(1), id(268_435_455)].into_iter().collect(),
        check_delivery: true,
    }
}

const fn options(subscription_id: Option<NonZeroU32>) -> SubOptions {
    SubOptions {
        qos: QoS::ExactlyOnce,
        no_local: true,
        retain_as_published: false,
        subscription_id,
        check_deliveries: true,
    }
}

fn attached(now: Instant) -> Attached {
    let in_flight = |id, released| InFlight { packet_id: packet_id(id), released, message: queued(Some(9), now) };
    Attached {
        present: true,
        is_apart: false,
        inbox: Some((RANGE, slot(1))),
        epoch: u64::MAX,
        durable: true,
        subscriptions: vec![("$share/g/a/+".into(), options(Some(id(5)))), ("#".into(), options(None))],
        received_qos2: vec![1, 65_535],
        in_flight: vec![in_flight(2, true), in_flight(1, false)],
        next: InboxSeq(1 << 50),
        ..Attached::default()
    }
}

fn lookups() -> Vec<OpenLookup> {
    let rest = Some(Box::new(RetainedRest { range: RANGE, topic: "a/b".into(), within: (3, u64::MAX) }));
    vec![
        OpenLookup { full: "a/#".into(), rest, cut: Some(InboxSeq(7)) },
        OpenLookup { full: "b".into(), rest: None, cut: None },
    ]
}

fn in_hand() -> InHand {
    InHand { seqs: vec![InboxSeq(1 << 60), InboxSeq(3)], next: InboxSeq(u64::MAX) }
}

fn detach_state(now: Instant) -> DetachState {
    DetachState {
        in_hand: in_hand(),
        received_qos2: vec![7, 3],
        in_flight: vec![
            (packet_id(65_535), true, Left::Stored(InboxSeq(1 << 60))),
            (packet_id(1), false, Left::Unstored(Box::new(queued(None, now)))),
        ],
        waiting: vec![queued(None, now), queued(Some(2), now)],
        lookups: Vec::new(),
        will: Some((Duration::from_secs(8), message(b"will", now))),
        expiry_s: u32::MAX,
    }
}

/// Sample requests. `now` is the sender's or receiver's clock, and `node` is the connection's node.
fn requests(node: NodeIdx, now: Instant) -> Vec<InboxRequest> {
    let (req, client, owner) = (REQ, client(), owner());
    let tenant = TenantIdx(6);
    let conn = ConnRef { node, shard: ShardId(2), slot: slot(1) };
    let (delay, expiry) = (Duration::from_secs(u64::from(u32::MAX)), Some(Duration::from_secs(1)));
    let will = Some(FutureWill { delay, expiry, message: message(b"will", now) });
    let step = |step| InboxRequest::Step { req, step };
    let looking = Box::new(DetachState { lookups: lookups(), ..detach_state(now) });
    let mut requests = vec![
        InboxRequest::Attach {
            req,
            conn,
            tenant,
            client: client.clone(),
            terms: AttachTerms { clean_start: true, expiry_s: 100, will },
        },
        InboxRequest::Attach { req, conn, tenant, client: client.clone(), terms: AttachTerms::default() },
        InboxRequest::Discard { req, tenant, client: client.clone() },
        InboxRequest::Detach { req, owner, client: client.clone(), state: Box::new(detach_state(now)) },
        InboxRequest::Detach { req, owner, client: client.clone(), state: Box::default() },
        InboxRequest::Subscribe {
            req,
            owner,
            filter: "$oshare/g/a/#".into(),
            options: options(Some(id(1))),
            wants_retained: false,
        },
        InboxRequest::Unsubscribe { req, owner, filter: "a/#".into() },
        step(ExchangeStep::Receive(origin(RANGE))),
        step(ExchangeStep::Release(origin(RANGE))),
        step(ExchangeStep::Forget(origin(RangeIdx(0)), true)),
        step(ExchangeStep::Inquire(origin(RangeIdx(0)))),
        step(ExchangeStep::Give(Origin { group: u64::MAX, ..origin(RANGE) }, 7)),
        step(ExchangeStep::Hold(owner, InboxSeq(u64::MAX))),
        InboxRequest::ForgetOrigins { token: u32::MAX, origins: [origin(RangeIdx(0)), origin(RANGE)].into() },
        InboxRequest::Commit { owner, done: vec![InboxSeq(0), InboxSeq(u64::MAX)] },
        InboxRequest::Reattach { conn, owner, in_hand: in_hand() },
        InboxRequest::Detach { req, owner, client, state: looking },
        InboxRequest::HandBack { req, owner, seqs: vec![InboxSeq(5)] },
        InboxRequest::Subscribe { req, owner, filter: "a".into(), options: options(None), wants_retained: true },
        InboxRequest::CommitRetained { owner },
        InboxRequest::FindBacklog { owner },
    ];
    requests.extend(logins().map(|client| InboxRequest::Attach {
        req,
        conn,
        tenant,
        client,
        terms: AttachTerms::default(),
    }));
    requests
}

/// Sample answers and pushes.
fn answers(node: NodeIdx, now: Instant) -> Vec<InboxAnswer> {
    let (req, refusals) = (REQ, [PortError::QuotaExceeded, PortError::NotOwner, PortError::Unavailable]);
    let conn = ConnRef { node, shard: SHARD, slot: slot(1) };
    let mut answers = vec![
        InboxAnswer::Attached { req, result: Ok(Box::new(attached(now))) },
        InboxAnswer::Attached { req, result: Ok(Box::default()) },
        InboxAnswer::Detached { req },
        InboxAnswer::Subscribed { req, result: Ok(Subscribed { existed: true, cut: None }) },
        InboxAnswer::Unsubscribed { req, existed: true },
        InboxAnswer::Done { req, result: Ok(()) },
        InboxAnswer::Found { req, groups: vec![1, u64::MAX], given: vec![Given { group: 2, nonce: u64::MAX }] },
        InboxAnswer::OriginsForgotten { token: 1, range: RANGE },
        InboxAnswer::Lost { conn },
        InboxAnswer::Push { conn, messages: vec![queued(Some(u64::MAX), now), queued(None, now)] },
    ];
    answers.extend(refusals.map(|refusal| InboxAnswer::Attached { req, result: Err(refusal) }));
    answers.extend(refusals.map(|refusal| InboxAnswer::Subscribed { req, result: Err(refusal) }));
    let apart = || Attached { is_apart: true, ..attached(now) };
    let inherited = Attached { lookups: lookups(), will: Some((client(), message(b"will", now))), ..apart() };
    let cut = Some(Cut { seq: InboxSeq(7), has_backlog: true, has_qos0: false });
    answers.extend([
        InboxAnswer::Attached { req, result: Ok(Box::new(apart())) },
        InboxAnswer::Attached { req, result: Ok(Box::new(inherited)) },
        InboxAnswer::Subscribed { req, result: Ok(Subscribed { existed: false, cut }) },
        InboxAnswer::Done { req, result: Err(PortError::NotOwner) },
        InboxAnswer::AskAgain { req },
        InboxAnswer::Backlog { conn, begins_at: InboxSeq(8) },
    ]);
    answers
}

const fn caller(node: NodeIdx) -> Caller {
    Caller { node, shard: SHARD, announcement: ANNOUNCEMENT }
}

const fn to_leader(request: InboxRequest) -> LeaderRequest {
    LeaderRequest { caller: caller(NODE), range: RANGE, term: TERM, request }
}

fn write(request: InboxRequest) -> RemoteInbox {
    RemoteInbox::request(&to_leader(request), SENT_AT)
}

/// All samples in wire form.
pub(in crate::wire) fn all() -> Vec<RemoteInbox> {
    let answers = answers(NODE, SENT_AT).into_iter().map(|answer| answer.to_wire(caller(NODE), SENT_AT));
    requests(NodeIdx::HERE, SENT_AT).into_iter().map(write).chain(answers).collect()
}

fn carry(message: &RemoteInbox) -> Option<RemoteInbox> {
    match Remote::decode(&Remote::Inbox(message.clone()).encode()) {
        Some(Remote::Inbox(message)) => Some(message),
        _ => None,
    }
}

/// Reads a message as the receiver does, for tenant `t`.
fn read(message: RemoteInbox) -> Option<Received> {
    message.read(NODE, Some(&tenant("t")), READ_AT)
}

#[test]
fn everything_that_is_said_arrives_with_all_that_belongs_to_it() {
    let requests = requests(NODE, READ_AT).into_iter().map(to_leader).map(Received::Request);
    let answers = answers(NodeIdx::HERE, READ_AT).into_iter();
    let expected: Vec<_> =
        requests.chain(answers.map(|answer| Received::Answer(caller(NodeIdx::HERE), answer))).collect();
    let all = all();
    assert_eq!(all.len(), expected.len());
    for (message, expected) in all.iter().zip(expected) {
        let carried = carry(message).expect("just written");
        assert_eq!(carried, *message);
        let received = read(carried).expect("a node says so");
        assert_eq!(format!("{received:?}"), format!("{expected:?}"));
    }
}

#[test]
fn retained_messages_and_their_deletions_are_as_recorded() {
    let replicas = [&b"value"[..], b""].map(|payload| {
        let retained = RetainedMessage { message: message(payload, SENT_AT), publisher: client() };
        Replica { retained, version: retain::Version { at: 8, node: NodeId(2) } }.encode(SENT_AT)
    });
    crate::recorded::check("retained", &replicas, |bytes| {
        Replica::decode(bytes, SENT_AT).ok().map(|replica| (format!("{replica:?}"), replica.encode(SENT_AT)))
    });
}

#[test]
fn a_request_is_known_by_the_number_it_is_answered_by() {
    let answered: Vec<_> = answers(NODE, READ_AT).iter().filter_map(InboxAnswer::key).collect();
    for request in requests(NODE, READ_AT) {
        match request {
            InboxRequest::Commit { .. }
            | InboxRequest::CommitRetained { .. }
            | InboxRequest::FindBacklog { .. }
            | InboxRequest::Reattach { .. } => {
                assert_eq!(request.key(RANGE), None)
            }
            InboxRequest::ForgetOrigins { token, .. } => {
                let answer = InboxAnswer::OriginsForgotten { token, range: RANGE };
                assert_eq!(request.key(RANGE), answer.key());
                assert_ne!(request.key(RangeIdx(0)), answer.key());
            }
            _ => assert!(request.key(RANGE).is_some_and(|key| answered.contains(&key)), "{request:?}"),
        }
    }
}

#[test]
fn a_client_is_of_the_tenant_under_whose_name_it_comes() {
    for message in all() {
        let RemoteInbox::Request { request, .. } = &message else { continue };
        let (needs_tenant, has_client) = match request {
            WireRequest::Attach { .. } | WireRequest::Discard { .. } => (true, true),
            WireRequest::Detach { .. } | WireRequest::DetachLooking { .. } => (false, true),
            _ => (false, false),
        };
        let under = |tenant: Option<&TenantCtx>| message.clone().read(NODE, tenant, READ_AT).is_some();
        assert_eq!(under(None), !needs_tenant, "{request:?}");
        assert_eq!(under(Some(&tenant("other"))), !has_client, "{request:?}");
        assert!(under(Some(&tenant("t"))));
    }
}

#[test]
fn a_step_of_an_inbox_in_another_range_is_refused() {
    let of = origin(RangeIdx(0));
    for step in [ExchangeStep::Receive(of), ExchangeStep::Release(of), ExchangeStep::Give(of, 1)] {
        assert!(read(write(InboxRequest::Step { req: REQ, step })).is_none());
    }
}

#[test]
fn what_no_client_can_have_subscribed_is_refused() {
    let subscribe = |filter: &str, subscription_id| {
        let (filter, options) = (filter.into(), options(subscription_id));
        let message = InboxRequest::Subscribe { req: REQ, owner: owner(), filter, options, wants_retained: false };
        read(write(message))
    };
    assert!(subscribe("a", Some(id(268_435_455))).is_some());
    assert!(subscribe("a", Some(id(268_435_456))).is_none());
    let (long, deep) = ("a".repeat(65_536), "/".repeat(TOPIC_LEVELS_HARD_MAX));
    for filter in ["", "a/#/b", "a+", "a\0", "$share//a", &long, &deep] {
        assert!(subscribe(filter, None).is_none(), "{filter:?}");
    }
}

/// An archive is read from its end, so a prefix of a long one may happen to be another message. Frames carry their
/// length. What matters is that no prefix is taken for the whole, and that none panics.
#[test]
fn what_is_cut_short_is_never_taken_for_the_whole() {
    for message in all() {
        let bytes = Remote::Inbox(message.clone()).encode();
        for len in 0..bytes.len() {
            if let Some(Remote::Inbox(part)) = Remote::decode(&bytes[..len]) {
                assert_ne!(part, message, "{len} of {} bytes", bytes.len());
                read(part);
            }
        }
    }
}

#[test]
fn a_record_that_is_cut_short_or_goes_on_is_refused_wherever_it_is() {
    for cut in [true, false] {
        let spoil = |bytes: &mut Vec<u8>| if cut { bytes.truncate(bytes.len() - 1) } else { bytes.push(0) };
        for mut message in all() {
            match &mut message {
                RemoteInbox::Request { request: WireRequest::Attach { client, .. }, .. }
                | RemoteInbox::Request { request: WireRequest::Discard { client, .. }, .. }
                | RemoteInbox::Request { request: WireRequest::Detach { client, .. }, .. } => spoil(client),
                RemoteInbox::Push { messages, .. } => spoil(&mut messages[1].message),
                _ => continue,
            }
            assert!(read(message).is_none());
        }
    }
}

proptest! {
    #[test]
    fn a_flipped_byte_never_panics(which in 0_usize..1_000, at in 0_usize..100_000, flip in 1_u8..) {
        let mut all = all();
        let message = all.swap_remove(which % all.len());
        let mut bytes = Remote::Inbox(message).encode();
        let at = at % bytes.len();
        bytes[at] ^= flip;
        if let Some(Remote::Inbox(message)) = Remote::decode(&bytes) {
            // Anything that decodes must encode again consistently.
            if let Some(received) = read(message) {
                let again = match &received {
                    Received::Request(request) => RemoteInbox::request(request, READ_AT),
                    Received::Answer(caller, answer) => answer.to_wire(*caller, READ_AT),
                };
                let once_more = read(carry(&again).expect("just written")).expect("as before");
                prop_assert_eq!(format!("{once_more:?}"), format!("{received:?}"));
            }
        }
    }
}
