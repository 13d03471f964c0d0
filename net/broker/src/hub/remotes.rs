//! Frames on their way to other nodes. All that one turn has for a link goes out as one batch.
//!
//! A link is *active* from the first use of its buffers until a flush leaves them empty. A turn looks only at active
//! links, so its cost does not grow with the cluster.

use crate::clients::tenants::TenantTable;
use crate::frames::{self, Sent};
use crate::publish::{Caller, Forward, LinkState, NodeReply, NodeRequest, Target};
use bifro_core::ids::NodeIdx;
use bifro_core::nodes::Nodes;
use bifro_core::ports::{RemoteSend, Via};
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::LAZY_SEND_MAX;
use bifro_transport::links::{Blocks, Lane, LinkVersion};
use bytes::Bytes;
use litemap::LiteMap;
use smallvec::SmallVec;

/// Bytes that may wait for one node on one shard. Further messages are dropped or refused.
const NODE_QUEUE_BYTES: usize = 16 << 20;

/// Lazy frames leave when they fill most of a small datagram.
const LAZY_BYTES_MAX: usize = 1_000;

/// The buffers of this shard's end of a link.
#[derive(Debug, Default)]
struct Link {
    /// `None` while the link is down.
    version: Option<LinkVersion>,
    /// Frames that wait for the end of the turn, for room in the link, or for a link.
    batch: Blocks,
    /// How many bytes at the start of `batch` are [lazy](RemoteSend::is_lazy), and until when they may wait.
    lazy: Option<(usize, Instant)>,
    /// Frames for [`Lane::Urgent`].
    urgent: Blocks,
    /// Frames for [`Lane::Bulk`].
    bulk: Blocks,
    /// Numbers of the other end's requests that have succeeded in this turn. They go out in one frame.
    taken: Vec<u64>,
    /// See [`frames::put_forward`].
    sent_head: Sent,
    /// See [`frames::Last`].
    received_head: Vec<u8>,
    /// The first parts of a long message from the other end's services, for each lane.
    partial: [Vec<u8>; Lane::ALL.len()],
    is_active: bool,
}

impl Link {
    /// Whether `batch` has no frame that must leave in this turn.
    fn is_all_lazy(&self) -> bool {
        self.batch.queued() == self.lazy.map_or(0, |(bytes, _)| bytes)
    }

    fn capacity(&self) -> usize {
        let partial: usize = self.partial.iter().map(Vec::capacity).sum();
        self.batch.capacity()
            + self.bulk.capacity()
            + partial
            + self.sent_head.capacity()
            + self.received_head.capacity()
    }

    fn put_forward(&mut self, now: Instant, number: u64, tenant: &str, forward: &Forward<'_>) {
        let (message, origin) = (*forward.view, forward.origin);
        let mut frame =
            frames::Forward { publish: number, blob: None, tenant, unsynced: false, group: None, origin, message };
        match forward.target {
            Target::Subscribers { unsynced } => frame.unsynced = unsynced,
            Target::Connections => return frames::put_for_ranges(&frame, &[], now, &mut self.batch),
            Target::Ranges(ranges) => return frames::put_for_ranges(&frame, ranges, now, &mut self.batch),
            Target::Member { filter, name, ordered, worst } => {
                frame.group = Some((filter, name, ordered));
                // A node can decline only if it replies.
                if number != 0 {
                    return frames::put_offer(&frame, worst, now, &mut self.batch);
                }
            }
        }
        frames::put_forward(&frame, now, &mut self.batch, &mut self.sent_head);
    }
}

/// The buffers of all links of one shard.
#[derive(Debug, Default)]
pub(crate) struct Remotes {
    /// One to each live node, up or not, and those from other nodes that are up.
    links: LiteMap<Via, Link>,
    active: Vec<Via>,
    /// The capacity of the links that are not active.
    resting_bytes: usize,
    /// The first time of a link's `lazy` after the last flush.
    due_at: Option<Instant>,
}

impl Remotes {
    fn activate(&mut self, via: Via) -> Option<&mut Link> {
        let link = self.links.get_mut(&via)?;
        if !std::mem::replace(&mut link.is_active, true) {
            self.resting_bytes -= link.capacity();
            self.active.push(via);
        }
        Some(link)
    }

    /// Returns whether there was such a link.
    fn remove(&mut self, via: Via) -> bool {
        self.activate(via);
        self.active.retain(|active| *active != via);
        self.links.remove(&via).is_some()
    }

    /// The active links that this shard has opened, and that are up.
    fn active_outgoing(&self) -> impl Iterator<Item = &Link> {
        let outgoing = self.active.iter().filter(|via| matches!(via, Via::To(_)));
        outgoing.map(|via| &self.links[via]).filter(|link| link.version.is_some())
    }

    /// Nodes have come or gone. Returns the incoming links that end with them.
    pub(crate) fn set_nodes(&mut self, nodes: &Nodes) -> Vec<Via> {
        let is_gone = |&(Via::To(node) | Via::From(node, _)): &Via| nodes.get(node).is_none();
        let mut ended: Vec<_> = self.links.keys().copied().filter(is_gone).collect();
        for &via in &ended {
            self.remove(via);
        }
        for node in &nodes.others {
            self.links.entry(Via::To(node.idx)).or_default();
        }
        ended.retain(|via| matches!(via, Via::From(..)));
        ended
    }

    /// Returns false if the link leads to a node that is not alive.
    pub(crate) fn link_up(&mut self, via: Via, version: LinkVersion) -> bool {
        let version = Some(version);
        match via {
            Via::To(_) => {
                let Some(link) = self.activate(via) else { return false };
                link.version = version;
            }
            Via::From(..) => {
                self.remove(via);
                self.links.insert(via, Link { version, ..Link::default() });
            }
        }
        true
    }

    /// Drops what waits for a link.
    pub(crate) fn link_down(&mut self, via: Via) {
        let has_existed = self.remove(via);
        if has_existed && matches!(via, Via::To(_)) {
            self.links.insert(via, Link::default());
        }
    }

    /// `None` if the node is not alive.
    pub(crate) fn state(&self, node: NodeIdx) -> Option<LinkState> {
        let to = self.links.get(&Via::To(node))?;
        Some(LinkState { is_up: to.version.is_some(), is_full: to.batch.queued() > NODE_QUEUE_BYTES })
    }

    pub(crate) fn send_request(
        &mut self,
        now: Instant,
        node: NodeIdx,
        number: u64,
        request: NodeRequest<'_>,
        tenants: &TenantTable,
    ) {
        let Some(to) = self.activate(Via::To(node)) else { return };
        match request {
            NodeRequest::Forward(forward) => to.put_forward(now, number, &tenants.ctx(forward.tenant).name, forward),
            NodeRequest::Forget(over) => frames::put_forget(number, over, &mut to.batch),
            NodeRequest::Barrier(publisher) => frames::put_barrier(number, publisher, &mut to.batch),
            NodeRequest::Inquire(inquiry) => frames::put_inquire(number, inquiry, &mut to.batch),
        }
    }

    pub(crate) fn send_reply(&mut self, Caller { node, shard, number }: Caller, reply: NodeReply<'_>) {
        let Some(Link { taken, batch, .. }) = self.activate(Via::From(node, shard)) else { return };
        match reply {
            NodeReply::Done(Ok(())) => taken.push(number),
            NodeReply::Done(Err(refusal)) => frames::put_refused(number, refusal, batch),
            NodeReply::Found(groups) => frames::put_found(number, groups, batch),
            NodeReply::Noted { live, ranges } => frames::put_noted(number, live, ranges, batch),
            NodeReply::Missed(range) => frames::put_missed(number, range, batch),
            NodeReply::Progress => frames::put_progress(number, batch),
            NodeReply::Behind => frames::put_paced(number, true, batch),
            NodeReply::CaughtUp => frames::put_paced(number, false, batch),
        }
    }

    /// Sends a message of the services. It is dropped if the link is down.
    pub(crate) fn send_service(&mut self, now: Instant, send: &RemoteSend, tenants: &TenantTable) {
        let Some(link) = self.activate(send.via).filter(|link| link.version.is_some()) else { return };
        let tenant = send.tenant.map_or("", |tenant| &tenants.ctx(tenant).name);
        match send.lane {
            Lane::Urgent => frames::put_whole_service(tenant, &send.bytes, &mut link.urgent),
            Lane::Bulk => frames::put_service(tenant, &send.bytes, &mut link.bulk),
            Lane::Control => {
                let may_wait = send.is_lazy && link.is_all_lazy() && link.batch.queued() < LAZY_BYTES_MAX;
                frames::put_service(tenant, &send.bytes, &mut link.batch);
                if may_wait {
                    link.lazy = Some((link.batch.queued(), link.lazy.map_or(now + LAZY_SEND_MAX, |(_, until)| until)));
                }
            }
        }
    }

    /// All other live nodes.
    pub(crate) fn nodes(&self) -> SmallVec<NodeIdx, 2> {
        let outgoing = self.links.keys().filter_map(|via| match *via {
            Via::To(node) => Some(node),
            Via::From(..) => None,
        });
        outgoing.collect()
    }

    /// Bytes that wait for other nodes.
    #[inline]
    pub(crate) fn bytes(&self) -> u64 {
        let active = self.active.iter().map(|via| self.links[via].capacity());
        (self.resting_bytes + active.sum::<usize>()) as u64
    }

    /// Whether anything waits to be sent over a link that this shard has opened.
    pub(crate) fn has_requests(&self) -> bool {
        self.active_outgoing().any(|to| !to.is_all_lazy())
    }

    /// The size of what waits there.
    pub(crate) fn request_bytes(&self) -> usize {
        self.active_outgoing().map(|to| to.batch.queued()).sum()
    }

    /// Number of links that run on an older version.
    pub(crate) fn older(&self) -> u64 {
        self.links.values().filter_map(|link| link.version).filter(|version| *version < LinkVersion::NEWEST).count()
            as u64
    }

    /// `None` if the link is down.
    pub(crate) fn batch(&mut self, via: Via) -> Option<&mut Blocks> {
        self.activate(via).filter(|link| link.version.is_some()).map(|link| &mut link.batch)
    }

    /// The first parts of a long message from the other end's services.
    pub(crate) fn partial(&mut self, via: Via, lane: Lane) -> Option<&mut Vec<u8>> {
        self.activate(via).map(|link| &mut link.partial[lane.index()])
    }

    /// The head that the next message over an incoming link may reuse.
    pub(crate) fn last_head(&mut self, via: Via) -> Option<&mut Vec<u8>> {
        match via {
            Via::To(_) => None,
            Via::From(..) => self.activate(via).map(|link| &mut link.received_head),
        }
    }

    /// When lazy frames must leave.
    pub(crate) const fn next_timeout(&self) -> Option<Instant> {
        self.due_at
    }

    /// Offers each link's batches to `send`, which returns whether the link has taken one.
    pub(crate) fn flush(&mut self, now: Instant, mut send: impl FnMut(Via, Lane, &Bytes) -> bool) {
        self.due_at = None;
        self.active.retain(|&via| {
            let link = self.links.get_mut(&via).expect("an active link exists");
            if !link.taken.is_empty() {
                frames::put_taken(&link.taken, &mut link.batch);
                link.taken.clear();
            }
            let is_alone = link.is_all_lazy() && link.urgent.is_empty() && link.bulk.is_empty();
            link.lazy.take_if(|(_, until)| !is_alone || *until <= now);
            self.due_at = earlier(self.due_at, link.lazy.map(|(_, until)| until));
            if link.version.is_some() && link.lazy.is_none() {
                link.batch.hand_over(|block| send(via, Lane::Control, block));
                link.urgent.hand_over(|block| send(via, Lane::Urgent, block));
                link.bulk.hand_over(|block| send(via, Lane::Bulk, block));
            }
            link.is_active = !link.batch.is_empty() || !link.urgent.is_empty() || !link.bulk.is_empty();
            self.resting_bytes += if link.is_active { 0 } else { link.capacity() };
            link.is_active
        });
    }

    pub(crate) fn validate(&self) {
        let all: usize = self.links.values().map(Link::capacity).sum();
        assert_eq!(self.bytes(), all as u64, "every link is counted once");
    }
}
