//! A node's data directory, with its exclusive lock and its format check.
//!
//! ```text
//! data/LOCK      held by flock while the process lives; contains its process id
//! data/FORMAT    "bifro-uring data format N"
//! data/wal/      the write-ahead log          data/kv/      the key-value base
//! data/WITNESS   what the log must contain    data/damaged/ the files that repairs have replaced
//! data/blobs/    large payloads
//! ```

use bifro_core::version::FeatureLevel;
use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

/// The format of a new directory, and of an older one after `finish-upgrade`.
///
/// Raise it for data that the previous release could misread. Write such data only if [`Format::number`] allows it,
/// and in a cluster only if the lowest feature level is [`FeatureLevel::NEWEST`].
pub const FORMAT: u32 = 3;

/// The newest format that the previous release reads. A node gives it to an older directory when it starts.
pub const START_FORMAT: u32 = 3;

/// The format of the releases up to 0.3. Only tests still write it, to get data for the conversion.
pub const FIRST_FORMAT: u32 = 1;

/// The text before the number in the marker file.
const FORMAT_PREFIX: &str = "bifro-uring data format ";

/// Why a data directory cannot be used. Nothing in it was changed.
#[derive(Debug, thiserror::Error)]
pub enum DataDirError {
    /// Another process holds the lock.
    #[error(
        "the data directory {path} is in use by process {holder}: stop that process, or give this node another [node] data_dir"
    )]
    Locked {
        /// The directory.
        path: PathBuf,
        /// Process id the holder wrote, or "unknown".
        holder: String,
    },
    /// A newer version wrote the directory.
    #[error("the data directory {path} has format {found}, this version reads up to {FORMAT}: start the newer version")]
    Newer {
        /// The directory.
        path: PathBuf,
        /// The format found.
        found: u32,
    },
    /// The marker file was not written by this program.
    #[error(
        "{path} is not a data directory of bifro-uring (its FORMAT file says {found:?}): choose another [node] \
         data_dir"
    )]
    Foreign {
        /// The directory.
        path: PathBuf,
        /// The start of the marker file's content.
        found: String,
    },
    /// There is data but no marker.
    #[error("{path} holds files but no FORMAT marker: choose an empty directory, or restore the marker")]
    Unmarked {
        /// The directory.
        path: PathBuf,
    },
    /// A file operation failed.
    #[error("cannot {action} {path}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The path it was applied to.
        path: PathBuf,
        /// The underlying error.
        #[source]
        source: io::Error,
    },
}

/// The contents of the marker file.
pub fn marker_text(format: u32) -> String {
    format!("{FORMAT_PREFIX}{format}\n")
}

/// The format of an open directory. The default is for a node without files.
#[derive(Debug)]
pub struct Format {
    number: AtomicU32,
    dir: Mutex<Option<PathBuf>>,
}

impl Default for Format {
    fn default() -> Self {
        Self { number: FORMAT.into(), dir: Mutex::default() }
    }
}

impl Format {
    /// Nothing that needs a higher number may be written.
    pub fn number(&self) -> u32 {
        self.number.load(Ordering::Acquire)
    }

    /// The level of a node with this directory.
    pub fn level(&self) -> FeatureLevel {
        if self.number() < FORMAT { FeatureLevel::V0_6 } else { FeatureLevel::V0_6_FINISHED }
    }

    /// Changes the marker. The number changes only when that is durable. Only tests lower it, for an empty directory.
    ///
    /// # Errors
    /// If the marker cannot be written.
    pub fn set(&self, number: u32) -> io::Result<()> {
        let dir = self.dir.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(dir) = &*dir
            && number != self.number()
        {
            write_marker(dir, number)?;
        }
        self.number.store(number, Ordering::Release);
        Ok(())
    }
}

/// A locked data directory. The lock is released on drop, or when the process exits.
#[derive(Debug)]
pub struct DataDir {
    path: PathBuf,
    lock: File,
    pub(crate) format: Arc<Format>,
}

impl Drop for DataDir {
    fn drop(&mut self) {
        // Closing is not enough while a child process that is being started has a copy of the descriptor.
        let _ = self.lock.unlock();
    }
}

impl DataDir {
    /// Creates the directory if necessary, locks it and checks its format.
    ///
    /// # Errors
    /// See [`DataDirError`].
    pub fn open(path: &Path) -> Result<Self, DataDirError> {
        let io = |action, path: &Path| {
            let path = path.to_owned();
            move |source| DataDirError::Io { action, path, source }
        };
        make(path).map_err(io("create", path))?;
        let lock_path = path.join("LOCK");
        let options = OpenOptions::new().read(true).write(true).create(true).truncate(false).clone();
        let mut lock = options.open(&lock_path).map_err(io("open", &lock_path))?;
        match lock.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let mut holder = String::new();
                let read = lock.read_to_string(&mut holder).is_ok() && !holder.trim().is_empty();
                let holder = if read { holder.trim().to_owned() } else { "unknown".to_owned() };
                return Err(DataDirError::Locked { path: path.to_owned(), holder });
            }
            Err(TryLockError::Error(source)) => return Err(io("lock", &lock_path)(source)),
        }
        let format = Arc::new(Format { number: check_format(path)?.into(), dir: Some(path.to_owned()).into() });
        // A killed process may have renamed the marker without a sync.
        File::open(path).and_then(|dir| dir.sync_all()).map_err(io("sync", path))?;
        let process = std::process::id();
        lock.set_len(0).and_then(|()| lock.rewind()).map_err(io("write", &lock_path))?;
        writeln!(lock, "{process}").map_err(io("write", &lock_path))?;
        Ok(Self { path: path.to_owned(), lock, format })
    }

    /// The path of the directory.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

/// Creates the directory and its missing parents, and syncs their entries so that they survive a power cut.
pub(crate) fn make(path: &Path) -> io::Result<()> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let missing: Vec<_> = path.ancestors().take_while(is_missing).collect();
    std::fs::create_dir_all(path)?;
    for made in missing {
        let above = made.parent().filter(|above| !above.as_os_str().is_empty()).unwrap_or(Path::new("."));
        // A directory that is writable but not readable cannot be synced.
        if let Ok(names) = File::open(above) {
            names.sync_all()?;
        }
    }
    Ok(())
}

/// Rejects a foreign or newer format, and marks a new directory. The marker is written and synced before any data.
fn check_format(path: &Path) -> Result<u32, DataDirError> {
    let marker = path.join("FORMAT");
    let io = |action| {
        let path = marker.clone();
        move |source| DataDirError::Io { action, path, source }
    };
    let text = match std::fs::read(&marker) {
        Ok(text) => String::from_utf8_lossy_owned(text),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            if path.join("wal").exists() || path.join("kv").exists() {
                return Err(DataDirError::Unmarked { path: path.to_owned() });
            }
            return write_marker(path, FORMAT).map(|()| FORMAT).map_err(io("write"));
        }
        Err(error) => return Err(io("read")(error)),
    };
    match text.strip_prefix(FORMAT_PREFIX).and_then(|number| number.trim().parse::<u32>().ok()) {
        Some(found) if found > FORMAT => Err(DataDirError::Newer { path: path.to_owned(), found }),
        Some(found) => Ok(found),
        None => Err(DataDirError::Foreign { path: path.to_owned(), found: text.chars().take(40).collect() }),
    }
}

fn write_marker(path: &Path, format: u32) -> io::Result<()> {
    replace(path, "FORMAT", &marker_text(format))
}

/// Replaces a file by renaming, so that a crash cannot leave a partial file.
pub(crate) fn replace(dir: &Path, name: &str, text: &str) -> io::Result<()> {
    let draft = dir.join(format!("{name}.new"));
    let mut file = File::create(&draft)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    std::fs::rename(&draft, dir.join(name))?;
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(result: Result<DataDir, DataDirError>) -> String {
        result.expect_err("refused").to_string()
    }

    #[test]
    fn a_second_holder_is_told_who_has_the_directory_and_what_to_do() {
        let dir = tempfile::tempdir().expect("a directory");
        let held = DataDir::open(dir.path()).expect("free");
        let said = message(DataDir::open(dir.path()));
        assert!(said.contains(&format!("in use by process {}", std::process::id())), "{said}");
        assert!(said.contains("data_dir"), "{said}");
        drop(held);
        DataDir::open(dir.path()).expect("free again");
    }

    #[test]
    fn a_directory_is_made_with_those_above_it() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("var/lib/bifro");
        drop(DataDir::open(&path).expect("made"));
        drop(DataDir::open(&path).expect("there"));
        std::fs::write(dir.path().join("file"), b"").expect("written");
        assert!(message(DataDir::open(&dir.path().join("file/data"))).contains("create"));
    }

    #[test]
    fn a_newer_format_is_refused_and_left_alone() {
        let dir = tempfile::tempdir().expect("a directory");
        drop(DataDir::open(dir.path()).expect("free"));
        let newer = format!("{FORMAT_PREFIX}{}\n", FORMAT + 1);
        std::fs::write(dir.path().join("FORMAT"), &newer).expect("written");
        assert!(message(DataDir::open(dir.path())).contains("start the newer version"));
        assert_eq!(std::fs::read_to_string(dir.path().join("FORMAT")).expect("there"), newer);
    }

    #[test]
    fn foreign_markers_and_unmarked_data_are_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(dir.path().join("FORMAT"), b"mosquitto\xff").expect("written");
        assert!(message(DataDir::open(dir.path())).contains("not a data directory of bifro-uring"));
        std::fs::remove_file(dir.path().join("FORMAT")).expect("there");
        std::fs::create_dir(dir.path().join("wal")).expect("created");
        assert!(message(DataDir::open(dir.path())).contains("no FORMAT marker"));
    }
}
