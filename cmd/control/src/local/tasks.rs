//! Runs futures in boxes. Otherwise the schedulers of tokio and futures are compiled again for each type of future.

use futures_util::future::{self, BoxFuture};
use tokio::runtime::{Builder, Handle};
use tokio::task::JoinHandle;

/// Starts threads that end with the process.
pub(super) fn start_threads(name: &str, count: usize) -> Handle {
    let runtime = Builder::new_multi_thread().worker_threads(count).thread_name(name).enable_all().build();
    Box::leak(Box::new(runtime.expect("a thread can be started"))).handle().clone()
}

pub(super) fn spawn(task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(Box::pin(task) as BoxFuture<'static, ()>)
}

/// Runs all tasks at once, and returns their outputs in the same order.
pub(super) fn join_all<'a, F>(tasks: impl IntoIterator<Item = F>) -> BoxFuture<'a, Vec<F::Output>>
where
    F: Future<Output: Send + 'a> + Send + 'a,
{
    let mut boxed = Vec::<BoxFuture<'a, F::Output>>::new();
    for task in tasks {
        boxed.push(Box::pin(task));
    }
    Box::pin(join_boxed(boxed))
}

async fn join_boxed<T: Send>(tasks: Vec<BoxFuture<'_, T>>) -> Vec<T> {
    let (mut outputs, mut running) = (Vec::new(), Vec::<BoxFuture<'_, ()>>::new());
    outputs.resize_with(tasks.len(), || None);
    for (task, output) in tasks.into_iter().zip(&mut outputs) {
        running.push(Box::pin(async move { *output = Some(task.await) }));
    }
    future::join_all(running).await;
    outputs.into_iter().map(|output| output.expect("all tasks have ended")).collect()
}
