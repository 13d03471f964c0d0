//! The blocking side of the engine: jobs for the base, and their runner.
//!
//! Reads for clients have several threads, and wait for nothing else. Commits have several too, and a space always uses
//! the same one. So do the merges of large spaces. Transfers share one with the reads in the background. In the
//! simulator, jobs wait for [`JobRunner::step`].

use super::base::{Commit, KvBase, KvInstall, Page, Scan, SpaceId};
use super::error::KvError;
use super::scans;
use super::transfer::{InstallStep, KvSnapshot, Transfer, install_piece, read_piece};
use super::write_buffer::WriteBuffer;
use crate::fatal::{Fatal, Wake, panic_message};
use crate::parker::Parker;
use bifro_core::span::Priority;
use crossbeam_queue::SegQueue;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// A shard's queue of finished jobs. Bounded by the jobs its spaces may have outstanding.
pub(super) struct DoneQueue {
    pub(super) done: SegQueue<KvDone>,
    pub(super) wake: Wake,
}

/// What is to be done for a space.
pub(super) enum Work {
    Scan { request: u64, scans: Arc<[Scan]>, priority: Priority },
    Commit { buffer: Arc<WriteBuffer>, applied: u64, meta: Arc<[u8]>, rests: bool, opens_view: bool },
    Compact,
    Merge,
    Drop,
    ReadSnapshot { request: u64, snapshot: KvSnapshot, from: Vec<u8>, bytes_max: usize },
    Install { request: u64, step: InstallStep },
    Abandon { install: Box<dyn KvInstall> },
}

/// A job.
struct Job {
    space: SpaceId,
    work: Work,
    /// The space's finished commits. A read reports how many of them it is sure to have seen.
    commits: Arc<AtomicU64>,
    done_queue: Arc<DoneQueue>,
}

/// A finished job, to be given to [`super::KvSpace::complete`] of its space.
pub struct KvDone {
    /// The job's space. If that was dropped meanwhile, discard the result.
    pub space: SpaceId,
    /// Commits that were finished before it began; for a commit, itself included.
    pub(super) commits: u64,
    pub(super) answer: Answer,
}

impl KvDone {
    /// The result, if this job was a [`super::KvShard::drop_space`].
    pub fn dropped(&self) -> Option<Result<(), KvError>> {
        match &self.answer {
            Answer::Dropped { result } => Some(result.clone()),
            _ => None,
        }
    }
}

pub(super) enum Answer {
    Scanned { request: u64, result: Result<Vec<Page>, KvError> },
    Committed { result: Result<Option<KvSnapshot>, KvError>, took: Duration, is_rested: bool },
    Dropped { result: Result<(), KvError> },
    Transfer(Transfer),
}

impl Job {
    fn queue<'a>(&self, queues: &'a Queues) -> &'a Queue {
        match self.work {
            Work::Scan { priority: Priority::Urgent | Priority::Bulk, .. } => {
                &queues.reads[queues.reads_begun.fetch_add(1, Ordering::Relaxed) % queues.reads.len()]
            }
            Work::Commit { .. } | Work::Compact | Work::Drop => {
                &queues.commits[self.space.0 as usize % queues.commits.len()]
            }
            Work::Merge => &queues.merges[self.space.0 as usize % queues.merges.len()],
            Work::Scan { .. } | Work::ReadSnapshot { .. } | Work::Install { .. } | Work::Abandon { .. } => {
                &queues.transfers
            }
        }
    }

    fn run(self, base: &dyn KvBase, queues: &Queues) {
        let Self { space, work, commits, done_queue } = self;
        let merge = || Self { space, work: Work::Merge, commits: commits.clone(), done_queue: done_queue.clone() };
        // Loaded before the read, so the result is at least this new.
        let mut seen = commits.load(Ordering::Acquire);
        let answer = match work {
            Work::Scan { request, scans, .. } => {
                Answer::Scanned { request, result: guarded(base, || scans::read(base, space, &scans)) }
            }
            Work::Commit { buffer, applied, meta, rests, opens_view } => {
                let started = Instant::now();
                let changes = Box::new(buffer.range(b"", None));
                let commit = Commit { changes, bytes: buffer.bytes(), applied, meta: &meta, rests };
                let result = guarded(base, || base.commit(space, commit));
                if result.is_ok() {
                    seen = commits.fetch_add(1, Ordering::AcqRel) + 1;
                    if base.wants_merge(space) {
                        queues.push(merge());
                    }
                }
                let view = |()| guarded(base, || opens_view.then(|| base.view(space)).transpose());
                let is_rested = rests && !base.is_reclaim_postponed(space);
                Answer::Committed { result: result.and_then(view), took: started.elapsed(), is_rested }
            }
            Work::Compact => {
                if let Err(error) = guarded(base, || base.compact(space)) {
                    tracing::warn!(%space, %error, "replaced records stay on the disk until a later compaction");
                }
                return;
            }
            // A stop does not wait for merges. The first commit after the start asks for them again.
            Work::Merge if queues.stopping.load(Ordering::Acquire) => return,
            Work::Merge => {
                match guarded(base, || base.merge(space)) {
                    Ok(true) => queues.push(merge()),
                    Ok(false) => {}
                    Err(error) => tracing::warn!(%space, %error, "a compaction has failed, and is tried again later"),
                }
                return;
            }
            Work::Drop => Answer::Dropped { result: guarded(base, || base.drop_space(space)) },
            Work::ReadSnapshot { request, snapshot, from, bytes_max } => {
                let result = guarded(base, || read_piece(&*snapshot, from, bytes_max));
                Answer::Transfer(Transfer::Read { request, snapshot, result })
            }
            Work::Install { request, step } => {
                let result = guarded(base, || install_piece(base, space, step));
                Answer::Transfer(Transfer::Installed { request, result })
            }
            Work::Abandon { install } => return drop(install),
        };
        done_queue.done.push(KvDone { space, commits: seen, answer });
        (done_queue.wake)();
    }
}

/// Turns a panic of the base into an error for the waiting shard.
fn guarded<T>(base: &dyn KvBase, run: impl FnOnce() -> Result<T, KvError>) -> Result<T, KvError> {
    catch_unwind(AssertUnwindSafe(run))
        .unwrap_or_else(|panic| Err(KvError::Panicked(panic_message(&*panic).to_owned())))
        .inspect_err(|error| base.report(error))
}

/// How often the base is asked whether it still works.
const WATCH_INTERVAL: Duration = Duration::from_secs(1);
/// A commit that takes this long is logged, and again whenever its duration has doubled.
const LONG: Duration = Duration::from_secs(30);

/// Polls the base for failure. Once its worker has died, a commit may block forever, and an idle node would not notice.
fn watch(queues: &Queues, base: &dyn KvBase, fatal: &Fatal) {
    let mut jobs = vec![(0, Instant::now(), LONG); queues.commits.len()];
    while !queues.stopped.load(Ordering::Acquire) {
        if let Err(error) = guarded(base, || base.check()) {
            return fatal(&format!("{error}; {}", error.advice()));
        }
        for (queue, (job, since, patience)) in queues.commits.iter().zip(&mut jobs) {
            let current = queue.progress.load(Ordering::Relaxed);
            if current != *job {
                (*job, *since, *patience) = (current, Instant::now(), LONG);
            } else if current % 2 == 1 && since.elapsed() >= *patience {
                *patience *= 2;
                tracing::warn!(
                    seconds = since.elapsed().as_secs(),
                    "a checkpoint takes very long, so the log and the memory use grow: the disk is slow or does not \
                     respond"
                );
            }
        }
        queues.watch.sleep(WATCH_INTERVAL, || queues.stopped.load(Ordering::Acquire));
    }
}

/// A queue of jobs with one runner.
#[derive(Default)]
struct Queue {
    jobs: SegQueue<Job>,
    parker: Parker,
    /// Counts the beginnings and the ends of jobs: odd while the runner is at one.
    progress: AtomicU64,
}

/// What runner and engine share.
#[derive(Default)]
struct Queues {
    /// At least one. They take turns.
    reads: Vec<Queue>,
    reads_begun: AtomicUsize,
    /// At least one.
    commits: Vec<Queue>,
    /// One for each of `commits`.
    merges: Vec<Queue>,
    transfers: Queue,
    watch: Parker,
    /// Each runner ends when its queue is empty.
    stopping: AtomicBool,
    /// The runners have ended, so the watchdog may end too.
    stopped: AtomicBool,
}

impl Queues {
    /// Reads first, transfers last.
    fn all(&self) -> impl Iterator<Item = &Queue> {
        self.reads.iter().chain(&self.commits).chain(&self.merges).chain([&self.transfers])
    }

    fn push(&self, job: Job) {
        let queue = job.queue(self);
        queue.jobs.push(job);
        queue.parker.ring();
    }
}

/// Threads for the reads of clients: one for each core, within these bounds. A disk serves several reads at once.
const READERS: (usize, usize) = (4, 32);

/// Runs jobs, on threads of its own or step by step. Dropping it finishes what is queued.
pub struct JobRunner {
    queues: Arc<Queues>,
    base: Arc<dyn KvBase>,
    threads: Vec<JoinHandle<()>>,
    watchdog: Option<JoinHandle<()>>,
}

impl JobRunner {
    /// Without threads: [`Self::step`] runs the jobs.
    pub(super) fn stepped(base: Arc<dyn KvBase>) -> Self {
        Self::new(base, 1, 1)
    }

    fn new(base: Arc<dyn KvBase>, readers: usize, committers: usize) -> Self {
        let [reads, commits, merges] =
            [readers, committers, committers].map(|count| (0..count).map(|_| Queue::default()).collect());
        let queues = Queues { reads, commits, merges, ..Queues::default() };
        Self { queues: Arc::new(queues), base, threads: Vec::new(), watchdog: None }
    }

    /// Starts a thread for each queue, and a watchdog.
    ///
    /// # Errors
    /// If a thread cannot be spawned.
    pub(super) fn threads(base: Arc<dyn KvBase>, committers: usize, fatal: Fatal) -> std::io::Result<Self> {
        let readers = std::thread::available_parallelism().map_or(1, usize::from).clamp(READERS.0, READERS.1);
        let mut runner = Self::new(base, readers, committers);
        for reader in 0..readers {
            runner.start("kv-reader", move |queues| &queues.reads[reader])?;
        }
        for committer in 0..committers {
            runner.start("kv-committer", move |queues| &queues.commits[committer])?;
            runner.start("kv-compactor", move |queues| &queues.merges[committer])?;
        }
        runner.start("kv-transfer", |queues| &queues.transfers)?;
        let (queues, base) = (runner.queues.clone(), runner.base.clone());
        let watch = move || watch(&queues, &*base, &fatal);
        runner.watchdog = Some(std::thread::Builder::new().name("kv-watch".to_owned()).spawn(watch)?);
        Ok(runner)
    }

    fn start(&mut self, name: &str, queue: impl FnOnce(&Queues) -> &Queue + Send + 'static) -> std::io::Result<()> {
        let (queues, base) = (self.queues.clone(), self.base.clone());
        let run = move || {
            let queue = queue(&queues);
            loop {
                while let Some(job) = queue.jobs.pop() {
                    queue.progress.fetch_add(1, Ordering::Relaxed);
                    job.run(&*base, &queues);
                    queue.progress.fetch_add(1, Ordering::Relaxed);
                }
                if queues.stopping.load(Ordering::Acquire) {
                    return;
                }
                let has_work = || !queue.jobs.is_empty() || queues.stopping.load(Ordering::Acquire);
                queue.parker.sleep(Duration::from_secs(60), has_work);
            }
        };
        self.threads.push(std::thread::Builder::new().name(name.to_owned()).spawn(run)?);
        Ok(())
    }

    /// Where spaces put their jobs.
    pub(super) fn queue(&self, wake: Wake) -> JobQueue {
        JobQueue { queues: self.queues.clone(), done_queue: Arc::new(DoneQueue { done: SegQueue::new(), wake }) }
    }

    /// Runs the oldest waiting job, reads first, transfers last. False if there is none. With threads there mostly is
    /// none.
    pub fn step(&self) -> bool {
        let Some(job) = self.queues.all().find_map(|queue| queue.jobs.pop()) else { return false };
        job.run(&*self.base, &self.queues);
        true
    }

    /// Whether a job waits.
    pub fn has_jobs(&self) -> bool {
        self.queues.all().any(|queue| !queue.jobs.is_empty())
    }
}

impl Drop for JobRunner {
    fn drop(&mut self) {
        self.queues.stopping.store(true, Ordering::Release);
        self.queues.all().for_each(|queue| queue.parker.ring());
        for thread in self.threads.drain(..) {
            // Jobs catch their own panics, and no caller is left to report another to.
            let _ended = thread.join();
        }
        // The watchdog ends last, because the base may fail during the last jobs and block one of them forever.
        self.queues.stopped.store(true, Ordering::Release);
        self.queues.watch.ring();
        let _ended = self.watchdog.take().map(JoinHandle::join);
    }
}

/// Submits the jobs of one shard, and holds their answers. Cheap to clone, one per space.
#[derive(Clone)]
pub(super) struct JobQueue {
    queues: Arc<Queues>,
    pub(super) done_queue: Arc<DoneQueue>,
}

impl JobQueue {
    pub(super) fn push(&self, space: SpaceId, work: Work, commits: Arc<AtomicU64>) {
        self.queues.push(Job { space, work, commits, done_queue: self.done_queue.clone() });
    }
}
