//! Stores [blobs](bifro_core::blob). A shard submits jobs through its [`BlobPort`], and threads run them on a
//! [`BlobDisk`]. Jobs may finish in any order, so a shard runs only one at a time for each blob.

mod files;
mod memory;

pub(crate) use files::BlobFiles;
pub(crate) use memory::MemoryBlobs;

use crate::fatal::Wake;
use bifro_core::blob::{BlobBytes, BlobId};
use crossbeam_queue::SegQueue;
use std::collections::BTreeSet;
use std::io;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;

/// Reads have threads of their own, so that no client waits for a sync.
const READERS: usize = 2;
/// Each write waits for two syncs, and a disk can serve several of them at once.
const WRITERS: usize = 4;

/// Files in the broker, and memory in the simulator. All methods block.
pub(crate) trait BlobDisk: Send + Sync {
    fn has(&self, id: BlobId) -> bool;

    /// `None` if the blob is absent or damaged. A damaged blob is absent afterwards.
    fn read(&self, id: BlobId) -> io::Result<Option<Vec<u8>>>;

    /// The blob is durable after a success, and absent after an error.
    fn write(&self, id: BlobId, bytes: &[u8]) -> io::Result<()>;

    /// A crash may bring the blob back.
    fn remove(&self, id: BlobId) -> io::Result<()>;

    fn list(&self) -> io::Result<Vec<BlobId>>;
}

/// The blobs that the replicas of one shard need.
#[derive(Debug, Default)]
pub struct Marks {
    /// By applied records.
    pub(crate) referenced: BTreeSet<BlobId>,
    /// By entries and snapshots that are not applied yet.
    pub(crate) pinned: BTreeSet<BlobId>,
}

/// The disk, compared with the [`Marks`] of all shards.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Inventory {
    /// The number of files.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// Files that no shard needs.
    pub unmarked: Vec<BlobId>,
    /// Referenced blobs without a file.
    pub missing: BTreeSet<BlobId>,
    /// A pinned blob has no file. It counts as missing once its reference is applied.
    pub lacks_pinned: bool,
}

/// What to do with one blob.
#[derive(Debug)]
pub enum Job {
    /// Reads the blob.
    Read,
    /// Writes the blob, unless it is there. Without bytes, it only looks.
    Store(Option<BlobBytes>),
    /// Removes its file.
    Remove,
}

/// The state of a blob after a [`Job`].
#[derive(Debug, PartialEq, Eq)]
pub enum Found {
    /// It has no file.
    Absent,
    /// It had a file already.
    Present,
    /// Its file is new.
    Written,
    /// Its bytes.
    Read(BlobBytes),
}

/// What the threads for blobs have finished.
#[derive(Debug)]
pub enum Done {
    /// Answers [`BlobPort::submit`].
    Job(BlobId, io::Result<Found>),
    /// Answers [`BlobPort::take_inventory`].
    Inventory(io::Result<Inventory>),
}

fn run(disk: &dyn BlobDisk, id: BlobId, job: Job) -> io::Result<Found> {
    match job {
        Job::Read => Ok(disk.read(id)?.map_or(Found::Absent, |bytes| Found::Read(bytes.into()))),
        Job::Store(_) if disk.has(id) => Ok(Found::Present),
        Job::Store(None) => Ok(Found::Absent),
        Job::Store(Some(bytes)) => disk.write(id, &bytes).map(|()| Found::Written),
        Job::Remove => disk.remove(id).map(|()| Found::Absent),
    }
}

fn take_inventory(disk: &dyn BlobDisk, marks: Vec<Marks>) -> io::Result<Inventory> {
    let (mut inventory, mut pinned) = (Inventory::default(), BTreeSet::new());
    for mut of_shard in marks {
        inventory.missing.append(&mut of_shard.referenced);
        pinned.append(&mut of_shard.pinned);
    }
    for id in disk.list()? {
        inventory.files += 1;
        inventory.bytes += u64::from(id.bytes);
        let is_pinned = pinned.remove(&id);
        if !inventory.missing.remove(&id) && !is_pinned {
            inventory.unmarked.push(id);
        }
    }
    inventory.lacks_pinned = !pinned.is_empty();
    Ok(inventory)
}

/// `None` ends the thread that takes it.
type Task = Option<Box<dyn FnOnce(&dyn BlobDisk) + Send>>;

/// A queue of tasks, and the threads that serve it.
struct Pool {
    sender: Sender<Task>,
    receiver: Arc<Mutex<Receiver<Task>>>,
    threads: Vec<JoinHandle<()>>,
}

impl Pool {
    fn spawn(disk: &Arc<dyn BlobDisk>, name: &str, threads: usize) -> io::Result<Self> {
        let (sender, receiver) = channel::<Task>();
        let mut pool = Self { sender, receiver: Arc::new(Mutex::new(receiver)), threads: Vec::new() };
        for _ in 0..threads {
            let (receiver, disk) = (pool.receiver.clone(), disk.clone());
            let next = move || receiver.lock().unwrap_or_else(PoisonError::into_inner).recv().ok()?;
            let serve = move || std::iter::from_fn(next).for_each(|task| task(&*disk));
            pool.threads.push(std::thread::Builder::new().name(name.to_owned()).spawn(serve)?);
        }
        Ok(pool)
    }
}

impl Drop for Pool {
    fn drop(&mut self) {
        for _ in &self.threads {
            _ = self.sender.send(None);
        }
        // The panic hook has already reported any panic.
        for thread in self.threads.drain(..) {
            _ = thread.join();
        }
    }
}

/// The blobs of a node.
pub(crate) struct BlobStore {
    disk: Arc<dyn BlobDisk>,
    readers: Pool,
    writers: Pool,
    /// The task that [`Self::step`] runs next.
    next: Mutex<Task>,
}

impl BlobStore {
    pub(crate) fn on_threads(disk: Arc<dyn BlobDisk>) -> io::Result<Self> {
        Self::new(disk, READERS, WRITERS)
    }

    /// For the simulator, which calls [`Self::step`].
    pub(crate) fn stepped(disk: Arc<dyn BlobDisk>) -> Self {
        Self::new(disk, 0, 0).expect("no thread is started")
    }

    fn new(disk: Arc<dyn BlobDisk>, readers: usize, writers: usize) -> io::Result<Self> {
        let (readers, writers) =
            (Pool::spawn(&disk, "blob-read", readers)?, Pool::spawn(&disk, "blob-write", writers)?);
        Ok(Self { disk, readers, writers, next: Mutex::default() })
    }

    /// `wake` is called whenever [`BlobPort::poll`] has something new.
    pub(crate) fn port(&self, wake: Wake) -> BlobPort {
        BlobPort { reads: self.readers.sender.clone(), writes: self.writers.sender.clone(), done: Arc::default(), wake }
    }

    /// Whether a stepped store has a job.
    pub(crate) fn has_jobs(&self) -> bool {
        let mut next = self.next.lock().unwrap_or_else(PoisonError::into_inner);
        let take = |pool: &Pool| pool.receiver.lock().unwrap_or_else(PoisonError::into_inner).try_recv().ok()?;
        *next = next.take().or_else(|| take(&self.readers)).or_else(|| take(&self.writers));
        next.is_some()
    }

    /// Runs one job of a stepped store. Returns false if there is none.
    pub(crate) fn step(&self) -> bool {
        let take = || self.next.lock().unwrap_or_else(PoisonError::into_inner).take();
        self.has_jobs() && take().map(|task| task(&*self.disk)).is_some()
    }
}

/// A shard's handle to the [`BlobStore`].
pub struct BlobPort {
    reads: Sender<Task>,
    writes: Sender<Task>,
    done: Arc<SegQueue<Done>>,
    wake: Wake,
}

impl BlobPort {
    /// Queues a job. Reads do not wait behind writes.
    pub fn submit(&self, id: BlobId, job: Job) {
        let queue = if matches!(job, Job::Read | Job::Store(None)) { &self.reads } else { &self.writes };
        self.push(queue, move |disk| Done::Job(id, run(disk, id, job)));
    }

    /// Compares the disk with the marks of all shards.
    pub fn take_inventory(&self, marks: Vec<Marks>) {
        self.push(&self.writes, |disk| Done::Inventory(take_inventory(disk, marks)));
    }

    fn push(&self, queue: &Sender<Task>, work: impl FnOnce(&dyn BlobDisk) -> Done + Send + 'static) {
        let (done, wake) = (self.done.clone(), self.wake.clone());
        // This fails only while the node ends.
        _ = queue.send(Some(Box::new(move |disk| {
            done.push(work(disk));
            wake();
        })));
    }

    /// The next finished job.
    pub fn poll(&self) -> Option<Done> {
        self.done.pop()
    }

    /// Whether [`Self::poll`] would find nothing.
    #[inline]
    pub(crate) fn is_quiet(&self) -> bool {
        self.done.is_empty()
    }
}
