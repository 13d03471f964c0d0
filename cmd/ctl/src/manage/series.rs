//! A directory of backups, whose names tell their order. Other files in it are left alone.

use crate::error::CtlError;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

const PREFIX: &str = "bifro-";
const SUFFIX: &str = ".jsonl";
/// The shape of the time between them.
const STAMP: &str = "00000000T000000.000Z";
/// A partial file that has not grown for so long was left by a backup that was killed.
const ABANDONED_AFTER: Duration = Duration::from_secs(3_600);

/// The file for a backup that begins now. Creates the directory.
pub(super) fn next(directory: &Path) -> Result<PathBuf, CtlError> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(CtlError::file(directory, "create it"))?;
    let stamp = humantime::format_rfc3339_millis(SystemTime::now()).to_string().replace(['-', ':'], "");
    Ok(directory.join([PREFIX, &stamp, SUFFIX].concat()))
}

/// What follows the name of a backup in the name of `file`.
fn rest_of(file: &Path) -> Option<&str> {
    let (stamp, rest) = file.file_name()?.to_str()?.strip_prefix(PREFIX)?.split_at_checked(STAMP.len())?;
    rest.strip_prefix(SUFFIX).filter(|_| stamp.replace(|c: char| c.is_ascii_digit(), "0") == STAMP)
}

/// The files whose [`rest_of`] is wanted, the newest first.
fn list(directory: &Path, is_wanted: fn(&str) -> bool) -> Result<Vec<PathBuf>, CtlError> {
    let entries = fs::read_dir(directory).map_err(CtlError::file(directory, "read it"))?;
    let mut files =
        Vec::from_iter(entries.flatten().map(|it| it.path()).filter(|it| rest_of(it).is_some_and(is_wanted)));
    files.sort_unstable_by(|one, other| other.cmp(one));
    Ok(files)
}

pub(super) fn newest(directory: &Path) -> Result<PathBuf, CtlError> {
    let none = || CtlError::NotFound(format!("{}: has no backup of `--keep`: name a file", directory.display()));
    list(directory, str::is_empty)?.into_iter().next().ok_or_else(none)
}

/// Removes what killed backups have left. It may be what has filled the disk.
pub(super) fn remove_abandoned(directory: &Path) -> Result<(), CtlError> {
    let age = |file: &Path| file.metadata().and_then(|it| it.modified()).ok().and_then(|at| at.elapsed().ok());
    let partial = list(directory, |rest| rest.starts_with(".partial-"))?;
    partial.iter().filter(|file| age(file) > Some(ABANDONED_AFTER)).try_for_each(|file| remove(file))
}

/// Keeps `new`, and the newest others up to `keep` in all. `new` may not be the newest if the clock was wrong.
pub(super) fn prune(directory: &Path, new: &Path, keep: usize) -> Result<(), CtlError> {
    list(directory, str::is_empty)?.iter().filter(|file| *file != new).skip(keep - 1).try_for_each(|file| remove(file))
}

fn remove(file: &Path) -> Result<(), CtlError> {
    fs::remove_file(file).map_err(CtlError::file(file, "remove it"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_old_backups_and_abandoned_parts_are_removed() {
        let directory = tempfile::tempdir().expect("a directory");
        let (directory, name) = (directory.path(), |year| format!("bifro-{year}0101T020000.000Z.jsonl"));
        let removed = [name(2001), name(2002), name(2003) + ".partial-1"];
        let kept = [name(2001) + ".gz", name(2004) + ".partial-2", name(2999), "bifro-by-hand.jsonl".to_owned()];
        let new = next(directory).expect("a name");
        for file in removed.iter().chain(&kept).map(|name| directory.join(name)).chain([new.clone()]) {
            let age = if file.ends_with(&kept[1]) { Duration::ZERO } else { 2 * ABANDONED_AFTER };
            fs::File::create(file).and_then(|it| it.set_modified(SystemTime::now() - age)).expect("a file");
        }
        remove_abandoned(directory).and_then(|()| prune(directory, &new, 2)).expect("removed");
        assert_eq!(removed.map(|name| directory.join(name).exists()), [false; 3]);
        assert_eq!(kept.map(|name| directory.join(name).exists()), [true; 4]);
        assert!(new.exists() && rest_of(&new) == Some(""));
    }
}
