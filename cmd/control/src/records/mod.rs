//! The records that all nodes share: keys, bans, settings, queues, users, rules and usage.
//!
//! | module | job |
//! |---|---|
//! | [`replication`], `v0_5` | write records on all nodes, and fetch them |
//! | [`freshness`] | decides when to fetch, and what waits for that |
//! | [`accounts`] | changes users and rules, within the limits of their tenant |
//! | `enforcement` | puts them in force on the shards |
//! | `pauses` | notices when this node may have missed writes |

pub mod accounts;
pub(crate) mod enforcement;
pub mod freshness;
pub(crate) mod pauses;
pub mod replication;
mod v0_5;

use self::accounts::Writers;
use self::enforcement::Enforcer;
use self::freshness::Freshness;
use self::pauses::Pauses;
use crate::Answer;
use crate::calls::{Peers, Served, joined};
use crate::local::Local;
use bifro_access::accounts::Accounts;
use bifro_access::auth::LoadError;
use bifro_access::directory::{Directory, Record};
use bifro_access::journal::Journaled;
use bifro_access::revocations::Revocations;
use bifro_access::store::Store;
use bifro_api_types::Problem;
use bifro_events::clock;
use bifro_protocols::records::{Shelf, Table};
use bifro_transport::clock::Clock;
use std::sync::{Arc, OnceLock};

/// This node's copy of the records.
pub struct RecordStore {
    pub(crate) local: Arc<Local>,
    pub(crate) peers: Arc<Peers>,
    pub directory: Arc<Directory>,
    pub(crate) accounts: Arc<Accounts>,
    pub(crate) enforcer: Arc<Enforcer>,
    pub freshness: Freshness,
    /// Held while figures of usage are saved.
    pub(crate) saving_usage: tokio::sync::Mutex<()>,
    writers: Writers,
    pauses: Pauses,
    followers: OnceLock<Vec<Arc<dyn Follower>>>,
}

/// A part with state that depends on the records.
pub(crate) trait Follower: Send + Sync {
    /// The node was frozen. It has not taken the records that it has missed yet.
    fn note_thaw(&self) {}

    /// These records of the directory are new, and in force.
    fn note_records(&self, _new: &[Record]) {}

    /// A tenant was deleted.
    fn forget(&self, _tenant: &str) {}
}

impl std::fmt::Debug for RecordStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecordStore").finish_non_exhaustive()
    }
}

impl RecordStore {
    /// Reads the stored records, and puts the settings of tenants in force.
    pub(crate) fn open(peers: &Arc<Peers>, clock: Clock) -> Result<Self, LoadError> {
        let (local, data_dir) = (&peers.local, peers.local.data_dir.as_deref());
        let directory = Arc::new(Directory::open(data_dir, clock::now())?);
        let accounts = Arc::new(Accounts::open(data_dir, clock::now())?);
        if local.state.seeds.is_some() {
            // The shards can lead ranges, and find wills there, before the first comparison.
            accounts.doubt();
        }
        let revocations = Arc::new(Revocations::open(data_dir, accounts.clone()));
        Ok(Self {
            local: local.clone(),
            peers: peers.clone(),
            enforcer: Arc::new(Enforcer::new(local.clone(), directory.clone(), revocations)),
            directory,
            accounts,
            freshness: Freshness::default(),
            saving_usage: tokio::sync::Mutex::default(),
            writers: Writers::default(),
            pauses: Pauses::new(clock),
            followers: OnceLock::new(),
        })
    }

    pub(crate) fn shelf(&self, shelf: Shelf) -> &Arc<Store> {
        match shelf {
            Shelf::Directory => &self.directory.store,
            Shelf::Accounts => &self.accounts.store,
        }
    }

    /// Fails unless other nodes may rely on the table.
    pub(crate) fn intact_table(&self, shelf: Shelf) -> Answer<Arc<Table>> {
        let store = self.shelf(shelf);
        store.damage().map_or_else(|| Ok(store.table()), |damage| Err(Problem::storage(damage)))
    }

    pub(crate) fn set_followers(&self, followers: Vec<Arc<dyn Follower>>) {
        let outcome = self.followers.set(followers);
        assert!(outcome.is_ok(), "the parts are assembled once");
    }

    fn followers(&self) -> &[Arc<dyn Follower>] {
        self.followers.get().expect("the parts are assembled before they start")
    }
}

pub(crate) fn calls(store: &Arc<RecordStore>) -> Vec<Served> {
    joined([replication::calls(store), v0_5::calls(store)])
}
