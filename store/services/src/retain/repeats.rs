//! Repeats the [comparisons](super::anti_entropy) after a node with retained messages has died or left. That node may
//! have given a message to only some of the others, and their links stay up.
//!
//! The live node with the lowest id is the hub. All others compare with the hub, and then the hub compares with all
//! others. So the work grows with the number of nodes, not with its square.

use super::{RetainService, retain_nodes};
use crate::context::Context;
use bifro_core::nodes::{Node, Nodes};
use bifro_core::roles::Roles;
use bifro_core::time::Instant;
use bifro_core::timing::COMPARISON_REPEAT_DELAY;

/// The hub, unless that is this node.
fn other_hub(nodes: &Nodes) -> Option<&Node> {
    retain_nodes(nodes).min_by_key(|node| node.id).filter(|node| node.id < nodes.me)
}

impl RetainService {
    /// A node has died or left.
    pub(crate) fn repeat_after_loss(&mut self, cx: &Context, now: Instant, lost: &Node) {
        let both_retain = lost.duties.roles.has(Roles::RETAIN) && cx.links.has_role(Roles::RETAIN);
        if both_retain && other_hub(cx.links.nodes()).is_some() {
            self.repeat_at.get_or_insert(now + COMPARISON_REPEAT_DELAY);
        }
    }

    /// Another node has finished a repeated comparison with this one.
    pub(super) fn repeat_as_hub(&mut self, cx: &Context, now: Instant) {
        if other_hub(cx.links.nodes()).is_none() {
            self.repeat_at.get_or_insert(now + COMPARISON_REPEAT_DELAY);
        }
    }

    pub(super) fn repeat_if_due(&mut self, cx: &mut Context, now: Instant) {
        if self.repeat_at.take_if(|at| *at <= now).is_none() {
            return;
        }
        let nodes = cx.links.nodes().clone();
        let hub = other_hub(&nodes).map(|hub| hub.idx);
        for node in retain_nodes(&nodes).map(|node| node.idx).filter(|&node| hub.is_none_or(|hub| hub == node)) {
            if self.comparisons.contains_key(&node) {
                // The comparison in progress may have passed a topic already.
                self.repeat_at = Some(now + COMPARISON_REPEAT_DELAY);
            } else if self.compared.contains(&node) {
                self.start_comparison(cx, now, node);
            }
        }
    }
}
