//! Serves HTTP/1 with limits on connections, duration and header size. A connection stays open only after a publish.
//! Other requests are seconds apart, so an idle connection would only take up room.
//!
//! A new connection always gets in. At the limit it borrows a descriptor from the clients' pool, as requests that wait
//! for replies do. If it cannot, it displaces the oldest one that the API has not admitted, such as one that has sent
//! nothing. The API admits fewer connections than the limit, so a probe never waits for it.

use crate::api::{Connection, HEADER_DEADLINE, is_publish};
use axum::Router;
use bifro_control::{ApiMetrics, Control};
use bifro_transport::stage::tls::TlsCell;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::task::JoinHandle;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use x509_parser::time::ASN1Time;

/// Bytes of request line and headers; beyond it the connection gets 431.
pub(super) const HEADER_BYTES_MAX: usize = 16 << 10;

/// Headers; beyond it the connection gets 431.
const HEADERS_MAX: usize = 64;

/// Connections that wait in the kernel. Beyond it, a probe's handshake would be repeated only after a second.
const BACKLOG: u32 = 4_096;

/// How long to wait when the process is out of descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How soon a stream or an idle connection notices new or expired certificates.
const RELOAD_POLL: Duration = Duration::from_secs(1);

pub(super) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

fn expiry_of(certificate: &[u8]) -> Option<ASN1Time> {
    Some(x509_parser::parse_x509_certificate(certificate).ok()?.1.validity().not_after)
}

/// A connection with TLS or without, so that hyper's server is compiled once.
trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}

impl<S: AsyncRead + AsyncWrite + Unpin + Send> Stream for S {}

/// What is served on one address.
pub(super) struct Server {
    pub(super) router: Router,
    pub(super) tls: Option<Arc<TlsCell>>,
    pub(super) connections_max: usize,
    /// Set if it may borrow descriptors.
    pub(super) control: Option<Arc<Control>>,
    pub(super) metrics: Arc<ApiMetrics>,
}

/// Connections with their tasks, the oldest first. Some may have ended.
type Open = Vec<(Weak<Connection>, JoinHandle<()>)>;

impl Server {
    /// Accepts for ever.
    pub(super) async fn run(self, listener: TcpListener) {
        let (server, mut open, mut is_failing) = (Arc::new(self), Open::new(), false);
        loop {
            match listener.accept().await {
                Ok((stream, peer)) => {
                    is_failing = false;
                    let connection = Arc::new(Connection::new(peer, stream.local_addr().ok()));
                    server.make_room(&mut open, &connection);
                    open.push((Arc::downgrade(&connection), tokio::spawn(server.clone().serve(stream, connection))));
                    // Lets it read its request before later connections can displace it.
                    tokio::task::yield_now().await;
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

    fn make_room(&self, open: &mut Open, new: &Connection) {
        open.retain(|(connection, task)| !task.is_finished() && connection.upgrade().is_none_or(|it| !it.is_apart()));
        let may_go = |(connection, _): &(Weak<Connection>, _)| connection.upgrade().is_none_or(|it| !it.is_admitted());
        if open.len() >= self.connections_max
            && !self.control.as_ref().is_some_and(|control| new.set_apart(&control.local))
            && let Some(oldest) = open.iter().position(may_go)
        {
            self.metrics.connections_displaced.add(1);
            open.remove(oldest).1.abort();
        }
    }

    /// A failure or timeout affects only this client.
    async fn serve(self: Arc<Self>, stream: TcpStream, connection: Arc<Connection>) {
        // Events of a stream are small, and must not wait for an acknowledgement. Without this they are only later.
        let _ = stream.set_nodelay(true);
        let serving = async {
            let Some(tls) = &self.tls else { return self.serve_http(Box::new(stream), &connection, &|| true).await };
            let config = tls.config();
            let Ok(Ok(stream)) = timeout(HEADER_DEADLINE, TlsAcceptor::from(config.clone()).accept(stream)).await
            else {
                return self.metrics.handshakes_failed.add(1);
            };
            let expiry = stream.get_ref().1.peer_certificates().and_then(|chain| expiry_of(chain.first()?));
            // A reload may revoke a certificate, or require one. The client must then connect again.
            let is_valid = || Arc::ptr_eq(&config, &tls.config()) && expiry.is_none_or(|at| ASN1Time::now() <= at);
            let invalid = async {
                while is_valid() || !connection.is_lasting() {
                    tokio::time::sleep(RELOAD_POLL).await;
                }
            };
            tokio::select! {
                () = self.serve_http(Box::new(stream), &connection, &is_valid) => {}
                () = invalid => {}
            }
        };
        tokio::select! {
            () = serving => {}
            () = connection.expired() => {}
        }
    }

    async fn serve_http(
        &self,
        stream: Box<dyn Stream>,
        connection: &Arc<Connection>,
        is_valid: &(dyn Fn() -> bool + Sync),
    ) {
        let router = &TowerToHyperService::new(self.router.clone());
        let service = service_fn(|mut request: hyper::Request<Incoming>| async move {
            connection.begin_request();
            request.extensions_mut().insert(connection.clone());
            let is_publish = is_publish(request.uri());
            let Ok(mut response) = router.call(request).await;
            if is_publish && response.status().is_success() && !connection.is_apart() && is_valid() {
                connection.await_next_request();
            } else {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            Ok::<_, Infallible>(response)
        });
        connection.await_first_request();
        let _ = hyper::server::conn::http1::Builder::new()
            .header_read_timeout(None)
            .max_headers(HEADERS_MAX)
            .max_buf_size(HEADER_BYTES_MAX)
            .serve_connection(TokioIo::new(stream), service)
            .await;
    }
}
