//! A directory of backups, whose names tell their order. Other files in it are left alone.
//!
//! A cluster that has lost its disks begins again as another, empty one. So a backup replaces only those of its own
//! cluster, and a restore does not choose among several clusters.

use super::archive::cluster_of;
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
const CLOCKS_DIFFER_BY: Duration = Duration::from_secs(3_600);

/// The file for a backup that begins now. Creates the directory.
pub(super) fn next(directory: &Path) -> Result<PathBuf, CtlError> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(CtlError::file(directory, "create it"))?;
    Ok(named(directory, SystemTime::now()))
}

fn named(directory: &Path, at: SystemTime) -> PathBuf {
    let stamp = humantime::format_rfc3339_millis(at).to_string().replace(['-', ':'], "");
    directory.join([PREFIX, &stamp, SUFFIX].concat())
}

fn from_the_future(file: &Path) -> Option<String> {
    let is_ahead = file > named(file.parent()?, SystemTime::now() + CLOCKS_DIFFER_BY);
    is_ahead.then(|| format!("{}: its date is in the future, so a clock is or was wrong", file.display()))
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
    bifro_core::sort::by(&mut files, |one, other| other.cmp(one));
    Ok(files)
}

pub(super) fn newest(directory: &Path) -> Result<PathBuf, CtlError> {
    let none = || CtlError::NotFound(format!("{}: has no backup of `--keep`: name a file", directory.display()));
    let newest = list(directory, str::is_empty)?.into_iter().next().ok_or_else(none)?;
    from_the_future(&newest).map_or(Ok(newest), |doubt| Err(CtlError::Usage(format!("{doubt}: name a file"))))
}

/// As [`newest`], unless there are backups of several clusters. The newest may then be that of an empty one.
pub(super) fn newest_of_only_cluster(directory: &Path) -> Result<PathBuf, CtlError> {
    let newest = newest(directory)?;
    let cluster = cluster_of(&newest);
    match list(directory, str::is_empty)?.iter().find(|file| cluster_of(file) != cluster) {
        None => Ok(newest),
        Some(other) => Err(CtlError::Usage(format!(
            "{} is the newest backup, but {} may be of another cluster, and nothing was restored: compare them with \
             `bifroctl verify FILE`, and name the file to restore",
            newest.display(),
            other.display()
        ))),
    }
}

/// Removes what killed backups have left. It may be what has filled the disk.
pub(super) fn remove_abandoned(directory: &Path) -> Result<(), CtlError> {
    let age = |file: &Path| file.metadata().and_then(|it| it.modified()).ok().and_then(|at| at.elapsed().ok());
    let partial = list(directory, |rest| rest.starts_with(".partial-"))?;
    partial.iter().filter(|file| age(file) > Some(ABANDONED_AFTER)).try_for_each(|file| remove(file))
}

/// Removes the backups of the cluster of `new` that are older than `keep` good ones, `new` included. Returns what to
/// tell of the files that it has removed or not counted.
pub(super) fn prune(
    directory: &Path,
    new: &Path,
    keep: usize,
    verify: impl Fn(&Path) -> Result<(), CtlError>,
) -> Result<Vec<String>, CtlError> {
    let (mut good, mut notes) = (1, Vec::new());
    let (cluster, mut foreign) = (cluster_of(new), 0);
    for file in list(directory, str::is_empty)?.iter().filter(|file| *file != new) {
        if let Some(doubt) = from_the_future(file) {
            notes.push(format!("not counted: {doubt}"));
        } else if cluster.is_none() || cluster_of(file) != cluster {
            foreign += 1;
        } else if good == keep {
            remove(file)?;
            notes.push(format!("removed {}", file.display()));
        } else if let Err(damage) = verify(file) {
            notes.push(format!("not counted: {damage}"));
        } else {
            good += 1;
        }
    }
    if foreign > 0 {
        notes.push(format!(
            "kept {foreign} backups that are of another cluster, or name none: remove them when you no longer need them"
        ));
    }
    Ok(notes)
}

fn remove(file: &Path) -> Result<(), CtlError> {
    fs::remove_file(file).map_err(CtlError::file(file, "remove it"))
}

#[cfg(test)]
mod tests {
    use super::super::archive::{Contents, Writer};
    use super::*;

    fn backup_of(path: &Path, cluster: Option<&str>) -> fs::File {
        let (file, mut contents) = (fs::File::create(path).expect("a file"), Contents::default());
        contents.cluster = cluster.map(str::to_owned);
        Writer::begin(&file, &contents, 1).and_then(|writer| writer.end(&contents)).expect("a backup");
        file
    }

    #[test]
    fn a_backup_replaces_only_those_that_name_its_cluster() {
        for (cluster, expected) in [(Some("empty"), [true, true, false]), (None, [true; 3])] {
            let directory = tempfile::tempdir().expect("a directory");
            let [unnamed, good, own, new] = [2001, 2002, 2003, 2004]
                .map(|year| directory.path().join(format!("bifro-{year}0101T020000.000Z.jsonl")));
            for (file, cluster) in [(&unnamed, None), (&good, Some("full")), (&own, cluster), (&new, cluster)] {
                backup_of(file, cluster);
            }
            prune(directory.path(), &new, 1, |_| Ok(())).expect("pruned");
            assert_eq!([&unnamed, &good, &own].map(|file| file.exists()), expected);
            let refusal = newest_of_only_cluster(directory.path()).expect_err("it cannot choose").to_string();
            assert!(refusal.contains("bifro-2002") && refusal.contains("bifro-2004"), "{refusal}");
        }
    }

    #[test]
    fn only_old_backups_and_abandoned_parts_are_removed() {
        let directory = tempfile::tempdir().expect("a directory");
        let (directory, name) = (directory.path(), |year| format!("bifro-{year}0101T020000.000Z.jsonl"));
        let removed = [name(2001), name(2002), name(2003) + ".partial-1"];
        let (good, damaged, foreign) = (name(2005), name(2006), "bifro-by-hand.jsonl".to_owned());
        let kept = [name(2001) + ".gz", name(2004) + ".partial-2", good, damaged, name(2999), foreign];
        let new = next(directory).expect("a name");
        for file in removed.iter().chain(&kept).map(|name| directory.join(name)).chain([new.clone()]) {
            let age = if file.ends_with(&kept[1]) { Duration::ZERO } else { 2 * ABANDONED_AFTER };
            backup_of(&file, Some("ours")).set_modified(SystemTime::now() - age).expect("a file");
        }
        let verify = |file: &Path| if file.ends_with(&kept[3]) { Err(CtlError::Usage("cut".into())) } else { Ok(()) };
        let notes = remove_abandoned(directory).and_then(|()| prune(directory, &new, 2, verify)).expect("removed");
        assert!(notes.len() == 4 && notes[0].contains("future") && notes[1] == "not counted: cut", "{notes:?}");
        assert!(newest(directory).is_err_and(|error| error.to_string().contains("future")));
        assert_eq!(removed.map(|name| directory.join(name).exists()), [false; 3]);
        assert_eq!(kept.map(|name| directory.join(name).exists()), [true; 6]);
        assert!(new.exists() && rest_of(&new) == Some(""));
    }
}
