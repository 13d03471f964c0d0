//! What fjall (3.1) does not see to when keyspaces come and go.
//!
//! It keeps their names in a tree of its own, `keyspaces/0`, by their numbers, and each name and each removal there has a sequence number. When it
//! opens, it goes on behind the highest one that it finds in keyspaces and journals, but does not look at that tree; and the number of a keyspace
//! that was removed, and never written to, is given again. The new name is then older than the removal of the one before: the next start takes
//! the new keyspace for a removed one, and deletes it with all that was stored in it.
//!
//! And it syncs the folder of a new keyspace, but not the one that this stands in.
//!
//! When it opens, it queues a job for each keyspace that has changes in an older journal or tables in level 0, before there is a worker to take
//! them. With more jobs than the queue has places it waits for ever.

use super::base::SpaceId;
use super::error::KvError;
use super::{complaint, journal};
use fjall::AbstractTree;
use lsm_tree::{AnyTree, SequenceNumberCounter};
use std::fs::File;
use std::path::Path;

/// The folder of all keyspaces, in the base's.
const ALL: &str = "keyspaces";
/// The keyspace that knows the others' names.
const NAMES: &str = "0";
/// What fjall knows a keyspace by: without it, it would begin an empty one, and delete all those whose names that does not know.
const CURRENT: &str = "current";

/// Jobs that fjall may find when it opens; its queue has 1,000 places.
const JOBS_MAX: usize = 960;
/// Bytes of a table, as fjall has them.
const TABLE_BYTES: u64 = 64 << 20;

fn open_tree(path: &Path) -> Result<AnyTree, KvError> {
    let counter = SequenceNumberCounter::default;
    lsm_tree::Config::new(path, counter(), counter()).open().map_err(|error| complaint::failed(error.into()))
}

/// Does the jobs that fjall would have no place for. Before it opens the base in `path`.
///
/// # Errors
/// What the system or a tree says.
pub(super) fn limit_jobs(path: &Path) -> Result<(), KvError> {
    let folders = std::fs::read_dir(path.join(ALL))?.map(|entry| Ok(entry?.path()));
    let folders = folders.collect::<std::io::Result<Vec<_>>>()?;
    if folders.len() <= JOBS_MAX {
        return Ok(());
    }
    journal::join(path)?;
    let mut jobs = 0;
    for folder in folders.iter().filter(|folder| !folder.ends_with(NAMES) && folder.join(CURRENT).exists()) {
        // It may be half removed, which is for fjall to find out.
        let Some(tree) = open_tree(folder).ok().filter(|tree| tree.l0_run_count() > 0) else { continue };
        jobs += 1;
        if jobs > JOBS_MAX {
            tree.major_compact(TABLE_BYTES, 0).map_err(|error| complaint::failed(error.into()))?;
        }
    }
    Ok(())
}

/// The first sequence number behind all that names and removals have. To be asked before fjall opens the base in `path`.
///
/// # Errors
/// [`KvError::Corrupt`] if the names are gone, or what the tree says.
pub(super) fn next_number(path: &Path) -> Result<u64, KvError> {
    let names = path.join(ALL).join(NAMES);
    if !names.join(CURRENT).try_exists()? {
        let what = "the names of its keyspaces are missing";
        return Err(KvError::Corrupt { space: SpaceId(0), key: Vec::new(), what });
    }
    Ok(open_tree(&names)?.get_highest_seqno().map_or(0, |highest| highest + 1))
}

/// Makes the names of all folders last.
///
/// # Errors
/// What the system says.
pub(super) fn sync(path: &Path) -> Result<(), KvError> {
    let synced = File::open(path.join(ALL)).and_then(|all| all.sync_all());
    synced.map_err(|error| complaint::failed(error.into()))
}
