//! Changes the [accounts](bifro_access::accounts) of a tenant, and puts changes in force.

use super::{RecordStore, replication};
use crate::Answer;
use crate::calls::{Call, Peers};
use crate::policies::was_deleted;
use bifro_access::accounts::{Key, Record, Snapshot, Summary};
use bifro_access::auth::users::UserSource;
use bifro_api_types::{Problem, Unanswered};
use bifro_broker::{AdminCommand, TenantPolicy};
use bifro_core::fair;
use bifro_core::ids::keyed_hash;
use bifro_core::timing::api::SHARD_TIMEOUT;
use bifro_events::clock;
use bifro_protocols::records::{LOOK_INTERVAL, Shelf};
use futures_util::future::OptionFuture;
use std::sync::Arc;

/// The memory for users and rules on each node. One tenant can have all of it, and small tenants a quarter more.
const ACCOUNTS_BYTES_MAX: u64 = 1 << 30;

/// Takes accounts into memory, and applies the new ones to the connected clients.
pub(super) async fn enforce(store: &RecordStore, records: Vec<Record>) -> Answer<()> {
    // Usage must not be saved between a deletion and the reset of the counters.
    let deletes = records.iter().any(|record| matches!(record.account(), Some(Key::Gone(_))));
    let _saving = OptionFuture::from(deletes.then(|| store.saving_usage.lock())).await;
    let accounts = store.accounts.clone();
    let merged = tokio::task::spawn_blocking(move || accounts.merge(records, clock::now())).await;
    let consequences = merged.map_err(|_| Problem::unavailable("the change has failed: see the log"))?;
    report_size(store);
    if !store.local.state.readiness.is_starting() {
        store.enforcer.apply_accounts(&consequences).await;
        for tenant in &consequences.gone {
            forget(store, tenant).await;
        }
    }
    Ok(())
}

/// Drops what this node remembers of a tenant that was deleted.
async fn forget(store: &RecordStore, tenant: &str) {
    // A shard that does not answer in time still runs the command.
    let _ = store.local.shards.ask_all(SHARD_TIMEOUT, |reply| AdminCommand::ResetTraffic(tenant.into(), reply)).await;
    store.followers().iter().for_each(|follower| follower.forget(tenant));
    store.local.reporter.forget(tenant);
}

pub(super) fn report_size(store: &RecordStore) {
    let Summary { users, bytes, .. } = store.accounts.snapshot().total();
    store.local.metrics.users.set(users);
    store.local.metrics.accounts_bytes.set(bytes);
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
                tokio::time::sleep(LOOK_INTERVAL).await;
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
    pub(crate) fn check(&self, entries: &[Record]) -> Answer<()> {
        let (mut added_users, mut added_bytes) = (0, 0);
        for entry in entries {
            let (before, now) = (self.snapshot.get(entry.key()).map_or_default(Summary::of), Summary::of(entry));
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

    pub async fn commit(self, entries: Vec<Record>) -> Answer<Vec<Unanswered>> {
        self.check(&entries)?;
        write(self.store, entries).await
    }
}

/// Writes accounts on all live nodes. The others, which it returns, fetch them later.
pub(crate) async fn write(store: &RecordStore, records: Vec<Record>) -> Answer<Vec<Unanswered>> {
    replication::send(&store.peers, Shelf::Accounts, records).await
}
