//! Carries the Raft frames of this shard's host to other nodes, and theirs to the hosts here.

use super::LeadershipMessage;
use crate::host::split_frame;
use crate::services::context::Context;
use crate::services::wire::Remote;
use bifro_core::ids::{NodeId, NodeIdx, RangeId, RangeIdx, ShardId};
use bifro_core::ports::Via;
use bifro_core::time::Instant;

pub(super) fn send_frames(cx: &mut Context) {
    let Some(host) = &mut cx.host else { return };
    for (to, frame) in host.take_frames() {
        // A restarted node may be listed twice. The latest process has the highest index.
        let processes = cx.links.nodes().others.iter().filter(|node| node.id == to);
        if let Some(node) = processes.map(|node| node.idx).max() {
            cx.out.send_remote(Via::To(node), None, &Remote::Raft { frame });
        }
    }
}

/// Splits another node's frame among the shards of its ranges. Returns false if it is invalid.
pub(crate) fn route_frame(cx: &mut Context, node: NodeIdx, frame: &[u8]) -> bool {
    let Some(from) = cx.links.nodes().get(node).map(|node| node.id) else { return true };
    let home = |range: RangeId| cx.layout.home(RangeIdx(range.0 as u16)).0;
    let Some(parts) = split_frame(frame, home) else { return false };
    for (shard, bytes) in parts {
        cx.out.send(ShardId(shard), LeadershipMessage::Frame { from, bytes });
    }
    true
}

pub(super) fn receive_frame(cx: &mut Context, now: Instant, from: NodeId, bytes: &[u8]) {
    if cx.host.as_mut().is_some_and(|host| host.receive(now, from, bytes).is_err()) {
        tracing::warn!(
            node = %from,
            "a replication frame from another node cannot be read; check that the versions of the nodes are compatible"
        );
    }
}
