//! Every field of an inbox request or answer survives the round trip between nodes.
//! Invalid input is refused and never panics.

use super::*;
use crate::inbox::{Caller, resumption_req};
use bifro_core::client::{Client, ClientInfo, Peer, Transport, Version};
use bifro_core::credentials::{Credentials, Proof, Reliance, U56};
use bifro_core::ids::InboxSeq;
use bifro_core::limits::TOPIC_LEVELS_HARD_MAX;
use bifro_core::message::{Message, MessageView, QoS};
use bifro_core::plugin::{Action, Effect, Rule};
use bifro_core::ports::{
    Asker, AttachTerms, Attached, Cut, DetachState, FutureWill, Given, InFlight, InHand, InboxAnswer, InboxMessage,
    InboxRequest, Left, OpenLookup, Origin, OwnerRef, RetainedRest, SubOptions, Subscribed, Via,
};
use bifro_range::record::{encode_client, encode_message};
use bifro_range::retain;
use proptest::prelude::*;
use std::num::{NonZeroU16, NonZeroU32};

const TERM: u64 = 77;
const ANNOUNCEMENT: u32 = 7;
const SHARD: ShardId = ShardId(5);
const RANGE: RangeIdx = RangeIdx(11);
const REQ: ReqId = ReqId(u64::MAX - 1);
/// The clocks of the two nodes.
pub(super) const SENT_AT: Instant = Instant::from_micros(7_000_000_000);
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

pub(super) fn retained(payload: &[u8], now: Instant) -> RetainedMessage {
    RetainedMessage { message: message(payload, now), publisher: client() }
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
    let (client, owner) = (client(), owner());
    let tenant = TenantIdx(6);
    let conn = ConnRef { node, shard: ShardId(2), slot: slot(1) };
    let (delay, expiry) = (Duration::from_secs(u64::from(u32::MAX)), Some(Duration::from_secs(1)));
    let will = Some(FutureWill { delay, expiry, message: message(b"will", now) });
    let looking = Box::new(DetachState { lookups: lookups(), ..detach_state(now) });
    let mut requests = vec![
        InboxRequest::Attach {
            conn,
            tenant,
            client: client.clone(),
            terms: AttachTerms { clean_start: true, expiry_s: 100, will },
        },
        InboxRequest::Attach { conn, tenant, client: client.clone(), terms: AttachTerms::default() },
        InboxRequest::Discard { tenant, client: client.clone() },
        InboxRequest::Detach { owner, client: client.clone(), state: Box::new(detach_state(now)) },
        InboxRequest::Detach { owner, client: client.clone(), state: Box::default() },
        InboxRequest::Subscribe {
            owner,
            filter: "$oshare/g/a/#".into(),
            options: options(Some(id(1))),
            wants_retained: false,
        },
        InboxRequest::Unsubscribe { owner, filter: "a/#".into() },
        InboxRequest::Receive(origin(RANGE)),
        InboxRequest::Release(origin(RANGE)),
        InboxRequest::Forget { origin: origin(RangeIdx(0)), in_doubt: true },
        InboxRequest::Inquire(origin(RangeIdx(0))),
        InboxRequest::Give { origin: Origin { group: u64::MAX, ..origin(RANGE) }, nonce: 7 },
        InboxRequest::Hold { owner, seq: InboxSeq(u64::MAX) },
        InboxRequest::ForgetOrigins([origin(RangeIdx(0)), origin(RANGE)].into()),
        InboxRequest::Commit { owner, done: vec![InboxSeq(0), InboxSeq(u64::MAX)] },
        InboxRequest::Reattach { conn, owner, in_hand: in_hand() },
        InboxRequest::Detach { owner, client, state: looking },
        InboxRequest::HandBack { owner, seqs: vec![InboxSeq(5)] },
        InboxRequest::Subscribe { owner, filter: "a".into(), options: options(None), wants_retained: true },
        InboxRequest::CommitRetained { owner },
        InboxRequest::FindBacklog { owner },
    ];
    requests.extend(logins().map(|client| InboxRequest::Attach {
        conn,
        tenant,
        client,
        terms: AttachTerms::default(),
    }));
    requests
}

/// Sample answers, each with its asker.
fn answers(now: Instant) -> Vec<(Asker, InboxAnswer)> {
    let (req, owner) = (Asker::Request(REQ), Asker::Owner(slot(1)));
    let refusals = [PortError::QuotaExceeded, PortError::NotOwner, PortError::Unavailable];
    let mut answers = vec![
        (req, InboxAnswer::Attached(Ok(Box::new(attached(now))))),
        (req, InboxAnswer::Attached(Ok(Box::default()))),
        (req, InboxAnswer::Detached),
        (req, InboxAnswer::Subscribed(Ok(Subscribed { existed: true, cut: None }))),
        (req, InboxAnswer::Unsubscribed { existed: true }),
        (req, InboxAnswer::Done(Ok(()))),
        (req, InboxAnswer::Found { groups: vec![1, u64::MAX], given: vec![Given { group: 2, nonce: u64::MAX }] }),
        (Asker::Request(resumption_req(1, RANGE)), InboxAnswer::Done(Ok(()))),
        (owner, InboxAnswer::Lost),
        (owner, InboxAnswer::Push(vec![queued(Some(u64::MAX), now), queued(None, now)])),
    ];
    answers.extend(refusals.map(|refusal| (req, InboxAnswer::Attached(Err(refusal)))));
    answers.extend(refusals.map(|refusal| (req, InboxAnswer::Subscribed(Err(refusal)))));
    let apart = || Attached { is_apart: true, ..attached(now) };
    let inherited = Attached { lookups: lookups(), will: Some((client(), message(b"will", now))), ..apart() };
    let cut = Some(Cut { seq: InboxSeq(7), has_backlog: true, has_qos0: false });
    answers.extend([
        (req, InboxAnswer::Attached(Ok(Box::new(apart())))),
        (req, InboxAnswer::Attached(Ok(Box::new(inherited)))),
        (req, InboxAnswer::Subscribed(Ok(Subscribed { existed: false, cut }))),
        (req, InboxAnswer::Done(Err(PortError::NotOwner))),
        (req, InboxAnswer::AskAgain),
        (owner, InboxAnswer::Backlog { begins_at: InboxSeq(8) }),
    ]);
    answers
}

const fn caller(node: NodeIdx) -> Caller {
    Caller { node, shard: SHARD, announcement: ANNOUNCEMENT }
}

fn to_leader(node: NodeIdx, request: InboxRequest) -> Remote {
    let req = match request {
        InboxRequest::ForgetOrigins(_) => resumption_req(u32::MAX, RANGE),
        InboxRequest::Commit { .. }
        | InboxRequest::CommitRetained { .. }
        | InboxRequest::FindBacklog { .. }
        | InboxRequest::Reattach { .. } => ReqId::NONE,
        _ => REQ,
    };
    Remote::InboxRequest(LeaderRequest { to: caller(node).reply_to(req), range: RANGE, term: TERM, request })
}

/// All samples: the requests of the node `asking`, and the answers for the node `answered`.
pub(super) fn all(asking: NodeIdx, answered: NodeIdx, now: Instant) -> Vec<Remote> {
    let to_caller = |(asker, answer)| Remote::InboxAnswer(LeaderAnswer { caller: caller(answered), asker, answer });
    let requests = requests(asking, now).into_iter().map(|request| to_leader(asking, request));
    requests.chain(answers(now).into_iter().map(to_caller)).collect()
}

/// All samples as they are sent, each with its bytes for each version that knows it.
fn sent() -> Vec<(Remote, Vec<u8>)> {
    let in_version = |&version| {
        let samples = all(NodeIdx::HERE, PEER.node, SENT_AT).into_iter();
        samples.filter_map(move |message| message.encode(version, Some(SENT_AT)).map(|bytes| (message, bytes)))
    };
    LinkVersion::SPOKEN.iter().flat_map(in_version).collect()
}

/// Reads bytes that have come over the link of `message`, under the name of a tenant.
fn read(message: &Remote, bytes: &[u8], tenant: Option<&str>) -> Option<Remote> {
    let via = if matches!(message, Remote::InboxRequest(_)) { PEER.via() } else { Via::To(PEER.node) };
    let (name, tenant) = (tenant.map(Into::into), tenant.map(|_| TenantIdx(6)));
    Remote::decode(bytes, Arrival { now: READ_AT, via, tenant, tenant_name: name.as_ref() })
}

/// Whether a leader of each version accepts a request.
fn is_accepted(request: InboxRequest) -> [bool; 2] {
    let message = to_leader(NodeIdx::HERE, request);
    [LinkVersion::NEWEST, LinkVersion::V0_5].map(|version| {
        let bytes = message.encode(version, Some(SENT_AT)).expect("all versions know it");
        matches!(read(&message, &bytes, Some("t")), Some(Remote::InboxRequest(request)) if request.is_valid())
    })
}

#[test]
fn everything_that_is_said_arrives_with_all_that_belongs_to_it() {
    let expected = all(PEER.node, NodeIdx::HERE, READ_AT);
    for (message, expected) in all(NodeIdx::HERE, PEER.node, SENT_AT).iter().zip(&expected) {
        for bytes in LinkVersion::SPOKEN.iter().filter_map(|&version| message.encode(version, Some(SENT_AT))) {
            let received = read(message, &bytes, Some("t")).expect("it was just written");
            assert_eq!(text(&received), text(expected));
            assert!(!matches!(&received, Remote::InboxRequest(request) if !request.is_valid()), "{received:?}");
        }
    }
}

#[test]
fn retained_messages_and_their_deletions_are_as_recorded() {
    let replicas = [&b"value"[..], b""].map(|payload| {
        let version = retain::Version { at: 8, node: NodeId(2) };
        Replica { retained: retained(payload, SENT_AT), version }.encode(SENT_AT)
    });
    crate::recorded::check("retained", &replicas, |bytes| {
        Replica::decode(bytes, SENT_AT).ok().map(|replica| (format!("{replica:?}"), replica.encode(SENT_AT)))
    });
}

#[test]
fn a_client_is_of_the_tenant_under_whose_name_it_comes() {
    for (message, bytes) in sent() {
        let Remote::InboxRequest(LeaderRequest { request, .. }) = &message else { continue };
        let (needs_tenant, has_client) = match request {
            InboxRequest::Attach { .. } | InboxRequest::Discard { .. } => (true, true),
            InboxRequest::Detach { .. } => (false, true),
            _ => (false, false),
        };
        let under = |tenant| read(&message, &bytes, tenant).is_some();
        assert_eq!(under(None), !needs_tenant, "{request:?}");
        assert_eq!(under(Some("other")), !has_client, "{request:?}");
        assert!(under(Some("t")));
    }
}

#[test]
fn a_step_of_an_inbox_in_another_range_is_refused() {
    let origin = origin(RangeIdx(0));
    for step in [InboxRequest::Receive(origin), InboxRequest::Release(origin), InboxRequest::Give { origin, nonce: 1 }]
    {
        assert_eq!(is_accepted(step), [false; 2]);
    }
}

#[test]
fn what_no_client_can_have_subscribed_is_refused() {
    let subscribe = |filter: &str, subscription_id| {
        let (filter, options) = (filter.into(), options(subscription_id));
        is_accepted(InboxRequest::Subscribe { owner: owner(), filter, options, wants_retained: false })
    };
    assert_eq!(subscribe("a", Some(id(268_435_455))), [true; 2]);
    assert_eq!(subscribe("a", Some(id(268_435_456))), [false; 2]);
    let (long, deep) = ("a".repeat(65_536), "/".repeat(TOPIC_LEVELS_HARD_MAX));
    for filter in ["", "a/#/b", "a+", "a\0", "$share//a", &long, &deep] {
        assert_eq!(subscribe(filter, None), [false; 2], "{filter:?}");
    }
}

#[test]
fn a_record_that_is_cut_short_or_goes_on_is_refused_wherever_it_is() {
    let listed = |bytes: &[u8]| postcard::to_vec(bytes).expect("bytes can be serialised");
    let mut spoiled = 0;
    for record in [encode_client(&client()), encode_message(&message(b"queued", SENT_AT), SENT_AT)] {
        let whole = listed(&record);
        for (message, bytes) in sent() {
            let Some(at) = bytes.windows(whole.len()).position(|part| part == whole) else { continue };
            for other in [&record[..record.len() - 1], &[&record[..], &[0]].concat()] {
                let bytes = [&bytes[..at], &listed(other), &bytes[at + whole.len()..]].concat();
                assert!(read(&message, &bytes, Some("t")).is_none(), "{message:?}");
                spoiled += 1;
            }
        }
    }
    assert!(spoiled >= 40, "{spoiled}");
}

proptest! {
    #[test]
    fn a_flipped_byte_never_panics(which in 0_usize..1_000, at in 0_usize..100_000, flip in 1_u8..) {
        let mut all = sent();
        let (message, mut bytes) = all.swap_remove(which % all.len());
        let at = at % bytes.len();
        bytes[at] ^= flip;
        // Anything that decodes must encode again consistently.
        if let Some(received) = read(&message, &bytes, Some("t")) {
            let again = received.encode(LinkVersion::NEWEST, Some(READ_AT)).expect("the newest link carries it");
            prop_assert_eq!(read(&message, &again, Some("t")).as_ref().map(text), Some(text(&received)));
        }
    }
}
