//! What goes into the [`Router`], and which of its parts handles it.

use super::fifo::Place;
use super::internal::Principal;
use super::large::Receipt;
use super::pending::{Ack, Waiter};
use super::shared::Offer;
use super::storing::Retaining;
use super::{
    Caller, Departure, Driver, Effect, NodeReply, NodeRequest, PeerMessage, PublishRef, Router, ServiceRequest,
};
use bifro_core::blob::BlobBytes;
use bifro_core::client::Client;
use bifro_core::ids::{NodeIdx, PublisherKey, RangeIdx, ReqId, ShardId, Slot, TenantIdx};
use bifro_core::message::{MessageView, QoS};
use bifro_core::nodes::Nodes;
use bifro_core::ports::{Attached, Given, HandedBack, PortError, Via};
use bifro_mqtt::session::PublishToken;

/// Something that has happened.
#[derive(Debug)]
pub(crate) enum Event<'a> {
    /// A client publishes. `waiter` is set for QoS 1 and 2.
    Publish {
        tenant: TenantIdx,
        view: &'a MessageView<'a>,
        retain_for: Option<&'a Client>,
        waiter: Option<(Slot, PublishToken)>,
    },
    /// The will or a presence event of a client is due.
    Announce { tenant: TenantIdx, view: &'a MessageView<'a>, client: &'a Client, principal: Principal },
    /// The next packet of this publisher must not overtake its QoS 0 messages.
    Barrier(PublisherKey),
    /// An operator publishes, and waits for the answer whatever the QoS is.
    OperatorPublish { tenant: TenantIdx, view: &'a MessageView<'a>, retain_for: Option<&'a Client>, req: ReqId },
    /// A member of a shared group has left this message behind.
    HandedBack(HandedBack),
    /// A session has attached to its inbox.
    Attached(&'a Attached),
    /// A closed session wants to detach from its inbox.
    Departing(Box<Departure>),
    /// Answers [`Effect::Detach`].
    Detached(Slot),
    /// A session has ended.
    Closed(Slot),
    /// A client has messages to acknowledge, but is not read until its own publishes are answered.
    Blocked(Slot),
    /// The next connection of this publisher waits no longer for the messages of the previous one.
    Overtaken(PublisherKey),
    /// Answers [`Effect::WaitFor`].
    CaughtUp(PublishRef),

    /// A range answers an inquiry.
    Found { req: ReqId, groups: &'a [u64], given: &'a [Given] },
    /// Lookups find the message that this request retains.
    Visible(ReqId),
    /// A blob is staged, is loaded with these bytes, or could not be loaded.
    BlobReady(ReqId, Option<BlobBytes>),
    /// The services have completed any other request.
    Completed(ReqId, Result<(), PortError>),
    /// These insertions wait behind others, which make progress.
    InboxProgress(&'a [ReqId]),
    /// An insertion has met an inbox whose client is slow.
    InboxBehind(ReqId),
    /// That client has room again.
    InboxCaughtUp(ReqId),
    /// A node has lost a range. Nobody knows whether it stores the messages that are on their way there.
    LeaderLost(NodeIdx, RangeIdx),
    /// The leader of a range in transfer waits until no message is on the way there. The token names the request.
    SettleRange(RangeIdx, u64),

    /// A message from another shard.
    FromShard(ShardId, PeerMessage),
    /// A request from another node.
    Request(Caller, NodeRequest<'a>),
    /// Another node replies to the request with this number.
    Reply(NodeIdx, u64, NodeReply<'a>),
    /// Nodes have come or gone.
    Nodes(&'a Nodes),
    /// A link has ended.
    LinkDown(Via),

    /// The shard is about to stop.
    ShuttingDown,
    /// Time has passed.
    Timeout,
    /// The turn ends.
    EndOfTurn,
}

/// What an open request to the services is for.
#[derive(Debug)]
pub(super) enum Awaited {
    /// One part of this publish.
    Part(ReqId),
    /// One part of this publish: a range stores it.
    Insertion(ReqId, RangeIdx),
    /// A persistent member takes a message or declines.
    Member(Offer),
    /// The publisher's inbox notes that the member at this place gets the message.
    Given(Slot, Offer),
    /// A retained message is set.
    Retain(Retaining),
    /// The blob of the message at this place is staged or loaded.
    Blob(Place),
}

impl Router {
    /// Takes an event. Inlined, so that the match costs nothing: every caller passes a known variant.
    #[inline(always)]
    pub(crate) fn handle(&mut self, event: Event<'_>, driver: &mut impl Driver) {
        match event {
            Event::Publish { tenant, view, retain_for, waiter } => {
                let ack = match waiter {
                    None => Ack::None,
                    Some((conn, token)) if view.qos == QoS::ExactlyOnce => self.begin_exchange(conn, token, driver),
                    Some((conn, token)) => Ack::Direct(Waiter::Session(conn, token)),
                };
                self.publish(tenant, view, retain_for, ack, driver);
            }
            Event::Announce { tenant, view, client, principal } => {
                self.announce(tenant, view, client, principal, driver)
            }
            Event::Barrier(publisher) => self.push_barrier(publisher, None, driver),
            Event::OperatorPublish { tenant, view, retain_for, req } => {
                self.publish(tenant, view, retain_for, Ack::Direct(Waiter::Operator(req)), driver);
            }
            Event::HandedBack(left) => self.redeliveries.push(driver.now(), left),
            Event::Attached(attached) => self.forget_received(attached, driver),
            Event::Departing(departure) => self.depart(departure, driver),
            Event::Detached(conn) => self.large.note_receipt(driver.now(), Receipt::Detach(conn)),
            Event::Closed(conn) => {
                self.expire_refused(conn, driver);
                self.release_all(conn, driver);
            }
            Event::Blocked(conn) => self.release_all(conn, driver),
            Event::Overtaken(publisher) => self.withdraw_staged(publisher, driver),
            Event::CaughtUp(publish) => self.caught_up(publish, driver),
            Event::Found { req, groups, given } => self.range_found(req, groups, given, driver),
            Event::Visible(req) => {
                if let Some(&Awaited::Retain(Retaining { place: Some(place), .. })) = self.requests.get(&req) {
                    self.handle_visible(place, driver);
                }
            }
            Event::BlobReady(req, bytes) => self.blob_ready(req, bytes, driver),
            Event::Completed(req, result) => self.handle_completed(req, result, driver),
            Event::InboxProgress(reqs) => self.insertions_progress(reqs, driver),
            Event::InboxBehind(req) => self.inbox_behind(req),
            Event::InboxCaughtUp(req) => self.inbox_caught_up(req, driver),
            Event::LeaderLost(NodeIdx::HERE, range) => self.fail_insertions(range, driver),
            Event::LeaderLost(node, range) => self.fail_forwards(node, range, driver),
            Event::SettleRange(range, token) => self.settle_range(range, token, driver),
            Event::FromShard(from, message) => self.handle_peer(from, message.0, driver),
            Event::Request(caller, NodeRequest::Forward(forward)) => self.route_forwarded(caller, forward, driver),
            Event::Request(caller, NodeRequest::Forget(over)) => self.forget_for_node(caller, over, driver),
            Event::Request(caller, NodeRequest::Inquire(inquiry)) => self.inquire_for_node(caller, inquiry, driver),
            Event::Request(caller, NodeRequest::Barrier(publisher)) => self.receive_barrier(caller, publisher, driver),
            Event::Reply(node, number, reply) => self.handle_reply(node, number, reply, driver),
            Event::Nodes(nodes) => self.set_nodes(nodes, driver),
            Event::LinkDown(Via::To(node)) => self.fail_link(node, driver),
            Event::LinkDown(Via::From(node, shard)) => self.drop_forwarded_by(node, shard),
            Event::ShuttingDown => self.release_internals(driver),
            Event::Timeout => {
                self.report_payload_progress(driver);
                self.large.expire(driver.now());
                self.admit_large(driver);
                self.expire_fifos(driver);
                self.expire_due(driver);
                self.continue_transfers(driver);
                self.resume_stalled(driver);
                self.continue_redelivery(driver);
                self.continue_outboxes(driver);
            }
            Event::EndOfTurn => self.send_answers(driver),
        }
    }

    /// Sends a request to the services.
    #[inline(always)]
    pub(super) fn ask(&mut self, request: ServiceRequest<'_>, awaited: Awaited, driver: &mut impl Driver) {
        let req = driver.next_id();
        self.requests.insert(req, awaited);
        driver.apply(Effect::Ask(req, request));
    }

    /// Sends a request to the services. Its answer completes one part of `publish`, if there is one.
    pub(super) fn ask_for(&mut self, publish: Option<ReqId>, request: ServiceRequest<'_>, driver: &mut impl Driver) {
        let req = driver.next_id();
        self.requests.extend(publish.map(|id| (req, Awaited::Part(id))));
        driver.apply(Effect::Ask(req, request));
    }

    /// Whether messages are under way that nobody would repeat. A shard that stops waits for them.
    pub(crate) fn has_unrepeatable(&self) -> bool {
        !self.fifos.is_empty() || !self.internals.is_empty()
    }

    fn handle_completed(&mut self, req: ReqId, result: Result<(), PortError>, driver: &mut impl Driver) {
        match self.requests.remove(&req) {
            Some(Awaited::Insertion(publish, range)) if result == Err(PortError::Unavailable) => {
                self.insertion_missed(publish, range, driver);
            }
            Some(Awaited::Part(publish) | Awaited::Insertion(publish, _)) => self.part_done(publish, result, driver),
            Some(Awaited::Member(offer)) => self.member_answered(offer, result, driver),
            Some(Awaited::Given(place, offer)) => self.give_noted(place, offer, result, driver),
            Some(Awaited::Retain(retaining)) => self.retained(&retaining, result, driver),
            Some(Awaited::Blob(_)) | None => {}
        }
    }
}
