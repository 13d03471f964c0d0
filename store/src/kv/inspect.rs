//! Looks for damage in the files of the base, and changes none: before fjall opens them, and while it uses them.
//!
//! fjall deletes a keyspace whose name or current version it cannot find. So it must never open a damaged base.

use super::error::KvError;
use super::fjall_base::FjallBase;
use super::journal::{CATALOG, Journals};
use super::keyspaces::{self, CURRENT, folder};
use super::trees;
use super::unflushed::{Needed, UNFLUSHED};
use crate::reading::ReadRate;
use fjall::AbstractTree;
use std::path::Path;

/// The bytes of tables that a start reads. The background scan reads the rest.
const START_BYTES_MAX: u64 = 256 << 20;

/// The file with fjall's format, and its content.
pub(super) const FORMAT: (&str, &[u8]) = ("version", b"FJL\x03");

/// The checks of a start.
pub(super) fn inspect(path: &Path) -> Result<Journals, KvError> {
    let pace = ReadRate::default();
    let named = roots(path)?;
    format(path)?;
    for folder in named.iter().map(|id| folder(path, *id)).filter(|folder| is_used(folder)) {
        trees::verify(&folder, &pace, START_BYTES_MAX)?;
    }
    journals(path, &named)
}

pub(super) fn format(path: &Path) -> Result<(), KvError> {
    trees::verify_file(&path.join(FORMAT.0), xxhash_rust::xxh3::xxh3_128(FORMAT.1), &ReadRate::default())
}

/// Checks the two keyspaces that say what the others hold. Returns the ids of all keyspaces that have a name.
pub(super) fn roots(path: &Path) -> Result<Vec<u64>, KvError> {
    [0, CATALOG].into_iter().try_for_each(|id| trees::verify(&folder(path, id), &ReadRate::default(), u64::MAX))?;
    keyspaces::named(path)
}

/// False for a keyspace whose creation a crash has interrupted.
fn is_used(folder: &Path) -> bool {
    let has_tables = || folder.join("tables").read_dir().is_ok_and(|mut tables| tables.next().is_some());
    folder.join(CURRENT).exists() || folder.join(UNFLUSHED).exists() || has_tables()
}

pub(super) fn journals(path: &Path, named: &[u64]) -> Result<Journals, KvError> {
    let journals = Journals::read(path, &ReadRate::default())?;
    journals.check_ends()?;
    named.iter().filter_map(|id| Needed::read(&folder(path, *id))).try_for_each(|needed| journals.check(needed))?;
    // fjall replays a flushed batch if a compaction has dropped its keys. So their deletion must follow.
    let latest = Needed::of_any_version(&folder(path, CATALOG));
    if let Some(lost) = latest.filter(|latest| journals.last().is_some_and(|end| end < latest.last)) {
        journals.check(lost)?;
    }
    Ok(journals)
}

impl FjallBase {
    /// Reads all files while they are in use. Returns the first damage, if there is any.
    pub(crate) fn scan_files(&self, pace: &ReadRate) -> Option<KvError> {
        let path = &self.inner.path;
        let live = || {
            let places = self.inner.places();
            Vec::from_iter(places.values().map(|place| &place.data).chain([&self.inner.catalog]).cloned())
        };
        let find = |id| live().into_iter().find(|keyspace| keyspace.id() == id);
        let ids = Vec::from_iter(live().iter().map(fjall::Keyspace::id));
        // A finding counts only if fjall has not replaced or deleted the file meanwhile.
        let version = |id| trees::version(&folder(path, id)).ok().map(|(version, _)| version);
        let is_unchanged = |id, before| version(id) == before && (id == 0 || find(id).is_some());
        let needed = Vec::from_iter(ids.iter().filter_map(|id| Some((*id, Needed::read(&folder(path, *id))?))));
        if let Ok(journals) = Journals::read(path, pace) {
            let lost = |&(id, needed): &(u64, Needed)| {
                journals.check(needed).err().filter(|_| is_unchanged(id, Some(needed.version)))
            };
            if let Some(damage) = needed.iter().find_map(lost) {
                return Some(damage);
            }
        }
        ids.into_iter().chain([0]).find_map(|id| {
            let before = version(id);
            let damage = trees::verify(&folder(path, id), pace, u64::MAX).err().filter(KvError::is_damage)?;
            let is_listed = |file: &Path| {
                let is_it = |id: u64| file.ends_with(format!("tables/{id}"));
                find(id).is_some_and(|of| of.tree.current_version().iter_tables().any(|table| is_it(table.id())))
            };
            (is_unchanged(id, before) || matches!(&damage, KvError::File { path, .. } if is_listed(path)))
                .then_some(damage)
        })
    }
}
