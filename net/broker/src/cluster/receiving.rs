//! Passes each frame from another node to the part that it is for.

use super::Cluster;
use crate::frames::{self, ForwardError, Frame};
use crate::hub::Hub;
use crate::hub::remotes::Remotes;
use crate::publish::{Caller, Event, Forward, NodeReply, NodeRequest, Target};
use bifro_core::blob::{Blob, BlobId};
use bifro_core::ids::{NodeIdx, RangeIdx, ShardId, TenantIdx};
use bifro_core::message::{MessageView, QoS};
use bifro_core::ports::{LivePlaces, Matches, PortError, Via};
use bifro_core::round::Standing;
use bifro_transport::links::Lane;
use smallvec::SmallVec;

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

impl Cluster {
    /// Returns false if the frame is not a request.
    pub(crate) fn receive_request(&mut self, hub: &mut Hub, node: NodeIdx, shard: ShardId, frame: &Frame<'_>) -> bool {
        let caller = |number: &u64| Caller { node, shard, number: *number };
        match frame {
            Frame::Deliver(forward) => receive_forward(hub, node, shard, forward, target_of(forward, Standing::Full)),
            Frame::Offer { forward, worst } => receive_forward(hub, node, shard, forward, target_of(forward, *worst)),
            Frame::ForRanges { forward, ranges: [] } => receive_forward(hub, node, shard, forward, Target::Connections),
            Frame::ForRanges { forward, ranges } => {
                receive_forward(hub, node, shard, forward, Target::Ranges(&ranges_of(ranges)));
            }
            Frame::Forget { publish, over } => hub.route(Event::Request(caller(publish), NodeRequest::Forget(over))),
            Frame::Inquire { publish, inquiry } => {
                hub.route(Event::Request(caller(publish), NodeRequest::Inquire(inquiry)));
            }
            Frame::Barrier { publish, publisher } => {
                hub.route(Event::Request(caller(publish), NodeRequest::Barrier(*publisher)));
            }
            Frame::Gap { at, sent_at } => {
                // The report's time on the way makes the gap seem to end later, which is safe.
                let ended_at = hub.services.peek().lease_clock().convert(*at, *sent_at, hub.clients.now);
                self.gaps.receive_report(&mut hub.peers, (node, shard), *at, ended_at.min(hub.clients.now));
            }
            Frame::AskDate { asked_at } => {
                self.clocks.send_date(hub.clients.now, &mut hub.remotes, Via::From(node, shard), *asked_at)
            }
            _ => return false,
        }
        true
    }

    /// Returns false if the frame is not a reply.
    pub(crate) fn receive_reply(&mut self, hub: &mut Hub, node: NodeIdx, frame: &Frame<'_>) -> bool {
        let mut reply = |number, reply: NodeReply<'_>| hub.route(Event::Reply(node, number, reply));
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
            Frame::Date { asked_at, date } => self.clocks.receive_date(hub, &self.nodes, node, asked_at, date),
            _ => return false,
        }
        true
    }
}

/// Returns false if the message has become too long.
pub(crate) fn receive_part(remotes: &mut Remotes, via: Via, lane: Lane, bytes: &[u8]) -> bool {
    let Some(partial) = remotes.partial(via, lane) else { return true };
    partial.extend(bytes);
    partial.len() <= SERVICE_BYTES
}

/// Takes a message for the services, or its last part. Returns false if they cannot read it.
pub(crate) fn receive_service(hub: &mut Hub, via: Via, lane: Lane, tenant: &str, bytes: &[u8]) -> bool {
    let mut whole = hub.remotes.partial(via, lane).map_or_default(std::mem::take);
    if !whole.is_empty() {
        whole.extend(bytes);
    }
    let bytes = if whole.is_empty() { bytes } else { &whole };
    let tenant = match tenant {
        "" => None,
        name => match find_tenant(hub, name) {
            Some(tenant) => Some(tenant),
            // This node has too many tenants to serve one more.
            None => return true,
        },
    };
    hub.services.ask().receive_remote(hub.clients.now, via, tenant, bytes)
}

fn find_tenant(hub: &mut Hub, name: &str) -> Option<TenantIdx> {
    hub.clients.tenants.find(name).or_else(|| hub.intern_tenant(&name.into()).map(|tenant| tenant.idx))
}

fn receive_forward(hub: &mut Hub, node: NodeIdx, shard: ShardId, frame: &frames::Forward<'_>, target: Target<'_>) {
    hub.clients.metrics.forwards_received.add(1);
    let caller = Caller { node, shard, number: frame.publish };
    let Some(tenant) = find_tenant(hub, frame.tenant) else {
        if caller.number != 0 {
            hub.remotes.send_reply(caller, NodeReply::Done(Err(ForwardError::Port(PortError::QuotaExceeded))));
        }
        return;
    };
    let blob = frame.blob.and_then(|id| BlobId::decode(id)).map(Blob::pending);
    let named = blob.as_ref().map(|blob| MessageView { blob: Some(blob), ..frame.message });
    let forward = Forward { tenant, view: named.as_ref().unwrap_or(&frame.message), target, origin: frame.origin };
    hub.route(Event::Request(caller, NodeRequest::Forward(&forward)));
}

/// Takes a message that differs from the last one only in its payload. If all its receivers are connections of
/// this shard, the whole run of such messages is delivered with one lookup and one encoded header.
pub(crate) fn receive_run<'a>(
    hub: &mut Hub,
    node: NodeIdx,
    shard: ShardId,
    last: &frames::Forward<'a>,
    payload: &'a [u8],
    rest: &mut &'a [u8],
    work_max: usize,
) {
    let Some(tenant) = find_tenant(hub, last.tenant) else { return hub.clients.metrics.forwards_received.add(1) };
    let message = MessageView { payload, ..last.message };
    let may_skip_router = message.qos == QoS::AtMostOnce && !hub.router.has_fifo(message.publisher);
    let matches = may_skip_router.then(|| hub.services.quietly().matches(tenant, message.topic, &mut hub.clients.work));
    let Some(places) = matches.as_ref().and_then(|matches| only_live(matches, hub.clients.shard)) else {
        let forward = frames::Forward { message, ..*last };
        return receive_forward(hub, node, shard, &forward, target_of(last, Standing::Full));
    };
    let mut received = 1;
    hub.clients.deliver_run(tenant, &message, places, |clients| {
        let payload = if clients.work < work_max { frames::next_more(rest)? } else { return None };
        clients.work += 1;
        received += 1;
        Some(payload)
    });
    hub.clients.metrics.forwards_received.add(received);
}
