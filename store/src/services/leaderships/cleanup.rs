//! Removes exported routes of past leaderships, but never while a shard may still use their announcement. Only nodes of
//! an earlier release need those routes.
//!
//! | routes of | are removed | when |
//! |---|---|---|
//! | an ended leadership | on other nodes | linked peers have dropped the announcement, and [`LINK_LEASE`] has passed |
//! | a dead node | here | all shards here have dropped its announcements |

use super::LeadershipMessage;
use crate::services::context::Context;
use crate::services::dist::{DistService, Route};
use crate::services::inbox::InboxService;
use crate::services::links::Peer;
use bifro_core::ids::{NodeIdx, RangeIdx};
use bifro_core::ports::Receiver;
use bifro_core::time::Instant;
use bifro_core::timing::LINK_LEASE;
use std::collections::BTreeMap;

/// A leadership of this shard that has ended.
#[derive(Debug)]
struct Ended {
    range: RangeIdx,
    term: u64,
    /// Shards that have not sent `Ended`.
    awaited: u16,
    /// Shards that have not sent `Confirmed`, which comes after `Ended`.
    unconfirmed: u16,
    withdrawal: Withdrawal,
}

/// Exported routes that are not needed any more.
#[derive(Debug)]
struct Withdrawal {
    routes: Vec<Route>,
    not_before: Instant,
}

/// A node that is declared dead. It may come back.
#[derive(Debug, Default)]
struct DeadNode {
    /// `Forgotten` answers still to come.
    awaited: usize,
    /// Its shards and their link generations at the time of death.
    peers: Vec<(Peer, u32)>,
}

/// Routes that wait for their removal.
#[derive(Debug, Default)]
pub(super) struct Cleanup {
    ended: Vec<Ended>,
    withdrawals: Vec<Withdrawal>,
    dead: BTreeMap<NodeIdx, DeadNode>,
}

impl Cleanup {
    pub(super) fn end_leadership(
        &mut self,
        cx: &mut Context,
        now: Instant,
        range: RangeIdx,
        term: u64,
        routes: Vec<Route>,
    ) {
        let (shards, withdrawal) = (cx.layout.shards, Withdrawal { routes, not_before: now + LINK_LEASE });
        self.ended.push(Ended { range, term, awaited: shards, unconfirmed: shards, withdrawal });
        cx.out.broadcast(LeadershipMessage::Ends { range, term });
    }

    /// The last node that needs the exported routes of a leadership has gone.
    pub(super) fn end_export(&mut self, now: Instant, routes: Vec<Route>) {
        self.withdrawals.push(Withdrawal { routes, not_before: now + LINK_LEASE });
    }

    /// Whether some shard here has not yet seen the end of the range's previous leadership.
    pub(super) fn is_ending(&self, range: RangeIdx) -> bool {
        self.ended.iter().any(|ended| ended.range == range && ended.awaited > 0)
    }

    /// Returns true if this was the last shard. Then the next leadership may begin.
    pub(super) fn handle_ended(&mut self, range: RangeIdx, term: u64) -> bool {
        let Some(ended) = self.of_term(range, term).find(|ended| ended.awaited > 0) else { return false };
        ended.awaited -= 1;
        ended.awaited == 0
    }

    pub(super) fn handle_confirmed(&mut self, range: RangeIdx, term: u64) {
        self.of_term(range, term).for_each(|ended| ended.unconfirmed -= 1);
        self.withdrawals.extend(self.ended.extract_if(.., |ended| ended.unconfirmed == 0).map(|it| it.withdrawal));
    }

    fn of_term(&mut self, range: RangeIdx, term: u64) -> impl Iterator<Item = &mut Ended> {
        self.ended.iter_mut().filter(move |ended| (ended.range, ended.term) == (range, term))
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.withdrawals.iter().map(|withdrawal| withdrawal.not_before).min()
    }

    pub(super) fn handle_timeout(
        &mut self,
        cx: &mut Context,
        now: Instant,
        inbox: &InboxService,
        dist: &mut DistService,
    ) {
        // One range in a turn, because a node may have lost hundreds at once.
        let due = self.withdrawals.extract_if(.., |withdrawal| withdrawal.not_before <= now).next();
        for route in due.into_iter().flat_map(|withdrawal| withdrawal.routes) {
            // This node may lead the range again, with the same subscription.
            if let Receiver::Inbox { range, inbox: slot, subscription } = route.receiver
                && dist.exports_inboxes(cx)
                && inbox.table(cx, range).has_subscription(slot, subscription)
            {
                continue;
            }
            dist.withdraw_route(cx, &route);
        }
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
