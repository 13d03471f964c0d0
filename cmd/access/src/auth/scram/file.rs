//! The credential file: lines `user:iterations:salt:StoredKey:ServerKey` (or `tenant/user:…`), the last three in
//! Base64.

use super::exchange::{self, Key};
use crate::auth::error::LoadError;
use crate::auth::name::parse_login;
use crate::auth::source;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_core::credentials::Fingerprint;
use bifro_core::tenant::TenantName;
use ring::pbkdf2;
use ring::rand::{SystemRandom, generate};
use std::collections::HashMap;
use std::num::NonZeroU32;
use std::path::Path;

/// Largest file: some 100,000 users.
pub const FILE_BYTES_MAX: usize = 16 << 20;

/// Iterations of new credentials. The client pays for them, at each connection, so they are fewer than a server would
/// choose.
pub const ITERATIONS_DEFAULT: u32 = 15_000;

/// Minimum iterations (RFC 7677 section 4).
pub const ITERATIONS_MIN: u32 = 4_096;

/// Maximum iterations, which take a client seconds.
pub const ITERATIONS_MAX: u32 = 10_000_000;

/// Bytes of the salt of new credentials and decoys.
const SALT_BYTES: usize = 16;

/// What the broker stores for a user instead of the password.
#[derive(Clone)]
pub struct Credential {
    pub(super) salt: Box<[u8]>,
    pub(super) iterations: u32,
    pub(super) stored_key: Key,
    pub(super) server_key: Key,
    /// `None` for a decoy.
    pub(super) identity: Option<Identity>,
}

/// The owner of a credential.
#[derive(Clone)]
pub(super) struct Identity {
    pub(super) tenant: Option<TenantName>,
    pub(super) user: Box<str>,
}

impl Identity {
    /// Identifies the line that gives this user this key.
    pub(super) fn line(&self, stored_key: &Key) -> Fingerprint {
        Fingerprint::of(&[self.tenant.as_deref().unwrap_or_default().as_bytes(), self.user.as_bytes(), stored_key])
    }
}

/// The provider: the file in memory.
#[derive(Clone)]
pub(in crate::auth) struct ScramFile {
    credentials: HashMap<Box<str>, Credential>,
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
        let mut credentials = HashMap::new();
        let (mut secret, mut iterations) = (Vec::new(), None);
        for (number, line) in source::read_lines(path, FILE_BYTES_MAX)? {
            let fail = |problem: String| LoadError::line(path, number, problem);
            let (login, rest) = line.split_once(':').unwrap_or((&line, ""));
            let credential = Credential::parse(login, rest).map_err(fail)?;
            iterations.get_or_insert(credential.iterations);
            secret.extend_from_slice(&credential.stored_key);
            if credentials.insert(login.into(), credential).is_some() {
                return Err(fail(format!("{login:?} appears a second time; keep one of the lines")));
            }
        }
        let decoy_iterations = iterations.unwrap_or(ITERATIONS_DEFAULT);
        Ok(Self { credentials, decoy_key: exchange::hash(&secret), decoy_iterations })
    }

    /// Tenant and user of each line that a newer file lacks, or has with another key.
    pub(in crate::auth) fn revoked_by(&self, newer: Option<&Self>) -> Vec<(Option<TenantName>, Box<str>)> {
        let newer = |login: &str| newer.and_then(|file| file.credentials.get(login));
        let gone = self
            .credentials
            .iter()
            .filter(|(login, old)| newer(login).is_none_or(|new| new.stored_key != old.stored_key));
        let identities = gone.filter_map(|(_, old)| old.identity.clone());
        identities.map(|identity| (identity.tenant, identity.user)).collect()
    }

    pub(in crate::auth) fn lines(&self) -> impl Iterator<Item = Fingerprint> {
        self.credentials.values().filter_map(|one| Some(one.identity.as_ref()?.line(&one.stored_key)))
    }

    /// Leaves out the users that `older` lacks.
    pub(in crate::auth) fn among(mut self, older: &Self) -> Self {
        self.credentials.retain(|login, _| older.has(login));
        self
    }

    pub(in crate::auth) fn has(&self, login: &str) -> bool {
        self.credentials.contains_key(login)
    }

    /// The credential of `login`. An unknown login gets a plausible decoy that never authenticates.
    pub(super) fn credential_or_decoy(&self, login: &str) -> Credential {
        if let Some(credential) = self.credentials.get(login) {
            return credential.clone();
        }
        let material = exchange::sign(&self.decoy_key, login.as_bytes());
        Credential {
            salt: material[..SALT_BYTES].into(),
            iterations: self.decoy_iterations,
            stored_key: exchange::sign(&self.decoy_key, &material),
            server_key: material,
            identity: None,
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
            identity: None,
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

    /// Parses a line that was split at its first colon.
    ///
    /// # Errors
    /// What is wrong with it, as a sentence.
    pub fn parse(login: &str, rest: &str) -> Result<Self, String> {
        let name = parse_login(login)?;
        let advice = "write it with `bifroctl passwd add --scram`";
        let fields: Vec<&str> = rest.trim_end().split(':').collect();
        let [iterations, salt, stored_key, server_key] = fields[..] else {
            return Err(format!("expected `user:iterations:salt:StoredKey:ServerKey`; {advice}"));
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
            identity: Some(Identity { tenant: name.tenant.map(TenantName::from), user: name.user.into() }),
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
