//! Keeps the files that a repair replaces. Only an operator deletes them.
//!
//! ```text
//! data/damaged/repairing/   exists from the moment damage is found until the repair has ended
//! data/damaged/N/           the same directory afterwards, with a REPORT
//! ```
//! A repair that was interrupted learns from the files here what it had begun.

use crate::reading::is_unreadable;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::{Path, PathBuf};

const ALL: &str = "damaged";

/// The directory of the repair in progress.
pub(crate) struct Aside {
    data: PathBuf,
    pub(crate) path: PathBuf,
}

impl Aside {
    pub(crate) fn of(data: &Path) -> Self {
        Self { data: data.to_owned(), path: data.join(ALL).join("repairing") }
    }

    /// From now on, the storage opens only after a repair.
    pub(crate) fn begin(&self) -> io::Result<()> {
        crate::data_dir::make(&self.path)
    }

    /// Whether this repair has kept `name`.
    pub(crate) fn has(&self, name: &str) -> bool {
        self.path.join(name).exists()
    }

    /// Keeps a copy of a file or directory, unless there is one. A missing one is kept as an empty directory.
    pub(crate) fn keep(&self, source: &Path, name: &str) -> io::Result<()> {
        if self.has(name) {
            return Ok(());
        }
        let draft = self.path.join("copy.new");
        remove(&draft)?;
        let mut made = Vec::new();
        if source.exists() { copy(source, &draft, &mut made) } else { fs::create_dir(&draft) }?;
        // Only now, so that the file system can commit all the folders at once.
        made.iter().try_for_each(|path| sync(path))?;
        fs::rename(draft, self.path.join(name))?;
        sync(&self.path)
    }

    /// Ends the repair. Returns where its files are now, unless it has found nothing.
    pub(crate) fn finish(self, report: &[String]) -> io::Result<Option<PathBuf>> {
        let all = self.data.join(ALL);
        if report.is_empty() && fs::remove_dir(&self.path).is_ok() {
            return sync(&all).map(|()| None);
        }
        fs::write(self.path.join("REPORT"), report.join("\n") + "\n")?;
        let kept = all.join((self.finished().max().unwrap_or(0) + 1).to_string());
        fs::rename(&self.path, &kept)?;
        sync(&all).map(|()| Some(kept))
    }

    /// The numbers of the repairs whose files are still there.
    pub(crate) fn finished(&self) -> impl Iterator<Item = u64> + use<> {
        let entries = fs::read_dir(self.data.join(ALL)).into_iter().flatten().flatten();
        entries.filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok().map(u64::from))
    }
}

/// Adds what must still be synced to `made`.
fn copy(from: &Path, to: &Path, made: &mut Vec<PathBuf>) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir(to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            copy(&entry.path(), &to.join(entry.file_name()), made)?;
        }
    } else if never_changes(from) && fs::hard_link(from, to).is_ok() {
        return Ok(());
    } else {
        let mut bytes = Vec::new();
        match File::open(from).and_then(|mut file| file.read_to_end(&mut bytes)) {
            Err(error) if !is_unreadable(&error) => return Err(error),
            // A bad sector must not prevent its own repair.
            _ => fs::write(to, bytes)?,
        }
    }
    made.push(to.to_owned());
    Ok(())
}

/// fjall replaces a keyspace's tables, its versions and `current`, but never writes to them again.
fn never_changes(file: &Path) -> bool {
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let is_version = name.strip_prefix('v').is_some_and(|number| number.parse::<u64>().is_ok());
    is_version || name == "current" || file.parent().is_some_and(|folder| folder.ends_with("tables"))
}

/// Removes a file or directory durably, if it exists.
pub(crate) fn remove(path: &Path) -> io::Result<()> {
    if !path.try_exists()? {
        return Ok(());
    }
    if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) }?;
    path.parent().map_or(Ok(()), sync)
}

pub(crate) fn sync(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}
