//! Workarounds for how fjall (3.1) creates, deletes and opens keyspaces.
//!
//! fjall records each keyspace's name and deletion, with a sequence number, in the tree `keyspaces/0`. On opening, it
//! resumes after the highest sequence number in keyspaces and journals, but ignores that tree. It also reuses the id of
//! a deleted keyspace that was never written. The new name is then older than the deletion, and the next start deletes
//! the new keyspace with its data.
//!
//! fjall syncs the directory of a new keyspace, but not its parent.
//!
//! On opening, fjall queues a job for each keyspace with changes in an older journal or tables in level 0, before it
//! starts a worker. It blocks forever if these jobs overflow the queue.

use super::error::KvError;
use super::{complaint, journal};
use fjall::AbstractTree;
use lsm_tree::{AnyTree, Guard, SequenceNumberCounter};
use std::path::{Path, PathBuf};

/// The base's subdirectory that holds all keyspaces.
const ALL: &str = "keyspaces";
/// The keyspace that knows the others' names.
const NAMES: &str = "0";
/// The file by which fjall recognises a keyspace. If the name tree lacks it, fjall starts an empty one and deletes all
/// other keyspaces.
pub(super) const CURRENT: &str = "current";

/// Jobs that fjall may find when it opens; its queue has 1,000 places.
const JOBS_MAX: usize = 960;
/// fjall's target size of a table.
pub(super) const TABLE_BYTES: u64 = 64 << 20;

pub(super) fn folder(path: &Path, id: u64) -> PathBuf {
    path.join(ALL).join(id.to_string())
}

/// The ids of the keyspaces that have a name. Other folders are left over from deleted keyspaces.
pub(super) fn named(path: &Path) -> Result<Vec<u64>, KvError> {
    let mut ids = Vec::new();
    for guard in open_tree(&path.join(ALL).join(NAMES))?.prefix(b"n", u64::MAX, None) {
        let key = guard.key().map_err(|error| complaint::failed(error.into()))?;
        ids.extend(key.last_chunk().copied().map(u64::from_be_bytes));
    }
    Ok(ids)
}

pub(super) fn open_tree(path: &Path) -> Result<AnyTree, KvError> {
    let counter = SequenceNumberCounter::default;
    lsm_tree::Config::new(path, counter(), counter()).open().map_err(|error| complaint::failed(error.into()))
}

/// Runs the jobs that would overflow fjall's queue. Call it before fjall opens `path`.
///
/// # Errors
/// An I/O error, or an error of a tree.
pub(super) fn limit_jobs(path: &Path) -> Result<(), KvError> {
    let folders = std::fs::read_dir(path.join(ALL))?.map(|entry| Ok(entry?.path()));
    let folders = folders.collect::<std::io::Result<Vec<_>>>()?;
    if folders.len() <= JOBS_MAX {
        return Ok(());
    }
    journal::join(path)?;
    let mut jobs = 0;
    for folder in folders.iter().filter(|folder| !folder.ends_with(NAMES) && folder.join(CURRENT).exists()) {
        // fjall deals with a half-deleted keyspace itself.
        let Some(tree) = open_tree(folder).ok().filter(|tree| tree.l0_run_count() > 0) else { continue };
        jobs += 1;
        if jobs > JOBS_MAX {
            tree.major_compact(TABLE_BYTES, 0).map_err(|error| complaint::failed(error.into()))?;
        }
    }
    Ok(())
}

/// The sequence number after all those in the name tree. Call it before fjall opens `path`.
///
/// # Errors
/// An error of the tree.
pub(super) fn next_number(path: &Path) -> Result<u64, KvError> {
    let names = path.join(ALL).join(NAMES);
    Ok(open_tree(&names)?.get_highest_seqno().map_or(0, |highest| highest + 1))
}

/// Makes the directory entries of all keyspaces durable.
///
/// # Errors
/// An I/O error.
pub(super) fn sync(path: &Path) -> Result<(), KvError> {
    crate::aside::sync(&path.join(ALL)).map_err(|error| complaint::failed(error.into()))
}
