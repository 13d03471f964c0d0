//! The recent past: traffic, and what has changed. Nodes keep it in memory, so a node's share ends with its process.

use super::History;
use crate::Answer;
use crate::calls::{Call, Peers};
use bifro_access::lock;
use bifro_api_types::Page;
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Nothing;
use bifro_api_types::status::{Change, Sample};
use litemap::LiteMap;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

/// Changes in an answer.
const CHANGES_MAX: usize = 1_000;

calls! { History: ListSamples = "list_samples", ListChanges = "list_changes" }

pub async fn list_samples(peers: Arc<Peers>, _: Principal, _: Nothing) -> Answer<Page<Sample>> {
    let (nodes, unanswered) = peers.call_all(ListSamples {}).await.split();
    let nodes: Vec<_> = nodes.collect();
    // Some nodes may not have taken the newest sample yet.
    let complete = nodes.iter().filter_map(|samples| Some(samples.last()?.at)).min();
    let mut sums = LiteMap::<_, Sample>::new();
    for sample in nodes.into_iter().flatten().filter(|sample| Some(sample.at) <= complete) {
        sums.entry(sample.at).and_modify(|sum| sum.add(sample)).or_insert(sample);
    }
    Ok(Page { items: sums.values().copied().collect(), next_cursor: None, unanswered })
}

pub async fn list_changes(peers: Arc<Peers>, who: Principal, _: Nothing) -> Answer<Page<Change>> {
    let (nodes, unanswered) = peers.call_all(ListChanges { tenant: who.tenant }).await.split();
    let mut nodes: Vec<_> = nodes.collect();
    // All see the same nodes come and go. The one that has run longest has seen most.
    let oldest = nodes.iter_mut().max_by_key(|node| node.uptime);
    let mut items = oldest.map_or_default(|node| std::mem::take(&mut node.seen));
    let mut own: Vec<_> = nodes.into_iter().flat_map(|node| node.own).collect();
    bifro_core::sort::by_key(&mut own, |change| Reverse(change.at));
    items.extend(own.into_iter().take(CHANGES_MAX.saturating_sub(items.len())));
    bifro_core::sort::by_key(&mut items, |change| Reverse(change.at));
    Ok(Page { items, next_cursor: None, unanswered })
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ListSamples {}

impl Call for ListSamples {
    type Answer = Vec<Sample>;

    async fn run(self, history: &Arc<History>) -> Answer<Vec<Sample>> {
        Ok(lock(&history.recording).samples())
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct ListChanges {
    tenant: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
struct Witnessed {
    uptime: Duration,
    seen: Vec<Change>,
    own: Vec<Change>,
}

impl Call for ListChanges {
    type Answer = Witnessed;

    async fn run(self, history: &Arc<History>) -> Answer<Witnessed> {
        let (changes, tenant) = (lock(&history.changes), self.tenant.as_deref());
        let (seen, own) = (changes.seen(tenant).cloned().collect(), changes.own(tenant).cloned().collect());
        Ok(Witnessed { uptime: history.local.uptime(), seen, own })
    }
}
