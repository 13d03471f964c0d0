//! Users, their access rules, and the usage of tenants. This is a view of a [`Store`].
//!
//! A deletion is never forgotten, so no node can bring a user back, however long it was away.
//!
//! Readers take the current [`Snapshot`] without a lock. A writer changes a copy on a thread of its own, and then
//! replaces the snapshot. So shards never wait, and neither does the admin thread.

mod access;
pub mod hashing;
pub mod sheet;
mod snapshot;
#[cfg(test)]
mod tests;

pub use access::check_rules;
pub use bifro_protocols::records::{Key, Record, USAGE_DAYS, day_of};
pub use snapshot::{Consequences, Snapshot, Summary};

use crate::auth::LoadError;
use crate::auth::users::{StoredUser, UserSource};
use crate::journal::Journaled;
use crate::store::Store;
use arc_swap::{ArcSwap, ArcSwapOption};
use bifro_api_types::Timestamp;
use bifro_core::pause::Reading;
use bifro_core::time::Instant;
use bifro_transport::clock::Clock;
use futures_util::future::BoxFuture;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::watch;

/// The name of the journal in the data directory.
const FILE: &str = "accounts.jsonl";
/// How long a login waits while the node fetches what it has missed.
const CATCH_UP_WAIT: Duration = Duration::from_secs(8);

#[derive(Debug)]
pub struct Accounts {
    pub store: Arc<Store>,
    snapshot: ArcSwap<Snapshot>,
    clock: Clock,
    /// Until this time, the node cannot have missed a change, unless the clock has stood still since the reading.
    /// None on a standalone node.
    current: ArcSwapOption<(Instant, Reading)>,
    /// Signals that the node has all changes that it can get.
    caught_up: watch::Sender<()>,
    is_in_use: AtomicBool,
}

impl Accounts {
    pub fn open(data_dir: Option<&Path>, now: Timestamp) -> Result<Self, LoadError> {
        let store = Store::open(data_dir.map(|dir| dir.join(FILE)), now)?;
        Ok(Self {
            snapshot: ArcSwap::from_pointee(Snapshot::of(&store.table())),
            store,
            clock: Clock::start(),
            current: ArcSwapOption::empty(),
            caught_up: watch::Sender::new(()),
            is_in_use: AtomicBool::new(false),
        })
    }

    pub fn snapshot(&self) -> Arc<Snapshot> {
        self.snapshot.load_full()
    }

    pub fn has_disk(&self) -> bool {
        self.store.journal().is_some()
    }

    /// Whether a listener of this node has the provider `users`.
    pub fn is_in_use(&self) -> bool {
        self.is_in_use.load(Relaxed)
    }

    /// The node has all changes that it can get. Logins go on without a question for `period`.
    pub fn confirm(&self, period: Duration) {
        let reading = self.clock.read();
        self.current.store(Some(Arc::new((reading.now + period, reading))));
        self.caught_up.send_replace(());
    }

    /// Whether the node has the changes that are older than `age`, as far as it can get them.
    pub fn is_current(&self, age: Duration) -> bool {
        let Some((until, confirmed)) = self.current.load().as_deref().copied() else { return true };
        let reading = self.clock.read();
        reading.now - age < until && reading.hidden_since(confirmed).is_none()
    }

    /// The node may have missed changes. Logins and wills wait for the next [`Self::confirm`].
    pub fn doubt(&self) {
        self.current.store(Some(Arc::default()));
    }

    /// Takes records into memory, and returns what follows from the new ones. This is slow for many records.
    pub fn merge(&self, records: Vec<Record>, now: Timestamp) -> Consequences {
        self.store.merge(records, now, |table, changes| {
            let mut snapshot = Snapshot::clone(&self.snapshot());
            let consequences = snapshot.follow(table, changes);
            self.snapshot.store(Arc::new(snapshot));
            consequences
        })
    }
}

impl UserSource for Accounts {
    fn user(&self, tenant: &str, user: &str) -> Option<StoredUser> {
        Some(self.snapshot.load()).filter(|snapshot| snapshot.total().users > 0)?.user(tenant, user)
    }

    fn catching_up(&self) -> Option<BoxFuture<'static, bool>> {
        if self.is_current(Duration::ZERO) {
            return None;
        }
        let mut caught_up = self.caught_up.subscribe();
        Some(Box::pin(
            async move { matches!(tokio::time::timeout(CATCH_UP_WAIT, caught_up.changed()).await, Ok(Ok(()))) },
        ))
    }

    fn set_in_use(&self, is_in_use: bool) {
        self.is_in_use.store(is_in_use, Relaxed);
    }
}
