//! One thread per shard. On io_uring it runs a glommio executor. glommio itself needs io_uring, so on epoll the thread
//! runs the shard as its only task.
//!
//! **A shard uses only `yield_task_queue_now` of glommio's reactor.** glommio's timers, files and sockets do not work
//! here: the reactor is polled only when no task is runnable, and the network loop always is (see [`PREEMPT`]). The
//! loop yields to other tasks about every millisecond, in [`crate::ring::Ring::park`]. Those tasks must bound their run
//! time between awaits, since `yield_if_needed` never yields. A shard waits for events only through its own ring.
//!
//! All executors are created before any work starts, so a lack of resources is reported before the node listens. A
//! panic on any shard exits the process: a node that lost a shard must not look alive.

use crate::ring::{Backend, explain};
use bifro_core::ids::ShardId;
use futures_lite::future::BoxedLocal;
use glommio::{Latency, LocalExecutor, LocalExecutorBuilder, Placement, PoolPlacement, Shares};
use std::any::Any;
use std::future::{Future, poll_fn};
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::task::{Poll, Waker};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// Exit status after a panic on a shard: `EX_SOFTWARE` of sysexits.
pub const SHARD_PANIC_EXIT_CODE: i32 = 70;

/// The least that glommio takes. It locks three times as much, for file I/O that no shard does.
const IO_MEMORY_BYTES: usize = 64 << 10;
/// The period of glommio's preemption timer, long enough that it never fires.
///
/// If the timer expires before the first poll for work, glommio 0.9 sleeps in its reactor even though tasks are
/// runnable, and nothing wakes it (glommio/glommio#53, fixed but not released). With a short period, this happens when
/// the thread is descheduled at that moment, on an overloaded host or in a paused container.
const PREEMPT: Duration = Duration::from_secs(10 * 365 * 24 * 60 * 60);
/// Shares of the network queue; other queues are weighed against it.
const NET_SHARES: usize = 1000;

/// How to run the shards.
#[derive(Clone, Debug)]
pub struct ExecutorsConfig {
    /// The back end of the shards' rings.
    pub backend: Backend,
    /// Shards, at least one.
    pub shards: u16,
    /// One CPU per shard, or `None` for no pinning; see [`super::pinning`].
    pub pin: Option<Vec<usize>>,
    /// Threads are called `{name}-{shard}`.
    pub name: String,
}

/// Why no shard was started.
#[derive(Debug, thiserror::Error)]
pub enum SpawnError {
    /// There are no shards, or the numbers of shards and CPUs differ.
    #[error("{shards} shards cannot be pinned to {cpus} CPUs")]
    Pinning {
        /// Number of shards.
        shards: u16,
        /// Number of CPUs to pin them to.
        cpus: usize,
    },
    /// A thread could not be spawned.
    #[error("cannot start the thread of shard {}: {source}", shard.0)]
    Thread {
        /// The shard.
        shard: ShardId,
        /// The cause.
        source: io::Error,
    },
    /// An executor could not be created.
    #[error("cannot start the executor of shard {}: {reason}", shard.0)]
    Executor {
        /// The shard.
        shard: ShardId,
        /// The cause and its remedy.
        reason: String,
    },
}

/// A shard's thread, as other threads see it.
#[derive(Clone, Debug)]
pub struct ShardThread {
    /// The kernel's id of the thread: its directory in `/proc/self/task`.
    pub id: libc::pid_t,
    alarm: Arc<OnceLock<Waker>>,
}

impl ShardThread {
    /// Wakes the thread if it is stuck in glommio's reactor, where a shard should never sleep.
    pub fn wake(&self) {
        if let Some(waker) = self.alarm.get() {
            waker.wake_by_ref();
        }
    }
}

/// The running shards.
#[derive(Debug)]
pub struct Executors {
    threads: Vec<JoinHandle<()>>,
    shards: Vec<ShardThread>,
}

impl Executors {
    /// The shards' threads, by shard.
    pub fn shards(&self) -> &[ShardThread] {
        &self.shards
    }

    /// Waits until the work of every shard has ended.
    pub fn join(self) {
        for thread in self.threads {
            // A panic on a shard ends the process before its thread ends.
            let _ = thread.join();
        }
    }
}

/// Starts the executors and, once all are ready, runs `make(shard)` to completion on each.
///
/// # Errors
/// If a thread or an executor cannot be created. No work has started in that case.
pub fn spawn_executors<F, W>(config: &ExecutorsConfig, make: F) -> Result<Executors, SpawnError>
where
    F: Fn(ShardId) -> W + Send + Sync + 'static,
    W: Future<Output = ()> + 'static,
{
    spawn(config, Arc::new(move |shard| Box::pin(make(shard))))
}

type Make = dyn Fn(ShardId) -> BoxedLocal<()> + Send + Sync;

/// Not generic, so that the executor's loop is compiled in this crate.
fn spawn(config: &ExecutorsConfig, make: Arc<Make>) -> Result<Executors, SpawnError> {
    let cpus = config.pin.as_ref().map_or(usize::from(config.shards), Vec::len);
    if config.shards == 0 || cpus != usize::from(config.shards) {
        return Err(SpawnError::Pinning { shards: config.shards, cpus });
    }
    let (ready, answers) = channel();
    let mut threads = Vec::new();
    let mut starts = Vec::new();
    let mut shards = vec![None; usize::from(config.shards)];
    for shard in (0..config.shards).map(ShardId) {
        let (start, started) = channel();
        let (own_config, make, ready) = (config.clone(), make.clone(), ready.clone());
        let work = move || run(shard, &own_config, &ready, &started, &*make);
        let thread = Builder::new().name(format!("{}-{}", config.name, shard.0)).spawn(work);
        threads.push(thread.map_err(|source| SpawnError::Thread { shard, source })?);
        starts.push(start);
    }
    drop(ready);
    // Each thread replies once. If one fails, dropping `starts` makes the others exit.
    for answer in answers.iter().take(threads.len()) {
        let (shard, thread) = answer?;
        shards[shard.index()] = Some(thread);
    }
    for start in starts {
        // The send fails only if the thread has died, which exits the process.
        let _ = start.send(());
    }
    Ok(Executors { threads, shards: shards.into_iter().flatten().collect() })
}

/// Pins the calling thread and, on io_uring, makes its executor.
fn prepare(config: &ExecutorsConfig, shard: ShardId) -> Result<Option<LocalExecutor>, String> {
    let cpu = config.pin.as_ref().map(|cpus| cpus[shard.index()]);
    if config.backend == Backend::Epoll {
        if let Some(cpu) = cpu {
            super::pin_thread(cpu).map_err(|error| format!("cannot pin it to CPU {cpu}: {error}"))?;
        }
        return Ok(None);
    }
    // Already the builder panics, if it cannot read the CPUs from /sys.
    let make = || {
        LocalExecutorBuilder::new(cpu.map_or(Placement::Unbound, Placement::Fixed))
            .name(&config.name)
            .io_memory(IO_MEMORY_BYTES)
            .preempt_timer(PREEMPT)
            // Blocking work must not compete with the shard for its CPU.
            .blocking_thread_pool_placement(PoolPlacement::Unbound(1))
            .make()
    };
    let made = catch_unwind(AssertUnwindSafe(make)).map_err(|panic| reason(&*panic).to_owned())?;
    made.map(Some).map_err(io::Error::from).map_err(|error| format!("{error}: {}", explain(&error)))
}

/// The main function of a shard's thread.
fn run(
    shard: ShardId,
    config: &ExecutorsConfig,
    ready: &Sender<Result<(ShardId, ShardThread), SpawnError>>,
    started: &Receiver<()>,
    make: &Make,
) {
    let executor = match prepare(config, shard) {
        Ok(executor) => executor,
        Err(reason) => {
            let _ = ready.send(Err(SpawnError::Executor { shard, reason }));
            return;
        }
    };
    let alarm = Arc::new(OnceLock::new());
    let thread = ShardThread { id: rustix::thread::gettid().as_raw_pid(), alarm: alarm.clone() };
    // A closed channel means that another shard failed to start.
    if ready.send(Ok((shard, thread))).is_err() || started.recv().is_err() {
        return;
    }
    let run = || match &executor {
        Some(executor) => run_on_glommio(executor, alarm, make(shard)),
        None => futures_lite::future::block_on(make(shard)),
    };
    if let Err(panic) = catch_unwind(AssertUnwindSafe(run)) {
        let reason = reason(&*panic);
        tracing::error!(shard = shard.0, reason, "a shard panicked; the process exits");
        eprintln!("shard {} panicked: {reason}; the process exits", shard.0);
        std::process::exit(SHARD_PANIC_EXIT_CODE);
    }
}

/// Runs `work` in the network queue. The future given to `run` itself is in no queue, so it only waits.
fn run_on_glommio(executor: &LocalExecutor, alarm: Arc<OnceLock<Waker>>, work: BoxedLocal<()>) {
    executor.run(async move {
        let queue = glommio::executor().create_task_queue(Shares::Static(NET_SHARES), Latency::NotImportant, "net");
        // An idle task, whose waker lets other threads wake the executor.
        let idle = poll_fn(move |context| {
            alarm.get_or_init(|| context.waker().clone());
            Poll::<()>::Pending
        });
        glommio::spawn_local(idle).detach();
        glommio::spawn_local_into(work, queue).expect("the queue was just made").await;
    });
}

fn reason(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<&str>().copied();
    text.or_else(|| panic.downcast_ref::<String>().map(String::as_str)).unwrap_or("no reason given")
}
