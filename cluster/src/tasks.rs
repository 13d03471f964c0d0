//! Spawns tasks under one type, so that tokio's code for tasks is compiled once and not for each of them.

use std::pin::Pin;
use tokio::task::JoinHandle;

/// A task of the type that all share.
pub fn task(future: impl Future<Output = ()> + Send + 'static) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    Box::pin(future)
}

/// Spawns a [`task`] on the current runtime.
pub fn spawn(future: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    tokio::spawn(task(future))
}
