//! Parks a storage thread, without a lock for producers and without lost wake-ups.
//!
//! Both sides write before they read. A producer publishes its work, then checks whether the thread is asleep. The
//! thread marks itself asleep, then checks for work.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::thread::Thread;
use std::time::Duration;

/// Parks one thread. Producers pay for a wake-up only if the thread is asleep.
#[derive(Debug, Default)]
pub(super) struct Parker {
    asleep: AtomicBool,
    thread: OnceLock<Thread>,
}

impl Parker {
    /// Wakes the thread if it is asleep. Call it after publishing the work.
    pub(super) fn ring(&self) {
        fence(Ordering::SeqCst);
        if self.asleep.load(Ordering::Relaxed)
            && self.asleep.swap(false, Ordering::SeqCst)
            && let Some(thread) = self.thread.get()
        {
            thread.unpark();
        }
    }

    /// Parks the calling thread until [`Self::ring`] or `timeout`, unless there is work already.
    pub(super) fn sleep(&self, timeout: Duration, has_work: impl FnOnce() -> bool) {
        self.thread.get_or_init(std::thread::current);
        self.asleep.store(true, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        if !has_work() {
            std::thread::park_timeout(timeout);
        }
        self.asleep.store(false, Ordering::SeqCst);
    }
}
