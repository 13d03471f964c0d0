//! The addresses that a node listens on and connects to.

use std::io;
use std::net::{SocketAddr, ToSocketAddrs};

/// Resolves `name`, preferring the address family of `bound`.
pub fn look_up(name: &str, bound: SocketAddr) -> io::Result<SocketAddr> {
    let failed = |problem: String| io::Error::other(format!("{name}: {problem}"));
    let found: Vec<SocketAddr> = name.to_socket_addrs().map_err(|error| failed(error.to_string()))?.collect();
    let fits = found.iter().find(|address| address.is_ipv4() == bound.is_ipv4());
    fits.or(found.first()).copied().ok_or_else(|| failed("has no address".to_owned()))
}

/// What to do about an address that the system refuses.
pub fn bind_remedy(refusal: &io::Error) -> &'static str {
    match refusal.kind() {
        io::ErrorKind::AddrNotAvailable => "no network card of this machine has the address",
        io::ErrorKind::PermissionDenied => {
            "ports below 1024 need root or CAP_NET_BIND_SERVICE, and a socket a directory that this user may write to"
        }
        io::ErrorKind::NotFound => "the directory is missing",
        _ => "is another process using the address?",
    }
}
