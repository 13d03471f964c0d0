//! Keeps drains and stops from relying on each other's nodes.
//!
//! A request first leaves its *intent* on the node that is to go. Then it reads the intents of all nodes, and only then
//! their loads and replicas. It relies on no node that has an intent or does not answer. Of two requests, at least one
//! sees the other, also in a split. An intent has no other effect, and ends with its node's process.
//!
//! Both requests could be refused. To avoid that, one node normally [decides](decide) on all, one after the other.

use super::Maintenance;
use crate::Answer;
use crate::calls::{Call, Peers};
use crate::cells::Phase;
use bifro_access::lock;
use bifro_api_types::Problem;
use bifro_core::ids::NodeId;
use bifro_core::timing::api::DRAIN_STARTED_WITHIN;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

calls! { Maintenance: Intend = "intend" }

/// How long a stop stays reserved. A forgotten reservation blocks other maintenance for so long.
pub(super) const STOP_RESERVED_FOR: Duration = Duration::from_secs(300);

/// Why a node must not be relied on. Of several reasons, the last in this list counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Intent {
    Drain,
    Stop,
}

/// The intents for this node.
#[derive(Debug, Default)]
pub(super) struct Intents {
    /// Each with its end, by the random number of its request.
    open: Mutex<HashMap<u64, (Intent, Instant)>>,
    /// Held while this node decides on a request.
    pub(super) turn: tokio::sync::Mutex<()>,
}

impl Intents {
    fn apply(&self, now: Instant, call: Intend) -> Option<Intent> {
        let mut open = lock(&self.open);
        open.retain(|_, (_, until)| now < *until);
        match call {
            Intend::Add(request, intent) => {
                let lasts = if intent == Intent::Stop { STOP_RESERVED_FOR } else { DRAIN_STARTED_WITHIN };
                open.insert(request, (intent, now + lasts));
            }
            Intend::Withdraw(request) => _ = open.remove(&request),
            Intend::CancelStops => open.retain(|_, (intent, _)| *intent != Intent::Stop),
            Intend::Read => {}
        }
        open.values().map(|(intent, _)| *intent).max()
    }
}

/// Changes the intents of a node, and asks whether it is leaving.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Intend {
    Add(u64, Intent),
    Withdraw(u64),
    CancelStops,
    Read,
}

impl Call for Intend {
    const TIMEOUT: Duration = Duration::from_secs(1);
    const IS_SERVED_EARLY: bool = true;
    type Answer = Option<Intent>;

    async fn run(self, maintenance: &Arc<Maintenance>) -> Answer<Option<Intent>> {
        let stop = matches!(maintenance.local.state.readiness.phase(), Phase::Draining).then_some(Intent::Stop);
        let drain =
            maintenance.local.state.cluster.view().filter(|view| view.me.duties.is_draining).map(|_| Intent::Drain);
        Ok(maintenance.intents.apply(Instant::now(), self).max(stop).max(drain))
    }
}

impl Intend {
    pub(super) async fn send(self, peers: &Peers, to: NodeId) -> Answer<()> {
        let member = peers.members_in_any_state().0.into_iter().find(|member| member.id == to);
        let member = member.ok_or_else(|| Problem::unavailable(format!("{to} is not running, or does not work")))?;
        peers.call(&member, self).await.map(drop)
    }
}

/// What the live nodes say of their intents.
pub(super) struct Leaving(Vec<(NodeId, Option<Intent>)>);

impl Leaving {
    pub(super) async fn ask(peers: &Peers) -> Self {
        let asked = peers.call_among(peers.members_in_any_state(), |_| Some(Intend::Read)).await;
        Self(asked.answers.into_iter().map(|(member, intent)| (member.id, intent)).collect())
    }

    /// Whether a node can be relied on.
    pub(super) fn stays(&self, id: NodeId) -> bool {
        self.0.contains(&(id, None))
    }

    /// The nodes with any intent.
    pub(super) fn announced(&self) -> Vec<String> {
        self.0.iter().filter(|(_, intent)| intent.is_some()).map(|(id, _)| id.to_string()).collect()
    }

    /// The nodes that are stopping, or are reserved for that.
    pub(super) fn stopping(&self) -> impl Iterator<Item = NodeId> {
        self.0.iter().filter(|(_, intent)| *intent == Some(Intent::Stop)).map(|(id, _)| *id)
    }
}

/// Runs a request on the answering node with the lowest id, or else here.
pub(super) async fn decide<C: Call>(peers: &Peers, request: C) -> Answer<C::Answer> {
    super::joined(&peers.local.state.cluster)?;
    let answering = super::commands::loads(peers).await;
    let decider = peers.members().0.into_iter().find(|member| answering.contains_key(&member.id));
    if let Some(decider) = decider.filter(|decider| decider.remote.is_some()) {
        match peers.call(&decider, request.clone()).await {
            // It may be starting.
            Err(problem) if problem.is_temporary() => {}
            decided => return decided,
        }
    }
    peers.call_here(request).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reservation_outlasts_other_requests_but_not_its_time() {
        let (intents, now) = (Intents::default(), Instant::now());
        intents.apply(now, Intend::Add(1, Intent::Stop));
        intents.apply(now, Intend::Add(2, Intent::Stop));
        assert_eq!(intents.apply(now + DRAIN_STARTED_WITHIN, Intend::Withdraw(2)), Some(Intent::Stop));
        assert_eq!(intents.apply(now + STOP_RESERVED_FOR, Intend::Read), None);
    }
}
