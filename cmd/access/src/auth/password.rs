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
use super::name::{file_key, parse_login};
use super::pool::HashPool;
use super::source;
use bifro_core::credentials::{Credentials, Fingerprint, Proof};
use bifro_core::plugin::{Grant, Refusal};
use bifro_core::tenant::{DEFAULT_TENANT, TenantName};
use ring::hmac;
use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Largest file: some 100,000 users.
pub const FILE_BYTES_MAX: usize = 16 << 20;

/// Maximum number of distinct costs among the decoys. A typical file has one or two.
const COSTS_MAX: usize = 16;

/// One user of the file.
struct FileUser {
    tenant: Option<TenantName>,
    user: Box<str>,
    hash: Arc<PasswordHash>,
    line: Fingerprint,
}

/// The provider.
pub(super) struct PasswordFile {
    entries: HashMap<Box<str>, FileUser>,
    decoys: Decoys,
    verified: AnswerCache<()>,
    ttl: Duration,
    pool: Arc<HashPool>,
}

/// Hashes to verify unknown users against, with the result ignored: one real hash of each cost. A name always maps to
/// the same decoy, on all nodes with this file and across restarts, as if it had a hash of its own.
struct Decoys {
    hashes: Vec<Arc<PasswordHash>>,
    key: hmac::Key,
}

impl Decoys {
    fn new(hashes: Vec<Arc<PasswordHash>>) -> Self {
        let secret = hashes.first().map_or(&[][..], |hash| hash.secret());
        Self { key: hmac::Key::new(hmac::HMAC_SHA256, secret), hashes }
    }

    fn of(&self, username: &str) -> Option<&PasswordHash> {
        let tag = hmac::sign(&self.key, username.as_bytes());
        let number = usize::from(*tag.as_ref().first()?);
        self.hashes.get(number % self.hashes.len().max(1)).map(Arc::as_ref)
    }
}

impl PasswordFile {
    /// Loads the file as a whole.
    ///
    /// # Errors
    /// [`LoadError`], with file and line.
    pub(super) fn load(config: &PasswordFileConfig, pool: Arc<HashPool>) -> Result<Self, LoadError> {
        let (entries, decoys) = read_entries(&config.path)?;
        Ok(Self {
            entries,
            decoys: Decoys::new(decoys),
            verified: AnswerCache::new(config.cache_entries_max)?,
            ttl: Duration::from_secs(config.cache_ttl_s.into()),
            pool,
        })
    }

    /// Leaves out the users that `older` lacks.
    pub(super) fn among(mut self, older: &Self) -> Self {
        self.entries.retain(|login, _| older.has(login));
        self
    }

    /// Tenant and user of each line that a newer file lacks, or has with another hash.
    pub(super) fn revoked_by(&self, newer: Option<&Self>) -> Vec<(Option<TenantName>, Box<str>)> {
        let newer = |login: &str| newer.and_then(|file| file.entries.get(login));
        let gone = self.entries.iter().filter(|(login, entry)| newer(login).is_none_or(|new| new.hash != entry.hash));
        gone.map(|(_, entry)| (entry.tenant.clone(), entry.user.clone())).collect()
    }

    pub(super) fn lines(&self) -> impl Iterator<Item = Fingerprint> {
        self.entries.values().map(|entry| entry.line)
    }

    pub(super) fn has(&self, login: &str) -> bool {
        self.entries.contains_key(login)
    }

    fn verify(&self, call: &Call, login: &str, key: CacheKey) -> Answer {
        let password = call.request.password.as_deref().unwrap_or_default();
        let Some(entry) = self.entries.get(login) else {
            let _ = self.decoys.of(login).is_some_and(|decoy| decoy.is_of(password));
            call.explain("has no such user");
            return Answer::NotMine;
        };
        // A fleet may share one password, which an earlier job has verified meanwhile.
        if self.verified.answer(&key, call.now()).is_none() {
            if !entry.hash.is_of(password) {
                call.explain("has another password for this user");
                return Answer::Refused(Refusal::BadCredentials);
            }
            self.verified.remember(key, (), self.ttl, call.now());
        }
        self.grant(login)
    }

    fn grant(&self, username: &str) -> Answer {
        match self.entries.get(username) {
            Some(entry) => Answer::Granted(Box::new(Grant {
                tenant: entry.tenant.clone(),
                user: entry.user.clone(),
                credentials: Credentials { proof: Proof::File(entry.line), certificate: None },
                ..Grant::default()
            })),
            None => Answer::NotMine,
        }
    }
}

impl Provider for PasswordFile {
    fn attempt(self: Arc<Self>, call: &Arc<Call>) -> Attempt {
        let request = &call.request;
        let (Some(username), Some(password), None) = (&request.username, &request.password, &request.enhanced) else {
            return Attempt::Now(Answer::NotMine);
        };
        let login = file_key(request, username, |login| self.has(login));
        let key = self.verified.key(&[Some(login.as_bytes()), Some(password)]);
        if self.verified.answer(&key, call.now()).is_some() {
            return Attempt::Now(self.grant(&login));
        }
        let (entry, decoy) = (self.entries.get(&*login), self.decoys.of(&login));
        let tenant = entry.map(|entry| entry.tenant.as_deref().unwrap_or(DEFAULT_TENANT));
        let is_cheap = entry.map(|entry| &*entry.hash).or(decoy).is_some_and(PasswordHash::is_cheap);
        let (file, checked, login) = (self.clone(), call.clone(), login.into_owned());
        self.pool.check(call, tenant, is_cheap, move || file.verify(&checked, &login, key))
    }
}

/// The users, and one hash of each distinct cost.
type Entries = (HashMap<Box<str>, FileUser>, Vec<Arc<PasswordHash>>);

fn read_entries(path: &Path) -> Result<Entries, LoadError> {
    let (mut entries, mut costs) = (HashMap::new(), Vec::<Arc<PasswordHash>>::new());
    for (number, line) in source::read_lines(path, FILE_BYTES_MAX)? {
        let fail = |problem: String| LoadError::line(path, number, problem);
        let (login, hash) = line.split_once(':').ok_or_else(|| {
            fail("expected `user:hash` or `tenant/user:hash`; write it with `bifroctl passwd add`".to_owned())
        })?;
        let name = parse_login(login).map_err(fail)?;
        let line = Fingerprint::of(&[login.as_bytes(), hash.trim().as_bytes()]);
        let hash = Arc::new(PasswordHash::parse(hash.trim()).map_err(fail)?);
        if costs.len() < COSTS_MAX && !costs.iter().any(|known| known.cost() == hash.cost()) {
            costs.push(Arc::clone(&hash));
        }
        let entry = FileUser { tenant: name.tenant.map(TenantName::from), user: name.user.into(), hash, line };
        if entries.insert(login.into(), entry).is_some() {
            return Err(fail(format!("{login:?} appears a second time; keep one of the lines")));
        }
    }
    if costs.is_empty() {
        costs.extend(PasswordHash::parse(&hash_password(b"nobody's")?).map(Arc::new));
    }
    Ok((entries, costs))
}

#[cfg(test)]
#[path = "password_tests.rs"]
mod tests;
