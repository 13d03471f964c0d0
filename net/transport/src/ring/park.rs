//! Parking and waking. A shard sleeps in its own ring, in one system call. Other threads wake it through an eventfd
//! that the ring polls.
//!
//! This bypasses glommio's reactor, where a wake-up costs about fifteen system calls. Other tasks on the executor run
//! before each sleep and about every millisecond. The shard's loop must wake them, because glommio's I/O and timers do
//! not work here ([`crate::cores`]).

use super::user_data::Op;
use super::{Backend, Ring, RingConfig};
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a busy shard runs before it yields to the executor's other tasks.
const BUSY_SLICE: Duration = Duration::from_millis(1);

/// Wakes a parked ring from any thread.
#[derive(Clone, Debug)]
pub struct Waker {
    eventfd: Arc<OwnedFd>,
}

impl Waker {
    /// Ends the ring's current or next [`Ring::park`]. Costs a system call, so use it only when the shard is parked.
    pub fn wake(&self) {
        let one = 1_u64;
        // SAFETY: eight readable bytes, as an eventfd takes them. It fails only if the counter is about to overflow,
        // and then the reader is awake anyway.
        unsafe { libc::write(self.eventfd.as_raw_fd(), (&raw const one).cast(), size_of::<u64>()) };
    }
}

/// The state for parking a ring.
#[derive(Debug)]
pub(super) struct Sleeper {
    waker: Waker,
    backend: Backend,
    /// How long to poll for work before sleeping.
    spin: Duration,
    /// Since when the shard has had work without yielding to other tasks.
    busy_since: Option<Instant>,
}

impl Sleeper {
    pub(super) fn new(&RingConfig { backend, spin, .. }: &RingConfig) -> io::Result<Self> {
        // SAFETY: no pointers involved.
        let raw = unsafe { libc::eventfd(0, libc::EFD_CLOEXEC | libc::EFD_NONBLOCK) };
        if raw < 0 {
            return Err(io::Error::last_os_error());
        }
        // SAFETY: the descriptor is new and has no other owner.
        let eventfd = Arc::new(unsafe { OwnedFd::from_raw_fd(raw) });
        Ok(Self { waker: Waker { eventfd }, backend, spin, busy_since: None })
    }

    /// Lets the executor's other tasks run until they wait. On epoll the shard is its thread's only task.
    async fn yield_now(&mut self) {
        if self.backend == Backend::IoUring {
            glommio::executor().yield_task_queue_now().await;
        }
        self.busy_since = None;
    }
}

impl Ring {
    /// A handle with which other threads interrupt [`Self::park`].
    pub fn waker(&self) -> Waker {
        self.sleeper.waker.clone()
    }

    /// Blocks the thread until a request completes, a [`Waker`] fires or `deadline` (relative to now) passes. May
    /// return early. If work is pending, it only yields to other tasks, once a millisecond. A caller that cancels this
    /// future must run a turn before it parks again. Returns false if work was pending, or the deadline was zero.
    ///
    /// # Errors
    /// Only errors after which the ring is unusable.
    ///
    /// # Panics
    /// On io_uring, outside a glommio executor.
    pub async fn park(&mut self, deadline: Option<Duration>) -> io::Result<bool> {
        self.buffers.publish();
        if self.has_work() || deadline.is_some_and(|delay| delay.is_zero()) {
            let now = Instant::now();
            if now - *self.sleeper.busy_since.get_or_insert(now) >= BUSY_SLICE {
                self.sleeper.yield_now().await;
            }
            return Ok(false);
        }
        self.sleeper.yield_now().await;
        if !self.sleeper.spin.is_zero() && self.spin_for_work(deadline)? {
            return Ok(true);
        }
        self.buffers.shrink_idle(Instant::now);
        self.counters.sleeps += 1;
        self.kernel.wait(deadline).map(|()| true)
    }

    /// Polls for work for the configured time. Returns true if there is work.
    fn spin_for_work(&mut self, deadline: Option<Duration>) -> io::Result<bool> {
        let spin = deadline.map_or(self.sleeper.spin, |delay| delay.min(self.sleeper.spin));
        let start = Instant::now();
        loop {
            if self.has_work() {
                return Ok(true);
            }
            if start.elapsed() >= spin {
                return Ok(false);
            }
            self.kernel.refresh()?;
            std::hint::spin_loop();
        }
    }

    /// Polls the eventfd. It is never read: each write completes the poll again, and the 64-bit counter cannot overflow
    /// in practice.
    pub(super) fn arm_wake(&mut self) {
        self.kernel.poll(Op::Wake, self.sleeper.waker.eventfd.as_raw_fd());
    }

    /// Whether a turn would find something to do.
    #[inline]
    fn has_work(&mut self) -> bool {
        let starved = !self.starved.is_empty() && self.buffers.available() > 0;
        starved || !self.large_sends.is_empty() || self.kernel.has_work()
    }
}
