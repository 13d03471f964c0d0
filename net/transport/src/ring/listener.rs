//! Creates listening TCP and Unix sockets.

use socket2::{Domain, Protocol, SockAddr, Socket, Type};
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::Path;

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
    use socket2::SockRef;

    #[test]
    fn the_kernel_looks_after_clients_that_have_no_keep_alive() {
        let socket = listener_tcp(SocketAddr::from(([127, 0, 0, 1], 0)), 1, true).expect("a free port");
        let listener = std::net::TcpListener::from(socket);
        let _client = std::net::TcpStream::connect(listener.local_addr().expect("bound")).expect("it listens");
        let (accepted, _) = listener.accept().expect("a client");
        assert!(SockRef::from(&accepted).keepalive().expect("an open socket"));
        assert!(accepted.nodelay().expect("an open socket"));
    }
}
