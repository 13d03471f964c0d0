//! What comes from other nodes: links that begin and end, and their frames.

use crate::Broker;
use crate::frames::{self, ForwardError, Frame, Last};
use crate::publish::{Caller, Event, Forward, NodeReply, NodeRequest, Target};
use bifro_core::blob::{Blob, BlobId};
use bifro_core::ids::{NodeIdx, RangeIdx, ShardId, TenantIdx};
use bifro_core::message::{MessageView, QoS};
use bifro_core::nodes::Nodes;
use bifro_core::ports::{LivePlaces, Matches, PortError, Via};
use bifro_core::round::Standing;
use bifro_mqtt::reason::Reason;
use bifro_transport::links::{Lane, LinkVersion};
use smallvec::SmallVec;
use std::sync::Arc;

/// Bytes of the longest message from another node's services. A link that brings more is closed.
const SERVICE_BYTES: usize = 256 << 20;

/// The places of the receivers, if all of them are connections of `shard`.
fn only_live(matches: &Matches, shard: ShardId) -> Option<&LivePlaces> {
    match &matches.live[..] {
        [(at, places)] if *at == shard && matches.inboxes.is_empty() && matches.groups.is_empty() => Some(places),
        _ => None,
    }
}

/// Who gets a message. A member of a group takes it if its standing is `worst` or better.
const fn target_of<'a>(frame: &frames::Forward<'a>, worst: Standing) -> Target<'a> {
    match frame.group {
        None => Target::Subscribers { unsynced: frame.unsynced },
        Some((filter, name, ordered)) => Target::Member { filter, name, ordered, worst },
    }
}

fn ranges_of(encoded: &[[u8; 2]]) -> SmallVec<RangeIdx, 4> {
    encoded.iter().copied().map(u16::from_le_bytes).map(RangeIdx).collect()
}

impl Broker {
    /// Nodes have come or gone.
    pub(crate) fn set_nodes(&mut self, nodes: &Arc<Nodes>) {
        self.track_absences(nodes);
        for via in self.remotes.set_nodes(nodes) {
            self.route(Event::LinkDown(via));
        }
        self.place_clients(nodes);
        self.services.ask().set_nodes(self.now, nodes);
        self.update_delays();
        self.route(Event::Nodes(nodes));
        // The services know by now that this node is alone, so wills are left to the leaders of their ranges.
        if !nodes.state.works() {
            self.clients.close_all(0..self.clients.conns.bound(), Reason::SERVER_BUSY);
        }
        self.run_effects();
    }

    pub(crate) fn link_up(&mut self, via: Via, version: LinkVersion) {
        if !self.remotes.link_up(via, version) {
            return;
        }
        match via {
            Via::To(node) => {
                self.report_gap(node);
                self.clocks.compare_now();
            }
            // It replaces any earlier link from that shard.
            Via::From(..) => self.route(Event::LinkDown(via)),
        }
        self.metrics.links.add(1);
        self.services.ask().link_up(self.now, via, version);
        self.run_effects();
    }

    pub(crate) fn link_down(&mut self, via: Via) {
        self.remotes.link_down(via);
        self.metrics.links.sub(1);
        self.services.ask().link_down(self.now, via);
        self.route(Event::LinkDown(via));
        self.run_effects();
    }

    /// Takes frames until the turn has done `work_max` work. Returns the bytes taken, or `None` if a frame is not
    /// understood and the link must be closed.
    pub(crate) fn receive_batch(&mut self, via: Via, batch: &[u8], work_max: usize) -> Option<usize> {
        let head = self.remotes.last_head(via).map_or_default(std::mem::take);
        let (mut rest, mut last) = (batch, Last::of(&head));
        while !rest.is_empty() && self.clients.work < work_max {
            self.clients.work += 1;
            let is_understood = match (frames::next(&mut rest, self.now, &mut last)?, via) {
                (Frame::ServicePart(bytes), _) => self.receive_part(via, Lane::Control, bytes),
                (Frame::Service { tenant, bytes }, _) => {
                    let is_understood = self.receive_service(via, Lane::Control, tenant, bytes);
                    // If this ends a leadership, the replies behind it must not count.
                    self.run_effects();
                    is_understood
                }
                (Frame::DeliverMore(payload), Via::From(node, shard)) => {
                    self.receive_run(node, shard, last.forward()?, payload, &mut rest, work_max);
                    true
                }
                (frame, Via::From(node, shard)) => self.receive_request(node, shard, &frame),
                (frame, Via::To(node)) => self.receive_reply(node, &frame),
            };
            if !is_understood {
                return None;
            }
        }
        let newer = (!std::ptr::eq(last.head(), &*head)).then(|| last.head().to_vec());
        let taken = batch.len() - rest.len();
        if let Some(kept) = self.remotes.last_head(via) {
            *kept = newer.unwrap_or(head);
        }
        self.run_effects();
        Some(taken)
    }

    /// Takes all frames of a batch from a lane that only the services use. Returns like [`Self::receive_batch`].
    pub(crate) fn receive_services(&mut self, via: Via, lane: Lane, batch: &[u8]) -> Option<usize> {
        let mut rest = batch;
        while !rest.is_empty() {
            self.clients.work += 1;
            let is_understood = match frames::next(&mut rest, self.now, &mut Last::of(&[]))? {
                Frame::ServicePart(bytes) => self.receive_part(via, lane, bytes),
                Frame::Service { tenant, bytes } => self.receive_service(via, lane, tenant, bytes),
                _ => false,
            };
            self.run_effects();
            is_understood.then_some(())?;
        }
        Some(batch.len())
    }

    /// Returns false if the frame is not a request.
    fn receive_request(&mut self, node: NodeIdx, shard: ShardId, frame: &Frame<'_>) -> bool {
        let caller = |number: &u64| Caller { node, shard, number: *number };
        match frame {
            Frame::Deliver(forward) => self.receive_forward(node, shard, forward, target_of(forward, Standing::Full)),
            Frame::Offer { forward, worst } => self.receive_forward(node, shard, forward, target_of(forward, *worst)),
            Frame::ForRanges { forward, ranges: [] } => self.receive_forward(node, shard, forward, Target::Connections),
            Frame::ForRanges { forward, ranges } => {
                self.receive_forward(node, shard, forward, Target::Ranges(&ranges_of(ranges)));
            }
            Frame::Forget { publish, over } => self.route(Event::Request(caller(publish), NodeRequest::Forget(over))),
            Frame::Inquire { publish, inquiry } => {
                self.route(Event::Request(caller(publish), NodeRequest::Inquire(inquiry)));
            }
            Frame::Barrier { publish, publisher } => {
                self.route(Event::Request(caller(publish), NodeRequest::Barrier(*publisher)));
            }
            Frame::Gap { at, sent_at } => self.receive_gap(node, shard, *at, *sent_at),
            Frame::AskDate { asked_at } => {
                self.clocks.send_date(self.now, &mut self.remotes, Via::From(node, shard), *asked_at)
            }
            _ => return false,
        }
        true
    }

    /// Returns false if the frame is not a reply.
    fn receive_reply(&mut self, node: NodeIdx, frame: &Frame<'_>) -> bool {
        let mut reply = |number, reply: NodeReply<'_>| self.route(Event::Reply(node, number, reply));
        match *frame {
            Frame::Taken(numbers) => {
                numbers.iter().for_each(|number| reply(u64::from_le_bytes(*number), NodeReply::Done(Ok(()))));
            }
            Frame::Refused { publish, refusal } => reply(publish, NodeReply::Done(Err(refusal))),
            Frame::Noted { publish, live, ranges } => {
                reply(publish, NodeReply::Noted { live, ranges: &ranges_of(ranges) });
            }
            Frame::Found { publish, groups } => {
                reply(publish, NodeReply::Found(&groups.iter().copied().map(u64::from_le_bytes).collect::<Vec<_>>()));
            }
            Frame::Missed { publish, range } => reply(publish, NodeReply::Missed(range)),
            Frame::Progress { publish } => reply(publish, NodeReply::Progress),
            Frame::Paced { publish, is_behind: true } => reply(publish, NodeReply::Behind),
            Frame::Paced { publish, is_behind: false } => reply(publish, NodeReply::CaughtUp),
            Frame::Date { asked_at, date } => self.receive_date(node, asked_at, date),
            _ => return false,
        }
        true
    }

    fn receive_part(&mut self, via: Via, lane: Lane, bytes: &[u8]) -> bool {
        let Some(partial) = self.remotes.partial(via, lane) else { return true };
        partial.extend(bytes);
        partial.len() <= SERVICE_BYTES
    }

    fn receive_service(&mut self, via: Via, lane: Lane, tenant: &str, bytes: &[u8]) -> bool {
        let mut whole = self.remotes.partial(via, lane).map_or_default(std::mem::take);
        if !whole.is_empty() {
            whole.extend(bytes);
        }
        let bytes = if whole.is_empty() { bytes } else { &whole };
        let tenant = match tenant {
            "" => None,
            name => match self.find_tenant(name) {
                Some(tenant) => Some(tenant),
                // This node has too many tenants to serve one more.
                None => return true,
            },
        };
        self.services.ask().receive_remote(self.now, via, tenant, bytes)
    }

    fn find_tenant(&mut self, name: &str) -> Option<TenantIdx> {
        self.clients.tenants.find(name).or_else(|| self.intern_tenant(&name.into()).map(|tenant| tenant.idx))
    }

    fn receive_forward(&mut self, node: NodeIdx, shard: ShardId, frame: &frames::Forward<'_>, target: Target<'_>) {
        self.metrics.forwards_received.add(1);
        let caller = Caller { node, shard, number: frame.publish };
        let Some(tenant) = self.find_tenant(frame.tenant) else {
            if caller.number != 0 {
                self.remotes.send_reply(caller, NodeReply::Done(Err(ForwardError::Port(PortError::QuotaExceeded))));
            }
            return;
        };
        let blob = frame.blob.and_then(|id| BlobId::decode(id)).map(Blob::pending);
        let named = blob.as_ref().map(|blob| MessageView { blob: Some(blob), ..frame.message });
        let forward = Forward { tenant, view: named.as_ref().unwrap_or(&frame.message), target, origin: frame.origin };
        self.route(Event::Request(caller, NodeRequest::Forward(&forward)));
    }

    /// Takes a message that differs from the last one only in its payload. If all its receivers are connections of
    /// this shard, the whole run of such messages is delivered with one lookup and one encoded header.
    fn receive_run<'a>(
        &mut self,
        node: NodeIdx,
        shard: ShardId,
        last: &frames::Forward<'a>,
        payload: &'a [u8],
        rest: &mut &'a [u8],
        work_max: usize,
    ) {
        let Some(tenant) = self.find_tenant(last.tenant) else { return self.metrics.forwards_received.add(1) };
        let message = MessageView { payload, ..last.message };
        let may_skip_router = message.qos == QoS::AtMostOnce && !self.router.has_fifo(message.publisher);
        let matches = may_skip_router.then(|| self.services.matches(tenant, message.topic, &mut self.clients.work));
        let Some(places) = matches.as_ref().and_then(|matches| only_live(matches, self.shard)) else {
            return self.receive_forward(
                node,
                shard,
                &frames::Forward { message, ..*last },
                target_of(last, Standing::Full),
            );
        };
        let mut received = 1;
        self.clients.deliver_run(tenant, &message, places, |clients| {
            let payload = if clients.work < work_max { frames::next_more(rest)? } else { return None };
            clients.work += 1;
            received += 1;
            Some(payload)
        });
        self.metrics.forwards_received.add(received);
    }
}
