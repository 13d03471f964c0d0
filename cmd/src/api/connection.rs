//! An HTTP connection, and the limits on the requests that the API works on at one time.

use bifro_access::lock;
use bifro_access::turns::{FairTurns, Turn};
use bifro_api_types::Problem;
use bifro_config::ADMIN_CONNECTIONS_MAX;
use bifro_control::local::Local;
use bifro_control::streams::STREAMS_MAX;
use bifro_core::tenant::TenantName;
use bifro_core::timing::api::{REQUEST_DEADLINE, TURN_WAIT_MAX};
use bifro_transport::limiter::LentDescriptor;
use futures_util::future::OptionFuture;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Instant, timeout};

/// Time for the TLS handshake, and then as much until the header is complete. No deadline is shorter.
pub(crate) const HEADER_DEADLINE: Duration = Duration::from_secs(5);
/// Time until the header of the next request is complete. A request fails if it crosses the end of its connection. So
/// this is longer than the 60 or 90 s after which clients and proxies close, and is not a usual period of a program.
const IDLE_DEADLINE: Duration = Duration::from_secs(97);

/// Requests that run at one time, and those that may wait for their turn.
const RUNNING_MAX: usize = 64;
const WAITING_MAX: usize = 320;
/// Of these, the keys of one tenant can have this many, and those of small tenants a quarter more. So the platform
/// always has room.
const TENANTS_RUNNING_MAX: u64 = 32;
const TENANTS_WAITING_MAX: u64 = 192;
/// Bytes of the large bodies of one tenant, or of the platform. A body of a restore may be larger, and uses all of it.
const BODIES_BYTES_MAX: usize = 96 << 20;
/// Bodies up to this size never wait, so a slow upload cannot hold back a ban.
const SMALL_BODY_BYTES: usize = 64 << 10;
/// Requests of one tenant that wait for a reply. Those of small tenants can add a quarter.
const REPLIES_AWAITED_MAX: u64 = 10_000;
/// A request with a larger command counts once for each such part of it.
const COMMAND_BYTES: usize = 16 << 10;
/// Connections that a node has besides [`ADMIN_CONNECTIONS_MAX`]: those requests, and new ones that may become such.
const LENT_CONNECTIONS_MAX: u32 = 16_384;

const _: () = assert!(RUNNING_MAX + WAITING_MAX + STREAMS_MAX + 64 <= ADMIN_CONNECTIONS_MAX, "probes have room");

/// The connection of a request.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(super) peer: SocketAddr,
    /// The peer has a loopback address, or the one that it has connected to.
    pub(super) is_from_this_machine: bool,
    is_admitted: AtomicBool,
    is_lasting: AtomicBool,
    descriptor: OnceLock<LentDescriptor>,
    /// When it is closed, and its place among the [`RUNNING_MAX`].
    turn: Mutex<(Instant, Option<Place>)>,
}

/// A place among all requests, and among those of tenants.
type Place = (OwnedSemaphorePermit, Option<Turn>);

impl Connection {
    pub(crate) fn new(peer: SocketAddr, own: Option<SocketAddr>) -> Self {
        let is_from_this_machine =
            peer.ip().to_canonical().is_loopback() || own.is_some_and(|own| own.ip() == peer.ip());
        let turn = Mutex::new((Instant::now() + REQUEST_DEADLINE, None));
        let (is_admitted, is_lasting, descriptor) = Default::default();
        Self { peer, is_from_this_machine, is_admitted, is_lasting, descriptor, turn }
    }

    /// Whether it counts against the limits of the API.
    pub(crate) fn is_admitted(&self) -> bool {
        self.is_admitted.load(Ordering::Relaxed)
    }

    /// Whether it has a descriptor from the pool of the clients. Then it needs no place among the others.
    pub(crate) fn is_apart(&self) -> bool {
        self.descriptor.get().is_some()
    }

    /// Tries to make it so.
    pub(crate) fn set_apart(&self, local: &Local) -> bool {
        let lend = || local.descriptors()?.lend(LENT_CONNECTIONS_MAX);
        self.is_apart() || lend().is_some_and(|lent| self.descriptor.set(lent).is_ok())
    }

    /// Whether it carries a stream, or is idle between two requests.
    pub(crate) fn is_lasting(&self) -> bool {
        self.is_lasting.load(Ordering::Relaxed)
    }

    pub(crate) fn await_first_request(&self) {
        self.renew(HEADER_DEADLINE, false);
    }

    /// The header of a request is complete.
    pub(crate) fn begin_request(&self) {
        self.renew(REQUEST_DEADLINE, false);
    }

    /// Gives up its place. Until the next request is admitted, a new connection may displace it.
    pub(crate) fn await_next_request(&self) {
        self.is_admitted.store(false, Ordering::Relaxed);
        self.renew(IDLE_DEADLINE, true);
    }

    /// Renews the deadline of a stream. Streams have a limit of their own, so the place goes to the next request.
    pub(super) fn keep_streaming(&self) {
        self.renew(REQUEST_DEADLINE, true);
    }

    fn renew(&self, time: Duration, is_lasting: bool) {
        self.is_lasting.store(is_lasting, Ordering::Relaxed);
        *lock(&self.turn) = (Instant::now() + time, None);
    }

    pub(crate) async fn expired(&self) {
        let deadline = || lock(&self.turn).0;
        while Instant::now() < deadline() {
            // The deadline may move closer meanwhile.
            tokio::time::sleep_until(deadline().min(Instant::now() + HEADER_DEADLINE)).await;
        }
    }
}

/// What requests wait for.
#[derive(Debug)]
pub(super) struct Turns {
    running: Arc<Semaphore>,
    waiting: Semaphore,
    tenants_running: FairTurns,
    tenants_waiting: FairTurns,
    body_bytes: FairTurns,
    replies: FairTurns,
}

impl Default for Turns {
    fn default() -> Self {
        Self {
            running: Arc::new(Semaphore::new(RUNNING_MAX)),
            waiting: Semaphore::new(WAITING_MAX),
            tenants_running: FairTurns::new(TENANTS_RUNNING_MAX),
            tenants_waiting: FairTurns::new(TENANTS_WAITING_MAX),
            body_bytes: FairTurns::new(BODIES_BYTES_MAX as u64),
            replies: FairTurns::new(REPLIES_AWAITED_MAX),
        }
    }
}

impl Turns {
    /// Waits until the connection's request may run. It keeps its place until the response is sent.
    pub(super) async fn admit(&self, connection: &Connection, tenant: Option<&str>) -> Result<(), Problem> {
        let busy = || {
            let detail =
                format!("a node runs {RUNNING_MAX} requests at once, and {WAITING_MAX} more can wait: try again");
            Problem::unavailable(detail)
        };
        let too_many = || Problem::too_many("too many requests of this tenant wait: send fewer at once");
        let tenant = tenant.map(Into::into);
        let _share =
            tenant.as_ref().map(|tenant| self.tenants_waiting.try_take(tenant).ok_or_else(too_many)).transpose()?;
        let _waiting = self.waiting.try_acquire().map_err(|_| busy())?;
        connection.is_admitted.store(true, Ordering::Relaxed);
        let place = async {
            let own = OptionFuture::from(tenant.as_ref().map(|tenant| self.tenants_running.take(tenant, 1))).await;
            Some((self.running.clone().acquire_owned().await.ok()?, own))
        };
        let turn = timeout(TURN_WAIT_MAX, place).await.ok().flatten();
        connection.is_admitted.store(turn.is_some(), Ordering::Relaxed);
        *lock(&connection.turn) = (Instant::now() + REQUEST_DEADLINE, Some(turn.ok_or_else(busy)?));
        Ok(())
    }

    /// Admits a request that waits for the reply to a command, in place of [`Self::admit`].
    pub(super) fn await_reply(
        &self,
        connection: &Connection,
        local: &Local,
        tenant: &TenantName,
        command_bytes: usize,
        timeout: Duration,
    ) -> Result<Turn, Problem> {
        let too_many = |why: &str| Problem::too_many(format!("too many requests wait: {why}"));
        let turn =
            self.replies.try_take_many(tenant, command_bytes.div_ceil(COMMAND_BYTES) as u64).ok_or_else(|| {
                too_many(&format!(
                    "a node takes {REPLIES_AWAITED_MAX} of a tenant, and fewer if they are large. Send fewer at once"
                ))
            })?;
        if !connection.set_apart(local) {
            return Err(too_many("the node is short of file descriptors. Send fewer at once, or raise `ulimit -n`"));
        }
        lock(&connection.turn).0 = Instant::now() + timeout + REQUEST_DEADLINE;
        Ok(turn)
    }

    /// Waits until there is room for a body of this size.
    pub(super) async fn reserve_body(&self, bytes: usize, tenant: Option<&str>) -> Result<Option<Turn>, Problem> {
        if bytes <= SMALL_BODY_BYTES {
            return Ok(None);
        }
        let (tenant, counted) = (tenant.unwrap_or_default().into(), bytes.min(BODIES_BYTES_MAX) as u64);
        timeout(TURN_WAIT_MAX, self.body_bytes.take(&tenant, counted)).await.map(Some).map_err(|_| {
            let most = BODIES_BYTES_MAX >> 20;
            Problem::unavailable(format!("a node takes {most} MiB of request bodies at once: try again"))
        })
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
        let mut requests: Vec<_> =
            connections.iter().map(|connection| Box::pin(turns.admit(connection, None))).collect();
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
    async fn a_short_deadline_holds_after_the_long_one_of_an_idle_connection() {
        let connection = Connection::new(([127, 0, 0, 1], 1).into(), None);
        connection.await_next_request();
        assert!(lock(&connection.turn).0 > Instant::now() + IDLE_DEADLINE / 2);
        let mut expired = Box::pin(connection.expired());
        assert!(expired.as_mut().now_or_never().is_none());
        connection.await_first_request();
        assert!(timeout(IDLE_DEADLINE / 2, expired).await.is_ok());
    }

    #[tokio::test]
    async fn one_tenant_leaves_room_for_others_and_all_leave_room_for_the_platform() {
        let turns = Turns::default();
        let connections = Vec::from_iter((0..2_000).map(|_| Connection::new(([127, 0, 0, 1], 1).into(), None)));
        let (mut connections, mut waiting) = (connections.iter(), Vec::new());
        let running = [Some("a"), Some("b"), Some("c"), Some("d"), Some("e"), None].map(|tenant| {
            let requests = connections.by_ref().take(300).map(|connection| Box::pin(turns.admit(connection, tenant)));
            let is_running = |mut request| {
                let outcome = tokio::task::unconstrained(&mut request).now_or_never();
                waiting.push(request);
                outcome == Some(Ok(()))
            };
            requests.map(is_running).filter(|&is_running| is_running).count()
        });
        assert_eq!(running, [32, 4, 2, 1, 1, 24]);
    }

    #[tokio::test]
    async fn large_bodies_share_a_budget_and_small_ones_pass_them() {
        let turns = Turns::default();
        let restore = turns.reserve_body(2 * BODIES_BYTES_MAX, None).await.expect("it is alone");
        let mut large = Box::pin(turns.reserve_body(SMALL_BODY_BYTES + 1, None));
        assert!(large.as_mut().now_or_never().is_none());
        assert!(turns.reserve_body(SMALL_BODY_BYTES, None).now_or_never().is_some_and(|room| room.is_ok()));
        assert!(turns.reserve_body(1 << 20, Some("small")).now_or_never().is_some_and(|room| room.is_ok()));
        drop(restore);
        assert!(large.await.is_ok());
    }
}
