//! Spreads the clients over the nodes again, as is due after a rollout.
//!
//! One node leads the rounds. In each, the nodes [close](shed) the connections beyond their [share](plan). No
//! connection is refused, because clients then wait longer and longer, or give up. So this works with any load balancer
//! and any version of MQTT, and nothing remains to undo if the leading node fails.

mod plan;
mod shed;

use super::intents::decide;
use super::joined;
use crate::calls::Call;
use crate::cells::traffic;
use crate::tasks::spawn;
use crate::{Control, clock, lock};
use bifro_api_types::Problem;
use bifro_api_types::cluster::{Rebalance, RebalanceState};
use bifro_core::ids::NodeId;
use bifro_core::roles::Roles;
use bifro_core::traffic::Service;
use plan::{Plan, Step};
use serde::{Deserialize, Serialize};
use shed::{Moves, Shed};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

calls! { Start = "start_rebalance", Report = "report_rebalance", Shed = "shed_clients" }

/// The pause between two rounds.
const ROUND: Duration = Duration::from_millis(500);

/// What a node knows of rebalances.
#[derive(Debug)]
pub(crate) struct Rebalancer {
    /// The last one that this node has led.
    led: Mutex<Option<Rebalance>>,
    moves: tokio::sync::Mutex<Moves>,
    /// The connections that it may close in a round.
    per_round: u64,
}

impl Rebalancer {
    pub(crate) fn new(per_s: u32) -> Self {
        let per_round = (u64::from(per_s) * ROUND.as_millis() as u64).div_ceil(1_000);
        Self { led: Mutex::default(), moves: tokio::sync::Mutex::default(), per_round }
    }
}

/// The nodes that take clients, each with its Server Reference.
type Servers = BTreeMap<NodeId, Option<Box<str>>>;

fn servers(control: &Control) -> Result<Servers, Problem> {
    let view = joined(&control.state().cluster)?.view.get();
    let traffic = traffic(&view.records);
    if traffic.rules.iter().any(|rule| rule.service == Service::Mqtt) {
        return Err(Problem::conflict("traffic rules place the clients: change their weights, or remove them"));
    }
    let serving = view.running().filter(|node| {
        node.duties.roles.has(Roles::MQTT) && !node.duties.is_draining && view.verdicts.of(node.id).state.works()
    });
    Ok(serving.map(|node| (node.id, traffic.places.get(&node.id).and_then(|it| it.reference.clone()))).collect())
}

pub(crate) fn is_due(control: &Control, clients_of: impl Fn(&str) -> Option<u64>) -> bool {
    let servers = servers(control).unwrap_or_default();
    plan::is_due(&Vec::from_iter(servers.keys().filter_map(|id| clients_of(&id.to_string()))))
}

pub async fn start(control: &Arc<Control>) -> Result<Rebalance, Problem> {
    decide(control, Start {}).await
}

/// The rebalance that runs, or else the last one.
pub async fn latest(control: &Arc<Control>, cancels: bool) -> Result<Rebalance, Problem> {
    let (answers, unanswered) = control.call_all(Report { cancels }).await.split();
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

    async fn run(self, control: &Arc<Control>) -> Result<Option<Rebalance>, Problem> {
        let mut led = lock(&control.rebalancer.led);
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

    async fn run(self, control: &Arc<Control>) -> Result<Rebalance, Problem> {
        let _turn = control.intents.turn.lock().await;
        if let Some(running) = latest(control, false).await.ok().filter(|it| it.state == RebalanceState::Running) {
            return Ok(running);
        }
        let servers = servers(control)?;
        let first = round(control, &servers, Shed::default()).await?;
        let rebalance = Rebalance {
            state: RebalanceState::Running,
            began_at: clock::now(),
            moved: 0,
            connections: first.by_name(),
            detail: "the rebalance is under way".to_owned(),
        };
        *lock(&control.rebalancer.led) = Some(rebalance.clone());
        spawn(lead(control.clone(), servers, first, rebalance.clone()));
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
        self.connections.iter().map(|(id, count)| (id.to_string(), *count)).collect()
    }
}

async fn round(control: &Arc<Control>, servers: &Servers, shed: Shed) -> Result<Round, Problem> {
    let called = control.call_some(|id| servers.contains_key(&id).then(|| shed.clone())).await;
    let connections = BTreeMap::from_iter(called.answers.iter().map(|(node, it)| (node.id, it.connections)));
    if let Some(id) = servers.keys().find(|id| !connections.contains_key(id)) {
        let silent = called.unanswered.into_iter().find(|it| it.node == Some(id.to_string()));
        let why = silent.map_or_else(|| format!("{id} has gone"), |it| it.reason);
        return Err(Problem::conflict(format!("a rebalance needs all nodes that take clients, but {why}")));
    }
    Ok(Round { connections, moved: called.answers.into_iter().flat_map(|(_, it)| it.moved).collect() })
}

async fn lead(control: Arc<Control>, servers: Servers, mut last: Round, mut progress: Rebalance) {
    let (mut plan, began) = (Plan::default(), Instant::now());
    while progress.state == RebalanceState::Running {
        let step = plan.step(began.elapsed(), &Vec::from_iter(last.connections.values().copied()), progress.moved);
        (progress.connections, progress.moved) = (last.by_name(), progress.moved + last.moved.len() as u64);
        let ended = match step {
            Step::Done => Some((RebalanceState::Done, "the nodes have about as many clients".to_owned())),
            Step::GiveUp(why) => Some((RebalanceState::Stopped, why.to_owned())),
            Step::Keep(_) if self::servers(&control).ok().as_ref() != Some(&servers) => {
                Some((RebalanceState::Stopped, "a node has come or gone: start the rebalance again".to_owned()))
            }
            Step::Keep(share) => {
                let emptiest = last.connections.iter().min_by_key(|(_, count)| **count);
                let reference = emptiest.and_then(|(id, _)| servers[id].as_deref()).map(str::to_owned);
                let shed = Shed { keep: Some(share), moved: std::mem::take(&mut last.moved), reference };
                let next = round(&control, &servers, shed).await;
                next.map(|next| last = next).err().map(|problem| (RebalanceState::Stopped, problem.detail))
            }
        };
        if let Some(ended) = ended {
            (progress.state, progress.detail) = ended;
            // The nodes forget whom they have moved.
            control.call_all(Shed::default()).await;
            tracing::info!(moved = progress.moved, outcome = progress.detail, "a rebalance has ended");
        } else {
            tokio::time::sleep(ROUND).await;
        }
        let mut led = lock(&control.rebalancer.led);
        match led.as_mut().filter(|it| it.began_at == progress.began_at && it.state == RebalanceState::Running) {
            Some(shown) => shown.clone_from(&progress),
            None => return,
        }
    }
}
