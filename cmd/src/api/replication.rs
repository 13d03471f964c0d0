//! Keeps the [directories](crate::directory) of all nodes equal.
//!
//! The newest version of a record wins, so a node can take a write while it is cut off. A write goes to all live nodes
//! before it is answered. A node that has missed one finds out by comparing a digest with another node, at its start
//! and every few seconds.

use super::calls::{Call, Member};
use super::{Api, PATIENCE, clock};
use crate::directory::Record;
use axum::http::StatusCode;
use bifro_api_types::{Problem, Unanswered};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// How often a node compares its records with another one.
const COMPARE_INTERVAL: Duration = Duration::from_secs(3);

calls! { Merge = "merge_records", Fetch = "fetch_records" }

/// Gives a node records. It answers when they are in force and saved.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Merge {
    records: Vec<Record>,
}

impl Call for Merge {
    const TIMEOUT: Duration = Duration::from_secs(5);
    const IS_SERVED_EARLY: bool = true;
    type Answer = ();

    async fn run(self, api: &Arc<Api>) -> Result<(), Problem> {
        let new = api.directory.merge(self.records, clock::now());
        if new.is_empty() {
            return Ok(());
        }
        api.metrics().records.set(api.directory.len() as u64);
        // First in force, so that a stalled disk cannot delay a ban.
        api.enforcer.apply(&new).await;
        api.directory.save(new).await.map_err(|error| {
            tracing::error!(%error, "keys, bans and settings of tenants cannot be saved in node.data_dir");
            let detail =
                format!("this is in force, but the node could not save it ({error}) and forgets it at a restart");
            Problem::new(StatusCode::INSUFFICIENT_STORAGE, detail)
        })
    }
}

/// Asks a node for its records from a key on, unless it has this digest.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Fetch {
    digest: u64,
    from: String,
}

impl Call for Fetch {
    const IS_SERVED_EARLY: bool = true;
    /// The records, and the key at which they go on.
    type Answer = (Vec<Record>, Option<String>);

    async fn run(self, api: &Arc<Api>) -> Result<Self::Answer, Problem> {
        Ok(if api.directory.digest() == self.digest { (Vec::new(), None) } else { api.directory.page(&self.from) })
    }
}

/// Writes records on all live nodes. The others, which it returns, get them later.
pub(super) async fn write(api: &Arc<Api>, mut records: Vec<Record>) -> Result<Vec<Unanswered>, Problem> {
    let me = api.local.node();
    api.directory.stamp(&mut records, me, clock::now()).map_err(|full| Problem::conflict(full.to_string()))?;
    let (saved, unanswered) = api.call_all(Merge { records }).await.split();
    match unanswered.iter().find(|of| of.node == Some(me.to_string())) {
        Some(own) if saved.count() == 0 => Err(Problem::new(StatusCode::INSUFFICIENT_STORAGE, &own.reason)),
        _ => Ok(unanswered),
    }
}

/// Fetches what the other nodes have, and from then on compares the records with one node after the other.
pub(super) async fn start(api: &Arc<Api>) {
    let (api, (caught_up, first)) = (api.clone(), tokio::sync::oneshot::channel::<()>());
    // On its own task, because a merge must not be cancelled halfway.
    tokio::spawn(async move {
        join_all(api.peers.others().iter().map(|member| compare(&api, member))).await;
        if let Some(record) = api.access.record_of_file() {
            // A failure to save is logged.
            let _ = write(&api, vec![record]).await;
        }
        drop(caught_up);
        for round in 0_usize.. {
            api.directory.forget(clock::now());
            api.metrics().records.set(api.directory.len() as u64);
            tokio::time::sleep(COMPARE_INTERVAL).await;
            let others = api.peers.others();
            if let Some(other) = round.checked_rem(others.len()) {
                compare(&api, &others[other]).await;
            }
        }
    });
    // After a timeout, the node learns of changes while it serves.
    let _ = tokio::time::timeout(PATIENCE, first).await;
}

async fn compare(api: &Arc<Api>, member: &Member) {
    let mut from = Some(String::new());
    while let Some(key) = from {
        let Ok((records, next)) = api.call(member, Fetch { digest: api.directory.digest(), from: key }).await else {
            return;
        };
        // A failure to save is logged, and the next write saves all.
        let _ = Merge { records }.run(api).await;
        from = next;
    }
}
