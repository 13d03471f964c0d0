//! User name and password against the users that the management API keeps.
//!
//! A generated secret has 128 random bits, so one fast hash checks it, on the shard. A password that a person has
//! chosen goes to the hash pool, unless it was imported with a cheap hash. An unknown user is passed to the next
//! provider at once.

use super::cache::{AnswerCache, CacheKey};
use super::chain::{Answer, Attempt, Call, Provider};
use super::error::LoadError;
use super::hash::{PasswordHash, hash_with_salt, salt_of};
use super::name;
use super::pool::HashPool;
use super::weak::WeakLogins;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bifro_api_types::Timestamp;
use bifro_core::credentials::{Credentials, Fingerprint, Proof};
use bifro_core::plugin::{Grant, Refusal};
use bifro_core::time::Instant;
use futures_util::future::BoxFuture;
use ring::digest::{SHA256, digest};
use ring::rand::{SystemRandom, generate};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// Bytes of a password that the broker hashes.
pub(crate) const PASSWORD_BYTES_MAX: usize = 1_024;
/// How the hash of a generated secret begins. The first 18 bytes of its SHA-256 follow, as 24 characters of Base64.
const SECRET_HASH: &str = "$secret$";
const SECRET_HASH_BYTES: usize = 18;
/// How long, and how many, verified passwords are remembered.
const CACHE_TTL: Duration = Duration::from_secs(300);
const CACHE_ENTRIES_MAX: u32 = 100_000;

const WRONG_PASSWORD: &str = "has another password for this user";

/// Stands for the fingerprint of a replaced hash without a long salt. The real one would be as weak as that hash.
const UNRECORDED: u64 = 0;

/// A user as it is kept. The names of the fields are short, because a node may hold millions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredUser {
    /// The fingerprint of a weak hash that a strong one has replaced. As the first field, and with a name after "h", it
    /// makes the replacement win against an entry of the same version.
    #[serde(rename = "w", skip_serializing_if = "Option::is_none")]
    pub replaced: Option<u64>,
    /// If that fingerprint is not recorded: the [`slow_fingerprint`] of the weak hash, with the salt of `hash`.
    #[serde(rename = "s", skip_serializing_if = "Option::is_none")]
    pub replaced_slow: Option<String>,
    #[serde(rename = "h")]
    pub hash: String,
    /// The hash before that, and until when it works.
    #[serde(rename = "o", skip_serializing_if = "Option::is_none")]
    pub old: Option<(String, Timestamp)>,
    /// The same for the hashes before `old`.
    #[serde(rename = "e", default, skip_serializing_if = "Vec::is_empty")]
    pub earlier: Vec<(String, Timestamp)>,
    #[serde(rename = "r", default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<String>,
    #[serde(rename = "d", skip_serializing_if = "Option::is_none")]
    pub disabled: Option<DisabledBy>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DisabledBy {
    Tenant,
    Platform,
}

impl StoredUser {
    /// Whether the clients that have logged in under the state `before` may stay connected.
    pub fn keeps_clients_of(&self, before: &Self) -> bool {
        self.disabled.is_none() && self.knows(fingerprint(&before.hash))
    }

    /// Whether a client that has logged in against this hash still counts as the user.
    pub fn knows(&self, login: Fingerprint) -> bool {
        self.replaced.is_some_and(|weak| weak == UNRECORDED || weak == login.to_bits())
            || self.hashes(Timestamp(0)).any(|(hash, _)| fingerprint(hash) == login)
    }

    /// The earlier hashes that work at `now`.
    pub fn kept(&self, now: Timestamp) -> impl Iterator<Item = &(String, Timestamp)> {
        self.old.iter().chain(&self.earlier).filter(move |(_, until)| *until > now)
    }

    /// Changes the password. With `keep_old`, the passwords that were kept before keep their time too.
    pub fn set_hash(&mut self, hash: String, keep_old: Duration, now: Timestamp) {
        // A repeated import must not bring a weak hash back.
        if hash == self.hash || self.old.is_none() && self.replaced == Some(fingerprint(&hash).to_bits()) {
            return;
        }
        let keeps = !keep_old.is_zero();
        self.replaced = self.replaced.filter(|_| keeps && !is_weak(&hash));
        self.replaced_slow = None;
        self.earlier = self.kept(now).filter(|_| keeps).cloned().collect();
        let old = std::mem::replace(&mut self.hash, hash);
        self.old = keeps.then(|| (old, now.after(keep_old)));
    }

    /// The user with another hash of the same password. This can be slow.
    pub(crate) fn rehashed(self, hash: String) -> Self {
        if !needs_slow_fingerprint(&self.hash) {
            return Self { replaced: Some(fingerprint(&self.hash).to_bits()), hash, ..self };
        }
        let replaced_slow = salt_of(&hash).and_then(|salt| slow_fingerprint(salt, &self.hash));
        Self { replaced: Some(UNRECORDED), replaced_slow, hash, ..self }
    }

    /// The hashes that work at `now`, each with the time at which it ends.
    fn hashes(&self, now: Timestamp) -> impl Iterator<Item = (&str, Option<Timestamp>)> {
        [(&*self.hash, None)].into_iter().chain(self.kept(now).map(|(hash, until)| (&**hash, Some(*until))))
    }
}

fn fingerprint(hash: &str) -> Fingerprint {
    Fingerprint::of(&[hash.as_bytes()])
}

/// Whether one could test guesses of the password quickly with only the fingerprint of this hash.
pub(crate) fn needs_slow_fingerprint(hash: &str) -> bool {
    PasswordHash::parse(hash).is_ok_and(|hash| hash.is_weak() && !hash.has_long_salt())
}

/// Identifies a weak hash, and takes as long to compute as a strong one.
pub(crate) fn slow_fingerprint(salt: &str, weak: &str) -> Option<String> {
    Some(format!("{:x}", fingerprint(&hash_with_salt(salt, weak.as_bytes())?).to_bits()))
}

/// Whether this hash is [weak](PasswordHash::is_weak).
pub fn is_weak(hash: &str) -> bool {
    !is_generated(hash) && PasswordHash::parse(hash).is_ok_and(|hash| hash.is_weak())
}

/// A new secret, and its hash.
///
/// # Errors
/// [`LoadError::Random`] if there is no randomness.
pub fn generate_secret() -> Result<(String, String), LoadError> {
    let random = generate::<[u8; 16]>(&SystemRandom::new()).map_err(|_| LoadError::Random)?;
    let secret = format!("{:032x}", u128::from_be_bytes(random.expose()));
    let hash = hash_secret(secret.as_bytes());
    Ok((secret, hash))
}

fn hash_secret(secret: &[u8]) -> String {
    let mut hash = SECRET_HASH.to_owned();
    URL_SAFE_NO_PAD.encode_string(&digest(&SHA256, secret).as_ref()[..SECRET_HASH_BYTES], &mut hash);
    hash
}

/// Whether this is the hash of a generated secret.
pub fn is_generated(hash: &str) -> bool {
    hash.strip_prefix(SECRET_HASH).is_some_and(|rest| rest.len() == SECRET_HASH_BYTES / 3 * 4)
}

/// Where the users are. It answers from memory.
pub trait UserSource: Send + Sync + fmt::Debug {
    fn user(&self, tenant: &str, user: &str) -> Option<StoredUser>;

    /// `None` if the node has all changes that it can know of. Otherwise a future that tells whether it got them.
    fn catching_up(&self) -> Option<BoxFuture<'static, bool>>;

    /// Tells whether a listener asks for these users.
    fn set_in_use(&self, is_in_use: bool);
}

/// The provider.
pub(super) struct Users {
    /// By hash and password, so a change of the password needs no invalidation.
    verified: AnswerCache<()>,
    pool: Arc<HashPool>,
    pub(super) weak: Arc<WeakLogins>,
}

/// A hash that the password must be checked against.
struct Candidate {
    text: String,
    hash: PasswordHash,
    until: Option<Timestamp>,
    key: CacheKey,
}

/// A login that is being checked.
struct Login<'a> {
    call: &'a Call,
    tenant: &'a str,
    name: &'a str,
    password: &'a [u8],
}

impl<'a> Login<'a> {
    fn of(call: &'a Call) -> Option<Self> {
        let (username, password) = (call.request.username.as_deref()?, call.request.password.as_deref()?);
        let (tenant, name) = name::login(&call.request, username);
        call.request.enhanced.is_none().then_some(Self { call, tenant, name, password })
    }

    fn hashes<'u>(&self, user: &'u StoredUser) -> impl Iterator<Item = (&'u str, Option<Timestamp>)> + use<'u> {
        user.hashes(Timestamp(self.call.date().as_micros() / 1_000))
    }

    /// The answer if the password matches `hash`, which ends at `until`.
    fn answer(&self, user: &StoredUser, hash: &str, until: Option<Timestamp>) -> Answer {
        if user.disabled.is_some() {
            return self.call.refuse(Refusal::NotAuthorized, "the user is disabled");
        }
        let expires_at = until.map(|until| Instant::from_micros(until.0 * 1_000));
        Answer::Granted(Box::new(Grant {
            tenant: Some(self.tenant.into()),
            user: self.name.into(),
            expires_at,
            credentials: Credentials { proof: Proof::User(fingerprint(hash)), certificate: None },
            ..Grant::default()
        }))
    }
}

impl Users {
    pub(super) fn new(pool: Arc<HashPool>) -> Result<Self, LoadError> {
        Ok(Self { verified: AnswerCache::new(CACHE_ENTRIES_MAX)?, pool, weak: Arc::default() })
    }

    fn check(self: &Arc<Self>, call: &Arc<Call>, login: &Login<'_>, user: StoredUser) -> Attempt {
        let mut candidates = Vec::new();
        for (text, until) in login.hashes(&user) {
            let key = (!is_generated(text)).then(|| self.verified.key(&[Some(text.as_bytes()), Some(login.password)]));
            match key {
                // Only hashes are compared, so the time that this takes says nothing about the secret.
                None if hash_secret(login.password) != text => {}
                Some(key) if self.verified.answer(&key, call.now()).is_none() => {
                    let candidate = |hash| Candidate { text: text.to_owned(), hash, until, key };
                    candidates.extend(PasswordHash::parse(text).map(candidate));
                }
                _ => return Attempt::Now(login.answer(&user, text, until)),
            }
        }
        if candidates.is_empty() {
            return Attempt::Now(login.call.refuse(Refusal::BadCredentials, WRONG_PASSWORD));
        }
        let (users, checked) = (self.clone(), call.clone());
        self.pool.check(call, Some(login.tenant), candidates.iter().all(|one| one.hash.is_cheap()), move || {
            Login::of(&checked).map_or(Answer::NotMine, |login| users.verify(&login, &user, &candidates))
        })
    }

    fn verify(&self, login: &Login<'_>, user: &StoredUser, candidates: &[Candidate]) -> Answer {
        let now = login.call.now();
        // A fleet may share one password, which an earlier job has verified meanwhile.
        if let Some(known) = candidates.iter().find(|one| self.verified.answer(&one.key, now).is_some()) {
            return login.answer(user, &known.text, known.until);
        }
        let Some(right) = candidates.iter().find(|one| one.hash.is_of(login.password)) else {
            return login.call.refuse(Refusal::BadCredentials, WRONG_PASSWORD);
        };
        if !login.call.is_trial() {
            self.verified.remember(right.key, (), CACHE_TTL, now);
            if right.hash.is_weak() && right.until.is_none() && user.disabled.is_none() {
                self.weak.offer(login.tenant, login.name, &right.text, login.password);
            }
        }
        login.answer(user, &right.text, right.until)
    }
}

impl Provider for Users {
    fn attempt(self: Arc<Self>, call: &Arc<Call>) -> Attempt {
        let (Some(login), Some(source)) = (Login::of(call), call.users()) else { return Attempt::Now(Answer::NotMine) };
        let Some(user) = source.user(login.tenant, login.name) else {
            return Attempt::Now(call.pass("has no such user"));
        };
        self.check(call, &login, user)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::testing::{NOW, immediate, password_request};

    #[test]
    fn a_cheap_hash_is_checked_at_once_while_the_pool_is_full() {
        let pool = Arc::new(HashPool::start(0, 1).expect("no threads"));
        let _taken = pool.reserve("acme", 1).expect("the only slot");
        let users = Arc::new(Users::new(pool).expect("randomness"));
        let call = Arc::new(Call::new(password_request("acme/ann", "wonderland"), NOW));
        let answer = |hash: &str| {
            let user = StoredUser { hash: hash.to_owned(), ..StoredUser::default() };
            immediate(users.check(&call, &Login::of(&call).expect("it has a password"), user))
        };
        assert!(matches!(answer("$md5-prefix$c2FsdA$N5iy0Q7UxcMwnfHcZra3bA=="), Answer::Granted(_)));
        let slow = answer("$2b$04$abcdefghijklmnopqrstuujZkTwHUiJ9XdZPwKfcfDo7dMp5DjlTu");
        assert!(matches!(slow, Answer::Refused(Refusal::Unavailable)));
    }
}
