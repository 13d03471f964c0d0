//! From `[[listener]]` to sockets and stages.

use bifro_access::acl::AclAuthorizer;
use bifro_broker::ListenerSettings;
use bifro_config::Loaded;
use bifro_control::cells::load_tls;
use bifro_core::config::ListenerConfig;
use bifro_events::logging::Reasons;
use bifro_machine::network::bind_remedy;
use bifro_transport::limiter::{ConnLimiter, ConnLimits, Descriptors};
use bifro_transport::ring::{listener_tcp, listener_unix, probe_idle_connections};
use bifro_transport::stage::proxy::ProxyConfig;
use bifro_transport::stage::tls::{ListenerTls, TlsCell, TlsConfigError};
use bifro_transport::stage::websocket::WsConfig;
use bifro_transport::stage::{IpNet, ListenerStages};
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use thiserror::Error;

/// Why a listener could not be opened.
#[derive(Debug, Error)]
pub enum ListenerError {
    /// The socket.
    #[error("listener {name}: cannot listen: {source}; {}", bind_remedy(source))]
    Bind { name: String, source: std::io::Error },
    /// Its certificates.
    #[error("listener {name}: {source}")]
    Tls { name: String, source: TlsConfigError },
}

/// Where WebSocket clients are served unless `ws_path` says otherwise: the usual path, and the one that MQTT.js,
/// HiveMQ's and paho's clients ask for when they have not been given any.
const WS_PATHS: [&str; 2] = ["/mqtt", "/"];

/// What a listener is called in logs and messages.
pub(super) fn name(listener: &ListenerConfig) -> String {
    let protocol = listener.protocol.name();
    match (&listener.bind, &listener.path) {
        (Some(bind), _) => format!("{protocol} {bind}"),
        (None, Some(path)) => format!("{protocol} {path}"),
        (None, None) => protocol.to_owned(),
    }
}

/// What the log explains refusals with.
pub(super) fn reasons(loaded: &Loaded, acl: Arc<AclAuthorizer>) -> Reasons {
    Reasons::new(loaded, loaded.config.listener.iter().map(name).collect(), acl)
}

/// The protocol and the address of each listener.
pub(super) fn addresses(listeners: &[ListenerConfig], sockets: &[Sockets]) -> Vec<(&'static str, String)> {
    let protocols = listeners.iter().map(|listener| listener.protocol.name());
    protocols.zip(sockets.iter().map(|sockets| sockets.address.clone())).collect()
}

fn networks(cidrs: &[bifro_core::config::Cidr]) -> Vec<IpNet> {
    // Both types write a network the same way, so what one prints the other reads.
    cidrs.iter().filter_map(|cidr| cidr.to_string().parse().ok()).collect()
}

/// `None` for a listener without TLS.
pub(super) fn load_certificates(listener: &ListenerConfig) -> Result<Option<ListenerTls>, ListenerError> {
    let tls = listener.tls.as_ref().filter(|_| listener.protocol.is_tls()).map(load_tls).transpose();
    tls.map_err(|source| ListenerError::Tls { name: name(listener), source })
}

/// Builds the settings of a listener; all shards share them.
///
/// # Errors
/// When its certificates cannot be used.
pub(super) fn settings(
    listener: &ListenerConfig,
    descriptors: &Arc<Descriptors>,
) -> Result<ListenerSettings, ListenerError> {
    let tls = load_certificates(listener)?;
    let proxy =
        ProxyConfig { trusted: networks(&listener.proxy_trusted), verifies_clients: listener.proxy_certificate };
    let stages = ListenerStages {
        proxy: listener.proxy_protocol.then(|| Arc::new(proxy)),
        tls: tls.map(|config| Arc::new(TlsCell::on_port(config, listener.bind.map_or(0, |bind| bind.port())))),
        ws: listener.protocol.is_websocket().then(|| {
            Arc::new(WsConfig {
                paths: listener.ws_path.clone().map_or_else(|| WS_PATHS.map(str::to_owned).to_vec(), |path| vec![path]),
                origins: listener.ws_origins.clone(),
                verifies_clients: listener.verifies_clients(),
                trust_forwarded_for: networks(&listener.trust_forwarded_for),
            })
        }),
    };
    let limits = ConnLimits {
        connections_max: listener.connections_max,
        per_address_max: listener.connections_per_ip_max,
        accepts_per_s_max: listener.connects_per_s_max,
        accept_burst: listener.connects_per_s_max,
    };
    Ok(ListenerSettings {
        name: name(listener),
        transport: listener.protocol,
        stages,
        limiter: Arc::new(ConnLimiter::new(&limits, descriptors.clone())),
        connect_deadline: Duration::from_secs(listener.connect_deadline_s.into()),
        pre_auth_packet_bytes_max: listener.pre_auth_packet_bytes_max,
    })
}

/// A listener's sockets, one per shard, and the address it got.
#[derive(Debug)]
pub(super) struct Sockets {
    /// Address, or path of a Unix socket.
    pub(super) address: String,
    /// By shard.
    pub(super) fds: Vec<OwnedFd>,
}

/// How long an address may stay bound after its process was killed: the kernel tears down an io_uring, and with it the
/// sockets, asynchronously.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// Tries again for [`RELEASE_TIMEOUT`] while the address is in use, so that a restart right after a crash succeeds.
pub(super) fn once_free<T>(attempt: impl Fn() -> io::Result<T>) -> io::Result<T> {
    let deadline = Instant::now() + RELEASE_TIMEOUT;
    loop {
        match attempt() {
            Err(error) if error.kind() == io::ErrorKind::AddrInUse && Instant::now() < deadline => {
                std::thread::sleep(Duration::from_millis(20));
            }
            result => return result,
        }
    }
}

/// Opens a listener on every shard: SO_REUSEPORT spreads TCP connections; a Unix socket is shared by duplicates.
///
/// # Errors
/// When the system refuses.
pub(super) fn open(listener: &ListenerConfig, shards: u16) -> Result<Sockets, ListenerError> {
    let bind = |source| ListenerError::Bind { name: name(listener), source };
    // The system caps it anyway (net.core.somaxconn).
    let backlog = i32::try_from(listener.backlog).unwrap_or(i32::MAX);
    if let Some(path) = &listener.path {
        let first = once_free(|| listener_unix(Path::new(path), listener.mode, backlog)).map_err(bind)?;
        let mut fds = Vec::new();
        for _ in 1..shards {
            fds.push(first.as_fd().try_clone_to_owned().map_err(bind)?);
        }
        fds.push(first);
        return Ok(Sockets { address: path.clone(), fds });
    }
    // The configuration's rules demand one of the two.
    let mut address = listener.bind.unwrap_or(SocketAddr::from(([127, 0, 0, 1], 1883)));
    // Bind once without SO_REUSEPORT, which would silently share the address with another process.
    drop(once_free(|| listener_tcp(address, backlog, false)).map_err(bind)?);
    let mut fds = Vec::new();
    for _ in 0..shards {
        let fd = listener_tcp(address, backlog, true).map_err(bind)?;
        probe_idle_connections(&fd, listener.tcp_keepalive_s).map_err(bind)?;
        if address.port() == 0 {
            let socket = std::net::TcpListener::from(fd.try_clone().map_err(bind)?);
            address = socket.local_addr().map_err(bind)?;
        }
        fds.push(fd);
    }
    Ok(Sockets { address: address.to_string(), fds })
}
