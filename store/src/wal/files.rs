//! The engine's file system: the operating system's, with four additions.
//! - The manifest learns of each sync, and of each file that is given up.
//! - Tests can inject a failure before each fsync.
//! - An exhausted quota is reported as a full disk, the only case the engine handles.
//! - A write to a rewrite file waits for space on a full disk, and any other failure ends the process. The
//!   engine would drop the tombstones in a failed write, and deleted groups would be back after the next start. Only
//!   the purger writes these files.

use super::error::is_full;
use super::manifest::{FileId, Manifest, Queue, number_of};
use super::shared::Shared;
use raft_engine::env::{DefaultFileSystem, FileSystem, Handle, Permission, WriteExt};
use std::io::{self, Seek, SeekFrom, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

type SystemHandle = <DefaultFileSystem as FileSystem>::Handle;
type SystemWriter = <DefaultFileSystem as FileSystem>::Writer;

/// Between two attempts to write on a full disk.
const RETRY: Duration = Duration::from_millis(100);

/// Files of the log.
pub(super) struct LogFiles {
    system: DefaultFileSystem,
    shared: Arc<Shared>,
    manifest: Arc<Manifest>,
}

impl LogFiles {
    pub(super) fn new(shared: &Arc<Shared>, manifest: Arc<Manifest>) -> Self {
        Self { system: DefaultFileSystem, shared: shared.clone(), manifest }
    }

    fn file(&self, system: SystemHandle, path: &Path) -> LogFile {
        LogFile {
            system: system.into(),
            shared: self.shared.clone(),
            manifest: self.manifest.clone(),
            id: FileId::of(path),
            written: AtomicU64::new(0),
        }
    }

    fn give_up(&self, path: &Path) -> io::Result<()> {
        FileId::of(path).map_or(Ok(()), |file| self.manifest.set_purged(file))
    }
}

/// An open file.
pub(super) struct LogFile {
    system: Arc<SystemHandle>,
    shared: Arc<Shared>,
    manifest: Arc<Manifest>,
    /// `None` for a file that waits to be reused.
    id: Option<FileId>,
    /// The writer's offset.
    written: AtomicU64,
}

impl LogFile {
    fn try_sync(&self) -> io::Result<()> {
        if let Some(probe) = &self.shared.config.sync_probe {
            probe()?;
        }
        self.system.sync()?;
        if let Some(id) = self.id {
            self.manifest.set_synced(id, self.written.load(Ordering::Relaxed));
        }
        Ok(())
    }
}

impl Handle for LogFile {
    fn truncate(&self, offset: usize) -> io::Result<()> {
        Handle::truncate(&*self.system, offset)
    }

    fn file_size(&self) -> io::Result<usize> {
        self.system.file_size()
    }

    fn sync(&self) -> io::Result<()> {
        match self.try_sync() {
            // The engine would panic, file by file, in its destructor.
            Err(error) if self.shared.is_closing() => {
                self.shared.die(&format!("write-ahead log: closing a file failed: {error}"));
                Ok(())
            }
            // It would also panic after a failed start or write, and a second panic aborts the process silently.
            Err(error) if !self.shared.is_open() || std::thread::panicking() => {
                self.shared.die(&format!("write-ahead log: syncing a file failed: {error}"));
                Ok(())
            }
            synced => synced,
        }
    }
}

/// Writes a file from one place on.
pub(super) struct LogWriter {
    system: SystemWriter,
    file: Arc<LogFile>,
}

impl LogWriter {
    /// Records the writer's offset.
    fn at(&self, offset: u64) -> u64 {
        self.file.written.store(offset, Ordering::Relaxed);
        offset
    }
}

impl Write for LogWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Self { system, file } = self;
        let written =
            write_or_wait(&file.shared, file.id.is_some_and(|id| id.queue == Queue::Rewrite), || system.write(bytes))?;
        let offset = self.system.stream_position()?;
        self.at(offset);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.system.flush()
    }
}

impl Seek for LogWriter {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.system.seek(to).map(|offset| self.at(offset))
    }
}

impl WriteExt for LogWriter {
    fn truncate(&mut self, offset: usize) -> io::Result<()> {
        self.system.truncate(offset)?;
        self.at(offset as u64);
        Ok(())
    }

    fn allocate(&mut self, offset: usize, bytes: usize) -> io::Result<()> {
        self.system.allocate(offset, bytes)
    }
}

/// Runs `write`, and reports a full disk in the form the engine recognises. The purger waits for space instead.
fn write_or_wait<T>(shared: &Shared, is_rewritten: bool, mut write: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let is_purging = is_rewritten && shared.is_open();
    let mut waits = false;
    loop {
        match write() {
            Err(error) if is_full(&error) && is_purging && !shared.is_stopping() && !shared.is_dead() => {
                if !waits {
                    tracing::warn!(%error, "old log files cannot be cleared because the disk is full; this is retried until there is \
                         space");
                    shared.metrics.wal_purge_failures.add(1);
                }
                waits = true;
                std::thread::park_timeout(RETRY);
            }
            Err(error) if is_full(&error) => return Err(io::Error::new(io::ErrorKind::StorageFull, "nospace")),
            Err(error) if is_purging => {
                shared.die(&format!("write-ahead log: a rewritten file cannot be written: {error}"));
                return Err(error);
            }
            done => return done,
        }
    }
}

impl FileSystem for LogFiles {
    type Handle = LogFile;
    type Reader = <DefaultFileSystem as FileSystem>::Reader;
    type Writer = LogWriter;

    fn create<P: AsRef<Path>>(&self, path: P) -> io::Result<LogFile> {
        let path = path.as_ref();
        let is_rewritten = number_of(path, ".rewrite").is_some();
        let system = write_or_wait(&self.shared, is_rewritten, || self.system.create(path))?;
        Ok(self.file(system, path))
    }

    fn open<P: AsRef<Path>>(&self, path: P, permission: Permission) -> io::Result<LogFile> {
        Ok(self.file(self.system.open(path.as_ref(), permission)?, path.as_ref()))
    }

    fn delete<P: AsRef<Path>>(&self, path: P) -> io::Result<()> {
        self.give_up(path.as_ref())?;
        self.system.delete(path)
    }

    fn rename<P: AsRef<Path>>(&self, from: P, to: P) -> io::Result<()> {
        self.give_up(from.as_ref())?;
        self.system.rename(from, to)
    }

    fn new_reader(&self, handle: Arc<LogFile>) -> io::Result<Self::Reader> {
        self.system.new_reader(handle.system.clone())
    }

    fn new_writer(&self, handle: Arc<LogFile>) -> io::Result<Self::Writer> {
        Ok(LogWriter { system: self.system.new_writer(handle.system.clone())?, file: handle })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wal::WalConfig;
    use std::sync::Mutex;

    fn shared() -> (Arc<Shared>, Arc<Mutex<Vec<String>>>) {
        let reasons = Arc::<Mutex<Vec<String>>>::default();
        let noted = reasons.clone();
        let fatal: crate::fatal::Fatal =
            Arc::new(move |reason| noted.lock().expect("not poisoned").push(reason.to_owned()));
        (Arc::new(Shared::new(WalConfig::default(), fatal)), reasons)
    }

    #[test]
    fn on_a_full_disk_or_without_quota_the_purger_waits_and_everybody_else_is_told_that_it_is_full() {
        for code in [libc::ENOSPC, libc::EDQUOT] {
            let (shared, reasons) = shared();
            shared.set_open();
            let full = || Err::<(), _>(io::Error::from_raw_os_error(code));
            let said = write_or_wait(&shared, false, full).expect_err("it is full");
            // The engine looks for this word.
            assert_eq!((said.kind(), said.to_string()), (io::ErrorKind::StorageFull, "nospace".to_owned()));
            let mut attempts = 0;
            let after_some = || {
                attempts += 1;
                if attempts < 3 { full() } else { Ok(()) }
            };
            write_or_wait(&shared, true, after_some).expect("there is space in the end");
            assert_eq!(attempts, 3);
            shared.stop();
            assert!(write_or_wait(&shared, true, full).is_err(), "who stops does not wait");
            assert_eq!(*reasons.lock().expect("not poisoned"), [""; 0]);
        }
    }

    #[test]
    fn a_rewritten_file_that_cannot_be_written_ends_the_process() {
        let (shared, reasons) = shared();
        let broken = || Err::<(), _>(io::Error::other("the device is gone"));
        assert!(
            write_or_wait(&shared, true, broken).is_err() && !shared.is_dead(),
            "at the start it is refused in words"
        );
        shared.set_open();
        assert!(write_or_wait(&shared, true, broken).is_err() && shared.is_dead());
        assert!(reasons.lock().expect("not poisoned")[0].contains("the device is gone"));
    }
}
