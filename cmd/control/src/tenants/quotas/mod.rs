//! Quotas that hold for the whole cluster. Each node keeps to its part of a limit, so the data path asks nobody.
//!
//! The live node with the lowest id is the *coordinator*. In each round it tells the nodes their new parts, and they
//! report the claims that have changed. A node with news asks for a round, so an idle cluster sends nothing.
//!
//! A coordinator needs a majority. So a node that is cut off keeps its parts, and the majority divides the whole limit.

mod division;

use crate::Answer;
use crate::calls::{Call, Peers};
use crate::local::Local;
use crate::local::tasks::spawn;
use bifro_access::lock;
use bifro_core::ids::{NodeId, TenantIdx};
use bifro_core::settings::{FanOut, RATE_PART_SCALE, Resource};
use bifro_core::tenant::TenantCtx;
use division::{Claim, divide};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// How often a node looks for news, and the least time between two looks if clients are being refused.
const INTERVAL: Duration = Duration::from_millis(250);
const INTERVAL_MIN: Duration = Duration::from_millis(20);
/// A node rests this many times as long as a look has taken.
const REST: u32 = 30;
/// How long a refusal counts as demand.
const DEMAND_LASTS: Duration = Duration::from_secs(2);
/// The time over which the use of a rate is measured.
const RATE_WINDOW: Duration = Duration::from_secs(1);
/// How long a node waits for its first parts.
const START_WAIT: Duration = Duration::from_secs(4);
/// Rounds in a row: one to learn, one to shrink parts, and one to grow others.
const ROUNDS_MAX: usize = 3;
/// The leader of a range counts these. They are unknown while a range has no leader.
const COUNTED_BY_LEADERS: [Resource; 4] = [
    Resource::TotalPersistentSessions,
    Resource::TotalPersistentSessionSpaceBytes,
    Resource::TotalPersistentSubscriptions,
    Resource::TotalSharedSubscriptions,
];

calls! { Quotas: Round = "divide_quotas", AskForRound = "ask_for_quotas", HoldBack = "hold_back_publishers" }

/// A node's claims for one tenant, by the index of the resource, each with its limit.
type Claims = BTreeMap<usize, (u64, Claim)>;
/// New parts by tenant and the index of the resource. A tenant without any is only to be reported.
type Parts = BTreeMap<String, Vec<(usize, u64)>>;

/// This node's parts of the limits, and its work as the coordinator.
pub(crate) struct Quotas {
    local: Arc<Local>,
    peers: Arc<Peers>,
    own: Mutex<Own>,
    asked: Notify,
    divisions: Mutex<Divisions>,
}

impl Quotas {
    pub(crate) fn new(peers: &Arc<Peers>) -> Self {
        let (own, asked, divisions) = Default::default();
        Self { local: peers.local.clone(), peers: peers.clone(), own, asked, divisions }
    }
}

/// How often a coordinator has divided the limits, and among which processes it did so last.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Divisions {
    count: u64,
    processes: Vec<u64>,
}

/// What this node knows of its own use.
#[derive(Debug, Default)]
struct Own {
    meters: HashMap<(TenantIdx, Resource), Meter>,
    /// The process of the coordinator, and what it was last told.
    coordinator: u64,
    reported: BTreeMap<String, Claims>,
}

#[derive(Debug)]
struct Meter {
    refused_at: Option<Instant>,
    /// The beginning of the window of a rate, what was spent before it, and the rate in the window before.
    window: (Instant, u64),
    rate: u64,
}

impl Own {
    fn claims(&mut self, tenant: &TenantCtx, now: Instant) -> Claims {
        let quota = &tenant.quota;
        let mut claim = |resource: Resource| {
            let (part, spent) = (quota.part(resource)?, quota.spent(resource));
            let new = || Meter { refused_at: None, window: (now, spent), rate: 0 };
            let meter = self.meters.entry((tenant.idx, resource)).or_insert_with(new);
            meter.refused_at = quota.take_demand(resource).then_some(now).or(meter.refused_at);
            if now - meter.window.0 >= RATE_WINDOW {
                let (since, before) = std::mem::replace(&mut meter.window, (now, spent));
                meter.rate = ((spent - before) as f64 * RATE_PART_SCALE as f64 / (now - since).as_secs_f64()) as u64;
            }
            let used = if resource.is_rate() { meter.rate } else { quota.used(resource) };
            let wants_more = meter.refused_at.is_some_and(|at| now - at < DEMAND_LASTS);
            Some((resource.index(), (quota.total(resource), Claim { used, part, wants_more })))
        };
        Resource::ALL.iter().filter_map(|&resource| claim(resource)).collect()
    }

    /// The claims that the coordinator does not have. They are empty for a tenant that has none any more.
    fn news(&mut self, local: &Local, coordinator: u64) -> BTreeMap<String, Claims> {
        if std::mem::replace(&mut self.coordinator, coordinator) != coordinator {
            self.reported.clear();
        }
        let now = Instant::now();
        let mut all: BTreeMap<_, _> = self.reported.keys().map(|name| (name.clone(), Claims::new())).collect();
        all.extend(local.registry.divided().iter().map(|tenant| (tenant.name.to_string(), self.claims(tenant, now))));
        all.retain(|name, claims| self.reported.get(name) != Some(claims));
        all
    }
}

/// Gives a node its new parts.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Round {
    coordinator: u64,
    /// The coordinator has no claims of this node.
    wants_all: bool,
    parts: Parts,
}

impl Call for Round {
    const TIMEOUT: Duration = Duration::from_secs(1);
    const IS_SERVED_EARLY: bool = true;
    /// The claims that have changed, and whether the node knows a leader of each range.
    type Answer = (BTreeMap<String, Claims>, bool);

    async fn run(self, quotas: &Arc<Quotas>) -> Answer<Self::Answer> {
        for (name, parts) in &self.parts {
            let Some(tenant) = quotas.local.registry.intern(&name.as_str().into()) else { continue };
            let known = parts.iter().filter_map(|&(index, part)| Some((*Resource::ALL.get(index)?, part)));
            known.for_each(|(resource, part)| tenant.quota.set_part(resource, part));
        }
        let own = &mut *lock(&quotas.own);
        if self.wants_all {
            own.reported.clear();
        }
        let mut news = own.news(&quotas.local, self.coordinator);
        // This node may not know yet that the tenant's quotas hold for the cluster.
        for name in self.parts.into_keys().filter(|name| !own.reported.contains_key(name)) {
            news.entry(name).or_default();
        }
        own.reported.extend(news.clone());
        Ok((news, quotas.local.state.unled().is_empty()))
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct AskForRound {}

impl Call for AskForRound {
    const TIMEOUT: Duration = Duration::from_secs(1);
    const IS_SERVED_EARLY: bool = true;
    type Answer = Divisions;

    async fn run(self, quotas: &Arc<Quotas>) -> Answer<Divisions> {
        quotas.asked.notify_one();
        Ok(lock(&quotas.divisions).clone())
    }
}

/// Tells a node that the caller has delivered more than these rates of tenants allow.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct HoldBack(Vec<(String, FanOut)>);

impl Call for HoldBack {
    const TIMEOUT: Duration = Duration::from_secs(1);
    type Answer = ();

    async fn run(self, quotas: &Arc<Quotas>) -> Answer<()> {
        for (name, kind) in self.0 {
            if let Some(tenant) = quotas.local.registry.intern(&name.into()) {
                tenant.quota.hold_back(kind, quotas.local.clock.now());
            }
        }
        Ok(())
    }
}

/// Waits for this node's parts, because the other nodes may use all of a limit. Until then it has equal parts.
pub(crate) async fn start(quotas: &Arc<Quotas>) {
    if quotas.local.state.seeds.is_none() {
        return;
    }
    quotas.local.registry.set_nodes(count_nodes(&quotas.peers));
    spawn(report(quotas.clone()));
    spawn(coordinate(quotas.clone()));
    let divided = async {
        let mut first = None;
        loop {
            let (live, dead) = quotas.peers.members();
            if live.len() <= dead.len().max(1) {
                break;
            }
            match quotas.peers.call(&live[0], AskForRound {}).await {
                // The division that was under way at the first question may have had no claims of this node.
                Ok(Divisions { count, processes })
                    if count >= *first.get_or_insert(count) + 2 && processes.contains(&quotas.local.nonce()) =>
                {
                    break;
                }
                _ => tokio::time::sleep(INTERVAL_MIN).await,
            }
        }
    };
    let _ = tokio::time::timeout(START_WAIT, divided).await;
}

fn count_nodes(peers: &Peers) -> u64 {
    let (live, dead) = peers.members();
    (live.len() + dead.len()) as u64
}

async fn report(quotas: Arc<Quotas>) {
    loop {
        let (began, coordinator) = (Instant::now(), quotas.peers.members().0.swap_remove(0));
        quotas.local.registry.set_nodes(count_nodes(&quotas.peers));
        let has_news = !lock(&quotas.own).news(&quotas.local, coordinator.nonce).is_empty();
        let overdrawn = quotas.local.registry.overdrawn(quotas.local.clock.now());
        if !overdrawn.is_empty() {
            // A silent node must not delay the next request to the others.
            let quotas = quotas.clone();
            spawn(async move { drop(quotas.peers.call_all(HoldBack(overdrawn)).await) });
        }
        let rest = INTERVAL_MIN.max(began.elapsed() * REST);
        if has_news {
            // The news stays until a round has fetched it.
            let _ = quotas.peers.call(&coordinator, AskForRound {}).await;
        }
        tokio::time::sleep(rest).await;
        let _ = tokio::time::timeout(INTERVAL, quotas.local.reporter.quota_reached.notified()).await;
    }
}

async fn coordinate(quotas: Arc<Quotas>) {
    let (mut coordinator, mut last) = (Coordinator::default(), Vec::new());
    loop {
        let is_asked = tokio::time::timeout(INTERVAL, quotas.asked.notified()).await.is_ok();
        let (live, dead) = quotas.peers.members();
        let processes = Vec::from_iter(live.iter().map(|member| member.nonce));
        let has_changed = std::mem::replace(&mut last, processes) != last;
        let has_lost_claims = has_changed && !std::mem::take(&mut coordinator.claims).is_empty();
        if live[0].remote.is_some() || live.len() <= dead.len() {
            coordinator = Coordinator::default();
        } else if is_asked || coordinator.is_unfinished || has_lost_claims {
            if coordinator.run(&quotas.peers).await {
                let divisions = &mut *lock(&quotas.divisions);
                *divisions = Divisions { count: divisions.count + 1, processes: last.clone() };
            }
            tokio::time::sleep(INTERVAL_MIN).await;
        }
    }
}

#[derive(Debug, Default)]
struct Coordinator {
    /// The claims of the nodes that have answered the last round.
    claims: BTreeMap<NodeId, BTreeMap<String, Claims>>,
    /// The tenants whose claims have changed since their limits were last divided.
    changed: BTreeSet<String>,
    /// Another round is needed, even if nobody asks.
    is_unfinished: bool,
}

impl Coordinator {
    /// Returns false if a node has not answered.
    async fn run(&mut self, peers: &Peers) -> bool {
        let (coordinator, mut parts) = (peers.local.nonce(), BTreeMap::<NodeId, Parts>::new());
        for _ in 0..ROUNDS_MAX {
            let live = peers.members().0.len();
            let round = |node| {
                let parts = parts.get(&node).cloned().unwrap_or_default();
                Some(Round { coordinator, wants_all: !self.claims.contains_key(&node), parts })
            };
            let answered = peers.call_some(round).await;
            peers.local.metrics.quota_rounds.add(1);
            let (mut before, mut are_ranges_led) = (std::mem::take(&mut self.claims), true);
            for (member, (news, is_led)) in answered.answers {
                self.changed.extend(news.keys().cloned());
                self.claims.entry(member.id).or_insert(before.remove(&member.id).unwrap_or_default()).extend(news);
                are_ranges_led &= is_led;
            }
            // A live node that is silent may use any part.
            self.is_unfinished = self.claims.len() < live;
            if self.is_unfinished {
                return false;
            }
            parts = self.plan(are_ranges_led);
            self.is_unfinished = !self.changed.is_empty();
            if parts.is_empty() {
                break;
            }
        }
        true
    }

    /// The parts that change. A tenant stays among the changed ones until its division is complete.
    fn plan(&mut self, are_ranges_led: bool) -> BTreeMap<NodeId, Parts> {
        let (mut parts, all) = (BTreeMap::<NodeId, Parts>::new(), &self.claims);
        self.changed.retain(|tenant| {
            let mut moves = Vec::new();
            let reports: Option<Vec<_>> = all.iter().map(|(&node, claims)| Some((node, claims.get(tenant)?))).collect();
            let Some(reports) = reports else {
                all.keys().for_each(|&node| _ = parts.entry(node).or_default().entry(tenant.clone()).or_default());
                return true;
            };
            for &resource in Resource::ALL.iter().filter(|one| are_ranges_led || !COUNTED_BY_LEADERS.contains(one)) {
                let index = resource.index();
                let (nodes, (totals, claims)): (Vec<_>, (Vec<u64>, Vec<Claim>)) =
                    reports.iter().filter_map(|(node, claims)| Some((*node, *claims.get(&index)?))).unzip();
                let Some(total) = totals.into_iter().min() else { continue };
                let new = nodes.into_iter().zip(divide(total, resource.is_rate(), &claims)).zip(&claims);
                moves.extend(
                    new.filter(|((_, part), claim)| *part != claim.part).map(|((node, part), _)| (node, index, part)),
                );
            }
            for &(node, index, part) in &moves {
                parts.entry(node).or_default().entry(tenant.clone()).or_default().push((index, part));
            }
            !moves.is_empty() || !are_ranges_led
        });
        parts
    }
}
