//! Spreads the clients over the nodes again, as is due after a rollout.
//!
//! One node leads the rounds. In each, the nodes [close](shed) the connections beyond their [share](plan). No
//! connection is refused, because clients then wait longer and longer, or give up. So this works with any load balancer
//! and any version of MQTT, and nothing remains to undo if the leading node fails.

mod plan;
mod shed;

use super::intents::decide;
use super::{Maintenance, joined};
use crate::Answer;
use crate::calls::{Call, Peers};
use crate::cells::traffic;
use crate::inserted;
use crate::local::Local;
use crate::local::tasks::spawn;
use bifro_access::lock;
use bifro_api_types::Problem;
use bifro_api_types::cluster::{Rebalance, RebalanceState};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Nothing;
use bifro_core::ids::NodeId;
use bifro_core::roles::Roles;
use bifro_core::traffic::Service;
use bifro_events::clock;
use plan::{Plan, Step};
use serde::{Deserialize, Serialize};
use shed::{Moves, Shed};
use std::collections::{BTreeMap, HashMap};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

calls! { Rebalancer: Start = "start_rebalance", Report = "report_rebalance", Shed = "shed_clients" }

/// The pause between two rounds.
const ROUND: Duration = Duration::from_millis(500);

/// What a node knows of rebalances.
pub(crate) struct Rebalancer {
    local: Arc<Local>,
    peers: Arc<Peers>,
    maintenance: Arc<Maintenance>,
    /// The last one that this node has led.
    led: Mutex<Option<Rebalance>>,
    moves: tokio::sync::Mutex<Moves>,
    /// The connections that it may close in a round.
    per_round: u64,
}

impl Rebalancer {
    pub(crate) fn new(maintenance: &Arc<Maintenance>, per_s: u32) -> Self {
        let per_round = (u64::from(per_s) * ROUND.as_millis() as u64).div_ceil(1_000);
        Self {
            local: maintenance.local.clone(),
            peers: maintenance.peers.clone(),
            maintenance: maintenance.clone(),
            led: Mutex::default(),
            moves: tokio::sync::Mutex::default(),
            per_round,
        }
    }
}

/// The nodes that take clients, each with its Server Reference.
type Servers = HashMap<NodeId, Option<Box<str>>>;

fn servers(local: &Local) -> Answer<Servers> {
    let view = joined(&local.state.cluster)?.view.get();
    let traffic = traffic(&view.records);
    if traffic.rules.iter().any(|rule| rule.service == Service::Mqtt) {
        return Err(Problem::conflict("traffic rules place the clients: change their weights, or remove them"));
    }
    let serving = view.running().filter(|node| {
        node.duties.roles.has(Roles::MQTT) && !node.duties.is_draining && view.verdicts.of(node.id).state.works()
    });
    let reference = |id| traffic.places.get(&id).and_then(|it| it.reference.clone());
    Ok(serving.map(|node| (node.id, reference(node.id))).collect())
}

pub(crate) fn is_due(local: &Local, clients_of: impl Fn(&str) -> Option<u64>) -> bool {
    let servers = servers(local).unwrap_or_default();
    plan::is_due(&Vec::from_iter(servers.keys().filter_map(|id| clients_of(&id.to_string()))))
}

pub async fn start_rebalance(peers: Arc<Peers>, _: Principal, _: Nothing) -> Answer<Rebalance> {
    decide(&peers, Start {}).await
}

pub async fn show_rebalance(peers: Arc<Peers>, _: Principal, _: Nothing) -> Answer<Rebalance> {
    latest(&peers, false).await
}

pub async fn cancel_rebalance(peers: Arc<Peers>, _: Principal, _: Nothing) -> Answer<Rebalance> {
    latest(&peers, true).await
}

/// The rebalance that runs, or else the last one.
async fn latest(peers: &Peers, cancels: bool) -> Answer<Rebalance> {
    let (answers, unanswered) = peers.call_all(Report { cancels }).await.split();
    let latest = answers.flatten().max_by_key(|it| (it.state == RebalanceState::Running, it.began_at));
    latest.ok_or_else(|| match unanswered.first() {
        Some(silent) => Problem::unavailable(&silent.reason),
        None => Problem::not_found("no running node has led a rebalance"),
    })
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Report {
    cancels: bool,
}

impl Call for Report {
    type Answer = Option<Rebalance>;

    async fn run(self, rebalancer: &Arc<Rebalancer>) -> Answer<Option<Rebalance>> {
        let mut led = lock(&rebalancer.led);
        if let Some(running) = led.as_mut().filter(|it| self.cancels && it.state == RebalanceState::Running) {
            (running.state, running.detail) = (RebalanceState::Stopped, "the rebalance was cancelled".to_owned());
        }
        Ok(led.clone())
    }
}

/// Asks a node to lead a rebalance, unless one runs.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Start {}

impl Call for Start {
    const TIMEOUT: Duration = Duration::from_secs(8);
    type Answer = Rebalance;

    async fn run(self, rebalancer: &Arc<Rebalancer>) -> Answer<Rebalance> {
        let _turn = rebalancer.maintenance.intents.turn.lock().await;
        if let Some(running) =
            latest(&rebalancer.peers, false).await.ok().filter(|it| it.state == RebalanceState::Running)
        {
            return Ok(running);
        }
        let servers = servers(&rebalancer.local)?;
        let first = round(&rebalancer.peers, &servers, Shed::default()).await?;
        let rebalance = Rebalance {
            state: RebalanceState::Running,
            began_at: clock::now(),
            moved: 0,
            connections: first.by_name(),
            detail: "the rebalance is under way".to_owned(),
        };
        *lock(&rebalancer.led) = Some(rebalance.clone());
        spawn(lead(rebalancer.clone(), servers, first, rebalance.clone()));
        Ok(rebalance)
    }
}

/// What the nodes have answered.
struct Round {
    connections: BTreeMap<NodeId, u64>,
    moved: Vec<u64>,
}

impl Round {
    fn by_name(&self) -> BTreeMap<String, u64> {
        inserted(self.connections.iter().map(|(id, count)| (id.to_string(), *count)))
    }
}

async fn round(peers: &Peers, servers: &Servers, shed: Shed) -> Answer<Round> {
    let called = peers.call_some(|id| servers.contains_key(&id).then(|| shed.clone())).await;
    let connections: BTreeMap<_, _> = inserted(called.answers.iter().map(|(node, it)| (node.id, it.connections)));
    if let Some(id) = servers.keys().filter(|id| !connections.contains_key(id)).min() {
        let silent = called.unanswered.into_iter().find(|it| it.node == Some(id.to_string()));
        let why = silent.map_or_else(|| format!("{id} has gone"), |it| it.reason);
        return Err(Problem::conflict(format!("a rebalance needs all nodes that take clients, but {why}")));
    }
    Ok(Round { connections, moved: called.answers.into_iter().flat_map(|(_, it)| it.moved).collect() })
}

async fn lead(rebalancer: Arc<Rebalancer>, servers: Servers, mut last: Round, mut progress: Rebalance) {
    let (mut plan, began) = (Plan::default(), Instant::now());
    while progress.state == RebalanceState::Running {
        let step = plan.step(began.elapsed(), &Vec::from_iter(last.connections.values().copied()), progress.moved);
        (progress.connections, progress.moved) = (last.by_name(), progress.moved + last.moved.len() as u64);
        let ended = match step {
            Step::Done => Some((RebalanceState::Done, "the nodes have about as many clients".to_owned())),
            Step::GiveUp(why) => Some((RebalanceState::Stopped, why.to_owned())),
            Step::Keep(_) if self::servers(&rebalancer.local).ok().as_ref() != Some(&servers) => {
                Some((RebalanceState::Stopped, "a node has come or gone: start the rebalance again".to_owned()))
            }
            Step::Keep(share) => {
                let emptiest = last.connections.iter().min_by_key(|(_, count)| **count);
                let reference = emptiest.and_then(|(id, _)| servers[id].as_deref()).map(str::to_owned);
                let shed = Shed { keep: Some(share), moved: std::mem::take(&mut last.moved), reference };
                match round(&rebalancer.peers, &servers, shed).await {
                    Ok(next) => {
                        last = next;
                        None
                    }
                    Err(problem) => Some((RebalanceState::Stopped, problem.detail)),
                }
            }
        };
        if let Some(ended) = ended {
            (progress.state, progress.detail) = ended;
            // The nodes forget whom they have moved.
            rebalancer.peers.call_all(Shed::default()).await;
            tracing::info!(moved = progress.moved, outcome = progress.detail, "a rebalance has ended");
        } else {
            tokio::time::sleep(ROUND).await;
        }
        let mut led = lock(&rebalancer.led);
        match led.as_mut().filter(|it| it.began_at == progress.began_at && it.state == RebalanceState::Running) {
            Some(shown) => shown.clone_from(&progress),
            None => return,
        }
    }
}
