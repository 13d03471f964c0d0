//! Who can write to a data directory, and why this process cannot.

use rustix::fs::{Access, access};
use rustix::process::{getegid, geteuid};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// What the node writes in place. Other entries, such as a volume's `lost+found`, may belong to anybody.
const WRITTEN: [&str; 3] = ["LOCK", "wal", "kv"];

/// The numbers by which statfs(2) names tmpfs and ramfs.
const IN_MEMORY: [rustix::fs::FsWord; 2] = [0x0102_1994, 0x8584_58f6];

/// Nobody expects these to outlast a reboot, on any file system. They are where people try the broker out.
const TEMPORARY: [&str; 2] = ["/tmp", "/dev/shm"];

/// Whether an existing directory is in memory, where every fsync succeeds at once and stores nothing.
///
/// # Errors
/// The system does not say.
pub fn is_in_memory(dir: &Path) -> io::Result<bool> {
    Ok(IN_MEMORY.contains(&rustix::fs::statfs(dir)?.f_type))
}

/// The cause and the remedy, if `dir` looks as if it were on a disk, but is in memory.
pub fn false_disk(dir: &Path) -> Option<String> {
    let existing = nearest_existing(dir).canonicalize().ok()?;
    let is_temporary = TEMPORARY.iter().any(|root| existing.starts_with(root));
    (!is_temporary && is_in_memory(&existing).ok()?).then(|| {
        format!(
            "the data directory {} is in memory (tmpfs or ramfs), so a reboot loses all acknowledged messages; put \
             node.data_dir on a disk, or accept that with store.durability = \"os\"",
            dir.display()
        )
    })
}

/// `dir` if it exists, otherwise the closest directory above it that does.
pub fn nearest_existing(dir: &Path) -> PathBuf {
    let dir = std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned());
    dir.ancestors().find(|path| path.symlink_metadata().is_ok()).unwrap_or(&dir).to_owned()
}

/// The cause and the remedy, if `dir` cannot be created or written.
pub fn obstacle(dir: &Path) -> Option<String> {
    let existing = nearest_existing(dir);
    let problem = if existing.is_dir() {
        let refused = access(&existing, Access::WRITE_OK | Access::EXEC_OK).err().map(|error| (existing, error.into()));
        let (path, error) = refused.or_else(|| WRITTEN.iter().find_map(|name| first_unwritable(dir.join(name))))?;
        explain(dir, &path, &error)
    } else {
        format!("{} is not a directory; change node.data_dir", existing.display())
    };
    Some(format!("the data directory {} cannot be written: {problem}", dir.display()))
}

/// Searches `path` and everything below it: one start as root leaves files that the usual user cannot write.
fn first_unwritable(path: PathBuf) -> Option<(PathBuf, io::Error)> {
    match access(&path, Access::READ_OK | Access::WRITE_OK).map_err(io::Error::from) {
        Err(error) if error.kind() == io::ErrorKind::NotFound || path.ends_with("lost+found") => None,
        Err(error) => Some((path, error)),
        Ok(()) if path.is_symlink() => None,
        Ok(()) => fs::read_dir(path).ok()?.flatten().find_map(|entry| first_unwritable(entry.path())),
    }
}

fn explain(dir: &Path, path: &Path, error: &io::Error) -> String {
    match (error.kind(), path.metadata()) {
        (io::ErrorKind::ReadOnlyFilesystem, _) => format!(
            "{} is on a read-only file system; mount a writable volume there, change node.data_dir, or keep nothing \
             with --volatile",
            path.display()
        ),
        (io::ErrorKind::PermissionDenied, Ok(found)) => {
            let (user, group) = (geteuid().as_raw(), getegid().as_raw());
            let remedy = match dir.display() {
                shown if !dir.exists() => format!("install -d -o {user} -g {group} '{shown}'"),
                shown if found.uid() == user => format!("chmod -R u+rwX '{shown}'"),
                shown => format!("chown -R {user}:{group} '{shown}'"),
            };
            format!(
                "this process runs as {user}:{group}, and {} belongs to {}:{} with mode {:04o}; change node.data_dir, \
                 or run `{remedy}` as root (Kubernetes: set securityContext.fsGroup)",
                path.display(),
                found.uid(),
                found.gid(),
                found.mode() & 0o7777
            )
        }
        _ => format!("{}: {error}", path.display()),
    }
}

/// Makes root the user that owns `dir`, for good. Then it sees what the node sees, and the node can use its files.
///
/// # Errors
/// The system refuses the change.
pub fn become_owner(dir: &Path) -> io::Result<()> {
    let is_root = geteuid().is_root();
    let Some(owner) = dir.metadata().ok().filter(|found| is_root && found.uid() != 0) else {
        return Ok(());
    };
    let (user, group) = (owner.uid(), owner.gid());
    // Unlike the functions of rustix, these change all threads.
    // SAFETY: the list of groups has the stated length, and lives through the call.
    if unsafe { libc::setgroups(1, &raw const group) == 0 && libc::setgid(group) == 0 && libc::setuid(user) == 0 } {
        return Ok(());
    }
    let error = io::Error::last_os_error();
    Err(io::Error::other(format!(
        "cannot become user {user}, who owns {} ({error}): run this as that user",
        dir.display()
    )))
}
