//! TLS 1.2 and 1.3, using the unbuffered API of rustls. A session of TLS 1.3 moves to [`records`] with its first send.
//!
//! Between calls a session holds only the bytes of a record or handshake message that is not yet complete, so an idle
//! one holds none. What it may hold is bounded by [`TLS_PENDING_BYTES_MAX`].

mod algorithms;
mod authorities;
mod chain;
mod clients;
mod config;
mod flight;
mod hello;
#[cfg(target_arch = "x86_64")]
mod hybrid;
mod lists;
mod names;
mod pem;
mod records;
mod refusals;
mod suites;
mod term;
mod tickets;
mod trust;
#[cfg(target_arch = "x86_64")]
mod x25519;

#[cfg(test)]
mod tests;

pub use authorities::Authorities;
pub use config::{
    CERTIFICATES_MAX, CertificateSource, ClientAuth, ListenerTls, RECORD_BYTES, Revocation, TlsCell, TlsConfigError,
    TlsSource, load,
};
pub use pem::{PEM_BYTES_MAX, PemFile};
pub use suites::classical_provider;
pub use term::Term;

use crate::stage::{Introduction, StageError, server_name};
use bifro_core::credentials::Reliance;
use bifro_core::plugin::ClientCertificate;
use config::Offer;
use hello::Hello;
use records::{HEADER_BYTES, RECORDS_WITHOUT_DATA_MAX, Received, Records};
use rustls::pki_types::CertificateDer;
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::unbuffered::{ConnectionState, EncodeError, EncryptError, WriteTraffic};
use rustls::{AlertDescription, HandshakeKind, ProtocolVersion, ServerConfig};
use std::fmt;
use std::sync::Arc;
use thiserror::Error;
use tickets::Tickets;

/// So much input at once suggests that the peer fills its records.
const BULK_BYTES: usize = 4 << 10;

/// Bytes that may wait for the rest of their record or handshake message: rustls takes handshake messages of up to 64
/// KiB and records of up to 16 KiB + 2 KiB of expansion + 5. A peer that exceeds it is disconnected.
pub const TLS_PENDING_BYTES_MAX: usize = 0xFFFF + RECORD_PLAIN_BYTES + 2_048 + 5;

/// Maximum plaintext in one record (RFC 8446, 5.1).
const RECORD_PLAIN_BYTES: usize = 16 << 10;

/// Room for what encryption adds to one record: header, explicit nonce, content type, tag.
const RECORD_EXTRA_BYTES: usize = 64;

/// Why a TLS session ended.
#[derive(Debug, Error)]
pub enum TlsError {
    /// The peer broke the protocol, shares no version or cipher with us, or has refused our certificate.
    #[error("{}", refusals::explain(.0))]
    Peer(rustls::Error),
    /// The client's certificate was rejected.
    #[error("the certificate of {subject} {cause}")]
    ClientCertificate {
        /// Its subject, which is not verified.
        subject: String,
        /// What is wrong with it.
        error: rustls::CertificateError,
        /// The same in words, with the remedy.
        cause: String,
    },
    /// A record of an established session is damaged or out of place. The peer gets this alert.
    #[error("the client has sent an invalid record ({0:?})")]
    Record(AlertDescription),
    /// Too many empty records, warnings or key updates in a row.
    #[error("the client has sent more than {RECORDS_WITHOUT_DATA_MAX} records in a row without data")]
    RecordsWithoutData,
    /// More than [`TLS_PENDING_BYTES_MAX`] without completing a message.
    #[error("incomplete message too long")]
    PendingTooLong,
    /// The session's keys must not encrypt any more data.
    #[error("the session has sent all 2^24 records that TLS 1.2 with AES-GCM permits; TLS 1.3 has no such limit")]
    KeysExhausted,
    /// The session can send no application data: it is not established, or it has ended.
    #[error("session cannot send")]
    NotWritable,
    /// Creating the session showed that the provider does not support the configuration.
    #[error("configuration unusable: {0}")]
    Unusable(rustls::Error),
}

impl From<rustls::Error> for TlsError {
    fn from(error: rustls::Error) -> Self {
        match (error, clients::take_refused()) {
            (rustls::Error::InvalidCertificate(error), Some((subject, cause))) => {
                Self::ClientCertificate { subject, error, cause }
            }
            (error, _) => Self::Peer(error),
        }
    }
}

/// Who seals and opens the records.
enum Layer {
    /// The hello has not arrived yet.
    Fresh(Arc<Offer>),
    Rustls(Box<UnbufferedServerConnection>),
    Own(Box<Records>),
    Unusable(Box<rustls::Error>),
}

impl Layer {
    /// Begins the handshake, with at most `record_bytes` of plaintext in a record.
    fn begin(offer: &Offer, tickets: Option<Arc<Tickets>>, hello: &Hello<'_>, record_bytes: usize) -> Self {
        let mut config =
            ServerConfig::clone(if suites::needs_p384(hello) { &offer.with_p384 } else { &offer.without_p384 });
        config.ignore_client_order = suites::overrules(hello);
        config.max_fragment_size = Some(HEADER_BYTES + record_bytes);
        if let Some(tickets) = tickets {
            config.ticketer = tickets;
        }
        match UnbufferedServerConnection::new(Arc::new(config)) {
            Ok(connection) => Self::Rustls(Box::new(connection)),
            Err(error) => Self::Unusable(Box::new(error)),
        }
    }
}

/// What is kept from the start of a session until [`TlsSession::introduce`].
struct Opening {
    listener: Arc<TlsCell>,
    offer: Arc<Offer>,
    server_name: Option<Box<str>>,
}

/// One connection's TLS.
pub(super) struct TlsSession {
    layer: Layer,
    opening: Option<Box<Opening>>,
    /// Set if the client has a certificate.
    verified: Option<Box<(Arc<TlsCell>, Arc<Reliance>)>>,
    /// Set until the handshake has chosen a version, if the listener gives out tickets.
    tickets: Option<Arc<Tickets>>,
    /// Input that is not yet consumed.
    pending: Vec<u8>,
    /// The most plaintext in a record that is sent.
    record_bytes: u16,
    peer_closed: bool,
    /// A fatal alert or close_notify has been sent, so nothing more is sent.
    ended: bool,
}

impl fmt::Debug for TlsSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("TlsSession")
            .field("established", &self.is_established())
            .field("pending", &self.pending.len())
            .field("peer_closed", &self.peer_closed)
            .field("ended", &self.ended)
            .finish()
    }
}

/// The outcome of one step of the state machine.
enum Progress {
    Continue,
    Idle,
    PeerClosed,
    Failed(StageError),
}

impl TlsSession {
    /// A server session under the listener's current configuration, which it keeps for its whole life.
    pub(super) fn new(listener: &Arc<TlsCell>) -> Self {
        let (offer, tickets) = listener.for_handshake();
        let record_bytes = u16::try_from(offer.record_bytes).expect("within RECORD_BYTES");
        Self {
            layer: Layer::Fresh(Arc::clone(&offer)),
            opening: Some(Box::new(Opening { listener: Arc::clone(listener), offer, server_name: None })),
            verified: None,
            tickets,
            pending: Vec::new(),
            record_bytes,
            peer_closed: false,
            ended: false,
        }
    }

    /// Takes `bytes` from the socket, hands plaintext to `sink`, appends handshake records and alerts to `net`.
    pub(super) fn receive(
        &mut self,
        bytes: &[u8],
        net: &mut Vec<u8>,
        mut sink: impl FnMut(&[u8]) -> Result<(), StageError>,
    ) -> Result<(), StageError> {
        if self.pending.len() + bytes.len() >= BULK_BYTES {
            // A full record arrives in pieces. Growing with each would copy it twice more.
            self.pending.reserve((RECORD_PLAIN_BYTES + 2 * BULK_BYTES).saturating_sub(self.pending.len()));
        }
        self.pending.extend_from_slice(bytes);
        let (mut used, mut first_flight) = (0, None);
        let result = loop {
            let input = &mut self.pending[used..];
            let (consumed, step) = match &mut self.layer {
                Layer::Fresh(offer) => {
                    let Some(message) = hello::join(input) else { break Ok(()) };
                    let hello = Hello::read(&message);
                    if let Some(opening) = &mut self.opening {
                        opening.server_name = server_name(hello.server_name());
                    }
                    let record_bytes = hello.record_bytes().unwrap_or(usize::MAX).min(offer.record_bytes);
                    self.record_bytes = u16::try_from(record_bytes).expect("within RECORD_BYTES");
                    self.layer = Layer::begin(offer, self.tickets.clone(), &hello, record_bytes);
                    first_flight = (record_bytes < RECORD_PLAIN_BYTES).then_some(net.len());
                    continue;
                }
                Layer::Rustls(connection) => step(connection, input, net, &mut sink),
                Layer::Own(records) => match records.receive(input, net) {
                    Ok(None) => (0, Progress::Idle),
                    Ok(Some((Received::Data(data), length))) => {
                        (length, sink(data).map_or_else(Progress::Failed, |()| Progress::Continue))
                    }
                    Ok(Some((Received::CloseNotify, length))) => (length, Progress::PeerClosed),
                    Err(error) => (0, Progress::Failed(error)),
                },
                Layer::Unusable(error) => return Err(TlsError::Unusable((**error).clone()).into()),
            };
            used += consumed;
            match step {
                Progress::Continue => {}
                Progress::Idle => break Ok(()),
                Progress::PeerClosed => {
                    self.peer_closed = true;
                    // What follows close_notify is ignored (RFC 8446, 6.1).
                    used = self.pending.len();
                    break Ok(());
                }
                Progress::Failed(error) => break Err(error),
            }
        };
        if let Some(start) = first_flight {
            flight::align(net, start);
        }
        // Tickets follow the client's Finished, which cannot arrive in the same call as its hello.
        if let Some(version) = self.rustls().and_then(|connection| connection.protocol_version())
            && let Some(tickets) = self.tickets.take()
            && version == ProtocolVersion::TLSv1_3
        {
            tickets.share();
        }
        self.finish_receive(used, result, net)
    }

    /// Discards consumed input, sends the alert after a failure, and enforces the limit on pending bytes.
    fn finish_receive(
        &mut self,
        used: usize,
        result: Result<(), StageError>,
        net: &mut Vec<u8>,
    ) -> Result<(), StageError> {
        if used == self.pending.len() {
            self.pending = Vec::new();
        } else {
            self.pending.drain(..used);
        }
        match result {
            Err(error @ StageError::Tls(_)) => {
                self.flush(net);
                self.ended = true;
                Err(error)
            }
            // The next stage rejected application data. Drop unread records so that its response can still be sent.
            // rustls holds no offsets into them, because application data never interrupts a handshake message.
            Err(error) => {
                self.pending = Vec::new();
                Err(error)
            }
            Ok(()) if self.pending.len() > TLS_PENDING_BYTES_MAX => {
                self.ended = true;
                Err(TlsError::PendingTooLong.into())
            }
            Ok(()) => Ok(()),
        }
    }

    /// Appends the records that encrypt `pieces`, in order and packed into as few records as possible, to `net`.
    pub(super) fn encrypt<'a>(
        &mut self,
        pieces: impl Iterator<Item = &'a [u8]>,
        net: &mut Vec<u8>,
    ) -> Result<(), TlsError> {
        let mut pieces = pieces.filter(|piece| !piece.is_empty()).peekable();
        if pieces.peek().is_none() {
            return Ok(());
        }
        let record_bytes = usize::from(self.record_bytes);
        if let (Layer::Own(records), false) = (&mut self.layer, self.ended) {
            return records.send(pieces, record_bytes, net);
        }
        self.with_traffic(net, |traffic, net| {
            let mut record = Vec::new();
            for mut piece in pieces {
                while record.len() + piece.len() >= record_bytes {
                    let (head, tail) = piece.split_at(record_bytes - record.len());
                    if record.is_empty() {
                        encrypt(traffic, head, net)?;
                    } else {
                        record.extend_from_slice(head);
                        encrypt(traffic, &record, net)?;
                        record.clear();
                    }
                    piece = tail;
                }
                record.extend_from_slice(piece);
            }
            encrypt(traffic, &record, net)
        })
    }

    /// Frees rustls's connection if the session is of TLS 1.3. Call it right after [`Self::encrypt`] has sent
    /// something, so that rustls owes the peer no KeyUpdate. The client's certificate is not available afterwards.
    pub(super) fn free_rustls(&mut self) {
        let is_ready = |connection: &UnbufferedServerConnection| {
            connection.protocol_version() == Some(ProtocolVersion::TLSv1_3) && !connection.wants_write()
        };
        // rustls may have decrypted some of the pending bytes.
        if !self.rustls().is_some_and(is_ready) || !self.pending.is_empty() {
            return;
        }
        let vacant = Layer::Unusable(Box::new(rustls::Error::HandshakeNotComplete));
        if let Layer::Rustls(connection) = std::mem::replace(&mut self.layer, vacant) {
            self.layer = match Records::new(*connection) {
                Ok(records) => Layer::Own(Box::new(records)),
                Err(error) => Layer::Unusable(Box::new(error)),
            };
        }
    }

    fn rustls(&self) -> Option<&UnbufferedServerConnection> {
        if let Layer::Rustls(connection) = &self.layer { Some(connection) } else { None }
    }

    /// Encrypts `last` and closes the session, if it can still send.
    pub(super) fn close_after(&mut self, last: &[u8], net: &mut Vec<u8>) {
        if self.is_established() && self.encrypt(std::iter::once(last), net).is_ok() {
            self.close(net);
        }
    }

    /// Appends close_notify, if the session is established and has not ended.
    pub(super) fn close(&mut self, net: &mut Vec<u8>) {
        if self.ended || !self.is_established() {
            return;
        }
        if let Layer::Own(records) = &mut self.layer {
            records.close(net);
        } else {
            // If the session cannot send, the connection is dropped without close_notify.
            let _unsendable = self.with_traffic(net, |traffic, net| {
                append(net, RECORD_EXTRA_BYTES, |room| traffic.queue_close_notify(room))
            });
        }
        self.ended = true;
    }

    /// The ClientHello is not complete yet.
    pub(super) const fn awaits_hello(&self) -> bool {
        matches!(self.layer, Layer::Fresh(_))
    }

    /// The handshake is complete.
    pub(super) fn is_established(&self) -> bool {
        matches!(self.layer, Layer::Own(_)) || self.rustls().is_some_and(|connection| !connection.is_handshaking())
    }

    /// The peer has sent close_notify.
    pub(super) const fn peer_closed(&self) -> bool {
        self.peer_closed
    }

    /// What the handshake has shown of the client. Call it once, before [`Self::free_rustls`].
    pub(super) fn introduce(&mut self) -> Introduction {
        let Some(opening) = self.opening.take() else { return Introduction::default() };
        let Opening { listener, offer, server_name } = *opening;
        let chain = self.client_chain();
        let reliance =
            offer.trust.as_ref().zip(chain).map(|(trust, chain)| Arc::new(trust.reliance(chain, listener.port)));
        let leaf = chain.and_then(<[_]>::first).zip(reliance.clone());
        let certificate = leaf.map(|(leaf, reliance)| ClientCertificate::Der(leaf.as_ref().into(), reliance));
        self.verified = reliance.map(|reliance| Box::new((listener, reliance)));
        Introduction { server_name, certificate }
    }

    /// Why the listener no longer trusts the client's certificate, if so.
    pub(super) fn objection(&self) -> Option<&'static str> {
        self.verified.as_deref().and_then(|(listener, reliance)| listener.objection(reliance))
    }

    /// The certificate that the client has proven to own, and its intermediates.
    fn client_chain(&self) -> Option<&[CertificateDer<'static>]> {
        let connection = self.rustls().filter(|connection| !connection.is_handshaking())?;
        // A ticket proves nothing: whoever has the listener's key can seal one. Listeners that ask for certificates
        // accept no tickets.
        if connection.handshake_kind() == Some(HandshakeKind::Resumed) {
            return None;
        }
        connection.peer_certificates()
    }

    /// Sends what rustls has queued, in particular an alert. A failed session must not be driven further, or it would
    /// process the invalid bytes again.
    fn flush(&mut self, net: &mut Vec<u8>) {
        let Layer::Rustls(connection) = &mut self.layer else { return };
        while connection.wants_write() {
            match connection.process_tls_records(&mut self.pending).state {
                Ok(state @ ConnectionState::EncodeTlsData(_)) => transmit(state, net),
                _ => return,
            };
        }
    }

    /// Brings the machine to the state in which it can send, then runs `with`.
    fn with_traffic<T>(
        &mut self,
        net: &mut Vec<u8>,
        with: impl FnOnce(&mut WriteTraffic<'_, ServerConnectionData>, &mut Vec<u8>) -> Result<T, TlsError>,
    ) -> Result<T, TlsError> {
        let (Layer::Rustls(connection), false) = (&mut self.layer, self.ended) else {
            return Err(TlsError::NotWritable);
        };
        loop {
            // `receive` has left nothing complete in `pending`, so there is nothing here to read or discard.
            let status = connection.process_tls_records(&mut self.pending);
            debug_assert_eq!(status.discard, 0);
            match status.state? {
                ConnectionState::WriteTraffic(mut traffic) => return with(&mut traffic, net),
                state => {
                    if !matches!(transmit(state, net), Progress::Continue) {
                        return Err(TlsError::NotWritable);
                    }
                }
            }
        }
    }
}

/// Lets rustls take one step. Returns the bytes of `input` that it has consumed.
fn step(
    connection: &mut UnbufferedServerConnection,
    input: &mut [u8],
    net: &mut Vec<u8>,
    sink: &mut impl FnMut(&[u8]) -> Result<(), StageError>,
) -> (usize, Progress) {
    let status = connection.process_tls_records(input);
    let mut discard = status.discard;
    let step = match status.state {
        Err(error) => Progress::Failed(TlsError::from(error).into()),
        Ok(ConnectionState::PeerClosed) => Progress::PeerClosed,
        Ok(ConnectionState::ReadTraffic(mut traffic)) => loop {
            let Some(record) = traffic.next_record() else { break Progress::Continue };
            let outcome = record.map_err(TlsError::from).map_err(StageError::from).and_then(|record| {
                discard += record.discard;
                sink(record.payload)
            });
            if let Err(error) = outcome {
                break Progress::Failed(error);
            }
        },
        Ok(state) => transmit(state, net),
    };
    (discard, step)
}

/// Handles the states in which rustls has something to send; any other has to wait for the peer.
fn transmit(state: ConnectionState<'_, '_, ServerConnectionData>, net: &mut Vec<u8>) -> Progress {
    match state {
        ConnectionState::EncodeTlsData(mut data) => {
            let start = net.len();
            loop {
                match data.encode(&mut net[start..]) {
                    Ok(written) => {
                        net.truncate(start + written);
                        return Progress::Continue;
                    }
                    Err(EncodeError::InsufficientSize(error)) => net.resize(start + error.required_size, 0),
                    Err(EncodeError::AlreadyEncoded) => return Progress::Continue,
                }
            }
        }
        ConnectionState::TransmitTlsData(data) => {
            data.done();
            Progress::Continue
        }
        _ => Progress::Idle,
    }
}

/// Appends the records of `plain`, which fit one record, to `net`.
fn encrypt(
    traffic: &mut WriteTraffic<'_, ServerConnectionData>,
    plain: &[u8],
    net: &mut Vec<u8>,
) -> Result<(), TlsError> {
    append(net, plain.len() + RECORD_EXTRA_BYTES, |room| traffic.encrypt(plain, room))
}

/// Lets `write` append to `net`. It gets `expected` bytes of space, and more if it reports that this is too little.
fn append(
    net: &mut Vec<u8>,
    expected: usize,
    mut write: impl FnMut(&mut [u8]) -> Result<usize, EncryptError>,
) -> Result<(), TlsError> {
    let start = net.len();
    net.resize(start + expected, 0);
    loop {
        match write(&mut net[start..]) {
            Ok(written) => {
                net.truncate(start + written);
                return Ok(());
            }
            Err(EncryptError::InsufficientSize(error)) => net.resize(start + error.required_size, 0),
            Err(EncryptError::EncryptExhausted) => {
                net.truncate(start);
                // The caller only sees a broken connection, and the operator must learn why.
                tracing::warn!("a client is disconnected: {}", TlsError::KeysExhausted);
                return Err(TlsError::KeysExhausted);
            }
        }
    }
}
