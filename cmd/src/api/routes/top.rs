//! The busiest and the slowest clients.

use super::clients::Client;
use super::{Answer, Shared, routes};
use crate::api::access::Viewer;
use crate::api::calls::Call;
use crate::api::extract::{Params, check_limit};
use crate::api::selector::Selector;
use crate::api::walk::Page;
use crate::api::{Api, Problem};
use axum::Json;
use axum::extract::State;
use bifro_core::admin::SLICE_WORK;
use bifro_net::broker::{ClientAction, ClientReport};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// Rankings that a node makes at a time. Further ones wait.
pub(in crate::api) const RANKINGS_MAX: usize = 8;
/// The time over which a rate is measured.
const WINDOW: Duration = Duration::from_secs(1);

routes! {
    GET "/clients/top" => rank_clients,
}

/// What clients are ranked by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
enum Measure {
    /// Messages from the client, per second.
    #[default]
    MessagesReceived,
    /// Messages to it, per second.
    MessagesSent,
    /// Bytes from it, per second.
    BytesReceived,
    /// Bytes to it, per second.
    BytesSent,
    /// Messages in flight or queued at its connection.
    Backlog,
}

impl Measure {
    const fn of(self, ClientReport { status, traffic, .. }: &ClientReport) -> u64 {
        match self {
            Self::MessagesReceived => traffic.publishes_received,
            Self::MessagesSent => status.publishes_sent,
            Self::BytesReceived => traffic.bytes_received,
            Self::BytesSent => traffic.bytes_sent,
            Self::Backlog => (status.in_flight + status.queued) as u64,
        }
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::IntoParams), into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub(in crate::api) struct Rank {
    /// The tenant. Default: all that the key may see.
    tenant: Option<String>,
    /// What to rank by. `backlog` counts messages; the others are rates over the next second.
    #[cfg_attr(test, param(inline))]
    by: Option<Measure>,
    /// Most items.
    #[cfg_attr(test, param(minimum = 1, maximum = 1000, default = 100))]
    limit: Option<usize>,
}

/// A client in a ranking.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub(in crate::api) struct Ranked {
    /// What it is ranked by; above zero.
    value: u64,
    client: Client,
}

impl Call for Rank {
    const NAME: &str = "rank_clients";
    const TIMEOUT: Duration = Duration::from_secs(10);
    type Answer = Vec<Ranked>;

    async fn run(self, api: &Arc<Api>) -> Result<Vec<Ranked>, Problem> {
        let busy = |_| Problem::unavailable(format!("more than {RANKINGS_MAX} rankings are being made: try again"));
        let _turn = tokio::time::timeout(Self::TIMEOUT / 2, api.rankings.acquire()).await.map_err(busy)?;
        let (by, limit) = (self.by.unwrap_or_default(), check_limit(self.limit)?);
        let scan = Selector { tenant: self.tenant, ..Selector::default() }.scan(0, SLICE_WORK, false);
        let (mut before, mut seconds, began) = (HashMap::new(), 1.0, Instant::now());
        if by != Measure::Backlog {
            let note = |shard, report: ClientReport| _ = before.insert((shard, report.slot), by.of(&report));
            api.for_each_client(scan.clone(), ClientAction::Report, note).await?;
            tokio::time::sleep(WINDOW.saturating_sub(began.elapsed())).await;
            seconds = began.elapsed().as_secs_f64();
        }
        let mut top = BTreeMap::new();
        let rank = |shard, report: ClientReport| {
            let value = by.of(&report).saturating_sub(before.get(&(shard, report.slot)).copied().unwrap_or(0));
            if value > 0 {
                top.insert((value, shard, report.slot), report);
            }
            if top.len() > limit {
                top.pop_first();
            }
        };
        api.for_each_client(scan, ClientAction::Report, rank).await?;
        let per_second = |value: u64| (value as f64 / seconds).ceil() as u64;
        Ok(top
            .into_iter()
            .map(|((value, ..), report)| Ranked { value: per_second(value), client: api.client(report) })
            .collect())
    }
}

/// List the clients that send most, receive most, or are furthest behind.
#[cfg_attr(test, utoipa::path(
    get, path = "/clients/top", params(Rank), responses((status = 200, body = Page<Ranked>))
))]
async fn rank_clients(State(api): Shared, Viewer(who): Viewer, Params(asked): Params<Rank>) -> Answer<Page<Ranked>> {
    let (tenant, limit) = (who.scope(asked.tenant)?, check_limit(asked.limit)?);
    let (nodes, unanswered) = api.call_all(Rank { tenant, ..asked }).await.split();
    let mut items: Vec<_> = nodes.flatten().collect();
    items.sort_by_key(|ranked| std::cmp::Reverse(ranked.value));
    items.truncate(limit);
    Ok(Json(Page { items, next_cursor: None, unanswered }))
}
