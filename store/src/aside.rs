//! Keeps the files that a repair replaces. Only an operator deletes them.
//!
//! ```text
//! data/damaged/repairing/   exists from the moment damage is found until the repair has ended
//! data/damaged/N/           the same directory afterwards, with a REPORT
//! ```
//! A repair that was interrupted learns from the files here what it had begun.

use std::fs::{self, File};
use std::io;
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
        if source.exists() { copy(source, &draft) } else { fs::create_dir(&draft) }?;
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

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir(to)?;
        for entry in fs::read_dir(from)? {
            let entry = entry?;
            copy(&entry.path(), &to.join(entry.file_name()))?;
        }
        return sync(to);
    }
    // Tables never change, so a second name is enough.
    if from.parent().is_some_and(|folder| folder.ends_with("tables")) && fs::hard_link(from, to).is_ok() {
        return Ok(());
    }
    fs::write(to, fs::read(from)?)?;
    sync(to)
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
