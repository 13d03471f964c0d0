//! Creates listening TCP and Unix sockets.

use socket2::{Domain, Protocol, SockAddr, SockRef, Socket, TcpKeepalive, Type};
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

/// How long a peer may leave probes unanswered, counted from its last packet. A device that sleeps with its radio off
/// answers none, so this is about as long as with the defaults of Linux.
const SILENCE_MAX_S: u32 = 8_000;

/// Unanswered probes are repeated at least this often, so that a load balancer keeps the connection meanwhile.
const PROBE_INTERVAL_MAX_S: u32 = 200;

/// The default of Linux, and its limit.
const PROBES_MIN: u32 = 9;
const PROBES_MAX: u32 = 127;

/// A TCP listener for [`super::Ring::listen`]. With `reuseport` several shards may bind the same address, and the
/// kernel spreads connections over them. Accepted sockets inherit `TCP_NODELAY`, `TCP_NOTSENT_LOWAT`, and
/// `SO_KEEPALIVE`, without which a client that has no Keep Alive and loses power would stay connected forever.
///
/// # Errors
/// As `socket`, `bind` and `listen`.
pub fn listener_tcp(addr: SocketAddr, backlog: i32, reuseport: bool) -> io::Result<OwnedFd> {
    let socket = Socket::new(Domain::for_address(addr), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(reuseport)?;
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_notsent_lowat(super::UNSENT_BYTES_MAX as u32)?;
    socket.set_keepalive(true)?;
    socket.bind(&addr.into())?;
    socket.listen(backlog)?;
    Ok(socket.into())
}

/// Makes the kernel probe each connection of a TCP `listener` after `idle_s` without traffic. Accepted sockets inherit
/// this, so an accept needs no further system call.
///
/// # Errors
/// As `setsockopt`.
pub fn probe_idle_connections(listener: &OwnedFd, idle_s: u32) -> io::Result<()> {
    let interval_s = idle_s.min(PROBE_INTERVAL_MAX_S);
    let probes = (SILENCE_MAX_S.saturating_sub(idle_s) / interval_s).clamp(PROBES_MIN, PROBES_MAX);
    let [idle, interval] = [idle_s, interval_s].map(|seconds| Duration::from_secs(seconds.into()));
    let keepalive = TcpKeepalive::new().with_time(idle).with_interval(interval).with_retries(probes);
    SockRef::from(listener).set_tcp_keepalive(&keepalive)
}

/// A listener on a socket file with permissions `mode`. A file left behind by a dead process is replaced.
///
/// # Errors
/// `AddrInUse` if a process listens on `path`, or if it is not a socket; otherwise as `bind`, `listen` and `chmod`.
pub fn listener_unix(path: &Path, mode: u32, backlog: i32) -> io::Result<OwnedFd> {
    remove_stale(path)?;
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    // Linux gives the file the mode of the socket's inode, less the umask: it is never more open than `mode`.
    rustix::fs::fchmod(&socket, mode.into())?;
    socket.bind(&SockAddr::unix(path)?)?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))?;
    socket.listen(backlog)?;
    Ok(socket.into())
}

/// Removes a socket file that has no listener.
fn remove_stale(path: &Path) -> io::Result<()> {
    let in_use = |reason: &str| io::Error::new(io::ErrorKind::AddrInUse, format!("{}: {reason}", path.display()));
    match std::fs::symlink_metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(error),
        Ok(metadata) if !metadata.file_type().is_socket() => return Err(in_use("exists and is not a socket")),
        Ok(_) => {}
    }
    match std::os::unix::net::UnixStream::connect(path) {
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => std::fs::remove_file(path),
        Ok(_) => Err(in_use("another process listens on it")),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepted_sockets_are_probed_early_and_given_up_late() {
        for (idle_s, interval_s, probes) in [(30, 30, 127), (200, 200, 39), (32_767, 200, 9)] {
            let socket = listener_tcp(SocketAddr::from(([127, 0, 0, 1], 0)), 1, true).expect("a free port");
            probe_idle_connections(&socket, idle_s).expect("values that Linux accepts");
            let listener = std::net::TcpListener::from(socket);
            let _client = std::net::TcpStream::connect(listener.local_addr().expect("bound")).expect("it listens");
            let (stream, _) = listener.accept().expect("a client");
            let accepted = SockRef::from(&stream);
            assert!(accepted.keepalive().expect("an open socket") && stream.nodelay().expect("an open socket"));
            assert_eq!(accepted.tcp_keepalive_time().expect("an open socket").as_secs(), u64::from(idle_s));
            assert_eq!(accepted.tcp_keepalive_interval().expect("an open socket").as_secs(), interval_s);
            assert_eq!(accepted.tcp_keepalive_retries().expect("an open socket"), probes);
        }
    }
}
