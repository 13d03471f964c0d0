//! For how long the leaders here wait for the connections of nodes that are declared dead.
//!
//! Leaders must move within a second, but a silence that short may be a pause. So sessions and wills wait for
//! [`Nodes::grace`]. The wait ends earlier if the process is known to have ended, or if the client connects again.

use crate::context::Context;
use crate::links::Links;
use crate::ranges::inbox_id;
use bifro_core::ids::{NodeId, RangeIdx};
use bifro_core::nodes::Nodes;
use bifro_core::time::Instant;
use bifro_range::inbox::Grace;
use litemap::LiteMap;

#[derive(Debug, Default)]
pub(super) struct Graces {
    /// The processes that this shard has seen die, by nonce, each with its grace.
    dead: LiteMap<u64, (NodeId, Grace)>,
    /// When this process has joined the others. A member that was silent then has a grace from then on.
    joined_at: Option<Instant>,
}

impl Graces {
    /// Returns whether a grace may have begun or changed.
    pub(super) fn set_nodes(&mut self, now: Instant, before: &Nodes, links: &Links) -> bool {
        let (known, nodes) = (self.dead.clone(), links.nodes());
        if !nodes.others.is_empty() {
            self.joined_at.get_or_insert(now);
        }
        // Without a majority, this node may have been the one that was cut off.
        if 2 * (before.others.len() + 1) <= before.members.len() {
            self.dead.retain(|_, (_, grace)| now < grace.ends_at);
        }
        for node in &before.others {
            let grace = Grace { ends_at: now + nodes.grace, heard_at: links.heard_at(node.idx).unwrap_or(now) };
            self.dead.insert(node.nonce, (node.id, grace));
        }
        nodes.others.iter().for_each(|node| _ = self.dead.remove(&node.nonce));
        for (_, (_, grace)) in self.dead.iter_mut().filter(|(_, (id, _))| nodes.has_ended(*id)) {
            grace.ends_at = grace.ends_at.min(now);
        }
        self.dead != known || self.joined_at.is_some_and(|at| now < at + nodes.grace)
    }

    /// The grace of nodes that this process has not met yet. Their nonces are unknown.
    fn of_unmet(&self, cx: &Context, now: Instant, range: RangeIdx) -> Option<Grace> {
        let nodes = cx.links.nodes();
        let grace = self.joined_at.map(|at| Grace { ends_at: at + nodes.grace, heard_at: at });
        let grace = grace.filter(|grace| now < grace.ends_at)?;
        let is_unmet = |id| id != nodes.me && !nodes.has_ended(id) && self.dead.values().all(|(dead, _)| *dead != id);
        let voters = &cx.host.as_ref()?.membership(inbox_id(range))?.voters;
        (nodes.members.iter().any(|member| is_unmet(member.id)) || voters.iter().any(|&id| nodes.may_come(id)))
            .then_some(grace)
    }

    /// For `InboxTable::review_owners`. An unknown process may be any that still has a grace.
    pub(super) fn at(
        &self,
        cx: &Context,
        now: Instant,
        range: RangeIdx,
    ) -> impl Fn(Option<u64>) -> Option<Grace> + use<'_> {
        let nodes = cx.links.nodes();
        let unmet = self.of_unmet(cx, now, range);
        let last = self.dead.values().map(|(_, grace)| *grace).filter(|grace| now < grace.ends_at).max().max(unmet);
        let own = cx.policy.as_ref().map(|policy| policy.nonce);
        let live = Vec::from_iter(nodes.others.iter().map(|node| node.nonce).chain(own));
        move |nonce| match nonce {
            None => last,
            Some(nonce) if live.contains(&nonce) => None,
            Some(nonce) => self.dead.get(&nonce).map(|(_, grace)| *grace).or(unmet),
        }
    }
}
