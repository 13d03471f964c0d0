//! Keeps the [directories](bifro_access::directory) of all nodes equal.
//!
//! The newest version of a record wins, so a node can take a write while it is cut off. A write goes to all live nodes
//! before it is answered. A node that has missed one finds out by comparing a digest with another node: at its start,
//! after it was frozen, and every few seconds.

use super::calls::{Call, Member};
use super::files::refill::check_source;
use super::tasks::{join_all, spawn};
use super::{Api, clock, lock, pauses, queues};
use crate::cells::Phase;
use axum::http::StatusCode;
use bifro_access::directory::Record;
use bifro_api_types::{Problem, Timestamp, Unanswered};
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// How often a node compares its records with another one.
const COMPARE_INTERVAL: Duration = Duration::from_secs(3);
/// How often a waiting request checks whether the node has caught up.
const CATCH_UP_POLL: Duration = Duration::from_millis(20);
/// How long a request waits while the node catches up.
const CATCH_UP_WAIT: Duration = Duration::from_secs(2);

/// Whether the records of this node may be out of date.
#[derive(Debug, Default)]
pub(super) struct Freshness {
    /// The number of pauses after which the node has caught up. `None` before the start.
    caught_up_on: Mutex<Option<u64>>,
    /// Since its start, this node has fetched the records of another node, or has found that it is alone.
    has_compared: AtomicBool,
}

impl Freshness {
    /// False while this node may lack keys and revocations from the time when it was down.
    pub(super) fn has_compared(&self) -> bool {
        self.has_compared.load(Relaxed)
    }
}

fn is_behind(api: &Api) -> bool {
    let pauses = pauses::count(api);
    lock(&api.freshness.caught_up_on).is_some_and(|known| known < pauses)
}

/// Lets the node catch up before it checks a key. Otherwise a revoked key could be used to make a new key.
pub(super) async fn until_current(api: &Arc<Api>) {
    while is_behind(api) {
        tokio::time::sleep(CATCH_UP_POLL).await;
    }
    if !api.freshness.has_compared() && lock(&api.freshness.caught_up_on).is_some() {
        catch_up_briefly(api).await;
    }
}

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
        pauses::count(api);
        let new = api.directory.merge(self.records, clock::now());
        if new.is_empty() {
            return Ok(());
        }
        api.metrics().records.set(api.directory.len() as u64);
        // First in force, so that a stalled disk cannot delay a ban.
        api.enforcer.apply(&new).await;
        if new.iter().any(|record| record.key.starts_with(queues::catalog::RECORDS)) {
            api.queues.wake.notify_one();
        }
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
        check_source(&*api.directory)?;
        Ok(if api.directory.digest() == self.digest { (Vec::new(), None) } else { api.directory.page(&self.from) })
    }
}

/// Writes records on all live nodes. The others, which it returns, get them later.
pub(super) async fn write(api: &Arc<Api>, mut records: Vec<Record>) -> Result<Vec<Unanswered>, Problem> {
    stamp(api, &mut records, clock::now())?;
    send(api, records).await
}

/// The first half of [`write()`]: gives records their versions.
pub(super) fn stamp(api: &Api, records: &mut [Record], date: Timestamp) -> Result<(), Problem> {
    api.directory.stamp(records, api.local.node(), date).map_err(|full| {
        api.metrics().records_refused.add(1);
        Problem::conflict(full.to_string())
    })
}

/// The second half of [`write()`].
pub(super) async fn send(api: &Arc<Api>, records: Vec<Record>) -> Result<Vec<Unanswered>, Problem> {
    // A node that has left its cluster would save the records only on its own disk.
    if api.state().readiness.phase() == Phase::Draining {
        return Err(Problem::unavailable("the node is stopping: use another node"));
    }
    let me = api.local.node();
    let merge = |_| Some(Merge { records: records.clone() });
    let (saved, unanswered) = api.call_among(api.peers.members_in_any_state(), merge).await.split();
    match unanswered.iter().find(|of| of.node == Some(me.to_string())) {
        Some(own) if saved.count() == 0 => Err(Problem::new(StatusCode::INSUFFICIENT_STORAGE, &own.reason)),
        _ => Ok(unanswered),
    }
}

/// Fetches what the other nodes have, however long that takes. Then it starts the regular comparisons.
pub(super) async fn start(api: &Arc<Api>) {
    spawn(pauses::watch(api.clone()));
    compare_with_all(api.clone()).await;
    if let Some(record) = api.access.record_of_file() {
        // A failure to save is logged.
        let _ = write(api, vec![record]).await;
    }
    spawn(compare_in_turn(api.clone()));
    spawn(catch_up_after_freezes(api.clone()));
}

async fn compare_in_turn(api: Arc<Api>) {
    for round in 0_usize.. {
        api.directory.forget(clock::now());
        api.metrics().records.set(api.directory.len() as u64);
        tokio::time::sleep(COMPARE_INTERVAL).await;
        let others = api.peers.others();
        if let Some(other) = round.checked_rem(others.len()) {
            compare(&api, &others[other]).await;
        }
    }
}

async fn catch_up_after_freezes(api: Arc<Api>) {
    loop {
        let pauses = pauses::count(&api);
        if is_behind(&api) {
            catch_up_briefly(&api).await;
        }
        *lock(&api.freshness.caught_up_on) = Some(pauses);
        tokio::time::sleep(pauses::CHECK_INTERVAL).await;
    }
}

async fn catch_up_briefly(api: &Arc<Api>) {
    // On its own task, because a merge must not be cancelled halfway.
    let _ = tokio::time::timeout(CATCH_UP_WAIT, spawn(compare_with_all(api.clone()))).await;
}

async fn compare_with_all(api: Arc<Api>) {
    join_all(api.peers.others().iter().map(|member| compare(&api, member))).await;
    api.freshness.has_compared.fetch_or(api.peers.is_alone(), Relaxed);
}

pub(super) async fn compare(api: &Arc<Api>, member: &Member) {
    if fetch(api, member).await.is_ok() {
        api.freshness.has_compared.store(true, Relaxed);
    }
}

/// Fetches what another node has.
pub(super) async fn fetch(api: &Arc<Api>, member: &Member) -> Result<(), Problem> {
    let mut from = Some(String::new());
    while let Some(key) = from {
        let (records, next) = api.call(member, Fetch { digest: api.directory.digest(), from: key }).await?;
        // A failure to save is logged, and the next write saves all.
        let _ = Merge { records }.run(api).await;
        from = next;
    }
    Ok(())
}
