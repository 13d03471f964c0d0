//! Keeps the [directories](bifro_access::directory) of all nodes equal.
//!
//! The newest version of a record wins, so a node can take a write while it is cut off. A write goes to all live nodes
//! before it is answered. A node that has missed one finds out by comparing a digest with another node: at its start,
//! after it was frozen, and every few seconds.

use super::{RecordStore, check_source, pauses};
use crate::Answer;
use crate::calls::{Call, Member, Peers};
use crate::cells::Phase;
use crate::local::tasks::{join_all, spawn};
use bifro_access::directory::Record;
use bifro_access::lock;
use bifro_api_types::{Problem, Timestamp, Unanswered};
use bifro_events::clock;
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

fn is_behind(store: &RecordStore) -> bool {
    let pauses = pauses::count(store);
    lock(&store.freshness.caught_up_on).is_some_and(|known| known < pauses)
}

/// Lets the node catch up before it checks a key. Otherwise a revoked key could be used to make a new key.
pub async fn until_current(store: &Arc<RecordStore>) {
    while is_behind(store) {
        tokio::time::sleep(CATCH_UP_POLL).await;
    }
    if !store.freshness.has_compared() && lock(&store.freshness.caught_up_on).is_some() {
        catch_up_briefly(store).await;
    }
}

calls! { RecordStore: Merge = "merge_records", Fetch = "fetch_records" }

/// Gives a node records. It answers when they are in force and saved.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Merge {
    records: Vec<Record>,
}

impl Call for Merge {
    const TIMEOUT: Duration = Duration::from_secs(5);
    const IS_SERVED_EARLY: bool = true;
    type Answer = ();

    async fn run(self, store: &Arc<RecordStore>) -> Answer<()> {
        pauses::count(store);
        let new = store.directory.merge(self.records, clock::now());
        if new.is_empty() {
            return Ok(());
        }
        store.local.metrics.records.set(store.directory.len() as u64);
        // First in force, so that a stalled disk cannot delay a ban.
        store.enforcer.apply(&new).await;
        store.followers().iter().for_each(|follower| follower.note_records(&new));
        store.directory.save(new).await.map_err(|error| {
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

    async fn run(self, store: &Arc<RecordStore>) -> Answer<Self::Answer> {
        check_source(&*store.directory)?;
        Ok(if store.directory.digest() == self.digest { (Vec::new(), None) } else { store.directory.page(&self.from) })
    }
}

/// Writes records on all live nodes. The others, which it returns, get them later.
pub async fn write(store: &RecordStore, mut records: Vec<Record>) -> Answer<Vec<Unanswered>> {
    stamp(store, &mut records, clock::now())?;
    send(&store.peers, records).await
}

/// The first half of [`write()`]: gives records their versions.
pub(crate) fn stamp(store: &RecordStore, records: &mut [Record], date: Timestamp) -> Answer<()> {
    store.directory.stamp(records, store.local.node(), date).map_err(|full| {
        store.local.metrics.records_refused.add(1);
        Problem::conflict(full.to_string())
    })
}

/// The second half of [`write()`].
pub(crate) async fn send(peers: &Peers, records: Vec<Record>) -> Answer<Vec<Unanswered>> {
    // A node that has left its cluster would save the records only on its own disk.
    if peers.local.state.readiness.phase() == Phase::Draining {
        return Err(Problem::unavailable("the node is stopping: use another node"));
    }
    let me = peers.local.node();
    let merge = |_| Some(Merge { records: records.clone() });
    let (saved, unanswered) = peers.call_among(peers.members_in_any_state(), merge).await.split();
    match unanswered.iter().find(|of| of.node == Some(me.to_string())) {
        Some(own) if saved.count() == 0 => Err(Problem::storage(&own.reason)),
        _ => Ok(unanswered),
    }
}

/// Fetches what the other nodes have, however long that takes. Then it starts the regular comparisons.
pub(crate) async fn start(store: &Arc<RecordStore>) {
    spawn(pauses::watch(store.clone()));
    compare_with_all(store.clone()).await;
    spawn(compare_in_turn(store.clone()));
    spawn(catch_up_after_freezes(store.clone()));
}

async fn compare_in_turn(store: Arc<RecordStore>) {
    for round in 0..usize::MAX {
        store.directory.forget(clock::now());
        store.local.metrics.records.set(store.directory.len() as u64);
        tokio::time::sleep(COMPARE_INTERVAL).await;
        let others = store.peers.others();
        if let Some(other) = round.checked_rem(others.len()) {
            // A later round tries again.
            _ = compare(&store, &others[other]).await;
        }
    }
}

async fn catch_up_after_freezes(store: Arc<RecordStore>) {
    loop {
        let pauses = pauses::count(&store);
        if is_behind(&store) {
            catch_up_briefly(&store).await;
        }
        *lock(&store.freshness.caught_up_on) = Some(pauses);
        tokio::time::sleep(pauses::CHECK_INTERVAL).await;
    }
}

async fn catch_up_briefly(store: &Arc<RecordStore>) {
    // On its own task, because a merge must not be cancelled halfway.
    let _ = tokio::time::timeout(CATCH_UP_WAIT, spawn(compare_with_all(store.clone()))).await;
}

async fn compare_with_all(store: Arc<RecordStore>) {
    join_all(store.peers.others().iter().map(|member| compare(&store, member))).await;
    store.freshness.has_compared.fetch_or(store.peers.is_alone(), Relaxed);
}

pub(crate) async fn compare(store: &Arc<RecordStore>, member: &Member) -> Answer<()> {
    fetch(store, member).await?;
    store.freshness.has_compared.store(true, Relaxed);
    Ok(())
}

/// Fetches what another node has.
pub(crate) async fn fetch(store: &Arc<RecordStore>, member: &Member) -> Answer<()> {
    let mut from = Some(String::new());
    while let Some(key) = from {
        let (records, next) = store.peers.call(member, Fetch { digest: store.directory.digest(), from: key }).await?;
        // A failure to save is logged, and the next write saves all.
        let _ = Merge { records }.run(store).await;
        from = next;
    }
    Ok(())
}
