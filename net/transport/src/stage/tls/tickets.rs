//! Session tickets that every node with the same private keys accepts, also after a restart.
//!
//! Their keys are derived from the listener's private keys and the time. That keeps forward secrecy in TLS 1.3, where a
//! resumed session has a key exchange of its own. A ticket of TLS 1.2 holds the session's master secret, so it is
//! sealed with rustls's random keys, which never leave the process.

use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::hkdf;
use ring::rand::{SecureRandom, SystemRandom};
use rustls::server::ProducesTickets;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

/// The key changes this often. A ticket is accepted in its own period and the next, and in the one before, because
/// clocks differ.
const PERIOD_S: u32 = 6 * 60 * 60;
/// A ticket begins with its period and with random bytes. Both go into its key, so no key is used twice.
const HEAD_BYTES: usize = 8 + 16;

/// The secret from which a listener's ticket keys are derived.
#[derive(Clone, Debug)]
pub(super) struct TicketSecret(hkdf::Prk);

impl TicketSecret {
    /// `private_keys` are those of all the listener's certificates, so that no single one opens tickets of another.
    pub(super) fn new(private_keys: &[u8]) -> Self {
        Self(hkdf::Salt::new(hkdf::HKDF_SHA256, b"bifro-uring session tickets 1").extract(private_keys))
    }

    fn key(&self, head: &[u8; HEAD_BYTES]) -> Option<(LessSafeKey, Nonce)> {
        let key = UnboundKey::from(self.0.expand(&[head], &CHACHA20_POLY1305).ok()?);
        Some((LessSafeKey::new(key), Nonce::assume_unique_for_key([0; NONCE_LEN])))
    }

    fn seal(&self, period: u64, plain: &[u8]) -> Option<Vec<u8>> {
        let mut head = [0; HEAD_BYTES];
        head[..8].copy_from_slice(&period.to_be_bytes());
        SystemRandom::new().fill(&mut head[8..]).ok()?;
        let ((key, nonce), mut ticket) = (self.key(&head)?, [&head, plain].concat());
        let tag = key.seal_in_place_separate_tag(nonce, Aad::empty(), &mut ticket[HEAD_BYTES..]).ok()?;
        ticket.extend_from_slice(tag.as_ref());
        Some(ticket)
    }

    fn open(&self, period: u64, ticket: &[u8]) -> Option<Vec<u8>> {
        let (head, sealed) = ticket.split_first_chunk()?;
        if u64::from_be_bytes(*head.first_chunk()?).abs_diff(period) > 1 {
            return None;
        }
        let ((key, nonce), mut plain) = (self.key(head)?, sealed.to_vec());
        let length = key.open_in_place(nonce, Aad::empty(), &mut plain).ok()?.len();
        plain.truncate(length);
        Some(plain)
    }
}

fn period() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs() / u64::from(PERIOD_S)
}

/// The tickets of one handshake. rustls does not say for which version it wants a ticket, so the session does.
#[derive(Debug)]
pub(super) struct Tickets {
    shared: TicketSecret,
    local: Arc<dyn ProducesTickets>,
    is_tls13: AtomicBool,
}

impl Tickets {
    pub(super) fn new(shared: TicketSecret, local: Arc<dyn ProducesTickets>) -> Arc<Self> {
        Arc::new(Self { shared, local, is_tls13: AtomicBool::new(false) })
    }

    /// The handshake has chosen TLS 1.3.
    pub(super) fn share(&self) {
        self.is_tls13.store(true, Ordering::Relaxed);
    }
}

impl ProducesTickets for Tickets {
    fn enabled(&self) -> bool {
        true
    }

    fn lifetime(&self) -> u32 {
        if self.is_tls13.load(Ordering::Relaxed) { PERIOD_S } else { self.local.lifetime() }
    }

    fn encrypt(&self, plain: &[u8]) -> Option<Vec<u8>> {
        if self.is_tls13.load(Ordering::Relaxed) {
            self.shared.seal(period(), plain)
        } else {
            self.local.encrypt(plain)
        }
    }

    fn decrypt(&self, ticket: &[u8]) -> Option<Vec<u8>> {
        self.shared.open(period(), ticket).or_else(|| self.local.decrypt(ticket))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_ticket_opens_with_the_same_keys_in_neighbouring_periods_if_no_bit_has_changed() {
        let ticket = TicketSecret::new(b"key").seal(100, b"state").expect("sealed");
        let secret = TicketSecret::new(b"key");
        let accepted: Vec<u64> = (90..110).filter(|&period| secret.open(period, &ticket).is_some()).collect();
        assert_eq!(accepted, [99, 100, 101]);
        assert_eq!(secret.open(100, &ticket).expect("opened"), b"state");
        assert_eq!(TicketSecret::new(b"other").open(100, &ticket), None);
        assert_ne!(secret.seal(100, b"state").expect("sealed")[HEAD_BYTES..], ticket[HEAD_BYTES..]);
        for at in 0..ticket.len() {
            let mut changed = ticket.clone();
            changed[at] ^= 1;
            assert_eq!((secret.open(100, &changed), secret.open(100, &ticket[..at])), (None, None), "{at}");
        }
    }
}
