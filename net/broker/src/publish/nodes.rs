//! Subscribers on other nodes. A message goes to each such node once. That node routes it among its own subscribers,
//! and replies when all have accepted it.
//!
//! # Invariants
//! - At a full queue a message goes to an outbox if it can wait, and is refused or dropped otherwise.
//! - An open request fails when its link ends, because nobody knows whether it arrived.
//! - A dead node has no subscribers, so requests to it succeed. They fail if its sessions go on elsewhere.

use super::outbox::Destination;
use super::pending::Ack;
use super::routing::Publish;
use super::shared::Offer;
use super::{Driver, Effect, Forward, NodeReply, NodeRequest, PublishRef, Router, Target};
use crate::frames::ForwardError;
use crate::mutation::Mutation;
use bifro_core::delivered::Over;
use bifro_core::ids::{NodeIdx, RangeIdx, ReqId};
use bifro_core::inquiry::Holder;
use bifro_core::limits::FORWARDED_PAYLOAD_MAX;
use bifro_core::message::{MessageView, QoS};
use bifro_core::nodes::Nodes;
use bifro_core::ports::{Matches, PortError, Receiver};
use bifro_core::round::Standing;
use bifro_core::settings::FanOut;
use bifro_core::time::Instant;
use hashbrown::HashMap;
use smallvec::SmallVec;
use std::num::NonZeroU64;

/// Bytes of the longest topic or filter, and roughly of all properties.
const TEXT_BYTES_MAX: usize = 1 << 16;
/// Bytes of the largest message that goes to other nodes.
const FORWARD_BYTES_MAX: usize = FORWARDED_PAYLOAD_MAX as usize + 4 * TEXT_BYTES_MAX;

const _: () = assert!(
    FORWARD_BYTES_MAX + 4 * TEXT_BYTES_MAX < bifro_transport::links::limits::MESSAGE_BYTES,
    "a link takes it, with the names of tenant and group"
);

const UNAVAILABLE: ForwardError = ForwardError::Port(PortError::Unavailable);

/// For whom a message goes to a node.
#[derive(Debug)]
pub(super) struct Receivers {
    /// The ranges of its sessions that the node leads.
    ranges: SmallVec<RangeIdx, 4>,
    /// The node has subscribers that are in no range.
    has_others: bool,
}

impl Receivers {
    fn destinations(&self, node: NodeIdx) -> SmallVec<Destination, 4> {
        let ranges = self.ranges.iter().copied().map(Destination::Range);
        ranges.chain(self.has_others.then_some(Destination::Node(node))).collect()
    }
}

/// What a request to another node is for.
#[derive(Debug)]
pub(super) enum Open {
    Forward(ReqId, Receivers),
    Offer(Offer),
    Inquiry(ReqId),
    Barrier(ReqId),
    Forget(Option<ReqId>, Box<Over>),
}

impl Open {
    /// Whether the request depends on who leads a range.
    fn concerns(&self, range: RangeIdx) -> bool {
        match self {
            Self::Forget(..) | Self::Barrier(_) | Self::Inquiry(_) => false,
            Self::Forward(_, receivers) => receivers.ranges.contains(&range),
            Self::Offer(offer) => offer.group.ranges().any(|of| of == range),
        }
    }
}

/// What this shard waits for from one other node.
#[derive(Debug, Default)]
pub(super) struct Node {
    /// Identifies the node's process.
    pub(super) nonce: u64,
    /// Requests without a reply, by number. A retry gets a new number.
    open: HashMap<u64, Open>,
    /// Publishes that wait for a slow receiver there, by the same number.
    behind: HashMap<u64, PublishRef>,
    /// The one request whose time is being measured, and when it was sent.
    timed: Option<(u64, Instant)>,
}

impl Node {
    /// Whether an open request may need this range.
    pub(super) fn has_request_for(&self, range: RangeIdx) -> bool {
        self.open.values().any(|open| match open {
            Open::Offer(offer) => offer.ranges().any(|of| of == range),
            _ => open.concerns(range),
        })
    }
}

/// Whether no other node would accept the message.
pub(super) const fn is_too_large(view: &MessageView<'_>) -> bool {
    view.topic.len() + view.properties.len() + view.payload.len() + view.sender.len() > FORWARD_BYTES_MAX
}

/// Counts a message once for each kind of subscriber that it has on other nodes.
#[inline(never)]
fn charge_forwarded(publish: &Publish<'_>, matches: &Matches, driver: &impl Driver) {
    let (quota, cluster) = (&driver.tenant(publish.tenant).quota, driver.cluster());
    let bytes = (publish.view.topic.len() + publish.view.payload.len()) as u64;
    if !matches.nodes.is_empty() {
        quota.charge_forwarded(FanOut::Transient, bytes, driver.now());
    }
    if matches.inboxes.iter().any(|(range, _)| cluster.lead(*range).node != Some(NodeIdx::HERE)) {
        quota.charge_forwarded(FanOut::Persistent, bytes, driver.now());
    }
}

impl Router {
    pub(super) fn live_nodes(&self) -> SmallVec<NodeIdx, 2> {
        self.nodes.keys().copied().collect()
    }

    /// Forwards a message to the nodes with subscribers, to the leaders of its sessions' ranges, and to the nodes whose
    /// routes are not known.
    pub(super) fn forward_to_nodes(&mut self, publish: &mut Publish<'_>, matches: &Matches, driver: &mut impl Driver) {
        let cluster = driver.cluster();
        let mut nodes = SmallVec::<NodeIdx, 8>::from(&matches.nodes[..]);
        let leaders = matches.inboxes.iter().filter_map(|(range, _)| cluster.lead(*range).node);
        let unknown = self.nodes.keys().filter(|_| !cluster.are_ranges_known).chain(cluster.unsynced).copied();
        for node in leaders.chain(unknown) {
            if node != NodeIdx::HERE && !nodes.contains(&node) {
                nodes.push(node);
            }
        }
        let (anonymous, mut view) = (MessageView { sender: &[], ..*publish.view }, publish.view);
        if !view.sender.is_empty() && cluster.are_ranges_known && !matches.has_queue() {
            view = &anonymous;
        }
        if !nodes.is_empty() && driver.tenant(publish.tenant).quota.slows_clients() {
            charge_forwarded(publish, matches, driver);
        }
        for node in nodes {
            let cluster = driver.cluster();
            let ranges = matches.inboxes.iter().map(|(range, _)| *range);
            let ranges = ranges.filter(|range| cluster.lead(*range).node == Some(node)).collect();
            let receivers = Receivers { ranges, has_others: matches.nodes.contains(&node) };
            let unsynced = cluster.unsynced.contains(&node);
            // A node whose routes are being copied may lack those of the ranges, so the message would wait there.
            let skips_ranges =
                cluster.copying.contains(&node) && view.qos != QoS::AtMostOnce && receivers.ranges.is_empty();
            let target = if skips_ranges && !unsynced { Target::Connections } else { Target::Subscribers { unsynced } };
            let forward = Forward { tenant: publish.tenant, view, target, origin: None };
            self.forward(node, forward, receivers, &mut publish.ack, driver);
        }
    }

    /// Forwards a message for one range, or for the connections of a node.
    pub(super) fn forward_again(
        &mut self,
        node: NodeIdx,
        to: Destination,
        publish: &mut Publish<'_>,
        driver: &mut impl Driver,
    ) {
        let (ranges, target) = match &to {
            Destination::Range(range) => (SmallVec::from([*range]), Target::Ranges(std::slice::from_ref(range))),
            _ => (SmallVec::new(), Target::Connections),
        };
        let forward = Forward { tenant: publish.tenant, view: publish.view, target, origin: None };
        self.forward(node, forward, Receivers { has_others: ranges.is_empty(), ranges }, &mut publish.ack, driver);
    }

    #[inline]
    fn forward(
        &mut self,
        node: NodeIdx,
        mut forward: Forward<'_>,
        receivers: Receivers,
        ack: &mut Ack,
        driver: &mut impl Driver,
    ) {
        let Some(link) = driver.link(node) else { return };
        let part = self.open_part(ack, driver);
        // Only a message whose publisher waits is queued for a link that is down.
        if link.is_full || !link.is_up && part.is_none() || is_too_large(forward.view) {
            self.metrics.forwards_failed.add(1);
            return match part {
                Some(id) if is_too_large(forward.view) => self.part_done(id, Err(PortError::QuotaExceeded), driver),
                Some(id) => self.miss(id, &receivers.destinations(node), false, driver),
                None => {}
            };
        }
        self.metrics.forwarded.add(1);
        let Some(id) = part else {
            self.recent_destinations.note_node(forward.view.publisher, node, driver.now());
            return driver.apply(Effect::ToNode(node, 0, NodeRequest::Forward(&forward)));
        };
        if forward.view.qos == QoS::ExactlyOnce && !Mutation::ForwardWithoutOrigin.is_planted() {
            forward.origin = self.exchange(id).map(|exchange| exchange.hand_out());
        }
        self.ask_node(node, NodeRequest::Forward(&forward), Open::Forward(id, receivers), driver);
    }

    /// Offers a message to the group's members on another node. Returns false if it cannot be sent.
    pub(super) fn offer_to_node(
        &mut self,
        node: NodeIdx,
        offer: &Offer,
        worst: Standing,
        driver: &mut impl Driver,
    ) -> bool {
        let (view, group) = (&offer.message.view(), &offer.group);
        if driver.link(node).is_none_or(|link| !link.is_up || link.is_full) || is_too_large(view) {
            return false;
        }
        self.metrics.forwarded.add(1);
        let target =
            Target::Member { filter: &group.filter, name: &group.group.name, ordered: group.group.ordered, worst };
        let forward = Forward { tenant: offer.tenant, view, target, origin: offer.origin.as_deref().copied() };
        if offer.publish.is_none() && view.qos == QoS::AtMostOnce {
            self.recent_destinations.note_node(view.publisher, node, driver.now());
            driver.apply(Effect::ToNode(node, 0, NodeRequest::Forward(&forward)));
            return true;
        }
        self.add_offer_holder(offer, Holder::Node(node), driver);
        let mut open = offer.clone();
        let is_there = |member: &Receiver| matches!(*member, Receiver::Remote { node: of, .. } if of == node);
        if forward.origin.is_some_and(|origin| origin.home().is_none()) && group.members.iter().any(is_there) {
            open.giver = self.nodes.get(&node).and_then(|state| NonZeroU64::new(state.nonce));
        }
        self.ask_node(node, NodeRequest::Forward(&forward), Open::Offer(open), driver)
    }

    /// Sends a request that gets a reply. Returns false if the node is gone.
    pub(super) fn ask_node(
        &mut self,
        node: NodeIdx,
        request: NodeRequest<'_>,
        open: Open,
        driver: &mut impl Driver,
    ) -> bool {
        let Some(state) = self.nodes.get_mut(&node) else { return false };
        let number = driver.next_id().0;
        state.open.insert(number, open);
        if state.timed.is_none_or(|(timed, _)| !state.open.contains_key(&timed)) {
            state.timed = Some((number, driver.now()));
        }
        driver.apply(Effect::ToNode(node, number, request));
        true
    }

    pub(super) fn handle_reply(&mut self, node: NodeIdx, number: u64, reply: NodeReply<'_>, driver: &mut impl Driver) {
        let Some(state) = self.nodes.get_mut(&node) else { return };
        let publish_of = |state: &Node| match state.open.get(&number)? {
            Open::Forward(id, _) => Some(PublishRef { shard: self.shard, id: *id }),
            Open::Offer(offer) => offer.publish,
            Open::Inquiry(_) | Open::Barrier(_) | Open::Forget(..) => None,
        };
        match reply {
            NodeReply::Done(result) => {
                let Some(open) = state.open.remove(&number) else { return };
                if let Some((_, sent_at)) = state.timed.take_if(|(timed, _)| *timed == number) {
                    self.metrics.link_request_seconds.observe(driver.now().since(sent_at));
                }
                self.finish_request(node, open, result, driver);
            }
            NodeReply::Found(groups) => {
                let Some(Open::Inquiry(id)) = state.open.remove(&number) else { return };
                self.found(id, groups, driver);
            }
            NodeReply::Noted { live, ranges } => {
                let Some(publish) = publish_of(state) else { return };
                for holder in
                    live.then_some(Holder::Node(node)).into_iter().chain(ranges.iter().copied().map(Holder::Range))
                {
                    self.add_holder(publish, holder, driver);
                }
            }
            NodeReply::Missed(range) => self.range_missed(node, number, range, driver),
            NodeReply::Progress => {
                let Some(publish) = publish_of(state).filter(|publish| publish.shard == self.shard) else { return };
                self.note_progress(publish.id, driver);
            }
            NodeReply::Behind => {
                let Some(publish) = publish_of(state) else { return };
                state.behind.insert(number, publish);
                self.mark_behind(publish);
            }
            NodeReply::CaughtUp => {
                let Some(publish) = state.behind.remove(&number) else { return };
                self.caught_up(publish, driver);
            }
        }
    }

    fn finish_request(
        &mut self,
        node: NodeIdx,
        open: Open,
        result: Result<(), ForwardError>,
        driver: &mut impl Driver,
    ) {
        match (open, result) {
            (Open::Forward(id, _), Ok(()) | Err(ForwardError::NoMember)) | (Open::Barrier(id), _) => {
                self.part_done(id, Ok(()), driver)
            }
            (Open::Forward(id, receivers), Err(UNAVAILABLE)) => {
                if let Some(exchange) = self.exchange(id) {
                    // The node may know more receivers than this one did.
                    exchange.doubt(Destination::Node(node));
                }
                self.miss(id, &receivers.destinations(node), true, driver);
            }
            (Open::Forward(id, _), Err(ForwardError::Port(error))) => self.part_done(id, Err(error), driver),
            (Open::Offer(mut offer), result) => {
                let result = result.map_err(|refusal| match refusal {
                    ForwardError::NoMember => PortError::Declined(Standing::Gone),
                    ForwardError::Port(error) => error,
                });
                offer.note_answer(node, result);
                self.member_answered(offer, result, driver);
            }
            (Open::Inquiry(id), _) => self.inquiry_failed(id, driver),
            (Open::Forget(publish, over), result) => {
                // Retry for as long as the node is alive.
                if result.is_ok() || !self.forget_on_node(node, &over, publish, driver) {
                    self.complete(publish.map(|id| self.own(id)), driver);
                }
            }
        }
    }

    pub(super) fn set_nodes(&mut self, nodes: &Nodes, driver: &mut impl Driver) {
        let mut dead = Vec::new();
        for node in self.live_nodes().into_iter().filter(|node| nodes.get(*node).is_none()) {
            let state = self.nodes.remove(&node).expect("it was just listed");
            dead.push((node, state));
        }
        for node in &nodes.others {
            self.nodes.entry(node.idx).or_default().nonce = node.nonce;
        }
        let sessions_go_on = driver.cluster().is_replicated && !Mutation::AcknowledgeForDeadNodes.is_planted();
        for (node, state) in dead {
            // These messages are acknowledged now, without being routed again.
            if !sessions_go_on && state.open.values().any(|open| matches!(open, Open::Forward(..) | Open::Offer(_))) {
                self.routed.note(driver.now());
                driver.apply(Effect::Miss(node, None));
            }
            self.abandon(node, state, if sessions_go_on { UNAVAILABLE } else { ForwardError::NoMember }, driver);
        }
    }

    /// The link to a node has ended.
    pub(super) fn fail_link(&mut self, node: NodeIdx, driver: &mut impl Driver) {
        let Some(state) = self.nodes.get_mut(&node) else { return };
        let state = std::mem::replace(state, Node { nonce: state.nonce, ..Node::default() });
        self.metrics.forwards_failed.add(state.open.len() as u64);
        let refusal = if Mutation::AcknowledgeLostForwards.is_planted() { ForwardError::NoMember } else { UNAVAILABLE };
        self.abandon(node, state, refusal, driver);
    }

    /// A node has lost a leadership, so messages on their way to it may miss the sessions of that range.
    pub(super) fn fail_forwards(&mut self, node: NodeIdx, range: RangeIdx, driver: &mut impl Driver) {
        let Some(state) = self.nodes.get_mut(&node) else { return };
        // A message that is for other receivers on that node too goes on for them.
        let goes_on = |open: &Open| match open {
            Open::Forward(_, receivers) => receivers.has_others || receivers.ranges.len() > 1,
            _ => false,
        };
        let lost = state.open.extract_if(|_, open| open.concerns(range) && !goes_on(open)).collect();
        let mut going_on: Vec<_> =
            state.open.iter().filter(|(_, open)| open.concerns(range)).map(|(&it, _)| it).collect();
        bifro_core::sort::ascending(&mut going_on);
        self.fail_requests(node, lost, UNAVAILABLE, driver);
        going_on.into_iter().for_each(|number| self.range_missed(node, number, range, driver));
    }

    /// One range of an open request may not get the message from that node.
    fn range_missed(&mut self, node: NodeIdx, number: u64, range: RangeIdx, driver: &mut impl Driver) {
        let open = self.nodes.get_mut(&node).and_then(|state| state.open.get_mut(&number));
        let Some(&mut Open::Forward(id, ref mut receivers)) = open else { return };
        // The loss of the leader may have come first, and the message may be with the next one by now.
        let Some(at) = receivers.ranges.iter().position(|other| *other == range) else { return };
        receivers.ranges.remove(at);
        self.add_parts(id, 1);
        self.miss(id, &[Destination::Range(range)], true, driver);
    }

    /// Stops waiting for a node.
    fn abandon(&mut self, node: NodeIdx, state: Node, refusal: ForwardError, driver: &mut impl Driver) {
        self.fail_requests(node, state.open.into_iter().collect(), refusal, driver);
        let mut behind = Vec::from_iter(state.behind);
        bifro_core::sort::by_key(&mut behind, |(number, _)| *number);
        behind.into_iter().for_each(|(_, publish)| self.caught_up(publish, driver));
    }

    /// Fails requests in the order in which they were sent.
    fn fail_requests(
        &mut self,
        node: NodeIdx,
        mut lost: Vec<(u64, Open)>,
        refusal: ForwardError,
        driver: &mut impl Driver,
    ) {
        bifro_core::sort::by_key(&mut lost, |(number, _)| *number);
        for (_, open) in lost {
            self.finish_request(node, open, Err(refusal), driver);
        }
    }
}
