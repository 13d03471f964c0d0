//! Keeps the [directories](crate::directory) of all nodes equal.
//!
//! The newest version of a record wins, so a node can take a write while it is cut off. A write goes to all live nodes
//! before it is answered. A node that has missed one finds out by comparing a digest with another node: at its start,
//! after it was frozen, and every few seconds.

use super::calls::{Call, Member};
use super::files::refill::check_source;
use super::tasks::{join_all, spawn};
use super::{Api, clock, lock, queues};
use crate::cells::Phase;
use crate::directory::Record;
use axum::http::StatusCode;
use bifro_api_types::{Problem, Unanswered};
use serde::{Deserialize, Serialize};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// How often a node compares its records with another one.
const COMPARE_INTERVAL: Duration = Duration::from_secs(3);
/// After a pause of this length, the other nodes may have declared this node dead and left it out of a write.
pub(super) const FROZEN_AFTER: Duration = Duration::from_secs(1);
/// How long a request waits while the node catches up.
const CATCH_UP_WAIT: Duration = Duration::from_secs(2);

/// Whether the records of this node may be out of date.
#[derive(Debug, Default)]
pub(super) struct Freshness {
    /// When the admin thread was last known to run. `None` before the start.
    ran_at: Mutex<Option<Instant>>,
    /// Since its start, this node has fetched the records of another node, or has found that it is alone.
    has_compared: AtomicBool,
}

impl Freshness {
    /// When a freeze began after which the node has not caught up yet.
    fn frozen_at(&self) -> Option<Instant> {
        lock(&self.ran_at).filter(|ran_at| ran_at.elapsed() > FROZEN_AFTER)
    }

    /// False while this node may lack keys and revocations from the time when it was down.
    pub(super) fn has_compared(&self) -> bool {
        self.has_compared.load(Relaxed)
    }
}

fn notice_freeze(api: &Api) -> bool {
    api.freshness.frozen_at().inspect(|&at| api.queues.note_thaw(at)).is_some()
}

/// Lets the node catch up before it checks a key. Otherwise a revoked key could be used to make a new key.
pub(super) async fn until_current(api: &Arc<Api>) {
    while notice_freeze(api) {
        tokio::time::sleep(FROZEN_AFTER / 50).await;
    }
    if !api.freshness.has_compared() && lock(&api.freshness.ran_at).is_some() {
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
        notice_freeze(api);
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
    stamp(api, &mut records)?;
    send(api, records).await
}

/// The first half of [`write()`]: gives records their versions.
pub(super) fn stamp(api: &Api, records: &mut [Record]) -> Result<(), Problem> {
    api.directory.stamp(records, api.local.node(), clock::now()).map_err(|full| {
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
        *lock(&api.freshness.ran_at) = Some(Instant::now());
        tokio::time::sleep(FROZEN_AFTER / 2).await;
        if notice_freeze(&api) {
            catch_up_briefly(&api).await;
        }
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
