//! The credential file: lines `user:iterations:salt:StoredKey:ServerKey` (or `tenant/user:…`), the last three in
//! Base64.

use super::exchange::{self, Key};
use crate::auth::error::LoadError;
use crate::auth::user_file::UserFile;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_core::credentials::Fingerprint;
use ring::pbkdf2;
use ring::rand::{SystemRandom, generate};
use std::num::NonZeroU32;
use std::path::Path;

/// Iterations of new credentials. The client pays for them, at each connection, so they are fewer than a server would
/// choose.
pub const ITERATIONS_DEFAULT: u32 = 15_000;

/// Minimum iterations (RFC 7677 section 4).
pub const ITERATIONS_MIN: u32 = 4_096;

/// Maximum iterations, which take a client seconds.
pub const ITERATIONS_MAX: u32 = 10_000_000;

/// Bytes of the salt of new credentials and decoys.
const SALT_BYTES: usize = 16;

const FORM: &str = "expected `user:iterations:salt:StoredKey:ServerKey`; write it with `bifroctl passwd add --scram`";

/// What the broker stores for a user instead of the password.
#[derive(Clone)]
pub struct Credential {
    pub(super) salt: Box<[u8]>,
    pub(super) iterations: u32,
    pub(super) stored_key: Key,
    pub(super) server_key: Key,
}

/// The provider: the file in memory.
#[derive(Clone)]
pub(in crate::auth) struct ScramFile {
    pub(in crate::auth) users: UserFile,
    credentials: Vec<Credential>,
    /// Derived from the file, so that decoys are the same on every node that has it, and after a restart.
    decoy_key: Key,
    decoy_iterations: u32,
}

impl ScramFile {
    /// Loads the file as a whole.
    ///
    /// # Errors
    /// [`LoadError`], with file and line.
    pub(in crate::auth) fn load(path: &Path) -> Result<Self, LoadError> {
        let mut credentials = Vec::new();
        let users = UserFile::load(path, FORM, &mut |login, text| {
            let credential = Credential::parse(text)?;
            let (tenant, user) = login.split_once('/').unwrap_or(("", login));
            let line = Fingerprint::of(&[tenant.as_bytes(), user.as_bytes(), &credential.stored_key]);
            credentials.push(credential);
            Ok(line)
        })?;
        let secret = Vec::from_iter(credentials.iter().flat_map(|credential| credential.stored_key));
        let decoy_iterations = credentials.first().map_or(ITERATIONS_DEFAULT, |first| first.iterations);
        Ok(Self { users, credentials, decoy_key: exchange::hash(&secret), decoy_iterations })
    }

    /// The credential of `login`. An unknown login gets a plausible decoy that never authenticates.
    pub(super) fn credential_or_decoy(&self, login: &str) -> Credential {
        if let Some(user) = self.users.get(login) {
            return self.credentials[user.index].clone();
        }
        let material = exchange::sign(&self.decoy_key, login.as_bytes());
        Credential {
            salt: material[..SALT_BYTES].into(),
            iterations: self.decoy_iterations,
            stored_key: exchange::sign(&self.decoy_key, &material),
            server_key: material,
        }
    }
}

impl Credential {
    /// Derives the credential of a password.
    pub fn derive(password: &[u8], salt: &[u8], iterations: NonZeroU32) -> Self {
        let mut salted = Key::default();
        pbkdf2::derive(pbkdf2::PBKDF2_HMAC_SHA256, iterations, salt, password, &mut salted);
        Self {
            salt: salt.into(),
            iterations: iterations.get(),
            stored_key: exchange::hash(&exchange::sign(&salted, b"Client Key")),
            server_key: exchange::sign(&salted, b"Server Key"),
        }
    }

    /// Whether `password` is the one it was derived from.
    pub fn admits(&self, password: &[u8]) -> bool {
        NonZeroU32::new(self.iterations)
            .is_some_and(|iterations| Self::derive(password, &self.salt, iterations).stored_key == self.stored_key)
    }

    /// The part of its line that follows the login.
    pub fn to_line(&self) -> String {
        let [salt, stored, server] = [&*self.salt, &self.stored_key, &self.server_key].map(exchange::encode);
        format!("{}:{salt}:{stored}:{server}", self.iterations)
    }

    /// Parses the part of a line that follows the login.
    ///
    /// # Errors
    /// What is wrong with it, as a sentence.
    pub fn parse(text: &str) -> Result<Self, String> {
        let advice = "write it with `bifroctl passwd add --scram`";
        let fields: Vec<&str> = text.trim_end().split(':').collect();
        let [iterations, salt, stored_key, server_key] = fields[..] else {
            return Err(FORM.to_owned());
        };
        let iterations: u32 =
            iterations.parse().map_err(|_| format!("{iterations:?} is not a number of iterations; {advice}"))?;
        if !(ITERATIONS_MIN..=ITERATIONS_MAX).contains(&iterations) {
            return Err(format!(
                "{iterations} iterations, but {ITERATIONS_MIN} to {ITERATIONS_MAX} are possible; {advice}"
            ));
        }
        let key = |name: &str, text: &str| -> Result<Key, String> {
            let bytes = STANDARD.decode(text).unwrap_or_default();
            bytes.try_into().map_err(|_| format!("{name} is not 32 bytes in Base64; {advice}"))
        };
        let salt_bytes = STANDARD.decode(salt).unwrap_or_default();
        if salt_bytes.len() < 8 || salt_bytes.len() > 64 {
            return Err(format!("the salt is not 8 to 64 bytes in Base64; {advice}"));
        }
        Ok(Self {
            salt: salt_bytes.into(),
            iterations,
            stored_key: key("StoredKey", stored_key)?,
            server_key: key("ServerKey", server_key)?,
        })
    }

    /// A salt for a new credential.
    ///
    /// # Errors
    /// [`LoadError::Random`].
    pub fn fresh_salt() -> Result<[u8; SALT_BYTES], LoadError> {
        Ok(generate(&SystemRandom::new()).map_err(|_| LoadError::Random)?.expose())
    }
}
