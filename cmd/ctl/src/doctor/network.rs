//! Whether the node's ports are free, and whether its seeds answer.

use super::{Report, Verdict};
use bifro_core::config::{ClusterConfig, NodeConfig};
use bifro_machine::network::{bind_remedy, look_up};
use bifro_store::host::random;
use bifro_transport::links::socket_buffer_warning;
use bifro_transport::ring::listener_tcp;
use rustix::fs::{Access, access};
use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::FileTypeExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

/// Probes sent to a port, and the wait for the answer to each.
const PROBES: u32 = 3;
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// A QUIC server may ignore a first datagram that is smaller.
const PROBE_BYTES: usize = 1_200;

pub(super) fn examine(config: &NodeConfig, shards: u16, is_running: bool) -> Report {
    let running = || vec![("ports", Verdict::Ok("not checked, because the node runs".to_owned()))];
    let mut report = if is_running { running() } else { ports(config, shards) };
    if let Some(cluster) = &config.cluster {
        report.push(("UDP buffers", socket_buffer_warning().map_or(Verdict::Ok("large enough".into()), Verdict::Warn)));
        report.extend(cluster.advertise.iter().map(|name| ("advertise", advertised(name, cluster.bind))));
        report.extend(cluster.seeds.iter().map(|name| ("seed", seed(name, cluster))));
    }
    report
}

fn ports(config: &NodeConfig, shards: u16) -> Report {
    // The sockets stay open, so that overlapping addresses collide as they would in the node.
    let mut held = Vec::new();
    let mut tcp = |address| bound(&format!("TCP {address}"), listener_tcp(address, 1, false).map(|fd| held.push(fd)));
    let mut report = Report::new();
    for listener in &config.listener {
        report.extend(listener.bind.map(|address| ("listener", tcp(address))));
        report.extend(listener.path.iter().map(|path| ("listener", bound(path, socket_path(Path::new(path))))));
    }
    report.extend(config.admin.bind.map(|address| ("admin", tcp(address))));
    report.extend(config.cluster.iter().map(|cluster| ("cluster ports", cluster_ports(cluster.bind, shards))));
    report
}

fn bound(name: &str, result: io::Result<()>) -> Verdict {
    match result {
        Ok(()) => Verdict::Ok(format!("{name} is free")),
        Err(error) => Verdict::Fail(format!("{name}: {error}; {}", bind_remedy(&error))),
    }
}

/// A stale socket file is no obstacle, because the node removes it.
fn socket_path(path: &Path) -> io::Result<()> {
    if path.symlink_metadata().is_ok_and(|found| !found.file_type().is_socket()) {
        return Err(io::Error::other("exists and is not a socket"));
    }
    if UnixStream::connect(path).is_ok() {
        return Err(ErrorKind::AddrInUse.into());
    }
    Ok(access(path.with_file_name("."), Access::WRITE_OK | Access::EXEC_OK)?)
}

/// The membership port, and one after it for each shard.
fn cluster_ports(bind: SocketAddr, shards: u16) -> Verdict {
    let Some(last) = bind.port().checked_add(if bind.port() == 0 { 0 } else { shards }) else {
        return Verdict::Fail(format!("{shards} more ports must follow {bind}; lower the port of cluster.bind"));
    };
    for address in (bind.port()..=last).map(|port| SocketAddr::new(bind.ip(), port)) {
        if let Err(error) = UdpSocket::bind(address) {
            return bound(&format!("UDP {address}"), Err(error));
        }
    }
    Verdict::Ok(format!("UDP {bind} to {last} are free"))
}

fn advertised(name: &str, bind: SocketAddr) -> Verdict {
    match look_up(name, bind) {
        Ok(address) => Verdict::Ok(format!("other nodes will connect to {address}")),
        Err(error) => Verdict::Fail(format!("{error}; check cluster.advertise and DNS")),
    }
}

/// Never a failure, because a node starts and waits for its seeds. The seed's number of shards is unknown, so only the
/// first shard's port is tried.
fn seed(name: &str, cluster: &ClusterConfig) -> Verdict {
    let bind = cluster.bind;
    let address = match look_up(name, bind) {
        Ok(address) => address,
        Err(error) => return Verdict::Warn(format!("{error}; check cluster.seeds and DNS")),
    };
    let is_local =
        address.ip() == bind.ip() || bind.ip().is_unspecified() && UdpSocket::bind((address.ip(), 0)).is_ok();
    if is_local && address.port() == bind.port() || cluster.advertise.as_deref() == Some(name) {
        return Verdict::Ok(format!("{name} is this node"));
    }
    let shard_port = address.port().saturating_add(1);
    match ping(bind, address).map(|time| (time, ping(bind, SocketAddr::new(address.ip(), shard_port)))) {
        Ok((time, Ok(_))) => Verdict::Ok(format!("{name} answers in {time:.1?}, and so does its first shard")),
        Ok((_, Err(error))) => Verdict::Warn(format!(
            "{name} answers, but its first shard does not ({error}); unless it is still starting, open one UDP port \
             for each of its cores from {shard_port} on"
        )),
        Err(error) => Verdict::Warn(format!(
            "{name} does not answer ({error}); start it, or open that UDP port and one more for each of its cores"
        )),
    }
}

/// The round-trip time to a QUIC server, from the address of `bind`. A packet with a reserved version is answered by
/// Version Negotiation, which needs no credentials and leaves no state.
fn ping(bind: SocketAddr, server: SocketAddr) -> io::Result<Duration> {
    let socket = UdpSocket::bind((bind.ip(), 0))?;
    socket.connect(server)?;
    socket.set_read_timeout(Some(PROBE_TIMEOUT))?;
    let id = [&[8][..], &random()?.to_be_bytes()].concat();
    // Long header, version, destination and source connection ids.
    let mut probe = [&[0xc0, 0x1a, 0x2a, 0x3a, 0x4a][..], &id, &id].concat();
    probe.resize(PROBE_BYTES, 0);
    let expected = [&[0; 4][..], &id].concat();
    for _ in 0..PROBES {
        let (start, mut answer) = (Instant::now(), [0; PROBE_BYTES]);
        socket.send(&probe)?;
        match receive(&socket, &mut answer) {
            Ok(_) if answer[1..].starts_with(&expected) => return Ok(start.elapsed()),
            Ok(_) => return Err(io::Error::other("the reply is not QUIC")),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
        }
    }
    Err(ErrorKind::TimedOut.into())
}

/// The kernel does not restart an interrupted call that has a timeout.
fn receive(socket: &UdpSocket, datagram: &mut [u8]) -> io::Result<usize> {
    loop {
        match socket.recv(datagram) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            result => return result,
        }
    }
}
