//! Carries the Raft frames of this shard's host to other nodes, and theirs to the hosts here.

use super::LeadershipMessage;
use crate::context::Context;
use crate::wire::Remote;
use bifro_core::ids::{NodeIdx, RangeId, RangeIdx, ShardId};
use bifro_core::ports::Via;
use bifro_store::host::Frame;

pub(super) fn send_frames(cx: &mut Context) {
    let Some(host) = &mut cx.host else { return };
    for (to, lane, frame) in host.take_frames() {
        // A restarted node may be listed twice. The latest process has the highest index.
        let processes = cx.links.nodes().others.iter().filter(|node| node.id == to);
        if let Some(node) = processes.map(|node| node.idx).max() {
            cx.send_remote_in(lane, Via::To(node), None, &Remote::Replicate(frame));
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
