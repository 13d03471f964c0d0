//! Carries the Raft frames of this shard's host to other nodes, and theirs to the hosts here.

use super::LeadershipMessage;
use crate::context::Context;
use crate::links::Peer;
use crate::wire::Remote;
use bifro_core::ids::{NodeIdx, RangeId, RangeIdx, ShardId};
use bifro_core::ports::{Lane, Via};
use bifro_core::version::LinkVersion;
use bifro_core::wire::{Sink, Source, Wire};
use bifro_store::host::Frame;
use smallvec::SmallVec;

/// A frame of the host, which has a wire format of its own.
#[derive(Debug)]
pub(crate) struct RaftFrame(pub(crate) Frame);

impl Wire for RaftFrame {
    fn put(&self, out: &mut impl Sink) {
        let written = postcard::serialize_with_flavor(&self.0, std::mem::take(out.buffer()));
        *out.buffer() = written.expect("plain values can be serialised");
    }

    /// The frame is the last field of its message.
    fn take(from: &mut impl Source) -> Option<Self> {
        postcard::from_bytes_exact(from.bytes(from.rest().len())?).ok().map(Self)
    }
}

pub(super) fn send_frames(cx: &mut Context) {
    let Some(host) = &mut cx.host else { return };
    for (to, lane, frame) in host.take_frames().collect::<SmallVec<_, 4>>() {
        // A restarted node may be listed twice. The latest process has the highest index.
        let processes = cx.links.nodes().others.iter().filter(|node| node.id == to);
        if let Some(node) = processes.map(|node| node.idx).max() {
            // Pushes take the link that the other node has opened. There, an append shares their datagram.
            let peer = Peer { node, shard: cx.layout.shard };
            let is_shared =
                lane == Lane::Control && cx.links.has_incoming(peer) && cx.links.version(node) > LinkVersion::V0_5;
            let via = if is_shared { peer.via() } else { Via::To(node) };
            cx.send_remote_in(lane, via, None, &Remote::Replicate(RaftFrame(frame)));
        }
    }
}

/// Splits another node's frame among the shards of its ranges. Returns false if it is invalid.
pub(crate) fn route_frame(cx: &mut Context, node: NodeIdx, frame: Frame) -> bool {
    let Some(from) = cx.links.nodes().get(node).map(|node| node.id) else { return true };
    let home = |range: RangeId| cx.layout.home(RangeIdx(range.0 as u16)).0;
    let Some(shares) = frame.split(home) else { return false };
    for (shard, frame) in shares {
        cx.out.send(ShardId(shard), LeadershipMessage::Frame { from, frame });
    }
    true
}
