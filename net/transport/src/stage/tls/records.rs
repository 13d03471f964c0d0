//! The record layer of an established TLS 1.3 session (RFC 8446, section 5).
//!
//! rustls makes the handshake and derives all keys. Its connection then takes over 4 KiB and copies each byte three
//! times, so the session is handed over through the interface that rustls has for kernel TLS. Records are sealed and
//! opened in place. Keys are kept raw and expanded for each call, because an expanded key takes half a KiB.

use super::{RECORD_PLAIN_BYTES, TlsError};
use crate::stage::StageError;
use ring::aead::{self, Aad, LessSafeKey, UnboundKey};
use rustls::crypto::cipher::{AeadKey, Iv, Nonce};
use rustls::kernel::KernelConnection;
use rustls::server::{ServerConnectionData, UnbufferedServerConnection};
use rustls::{AlertDescription, ConnectionTrafficSecrets, Error};
use smallvec::SmallVec;

/// Records in a row that carry no application data. They cost time, and no client needs many.
pub(super) const RECORDS_WITHOUT_DATA_MAX: u8 = 32;

pub(super) const HEADER_BYTES: usize = 5;
const TAG_BYTES: usize = 16;
/// The longest body of a record (5.2).
const SEALED_BYTES_MAX: usize = RECORD_PLAIN_BYTES + 256;

// Content types (5.1).
pub(super) const ALERT: u8 = 21;
pub(super) const HANDSHAKE: u8 = 22;
pub(super) const APPLICATION_DATA: u8 = 23;

// Alert levels (6).
const WARNING: u8 = 1;
const FATAL: u8 = 2;

/// KeyUpdate without its last byte, which says whether the receiver must update its key too (4.6.3).
const KEY_UPDATE: [u8; 4] = [24, 0, 0, 1];

/// The key of one direction, and the number of its next record.
pub(super) struct TrafficKey {
    algorithm: &'static aead::Algorithm,
    key: AeadKey,
    iv: Iv,
    sequence: u64,
}

impl TrafficKey {
    pub(super) fn new((sequence, secrets): (u64, ConnectionTrafficSecrets)) -> Result<Self, Error> {
        let (algorithm, key, iv) = match secrets {
            ConnectionTrafficSecrets::Aes128Gcm { key, iv } => (&aead::AES_128_GCM, key, iv),
            ConnectionTrafficSecrets::Aes256Gcm { key, iv } => (&aead::AES_256_GCM, key, iv),
            ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => (&aead::CHACHA20_POLY1305, key, iv),
            _ => return Err(Error::General("unknown cipher".into())),
        };
        Ok(Self { algorithm, key, iv, sequence })
    }

    /// The expanded key and the nonce of the next record. No nonce is given out twice.
    fn next(&mut self) -> (LessSafeKey, aead::Nonce) {
        let key = UnboundKey::new(self.algorithm, self.key.as_ref()).expect("rustls made it for this algorithm");
        let nonce = aead::Nonce::assume_unique_for_key(Nonce::new(&self.iv, self.sequence).0);
        self.sequence += 1;
        (LessSafeKey::new(key), nonce)
    }

    /// Appends one record of the type `kind` to `net`. `write` appends its content.
    pub(super) fn seal(&mut self, kind: u8, net: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        let start = net.len();
        net.extend_from_slice(&[APPLICATION_DATA, 3, 3, 0, 0]);
        write(net);
        net.push(kind);
        let (header, body) = net[start..].split_at_mut(HEADER_BYTES);
        let length = u16::try_from(body.len() + TAG_BYTES).expect("the caller writes one record");
        header[3..].copy_from_slice(&length.to_be_bytes());
        let (key, nonce) = self.next();
        let tag = key.seal_in_place_separate_tag(nonce, Aad::from(header), body).expect("a record is short");
        net.extend_from_slice(tag.as_ref());
    }

    /// Decrypts a whole record. Returns its type and content.
    fn open<'r>(&mut self, record: &'r mut [u8]) -> Result<(u8, &'r [u8]), AlertDescription> {
        let (header, body) = record.split_at_mut(HEADER_BYTES);
        let (key, nonce) = self.next();
        let inner = key.open_in_place(nonce, Aad::from(header), body).map_err(|_| AlertDescription::BadRecordMac)?;
        if inner.len() > RECORD_PLAIN_BYTES + 1 {
            return Err(AlertDescription::RecordOverflow);
        }
        // The type is the last byte before the padding.
        let end = inner.iter().rposition(|&byte| byte != 0).ok_or(AlertDescription::UnexpectedMessage)?;
        Ok((inner[end], &inner[..end]))
    }
}

/// What [`Records::receive`] has found.
pub(super) enum Received<'r> {
    /// Application data. Empty for a record that was meant for this layer.
    Data(&'r [u8]),
    /// The peer sends nothing more.
    CloseNotify,
}

/// Both directions of a session.
pub(super) struct Records {
    schedule: KernelConnection<ServerConnectionData>,
    sending: TrafficKey,
    receiving: TrafficKey,
    /// Records after which the cipher needs a new key.
    pub(super) records_per_key: u64,
    /// The peer has asked for a new sending key. Several requests get one answer, before the next data.
    owes_key_update: bool,
    /// The start of a KeyUpdate that is split over records.
    key_update: SmallVec<u8, 8>,
    records_without_data: u8,
}

impl Records {
    /// Takes over a TLS 1.3 session that holds no bytes in either direction.
    pub(super) fn new(connection: UnbufferedServerConnection) -> Result<Self, Error> {
        let (secrets, schedule) = connection.dangerous_into_kernel_connection()?;
        let suite = schedule.negotiated_cipher_suite().tls13().ok_or(Error::HandshakeNotComplete)?;
        Ok(Self {
            records_per_key: suite.common.confidentiality_limit,
            schedule,
            sending: TrafficKey::new(secrets.tx)?,
            receiving: TrafficKey::new(secrets.rx)?,
            owes_key_update: false,
            key_update: SmallVec::new(),
            records_without_data: 0,
        })
    }

    /// Opens the first record of `input` in place. Returns it with its length, or `None` if it is not complete.
    /// After an error, `net` holds the alert if one is due.
    pub(super) fn receive<'r>(
        &mut self,
        input: &'r mut [u8],
        net: &mut Vec<u8>,
    ) -> Result<Option<(Received<'r>, usize)>, StageError> {
        self.read(input).map_err(|error| {
            match error {
                TlsError::Record(alert) => self.send_alert(FATAL, alert, net),
                TlsError::RecordsWithoutData => self.send_alert(FATAL, AlertDescription::UnexpectedMessage, net),
                _ => {}
            }
            error.into()
        })
    }

    fn read<'r>(&mut self, input: &'r mut [u8]) -> Result<Option<(Received<'r>, usize)>, TlsError> {
        let Some(&[outer, _, _, high, low]) = input.first_chunk() else { return Ok(None) };
        let length = usize::from(u16::from_be_bytes([high, low]));
        if outer != APPLICATION_DATA {
            return Err(TlsError::Record(AlertDescription::UnexpectedMessage));
        }
        if length > SEALED_BYTES_MAX {
            return Err(TlsError::Record(AlertDescription::RecordOverflow));
        }
        let Some(record) = input.get_mut(..HEADER_BYTES + length) else { return Ok(None) };
        let (kind, content) = self.receiving.open(record).map_err(TlsError::Record)?;
        Ok(Some((self.handle(kind, content)?, HEADER_BYTES + length)))
    }

    fn handle<'r>(&mut self, kind: u8, content: &'r [u8]) -> Result<Received<'r>, TlsError> {
        match (kind, content) {
            (HANDSHAKE, [_, ..]) => self.handle_key_update(content)?,
            // No other record may interrupt a handshake message.
            _ if !self.key_update.is_empty() => return Err(TlsError::Record(AlertDescription::UnexpectedMessage)),
            (APPLICATION_DATA, []) => {}
            (APPLICATION_DATA, _) => {
                self.records_without_data = 0;
                return Ok(Received::Data(content));
            }
            (ALERT, &[_, alert]) => match AlertDescription::from(alert) {
                AlertDescription::CloseNotify => return Ok(Received::CloseNotify),
                // Java sends this before close_notify.
                AlertDescription::UserCanceled => {}
                alert => return Err(TlsError::Peer(Error::AlertReceived(alert))),
            },
            _ => return Err(TlsError::Record(AlertDescription::UnexpectedMessage)),
        }
        self.records_without_data += 1;
        if self.records_without_data > RECORDS_WITHOUT_DATA_MAX {
            return Err(TlsError::RecordsWithoutData);
        }
        Ok(Received::Data(&[]))
    }

    /// KeyUpdate is the only handshake message that a client may still send, and it must end its record.
    fn handle_key_update(&mut self, fragment: &[u8]) -> Result<(), TlsError> {
        self.key_update.extend_from_slice_copy(fragment);
        let is_requested = match self.key_update.strip_prefix(&KEY_UPDATE) {
            _ if KEY_UPDATE.starts_with(&self.key_update) => return Ok(()),
            Some(&[request @ (0 | 1)]) => request == 1,
            Some([_]) => return Err(TlsError::Record(AlertDescription::IllegalParameter)),
            _ => return Err(TlsError::Record(AlertDescription::UnexpectedMessage)),
        };
        self.key_update.clear();
        self.owes_key_update |= is_requested;
        self.receiving = TrafficKey::new(self.schedule.update_rx_secret()?)?;
        Ok(())
    }

    /// Appends the records of `pieces` to `net`, as few as possible with at most `record_bytes` in each.
    pub(super) fn send<'a>(
        &mut self,
        pieces: impl Iterator<Item = &'a [u8]>,
        record_bytes: usize,
        net: &mut Vec<u8>,
    ) -> Result<(), TlsError> {
        let mut pieces = pieces.filter(|piece| !piece.is_empty());
        let mut rest = pieces.next();
        while rest.is_some() {
            // The KeyUpdate itself is the last record of the old key.
            if std::mem::take(&mut self.owes_key_update) || self.sending.sequence + 1 >= self.records_per_key {
                self.sending.seal(HANDSHAKE, net, |net| net.extend(KEY_UPDATE.into_iter().chain([0])));
                self.sending = TrafficKey::new(self.schedule.update_tx_secret()?)?;
            }
            self.sending.seal(APPLICATION_DATA, net, |net| {
                let mut room = record_bytes;
                while let Some(piece) = rest.filter(|_| room > 0) {
                    let (head, tail) = piece.split_at(room.min(piece.len()));
                    net.reserve(head.len() + 1 + TAG_BYTES);
                    net.extend_from_slice(head);
                    room -= head.len();
                    rest = if tail.is_empty() { pieces.next() } else { Some(tail) };
                }
            });
        }
        Ok(())
    }

    /// Appends close_notify.
    pub(super) fn close(&mut self, net: &mut Vec<u8>) {
        self.send_alert(WARNING, AlertDescription::CloseNotify, net);
    }

    fn send_alert(&mut self, level: u8, alert: AlertDescription, net: &mut Vec<u8>) {
        self.sending.seal(ALERT, net, |net| net.extend([level, alert.into()]));
    }
}
