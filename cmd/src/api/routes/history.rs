//! The recent past: traffic, and what has changed. Nodes keep it in memory, so a node's share ends with its process.

use super::{Shared, routes};
use crate::api::access::{ClusterViewer, Viewer};
use crate::api::calls::Call;
use crate::api::dashboard::changes::Change;
use crate::api::dashboard::recorder::Sample;
use crate::api::extract::{Nothing, Params};
use crate::api::walk::Page;
use crate::api::{Api, Problem, lock};
use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// Changes in an answer.
const CHANGES_MAX: usize = 1_000;

routes! {
    GET "/history" => list_samples,
    GET "/changes" => list_changes,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::api) struct ListSamples {}

impl Call for ListSamples {
    const NAME: &str = "list_samples";
    type Answer = Vec<Sample>;

    async fn run(self, api: &Arc<Api>) -> Result<Vec<Sample>, Problem> {
        Ok(lock(&api.memory.recording).samples())
    }
}

/// List the traffic of the live nodes in the last hour, in steps of ten seconds, the oldest first.
#[cfg_attr(test, utoipa::path(get, path = "/history", responses((status = 200, body = Page<Sample>))))]
async fn list_samples(State(api): Shared, _: ClusterViewer, _: Params<Nothing>) -> Json<Page<Sample>> {
    let (nodes, unanswered) = api.call_all(ListSamples {}).await.split();
    let nodes: Vec<_> = nodes.collect();
    // Some nodes may not have taken the newest sample yet.
    let complete = nodes.iter().filter_map(|samples| Some(samples.last()?.at)).min();
    let mut sums = BTreeMap::<_, Sample>::new();
    for sample in nodes.into_iter().flatten().filter(|sample| Some(sample.at) <= complete) {
        sums.entry(sample.at).and_modify(|sum| sum.add(sample)).or_insert(sample);
    }
    Json(Page { items: sums.into_values().collect(), next_cursor: None, unanswered })
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(in crate::api) struct ListChanges {
    tenant: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(in crate::api) struct Witnessed {
    uptime: Duration,
    seen: Vec<Change>,
    own: Vec<Change>,
}

impl Call for ListChanges {
    const NAME: &str = "list_changes";
    type Answer = Witnessed;

    async fn run(self, api: &Arc<Api>) -> Result<Witnessed, Problem> {
        let (changes, tenant) = (lock(&api.memory.changes), self.tenant.as_deref());
        let (seen, own) = (changes.seen(tenant).cloned().collect(), changes.own(tenant).cloned().collect());
        Ok(Witnessed { uptime: api.started.elapsed(), seen, own })
    }
}

/// List what has happened to nodes and ranges, and what operators have done, the newest first.
///
/// The key of a tenant gets only what keys of that tenant have done.
#[cfg_attr(test, utoipa::path(get, path = "/changes", responses((status = 200, body = Page<Change>))))]
async fn list_changes(State(api): Shared, Viewer(who): Viewer, _: Params<Nothing>) -> Json<Page<Change>> {
    let (nodes, unanswered) = api.call_all(ListChanges { tenant: who.tenant }).await.split();
    let mut nodes: Vec<_> = nodes.collect();
    // All see the same nodes come and go. The one that has run longest has seen most.
    let oldest = nodes.iter_mut().max_by_key(|node| node.uptime);
    let mut items = oldest.map(|node| std::mem::take(&mut node.seen)).unwrap_or_default();
    let mut own: Vec<_> = nodes.into_iter().flat_map(|node| node.own).collect();
    own.sort_by_key(|change| Reverse(change.at));
    items.extend(own.into_iter().take(CHANGES_MAX.saturating_sub(items.len())));
    items.sort_by_key(|change| Reverse(change.at));
    Json(Page { items, next_cursor: None, unanswered })
}
