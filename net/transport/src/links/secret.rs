//! The cluster's shared secret, and how both ends of a connection prove that they know it.
//!
//! The proof is required with or without [`super::Certificates`]. Each end sends an HMAC of keying material exported
//! from the TLS session (RFC 5705). A man in the middle has two sessions with different material, and lacks the key.
//!
//! The session is passed as an export function, which fills a buffer from a label and a context and returns whether it
//! succeeded. This lets the underlay and the shards share the code.

use ring::hmac;
use std::fmt;

/// Bytes of a proof.
pub const PROOF_BYTES: usize = 32;
/// The exporter label that RFC 5705 requires.
const LABEL: &[u8] = b"EXPERIMENTAL bifro-uring cluster";

/// Which end sends a proof. The two proofs differ, so neither can be reflected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The end that opened the connection.
    Dialler,
    /// The end that accepted it.
    Acceptor,
}

/// The shared secret. It may be empty for nodes that have certificates or are reachable only from their own machine.
#[derive(Clone)]
pub struct Secret {
    own: hmac::Key,
    /// Peers may prove this one instead, while the secret changes node by node.
    accepted: Option<hmac::Key>,
}

impl Secret {
    /// Creates it from the file's contents, without surrounding whitespace.
    pub fn new(text: &str) -> Self {
        Self { own: hmac::Key::new(hmac::HMAC_SHA256, text.trim().as_bytes()), accepted: None }
    }

    /// Also accepts the peers that prove `other`.
    #[must_use]
    pub fn accepting(self, other: Self) -> Self {
        Self { accepted: Some(other.own), ..self }
    }

    /// The proof that `end` must send. `None` if the export fails because the session is closed or not yet established.
    pub fn proof(&self, end: End, export: impl FnOnce(&mut [u8], &[u8], &[u8]) -> bool) -> Option<[u8; PROOF_BYTES]> {
        let tag = hmac::sign(&self.own, &exported(end, export)?);
        tag.as_ref().try_into().ok()
    }

    /// Verifies the proof from `end` in constant time.
    pub fn verify(&self, end: End, proof: &[u8], export: impl FnOnce(&mut [u8], &[u8], &[u8]) -> bool) -> bool {
        let mut keys = std::iter::once(&self.own).chain(&self.accepted);
        exported(end, export).is_some_and(|exported| keys.any(|key| hmac::verify(key, &exported, proof).is_ok()))
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

fn exported(end: End, export: impl FnOnce(&mut [u8], &[u8], &[u8]) -> bool) -> Option<[u8; 32]> {
    let context: &[u8] = match end {
        End::Dialler => b"dialler",
        End::Acceptor => b"acceptor",
    };
    let mut value = [0; 32];
    export(&mut value, LABEL, context).then_some(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake session whose keying material derives from its number and the request.
    fn session(number: u8) -> impl Fn(&mut [u8], &[u8], &[u8]) -> bool {
        move |output, label, context| {
            assert_eq!(label, LABEL);
            output[0] = number;
            output[1..=context.len()].copy_from_slice(context);
            true
        }
    }

    #[test]
    fn a_proof_holds_for_one_secret_one_session_and_one_end() {
        let secret = Secret::new(" s3cret\n");
        let proof = secret.proof(End::Dialler, session(1)).expect("a session");
        assert!(Secret::new("s3cret").verify(End::Dialler, &proof, session(1)));
        assert!(!Secret::new("s3creT").verify(End::Dialler, &proof, session(1)));
        assert!(!secret.verify(End::Acceptor, &proof, session(1)), "sent back");
        assert!(!secret.verify(End::Dialler, &proof, session(2)), "passed on");
        assert!(!secret.verify(End::Dialler, &proof[..31], session(1)));
    }

    #[test]
    fn without_keying_material_nothing_is_proven() {
        let secret = Secret::new("s3cret");
        let gone = |_: &mut [u8], _: &[u8], _: &[u8]| false;
        assert_eq!(secret.proof(End::Dialler, gone), None);
        let of_zeroes = hmac::sign(&secret.own, &[0; 32]);
        assert!(!secret.verify(End::Dialler, of_zeroes.as_ref(), gone));
    }
}
