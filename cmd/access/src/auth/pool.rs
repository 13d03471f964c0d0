//! The threads that verify passwords, and their bounded queue.
//!
//! A slot is reserved before a job is created, so a full pool refuses at once and never blocks. Each job checks whether
//! its client has left. Tenants share the slots fairly, and their jobs run in turn.

use super::chain::{Answer, Attempt, Call};
use super::error::LoadError;
use crate::lock;
use crate::turns::{FairTurns, Turn};
use bifro_core::lanes::Lanes;
use bifro_core::plugin::Refusal;
use bifro_core::tenant::TenantName;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread;

type Job = Box<dyn FnOnce() + Send>;

/// The right to submit one job; given back when the job is done, or when the slot is dropped.
pub(super) type Slot = Turn;

/// A fixed number of threads and a bounded queue before them. The threads end when the pool is gone.
pub(super) struct HashPool {
    queue: Arc<Queue>,
    slots: FairTurns,
    refused: AtomicU64,
}

#[derive(Default)]
struct Queue {
    waiting: Mutex<Waiting>,
    changed: Condvar,
}

#[derive(Default)]
struct Waiting {
    jobs: Lanes<TenantName, (Slot, Job)>,
    is_closed: bool,
}

impl Queue {
    fn next(&self) -> Option<(Slot, Job)> {
        let woken =
            self.changed.wait_while(lock(&self.waiting), |waiting| waiting.jobs.is_empty() && !waiting.is_closed);
        woken.unwrap_or_else(PoisonError::into_inner).jobs.pop()
    }

    fn work(&self) {
        while let Some((_slot, job)) = self.next() {
            // A job that panics refuses its client when it is dropped. The thread continues.
            if catch_unwind(AssertUnwindSafe(job)).is_err() {
                tracing::error!("a password verification panicked; the client was refused");
            }
        }
    }
}

impl HashPool {
    /// Starts `threads` threads. One tenant can have `slots` jobs that wait or run.
    ///
    /// # Errors
    /// [`LoadError::Threads`].
    pub(super) fn start(threads: u16, slots: usize) -> Result<Self, LoadError> {
        let pool = Self { queue: Arc::default(), slots: FairTurns::new(slots as u64), refused: AtomicU64::new(0) };
        for index in 0..threads {
            let queue = Arc::clone(&pool.queue);
            thread::Builder::new()
                .name(format!("auth-hash-{index}"))
                .spawn(move || queue.work())
                .map_err(LoadError::Threads)?;
        }
        Ok(pool)
    }

    /// A slot, or none if the tenant has used up its share.
    pub(super) fn reserve(&self, tenant: &str, places: u64) -> Option<Slot> {
        let slot = self.slots.try_take_many(&tenant.into(), places);
        self.refused.fetch_add(slot.is_none().into(), Ordering::Relaxed);
        slot
    }

    /// A slot for a login. `tenant` is `None` for an unknown user: those have one share together.
    pub(super) fn reserve_for(&self, call: &Call, tenant: Option<&str>) -> Result<Slot, Refusal> {
        count_login(call, tenant)?;
        self.reserve(tenant.unwrap_or_default(), call.places()).ok_or_else(|| {
            call.explain("too many passwords wait to be verified: auth.hash_queue_max is reached, more auth.hash_threads would help");
            Refusal::Unavailable
        })
    }

    /// Checks a password: at once if its hash is cheap, so that it never waits behind slow ones.
    pub(super) fn check(
        &self,
        call: &Call,
        tenant: Option<&str>,
        is_cheap: bool,
        work: impl FnOnce() -> Answer + Send + 'static,
    ) -> Attempt {
        let attempt = match is_cheap {
            true => count_login(call, tenant).map(|()| Attempt::Now(work())),
            false => self.reserve_for(call, tenant).map(|slot| Attempt::Compute(slot, Box::new(work))),
        };
        attempt.unwrap_or_else(|refusal| Attempt::Now(Answer::Refused(refusal)))
    }

    /// Queues a job.
    pub(super) fn submit(&self, slot: Slot, job: impl FnOnce() + Send + 'static) {
        lock(&self.queue.waiting).jobs.push(slot.tenant.clone(), (slot, Box::new(job)));
        self.queue.changed.notify_one();
    }

    /// Jobs waiting or running.
    pub(super) fn taken(&self) -> usize {
        self.slots.taken() as usize
    }

    /// Failed reservations since the start.
    pub(super) fn refused(&self) -> u64 {
        self.refused.load(Ordering::Relaxed)
    }
}

/// The rate limits both the CPU time of a tenant, and how fast its passwords can be guessed.
fn count_login(call: &Call, tenant: Option<&str>) -> Result<(), Refusal> {
    if tenant.and_then(|tenant| call.tenant(tenant)).is_some_and(|tenant| !tenant.quota.logins(call.now())) {
        call.explain("the password was not checked: the tenant's quota.total_connect_per_second is reached");
        return Err(Refusal::Rate);
    }
    Ok(())
}

impl Drop for HashPool {
    fn drop(&mut self) {
        lock(&self.queue.waiting).is_closed = true;
        self.queue.changed.notify_all();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[test]
    fn a_tenant_that_fills_the_queue_delays_another_by_one_job() {
        let (pool, (done, order)) = (HashPool::start(0, 8).expect("no threads"), channel());
        for tenant in ["loud", "quiet"] {
            while let Some(slot) = pool.reserve(tenant, 1) {
                let done = done.clone();
                pool.submit(slot, move || done.send(tenant).expect("the test waits"));
            }
        }
        let queue = pool.queue.clone();
        drop(pool);
        queue.work();
        assert_eq!(Vec::from_iter(order.try_iter()), [&["loud", "quiet"][..], &["loud"; 7]].concat());
    }

    #[test]
    fn what_waits_is_bounded_and_slots_come_back() {
        let pool = HashPool::start(1, 2).expect("threads");
        let (release, gate) = channel::<()>();
        let (done, finished) = channel::<()>();
        let slot = pool.reserve("a", 1).expect("first slot");
        let first_done = done.clone();
        pool.submit(slot, move || {
            let _ = gate.recv();
            let _ = first_done.send(());
        });
        let second = pool.reserve("a", 1).expect("second slot");
        assert!(pool.reserve("a", 1).is_none(), "one runs, one is reserved");
        assert_eq!((pool.taken(), pool.refused()), (2, 1));
        drop(second);
        let again = pool.reserve("a", 1).expect("a slot given back");
        pool.submit(again, move || {
            let _ = done.send(());
        });
        release.send(()).expect("the first job waits");
        finished.recv().expect("first job");
        finished.recv().expect("second job");
    }

    #[test]
    fn a_panic_costs_neither_thread_nor_slot() {
        let pool = HashPool::start(1, 1).expect("threads");
        let (done, finished) = channel::<()>();
        let slot = pool.reserve("a", 1).expect("slot");
        pool.submit(slot, move || {
            let _keeps_channel_open = done;
            panic!("as the test wants");
        });
        assert!(finished.recv().is_err(), "the job is gone");
        let slot = loop {
            match pool.reserve("a", 1) {
                Some(slot) => break slot,
                None => thread::yield_now(),
            }
        };
        let (done, finished) = channel();
        pool.submit(slot, move || {
            let _ = done.send(7);
        });
        assert_eq!(finished.recv(), Ok(7));
    }
}
