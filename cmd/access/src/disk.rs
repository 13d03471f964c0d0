//! Replaces, rereads and sets aside the small files of the data directory. All functions block.

use rustix::fs::{Advice, fadvise};
use rustix::io::Errno;
use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// How messages name the command that repairs a data directory.
pub const SALVAGE: &str = "`bifro-uring --salvage` with this node's configuration";

/// Damaged versions of one file that are kept. A further one replaces the last, so a bad disk does not fill up.
const DAMAGED_KEPT_MAX: usize = 5;

/// The path with one more extension.
pub fn beside(path: &Path, extension: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{extension}"));
    name.into()
}

/// Makes the name of a file durable.
pub fn sync_name(path: &Path) -> io::Result<()> {
    File::open(path.parent().unwrap_or(Path::new(".")))?.sync_all()
}

/// Writes a new version of a file. A crash leaves the old version or the new one.
pub fn replace<T>(path: &Path, write: impl FnOnce(&File) -> io::Result<T>) -> io::Result<T> {
    let draft = beside(path, "new");
    let file = OpenOptions::new().create(true).write(true).truncate(true).mode(0o600).open(&draft)?;
    let outcome = write(&file)?;
    file.sync_all()?;
    std::fs::rename(draft, path)?;
    sync_name(path).map(|()| outcome)
}

/// Renames a file to `NAME.damaged-N`, if it exists.
pub fn set_aside(path: &Path) -> io::Result<()> {
    let name = |number| beside(path, &format!("damaged-{number}"));
    let number = (1..DAMAGED_KEPT_MAX).find(|&number| !name(number).exists()).unwrap_or(DAMAGED_KEPT_MAX);
    if path.exists() { std::fs::rename(path, name(number)) } else { Ok(()) }
}

/// Makes the directory `NAME-N` in `dir`, with the first number that is free.
pub fn new_subdirectory(dir: &Path, name: &str) -> io::Result<PathBuf> {
    let mut paths = (1..=u32::MAX).map(|number| dir.join(format!("{name}-{number}")));
    let path = paths.find(|path| !path.exists()).ok_or(ErrorKind::AlreadyExists)?;
    std::fs::create_dir(&path).map(|()| path)
}

/// Opens a file so that reads come from the disk. The kernel's cache would hide damage until the next boot.
pub fn open_uncached(path: &Path) -> io::Result<File> {
    let file = File::open(path)?;
    let _ = fadvise(&file, 0, None, Advice::DontNeed);
    Ok(file)
}

/// Whether a read has failed because the data is gone, and not for lack of rights or descriptors.
pub fn is_loss(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof)
        || Errno::from_io_error(error) == Some(Errno::IO)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_damaged_versions_and_the_newest_are_kept() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("file");
        for version in 1..=9 {
            std::fs::write(&path, [version]).and_then(|()| set_aside(&path)).expect("it can be written");
        }
        let kept = (1..=9).flat_map(|number| std::fs::read(beside(&path, &format!("damaged-{number}"))));
        assert_eq!(Vec::from_iter(kept.flatten()), [1, 2, 3, 4, 9]);
    }
}
