//! What operators set: bans, keys, plans, settings of tenants. This is a view of a [`Store`].
//!
//! A write updates the indexes of bans and keys in place, so its cost does not grow with the number of records.

pub mod bans;
mod copy;
pub mod keys;

pub use bifro_protocols::deletion::SETTINGS;
pub use bifro_protocols::records::{REMEMBERED_FOR, Record};

use crate::auth::LoadError;
use crate::lock;
use crate::store::Store;
use bans::{BanIndex, BanTable};
use bifro_api_types::Timestamp;
use bifro_core::fair;
use bifro_core::ids::NodeId;
use bifro_protocols::records::{Change, Table};
use hashbrown::HashMap;
use keys::KeyIndex;
use serde::de::DeserializeOwned;
use std::path::Path;
use std::sync::{Arc, Mutex};

/// The name of the journal in the data directory.
const FILE: &str = "admin.jsonl";
/// Records at most, deleted ones included. At the limit operators cannot add any; other nodes still can.
const RECORDS_MAX: usize = 500_000;
/// Of these, the keys of one tenant can write this many, and those of small tenants a quarter more.
const TENANTS_RECORDS_MAX: u64 = 320_000;
/// Additional room for keys, so that a revoked key can be replaced when bans have filled the directory.
const KEYS_RESERVE: usize = 1_000;
/// Bytes of records on one page, roughly.
const PAGE_BYTES: usize = 1 << 20;
/// The beginning of the keys of plans' settings. The plan and the key of the setting follow.
pub const PLANS: &str = "plan/";

/// A write would exceed a limit.
#[derive(Debug, thiserror::Error)]
pub enum Full {
    #[error("a cluster keeps at most {RECORDS_MAX} bans, keys and settings, including deleted ones")]
    Cluster,
    #[error("the tenant has used up its share of bans and keys, including deleted ones")]
    Tenant,
}

#[derive(Debug, Default)]
struct Indexes {
    bans: BanTable,
    keys: KeyIndex,
    /// The number of records that each owner has, and the sum of these.
    owned: HashMap<String, u64>,
    all_owned: u64,
}

impl Indexes {
    fn add(&mut self, record: &Record, now: Timestamp) {
        self.bans.add(record, now);
        self.keys.add(record);
        if let Some(owner) = record.owner() {
            *self.owned.entry(owner.to_owned()).or_default() += 1;
            self.all_owned += 1;
        }
    }

    fn remove(&mut self, record: &Record) {
        self.bans.remove(record);
        self.keys.remove(record);
        if let Some(owner) = record.owner() {
            *self.owned.get_mut(owner).expect("the record was added") -= 1;
            self.all_owned -= 1;
        }
    }
}

#[derive(Debug)]
pub struct Directory {
    pub store: Arc<Store>,
    indexes: Mutex<Indexes>,
}

impl Directory {
    pub fn open(data_dir: Option<&Path>, now: Timestamp) -> Result<Self, LoadError> {
        let (store, mut indexes) = (Store::open(data_dir.map(|dir| dir.join(FILE)), now)?, Indexes::default());
        store.table().below("", "").for_each(|record| indexes.add(record, now));
        Ok(Self { store, indexes: indexes.into() })
    }

    pub fn table(&self) -> Arc<Table> {
        self.store.table()
    }

    /// A value that this release cannot read counts as absent.
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        self.table().get(key)?.value()
    }

    /// As [`Self::get`], but a record is absent as soon as its time has come.
    pub fn unexpired<T: DeserializeOwned>(&self, key: &str, now: Timestamp) -> Option<T> {
        self.table().get(key).filter(|record| !record.is_forgotten(now))?.value()
    }

    /// Passes the records below `prefix` that are not deleted to `read`, in the order of their keys, from `from` on.
    pub fn read<R>(&self, prefix: &str, from: &str, read: impl FnOnce(&mut dyn Iterator<Item = &Record>) -> R) -> R {
        read(&mut self.table().below(prefix, from).filter(|record| !record.is_deleted()))
    }

    pub fn keys<R>(&self, read: impl FnOnce(&KeyIndex) -> R) -> R {
        read(&lock(&self.indexes).keys)
    }

    /// The bans in force, if there are any. Later writes do not change this copy.
    pub fn bans(&self) -> Option<BanIndex> {
        lock(&self.indexes).bans.index()
    }

    /// Ends the bans whose time is over. Returns whether there were any.
    pub fn end_bans(&self, now: Timestamp) -> bool {
        lock(&self.indexes).bans.end(now)
    }

    /// Decides again which bans are in force, because the clock has jumped.
    pub fn review_bans(&self, now: Timestamp) {
        let table = &mut lock(&self.indexes).bans;
        *table = BanTable::default();
        self.table().below(bans::RECORDS, "").for_each(|record| table.add(record, now));
    }

    /// Checks the limits, and gives records their versions.
    pub fn stamp(&self, new: &mut [Record], writer: NodeId, now: Timestamp) -> Result<(), Full> {
        let (table, indexes) = (self.table(), lock(&self.indexes));
        let added = new.iter().filter(|record| table.get(record.key()).is_none()).count();
        let are_keys = new.iter().all(|record| record.key().starts_with(keys::StoredKey::RECORDS));
        if added > 0 && table.count() + added > RECORDS_MAX + if are_keys { KEYS_RESERVE } else { 0 } {
            return Err(Full::Cluster);
        }
        if let Some(owner) = new.first().and_then(Record::owner)
            && added > 0
            && !fair::has_room(indexes.owned.get(owner).map_or(0, |own| *own), indexes.all_owned, TENANTS_RECORDS_MAX)
        {
            return Err(Full::Tenant);
        }
        new.iter_mut().for_each(|record| table.supersede(record, writer, now));
        Ok(())
    }

    /// Takes records into memory, and returns those that were new. Only one thread may change the directory.
    pub fn merge(&self, records: Vec<Record>, now: Timestamp) -> Vec<Record> {
        self.store.merge(records, now, |_, changes| {
            let mut indexes = lock(&self.indexes);
            for Change { before, after } in changes {
                before.iter().for_each(|record| indexes.remove(record));
                after.iter().for_each(|record| indexes.add(record, now));
            }
            changes.iter().filter_map(|change| change.after.clone()).collect()
        })
    }
}

/// As many records as are sent at once, and the key of the next.
pub fn page(records: &mut dyn Iterator<Item = &Record>) -> (Vec<Record>, Option<String>) {
    let (mut page, mut bytes) = (Vec::new(), 0);
    for record in records {
        if bytes >= PAGE_BYTES {
            return (page, Some(record.key().to_owned()));
        }
        bytes += 2 * record.key().len() + 256;
        page.push(record.clone());
    }
    (page, None)
}

#[cfg(test)]
mod tests;
