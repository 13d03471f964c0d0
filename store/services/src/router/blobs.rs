//! The driver's requests about [blobs], and the rule that makes a payload one.

use crate::RangeServices;
use crate::blobs::{self, BlobMessage, Need, Outcome, Waiter};
use crate::leaderships::likely_replicas;
use bifro_core::admin::Reply;
use bifro_core::blob::{BLOB_BYTES_MIN, Blob, BlobBytes, BlobId};
use bifro_core::ids::{NodeId, NodeIdx, RangeIdx, ReqId, ShardId};
use bifro_core::message::{Message, QoS};
use bifro_core::nodes::Member;
use bifro_core::ports::{Matches, Receiver, Via};
use bifro_core::roles::Roles;
use bifro_core::time::Instant;
use bifro_core::version::FeatureLevel;
use std::sync::Arc;

/// The copies that one receiver costs: to its leader, to two followers, and to its client's node.
const COPIES_OF_RECEIVER: usize = 4;
/// A front end would fetch a retained message again for each subscriber. So it counts as this many copies.
const COPIES_FOR_FRONT_ENDS: usize = 32;

/// The ranges that may store a message. Some may come several times.
fn ranges_of(matches: &Matches) -> impl Iterator<Item = RangeIdx> {
    let members = matches.groups.iter().flat_map(|group| &group.members);
    let members =
        members.filter_map(|member| if let Receiver::Inbox { range, .. } = member { Some(*range) } else { None });
    matches.inboxes.iter().map(|(range, _)| *range).chain(members)
}

impl RangeServices {
    /// Lowers [`BLOB_COPIES_BYTES_MIN`](bifro_core::blob::BLOB_COPIES_BYTES_MIN), for tests that have few receivers.
    #[must_use]
    pub const fn with_blobs_from(mut self, copies_bytes: usize) -> Self {
        self.blobs.copies_bytes_min = copies_bytes;
        self
    }

    /// A node of 0.5 may still have a data format without blobs.
    fn allows_blobs(&self) -> bool {
        !self.cx.links.is_clustered() || self.cx.links.nodes().levels.lowest() >= FeatureLevel::V0_5_FINISHED
    }

    /// Copies a payload into a new blob, if that costs less than a copy for each of its receivers.
    pub fn make_blob(&mut self, payload: &[u8], matches: &Matches, is_retained: bool) -> Option<Arc<Blob>> {
        let copies_bytes = payload.len() * self.copies(matches, is_retained);
        if payload.len() < BLOB_BYTES_MIN || copies_bytes < self.blobs.copies_bytes_min || !self.allows_blobs() {
            return None;
        }
        let nonce = self.cx.policy.as_ref()?.nonce;
        self.cx.metrics.blobs_published.add(1);
        self.blobs.made += 1;
        let id = BlobId::of([nonce, u64::from(self.cx.layout.shard.0) << 48 | self.blobs.made], payload);
        Some(Blob::loaded(id, payload.to_vec().into()))
    }

    /// About how often a payload would be sent or written. Zero if it must not be a blob.
    fn copies(&self, matches: &Matches, is_retained: bool) -> usize {
        let (members, is_clustered) = (&self.cx.links.nodes().members, self.cx.links.is_clustered());
        let retains = |member: &Member| member.duties.roles.has(Roles::RETAIN);
        let has_no_disk = |member: &Member| retains(member) && member.duties.roles.has(Roles::VOLATILE);
        let sessions: usize = matches.inboxes.iter().map(|(_, places)| places.len()).sum();
        let others = matches.groups.len() + matches.nodes.len() + usize::from(is_retained) + matches.live.len().min(1);
        match is_clustered {
            // A retained blob needs a disk.
            true if is_retained && (self.leaderships.is_none() || members.iter().any(has_no_disk)) => 0,
            true => {
                let is_fetched = is_retained && !members.iter().all(retains);
                (matches.inboxes.len() + others) * COPIES_OF_RECEIVER
                    + (sessions - matches.inboxes.len())
                    + usize::from(is_fetched) * COPIES_FOR_FRONT_ENDS
            }
            // It crosses no link. If one session stores it, that often acknowledges it before it is written.
            false if sessions + matches.groups.len() <= 1 && !is_retained && !matches.is_schedule() => 0,
            false => matches.inboxes.len() + others * COPIES_OF_RECEIVER,
        }
    }

    /// Puts the new blob of a message on the disks that will need it. Completes with `BlobStaged`.
    pub fn stage(&mut self, now: Instant, req: ReqId, message: &Message, matches: &Matches, is_retained: bool) {
        let nodes = self.cx.links.nodes();
        let retain_nodes = nodes.members.iter().filter(|member| is_retained && member.duties.roles.has(Roles::RETAIN));
        let mut disks: Vec<NodeId> = retain_nodes.map(|member| member.id).collect();
        let mut ranges = ranges_of(matches).peekable();
        if ranges.peek().is_some() && (message.qos() != QoS::AtMostOnce || matches.has_queue()) {
            let cluster = self.cluster();
            let leaders = ranges_of(matches).filter_map(|range| cluster.lead(range).node);
            disks.extend(leaders.map(|node| nodes.get(node).map_or(nodes.me, |node| node.id)));
            if cluster.is_replicated {
                disks.extend(likely_replicas(nodes, ranges).iter());
            }
        }
        let blob = message.blob().expect("the caller has made it");
        self.blobs.offers.stage(&mut self.cx, now, req, blob, message.publisher(), &disks);
        self.run_local(now);
    }

    /// Loads the blob of a message, from `source` if this node lacks it. Completes with `BlobLoaded`. If the message
    /// `is_stored`, that waits for nodes that are down, unless another one has the blob.
    pub fn load_blob(&mut self, now: Instant, req: ReqId, message: &Message, source: Option<NodeIdx>, is_stored: bool) {
        let source = source.and_then(|node| self.cx.links.nodes().get(node)).map(|node| node.id);
        let blob = Blob::pending(message.blob().expect("the caller has checked that").id());
        let waiter = Waiter::Driver { req, publisher: message.publisher(), is_stored };
        blobs::want(&mut self.cx, blob, Need::Memory, source, waiter);
        self.run_local(now);
    }

    /// A message was forwarded to a node. Its blob stays in memory until that node has it.
    pub fn lend_blob(&mut self, now: Instant, node: NodeIdx, message: &Message) {
        blobs::lend(&mut self.cx, Via::To(node), message);
        self.run_local(now);
    }

    /// Bytes of the blobs that wait for other nodes.
    pub const fn offered_bytes(&self) -> u64 {
        self.blobs.offers.bytes()
    }

    pub(super) fn load_for_operator(&mut self, now: Instant, id: BlobId, reply: Reply<Option<BlobBytes>>) {
        let reply = Reply::new(|outcome| match outcome {
            Outcome::Absent { is_lost: false } => drop(reply),
            outcome => reply.send(outcome.into_bytes()),
        });
        blobs::want(&mut self.cx, Blob::pending(id), Need::Memory, None, Waiter::Operator(reply));
        self.run_local(now);
    }

    pub(super) fn store_for_operator(&mut self, now: Instant, blob: Arc<Blob>, reply: Reply<bool>) {
        if !self.allows_blobs() || self.cx.is_short_of_space() {
            return reply.send(false);
        }
        let reply = Reply::new(|outcome| reply.send(outcome == Outcome::Stored));
        blobs::want(&mut self.cx, blob, Need::Disk, None, Waiter::Operator(reply));
        self.run_local(now);
    }

    /// If this node is being drained, offers the blobs of its retained messages to the other retain nodes.
    pub(super) fn hand_over_blobs(&mut self) {
        if self.cx.links.is_clustered() && self.cx.links.nodes().my_duties().is_draining {
            for node in self.retain.compared(&self.cx.links.nodes().clone()) {
                let blobs = self.retain.ranges.all().iter().flat_map(|range| range.machine.blobs());
                self.blobs.offers.hand_over(&mut self.cx, node, blobs);
            }
        }
    }

    pub(super) fn dispatch_blob(&mut self, now: Instant, from: ShardId, message: BlobMessage) {
        match message {
            BlobMessage::Answer(_, waiter, outcome) if let Waiter::Chunk { operation, at } = *waiter => {
                self.inbox.chunk_loaded(&self.cx, now, operation, at, outcome.into_bytes());
            }
            message => self.blobs.handle(&mut self.cx, now, from, message),
        }
    }
}
