//! Walks through the delayed messages of a tenant in the order of their ids. Lists, cancellations and backups use it.
//!
//! In one step, every range that has some reads a few. The step is complete up to the first that any range has left.

use super::publishers::Publishers;
use crate::Answer;
use crate::calls::entries::owner_of;
use crate::calls::walk::{PAGE_BYTES, PAGE_TIME, RETRY_PAUSE, no_leader};
use crate::calls::{Call, Peers};
use crate::local::Local;
use crate::local::tasks::join_all;
use crate::messages::blobs;
use bifro_api_types::Problem;
use bifro_api_types::backup::{Queued, SavedDelayed};
use bifro_api_types::messages::ShownMessage;
use bifro_broker::AdminCommand;
use bifro_core::admin::StoreCommand;
use bifro_core::delayed::{
    DelayedId, DelayedOp, DelayedOutcome, DelayedScan, DelayedSelection, ServedSchedules, WaitingMessage,
};
use bifro_core::ids::RangeIdx;
use bifro_core::tenant::TenantCtx;
use bifro_core::timing::FAILOVER;
use bifro_core::timing::api::{LONG_CALL_TIMEOUT, SHARD_TIMEOUT, WORK_TIMEOUT};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Messages that a node reads in one step of a search, a cancellation or a backup.
pub(crate) const READ_AT_ONCE: usize = 2_048;

/// What a message counts towards the size of a page, besides its text.
const OVERHEAD_BYTES: usize = 400;

calls! { Local: Step = "walk_delayed", StepAmong = "walk_delayed_among" }

/// A [`DelayedId`] between nodes and in cursors.
pub(crate) type Place = (u64, u64);

pub(crate) const fn place_of(id: DelayedId) -> Place {
    (id.due, id.number)
}

const fn id_at((due, number): Place) -> DelayedId {
    DelayedId { due, number }
}

/// One step of a walk.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Step {
    pub(crate) tenant: String,
    pub(crate) from: Place,
    pub(crate) to: Option<Place>,
    pub(crate) filter: Option<String>,
    /// The messages that are wanted. A cancellation reports all that it has deleted.
    pub(crate) limit: usize,
    pub(crate) payload_bytes_max: usize,
    pub(crate) cancels: bool,
    /// Messages that are being sent count too.
    #[serde(default)]
    pub(crate) exports: bool,
    /// It travels in [`StepAmong`].
    #[serde(skip)]
    pub(crate) publishers: Option<Publishers>,
}

/// A step with its publishers. It has its own name, because a node of 0.5 would ignore a field, and cancel all.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct StepAmong(Step, Publishers);

/// What a step has found.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Found {
    pub(crate) messages: Vec<(Place, SavedDelayed)>,
    pub(crate) next: Option<Place>,
    /// The next tenant by name that has delayed messages.
    pub(crate) next_tenant: Option<String>,
    /// The ranges that have answered.
    ranges: Vec<u16>,
}

impl Found {
    /// Where a walk goes on after a step in this tenant. With `is_for_all`, the next tenant follows.
    pub(crate) fn onward(&self, tenant: String, is_for_all: bool) -> Option<(String, Place)> {
        let next_tenant = self.next_tenant.clone().filter(|_| is_for_all).map(|tenant| (tenant, Place::default()));
        self.next.map(|place| (tenant, place)).or(next_tenant)
    }
}

/// Visits, or cancels, the selected messages of all tenants in the ranges of this node. A visit may be repeated.
pub(crate) async fn walk_here(
    local: &Local,
    selection: Arc<dyn DelayedSelection>,
    cancels: bool,
    mut visit: impl FnMut(WaitingMessage),
) -> Answer<()> {
    let mut next = Some((String::new(), Place::default()));
    while let Some((tenant, from)) = next {
        let (step, mut found) = (Step { tenant, from, cancels, ..Step::default() }, Found::default());
        local.shards.pace().await;
        step.read(local, Some(selection.clone()), &mut found).await?.into_iter().for_each(&mut visit);
        next = found.onward(step.tenant, true);
    }
    Ok(())
}

pub(crate) async fn survey(local: &Local, tenant: &str) -> Answer<Vec<ServedSchedules>> {
    let command = |reply| AdminCommand::Store(StoreCommand::Schedules(tenant.into(), reply));
    local.shards.ask_all(SHARD_TIMEOUT, command).await
}

/// Whether `$delayed/` delays on this node, unless a tenant's setting forbids it.
pub(crate) async fn can_delay(local: &Local) -> Answer<bool> {
    Ok(survey(local, "").await?.iter().any(|shard| shard.can_delay))
}

pub(crate) fn operate(
    local: &Local,
    tenant: &Arc<TenantCtx>,
    (shard, range): (usize, RangeIdx),
    op: DelayedOp,
) -> impl Future<Output = Answer<DelayedOutcome>> + use<> {
    let tenant = tenant.clone();
    let command = move |reply| AdminCommand::Store(StoreCommand::Delayed(tenant, range, op, reply));
    local.shards.ask(shard, WORK_TIMEOUT, command)
}

async fn saved(local: &Local, waiting: &WaitingMessage, payload_bytes_max: usize) -> Answer<SavedDelayed> {
    let WaitingMessage { id, due_at, delayed } = waiting;
    let message = blobs::show(local, delayed.message.view(), payload_bytes_max).await?;
    let message = ShownMessage { decoded: None, ..message };
    let blob = delayed.message.blob().map(|blob| blob.id().to_string());
    Ok(SavedDelayed {
        id: id.to_string(),
        due_at_us: due_at.as_micros(),
        received_at_us: delayed.received_at.as_micros(),
        expiry_us: delayed.lifetime.map(|time| time.as_micros() as u64),
        publisher: owner_of(&delayed.client),
        queued: Queued { message, blob, subscription_ids: Vec::new(), check: false },
    })
}

pub(crate) fn bytes_of(saved: &SavedDelayed) -> usize {
    saved.publisher.text_bytes() + saved.queued.message.text_bytes() + OVERHEAD_BYTES
}

impl Step {
    /// Has each range of this node read its share. Returns the messages unsorted.
    async fn read(
        &self,
        local: &Local,
        selection: Option<Arc<dyn DelayedSelection>>,
        found: &mut Found,
    ) -> Answer<Vec<WaitingMessage>> {
        let (shards, mut filled) = (survey(local, &self.tenant).await?, Vec::new());
        let topic = self.filter.as_deref().filter(|filter| !filter.contains(['+', '#']));
        for (shard, ServedSchedules { placement, served, .. }) in shards.iter().enumerate() {
            for &(range, waiting) in served {
                if waiting > 0 && topic.is_none_or(|topic| placement.range_of(&self.tenant, topic) == range) {
                    filled.push(((shard, range), waiting));
                } else {
                    found.ranges.push(range.0);
                }
            }
        }
        found.next_tenant = shards.iter().filter_map(|shard| shard.next_tenant.as_deref()).min().map(str::to_owned);
        let Some(tenant) = local.registry.find(&self.tenant) else { return Ok(Vec::new()) };
        let (total, mut messages) = (filled.iter().map(|(_, waiting)| waiting).sum::<u64>(), Vec::new());
        let wanted = if self.filter.is_some() || selection.is_some() { READ_AT_ONCE } else { self.limit } as u64;
        let ask = |&(place, waiting): &(_, u64)| {
            let (limit, filter) = ((wanted * waiting / total + 4) as usize, self.filter.as_deref().map(Box::from));
            let (from, to) = (id_at(self.from), self.to.map(id_at));
            let scan = DelayedScan { from, to, limit, filter, selection: selection.clone() };
            let op = match (self.cancels, self.exports) {
                (true, _) => DelayedOp::Cancel(scan),
                (false, true) => DelayedOp::Export(scan),
                (false, false) => DelayedOp::List(scan),
            };
            operate(local, &tenant, place, op)
        };
        for (outcome, ((_, range), _)) in join_all(filled.iter().map(ask)).await.into_iter().zip(&filled) {
            if let Ok(DelayedOutcome::Done(mut some, next)) = outcome {
                messages.append(&mut some);
                found.next = found.next.into_iter().chain(next.map(place_of)).min();
                found.ranges.push(range.0);
            }
        }
        Ok(messages)
    }

    /// Takes this step on all nodes.
    pub(crate) async fn take(&self, peers: &Peers) -> Answer<Found> {
        let (began, mut cancelled) = (Instant::now(), BTreeMap::new());
        let Some(own) = survey(&peers.local, "").await?.into_iter().find(|shard| shard.can_delay) else {
            return Ok(Found::default());
        };
        if self.publishers.is_some() && peers.older_members().is_some() {
            return Err(Problem::conflict("this needs release 0.6 on all nodes: select by `filter`").at("user"));
        }
        peers.local.shards.pace().await;
        loop {
            let answers = match self.publishers.clone() {
                Some(publishers) => peers.call_all(StepAmong(self.clone(), publishers)).await,
                None => peers.call_all(self.clone()).await,
            };
            let nodes = Vec::from_iter(answers.split().0);
            let ranges = HashSet::<_>::from_iter(nodes.iter().flat_map(|node| node.ranges.iter().copied()));
            let mut next = nodes.iter().filter_map(|node| node.next).min();
            let next_tenant = nodes.iter().filter_map(|node| node.next_tenant.clone()).min();
            let mut messages = std::mem::take(&mut cancelled);
            messages.extend(nodes.into_iter().flat_map(|node| node.messages));
            if ranges.len() == usize::from(own.placement.ranges) {
                if !self.cancels {
                    next = next.into_iter().chain(messages.keys().nth(self.limit).copied()).min();
                    messages.retain(|place, _| next.is_none_or(|next| *place < next));
                }
                return Ok(Found { messages: messages.into_iter().collect(), next, next_tenant, ranges: Vec::new() });
            }
            if began.elapsed() >= FAILOVER {
                return Err(no_leader());
            }
            cancelled.extend(messages.into_iter().filter(|_| self.cancels));
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }
}

impl Call for StepAmong {
    const TIMEOUT: Duration = Step::TIMEOUT;
    type Answer = Found;

    async fn run(self, local: &Arc<Local>) -> Answer<Found> {
        Step { publishers: Some(self.1), ..self.0 }.run(local).await
    }
}

impl Call for Step {
    const TIMEOUT: Duration = LONG_CALL_TIMEOUT;
    type Answer = Found;

    async fn run(self, local: &Arc<Local>) -> Answer<Found> {
        let (began, mut found, mut bytes) = (Instant::now(), Found::default(), 0);
        let selection = self.publishers.clone().map(|publishers| publishers.selection(local));
        let mut messages = self.read(local, selection, &mut found).await?;
        bifro_core::sort::by_key(&mut messages, |waiting| waiting.id);
        for waiting in messages {
            let (place, count) = (place_of(waiting.id), found.messages.len());
            let is_full = count == self.limit || bytes >= PAGE_BYTES || count > 0 && began.elapsed() >= PAGE_TIME;
            if !self.cancels && (is_full || found.next.is_some_and(|next| place >= next)) {
                found.next = found.next.into_iter().chain([place]).min();
                break;
            }
            let saved = saved(local, &waiting, self.payload_bytes_max).await?;
            bytes += bytes_of(&saved);
            found.messages.push((place, saved));
        }
        Ok(found)
    }
}
