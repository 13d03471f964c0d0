//! The records of one shelf on this node: their table in memory, and their journal.
//!
//! A change is in force before it is saved, so a stalled disk cannot delay a ban or the end of a user. Readers take the
//! current table without a lock. The [directory](crate::directory) and the [accounts](crate::accounts) are views of a
//! store, with indexes of their own.

use crate::auth::LoadError;
use crate::journal::{Draft, Journal, Journaled};
use crate::lock;
use arc_swap::ArcSwap;
use bifro_api_types::Timestamp;
use bifro_protocols::records::{Change, Record, Table};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

#[derive(Debug)]
pub struct Store {
    table: ArcSwap<Table>,
    /// The records that the journal has not been given yet. A merge holds this lock.
    unsaved: Mutex<Vec<Record>>,
    /// None on a node without a disk.
    journal: Option<Journal>,
    /// Keeps the order of saves. With it, a stalled disk blocks only one thread.
    saving: Arc<tokio::sync::Mutex<()>>,
}

impl Store {
    pub(crate) fn open(path: Option<PathBuf>, now: Timestamp) -> Result<Arc<Self>, LoadError> {
        let mut table = Table::default();
        let journal = path.map(|path| Journal::open(path, |record| _ = table.merge(vec![record], now))).transpose()?;
        let table = ArcSwap::from_pointee(table);
        Ok(Arc::new(Self { table, unsaved: Mutex::default(), journal, saving: Arc::default() }))
    }

    pub fn table(&self) -> Arc<Table> {
        self.table.load_full()
    }

    /// Takes records into memory. The view follows the changes before anybody else can see them in the table.
    pub(crate) fn merge<T>(
        &self,
        records: Vec<Record>,
        now: Timestamp,
        follow: impl FnOnce(&Table, &[Change]) -> T,
    ) -> T {
        let mut unsaved = lock(&self.unsaved);
        let mut table = Table::clone(&self.table());
        let changes = table.merge(records, now);
        let outcome = follow(&table, &changes);
        self.table.store(Arc::new(table));
        unsaved.extend(changes.into_iter().filter_map(|change| change.after));
        outcome
    }

    /// Saves all records that were merged before the call. Returns whether they are on a disk. After a failure, the
    /// next call saves them too.
    pub async fn save(self: &Arc<Self>) -> io::Result<bool> {
        let (store, turn) = (self.clone(), self.saving.clone().lock_owned().await);
        let saving = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            store.save_blocking()
        });
        saving.await?
    }

    pub(crate) fn save_blocking(&self) -> io::Result<bool> {
        let unsaved = std::mem::take(&mut *lock(&self.unsaved));
        self.journal().map_or(Ok(false), |journal| journal.save(self, &unsaved, self.table().count()))
    }

    /// Removes replaced records from the file. If deletions are forgotten, call it well before that. Otherwise, damage
    /// to the line with a deletion could revive a record after the other nodes have forgotten that deletion.
    pub fn compact(&self) -> io::Result<()> {
        self.journal().map_or(Ok(()), |journal| journal.compact(self, self.table().count()))
    }
}

impl Journaled for Store {
    fn journal(&self) -> Option<&Journal> {
        self.journal.as_ref()
    }

    fn write_all(&self, draft: &mut Draft<'_>) -> io::Result<()> {
        self.table().below("", "").try_for_each(|record| draft.add(record))
    }
}
