//! The UDP socket of an endpoint: many datagrams per system call, each way (GSO, GRO, recvmmsg).
//!
//! Invariant: a transmit that would block is kept and sent first. Nothing else may be sent until then.

use super::limits::{DATAGRAM_BYTES, RECEIVED_AT_ONCE, SEND_BATCH_BYTES, SOCKET_BUFFER_BYTES};
use bytes::BytesMut;
use quinn_proto::{EcnCodepoint, Transmit};
use quinn_udp::{RecvMeta, UdpSockRef, UdpSocketState};
use std::cell::Cell;
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

/// What QUIC is told of the origin of a datagram.
#[derive(Clone, Copy, Debug)]
pub(super) struct Source {
    pub(super) remote: SocketAddr,
    pub(super) local_ip: Option<IpAddr>,
    pub(super) ecn: Option<EcnCodepoint>,
}

/// Consecutive datagrams from one sender, each of `stride` bytes. The last may be shorter.
#[derive(Debug)]
pub(super) struct Arrival {
    pub(super) source: Source,
    pub(super) bytes: BytesMut,
    pub(super) stride: usize,
}

/// A non-blocking UDP socket with batched I/O.
pub(super) struct Socket {
    udp: UdpSocket,
    state: UdpSocketState,
    /// The receive buffer, with one part for each message of a batch.
    received: Box<[u8]>,
    kept: Option<(Transmit, Vec<u8>)>,
    warned_at: Cell<Option<Instant>>,
}

impl Socket {
    pub(super) fn bind(address: SocketAddr) -> io::Result<Self> {
        let udp = UdpSocket::bind(address)?;
        let state = UdpSocketState::new(UdpSockRef::from(&udp))?;
        // Links still work with the default sizes, only more slowly.
        for result in [
            state.set_recv_buffer_size(UdpSockRef::from(&udp), SOCKET_BUFFER_BYTES),
            state.set_send_buffer_size(UdpSockRef::from(&udp), SOCKET_BUFFER_BYTES),
        ] {
            if let Err(error) = result {
                tracing::debug!(%address, %error, "the buffers of a socket between nodes cannot be resized");
            }
        }
        let part = (usize::from(DATAGRAM_BYTES) * state.gro_segments()).min(usize::from(u16::MAX));
        let received = vec![0; part * RECEIVED_AT_ONCE].into_boxed_slice();
        Ok(Self { udp, state, received, kept: None, warned_at: Cell::new(None) })
    }

    pub(super) const fn udp(&self) -> &UdpSocket {
        &self.udp
    }

    /// Whether datagrams may be fragmented, which rules out path MTU discovery.
    pub(super) fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }

    /// Datagrams of `mtu` bytes that go in one call.
    pub(super) fn batch(&self, mtu: u16) -> usize {
        self.state.max_gso_segments().min(SEND_BATCH_BYTES / usize::from(mtu)).max(1)
    }

    /// Receives one batch. True if there may be more.
    ///
    /// # Errors
    /// As `recvmmsg`, [`io::ErrorKind::WouldBlock`] excepted.
    pub(super) fn receive(&mut self, arrivals: &mut Vec<Arrival>) -> io::Result<bool> {
        let mut meta = [RecvMeta::default(); RECEIVED_AT_ONCE];
        let part = self.received.len() / RECEIVED_AT_ONCE;
        let mut parts = self.received.chunks_exact_mut(part);
        let mut slices: [IoSliceMut<'_>; RECEIVED_AT_ONCE] =
            std::array::from_fn(|_| IoSliceMut::new(parts.next().expect("as many parts as messages")));
        let count = match self.state.recv(UdpSockRef::from(&self.udp), &mut slices, &mut meta) {
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error),
        };
        arrivals.extend(meta[..count].iter().zip(&slices).filter(|(meta, _)| meta.len > 0).map(|(meta, slice)| {
            let ecn = meta.ecn.and_then(|ecn| EcnCodepoint::from_bits(ecn as u8));
            let source = Source { remote: meta.addr, local_ip: meta.dst_ip, ecn };
            Arrival { source, bytes: BytesMut::from(&slice[..meta.len]), stride: meta.stride.max(1) }
        }));
        Ok(count == RECEIVED_AT_ONCE)
    }

    /// Retries the blocked transmit, if any. Returns true if the socket is no longer blocked.
    pub(super) fn unblock(&mut self) -> bool {
        let Some((transmit, bytes)) = self.kept.take() else { return true };
        self.send(transmit, &bytes)
    }

    /// Sends datagrams. Returns false if that would block; they are then kept for [`Self::unblock`].
    pub(super) fn send(&mut self, transmit: Transmit, bytes: &[u8]) -> bool {
        debug_assert!(self.kept.is_none(), "asked to send while something is kept");
        let sent = self.try_send(&transmit, bytes);
        if !sent {
            self.kept = Some((transmit, bytes[..].to_vec()));
        }
        sent
    }

    /// Responds to a datagram that belongs to no link. The response is dropped if the send buffer is full.
    pub(super) fn answer(&self, transmit: &Transmit, bytes: &[u8]) {
        self.try_send(transmit, bytes);
    }

    /// As [`Self::answer`], with a datagram that is not QUIC.
    pub(super) fn reply(&self, to: Source, bytes: &[u8]) {
        let (destination, src_ip) = (to.remote, to.local_ip);
        self.answer(&Transmit { destination, ecn: None, size: bytes.len(), segment_size: None, src_ip }, bytes);
    }

    /// Returns false if the send buffer is full. Other errors count as packet loss, and are logged once a minute.
    fn try_send(&self, transmit: &Transmit, bytes: &[u8]) -> bool {
        let transmit = quinn_udp::Transmit {
            destination: transmit.destination,
            ecn: transmit.ecn.and_then(|ecn| quinn_udp::EcnCodepoint::from_bits(ecn as u8)),
            contents: &bytes[..transmit.size],
            segment_size: transmit.segment_size,
            src_ip: transmit.src_ip,
        };
        let Err(error) = self.state.try_send(UdpSockRef::from(&self.udp), &transmit) else { return true };
        let is_full = error.kind() == io::ErrorKind::WouldBlock;
        // Probes for the path's MTU are often too large.
        let is_expected = is_full || error.raw_os_error() == Some(libc::EMSGSIZE);
        if !is_expected && self.warned_at.get().is_none_or(|at| at.elapsed() >= Duration::from_mins(1)) {
            self.warned_at.set(Some(Instant::now()));
            tracing::warn!(to = %transmit.destination, %error, "cannot send to a node; check routes and the firewall");
        }
        !is_full
    }
}

/// Names the kernel's settings that keep the sockets of links small, if there are any.
pub fn socket_buffer_warning() -> Option<String> {
    let socket = Socket::bind((Ipv4Addr::UNSPECIFIED, 0).into()).ok()?;
    let udp = || UdpSockRef::from(&socket.udp);
    // Linux reports twice what it has granted.
    warning_for([socket.state.recv_buffer_size(udp()).ok()? / 2, socket.state.send_buffer_size(udp()).ok()? / 2])
}

fn warning_for(granted: [usize; 2]) -> Option<String> {
    let small = ["rmem_max", "wmem_max"].into_iter().zip(granted).filter(|(_, bytes)| *bytes < SOCKET_BUFFER_BYTES);
    let settings = Vec::from_iter(small.map(|(name, _)| format!("net.core.{name}={SOCKET_BUFFER_BYTES}"))).join(" ");
    let kib = granted[0].min(granted[1]) >> 10;
    (!settings.is_empty()).then(|| {
        format!("UDP buffers of {kib} KiB slow down the links between nodes; run `sysctl -w {settings}` on the host")
    })
}

/// The number of datagrams in a transmit.
pub(super) fn datagrams(transmit: &Transmit) -> u64 {
    transmit.segment_size.map_or(1, |segment| transmit.size.div_ceil(segment)) as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_warning_names_each_setting_that_is_too_low() {
        let warning = warning_for([212_992, SOCKET_BUFFER_BYTES]).expect("a stock kernel");
        assert!(warning.contains("208 KiB") && warning.contains("`sysctl -w net.core.rmem_max=4194304`"), "{warning}");
        assert_eq!(warning_for([SOCKET_BUFFER_BYTES; 2]), None);
    }

    #[test]
    fn an_error_counts_as_loss_and_warns_once() {
        let mut socket = Socket::bind((Ipv4Addr::LOCALHOST, 0).into()).expect("a port");
        // Nothing can be sent to port 0.
        let destination = (Ipv4Addr::LOCALHOST, 0).into();
        let warnings = [(); 2].map(|()| {
            assert!(socket.send(Transmit { destination, ecn: None, size: 1, segment_size: None, src_ip: None }, b"a"));
            socket.warned_at.get().expect("a warning")
        });
        assert_eq!(warnings[0], warnings[1]);
    }
}
