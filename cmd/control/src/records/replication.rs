//! Keeps the [directories](bifro_access::directory) of all nodes equal.
//!
//! The newest version of a record wins, so a node can take a write while it is cut off. A write goes to all live nodes
//! before it is answered. A node that has missed one finds out by comparing a digest with another node: at its start,
//! after it was frozen, and every few seconds.

use super::calls::{Call, Member};
use super::files::refill::check_source;
use super::tasks::{join_all, spawn};
use super::{Control, clock, lock, pauses, queues};
use crate::cells::Phase;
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
pub struct Freshness {
    /// The number of pauses after which the node has caught up. `None` before the start.
    caught_up_on: Mutex<Option<u64>>,
    /// Since its start, this node has fetched the records of another node, or has found that it is alone.
    has_compared: AtomicBool,
}

impl Freshness {
    /// False while this node may lack keys and revocations from the time when it was down.
    pub fn has_compared(&self) -> bool {
        self.has_compared.load(Relaxed)
    }
}

fn is_behind(control: &Control) -> bool {
    let pauses = pauses::count(control);
    lock(&control.freshness.caught_up_on).is_some_and(|known| known < pauses)
}

/// Lets the node catch up before it checks a key. Otherwise a revoked key could be used to make a new key.
pub async fn until_current(control: &Arc<Control>) {
    while is_behind(control) {
        tokio::time::sleep(CATCH_UP_POLL).await;
    }
    if !control.freshness.has_compared() && lock(&control.freshness.caught_up_on).is_some() {
        catch_up_briefly(control).await;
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

    async fn run(self, control: &Arc<Control>) -> Result<(), Problem> {
        pauses::count(control);
        let new = control.directory.merge(self.records, clock::now());
        if new.is_empty() {
            return Ok(());
        }
        control.metrics().records.set(control.directory.len() as u64);
        // First in force, so that a stalled disk cannot delay a ban.
        control.enforcer.apply(&new).await;
        if new.iter().any(|record| record.key.starts_with(queues::catalog::RECORDS)) {
            control.queues.wake.notify_one();
        }
        control.directory.save(new).await.map_err(|error| {
            tracing::error!(%error, "keys, bans and settings of tenants cannot be saved in node.data_dir");
            let detail =
                format!("this is in force, but the node could not save it ({error}) and forgets it at a restart");
            Problem::storage(detail)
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

    async fn run(self, control: &Arc<Control>) -> Result<Self::Answer, Problem> {
        check_source(&*control.directory)?;
        Ok(if control.directory.digest() == self.digest {
            (Vec::new(), None)
        } else {
            control.directory.page(&self.from)
        })
    }
}

/// Writes records on all live nodes. The others, which it returns, get them later.
pub async fn write(control: &Arc<Control>, mut records: Vec<Record>) -> Result<Vec<Unanswered>, Problem> {
    stamp(control, &mut records, clock::now())?;
    send(control, records).await
}

/// The first half of [`write()`]: gives records their versions.
pub(super) fn stamp(control: &Control, records: &mut [Record], date: Timestamp) -> Result<(), Problem> {
    control.directory.stamp(records, control.local.node(), date).map_err(|full| {
        control.metrics().records_refused.add(1);
        Problem::conflict(full.to_string())
    })
}

/// The second half of [`write()`].
pub(super) async fn send(control: &Arc<Control>, records: Vec<Record>) -> Result<Vec<Unanswered>, Problem> {
    // A node that has left its cluster would save the records only on its own disk.
    if control.state().readiness.phase() == Phase::Draining {
        return Err(Problem::unavailable("the node is stopping: use another node"));
    }
    let me = control.local.node();
    let merge = |_| Some(Merge { records: records.clone() });
    let (saved, unanswered) = control.call_among(control.peers.members_in_any_state(), merge).await.split();
    match unanswered.iter().find(|of| of.node == Some(me.to_string())) {
        Some(own) if saved.count() == 0 => Err(Problem::storage(&own.reason)),
        _ => Ok(unanswered),
    }
}

/// Fetches what the other nodes have, however long that takes. Then it starts the regular comparisons.
pub(super) async fn start(control: &Arc<Control>) {
    spawn(pauses::watch(control.clone()));
    compare_with_all(control.clone()).await;
    spawn(compare_in_turn(control.clone()));
    spawn(catch_up_after_freezes(control.clone()));
}

async fn compare_in_turn(control: Arc<Control>) {
    for round in 0..usize::MAX {
        control.directory.forget(clock::now());
        control.metrics().records.set(control.directory.len() as u64);
        tokio::time::sleep(COMPARE_INTERVAL).await;
        let others = control.peers.others();
        if let Some(other) = round.checked_rem(others.len()) {
            // A later round tries again.
            _ = compare(&control, &others[other]).await;
        }
    }
}

async fn catch_up_after_freezes(control: Arc<Control>) {
    loop {
        let pauses = pauses::count(&control);
        if is_behind(&control) {
            catch_up_briefly(&control).await;
        }
        *lock(&control.freshness.caught_up_on) = Some(pauses);
        tokio::time::sleep(pauses::CHECK_INTERVAL).await;
    }
}

async fn catch_up_briefly(control: &Arc<Control>) {
    // On its own task, because a merge must not be cancelled halfway.
    let _ = tokio::time::timeout(CATCH_UP_WAIT, spawn(compare_with_all(control.clone()))).await;
}

async fn compare_with_all(control: Arc<Control>) {
    join_all(control.peers.others().iter().map(|member| compare(&control, member))).await;
    control.freshness.has_compared.fetch_or(control.peers.is_alone(), Relaxed);
}

pub(super) async fn compare(control: &Arc<Control>, member: &Member) -> Result<(), Problem> {
    fetch(control, member).await?;
    control.freshness.has_compared.store(true, Relaxed);
    Ok(())
}

/// Fetches what another node has.
pub(super) async fn fetch(control: &Arc<Control>, member: &Member) -> Result<(), Problem> {
    let mut from = Some(String::new());
    while let Some(key) = from {
        let (records, next) = control.call(member, Fetch { digest: control.directory.digest(), from: key }).await?;
        // A failure to save is logged, and the next write saves all.
        let _ = Merge { records }.run(control).await;
        from = next;
    }
    Ok(())
}
