//! The router alone: each test passes events and compares the exact list of effects.

mod blobs;
mod exactly_once;
mod groups;
mod internal;
mod large;
mod ranges;
mod routing;
mod transfers;

use super::message::Peer;
use super::outbox::RETRY_INTERVAL;
use super::*;
use crate::frames::ForwardError;
use bifro_core::blob::{Blob, BlobId};
use bifro_core::client::{ClientInfo, Transport, Version};
use bifro_core::ids::{NodeId, PublisherKey, RangeIdx, ReqId, Slot, TenantIdx};
use bifro_core::message::{MessageView, QoS};
use bifro_core::nodes::Nodes;
use bifro_core::ports::{
    ClusterView, HandedBack, InboxRequest, Insertion, InternalState, Matches, Origin, PortError, RetainRequest,
    StoredPublish, Via,
};
use bifro_core::round::Standing;
use bifro_core::settings::{Quota, QuotaLimits, TenantSettings};
use bifro_core::tenant::TenantCtx;
use bifro_mqtt::session::{PublishToken, Published};
use std::rc::Rc;
use std::time::Duration;

const TENANT: TenantIdx = TenantIdx(0);
/// The publisher's connection. Also stands for any place in a table.
const CONN: Slot = Slot { index: 0, generation: 0 };
const OTHER_SHARD: ShardId = ShardId(1);
const NODE: NodeIdx = NodeIdx(1);
const CALLER: Caller = Caller { node: NODE, shard: ShardId(0), number: 9 };
const DEADLINE: Duration = Duration::from_secs(5);
const NOTHING: [&str; 0] = [];

/// Answers questions from its fields, and writes each effect down as one line.
struct Recorder {
    effects: Vec<String>,
    now: Instant,
    last_id: u64,
    tenant: TenantCtx,
    cluster: ClusterView<'static>,
    receivers: Rc<Matches>,
    connected: Option<Version>,
    is_repeated: bool,
    owns_inbox: bool,
    has_inbox: bool,
    internal: InternalState,
    followed: u64,
    standing: Standing,
    slow_receiver: Option<Slot>,
    link: LinkState,
    makes_blobs: bool,
}

fn describe(effect: Effect<'_>) -> String {
    let text = |payload: &[u8]| String::from_utf8_lossy(payload.trim_ascii_end()).into_owned();
    let once = |origin: Option<Origin>| if origin.is_some() { " once" } else { "" };
    match effect {
        Effect::Deliver { view, .. } => format!("deliver {}", text(view.payload)),
        Effect::DeliverToMember { message, .. } => format!("deliver {} to member", text(message.payload())),
        Effect::WaitFor { publish, .. } => format!("#{} waits for a receiver", publish.id.0),
        Effect::Answer { token, outcome: Published::Done { .. }, .. } => format!("ack m{}", token.0),
        Effect::Answer { token, outcome: Published::Failed(error), .. } => format!("refuse m{}: {error:?}", token.0),
        Effect::CloseTakenOver(_) => "close: taken over".into(),
        Effect::AnswerOperator(ReqId(id), outcome) => format!("answer operator #{id}: {outcome:?}"),
        Effect::CloseUnanswered(_) => "close: unanswered".into(),
        Effect::RangeSettled(token) => format!("settled {token}"),
        Effect::InternalDone(_) => "internal done".into(),
        Effect::Miss(..) => "missed".into(),
        Effect::Resume(_) => "resume".into(),
        Effect::Detach(departure) => format!("detach with {:?}", departure.state.received_qos2),
        Effect::Ask(ReqId(id), request) => match request {
            ServiceRequest::FinishInternal(_) => format!("#{id} delete internal"),
            ServiceRequest::Stage { .. } => format!("#{id} stage"),
            ServiceRequest::LoadBlob { .. } => format!("#{id} load"),
            ServiceRequest::PauseInternal(_) => "pause internal".into(),
            ServiceRequest::VacateInternal(_) => "vacate internal".into(),
            ServiceRequest::Retain(_, RetainRequest::Set(write)) => {
                format!("#{id} retain {}", text(write.retained.message.payload()))
            }
            ServiceRequest::Insert(Insertion { message, origin, worst: None, .. }) => {
                format!("#{id} insert {}{}", text(message.payload()), once(origin))
            }
            ServiceRequest::Insert(Insertion { origin, worst: Some(worst), .. }) => {
                format!("#{id} offer{} if {worst:?}", once(origin))
            }
            ServiceRequest::Inbox(range, request) => match request {
                InboxRequest::Receive(origin) => format!("#{id} note packet {}", origin.packet_id),
                InboxRequest::Give { .. } => format!("#{id} note member"),
                InboxRequest::Forget { in_doubt: false, .. } => format!("#{id} forget in range {}", range.0),
                InboxRequest::Forget { in_doubt: true, .. } => format!("#{id} fence in range {}", range.0),
                InboxRequest::Inquire(_) => format!("#{id} inquire in range {}", range.0),
                _ => panic!("the router does not ask {request:?}"),
            },
            ServiceRequest::Retain(_, request) => panic!("the router does not ask {request:?}"),
        },
        Effect::ToShard(_, PeerMessage(Peer::Deliver { publish, .. })) => format!("shard: deliver for {publish:?}"),
        Effect::ToShard(_, PeerMessage(Peer::Forget { .. })) => "shard: forget".into(),
        Effect::ToShard(_, PeerMessage(Peer::Inquire { .. })) => "shard: inquire".into(),
        Effect::ToShard(_, PeerMessage(other)) => format!("shard: {other:?}"),
        Effect::ToNode(_, number, NodeRequest::Forward(&Forward { view, target: Target::Ranges(ranges), .. })) => {
            format!("#{number} node: forward {} to {ranges:?}", text(view.payload))
        }
        Effect::ToNode(_, number, NodeRequest::Forward(forward)) => {
            format!("#{number} node: forward {}{}", text(forward.view.payload), once(forward.origin))
        }
        Effect::ToNode(_, number, NodeRequest::Forget(_)) => format!("#{number} node: forget"),
        Effect::ToNode(_, number, NodeRequest::Inquire(_)) => format!("#{number} node: inquire"),
        Effect::ToNode(_, number, NodeRequest::Barrier(_)) => format!("#{number} node: barrier"),
        Effect::Reply(_, reply) => format!("reply {reply:?}"),
        Effect::Report(report) => format!("report {:?}", report.kind),
    }
}

impl Driver for Recorder {
    fn apply(&mut self, effect: Effect<'_>) {
        if matches!(effect, Effect::Ask(_, ServiceRequest::FinishInternal(_))) {
            self.internal = InternalState::Gone;
        }
        self.effects.push(describe(effect));
    }

    fn now(&self) -> Instant {
        self.now
    }

    fn next_id(&mut self) -> ReqId {
        self.last_id += 1;
        ReqId(self.last_id)
    }

    fn tenant(&self, _: TenantIdx) -> &TenantCtx {
        &self.tenant
    }

    fn is_memory_exhausted(&self, _: TenantIdx) -> bool {
        false
    }

    fn cluster(&self) -> ClusterView<'_> {
        self.cluster
    }

    fn matches(&mut self, _: TenantIdx, _: &str) -> Rc<Matches> {
        self.receivers.clone()
    }

    fn make_blob(&mut self, payload: &[u8], _: &Matches, _: bool) -> Option<Arc<Blob>> {
        self.makes_blobs.then(|| Blob::loaded(BlobId::of([0, self.last_id], payload), payload.to_vec().into()))
    }

    fn connected(&self, _: Slot) -> Option<Version> {
        self.connected
    }

    fn answers_next(&self, _: Slot, _: PublishToken) -> bool {
        true
    }

    fn would_be_refused_again(&self, _: Slot, _: PublishToken) -> bool {
        false
    }

    fn node_with(&self, _: u64) -> Option<NodeIdx> {
        None
    }

    fn is_ending(&self, _: Slot) -> bool {
        false
    }

    fn qos2_publish(&self, _: Slot, token: PublishToken) -> Option<Qos2Publish> {
        let (inbox, packet_id) = ((RangeIdx(0), CONN), token.0 as u16);
        self.has_inbox.then_some(Qos2Publish {
            inbox,
            epoch: 1,
            packet_id,
            is_repeated: self.is_repeated,
            version: self.connected?,
        })
    }

    fn internal_state(&self, _: StoredPublish) -> InternalState {
        self.internal
    }

    fn owns_inbox(&self, _: Slot) -> bool {
        self.owns_inbox
    }

    fn standing(&self, _: TenantIdx, _: Slot, _: &MessageView<'_>) -> Standing {
        self.standing
    }

    fn slow_receiver(&self) -> Option<Slot> {
        self.slow_receiver
    }

    fn link(&self, _: NodeIdx) -> Option<LinkState> {
        Some(self.link)
    }

    fn followed_by(&self, _: Caller) -> u64 {
        self.followed
    }
}

/// Shard 0 of two, in a cluster with one other node and two ranges.
struct Bench {
    router: Router,
    driver: Recorder,
}

impl Bench {
    fn new(receivers: Matches) -> Self {
        let settings = BrokerSettings {
            shards: 2,
            listeners: Vec::new(),
            write_high_water_bytes: 0,
            stall_deadline: Duration::ZERO,
            publish_deadline: DEADLINE,
            shard_budget_bytes: 0,
            stored: Default::default(),
            large: Default::default(),
            turn_bytes_per_conn: 0,
            drain_per_s: 100,
            seed: 0,
            nonce: 0,
        };
        let mut router = Router::new(ShardId(0), Arc::new(settings), Arc::default(), Prng::new(1));
        router.nodes.insert(NODE, nodes::Node::default());
        let quota = Arc::new(Quota::new(&QuotaLimits::default()));
        let driver = Recorder {
            effects: Vec::new(),
            now: Instant::default(),
            last_id: 0,
            tenant: TenantCtx { idx: TENANT, name: "t".into(), settings: TenantSettings::default(), quota },
            cluster: ClusterView {
                is_replicated: true,
                are_ranges_led: true,
                are_ranges_known: true,
                leads: &[],
                leads_version: 0,
                transfers: &[],
                unsynced: &[],
                copying: &[],
                inbox_ranges: 2,
            },
            receivers: Rc::new(receivers),
            connected: Some(Version::V5),
            is_repeated: false,
            owns_inbox: true,
            has_inbox: true,
            internal: InternalState::Open,
            followed: 0,
            standing: Standing::Ready,
            slow_receiver: None,
            link: LinkState { is_up: true, is_full: false },
            makes_blobs: true,
        };
        Self { router, driver }
    }

    fn handle(&mut self, event: Event<'_>) -> Vec<String> {
        self.router.handle(event, &mut self.driver);
        self.router.validate();
        std::mem::take(&mut self.driver.effects)
    }

    /// Publishes the message `m{n}`, with `n` as its token and packet identifier.
    fn publish(&mut self, n: u32, qos: QoS) -> Vec<String> {
        let waiter = (qos != QoS::AtMostOnce).then_some((CONN, PublishToken(n)));
        self.handle(Event::Publish { tenant: TENANT, view: &view(&format!("m{n}"), qos), retain_for: None, waiter })
    }

    /// The other node forwards the message `f`. With an origin it has QoS 2.
    fn forwarded(&mut self, origin: Option<Origin>) -> Vec<String> {
        let view = &view("f", if origin.is_some() { QoS::ExactlyOnce } else { QoS::AtLeastOnce });
        let forward = Forward { tenant: TENANT, view, target: Target::Subscribers { unsynced: false }, origin };
        self.handle(Event::Request(CALLER, NodeRequest::Forward(&forward)))
    }

    /// Publishes the retained message `r` with QoS 0. Later messages wait behind it until it is visible.
    fn retain(&mut self) -> Vec<String> {
        let view = &MessageView { retain: true, ..view("r", QoS::AtMostOnce) };
        self.handle(Event::Publish { tenant: TENANT, view, retain_for: Some(&client()), waiter: None })
    }

    fn complete(&mut self, req: u64, result: Result<(), PortError>) -> Vec<String> {
        self.handle(Event::Completed(ReqId(req), result))
    }

    fn reply(&mut self, number: u64, reply: NodeReply<'_>) -> Vec<String> {
        self.handle(Event::Reply(NODE, number, reply))
    }

    fn peer(&mut self, message: Peer) -> Vec<String> {
        self.handle(Event::FromShard(OTHER_SHARD, PeerMessage(message)))
    }

    fn wait(&mut self, time: Duration) -> Vec<String> {
        self.driver.now = self.driver.now + time;
        self.handle(Event::Timeout)
    }
}

pub(super) fn view(payload: &str, qos: QoS) -> MessageView<'_> {
    let (payload, publisher) = (payload.as_bytes(), PublisherKey(1));
    MessageView::new("t", payload, qos, publisher)
}

fn client() -> Arc<ClientInfo> {
    Arc::new(ClientInfo {
        tenant: "t".into(),
        user: "".into(),
        client_id: "c".into(),
        version: Version::V5,
        transport: Transport::Tcp,
        peer: None,
        rules: [].into(),
        expires_at: None,
        credentials: Default::default(),
    })
}

fn origin() -> Origin {
    Origin::new((RangeIdx(0), CONN), 1, 7, 1)
}

fn on_shard(shard: u16) -> Matches {
    Matches { live: vec![(ShardId(shard), [CONN].into())], ..Matches::default() }
}

/// One inbox in range 1.
fn in_inbox() -> Matches {
    Matches { inboxes: vec![(RangeIdx(1), [(CONN, 0)].into())], ..Matches::default() }
}

fn on_node() -> Matches {
    Matches { nodes: vec![NODE], ..Matches::default() }
}
