//! Drives the [protocol](bifro_protocols::quotas) that divides quotas among the nodes.

use crate::Answer;
use crate::calls::{Call, Peers};
use crate::local::Local;
use crate::local::tasks::spawn;
use bifro_access::lock;
use bifro_api_types::Problem;
use bifro_core::settings::FanOut;
use bifro_protocols::quotas::{Claimant, Coordinator, Divisions, INTERVAL, INTERVAL_MIN, Report, Round};
use serde::{Deserialize, Serialize};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::Notify;

/// A node rests this many times as long as a look for news has taken.
const REST: u32 = 30;
/// How long a node waits for its first parts.
const START_WAIT: Duration = Duration::from_secs(4);

calls! { Quotas: Round = "divide_quotas", AskForRound = "ask_for_quotas", HoldBack = "hold_back_publishers" }

/// This node's parts of the limits, and its work as the coordinator.
pub(crate) struct Quotas {
    local: Arc<Local>,
    peers: Arc<Peers>,
    claimant: Mutex<Claimant>,
    coordinator: Mutex<Coordinator>,
    asked: Notify,
}

impl Quotas {
    pub(crate) fn new(peers: &Arc<Peers>) -> Self {
        let (claimant, coordinator, asked) = Default::default();
        Self { local: peers.local.clone(), peers: peers.clone(), claimant, coordinator, asked }
    }
}

impl Call for Round {
    const TIMEOUT: Duration = Duration::from_secs(1);
    const IS_SERVED_EARLY: bool = true;
    type Answer = Report;

    async fn run(self, quotas: &Arc<Quotas>) -> Answer<Report> {
        let Local { registry, clock, state, .. } = &*quotas.local;
        // A node needs its part of a tenant's limits before it has the tenant's first client.
        self.parts.keys().for_each(|name| _ = registry.intern(&name.as_str().into()));
        let news = lock(&quotas.claimant).handle_round(self, &registry.divided(), clock.now());
        let news = news.ok_or_else(|| Problem::unavailable("a later round has overtaken this one"))?;
        Ok((news, state.unled().is_empty()))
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
        Ok(lock(&quotas.coordinator).divisions.clone())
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
            if let Ok(divisions) = quotas.peers.call(&live[0], AskForRound {}).await
                && divisions.include(quotas.local.nonce(), first.get_or_insert_with(|| divisions.clone()))
            {
                break;
            }
            tokio::time::sleep(INTERVAL_MIN).await;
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
        let (tenants, now) = (quotas.local.registry.divided(), quotas.local.clock.now());
        // A debt counts as demand. The claimant then takes it, so that the next client who must wait wakes this task.
        let overdrawn = quotas.local.registry.overdrawn(now);
        let has_news = lock(&quotas.claimant).has_news(coordinator.nonce, &tenants, now);
        if !overdrawn.is_empty() {
            // A silent node must not delay the next request to the others.
            let quotas = quotas.clone();
            spawn(async move { drop(quotas.peers.call_all(HoldBack(overdrawn)).await) });
        }
        let rest = INTERVAL_MIN.max(began.elapsed() * REST);
        if has_news {
            let _ = quotas.peers.call(&coordinator, AskForRound {}).await;
        }
        tokio::time::sleep(rest).await;
        let _ = tokio::time::timeout(INTERVAL, quotas.local.registry.demand()).await;
    }
}

async fn coordinate(quotas: Arc<Quotas>) {
    loop {
        let is_asked = tokio::time::timeout(INTERVAL, quotas.asked.notified()).await.is_ok();
        let mut rounds = lock(&quotas.coordinator).poll(&quotas.peers.roster(), is_asked);
        if rounds.is_empty() {
            continue;
        }
        while !rounds.is_empty() {
            let answered = quotas.peers.call_some(|node| rounds.get(&node).cloned()).await;
            quotas.local.metrics.quota_rounds.add(1);
            let reports = answered.answers.into_iter().map(|(member, report)| (member.id, report)).collect();
            rounds = lock(&quotas.coordinator).handle_reports(reports);
        }
        tokio::time::sleep(INTERVAL_MIN).await;
    }
}
