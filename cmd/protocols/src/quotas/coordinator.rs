//! Collects the claims of all nodes, and divides the limits again.

use super::division::divide;
use super::{Claim, News, Parts, Report, Round};
use crate::{Members, Process};
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use bifro_core::ids::NodeId;
use bifro_core::settings::Resource;
use litemap::LiteMap;
use serde::{Deserialize, Serialize};

/// Rounds in a row: one to learn, one to shrink parts, and one to grow others.
const ROUNDS_MAX: usize = 3;
/// The leader of a range counts these. They are unknown while a range has no leader.
const COUNTED_BY_LEADERS: [Resource; 4] = [
    Resource::TotalPersistentSessions,
    Resource::TotalPersistentSessionSpaceBytes,
    Resource::TotalPersistentSubscriptions,
    Resource::TotalSharedSubscriptions,
];

/// The calls of one round. There are none if the coordinator rests.
type Rounds = LiteMap<NodeId, Round>;

/// How often a coordinator has divided the limits, and among which processes it did so last.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Divisions {
    count: u64,
    processes: Vec<u64>,
}

impl Divisions {
    /// Whether a starting process has its parts. The division that was under way at its `first` question may have had
    /// none of its claims.
    pub fn include(&self, nonce: u64, first: &Self) -> bool {
        self.count >= first.count + 2 && self.processes.contains(&nonce)
    }
}

/// Every node has one, which rests unless the node is the coordinator.
#[derive(Debug, Default)]
pub struct Coordinator {
    /// The nonce of this process, and the live processes at the last poll.
    nonce: u64,
    live: Vec<Process>,
    /// The claims of the nodes that have answered the last round.
    claims: LiteMap<NodeId, News>,
    /// The tenants whose claims have changed since their limits were last divided.
    changed: BTreeSet<String>,
    /// Another round is needed, even if nobody asks.
    is_unfinished: bool,
    rounds: u64,
    rounds_in_row: usize,
    /// The answer to a node that asks for a round.
    pub divisions: Divisions,
}

impl Coordinator {
    /// Begins a division if one is due. Pass the answers to [`Self::handle_reports`] before the next call.
    pub fn poll(&mut self, members: &Members, is_asked: bool) -> Rounds {
        if members.live != self.live {
            self.is_unfinished |= !self.claims.is_empty();
            self.claims.clear();
            self.live.clone_from(&members.live);
        }
        self.nonce = members.me.nonce;
        if self.live[0] != members.me || !members.has_majority() {
            (self.claims, self.changed, self.is_unfinished) = Default::default();
            return Rounds::new();
        }
        self.rounds_in_row = 0;
        if is_asked || self.is_unfinished { self.next_rounds() } else { Rounds::new() }
    }

    /// Takes the answers that have come. Returns the next round of the division.
    pub fn handle_reports(&mut self, reports: Vec<(NodeId, Report)>) -> Rounds {
        let (mut before, mut are_ranges_led) = (core::mem::take(&mut self.claims), true);
        for (node, (news, is_led)) in reports {
            self.changed.extend(news.keys().cloned());
            let mut claims = before.remove(&node).unwrap_or_default();
            claims.extend(news);
            self.claims.insert(node, claims);
            are_ranges_led &= is_led;
        }
        // A live node that is silent may use any part.
        if self.claims.len() < self.live.len() {
            self.is_unfinished = true;
            return Rounds::new();
        }
        let mut rounds = self.next_rounds();
        self.changed.retain(|tenant| plan(tenant, &self.claims, are_ranges_led, &mut rounds));
        self.is_unfinished = !self.changed.is_empty();
        if self.rounds_in_row <= ROUNDS_MAX && rounds.values().any(|round| !round.parts.is_empty()) {
            return rounds;
        }
        self.divisions.count += 1;
        self.divisions.processes = self.live.iter().map(|process| process.nonce).collect();
        Rounds::new()
    }

    fn next_rounds(&mut self) -> Rounds {
        self.rounds += 1;
        self.rounds_in_row += 1;
        let (coordinator, number) = (self.nonce, self.rounds);
        let round =
            |node| Round { coordinator, number, wants_all: !self.claims.contains_key(&node), parts: Parts::new() };
        self.live.iter().map(|process| (process.id, round(process.id))).collect()
    }
}

/// Adds the parts of a tenant that change to `rounds`. Returns false once its division is complete.
fn plan(tenant: &str, all: &LiteMap<NodeId, News>, are_ranges_led: bool, rounds: &mut Rounds) -> bool {
    let reports: Option<Vec<_>> = all.iter().map(|(&node, claims)| Some((node, claims.get(tenant)?))).collect();
    let Some(reports) = reports else {
        rounds.iter_mut().for_each(|(_, round)| _ = round.parts.insert(tenant.into(), Vec::new()));
        return true;
    };
    let mut is_unfinished = !are_ranges_led;
    for &resource in Resource::ALL.iter().filter(|one| are_ranges_led || !COUNTED_BY_LEADERS.contains(one)) {
        let index = resource.index();
        let (nodes, (totals, claims)): (Vec<_>, (Vec<u64>, Vec<Claim>)) =
            reports.iter().filter_map(|(node, claims)| Some((*node, *claims.get(&index)?))).unzip();
        let Some(total) = totals.into_iter().min() else { continue };
        for ((node, claim), part) in nodes.iter().zip(&claims).zip(divide(total, resource.is_rate(), &claims)) {
            if part != claim.part {
                let round = rounds.get_mut(node).expect("only the nodes of a round answer it");
                round.parts.entry(tenant.into()).or_default().push((index, part));
                is_unfinished = true;
            }
        }
    }
    is_unfinished
}
