//! Keeps the [accounts](bifro_access::accounts) of all nodes equal, and puts their changes in force.
//!
//! A write goes to the other nodes first, and fails unless it ends up on two disks. A node that has missed writes
//! finds them by comparing: at its start, when another node appears, and every few seconds.
//!
//! A node that was frozen, or cut off from half of the nodes, makes logins and wills wait until it has compared. While
//! it is cut off, it admits the users that it knows.

use super::{RecordStore, check_source, pauses, replication};
use crate::Answer;
use crate::calls::{Call, Member, Peers};
use crate::cells::Phase;
use crate::local::tasks::spawn;
use crate::policies::was_deleted;
use bifro_access::accounts::{AccountEntry, Differences, Key, Runs, Snapshot, Summary};
use bifro_access::auth::users::UserSource;
use bifro_api_types::{Problem, Unanswered};
use bifro_broker::{AdminCommand, TenantPolicy};
use bifro_core::fair;
use bifro_core::ids::keyed_hash;
use bifro_core::timing::ROUTE_LEASE_OVER;
use bifro_core::timing::api::SHARD_TIMEOUT;
use bifro_events::clock;
use futures_util::future::OptionFuture;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The memory for users and rules on each node. One tenant can have all of it, and small tenants a quarter more.
const ACCOUNTS_BYTES_MAX: u64 = 1 << 30;
/// How often a node looks for nodes that have appeared.
const WATCH_INTERVAL: Duration = Duration::from_millis(250);
/// How often it compares with one other node.
const COMPARE_INTERVAL: Duration = Duration::from_secs(3);
/// How long logins wait for a live node that does not answer, once another node has answered.
const SILENCE_MAX: Duration = Duration::from_secs(3);

calls! { RecordStore: Merge = "merge_accounts", Digest = "digest_accounts", Compare = "compare_accounts" }

/// Gives a node entries. It answers when they are in force, and tells whether they are on a disk.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Merge(pub(crate) Vec<AccountEntry>);

impl Call for Merge {
    const TIMEOUT: Duration = Duration::from_secs(6);
    const IS_SERVED_EARLY: bool = true;
    type Answer = bool;

    async fn run(self, store: &Arc<RecordStore>) -> Answer<bool> {
        // Usage must not be saved between a deletion and the reset of the counters.
        let deletes = self.0.iter().any(|entry| matches!(entry.key(), Some(Key::Gone(_))));
        let _saving = OptionFuture::from(deletes.then(|| store.saving_usage.lock())).await;
        let (consequences, saved) = store.accounts.merge(self.0, clock::now()).await;
        report_size(store);
        if !store.local.state.readiness.is_starting() {
            store.enforcer.apply_accounts(&consequences).await;
            for tenant in &consequences.gone {
                forget(store, tenant).await;
            }
        }
        saved.map_err(|error| {
            tracing::error!(%error, "users, rules and usage cannot be saved in node.data_dir");
            let detail = format!("this is in force, but {} could not save it ({error})", store.local.node());
            Problem::storage(detail)
        })
    }
}

/// Drops what this node remembers of a tenant that was deleted.
async fn forget(store: &RecordStore, tenant: &str) {
    // A shard that does not answer in time still runs the command.
    let _ = store.local.shards.ask_all(SHARD_TIMEOUT, |reply| AdminCommand::ResetTraffic(tenant.into(), reply)).await;
    store.followers().iter().for_each(|follower| follower.forget(tenant));
    store.local.reporter.forget(tenant);
}

fn report_size(store: &RecordStore) {
    let Summary { users, bytes, .. } = store.accounts.snapshot().total();
    store.local.metrics.users.set(users);
    store.local.metrics.accounts_bytes.set(bytes);
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Digest {}

impl Call for Digest {
    const IS_SERVED_EARLY: bool = true;
    type Answer = u64;

    async fn run(self, store: &Arc<RecordStore>) -> Answer<u64> {
        check_source(&*store.accounts).map(|()| store.accounts.snapshot().digest())
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Compare(Runs);

impl Call for Compare {
    const IS_SERVED_EARLY: bool = true;
    type Answer = Differences;

    async fn run(self, store: &Arc<RecordStore>) -> Answer<Differences> {
        Ok(store.accounts.snapshot().differences(&self.0))
    }
}

/// Runs a change of a tenant's users on one node, the *writer*. All nodes choose the same, so that two changes cannot
/// undo each other. A node that is not ready answers `None`, and the next one takes over. The same happens if a
/// node is too old for the call.
pub(crate) async fn at_writer<T, C: Call<Answer = Option<T>>>(peers: &Peers, tenant: &str, call: C) -> Answer<T> {
    let mut live = peers.members_in_any_state().0;
    if live.len() > 1 && !peers.works() {
        live.retain(|member| member.remote.is_some());
    }
    bifro_core::sort::by_key(&mut live, |member| keyed_hash(member.id.0, &[tenant.as_bytes()]));
    for member in live {
        let gone = async {
            while peers.members_in_any_state().0.iter().any(|live| live.nonce == member.nonce) {
                tokio::time::sleep(WATCH_INTERVAL).await;
            }
        };
        tokio::select! {
            answer = peers.call(&member, call.clone()) => match answer {
                Ok(Some(answer)) => return Ok(answer),
                Err(problem) if !problem.older_release => return Err(problem),
                _ => {}
            },
            () = gone => {}
        }
    }
    Err(Problem::unavailable("no node is ready: try again"))
}

/// Makes the writes for one tenant wait for each other, so that each reads what the one before has written.
#[derive(Debug)]
pub(crate) struct Writers([tokio::sync::Mutex<()>; 256]);

impl Default for Writers {
    fn default() -> Self {
        Self(std::array::from_fn(|_| tokio::sync::Mutex::default()))
    }
}

impl Writers {
    pub(crate) async fn turn(&self, tenant: &str) -> tokio::sync::MutexGuard<'_, ()> {
        self.0[keyed_hash(0, &[tenant.as_bytes()]) as usize % self.0.len()].lock().await
    }
}

/// A change of one tenant's entries. It holds the tenant's turn.
pub struct Writing<'a> {
    store: &'a Arc<RecordStore>,
    pub(crate) tenant: &'a str,
    pub snapshot: Arc<Snapshot>,
    _turn: tokio::sync::MutexGuard<'a, ()>,
}

impl<'a> Writing<'a> {
    pub async fn begin(store: &'a Arc<RecordStore>, tenant: &'a str) -> Answer<Self> {
        if let Some(caught_up) = store.accounts.catching_up()
            && !caught_up.await
        {
            return Err(Problem::unavailable("this node is fetching the changes that it has missed: try again"));
        }
        let _turn = store.writers.turn(tenant).await;
        Ok(Self { store, tenant, snapshot: store.accounts.snapshot(), _turn })
    }

    /// How many users the tenant may still add. `None` without a limit.
    pub(crate) fn room(&self) -> Option<u64> {
        let most = self.store.local.policies.policy(self.tenant).0.users_max;
        (most != 0).then(|| u64::from(most).saturating_sub(self.snapshot.summary(self.tenant).users))
    }

    /// Checks the limits. Entries that add no user and no list always pass.
    pub(crate) fn check(&self, entries: &[AccountEntry]) -> Answer<()> {
        let (mut added_users, mut added_bytes) = (0, 0);
        for entry in entries {
            let (before, now) = (self.snapshot.entry(entry.text()).map_or_default(Summary::of), Summary::of(entry));
            added_users += now.users.saturating_sub(before.users);
            // Disabling a user makes its entry a little longer.
            added_bytes += now.bytes.saturating_sub(before.bytes + before.users * 32);
        }
        let (own, total) =
            (self.snapshot.summary(self.tenant).bytes + added_bytes, self.snapshot.total().bytes + added_bytes);
        let detail = if self.store.local.policies.is_deleting(self.tenant) {
            return Err(Problem::conflict("the tenant is being deleted"));
        } else if self.store.local.policies.is_deleted(self.tenant) {
            return Err(was_deleted(self.tenant));
        } else if let Some(room) = self.room().filter(|&room| added_users > room) {
            format!("the tenant's users_max allows {room} more users: delete some, or have the limit raised")
        } else if added_bytes > 0 && !fair::has_room(own, total, ACCOUNTS_BYTES_MAX) {
            format!("the {} MiB for users and rules are used up: delete some", ACCOUNTS_BYTES_MAX >> 20)
        } else {
            return Ok(());
        };
        self.store.local.metrics.records_refused.add(1);
        Err(Problem::conflict(detail))
    }

    pub async fn commit(self, entries: Vec<AccountEntry>) -> Answer<Vec<Unanswered>> {
        self.check(&entries)?;
        write(self.store, entries).await
    }
}

/// Gives entries to the other live nodes. Returns for each that has answered whether it has a disk.
pub(crate) async fn spread(peers: &Peers, entries: &[AccountEntry]) -> (Vec<bool>, Vec<Unanswered>) {
    let (saved, unanswered) =
        peers.call_some(|node| (node != peers.local.node()).then(|| Merge(entries.to_vec()))).await.split();
    (saved.collect(), unanswered)
}

/// Writes entries on all live nodes. The others, which it returns, fetch them later.
pub(crate) async fn write(store: &Arc<RecordStore>, entries: Vec<AccountEntry>) -> Answer<Vec<Unanswered>> {
    if store.local.state.readiness.phase() == Phase::Draining {
        return Err(Problem::unavailable("the node is stopping: use another node"));
    }
    let (saved, unanswered) = spread(&store.peers, &entries).await;
    let elsewhere = saved.iter().filter(|&&is_on_disk| is_on_disk).count();
    // A cluster that has fewer than two disks cannot do better.
    let has_all = unanswered.is_empty() && (!saved.is_empty() || store.peers.is_alone());
    let too_few = || {
        let reasons = Vec::from_iter(unanswered.iter().map(|node| &*node.reason)).join("; ");
        Problem::unavailable(format!(
            "a change must be on the disks of two nodes ({reasons}). It may still take effect: repeat it when a second node is back"
        ))
    };
    if elsewhere == 0 && !has_all {
        return Err(too_few());
    }
    match Merge(entries).run(store).await {
        _ if elsewhere >= 2 => Ok(unanswered),
        Ok(is_on_disk) if is_on_disk || has_all => Ok(unanswered),
        Ok(_) => Err(too_few()),
        Err(problem) => Err(problem),
    }
}

/// Fetches what another node has.
pub(crate) async fn fetch(store: &Arc<RecordStore>, member: &Member) -> Answer<()> {
    let mut from = (store.peers.call(member, Digest {}).await? != store.accounts.snapshot().digest()).then(String::new);
    while let Some(key) = from {
        let Differences { entries, next } =
            store.peers.call(member, Compare(store.accounts.snapshot().runs(&key))).await?;
        if !entries.is_empty() {
            // A failure to save is logged, and the next write saves all.
            let _ = Merge(entries).run(store).await;
        }
        from = next;
    }
    Ok(())
}

/// Fetches what the other nodes have, however long that takes. Then it starts the regular comparisons.
pub(crate) async fn start(store: &Arc<RecordStore>) {
    report_size(store);
    if store.local.state.seeds.is_none() {
        return;
    }
    let mut watch = Watch { compared: BTreeSet::new(), may_be_behind: true, fetched_since: None, pauses: 0 };
    watch.look(store).await;
    let (watched, comparing) = (store.clone(), store.clone());
    spawn(async move {
        loop {
            tokio::time::sleep(WATCH_INTERVAL).await;
            watch.look(&watched).await;
        }
    });
    spawn(async move {
        for round in 0..usize::MAX {
            tokio::time::sleep(COMPARE_INTERVAL).await;
            let others = comparing.peers.others();
            if let Some(other) = round.checked_rem(others.len()) {
                _ = fetch(&comparing, &others[other]).await;
            }
        }
    });
}

/// Fetches the users and rules, and the directory with its bans and suspensions.
async fn fetch_rights(store: &Arc<RecordStore>, member: &Member) -> Answer<()> {
    fetch(store, member).await?;
    replication::compare(store, member).await
}

/// Decides whether logins and wills may go on.
struct Watch {
    /// The live processes with which this node has compared since they appeared.
    compared: BTreeSet<u64>,
    /// The other nodes may have made changes without this one.
    may_be_behind: bool,
    /// Since when this node has the changes from some of the live nodes, but not from all.
    fetched_since: Option<Instant>,
    /// The number of pauses before the last look.
    pauses: u64,
}

impl Watch {
    async fn look(&mut self, store: &Arc<RecordStore>) {
        if std::mem::replace(&mut self.pauses, pauses::count(store)) != self.pauses {
            (self.may_be_behind, self.compared) = (true, BTreeSet::new());
            self.fetched_since = None;
        }
        let (live, dead) = store.peers.members();
        let is_cut_off = live.len() <= dead.len();
        self.may_be_behind |= is_cut_off;
        self.compared.retain(|nonce| live.iter().any(|member| member.nonce == *nonce));
        let new: Vec<_> = live
            .into_iter()
            .filter(|member| member.remote.is_some() && !self.compared.contains(&member.nonce))
            .collect();
        let gives_up = self.fetched_since.is_some_and(|since| since.elapsed() >= SILENCE_MAX);
        let mut has_failed = false;
        for member in &new {
            if !self.may_be_behind || gives_up {
                let (store, member) = (store.clone(), member.clone());
                spawn(async move { _ = fetch(&store, &member).await });
            } else if fetch_rights(store, member).await.is_ok() {
                self.fetched_since.get_or_insert_with(Instant::now);
            } else {
                has_failed = true;
                continue;
            }
            self.compared.insert(member.nonce);
        }
        if has_failed || pauses::count(store) != self.pauses {
            return store.accounts.doubt();
        }
        self.fetched_since = None;
        self.may_be_behind &= is_cut_off || new.is_empty();
        // The others may be back at any moment, so each login waits for the next look.
        store.accounts.confirm(if is_cut_off { Duration::ZERO } else { ROUTE_LEASE_OVER });
    }
}
