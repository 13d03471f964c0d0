//! One blocking MQTT connection of the tool: CONNECT to DISCONNECT, keep-alive, and packets one at a time.

use super::error::CtlError;
use super::options::ConnectOptions;
use super::tls;
use bifro_core::client::Version;
use bifro_core::message::QoS;
use bifro_mqtt::codec::{DecodeOptions, decode, encode};
use bifro_mqtt::packet::{Ack, Connect, Disconnect, Packet, PacketId};
use bifro_mqtt::property::Properties;
use bifro_mqtt::reason::Reason;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::linux::net::TcpStreamExt;
use std::time::{Duration, Instant};

/// Keep Alive asked for, in seconds.
const KEEP_ALIVE_S: u16 = 60;

/// The largest packet that MQTT allows; the tool adds no limit of its own.
const PACKET_BYTES_MAX: u32 = 268_435_460;

/// Bytes read at once.
const READ_BYTES: usize = 64 << 10;

/// Queued bytes at which [`Connection::queue_bytes`] sends them.
const QUEUED_BYTES_MAX: usize = 64 << 10;

trait Stream: Read + Write {}

impl<S: Read + Write> Stream for S {}

/// A connection after CONNACK.
pub(crate) struct Connection {
    stream: Box<dyn Stream>,
    /// The socket under `stream`, for its timeouts.
    socket: TcpStream,
    server: String,
    pub(crate) version: Version,
    /// How long to wait for an answer.
    pub(crate) timeout: Duration,
    received: Vec<u8>,
    consumed: usize,
    queued: Vec<u8>,
    next_packet_id: PacketId,
    last_sent: Instant,
    pub(crate) limits: Limits,
}

/// What the broker accepts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(crate) qos: QoS,
    pub(crate) retain: bool,
    pub(crate) packet_bytes: u32,
    pub(crate) receive_maximum: u16,
    keep_alive: Duration,
}

impl Limits {
    /// What the properties of a CONNACK say, with MQTT's defaults for the rest.
    fn of(properties: &Properties<'_>) -> Self {
        Self {
            qos: properties.maximum_qos().unwrap_or(QoS::ExactlyOnce),
            retain: properties.retain_available().unwrap_or(true),
            packet_bytes: properties.maximum_packet_size().unwrap_or(PACKET_BYTES_MAX),
            receive_maximum: properties.receive_maximum().unwrap_or(u16::MAX),
            keep_alive: Duration::from_secs(properties.server_keep_alive().unwrap_or(KEEP_ALIVE_S).into()),
        }
    }
}

impl Connection {
    /// Connects and waits for CONNACK.
    ///
    /// # Errors
    /// [`CtlError`].
    pub(crate) fn open(options: &ConnectOptions) -> Result<Self, CtlError> {
        let (server, version) = (options.server(), options.version());
        let password = options.password()?;
        if version == Version::V311 && password.is_some() && options.username.is_none() {
            // [MQTT-3.1.2-22]
            return Err(CtlError::Usage("MQTT 3.1.1 has no password without a user name; add --username".to_owned()));
        }
        check_length("--id", options.id.len())?;
        check_length("--username", options.username.as_ref().map_or(0, String::len))?;
        check_length("--password", password.as_ref().map_or(0, Vec::len))?;
        let failed = |source| CtlError::Connect { server: server.clone(), source };
        let socket = options.host.connect(options.port(), options.timeout()).map_err(failed)?;
        socket.set_nodelay(true).map_err(failed)?;
        socket.set_write_timeout(Some(options.timeout())).map_err(failed)?;
        let under = socket.try_clone().map_err(failed)?;
        let stream: Box<dyn Stream> =
            if options.uses_tls() { Box::new(tls::wrap(options, socket)?) } else { Box::new(socket) };
        let mut connection = Self {
            stream,
            socket: under,
            server,
            version,
            timeout: options.timeout(),
            received: Vec::new(),
            consumed: 0,
            queued: Vec::new(),
            next_packet_id: PacketId::MIN,
            last_sent: Instant::now(),
            limits: Limits::of(&Properties::default()),
        };
        connection.handshake(options, password.as_deref())?;
        Ok(connection)
    }

    fn handshake(&mut self, options: &ConnectOptions, password: Option<&[u8]>) -> Result<(), CtlError> {
        let connect = Connect {
            version: self.version,
            bridge: false,
            clean_start: true,
            keep_alive: KEEP_ALIVE_S,
            properties: Properties::default(),
            client_id: &options.id,
            will: None,
            username: options.username.as_deref(),
            password,
        };
        self.send(&Packet::Connect(connect))?;
        let answer = self.receive("waiting for CONNACK", self.timeout, |packet| match packet {
            Packet::ConnAck(ack) => Some((ack.reason, reason_detail(&ack.properties), Limits::of(&ack.properties))),
            _ => None,
        })?;
        let answer = answer.ok_or_else(|| self.timed_out("waiting for CONNACK"))?;
        let (reason, detail, limits) = answer.ok_or_else(|| self.protocol("the first packet is not CONNACK"))?;
        if reason != Reason::SUCCESS {
            return Err(self.refused("the connection", Reason::of_connack(reason), detail));
        }
        self.limits = limits;
        Ok(())
    }

    /// How long to wait before [`Connection::keep_alive`] is due.
    pub(crate) fn idle_time(&self) -> Duration {
        if self.limits.keep_alive.is_zero() {
            return Duration::from_secs(3_600);
        }
        (self.limits.keep_alive / 2).saturating_sub(self.last_sent.elapsed()).max(Duration::from_millis(10))
    }

    /// Sends PINGREQ if nothing else was sent for half of Keep Alive [MQTT-3.1.2-23] [MQTT5-3.1.2-20]. Returns whether
    /// it did.
    pub(crate) fn keep_alive(&mut self) -> Result<bool, CtlError> {
        if self.limits.keep_alive.is_zero() || self.last_sent.elapsed() < self.limits.keep_alive / 2 {
            return Ok(false);
        }
        self.send(&Packet::PingReq)?;
        Ok(true)
    }

    pub(crate) fn next_packet_id(&mut self) -> PacketId {
        let id = self.next_packet_id;
        self.next_packet_id = id.checked_add(1).unwrap_or(PacketId::MIN);
        id
    }

    /// Queues a packet. The queue is sent before the next read from the socket, or write to it.
    pub(crate) fn queue(&mut self, packet: &Packet<'_>) {
        encode(packet, self.version, &mut self.queued);
    }

    /// Queues encoded packets, or sends them if the queue would be full.
    pub(crate) fn queue_bytes(&mut self, bytes: &[u8]) -> Result<(), CtlError> {
        if self.queued.len() + bytes.len() >= QUEUED_BYTES_MAX {
            return self.send_bytes(bytes);
        }
        self.queued.extend_from_slice(bytes);
        Ok(())
    }

    /// Sends one packet.
    pub(crate) fn send(&mut self, packet: &Packet<'_>) -> Result<(), CtlError> {
        self.queue(packet);
        self.send_bytes(&[])
    }

    /// Sends encoded packets.
    pub(crate) fn send_bytes(&mut self, bytes: &[u8]) -> Result<(), CtlError> {
        let sent = self.stream.write_all(&self.queued).and_then(|()| self.stream.write_all(bytes));
        self.queued.clear();
        sent.and_then(|()| self.stream.flush()).map_err(|source| self.lost("sending", source))?;
        self.last_sent = Instant::now();
        Ok(())
    }

    /// Waits for a packet and passes it to `handle`. Returns `None` if none arrives within `timeout`.
    ///
    /// # Errors
    /// [`CtlError`], also if the broker sends DISCONNECT.
    pub(crate) fn receive<T>(
        &mut self,
        doing: &'static str,
        timeout: Duration,
        handle: impl FnOnce(&Packet<'_>) -> T,
    ) -> Result<Option<T>, CtlError> {
        let deadline = Instant::now() + timeout;
        let options = DecodeOptions { version: Some(self.version), packet_bytes_max: PACKET_BYTES_MAX };
        loop {
            let decoded =
                decode(&self.received[self.consumed..], &options).map_err(|error| self.protocol(&error.to_string()))?;
            if let Some((packet, length)) = decoded {
                if let Packet::Disconnect(Disconnect { reason, properties }) = packet {
                    return Err(self.refused("to go on", reason, reason_detail(&properties)));
                }
                let value = handle(&packet);
                self.consumed += length;
                return Ok(Some(value));
            }
            self.received.drain(..self.consumed);
            self.consumed = 0;
            if !self.queued.is_empty() {
                self.send_bytes(&[])?;
            }
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() || !self.read(doing, left)? {
                return Ok(None);
            }
        }
    }

    /// Reads from the socket. Returns false if nothing arrives within `timeout`.
    fn read(&mut self, doing: &'static str, timeout: Duration) -> Result<bool, CtlError> {
        self.socket.set_read_timeout(Some(timeout)).map_err(|source| self.lost(doing, source))?;
        // mosquitto uses Nagle's algorithm, so a delayed ACK holds back the packet after a SUBACK for 40 ms.
        // A failure only costs that time.
        let _ = self.socket.set_quickack(true);
        let before = self.received.len();
        self.received.resize(before + READ_BYTES, 0);
        let read = self.stream.read(&mut self.received[before..]);
        self.received.truncate(before + read.as_ref().copied().unwrap_or(0));
        match read {
            Ok(0) => Err(self.lost(doing, ErrorKind::UnexpectedEof.into())),
            Ok(_) => Ok(true),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => Ok(false),
            Err(error) if error.kind() == ErrorKind::Interrupted => Ok(true),
            Err(error) => Err(self.lost(doing, error)),
        }
    }

    /// Sends DISCONNECT and closes the connection.
    pub(crate) fn close(mut self) -> Result<(), CtlError> {
        self.send(&Packet::Disconnect(Disconnect { reason: Reason::SUCCESS, properties: Properties::default() }))
    }

    pub(crate) fn refused(&self, what: impl Into<String>, reason: Reason, detail: Option<String>) -> CtlError {
        CtlError::Refused { server: self.server.clone(), what: what.into(), reason, detail }
    }

    pub(crate) fn protocol(&self, problem: &str) -> CtlError {
        CtlError::Protocol { server: self.server.clone(), problem: problem.to_owned() }
    }

    pub(crate) fn timed_out(&self, doing: &'static str) -> CtlError {
        CtlError::Timeout { server: self.server.clone(), doing }
    }

    fn lost(&self, doing: &'static str, source: std::io::Error) -> CtlError {
        let server = self.server.clone();
        if !source.get_ref().is_some_and(|inner| inner.is::<rustls::Error>()) {
            return CtlError::Lost { server, doing, source };
        }
        let mut problem = source.to_string();
        if problem.contains("UnsupportedCertVersion") {
            problem = "its certificate is X.509 version 1; reissue it as version 3, or use a port without TLS".into();
        }
        CtlError::Tls { server, problem }
    }
}

/// An acknowledgement that reports success.
pub(crate) fn success(packet_id: PacketId) -> Ack<'static> {
    Ack { packet_id, reason: Reason::SUCCESS, properties: Properties::default() }
}

/// The Reason String, or else the Server Reference.
fn reason_detail(properties: &Properties<'_>) -> Option<String> {
    let reference = || properties.server_reference().map(|reference| format!("use {reference}"));
    properties.reason_string().map(str::to_owned).or_else(reference)
}

/// MQTT gives strings and passwords two bytes for their length.
fn check_length(name: &str, bytes: usize) -> Result<(), CtlError> {
    if bytes <= usize::from(u16::MAX) {
        return Ok(());
    }
    Err(CtlError::Usage(format!("{name} has {bytes} bytes, but 65,535 are possible")))
}
