//! The signal from the quotas of all tenants to the one task that asks other nodes for larger parts of them.

use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Wake, Waker};

/// A demand is kept until the task waits again, so none is lost while that task works.
#[derive(Debug, Default)]
pub(crate) struct Demand(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    is_new: bool,
    waiting: Option<Waker>,
}

impl Demand {
    pub(crate) fn wait(&self) -> impl Future<Output = ()> {
        poll_fn(|cx| {
            let mut state = self.lock();
            state.waiting = Some(cx.waker().clone());
            if std::mem::take(&mut state.is_new) { Poll::Ready(()) } else { Poll::Pending }
        })
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wake for Demand {
    fn wake(self: Arc<Self>) {
        let before = std::mem::replace(&mut *self.lock(), State { is_new: true, waiting: None });
        if let Some(task) = before.waiting {
            task.wake();
        }
    }
}
