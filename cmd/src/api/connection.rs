//! An HTTP connection, and the limits on the requests that the API works on at one time.

use super::lock;
use super::streams::STREAMS_MAX;
use crate::config::ADMIN_CONNECTIONS_MAX;
use bifro_api_types::Problem;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, SemaphorePermit};
use tokio::time::{Instant, timeout};

/// Time limit for a whole request, including the response.
pub(crate) const CONNECTION_DEADLINE: Duration = Duration::from_secs(15);
/// Requests that run at one time, and those that may wait for their turn.
const RUNNING_MAX: usize = 64;
const WAITING_MAX: usize = 320;
/// How long a request waits for its turn, or for room for its body.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// Bytes of all large bodies together. A body of a restore may be larger, and then is the only one.
const BODIES_BYTES_MAX: usize = 96 << 20;
/// Bodies up to this size never wait, so a slow upload cannot hold back a ban.
const SMALL_BODY_BYTES: usize = 64 << 10;
/// Rankings that a node makes at one time. Each holds a counter for each client.
const RANKINGS_MAX: usize = 8;

const _: () = assert!(RUNNING_MAX + WAITING_MAX + STREAMS_MAX + 64 <= ADMIN_CONNECTIONS_MAX, "probes have room");

/// The connection of a request.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(super) peer: SocketAddr,
    /// The peer has a loopback address, or the one that it has connected to.
    pub(super) is_from_this_machine: bool,
    is_admitted: AtomicBool,
    is_stream: AtomicBool,
    /// When it is closed, and its place among the [`RUNNING_MAX`].
    lease: Mutex<(Instant, Option<OwnedSemaphorePermit>)>,
}

impl Connection {
    pub(crate) fn new(peer: SocketAddr, own: Option<SocketAddr>) -> Self {
        let is_from_this_machine =
            peer.ip().to_canonical().is_loopback() || own.is_some_and(|own| own.ip() == peer.ip());
        let lease = Mutex::new((Instant::now() + CONNECTION_DEADLINE, None));
        Self { peer, is_from_this_machine, is_admitted: false.into(), is_stream: false.into(), lease }
    }

    /// Whether it counts against the limits of the API.
    pub(crate) fn is_admitted(&self) -> bool {
        self.is_admitted.load(Ordering::Relaxed)
    }

    pub(crate) fn is_stream(&self) -> bool {
        self.is_stream.load(Ordering::Relaxed)
    }

    /// Renews the deadline of a stream. Streams have a limit of their own, so the place goes to the next request.
    pub(super) fn keep_streaming(&self) {
        self.is_stream.store(true, Ordering::Relaxed);
        *lock(&self.lease) = (Instant::now() + CONNECTION_DEADLINE, None);
    }

    pub(crate) async fn expired(&self) {
        let deadline = || lock(&self.lease).0;
        while Instant::now() < deadline() {
            tokio::time::sleep_until(deadline()).await;
        }
    }
}

/// What requests wait for.
#[derive(Debug)]
pub(super) struct Turns {
    running: Arc<Semaphore>,
    waiting: Semaphore,
    body_bytes: Semaphore,
    rankings: Semaphore,
    /// Held while this node decides on a drain.
    pub(super) drains: tokio::sync::Mutex<()>,
}

impl Default for Turns {
    fn default() -> Self {
        Self {
            running: Arc::new(Semaphore::new(RUNNING_MAX)),
            waiting: Semaphore::new(WAITING_MAX),
            body_bytes: Semaphore::new(BODIES_BYTES_MAX),
            rankings: Semaphore::new(RANKINGS_MAX),
            drains: tokio::sync::Mutex::default(),
        }
    }
}

async fn within<T, E>(wait: Duration, turn: impl Future<Output = Result<T, E>>) -> Option<T> {
    timeout(wait, turn).await.ok()?.ok()
}

impl Turns {
    /// Waits until the connection's request may run. It keeps its place until the response is sent.
    pub(super) async fn admit(&self, connection: &Connection) -> Result<(), Problem> {
        let busy = || {
            let detail =
                format!("a node runs {RUNNING_MAX} requests at once, and {WAITING_MAX} more can wait: try again");
            Problem::unavailable(detail)
        };
        let _waiting = self.waiting.try_acquire().map_err(|_| busy())?;
        connection.is_admitted.store(true, Ordering::Relaxed);
        let turn = within(WAIT_MAX, self.running.clone().acquire_owned()).await;
        connection.is_admitted.store(turn.is_some(), Ordering::Relaxed);
        *lock(&connection.lease) = (Instant::now() + CONNECTION_DEADLINE, Some(turn.ok_or_else(busy)?));
        Ok(())
    }

    /// Waits until there is room for a body of this size.
    pub(super) async fn reserve_body(&self, bytes: usize) -> Result<SemaphorePermit<'_>, Problem> {
        let counted = if bytes <= SMALL_BODY_BYTES { 0 } else { bytes.min(BODIES_BYTES_MAX) };
        within(WAIT_MAX, self.body_bytes.acquire_many(counted as u32)).await.ok_or_else(|| {
            Problem::unavailable(format!(
                "a node takes {} MiB of request bodies at once: try again",
                BODIES_BYTES_MAX >> 20
            ))
        })
    }

    pub(super) async fn begin_ranking(&self) -> Result<SemaphorePermit<'_>, Problem> {
        let busy = || Problem::unavailable(format!("a node makes {RANKINGS_MAX} rankings at once: try again"));
        within(WAIT_MAX / 2, self.rankings.acquire()).await.ok_or_else(busy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    #[tokio::test]
    async fn requests_run_then_wait_and_then_are_refused() {
        let (turns, new) = (Turns::default(), || Connection::new(([127, 0, 0, 1], 1).into(), None));
        let connections: Vec<_> = (0..=RUNNING_MAX + WAITING_MAX).map(|_| new()).collect();
        let mut requests: Vec<_> = connections.iter().map(|connection| Box::pin(turns.admit(connection))).collect();
        let mut outcomes = Vec::new();
        for request in &mut requests {
            outcomes.push(tokio::task::unconstrained(request).now_or_never().map(|outcome| outcome.is_ok()));
        }
        assert_eq!(outcomes, [&[Some(true); RUNNING_MAX][..], &[None; WAITING_MAX], &[Some(false)]].concat());
        assert_eq!(connections.iter().filter(|connection| connection.is_admitted()).count(), RUNNING_MAX + WAITING_MAX);
        connections[0].keep_streaming();
        assert_eq!(requests.remove(RUNNING_MAX).await, Ok(()));
    }

    #[tokio::test]
    async fn large_bodies_share_a_budget_and_small_ones_pass_them() {
        let turns = Turns::default();
        let restore = turns.reserve_body(2 * BODIES_BYTES_MAX).await.expect("it is alone");
        let mut large = Box::pin(turns.reserve_body(SMALL_BODY_BYTES + 1));
        assert!(large.as_mut().now_or_never().is_none());
        assert!(turns.reserve_body(SMALL_BODY_BYTES).now_or_never().is_some_and(|room| room.is_ok()));
        drop(restore);
        assert!(large.await.is_ok());
    }
}
