//! Serves HTTP/1 with limits on connections, duration and header size. There is no keep-alive, since scrapes are
//! seconds apart and an idle connection would only occupy a slot.

use axum::Router;
use bifro_cluster::tasks;
use hyper::body::Incoming;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

/// Connections at a time; more wait in the kernel's backlog.
const CONNECTIONS_MAX: usize = 64;

/// Time until the header is complete; then the connection gets 408 or is closed.
const HEADER_DEADLINE: Duration = Duration::from_secs(5);

/// Time limit for a whole connection, including the response.
pub(crate) const CONNECTION_DEADLINE: Duration = Duration::from_secs(15);

/// Bytes of request line and headers; beyond it the connection gets 431.
pub(super) const HEADER_BYTES_MAX: usize = 16 << 10;

/// Headers; beyond it the connection gets 431.
const HEADERS_MAX: usize = 64;

/// How long to wait when the process is out of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The connection of a request.
#[derive(Debug)]
pub(crate) struct Connection {
    pub(crate) peer: SocketAddr,
    /// The peer has a loopback address, or the one that it has connected to.
    pub(crate) is_from_this_machine: bool,
    /// When it is closed, and its place among the [`CONNECTIONS_MAX`].
    lease: Mutex<(Instant, Option<OwnedSemaphorePermit>)>,
}

impl Connection {
    /// Renews the deadline of a stream. Streams have a limit of their own, so the place goes to the next connection.
    pub(crate) fn keep_streaming(&self) {
        *self.lease.lock().unwrap_or_else(PoisonError::into_inner) = (Instant::now() + CONNECTION_DEADLINE, None);
    }

    async fn expired(&self) {
        let deadline = || self.lease.lock().unwrap_or_else(PoisonError::into_inner).0;
        while Instant::now() < deadline() {
            tokio::time::sleep_until(deadline()).await;
        }
    }
}

/// Accepts for ever.
pub(super) async fn serve(listener: TcpListener, router: Router) {
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let mut is_failing = false;
    loop {
        // The semaphore is never closed.
        let Ok(place) = Arc::clone(&places).acquire_owned().await else { return };
        match listener.accept().await {
            Ok((stream, peer)) => {
                is_failing = false;
                let lease = Mutex::new((Instant::now() + CONNECTION_DEADLINE, Some(place)));
                let is_from_this_machine = peer.ip().to_canonical().is_loopback()
                    || stream.local_addr().is_ok_and(|own| own.ip() == peer.ip());
                let (connection, router) = (Arc::new(Connection { peer, is_from_this_machine, lease }), router.clone());
                tasks::spawn(async move {
                    // A failure or timeout affects only this client.
                    tokio::select! {
                        _ = serve_one(stream, router, connection.clone()) => {}
                        () = connection.expired() => {}
                    }
                });
            }
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) {
                    tracing::warn!(%error, "admin endpoint cannot accept");
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn serve_one(stream: TcpStream, router: Router, connection: Arc<Connection>) -> Result<(), hyper::Error> {
    // Events of a stream are small, and must not wait for an acknowledgement. Without this they are only later.
    let _ = stream.set_nodelay(true);
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(connection.clone());
        router.call(request)
    });
    hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_DEADLINE)
        .max_headers(HEADERS_MAX)
        .max_buf_size(HEADER_BYTES_MAX)
        .keep_alive(false)
        .serve_connection(TokioIo::new(stream), service)
        .await
}
