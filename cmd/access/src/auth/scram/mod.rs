//! MQTT 5 enhanced authentication with SCRAM-SHA-256 (RFC 5802, RFC 7677), without channel binding.
//!
//! ```text
//!   client                                                   broker
//!   CONNECT  n,,n=user,r=C                          ──►      first step
//!                                                   ◄──      AUTH 0x18  r=CS,s=salt,i=iterations
//!   AUTH 0x18  c=biws,r=CS,p=proof                  ──►      second step
//!                                                   ◄──      CONNACK (or AUTH 0x00)  v=signature
//! ```
//!
//! The broker never sees the password, and its file is not enough to log in. An unknown user gets a salt like any other
//! and fails at the proof, which prevents user enumeration. Names and passwords are compared as bytes.
//! `bifroctl passwd --scram` restricts them to printable ASCII, which SASLprep leaves unchanged.

mod exchange;
pub mod file;

pub(super) use self::file::ScramFile;

use self::exchange::{ClientFinal, ClientFirst, Opening, proof_is_valid};
use self::file::Credential;
use super::chain::{Answer, Attempt, Call, Provider};
use bifro_core::plugin::{AuthRequest, EnhancedAuth, Refusal};
use ring::rand::{SecureRandom, SystemRandom};
use std::sync::Arc;

/// The method's name in CONNECT and AUTH.
const METHOD: &str = "SCRAM-SHA-256";

/// Bytes of randomness in the broker's nonce.
const NONCE_BYTES: usize = 18;

impl ScramFile {
    fn answer(&self, request: &AuthRequest, enhanced: &EnhancedAuth) -> Answer {
        let message = enhanced.data.as_deref().and_then(|bytes| std::str::from_utf8(bytes).ok());
        let answer = match (&enhanced.state, message) {
            (None, Some(message)) => self.open(request, message),
            (Some(state), Some(message)) => self.close(state, message),
            (_, None) => None,
        };
        answer.unwrap_or(Answer::Refused(Refusal::BadCredentials))
    }

    /// First step: answers any well-formed message, whether or not the user exists.
    fn open(&self, request: &AuthRequest, message: &str) -> Option<Answer> {
        let mut random = [0; NONCE_BYTES];
        if SystemRandom::new().fill(&mut random).is_err() {
            return Some(Answer::Refused(Refusal::Unavailable));
        }
        self.open_with(request, message, &exchange::encode(&random))
    }

    fn open_with(&self, request: &AuthRequest, message: &str, nonce: &str) -> Option<Answer> {
        let first = ClientFirst::parse(message)?;
        let user = self.users.login(request, &first.user).into_owned();
        let credential = self.credential_or_decoy(&user);
        let nonce = format!("{}{nonce}", first.nonce);
        let server_first = format!("r={nonce},s={},i={}", exchange::encode(&credential.salt), credential.iterations);
        let (gs2_header, client_first_bare) = (first.gs2_header.to_owned(), first.bare.to_owned());
        let opening = Opening { user, gs2_header, nonce, client_first_bare, server_first };
        let state = serde_json::to_vec(&opening).ok()?;
        Some(Answer::Continue { data: opening.server_first.into_bytes().into(), state: state.into() })
    }

    /// Second step: the proof.
    fn close(&self, state: &[u8], message: &str) -> Option<Answer> {
        let opening: Opening = serde_json::from_slice(state).ok()?;
        let last = ClientFinal::parse(message)?;
        if last.channel_binding != opening.gs2_header.as_bytes() || last.nonce != opening.nonce {
            return None;
        }
        let auth_message = format!("{},{},{}", opening.client_first_bare, opening.server_first, last.without_proof);
        // Look the user up again, since the file may have been reloaded. A decoy has no user, so it always fails.
        let Credential { stored_key, server_key, .. } = self.credential_or_decoy(&opening.user);
        let valid = proof_is_valid(&stored_key, auth_message.as_bytes(), &last.proof);
        let mut grant = self.users.get(&opening.user).filter(|_| valid)?.grant();
        // The ServerSignature proves to the client that the broker has its credential.
        let signature = exchange::encode(&exchange::sign(&server_key, auth_message.as_bytes()));
        grant.data = Some(format!("v={signature}").into_bytes().into());
        Some(Answer::Granted(grant))
    }
}

impl Provider for ScramFile {
    fn attempt(self: Arc<Self>, call: &Arc<Call>) -> Attempt {
        Attempt::Now(match &call.request.enhanced {
            Some(enhanced) if self.supports_method(&enhanced.method) => self.answer(&call.request, enhanced),
            _ => Answer::NotMine,
        })
    }

    fn supports_method(&self, method: &str) -> bool {
        method == METHOD
    }
}

#[cfg(test)]
mod tests;
