//! How much of the disk is in use, and how much is free.

use super::{Disk, Target, on_disk, path_of_fd};
use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;

/// The unit of `st_blocks`.
const BLOCK_BYTES: u64 = 512;

impl Disk {
    fn used_bytes(&self, target: Target) -> u64 {
        let (mut blocks, mut dirs) = (HashMap::new(), vec![self.root.clone()]);
        while let Some(dir) = dirs.pop() {
            for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
                match entry.metadata() {
                    Ok(found) if found.is_dir() => dirs.push(entry.path()),
                    Ok(found) if target.is(&entry.path()) => drop(blocks.insert(found.ino(), found.blocks())),
                    _ => {}
                }
            }
        }
        // A deleted file keeps its blocks while it is open.
        for (&fd, &inode) in &self.open {
            if !blocks.contains_key(&inode)
                && let Ok(found) = std::fs::metadata(format!("/proc/self/fd/{fd}"))
                && found.ino() == inode
                && target.is(&path_of_fd(fd))
            {
                blocks.insert(inode, found.blocks());
            }
        }
        blocks.values().sum::<u64>() * BLOCK_BYTES
    }
}

/// The bytes that these files occupy.
pub fn used_bytes(target: Target) -> u64 {
    on_disk(|disk| Some(disk.used_bytes(target))).unwrap_or(0)
}

/// Sets the size from which [`free_bytes`] is computed. Writes beyond it still succeed.
pub fn set_capacity(bytes: u64) {
    on_disk(|disk| disk.capacity.replace(bytes));
}

/// What `statvfs` reports as free. `None` leaves the answer to the real file system.
pub fn free_bytes() -> Option<u64> {
    on_disk(|disk| {
        if disk.injector.is_seen_to_be_full() {
            return Some(0);
        }
        Some(disk.capacity?.saturating_sub(disk.used_bytes(Target::Any)))
    })
}
