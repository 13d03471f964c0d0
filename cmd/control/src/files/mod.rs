//! Looks after the files of the data directory outside the log and the tables: [journals](bifro_access::journal), and
//! the files that have [spares].
//!
//! | damage is found | a node with peers | a single node |
//! |---|---|---|
//! | at the start | uses the spare, or [refills](refill) the journal | does not start until it is [salvaged](salvage) |
//! | by the slow check | uses the spare, or its memory | does the same |

pub(crate) mod refill;
pub mod salvage;
pub(crate) mod spares;

use crate::local::tasks::spawn;
use crate::records::RecordStore;
use bifro_access::auth::LoadError;
use bifro_access::disk::{self, SALVAGE};
use bifro_access::journal::{Journal, Journaled};
use bifro_cluster::identity::{self, Identity};
use std::fs::{File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The time between two steps of the check.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The directory is compacted after the first of these steps, and then once a day.
const CHECKS_PER_COMPACTION: u64 = 24 * 3_600 / CHECK_INTERVAL.as_secs();

pub(crate) struct Files {
    store: Arc<RecordStore>,
    journals: Vec<Arc<dyn Journaled>>,
    spares_used: AtomicU64,
}

/// Takes the lock of a directory that may be too damaged to be opened.
fn lock_directory(dir: &Path) -> io::Result<File> {
    let lock = OpenOptions::new().create(true).append(true).open(dir.join("LOCK"))?;
    lock.try_lock()
        .map_err(|_| io::Error::other("the data directory is in use by another process: stop that process"))?;
    Ok(lock)
}

/// Whether the membership file is intact, and names no other node.
fn is_only_member(dir: &Path) -> bool {
    dir.join(identity::FILE).exists() && Identity::open(dir).is_ok_and(|it| it.known().peers.is_empty())
}

impl Files {
    /// Repairs the identity of a cluster's node. Fails at damage that the node cannot repair by itself.
    ///
    /// Peers have the journals of `store` too, and a web service has the `fetched` one.
    pub(crate) fn open(store: &Arc<RecordStore>, fetched: Option<Arc<dyn Journaled>>) -> Result<Self, LoadError> {
        let Some(dir) = store.local.data_dir.as_deref() else {
            return Ok(Self { store: store.clone(), journals: Vec::new(), spares_used: 0.into() });
        };
        let is_in_cluster = store.local.state.seeds.is_some();
        let shared: [Arc<dyn Journaled>; 2] = [store.directory.store.clone(), store.accounts.store.clone()];
        let refuse = |problem: String| LoadError::setting("node.data_dir", problem);
        let has_peers = || is_in_cluster && !is_only_member(dir);
        // Why the directory cannot be read is explained when the storage is opened.
        let damaged = spares::damaged(dir).unwrap_or_default();
        if let Some(pair) = damaged.iter().find(|pair| pair.is_lost() || !is_in_cluster) {
            return Err(refuse(pair.advice(has_peers())));
        }
        for pair in &damaged {
            let repaired = lock_directory(dir).and_then(|_lock| pair.repair());
            repaired.map_err(|error| refuse(format!("{}, and cannot be repaired: {error}", pair.damage())))?;
        }
        let was_member = dir.join(identity::FILE).exists();
        if let Some(damage) = shared.iter().find_map(|owner| owner.damage()).filter(|_| !was_member || !has_peers()) {
            return Err(refuse(format!(
                "{damage}, and no other node has a copy. Nothing was changed. Restore the file, or run {SALVAGE} to \
                 keep the intact records"
            )));
        }
        let journals = shared.into_iter().chain(fetched).collect();
        Ok(Self { store: store.clone(), journals, spares_used: (damaged.len() as u64).into() })
    }

    fn damage(&self) -> impl Iterator<Item = &str> {
        self.journals.iter().filter_map(|owner| owner.damage())
    }

    /// The files that are damaged now, and the repairs so far.
    pub(crate) fn counts(&self) -> (u64, u64) {
        let rewritten: u64 = self.journals.iter().filter_map(|owner| owner.journal()).map(Journal::repairs).sum();
        (self.damage().count() as u64, rewritten + self.spares_used.load(Relaxed))
    }

    fn check(&self, dir: &Path) {
        let mut errors = Vec::new();
        match spares::check(dir) {
            Ok(repairs) => _ = self.spares_used.fetch_add(repairs, Relaxed),
            Err(error) => errors.push(error),
        }
        for owner in &self.journals {
            if let Some(Err(error)) = owner.journal().map(|journal| journal.check(&**owner)) {
                errors.push(error);
            }
        }
        for error in errors {
            tracing::error!(%error, "the files in {} cannot be checked or repaired: check the disk", dir.display());
        }
    }
}

/// Moves the records and accounts of a node that is about to join a cluster into a new subdirectory, which it returns.
/// They would otherwise apply to the whole cluster. Returns `None` if the node has none.
///
/// The process still has them in memory, so it must start again.
///
/// # Errors
/// If a file cannot be moved.
pub(crate) fn set_records_aside(store: &RecordStore) -> io::Result<Option<PathBuf>> {
    let has_records = store.directory.table().count() > 0 || store.accounts.snapshot().count() > 0;
    let Some(dir) = store.local.data_dir.as_deref().filter(|_| has_records) else { return Ok(None) };
    let aside = disk::new_subdirectory(dir, "before-joining")?;
    // The markers go first. A marker without its journal means damage.
    for name in ["admin.jsonl.exists", "accounts.jsonl.exists", "admin.jsonl", "accounts.jsonl"] {
        if dir.join(name).exists() {
            std::fs::rename(dir.join(name), aside.join(name))?;
            disk::sync_name(&aside.join(name))?;
            disk::sync_name(&aside)?;
        }
    }
    Ok(Some(aside))
}

/// One step of the check.
pub(crate) async fn check(files: Arc<Files>) {
    let Some(dir) = files.store.local.data_dir.clone() else { return };
    // A panic is logged where it happens.
    let _ = tokio::task::spawn_blocking(move || files.check(&dir)).await;
}

/// Returns when no journal lacks records, and all files have checksums and spares.
pub(crate) async fn start(files: &Arc<Files>) {
    refill::run(files).await;
    check(files.clone()).await;
    let files = files.clone();
    spawn(async move {
        for step in (0..CHECKS_PER_COMPACTION).cycle() {
            tokio::time::sleep(CHECK_INTERVAL).await;
            check(files.clone()).await;
            if step == 0 {
                let directory = files.store.directory.store.clone();
                // After a failure, the next check writes the file, and logs the cause.
                let _ = tokio::task::spawn_blocking(move || directory.compact()).await;
            }
        }
    });
}
