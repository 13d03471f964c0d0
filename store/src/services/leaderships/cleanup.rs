//! Waits until all shards here have dropped an announcement. Only then may the range's next leadership begin, or may
//! the routes of a dead node be removed.

use super::LeadershipMessage;
use crate::services::context::Context;
use crate::services::dist::DistService;
use crate::services::links::Peer;
use bifro_core::ids::{NodeIdx, RangeIdx};
use std::collections::BTreeMap;

/// A node that is declared dead. It may come back.
#[derive(Debug, Default)]
struct DeadNode {
    /// `Forgotten` answers still to come.
    awaited: usize,
    /// Its shards and their link generations at the time of death.
    peers: Vec<(Peer, u32)>,
}

/// The answers that this shard waits for.
#[derive(Debug, Default)]
pub(super) struct Cleanup {
    /// For each leadership that has ended, the shards that have not sent `Ended`.
    ended: BTreeMap<RangeIdx, u16>,
    dead: BTreeMap<NodeIdx, DeadNode>,
}

impl Cleanup {
    pub(super) fn end_leadership(&mut self, cx: &mut Context, range: RangeIdx, term: u64) {
        self.ended.insert(range, cx.layout.shards);
        cx.out.broadcast(LeadershipMessage::Ends { range, term });
    }

    /// Whether some shard here has not yet seen the end of the range's previous leadership.
    pub(super) fn is_ending(&self, range: RangeIdx) -> bool {
        self.ended.contains_key(&range)
    }

    /// Returns true if this was the last shard. Then the next leadership may begin.
    pub(super) fn handle_ended(&mut self, range: RangeIdx) -> bool {
        let Some(awaited) = self.ended.get_mut(&range) else { return false };
        *awaited -= 1;
        *awaited == 0 && self.ended.remove(&range).is_some()
    }

    pub(super) fn remove_node(&mut self, cx: &mut Context, node: NodeIdx) {
        let dead = self.dead.entry(node).or_default();
        // Answers about an earlier death of the same node may still be missing.
        dead.awaited += usize::from(cx.layout.shards);
        dead.peers = cx.links.generations_of(node);
        cx.out.broadcast(LeadershipMessage::Forget { node });
    }

    pub(super) fn handle_forgotten(&mut self, cx: &mut Context, dist: &mut DistService, node: NodeIdx) {
        let Some(dead) = self.dead.get_mut(&node) else { return };
        dead.awaited -= 1;
        if dead.awaited == 0 {
            dist.imports_mut().remove_peers(cx, &dead.peers);
            self.dead.remove(&node);
        }
    }
}
