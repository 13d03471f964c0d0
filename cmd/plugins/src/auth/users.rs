//! User name and password against the users that the management API keeps.
//!
//! A generated secret has 128 random bits, so one fast hash checks it, on the shard. A password that a person has
//! chosen goes to the hash pool. An unknown user is passed to the next provider at once.

use super::cache::AnswerCache;
use super::chain::{Answer, Attempt, Call, Provider};
use super::error::LoadError;
use super::hash::PasswordHash;
use super::pool::HashPool;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bifro_api_types::Timestamp;
use bifro_core::plugin::{Grant, Refusal};
use bifro_core::tenant::DEFAULT_TENANT;
use bifro_core::time::Instant;
use futures_util::future::BoxFuture;
use ring::digest::{SHA256, digest};
use ring::rand::{SystemRandom, generate};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

/// How the hash of a generated secret begins. The first 18 bytes of its SHA-256 follow, as 24 characters of Base64.
const SECRET_HASH: &str = "$secret$";
const SECRET_HASH_BYTES: usize = 18;
/// How long, and how many, verified passwords are remembered.
const CACHE_TTL: Duration = Duration::from_secs(300);
const CACHE_ENTRIES_MAX: u32 = 100_000;

/// A user as it is kept. The names of the fields are short, because a node may hold millions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredUser {
    #[serde(rename = "h")]
    pub hash: String,
    /// The hash before that, and until when it works.
    #[serde(rename = "o", skip_serializing_if = "Option::is_none")]
    pub old: Option<(String, Timestamp)>,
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
        self.disabled.is_none() && self.hashes(Timestamp(0)).any(|(hash, _)| hash == before.hash)
    }

    /// The hashes that work at `now`, each with the time at which it ends.
    fn hashes(&self, now: Timestamp) -> impl Iterator<Item = (&str, Option<Timestamp>)> {
        let old = self.old.iter().filter(move |(_, until)| *until > now).map(|(hash, until)| (&**hash, Some(*until)));
        [(&*self.hash, None)].into_iter().chain(old)
    }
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
#[derive(Debug)]
pub(super) struct Users {
    /// By hash and password, so a change of the password needs no invalidation.
    verified: AnswerCache<()>,
    pool: Arc<HashPool>,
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
        let (tenant, name) = username.split_once('/').unwrap_or((DEFAULT_TENANT, username));
        call.request.enhanced.is_none().then_some(Self { call, tenant, name, password })
    }

    fn hashes<'u>(&self, user: &'u StoredUser) -> impl Iterator<Item = (&'u str, Option<Timestamp>)> + use<'u> {
        user.hashes(Timestamp(self.call.date().as_micros() / 1_000))
    }

    /// `matched` has the time at which the hash of the password ends, if there is such a hash.
    fn answer(&self, user: &StoredUser, matched: Option<Option<Timestamp>>) -> Answer {
        let Some(until) = matched else {
            self.call.explain("has another password for this user");
            return Answer::Refused(Refusal::BadCredentials);
        };
        if user.disabled.is_some() {
            self.call.explain("the user is disabled");
            return Answer::Refused(Refusal::NotAuthorized);
        }
        let expires_at = until.map(|until| Instant::from_micros(until.0 * 1_000));
        Answer::Granted(Box::new(Grant {
            tenant: Some(self.tenant.into()),
            user: self.name.into(),
            expires_at,
            ..Grant::default()
        }))
    }
}

impl Users {
    pub(super) fn new(pool: Arc<HashPool>) -> Result<Self, LoadError> {
        Ok(Self { verified: AnswerCache::new(CACHE_ENTRIES_MAX)?, pool })
    }

    fn is_known(&self, hash: &str, login: &Login<'_>) -> bool {
        // Only hashes are compared, so the time that this takes says nothing about the secret.
        if is_generated(hash) {
            return hash_secret(login.password) == hash;
        }
        self.verified
            .answer(&self.verified.key(&[Some(hash.as_bytes()), Some(login.password)]), login.call.now())
            .is_some()
    }

    fn verify(&self, login: &Login<'_>, user: &StoredUser) -> Answer {
        // A fleet may share one password, which an earlier job has verified meanwhile.
        if let Some((_, until)) = login.hashes(user).find(|(hash, _)| self.is_known(hash, login)) {
            return login.answer(user, Some(until));
        }
        let is_right = |hash| PasswordHash::parse(hash).is_ok_and(|hash| hash.is_of(login.password));
        let matched = login.hashes(user).find(|(hash, _)| is_right(hash));
        if let Some((hash, _)) = matched {
            let key = self.verified.key(&[Some(hash.as_bytes()), Some(login.password)]);
            self.verified.remember(key, (), CACHE_TTL, login.call.now());
        }
        login.answer(user, matched.map(|(_, until)| until))
    }
}

impl Provider for Users {
    fn attempt(self: Arc<Self>, call: &Arc<Call>) -> Attempt {
        let (Some(login), Some(source)) = (Login::of(call), call.users()) else { return Attempt::Now(Answer::NotMine) };
        if let Some(caught_up) = source.catching_up().filter(|_| call.waits_first_time()) {
            let call = call.clone();
            return Attempt::Wait(Box::pin(async move {
                if caught_up.await {
                    return Answer::Again;
                }
                call.explain("this node is still fetching the changes of users that it has missed");
                Answer::Refused(Refusal::Unavailable)
            }));
        }
        let Some(user) = source.user(login.tenant, login.name) else {
            call.explain("has no such user");
            return Attempt::Now(Answer::NotMine);
        };
        let known = login.hashes(&user).find(|(hash, _)| self.is_known(hash, &login)).map(|(_, until)| until);
        if known.is_some() || login.hashes(&user).all(|(hash, _)| is_generated(hash)) {
            return Attempt::Now(login.answer(&user, known));
        }
        let (reserved, call) = (self.pool.reserve_for(call, Some(login.tenant)), call.clone());
        let work = move || Login::of(&call).map_or(Answer::NotMine, |login| self.verify(&login, &user));
        reserved.map_or_else(
            |refusal| Attempt::Now(Answer::Refused(refusal)),
            |slot| Attempt::Compute(slot, Box::new(work)),
        )
    }
}
