//! Unsynced directory changes. A power cut undoes the latest of them, so removed files are kept aside.

use super::raw;
use bifro_core::rng::Prng;
use std::collections::HashMap;
use std::ffi::CString;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// What was done to a directory.
#[derive(Debug)]
enum Step {
    /// A file or directory was created.
    Made(PathBuf),
    /// A file was removed, and is kept at the second path.
    Removed(PathBuf, PathBuf),
    /// An empty directory was removed.
    RemovedDir(PathBuf),
    /// A rename. The file it replaced is kept at the third path.
    Renamed(PathBuf, PathBuf, Option<PathBuf>),
}

/// Which directory entries a sync makes durable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Directories {
    /// Those of the directory that is synced, as POSIX has it: a synced file may lose its name.
    Strict,
    /// All changes up to the last one of the synced file or directory, as with a journal (ext4, XFS).
    Journal,
}

pub(super) struct Names {
    aside: PathBuf,
    kept: u64,
    steps: Vec<Step>,
    directories: Directories,
}

pub(super) fn c_string(path: &Path) -> CString {
    CString::new(path.as_os_str().as_bytes()).expect("paths have no zero in them")
}

fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

fn rename(from: &Path, to: &Path) -> raw::Answer {
    raw::rename(&c_string(from), &c_string(to))
}

impl Step {
    fn names(&self) -> [&Path; 2] {
        match self {
            Self::Made(path) | Self::Removed(path, _) | Self::RemovedDir(path) => [path, path],
            Self::Renamed(from, to, _) => [from, to],
        }
    }

    fn names_mut(&mut self) -> Vec<&mut PathBuf> {
        match self {
            Self::Made(path) | Self::Removed(path, _) | Self::RemovedDir(path) => vec![path],
            Self::Renamed(from, to, _) => vec![from, to],
        }
    }

    /// The file kept aside to undo this step.
    fn kept(&self) -> Option<&Path> {
        match self {
            Self::Removed(_, kept) | Self::Renamed(_, _, Some(kept)) => Some(kept),
            _ => None,
        }
    }

    /// Ignores errors: the file may have gone with its directory.
    fn undo(&self) {
        match self {
            Self::Made(path) if path.is_dir() => drop(std::fs::remove_dir_all(path)),
            Self::Made(path) => drop(raw::unlink(&c_string(path), 0)),
            Self::Removed(path, kept) => drop(rename(kept, path)),
            Self::RemovedDir(path) => drop(raw::make_dir(&c_string(path), 0o755)),
            Self::Renamed(from, to, kept) => {
                rename(to, from);
                if let Some(kept) = kept {
                    rename(kept, to);
                }
            }
        }
    }
}

impl Names {
    pub(super) fn new(aside: PathBuf, directories: Directories) -> Self {
        Self { aside, kept: 0, steps: Vec::new(), directories }
    }

    fn place_aside(&mut self) -> PathBuf {
        self.kept += 1;
        self.aside.join(self.kept.to_string())
    }

    pub(super) fn made(&mut self, path: PathBuf) {
        self.steps.push(Step::Made(path));
    }

    pub(super) fn remove(&mut self, path: PathBuf) -> raw::Answer {
        if path.is_dir() {
            return raw::refuse(libc::EISDIR);
        }
        let kept = self.place_aside();
        let answer = rename(&path, &kept);
        if answer == 0 {
            self.steps.push(Step::Removed(path, kept));
        }
        answer
    }

    pub(super) fn remove_dir(&mut self, path: PathBuf) -> raw::Answer {
        let answer = raw::unlink(&c_string(&path), libc::AT_REMOVEDIR);
        if answer == 0 {
            self.steps.push(Step::RemovedDir(path));
        }
        answer
    }

    pub(super) fn rename(&mut self, from: PathBuf, to: PathBuf) -> raw::Answer {
        let kept = to.is_file().then(|| self.place_aside());
        if let Some(kept) = &kept {
            rename(&to, kept);
        }
        let answer = rename(&from, &to);
        if answer == 0 {
            self.follow(&from, &to);
            self.steps.push(Step::Renamed(from, to, kept));
        } else if let Some(kept) = kept {
            rename(&kept, &to);
        }
        answer
    }

    /// Updates the paths below a renamed directory.
    fn follow(&mut self, from: &Path, to: &Path) {
        for path in self.steps.iter_mut().flat_map(Step::names_mut) {
            if let Ok(rest) = path.strip_prefix(from)
                && !rest.as_os_str().is_empty()
            {
                *path = to.join(rest);
            }
        }
    }

    /// A file or a directory was synced.
    pub(super) fn synced(&mut self, path: &Path, is_dir: bool) {
        let is_concerned =
            |step: &Step| step.names().iter().any(|name| if is_dir { parent(name) == path } else { *name == path });
        let steps = std::mem::take(&mut self.steps);
        let last = steps.iter().rposition(is_concerned);
        for (nth, step) in steps.into_iter().enumerate() {
            let lasts = match self.directories {
                Directories::Strict => is_dir && is_concerned(&step),
                Directories::Journal => last.is_some_and(|last| nth <= last),
            };
            match step.kept() {
                Some(kept) if lasts => drop(raw::unlink(&c_string(kept), 0)),
                _ if lasts => {}
                _ => self.steps.push(step),
            }
        }
    }

    /// Undoes what a power cut takes, and forgets the rest.
    pub(super) fn cut(&mut self, rng: &mut Prng) {
        let mut left: HashMap<PathBuf, usize> = HashMap::new();
        let all = self.steps.len();
        let for_all = if rng.below(3) == 0 { all } else { rng.below(all as u64 + 1) as usize };
        let mut steps = std::mem::take(&mut self.steps);
        while let Some(step) = steps.pop() {
            let at = steps.len();
            let least = match self.directories {
                Directories::Journal => for_all,
                Directories::Strict => *left
                    .entry(parent(step.names()[1]).to_owned())
                    .or_insert_with(|| rng.below(all as u64 + 1) as usize),
            };
            if at < least {
                continue;
            }
            step.undo();
            if let Step::Renamed(from, to, _) = &step {
                let mut earlier = Self { aside: PathBuf::new(), kept: 0, steps, directories: self.directories };
                earlier.follow(to, from);
                steps = earlier.steps;
            }
        }
    }
}
