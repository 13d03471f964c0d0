//! The limits and times of jobs.

use bifro_core::queue::NOTE_ITEMS_MAX;
use bifro_core::timing::{FAILOVER, LINK_IDLE};
use core::time::Duration;

/// Unfinished jobs that a dispatcher has in memory. The note of its partition has room for as many. At this limit,
/// later jobs wait on disk, whatever their keys are. Otherwise a new leader would not know which of them are done.
pub const OPEN_JOBS_MAX: usize = NOTE_ITEMS_MAX;

/// The bytes of these jobs, unless the memory budget allows less. The last job may exceed the limit.
pub const OPEN_BYTES_MAX: usize = 16 << 20;

/// Jobs that a dispatcher opens in one step, and keys that it hands out. The shard's clients come before the next step.
pub(super) const STEP_MAX: usize = 256;

/// Bytes of the jobs in one order, unless it has only one. A link between nodes refuses a message above 16 MiB.
pub(super) const ORDER_BYTES_MAX: usize = 4 << 20;

/// Bytes of dead letters at which a commit is full. The rest go into the next one.
pub(super) const LETTER_BYTES_MAX: usize = 1 << 20;

/// Keys that a partition gives to a worker whose capacity it does not know yet.
pub(super) const FIRST_WINDOW: u16 = 8;

/// A worker's window shrinks if a job takes this many times as long as usual, and longer than [`SLOW_FROM`].
pub(super) const SLOW_FACTOR: u32 = 4;

/// Shorter delays are noise of the network and the scheduler.
pub(super) const SLOW_FROM: Duration = Duration::from_millis(20);

/// A paced worker has jobs for this part of its `ack_timeout`. The rest is for jobs that take longer than expected.
pub(super) const STOCK_DIVISOR: u32 = 3;

/// And for this time at most, because its pings wait behind its jobs. The usual Keep Alive is a minute.
pub(super) const STOCK_TIME_MAX: Duration = Duration::from_secs(20);

/// With fewer jobs, a paced worker could never show that it runs them in parallel.
pub(super) const PACED_JOBS_MIN: u16 = 2;

/// How long a worker has for leaving after an answer, before it gets a job that is on trial.
pub(super) const LEAVING_TIME: Duration = Duration::from_secs(2);

/// After this many answers, a worker is unlikely to leave just before a certain job. So a trial does not wait.
pub(super) const STAYING_ANSWERS: u64 = 16;

/// The pause before a retry doubles this often.
pub(super) const DOUBLINGS_MAX: u32 = 6;

/// The time between two commits. Jobs that end in it are repeated only if both leader and worker's node fail.
pub(super) const COMMIT_INTERVAL: Duration = Duration::from_millis(20);

/// The pause before dead letters that had no room are tried again.
pub(super) const LETTERS_RETRY: Duration = Duration::from_secs(1);

/// A job that has waited this long for a busy worker may move to another one.
pub(super) const RECALL_AFTER: Duration = Duration::from_millis(100);

/// A worker that answers quickly and in order, and still has this many jobs, gets its next ones together in one write.
pub(super) const STOCKED_JOBS_MIN: usize = 4;

/// How long these jobs wait at most, because the worker may run its jobs in parallel.
pub(super) const RESTOCK_WITHIN: Duration = Duration::from_millis(20);

/// For this long, a worker that has returned a job comes last among those with equally many keys.
pub(super) const BUSY_FOR: Duration = Duration::from_secs(2);

/// How long a new dispatcher waits for the answers to its greeting. A silent link has ended by then.
pub(super) const GREETING_TIMEOUT: Duration = LINK_IDLE;

/// How long a supervisor remembers the deliveries of a worker that has left, if no dispatcher confirms them.
pub(super) const FATES_KEPT_FOR: Duration = Duration::from_secs(60);

/// Deadlines are rounded up to this, because a supervisor checks all its workers together.
pub(super) const DEADLINE_TICK: Duration = Duration::from_millis(100);

const _: () = assert!(LINK_IDLE.as_millis() + FAILOVER.as_millis() < FATES_KEPT_FOR.as_millis(), "a leader may fail");
