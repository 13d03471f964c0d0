//! The busiest and the slowest clients.

use super::connections::shown_client;
use super::selector;
use crate::Answer;
use crate::calls::{Call, Peers};
use crate::keys::Permissions;
use crate::local::Local;
use bifro_access::turns::FairTurns;
use bifro_api_types::clients::{Measure, Rank, Ranked, Selector};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::check_limit;
use bifro_api_types::{Page, Problem};
use bifro_broker::{ClientAction, ClientReport};
use bifro_core::admin::SLICE_WORK;
use bifro_core::ids::Slot;
use bifro_core::timing::api::TURN_WAIT_MAX;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The time over which a rate is measured.
const WINDOW: Duration = Duration::from_secs(1);
/// Rankings that a node makes at one time. Each holds a counter for each client.
const RANKINGS_MAX: u64 = 8;

calls! { Rankings: Rank = "rank_clients" }

/// Limits the rankings of this node.
pub(crate) struct Rankings {
    local: Arc<Local>,
    turns: FairTurns,
}

impl Rankings {
    pub(crate) fn new(local: &Arc<Local>) -> Self {
        Self { local: local.clone(), turns: FairTurns::capped(RANKINGS_MAX) }
    }
}

pub async fn rank_clients(peers: Arc<Peers>, who: Principal, asked: Rank) -> Answer<Page<Ranked>> {
    let (tenant, limit) = (who.scope(asked.tenant)?, check_limit(asked.limit)?);
    let (nodes, unanswered) = peers.call_all(Rank { tenant, ..asked }).await.split();
    let mut items: Vec<_> = nodes.flatten().collect();
    bifro_core::sort::by_key(&mut items, |ranked| std::cmp::Reverse(ranked.value));
    items.truncate(limit);
    Ok(Page { items, next_cursor: None, unanswered })
}

const fn measure(by: Measure, ClientReport { status, traffic, .. }: &ClientReport) -> u64 {
    match by {
        Measure::MessagesReceived => traffic.publishes_received,
        Measure::MessagesSent => status.publishes_sent,
        Measure::BytesReceived => traffic.bytes_received,
        Measure::BytesSent => traffic.bytes_sent,
        Measure::Backlog => (status.in_flight + status.queued) as u64,
    }
}

/// Clients with their values and positions.
type Top = Vec<((u64, usize, Slot), ClientReport)>;

/// Leaves the highest in ascending order.
fn keep_highest(top: &mut Top, limit: usize) {
    bifro_core::sort::by_key(top, |(rank, _)| *rank);
    top.drain(..top.len().saturating_sub(limit));
}

impl Call for Rank {
    const TIMEOUT: Duration = Duration::from_secs(10);
    type Answer = Vec<Ranked>;

    async fn run(self, rankings: &Arc<Rankings>) -> Answer<Vec<Ranked>> {
        let busy = |_| Problem::unavailable(format!("a node makes {RANKINGS_MAX} rankings at once: try again"));
        let tenant = self.tenant.as_deref().unwrap_or_default().into();
        let _turn = tokio::time::timeout(TURN_WAIT_MAX / 2, rankings.turns.take(&tenant, 1)).await.map_err(busy)?;
        let (by, limit) = (self.by.unwrap_or_default(), check_limit(self.limit)?);
        let scan = selector::scan(&Selector { tenant: self.tenant, ..Selector::default() }, 0, SLICE_WORK, false);
        let (mut before, mut seconds, began) = (HashMap::new(), 1.0, Instant::now());
        if by != Measure::Backlog {
            let note = |shard, report: ClientReport| _ = before.insert((shard, report.slot), measure(by, &report));
            rankings.local.shards.for_each_client(scan.clone(), ClientAction::Report, note).await?;
            tokio::time::sleep(WINDOW.saturating_sub(began.elapsed())).await;
            seconds = began.elapsed().as_secs_f64();
        }
        let mut top = Vec::new();
        let rank = |shard, report: ClientReport| {
            let value = measure(by, &report).saturating_sub(before.get(&(shard, report.slot)).copied().unwrap_or(0));
            if value > 0 {
                top.push(((value, shard, report.slot), report));
            }
            if top.len() > 2 * limit {
                keep_highest(&mut top, limit);
            }
        };
        rankings.local.shards.for_each_client(scan, ClientAction::Report, rank).await?;
        keep_highest(&mut top, limit);
        let per_second = |value: u64| (value as f64 / seconds).ceil() as u64;
        let ranked = |((value, _, _), report)| Ranked {
            value: per_second(value),
            client: shown_client(&rankings.local, report),
        };
        Ok(top.into_iter().map(ranked).collect())
    }
}
