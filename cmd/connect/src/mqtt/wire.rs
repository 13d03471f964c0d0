//! The bytes of one connection. Reading goes on while a write waits, so two busy sides never block each other.

use bifro_core::client::Version;
use bifro_mqtt::codec::{DecodeError, DecodeOptions, decode, encode};
use bifro_mqtt::packet::{Disconnect, Packet};
use bifro_mqtt::property::Properties;
use bifro_mqtt::reason::Reason;
use std::future::poll_fn;
use std::io;
use std::os::linux::net::TcpStreamExt;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The largest packet that MQTT allows. A bridge announces no limit, because the far side would drop what exceeds it.
pub(super) const PACKET_BYTES_MAX: u32 = 268_435_460;

/// Bytes that one read has room for.
const READ_BYTES: usize = 64 << 10;

/// How long a DISCONNECT may take.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

/// What [`Wire::transfer`] has done.
pub(super) enum Transfer {
    Received,
    /// All bytes are sent.
    Sent,
    /// Some are, and the network is slower than the bridge.
    Sending,
}

pub(super) struct Wire {
    stream: Box<dyn Stream>,
    /// The socket under `stream`.
    socket: std::net::TcpStream,
    pub(super) version: Version,
    received: Vec<u8>,
    consumed: usize,
    /// Encoded packets.
    pub(super) unsent: Vec<u8>,
}

impl Wire {
    pub(super) const fn new(stream: Box<dyn Stream>, socket: std::net::TcpStream, version: Version) -> Self {
        Self { stream, socket, version, received: Vec::new(), consumed: 0, unsent: Vec::new() }
    }

    pub(super) fn queue(&mut self, packet: &Packet<'_>) {
        encode(packet, self.version, &mut self.unsent);
    }

    /// Takes the next whole packet, and lends the buffer for answers.
    pub(super) fn packet(&mut self) -> Result<Option<(Packet<'_>, &mut Vec<u8>)>, DecodeError> {
        let options = DecodeOptions { version: Some(self.version), packet_bytes_max: PACKET_BYTES_MAX };
        let Some((packet, bytes)) = decode(&self.received[self.consumed..], &options)? else { return Ok(None) };
        self.consumed += bytes;
        Ok(Some((packet, &mut self.unsent)))
    }

    /// Waits until bytes have moved. It can be cancelled without loss.
    pub(super) async fn transfer(&mut self, may_read: bool) -> io::Result<Transfer> {
        self.received.drain(..std::mem::take(&mut self.consumed));
        self.received.reserve(READ_BYTES);
        if self.unsent.is_empty() {
            // mosquitto uses Nagle's algorithm, so a delayed ACK would hold back its last answers for 40 ms.
            _ = self.socket.set_quickack(true);
        }
        poll_fn(|cx| {
            let sent = self.poll_send(cx);
            // What has arrived comes before a failed write, because it may say why the far side has closed.
            match may_read.then(|| pin!(self.stream.read_buf(&mut self.received)).poll(cx)) {
                Some(Poll::Ready(Ok(0))) => Poll::Ready(Err(io::ErrorKind::UnexpectedEof.into())),
                Some(Poll::Ready(read)) => Poll::Ready(read.map(|_| Transfer::Received)),
                _ => sent,
            }
        })
        .await
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Transfer>> {
        if self.unsent.is_empty() {
            // TLS keeps what the socket has not taken.
            ready!(Pin::new(&mut self.stream).poll_flush(cx))?;
            return Poll::Pending;
        }
        let bytes = ready!(Pin::new(&mut self.stream).poll_write(cx, &self.unsent))?;
        self.unsent.drain(..bytes);
        Poll::Ready(match bytes {
            0 => Err(io::ErrorKind::WriteZero.into()),
            _ if self.unsent.is_empty() => Ok(Transfer::Sent),
            _ => Ok(Transfer::Sending),
        })
    }

    pub(super) async fn close(mut self) {
        self.queue(&Packet::Disconnect(Disconnect { reason: Reason::SUCCESS, properties: Properties::default() }));
        let closing = async {
            self.stream.write_all(&self.unsent).await?;
            self.stream.shutdown().await
        };
        _ = tokio::time::timeout(CLOSE_TIMEOUT, closing).await;
    }
}
