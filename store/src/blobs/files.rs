//! One file for each blob. It holds only the payload, because its name has the size and the checksum.
//!
//! ```text
//! data/blobs/ID            complete and synced
//! data/blobs/new/ID        being written; a start deletes it
//! data/damaged/blobs/ID    did not match its name; only an operator deletes it
//! ```

use super::BlobDisk;
use crate::aside;
use crate::data_dir::{self, DataDir};
use crate::reading::{ReadRate, is_unreadable};
use crate::wal::{Durability, WalConfig, free_bytes};
use bifro_core::blob::BlobId;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// A large file is synced in steps of this size, so that a sync of the log never waits behind all of it.
const SYNC_BYTES: usize = 4 << 20;

pub(crate) struct BlobFiles {
    data: PathBuf,
    dir: PathBuf,
    /// The lock keeps a writer from using the folders before their maker has synced them.
    drafts: Mutex<PathBuf>,
    /// Blobs have the durability and the reserve of the log.
    log: WalConfig,
}

impl BlobFiles {
    pub(crate) fn open(data: &DataDir, log: WalConfig) -> io::Result<Self> {
        let dir = data.path().join("blobs");
        aside::remove(&dir.join("new"))?;
        // A killed process may have renamed a file without a sync.
        if dir.exists() {
            aside::sync(&dir)?;
        }
        Ok(Self { data: data.path().to_owned(), drafts: dir.join("new").into(), dir, log })
    }

    fn path(&self, id: BlobId) -> PathBuf {
        self.dir.join(id.to_string())
    }

    /// Reads all blobs, to find the damaged ones while other nodes still have good copies.
    pub(crate) fn scan(&self, pace: &ReadRate) {
        // Any other error concerns the process and not the file, and the next scan tries again.
        for id in self.list().unwrap_or_default() {
            if self.read_at(pace, id).is_err() {
                break;
            }
        }
    }

    fn read_at(&self, pace: &ReadRate, id: BlobId) -> io::Result<Option<Vec<u8>>> {
        let (path, mut bytes) = (self.path(id), Vec::new());
        let read = pace.open(&path).and_then(|file| {
            bytes.reserve_exact(id.size() + 1);
            file.take(u64::from(id.bytes) + 1).read_to_end(&mut bytes)
        });
        match read {
            Ok(_) if id.matches(&bytes) => Ok(Some(bytes)),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) if !is_unreadable(&error) => Err(error),
            _ => self.set_aside(id).map(|()| None),
        }
    }

    fn set_aside(&self, id: BlobId) -> io::Result<()> {
        let kept_in = self.data.join("damaged/blobs");
        tracing::error!(
            "{} is damaged. It is moved to {}, and fetched again if another node has it; check the disk",
            self.path(id).display(),
            kept_in.display()
        );
        fs::create_dir_all(&kept_in)?;
        fs::rename(self.path(id), kept_in.join(id.to_string()))
    }

    fn write_through(&self, draft: &Path, id: BlobId, bytes: &[u8]) -> io::Result<()> {
        let (mut file, syncs) = (File::create(draft)?, self.log.durability == Durability::Fsync);
        for part in bytes.chunks(SYNC_BYTES) {
            file.write_all(part)?;
            if syncs {
                file.sync_data()?;
            }
        }
        fs::rename(draft, self.path(id))?;
        if syncs { aside::sync(&self.dir) } else { Ok(()) }
    }
}

impl BlobDisk for BlobFiles {
    fn has(&self, id: BlobId) -> bool {
        self.path(id).metadata().is_ok_and(|file| file.len() == u64::from(id.bytes))
    }

    fn read(&self, id: BlobId) -> io::Result<Option<Vec<u8>>> {
        self.read_at(&ReadRate::default(), id)
    }

    fn write(&self, id: BlobId, bytes: &[u8]) -> io::Result<()> {
        // The log goes on until half of the reserve is left, and has to record the deletions that free space.
        let free = self.log.space_probe.as_ref().map_or_else(|| free_bytes(&self.data), |probe| probe())?;
        if free < self.log.reserve_bytes / 8 * 5 + u64::from(id.bytes) {
            return Err(ErrorKind::StorageFull.into());
        }
        let draft = {
            let drafts = self.drafts.lock().unwrap_or_else(PoisonError::into_inner);
            data_dir::make(&drafts)?;
            drafts.join(id.to_string())
        };
        let written = self.write_through(&draft, id, bytes);
        if written.is_err() {
            // The failure came before or after the rename, so either file may exist.
            _ = fs::remove_file(&draft);
            _ = self.remove(id);
        }
        written
    }

    fn remove(&self, id: BlobId) -> io::Result<()> {
        fs::remove_file(self.path(id))
            .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })
    }

    fn list(&self) -> io::Result<Vec<BlobId>> {
        if !self.dir.try_exists()? {
            return Ok(Vec::new());
        }
        let parse = |entry: fs::DirEntry| BlobId::parse(entry.file_name().to_str()?);
        fs::read_dir(&self.dir)?.filter_map(|entry| entry.map(parse).transpose()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAYLOAD: &[u8] = b"firmware";

    fn with_one_blob(dir: &Path) -> (DataDir, BlobFiles, BlobId) {
        let data = DataDir::open(dir).expect("a directory");
        let (files, id) =
            (BlobFiles::open(&data, WalConfig::default()).expect("it opens"), BlobId::of([1, 2], PAYLOAD));
        files.write(id, PAYLOAD).expect("there is room");
        (data, files, id)
    }

    #[test]
    fn a_start_keeps_complete_files_and_deletes_drafts() {
        let dir = tempfile::tempdir().expect("a directory");
        let (data, _, id) = with_one_blob(dir.path());
        fs::write(dir.path().join("blobs/new/draft"), "half").expect("a file");
        let files = BlobFiles::open(&data, WalConfig::default()).expect("it opens");
        assert_eq!((files.list().ok(), files.read(id).ok()), (Some(vec![id]), Some(Some(PAYLOAD.to_vec()))));
        assert!(!dir.path().join("blobs/new").exists());
    }

    #[test]
    fn the_scan_moves_a_changed_short_or_long_file_aside() {
        for damaged in ["firmwarf", "firm", "firmware!"] {
            let dir = tempfile::tempdir().expect("a directory");
            let (_data, files, id) = with_one_blob(dir.path());
            fs::write(files.path(id), damaged).expect("a file");
            files.scan(&ReadRate::default());
            assert_eq!((files.list().ok(), files.read(id).ok()), (Some(Vec::new()), Some(None)));
            assert_eq!(
                fs::read_to_string(dir.path().join(format!("damaged/blobs/{id}"))).expect("it is kept"),
                damaged
            );
        }
    }

    #[test]
    fn a_blob_leaves_room_for_the_log() {
        let dir = tempfile::tempdir().expect("a directory");
        let data = DataDir::open(dir.path()).expect("a directory");
        let log = WalConfig {
            reserve_bytes: 800,
            space_probe: Some(std::sync::Arc::new(|| Ok(507))),
            ..WalConfig::default()
        };
        let files = BlobFiles::open(&data, log).expect("it opens");
        let write = |payload| files.write(BlobId::of([1, 2], payload), payload).map_err(|error| error.kind());
        assert_eq!([write(PAYLOAD), write(&PAYLOAD[1..])], [Err(ErrorKind::StorageFull), Ok(())]);
    }
}
