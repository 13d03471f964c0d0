//! Frames on their way to other nodes. All that one turn has for a link goes out as one batch.
//!
//! A link is *active* from the first use of its buffers until a flush leaves them empty. A turn looks only at active
//! links, so its cost does not grow with the cluster.

use super::frames::{self, Sent};
use super::publish::{Caller, Forward, LinkState, NodeReply, NodeRequest, Target};
use super::tenants::TenantTable;
use crate::links::{Blocks, Lane, LinkVersion};
use bifro_core::ids::{NodeIdx, ShardId};
use bifro_core::nodes::Nodes;
use bifro_core::ports::{RemoteSend, Via};
use bifro_core::time::Instant;
use bytes::Bytes;
use smallvec::SmallVec;
use std::collections::BTreeMap;

/// Queued bytes at which a node counts as behind. Connections that send more than their share then wait.
const NODE_BEHIND_BYTES: usize = 1 << 20;
/// Bytes that may wait for one node on one shard. Further messages are dropped or refused.
const NODE_QUEUE_BYTES: usize = 16 << 20;

/// The link from this shard to a live node.
#[derive(Debug, Default)]
struct Outgoing {
    /// `None` while the link is down.
    version: Option<LinkVersion>,
    /// Frames that wait for the end of the turn, for room in the link, or for a link.
    batch: Blocks,
    /// Frames for [`Lane::Urgent`].
    urgent: Blocks,
    /// See [`frames::put_forward`].
    last_head: Sent,
    /// The first parts of a long message from the node's services.
    partial: Vec<u8>,
    is_active: bool,
}

impl Outgoing {
    fn capacity(&self) -> usize {
        self.batch.capacity() + self.partial.capacity() + self.last_head.capacity()
    }

    fn put_forward(&mut self, now: Instant, number: u64, tenant: &str, forward: &Forward<'_>) {
        let (message, origin) = (*forward.view, forward.origin);
        let mut frame = frames::Forward { publish: number, tenant, unsynced: false, group: None, origin, message };
        match forward.target {
            Target::Subscribers { unsynced } => frame.unsynced = unsynced,
            Target::Ranges(ranges) if self.version >= Some(LinkVersion::LOAD) => {
                return frames::put_for_ranges(&frame, ranges, now, &mut self.batch);
            }
            Target::Ranges(_) => {}
            Target::Member { filter, name, ordered, worst } => {
                frame.group = Some((filter, name, ordered));
                // A node can decline only if it replies and its version supports offers.
                if number != 0 && self.version >= Some(LinkVersion::PACE) {
                    return frames::put_offer(&frame, worst, now, &mut self.batch);
                }
            }
        }
        frames::put_forward(&frame, now, &mut self.batch, &mut self.last_head);
    }
}

/// The link from a shard of another node to this shard.
#[derive(Debug, Default)]
struct Incoming {
    version: Option<LinkVersion>,
    /// Numbers of the requests that have succeeded in this turn. They go out in one frame.
    taken: Vec<u64>,
    batch: Blocks,
    urgent: Blocks,
    /// See [`frames::Last`].
    last_head: Vec<u8>,
    /// As in [`Outgoing`].
    partial: Vec<u8>,
    is_active: bool,
}

impl Incoming {
    fn capacity(&self) -> usize {
        self.batch.capacity() + self.partial.capacity() + self.last_head.capacity()
    }
}

/// The buffers of all links of one shard.
#[derive(Debug, Default)]
pub(super) struct Remotes {
    outgoing: BTreeMap<NodeIdx, Outgoing>,
    incoming: BTreeMap<(NodeIdx, ShardId), Incoming>,
    active: Vec<Via>,
    /// The capacity of the links that are not active.
    resting_bytes: usize,
}

impl Remotes {
    /// Makes a link active.
    fn use_outgoing(&mut self, node: NodeIdx) -> Option<&mut Outgoing> {
        let to = self.outgoing.get_mut(&node)?;
        if !std::mem::replace(&mut to.is_active, true) {
            self.resting_bytes -= to.capacity();
            self.active.push(Via::To(node));
        }
        Some(to)
    }

    /// As [`Self::use_outgoing`].
    fn use_incoming(&mut self, node: NodeIdx, shard: ShardId) -> Option<&mut Incoming> {
        let from = self.incoming.get_mut(&(node, shard))?;
        if !std::mem::replace(&mut from.is_active, true) {
            self.resting_bytes -= from.capacity();
            self.active.push(Via::From(node, shard));
        }
        Some(from)
    }

    /// The active links that this shard has opened, and that are up.
    fn active_outgoing(&self) -> impl Iterator<Item = &Outgoing> {
        let outgoing = self.active.iter().filter_map(|via| match via {
            Via::To(node) => self.outgoing.get(node),
            Via::From(..) => None,
        });
        outgoing.filter(|to| to.version.is_some())
    }

    /// Nodes have come or gone. Returns the incoming links that end with them.
    pub(super) fn set_nodes(&mut self, nodes: &Nodes) -> Vec<Via> {
        let is_gone = |node: &NodeIdx| nodes.get(*node).is_none();
        let incoming = self.incoming.keys().filter(|(node, _)| is_gone(node));
        let ended: Vec<_> = incoming.map(|&(node, shard)| Via::From(node, shard)).collect();
        let outgoing: Vec<_> = self.outgoing.keys().copied().filter(is_gone).map(Via::To).collect();
        ended.iter().chain(&outgoing).for_each(|&via| self.link_down(via));
        self.outgoing.retain(|node, _| !is_gone(node));
        for node in &nodes.others {
            self.outgoing.entry(node.idx).or_default();
        }
        ended
    }

    /// Returns false if the link leads to a node that is not alive.
    pub(super) fn link_up(&mut self, via: Via, version: LinkVersion) -> bool {
        let version = Some(version);
        match via {
            Via::To(node) => self.use_outgoing(node).map(|to| to.version = version).is_some(),
            Via::From(node, shard) => {
                self.link_down(via);
                self.incoming.insert((node, shard), Incoming { version, ..Incoming::default() });
                true
            }
        }
    }

    /// Drops what waits for a link.
    pub(super) fn link_down(&mut self, via: Via) {
        match via {
            Via::To(node) => drop(self.use_outgoing(node).map(std::mem::take)),
            Via::From(node, shard) => {
                self.use_incoming(node, shard);
                self.incoming.remove(&(node, shard));
            }
        }
        self.active.retain(|active| *active != via);
    }

    /// `None` if the node is not alive.
    pub(super) fn state(&self, node: NodeIdx) -> Option<LinkState> {
        let to = self.outgoing.get(&node)?;
        Some(LinkState { version: to.version, is_full: to.batch.queued() > NODE_QUEUE_BYTES })
    }

    pub(super) fn send_request(
        &mut self,
        now: Instant,
        node: NodeIdx,
        number: u64,
        request: NodeRequest<'_>,
        tenants: &TenantTable,
    ) {
        let Some(to) = self.use_outgoing(node) else { return };
        match request {
            NodeRequest::Forward(forward) => to.put_forward(now, number, &tenants.ctx(forward.tenant).name, forward),
            NodeRequest::Forget(over) => frames::put_forget(number, over, &mut to.batch),
            NodeRequest::Barrier(publisher) => frames::put_barrier(number, publisher, &mut to.batch),
            NodeRequest::Inquire(inquiry) => frames::put_inquire(number, inquiry, &mut to.batch),
        }
    }

    pub(super) fn send_reply(&mut self, Caller { node, shard, number }: Caller, reply: NodeReply<'_>) {
        let Some(Incoming { taken, batch, .. }) = self.use_incoming(node, shard) else { return };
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

    /// Sends a message of the services. It is dropped if the link is down, or too old for it.
    pub(super) fn send_service(&mut self, send: &RemoteSend, tenants: &TenantTable) {
        let version = self.link_version(send.via);
        if version.dialect() < send.needs {
            return;
        }
        let tenant = send.tenant.map_or("", |tenant| &tenants.ctx(tenant).name);
        if send.is_urgent && version.has(Lane::Urgent) {
            if let Some(urgent) = self.urgent(send.via) {
                frames::put_whole_service(tenant, &send.bytes, urgent);
            }
        } else if let Some(batch) = self.batch(send.via) {
            frames::put_service(tenant, &send.bytes, batch);
        }
    }

    /// All other live nodes.
    pub(super) fn nodes(&self) -> SmallVec<[NodeIdx; 2]> {
        self.outgoing.keys().copied().collect()
    }

    /// Bytes that wait for other nodes.
    pub(super) fn bytes(&self) -> u64 {
        let active = self.active.iter().map(|&via| match via {
            Via::To(node) => self.outgoing[&node].capacity(),
            Via::From(node, shard) => self.incoming[&(node, shard)].capacity(),
        });
        (self.resting_bytes + active.sum::<usize>()) as u64
    }

    /// Whether anything waits to be sent over a link that this shard has opened.
    pub(super) fn has_requests(&self) -> bool {
        self.active_outgoing().any(|to| !to.batch.is_empty())
    }

    /// Whether a node is slow to take what is sent to it.
    pub(super) fn is_node_behind(&self) -> bool {
        self.active_outgoing().any(|to| to.batch.queued() > NODE_BEHIND_BYTES)
    }

    /// The version of a link. Newer frames and fields must not be sent over it.
    pub(super) fn link_version(&self, via: Via) -> LinkVersion {
        let version = match via {
            Via::To(node) => self.outgoing.get(&node).and_then(|to| to.version),
            Via::From(node, shard) => self.incoming.get(&(node, shard)).and_then(|from| from.version),
        };
        version.unwrap_or(LinkVersion::FIRST)
    }

    /// Number of links that run on an older version.
    pub(super) fn older(&self) -> u64 {
        let outgoing = self.outgoing.values().filter_map(|to| to.version);
        let incoming = self.incoming.values().filter_map(|from| from.version);
        outgoing.chain(incoming).filter(|version| *version < LinkVersion::NEWEST).count() as u64
    }

    pub(super) fn batch(&mut self, via: Via) -> Option<&mut Blocks> {
        match via {
            Via::To(node) => self.use_outgoing(node).filter(|to| to.version.is_some()).map(|to| &mut to.batch),
            Via::From(node, shard) => self.use_incoming(node, shard).map(|from| &mut from.batch),
        }
    }

    fn urgent(&mut self, via: Via) -> Option<&mut Blocks> {
        match via {
            Via::To(node) => self.use_outgoing(node).map(|to| &mut to.urgent),
            Via::From(node, shard) => self.use_incoming(node, shard).map(|from| &mut from.urgent),
        }
    }

    /// The first parts of a long message from the other end's services.
    pub(super) fn partial(&mut self, via: Via) -> Option<&mut Vec<u8>> {
        match via {
            Via::To(node) => self.use_outgoing(node).map(|to| &mut to.partial),
            Via::From(node, shard) => self.use_incoming(node, shard).map(|from| &mut from.partial),
        }
    }

    /// The head that the next message over a link may reuse.
    pub(super) fn last_head(&mut self, via: Via) -> Option<&mut Vec<u8>> {
        match via {
            Via::To(_) => None,
            Via::From(node, shard) => self.use_incoming(node, shard).map(|from| &mut from.last_head),
        }
    }

    /// Offers each link's batches to `send`, which returns whether the link has taken one.
    pub(super) fn flush(&mut self, mut send: impl FnMut(Via, Lane, &Bytes) -> bool) {
        self.active.retain(|&via| {
            let mut hand_over = |batch: &mut Blocks, urgent: &mut Blocks| {
                batch.hand_over(|block| send(via, Lane::Control, block));
                urgent.hand_over(|block| send(via, Lane::Urgent, block));
            };
            let (is_active, capacity) = match via {
                Via::To(node) => {
                    let to = self.outgoing.get_mut(&node).expect("an active link exists");
                    if to.version.is_some() {
                        hand_over(&mut to.batch, &mut to.urgent);
                    }
                    to.is_active = !to.batch.is_empty() || !to.urgent.is_empty();
                    (to.is_active, to.capacity())
                }
                Via::From(node, shard) => {
                    let from = self.incoming.get_mut(&(node, shard)).expect("an active link exists");
                    if !from.taken.is_empty() {
                        frames::put_taken(&from.taken, &mut from.batch);
                        from.taken.clear();
                    }
                    hand_over(&mut from.batch, &mut from.urgent);
                    from.is_active = !from.batch.is_empty() || !from.urgent.is_empty();
                    (from.is_active, from.capacity())
                }
            };
            self.resting_bytes += if is_active { 0 } else { capacity };
            is_active
        });
    }

    #[cfg(any(test, feature = "simulation"))]
    pub(super) fn validate(&self) {
        let all = self.outgoing.values().map(Outgoing::capacity).chain(self.incoming.values().map(Incoming::capacity));
        assert_eq!(self.bytes(), all.sum::<usize>() as u64, "every link is counted once");
    }
}
