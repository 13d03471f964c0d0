//! Erases the types of futures and of their values. Otherwise the schedulers of tokio and futures, and all code that
//! only passes a value on, are compiled again for each type.

use crate::Answer;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use std::any::Any;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinHandle;

/// Starts threads that end with the process.
pub(crate) fn start_threads(name: &str, count: usize) -> Handle {
    let runtime = Builder::new_multi_thread().worker_threads(count).thread_name(name).enable_all().build();
    Box::leak(Box::new(runtime.expect("a thread can be started"))).handle().clone()
}

pub(crate) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(Box::pin(task) as BoxFuture<'static, ()>)
}

/// Runs all tasks at once, and returns their outputs in the same order.
pub(crate) fn join_all<'a, F>(tasks: impl IntoIterator<Item = F>) -> BoxFuture<'a, Vec<F::Output>>
where
    F: Future<Output: Send + 'a> + Send + 'a,
{
    join_limited(usize::MAX, tasks)
}

/// As [`join_all`], but only so many tasks run at one time.
pub(crate) fn join_limited<'a, F>(at_once: usize, tasks: impl IntoIterator<Item = F>) -> BoxFuture<'a, Vec<F::Output>>
where
    F: Future<Output: Send + 'a> + Send + 'a,
{
    let mut boxed = Vec::<BoxFuture<'a, F::Output>>::new();
    for task in tasks {
        boxed.push(Box::pin(task));
    }
    Box::pin(join_boxed(at_once, boxed))
}

async fn join_boxed<T: Send>(at_once: usize, tasks: Vec<BoxFuture<'_, T>>) -> Vec<T> {
    let (mut slots, mut running, mut outputs) = (Vec::new(), Vec::<BoxFuture<'_, ()>>::new(), Vec::new());
    for task in tasks {
        slots.push((task, None));
    }
    for (task, output) in &mut slots {
        running.push(Box::pin(async move { *output = Some(task.await) }));
    }
    run_all(at_once, running).await;
    for (_, output) in slots {
        outputs.push(output.expect("all tasks have ended"));
    }
    outputs
}

fn run_all(at_once: usize, tasks: Vec<BoxFuture<'_, ()>>) -> BoxFuture<'_, ()> {
    Box::pin(stream::iter(tasks).buffer_unordered(at_once).collect())
}

/// A value whose type only its maker and its last user know.
pub(crate) type Erased = Box<dyn Any + Send>;

pub(crate) fn erase<T: Send + 'static>(value: T) -> Erased {
    Box::new(value)
}

pub(crate) fn restore<T: 'static>(value: Erased) -> T {
    *value.downcast().expect("a value is restored as the type that was erased")
}

/// A future of erased values, and the function that gives them their type again.
#[must_use = "a future does nothing unless it is awaited"]
pub(crate) struct Restoring<'a, E, T> {
    erased: BoxFuture<'a, E>,
    restore: fn(E) -> T,
}

impl<'a, E, T> Restoring<'a, E, T> {
    pub(crate) fn new(erased: BoxFuture<'a, E>, restore: fn(E) -> T) -> Self {
        Self { erased, restore }
    }
}

impl<'a, T: 'static> Restoring<'a, Answer<Erased>, Answer<T>> {
    pub(crate) fn answer(erased: BoxFuture<'a, Answer<Erased>>) -> Self {
        Self { erased, restore: |answer| Ok(restore(answer?)) }
    }
}

impl<E, T> Future for Restoring<'_, E, T> {
    type Output = T;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<T> {
        let erased = ready!(self.erased.as_mut().poll(context));
        Poll::Ready((self.restore)(erased))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    #[tokio::test]
    async fn outputs_keep_their_order_and_only_so_many_tasks_run() {
        let (running, most) = (&AtomicUsize::new(0), &AtomicUsize::new(0));
        let task = |turns: usize| async move {
            most.fetch_max(running.fetch_add(1, Relaxed) + 1, Relaxed);
            for _ in 0..turns {
                tokio::task::yield_now().await;
            }
            running.fetch_sub(1, Relaxed);
            turns
        };
        assert_eq!(join_limited(2, [5, 1, 3, 2].map(task)).await, [5, 1, 3, 2]);
        assert_eq!(most.load(Relaxed), 2);
    }
}
