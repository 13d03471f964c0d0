//! What operators set: bans, keys, plans, settings of tenants. Every node has all of it, in memory and in a journal.
//!
//! A write updates the indexes of bans and keys in place, so its cost does not grow with the number of records.

pub mod bans;
mod copy;
pub mod keys;
mod records;

pub use records::{REMEMBERED_FOR, Record, page};

use crate::auth::LoadError;
use crate::journal::{Draft, Journal, Journaled};
use bans::{BanIndex, BanTable};
use bifro_api_types::Timestamp;
use bifro_core::fair;
use bifro_core::ids::NodeId;
use keys::KeyIndex;
use records::Records;
use serde::de::DeserializeOwned;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The name of the journal in the data directory.
const FILE: &str = "admin.jsonl";
/// Records at most, deleted ones included. At the limit operators cannot add any; other nodes still can.
const RECORDS_MAX: usize = 500_000;
/// Of these, the keys of one tenant can write this many, and those of small tenants a quarter more.
const TENANTS_RECORDS_MAX: u64 = 320_000;
/// Additional room for keys, so that a revoked key can be replaced when bans have filled the directory.
const KEYS_RESERVE: usize = 1_000;
/// The beginning of the keys of tenants' settings. The tenant and the key of the setting follow.
pub const SETTINGS: &str = "tenant/";
/// The same for the settings of plans.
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
struct Tables {
    records: Records,
    bans: BanTable,
    keys: KeyIndex,
}

impl Tables {
    /// Returns whether the record was new.
    fn merge(&mut self, record: &Record, now: Timestamp) -> bool {
        if !self.records.is_news(record, now) {
            return false;
        }
        if let Some(replaced) = self.records.insert(record.clone()) {
            self.unindex(&replaced);
        }
        self.bans.add(record, now);
        self.keys.add(record);
        true
    }

    fn unindex(&mut self, record: &Record) {
        self.bans.remove(record);
        self.keys.remove(record);
    }
}

/// The records, their indexes, and their file.
#[derive(Debug)]
pub struct Directory {
    tables: Mutex<Tables>,
    /// None on a node without a disk.
    journal: Option<Journal>,
    /// A stalled disk blocks only one thread.
    writer: tokio::sync::Mutex<()>,
}

impl Directory {
    pub fn open(data_dir: Option<&Path>, now: Timestamp) -> Result<Self, LoadError> {
        let mut tables = Tables::default();
        let take = |record: Record| _ = tables.merge(&record, now);
        let journal = data_dir.map(|dir| Journal::open(dir.join(FILE), take)).transpose()?;
        Ok(Self { tables: tables.into(), journal, writer: tokio::sync::Mutex::default() })
    }

    fn tables(&self) -> MutexGuard<'_, Tables> {
        self.tables.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The number of records, deleted ones included.
    pub fn len(&self) -> usize {
        self.tables().records.len()
    }

    /// Equal on nodes that have the same records.
    pub fn digest(&self) -> u64 {
        self.tables().records.digest()
    }

    /// A value that this release cannot read counts as absent.
    pub fn get<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        T::deserialize(&self.tables().records.get(key)?.value).ok()
    }

    /// As [`Self::get`], but a record is absent as soon as its time has come.
    pub fn unexpired<T: DeserializeOwned>(&self, key: &str, now: Timestamp) -> Option<T> {
        T::deserialize(&self.tables().records.get(key).filter(|record| !record.is_forgotten(now))?.value).ok()
    }

    /// The time in the version of a record, or 0.
    pub fn version_of(&self, key: &str) -> u64 {
        self.tables().records.get(key).map_or(0, |record| record.version.0)
    }

    /// The same for a deletion.
    pub fn deleted_at(&self, key: &str) -> Option<u64> {
        self.tables().records.get(key).filter(|record| record.value.is_null()).map(|record| record.version.0)
    }

    /// Passes the records below `prefix` that are not deleted to `read`, in the order of their keys, from `from` on.
    pub fn read<R>(&self, prefix: &str, from: &str, read: impl FnOnce(&mut dyn Iterator<Item = &Record>) -> R) -> R {
        let tables = self.tables();
        let below = tables.records.starting_at(from.max(prefix)).take_while(|record| record.key.starts_with(prefix));
        read(&mut below.filter(|record| !record.value.is_null()))
    }

    /// A page of all records, deleted ones included, and the key of the next.
    pub fn page(&self, from: &str) -> (Vec<Record>, Option<String>) {
        page(&mut self.tables().records.starting_at(from))
    }

    pub fn keys<R>(&self, read: impl FnOnce(&KeyIndex) -> R) -> R {
        read(&self.tables().keys)
    }

    /// The bans in force, if there are any. Later writes do not change this copy.
    pub fn bans(&self) -> Option<BanIndex> {
        self.tables().bans.index()
    }

    /// Ends the bans whose time is over. Returns whether there were any.
    pub fn end_bans(&self, now: Timestamp) -> bool {
        let Tables { records, bans, .. } = &mut *self.tables();
        let ended = bans.take_ended(now);
        ended.iter().filter_map(|key| records.get(key)).for_each(|record| bans.remove(record));
        !ended.is_empty()
    }

    /// Decides again which bans are in force, because the clock has jumped.
    pub fn review_bans(&self, now: Timestamp) {
        let Tables { records, bans, .. } = &mut *self.tables();
        *bans = BanTable::default();
        records.starting_at("").for_each(|record| bans.add(record, now));
    }

    /// Gives records versions that are newer than those known here, and at least their lifetimes.
    pub fn stamp(&self, new: &mut [Record], writer: NodeId, now: Timestamp) -> Result<(), Full> {
        let known = &self.tables().records;
        let added = new.iter().filter(|record| known.get(&record.key).is_none()).count();
        let are_keys = new.iter().all(|record| record.key.starts_with(keys::StoredKey::RECORDS));
        if added > 0 && known.len() + added > RECORDS_MAX + if are_keys { KEYS_RESERVE } else { 0 } {
            return Err(Full::Cluster);
        }
        if let Some((own, all)) = new.first().and_then(|record| Some(known.owned_by(record.owner.as_deref()?)))
            && added > 0
            && !fair::has_room(own, all, TENANTS_RECORDS_MAX)
        {
            return Err(Full::Tenant);
        }
        for record in new {
            let replaced = known.get(&record.key);
            record.version = (now.0.max(replaced.map_or(0, |replaced| replaced.version.0) + 1), writer.0);
            if let Some(replaced) = replaced {
                record.outlive(replaced);
            }
        }
        Ok(())
    }

    /// Takes records into memory. Returns those that were new, which must be [saved](Self::save).
    pub fn merge(&self, mut records: Vec<Record>, now: Timestamp) -> Vec<Record> {
        let mut tables = self.tables();
        records.retain(|record| tables.merge(record, now));
        records
    }

    /// Drops the records whose time has come.
    pub fn forget(&self, now: Timestamp) {
        let mut tables = self.tables();
        for record in tables.records.forget(now) {
            tables.unindex(&record);
        }
    }

    /// Returns when the records are durable. After a failure, the next call saves them too.
    pub async fn save(self: &Arc<Self>, new: Vec<Record>) -> io::Result<()> {
        let (directory, _turn) = (self.clone(), self.writer.lock().await);
        tokio::task::spawn_blocking(move || directory.save_blocking(&new)).await?
    }

    fn save_blocking(&self, new: &[Record]) -> io::Result<()> {
        self.journal().map_or(Ok(()), |journal| journal.save(self, new, self.len()).map(drop))
    }

    /// Removes replaced records from the file. Call it well within [`REMEMBERED_FOR`]. Otherwise, damage to the line
    /// with a deletion could revive a record after the other nodes have forgotten that deletion.
    pub fn compact(&self) -> io::Result<()> {
        self.journal().map_or(Ok(()), |journal| journal.compact(self, self.len()))
    }
}

impl Journaled for Directory {
    fn journal(&self) -> Option<&Journal> {
        self.journal.as_ref()
    }

    fn write_all(&self, draft: &mut Draft<'_>) -> io::Result<()> {
        // Page by page, so that requests need not wait for the disk.
        let mut from = Some(String::new());
        while let Some((records, next)) = from.map(|key| self.page(&key)) {
            records.iter().try_for_each(|record| draft.add(record))?;
            from = next;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
