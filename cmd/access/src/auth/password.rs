//! User name and password against a file of hashes.
//!
//! A strong hash takes tens of milliseconds by design, so it runs on the hash pool and successes are cached. An
//! unknown user costs as much as a known one, so timing does not reveal who exists; the next provider is tried
//! afterwards. For a user in the file, a wrong password ends the chain.

use super::cache::{AnswerCache, CacheKey};
use super::chain::{Answer, Attempt, Call, Provider};
use super::config::PasswordFileConfig;
use super::error::LoadError;
use super::hash::{PasswordHash, hash_password};
use super::pool::HashPool;
use super::user_file::UserFile;
use bifro_core::credentials::Fingerprint;
use bifro_core::plugin::Refusal;
use bifro_core::tenant::DEFAULT_TENANT;
use ring::hmac;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Maximum number of distinct costs among the decoys. A typical file has one or two.
const COSTS_MAX: usize = 16;

/// The provider.
pub(super) struct PasswordFile {
    pub(super) users: UserFile,
    hashes: Vec<PasswordHash>,
    decoys: Decoys,
    verified: AnswerCache<()>,
    ttl: Duration,
    pool: Arc<HashPool>,
}

/// Hashes to verify unknown users against, with the result ignored: one real hash of each cost. A name always maps to
/// the same decoy, on all nodes with this file and across restarts, as if it had a hash of its own.
struct Decoys {
    hashes: Vec<PasswordHash>,
    key: hmac::Key,
}

impl Decoys {
    fn new(all: &[PasswordHash]) -> Result<Self, LoadError> {
        let mut hashes = Vec::<PasswordHash>::new();
        for hash in all {
            if hashes.len() < COSTS_MAX && !hashes.iter().any(|known| known.cost() == hash.cost()) {
                hashes.push(hash.clone());
            }
        }
        if hashes.is_empty() {
            hashes.extend(PasswordHash::parse(&hash_password(b"nobody's")?));
        }
        let secret = hashes.first().map_or(&[][..], |hash| hash.secret());
        Ok(Self { key: hmac::Key::new(hmac::HMAC_SHA256, secret), hashes })
    }

    fn of(&self, username: &str) -> Option<&PasswordHash> {
        let tag = hmac::sign(&self.key, username.as_bytes());
        let number = usize::from(*tag.as_ref().first()?);
        self.hashes.get(number % self.hashes.len().max(1))
    }
}

impl PasswordFile {
    /// Loads the file as a whole.
    ///
    /// # Errors
    /// [`LoadError`], with file and line.
    pub(super) fn load(config: &PasswordFileConfig, pool: Arc<HashPool>) -> Result<Self, LoadError> {
        let (users, hashes) = read_entries(&config.path)?;
        Ok(Self {
            users,
            decoys: Decoys::new(&hashes)?,
            hashes,
            verified: AnswerCache::new(config.cache_entries_max)?,
            ttl: Duration::from_secs(config.cache_ttl_s.into()),
            pool,
        })
    }

    fn verify(&self, call: &Call, login: &str, key: CacheKey) -> Answer {
        let password = call.request.password.as_deref().unwrap_or_default();
        let Some(user) = self.users.get(login) else {
            let _ = self.decoys.of(login).is_some_and(|decoy| decoy.is_of(password));
            return call.pass("has no such user");
        };
        // A fleet may share one password, which an earlier job has verified meanwhile.
        if self.verified.answer(&key, call.now()).is_none() {
            if !self.hashes[user.index].is_of(password) {
                return call.refuse(Refusal::BadCredentials, "has another password for this user");
            }
            self.verified.remember(key, (), self.ttl, call.now());
        }
        Answer::Granted(user.grant())
    }
}

impl Provider for PasswordFile {
    fn attempt(self: Arc<Self>, call: &Arc<Call>) -> Attempt {
        let request = &call.request;
        let (Some(username), Some(password), None) = (&request.username, &request.password, &request.enhanced) else {
            return Attempt::Now(Answer::NotMine);
        };
        let login = self.users.login(request, username);
        let key = self.verified.key(&[Some(login.as_bytes()), Some(password)]);
        let user = self.users.get(&login);
        if let Some(user) = self.verified.answer(&key, call.now()).and(user) {
            return Attempt::Now(Answer::Granted(user.grant()));
        }
        let decoy = self.decoys.of(&login);
        let tenant = user.map(|user| user.tenant.as_deref().unwrap_or(DEFAULT_TENANT));
        let is_cheap = user.map(|user| &self.hashes[user.index]).or(decoy).is_some_and(PasswordHash::is_cheap);
        let (file, checked, login) = (self.clone(), call.clone(), login.into_owned());
        self.pool.check(call, tenant, is_cheap, move || file.verify(&checked, &login, key))
    }
}

fn read_entries(path: &Path) -> Result<(UserFile, Vec<PasswordHash>), LoadError> {
    let form = "expected `user:hash` or `tenant/user:hash`; write it with `bifroctl passwd add`";
    let mut hashes = Vec::new();
    let users = UserFile::load(path, form, &mut |login, hash| {
        hashes.push(PasswordHash::parse(hash.trim())?);
        Ok(Fingerprint::of(&[login.as_bytes(), hash.trim().as_bytes()]))
    })?;
    Ok((users, hashes))
}

#[cfg(test)]
#[path = "password_tests.rs"]
mod tests;
