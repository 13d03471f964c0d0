//! For how long the leaders here wait for the connections of nodes that are declared dead.
//!
//! Leaders must move within a second, but a silence that short may be a pause. So sessions and wills wait for
//! [`Nodes::grace`]. The wait ends earlier if the process is known to have ended, or if the client connects again.

use crate::context::Context;
use crate::ranges::inbox_id;
use bifro_core::ids::{NodeId, RangeIdx};
use bifro_core::nodes::Nodes;
use bifro_core::time::Instant;
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct Graces {
    /// The processes that this shard has seen die, by nonce, each with the end of its grace.
    dead: BTreeMap<u64, (NodeId, Instant)>,
    /// When this process has joined the others. A member that was silent then has a grace from then on.
    joined_at: Option<Instant>,
}

impl Graces {
    /// Returns whether a grace may have begun or changed.
    pub(super) fn set_nodes(&mut self, now: Instant, before: &Nodes, nodes: &Nodes) -> bool {
        let known = self.dead.clone();
        if !nodes.others.is_empty() {
            self.joined_at.get_or_insert(now);
        }
        // Without a majority, this node may have been the one that was cut off.
        if 2 * (before.others.len() + 1) <= before.members.len() {
            self.dead.retain(|_, (_, end)| now < *end);
        }
        self.dead.extend(before.others.iter().map(|node| (node.nonce, (node.id, now + nodes.grace))));
        nodes.others.iter().for_each(|node| _ = self.dead.remove(&node.nonce));
        self.dead.values_mut().filter(|(id, end)| now < *end && nodes.has_ended(*id)).for_each(|(_, end)| *end = now);
        self.dead != known || self.joined_at.is_some_and(|at| now < at + nodes.grace)
    }

    /// The end of the grace of nodes that this process has not met yet. Their nonces are unknown.
    fn of_unmet(&self, cx: &Context, now: Instant, range: RangeIdx) -> Option<Instant> {
        let nodes = cx.links.nodes();
        let end = self.joined_at.map(|at| at + nodes.grace).filter(|end| now < *end)?;
        let is_unmet = |id| id != nodes.me && !nodes.has_ended(id) && self.dead.values().all(|(dead, _)| *dead != id);
        let voters = &cx.host.as_ref()?.membership(inbox_id(range))?.voters;
        (nodes.members.iter().any(|member| is_unmet(member.id)) || voters.iter().any(|&id| nodes.may_come(id)))
            .then_some(end)
    }

    /// For `InboxTable::review_owners`. An unknown process may be any that still has a grace.
    pub(super) fn at(
        &self,
        cx: &Context,
        now: Instant,
        range: RangeIdx,
    ) -> impl Fn(Option<u64>) -> Option<Instant> + use<'_> {
        let nodes = cx.links.nodes();
        let unmet = self.of_unmet(cx, now, range);
        let last = self.dead.values().map(|(_, end)| *end).filter(|end| now < *end).max().max(unmet);
        let own = cx.policy.as_ref().map(|policy| policy.nonce);
        let live = Vec::from_iter(nodes.others.iter().map(|node| node.nonce).chain(own));
        move |nonce| match nonce {
            None => last,
            Some(nonce) if live.contains(&nonce) => None,
            Some(nonce) => self.dead.get(&nonce).map(|(_, end)| *end).or(unmet),
        }
    }
}
