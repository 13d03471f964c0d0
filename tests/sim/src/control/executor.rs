//! Runs futures in virtual time, one at a time. Nothing but the order of events decides which runs next.

use crate::queue::{Moment, Queue};
use crate::trace::Trace;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

type TaskId = u64;

/// The nonce of the process that a task belongs to. `None` for the network, the operator and the faults.
pub(super) type Owner = Option<u64>;

struct Task {
    owner: Owner,
    future: Pin<Box<dyn Future<Output = ()>>>,
}

pub(super) struct Executor {
    tasks: RefCell<BTreeMap<TaskId, Task>>,
    last_id: Cell<TaskId>,
    running: Cell<TaskId>,
    /// `None` ends [`Self::run_for`].
    wake_ups: RefCell<Queue<Option<TaskId>>>,
    trace: RefCell<Trace>,
}

impl Executor {
    pub(super) fn new() -> Self {
        let (tasks, last_id, running, trace) = Default::default();
        Self { tasks, last_id, running, wake_ups: Queue::new().into(), trace }
    }

    pub(super) fn now(&self) -> Moment {
        self.wake_ups.borrow().now()
    }

    pub(super) fn trace(&self) -> u64 {
        self.trace.borrow().hash()
    }

    /// Starts a task after `delay`.
    pub(super) fn spawn(&self, owner: Owner, delay: Duration, future: Pin<Box<dyn Future<Output = ()>>>) {
        self.last_id.update(|id| id + 1);
        self.tasks.borrow_mut().insert(self.last_id.get(), Task { owner, future });
        self.wake_ups.borrow_mut().after(delay, Some(self.last_id.get()));
    }

    /// Drops tasks where they stand.
    pub(super) fn cancel(&self, is_meant: impl Fn(Owner) -> bool) {
        self.tasks.borrow_mut().retain(|_, task| !is_meant(task.owner));
    }

    /// `postponed` tells when the task of a paused process runs instead.
    pub(super) fn run_for(&self, duration: Duration, postponed: impl Fn(u64) -> Option<Moment>) {
        self.wake_ups.borrow_mut().after(duration, None);
        loop {
            let Some(id) = self.wake_ups.borrow_mut().pop().expect("the end is scheduled") else { return };
            // A task that has ended may still have its timeout.
            let Some(mut task) = self.tasks.borrow_mut().remove(&id) else { continue };
            if let Some(later) = task.owner.and_then(&postponed) {
                self.wake_ups.borrow_mut().at(later, Some(id));
            } else {
                self.running.set(id);
                self.trace.borrow_mut().note(&[self.now().0, id]);
                if task.future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready() {
                    continue;
                }
            }
            self.tasks.borrow_mut().insert(id, task);
        }
    }

    pub(super) async fn sleep(&self, duration: Duration) {
        Mailbox::<()>::default().take(self, self.now() + duration).await;
    }
}

/// Holds one value for one task.
pub(super) struct Mailbox<T> {
    value: RefCell<Option<T>>,
    waiter: Cell<Option<TaskId>>,
}

impl<T> Default for Mailbox<T> {
    fn default() -> Self {
        Self { value: RefCell::new(None), waiter: Cell::new(None) }
    }
}

impl<T> Mailbox<T> {
    /// A value that is there already stays.
    pub(super) fn put(&self, executor: &Executor, value: T) {
        self.value.borrow_mut().get_or_insert(value);
        if let Some(waiter) = self.waiter.take() {
            executor.wake_ups.borrow_mut().after(Duration::ZERO, Some(waiter));
        }
    }

    /// A task that was paused beyond the deadline still gets a value that has come meanwhile.
    pub(super) async fn take(&self, executor: &Executor, deadline: Moment) -> Option<T> {
        self.waiter.set(Some(executor.running.get()));
        executor.wake_ups.borrow_mut().at(deadline, Some(executor.running.get()));
        let is_over = || self.value.borrow().is_some() || executor.now() >= deadline;
        poll_fn(|_| if is_over() { Poll::Ready(()) } else { Poll::Pending }).await;
        self.waiter.set(None);
        self.value.take()
    }
}
