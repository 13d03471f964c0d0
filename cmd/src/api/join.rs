//! Waits for several futures at once.

use futures_util::future::BoxFuture;

/// As `futures_util`'s, which is compiled anew for each type of future: that is a twentieth of this crate's build.
pub(super) async fn join_all<T: Send>(futures: Vec<impl Future<Output = T> + Send>) -> Vec<T> {
    let mut outputs: Vec<Option<T>> = futures.iter().map(|_| None).collect();
    let mut erased: Vec<BoxFuture<'_, ()>> = Vec::new();
    for (future, output) in futures.into_iter().zip(&mut outputs) {
        erased.push(Box::pin(async move { *output = Some(future.await) }));
    }
    futures_util::future::join_all(erased).await;
    outputs.into_iter().map(|output| output.expect("all have ended")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn futures_run_at_once_and_their_outputs_keep_their_order() {
        let (sender, receiver) = oneshot::channel();
        let waits = async { receiver.await.expect("the other one sends") }.boxed();
        let sends = async { sender.send(1).map_or(0, |()| 2) }.boxed();
        assert_eq!(join_all(vec![waits, sends]).await, [1, 2]);
    }
}
