//! Users and their rules from PostgreSQL or MySQL.
//!
//! A login runs both queries on the webhook threads, and then checks the password here. The client keeps its rules, so
//! messages never wait for the database. It also keeps a [`Receipt`], by which a refresh finds out whether the
//! database would still give the same answer.

mod config;
mod drift;
mod go_auth;
mod query;
mod rows;

pub(super) use self::config::DatabaseConfig;
pub use self::drift::Drift;

use self::query::{Query, TENANT, USERNAME, Values};
use self::rows::{Account, USER_ROWS_MAX};
use super::cache::{AnswerCache, CacheKey};
use super::chain::{Answer, Attempt, Call, Provider};
use super::error::LoadError;
use super::grant::PERMISSIONS_MAX;
use super::hash::HashScheme;
use super::http_client::{CallError, CallQueue, FailureLog};
use super::notes;
use super::pool::HashPool;
use super::terms::{Matching, Terms};
use crate::turns::{FairTurns, Turn};
use bifro_connect::sql::{Pool, QueryError, Table};
use bifro_core::client::ClientInfo;
use bifro_core::credentials::{Credentials, Fingerprint, Proof, U56};
use bifro_core::plugin::{Effect, Grant, Refusal, Rule};
use bifro_core::tenant::DEFAULT_TENANT;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How long a password is known to fit a slow hash.
const VERIFIED_TTL: Duration = Duration::from_secs(300);

/// How long the same warning of an invalid row is not repeated. A whole fleet may have that row.
const WARNED_TTL: Duration = Duration::from_secs(60);

/// The provider.
#[derive(Debug)]
pub(super) struct Database {
    pool: Pool,
    user_query: Query,
    rules_query: Option<Query>,
    /// The placeholder that names the user.
    identifier: &'static str,
    scheme: HashScheme,
    /// Logins that wait for the database.
    admitted: FairTurns,
    /// Has a turn for each connection.
    queue: CallQueue,
    /// Successful logins only, so that a new user or password works at once.
    logins: AnswerCache<Arc<Found>>,
    ttl: Duration,
    /// How often the cache was cleared. It outlives a reload, as logins in progress do.
    epoch: Arc<AtomicU64>,
    verified: AnswerCache<()>,
    warned: AnswerCache<()>,
    hashing: Arc<HashPool>,
    failures: FailureLog,
}

/// An answer of the database. An error says why its rows are not usable.
type Lookup = Result<Option<Found>, String>;

struct Found {
    account: Account,
    /// The epoch before the first query.
    epoch: u64,
}

/// What the database was asked for a client, and the digests of the answer. Clients with equal receipts have equal
/// rules, so a refresh asks once for all of them.
#[derive(Serialize, Deserialize)]
struct Receipt(Values, [u64; 2]);

/// Of the user, and of its rules. The same on all nodes, because receipts are stored with sessions.
fn digests(Account { hash, tenant, user, rules, .. }: &Account) -> [u64; 2] {
    let kind = |rule: &Rule| [rule.effect as u8, rule.action.map_or(u8::MAX, |action| action as u8)];
    let kinds = Vec::from_iter(rules.iter().flat_map(kind));
    let login = [hash.secret(), tenant.as_deref().unwrap_or_default().as_bytes(), user.as_bytes()];
    let rules = Vec::from_iter(rules.iter().map(|rule| rule.pattern.as_bytes()).chain([&*kinds]));
    [Fingerprint::of(&login).to_bits(), Fingerprint::of(&rules).to_bits()]
}

fn refuse(call: &Call, refusal: Refusal, why: impl Into<String>) -> Answer {
    call.explain(why);
    Answer::Refused(refusal)
}

impl Database {
    pub(super) fn new(
        config: &DatabaseConfig,
        hashing: Arc<HashPool>,
        before: Option<&Self>,
    ) -> Result<Self, LoadError> {
        let pool = config.pool()?;
        let user_query = Query::parse("user_query", &config.user_query, &pool)?;
        let advice = "write a query that finds the user by ${username}, ${clientid} or a field of the certificate";
        let timeout = Duration::from_secs(config.timeout_s.into());
        Ok(Self {
            identifier: user_query
                .identifier()
                .ok_or_else(|| LoadError::setting("auth.database.user_query", advice))?,
            user_query,
            rules_query: config
                .rules_query
                .as_ref()
                .map(|text| Query::parse("rules_query", text, &pool))
                .transpose()?,
            pool,
            scheme: config.hash,
            admitted: FairTurns::new((config.pool_size + config.queue_max).into()),
            queue: CallQueue::new(FairTurns::capped(config.pool_size.into()), timeout),
            logins: AnswerCache::new(config.cache_entries_max)?,
            ttl: Duration::from_secs(config.cache_ttl_s.into()),
            epoch: before.map(|before| before.epoch.clone()).unwrap_or_default(),
            verified: AnswerCache::new(config.cache_entries_max)?,
            warned: AnswerCache::new(config.cache_entries_max)?,
            hashing,
            failures: FailureLog::default(),
        })
    }

    pub(super) fn pending(&self) -> u64 {
        self.admitted.taken()
    }

    pub(super) fn failures(&self) -> u64 {
        self.failures.count()
    }

    pub(super) fn clear_cache(&self) {
        self.epoch.fetch_add(1, Ordering::SeqCst);
    }

    fn is_current(&self, found: &Found) -> bool {
        found.epoch == self.epoch.load(Ordering::SeqCst)
    }

    pub(super) async fn drift(&self, client: &ClientInfo) -> Result<Drift, CallError> {
        let receipt = notes::find(client, notes::DATABASE).and_then(|text| serde_json::from_str(text).ok());
        // A session from a backup has none, so its password may have changed.
        let Some(Receipt(values, [login, _])) = receipt else { return Ok(Drift::Revoked) };
        let found = self.queue.run(&client.tenant, self.look_up(&values)).await?;
        let found = found.ok().flatten().filter(|found| digests(&found.account)[0] == login);
        Ok(found.map_or(Drift::Revoked, |found| Drift::between(&client.rules, &found.account.rules)))
    }

    async fn look_up(&self, values: &Values) -> Result<Lookup, CallError> {
        let epoch = self.epoch.load(Ordering::SeqCst);
        // The box keeps a login small while it waits.
        match Box::pin(self.read(values)).await {
            Ok(account) => Ok(Ok(account.map(|account| Found { account, epoch }))),
            Err(QueryError::Value(why)) => Ok(Err(why)),
            Err(QueryError::Failed(why)) => Err(CallError::Database(why)),
        }
    }

    async fn read(&self, asked: &Values) -> Result<Option<Account>, QueryError> {
        let Some(user) = asked.get(self.identifier) else { return Ok(None) };
        let (tenant, mut values) = (asked.get(TENANT).map(String::as_str), asked.clone());
        values.insert(TENANT.to_owned(), tenant.unwrap_or(DEFAULT_TENANT).to_owned());
        let read = |table: &Table| rows::account(table, self.scheme, tenant, user);
        let Some(mut account) = self.user_query.run(&self.pool, &values, USER_ROWS_MAX + 1, read).await? else {
            return Ok(None);
        };
        if account.tenant.is_none() && self.user_query.names.contains(&TENANT) {
            account.tenant = tenant.map(Into::into);
        }
        if account.is_superuser {
            account.rules.extend(notes::of_terms(Terms { matching: Matching::Dollar, ..Terms::default() }));
            account.rules.push(Rule { effect: Effect::Allow, action: None, pattern: "#".into() });
        } else if let Some(query) = &self.rules_query {
            values.insert(USERNAME.to_owned(), account.user.to_string());
            values.extend(account.tenant.as_ref().map(|tenant| (TENANT.to_owned(), tenant.to_string())));
            (account.rules, account.left_out) =
                query.run(&self.pool, &values, PERMISSIONS_MAX + 1, rows::rules).await?;
            if account.rules.is_empty() {
                account.rules.push(notes::note(notes::CLOSED, ""));
            }
        }
        Ok(Some(account))
    }

    fn warn_of_rows(&self, call: &Call, account: &Account) {
        let Some(why) = &account.left_out else { return };
        call.explain(why);
        let key = self.warned.key(&[Some(why.as_bytes())]);
        if self.warned.answer(&key, call.now()).is_none() {
            self.warned.remember(key, (), WARNED_TTL, call.now());
            tracing::warn!(user = ?account.user, "auth.database.{why}");
        }
    }

    fn fail(&self, call: &Call, error: &CallError) -> Answer {
        self.failures.note(call.now().as_unix_secs(), "auth.database.url", error);
        refuse(call, Refusal::Unavailable, error.to_string())
    }
}

impl Provider for Database {
    fn attempt(self: Arc<Self>, call: &Arc<Call>) -> Attempt {
        let request = &call.request;
        let (Some(password), None) = (&request.password, &request.enhanced) else {
            return Attempt::Now(Answer::NotMine);
        };
        let names = self.rules_query.iter().chain([&self.user_query]).flat_map(|query| &query.names).chain([&TENANT]);
        let values: Values = names.filter_map(|&name| Some((name.to_owned(), query::value(request, name)?))).collect();
        let fields = values.iter().flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]);
        let key = self.logins.key(&Vec::from_iter(fields.chain([&**password]).map(Some)));
        let cached = self.logins.answer(&key, call.now()).filter(|found| self.is_current(found) && !call.is_trial());
        if let Some(found) = cached {
            return Attempt::Now(grant(call, &found.account, values));
        }
        let Some(place) = self.admitted.try_take_many(&request.tenant.clone().unwrap_or_default(), call.places())
        else {
            let why = "too many logins wait for the database: auth.database.queue_max is reached";
            return Attempt::Now(self.fail(call, &CallError::Database(why.to_owned())));
        };
        Attempt::Wait(Box::pin(Login { database: self, call: call.clone(), values, key }.ask(place)))
    }
}

fn grant(call: &Call, account: &Account, values: Values) -> Answer {
    let receipt = serde_json::to_string(&Receipt(values, digests(account))).expect("strings and a number");
    let rules = account.rules.iter().cloned().chain([notes::note(notes::DATABASE, &receipt)]).collect();
    let proof = Proof::Database(U56::from_bits(call.date().as_micros() / 1_000));
    let credentials = Credentials { proof, certificate: None };
    let (tenant, user) = (account.tenant.clone(), account.user.clone());
    Answer::Granted(Box::new(Grant { tenant, user, rules, credentials, ..Grant::default() }))
}

/// A login that is not in the cache.
struct Login {
    database: Arc<Database>,
    call: Arc<Call>,
    values: Values,
    key: CacheKey,
}

impl Login {
    async fn ask(self, place: Turn) -> Answer {
        let Self { database, call, values, .. } = &self;
        let asked =
            async { if call.is_abandoned() { Err(CallError::Abandoned) } else { database.look_up(values).await } };
        match database.queue.run(&place.tenant, asked).await {
            Ok(Ok(Some(found))) => self.verify(found),
            Ok(Ok(None)) => {
                call.explain("user_query: no row for this user");
                Answer::NotMine
            }
            Ok(Err(why)) => refuse(call, Refusal::NotAuthorized, why),
            Err(CallError::Abandoned) => Answer::Refused(Refusal::Unavailable),
            Err(error) => database.fail(call, &error),
        }
    }

    fn password(&self) -> &[u8] {
        self.call.request.password.as_deref().unwrap_or_default()
    }

    fn verify(self, found: Found) -> Answer {
        let Account { hash, tenant, .. } = &found.account;
        let key = (!hash.is_cheap()).then(|| self.database.verified.key(&[Some(hash.secret()), Some(self.password())]));
        let is_known = move |it: &Self| key.and_then(|key| it.database.verified.answer(&key, it.call.now())).is_some();
        if is_known(&self) {
            return self.decide(found, true);
        }
        let (hashing, call) = (self.database.hashing.clone(), self.call.clone());
        let tenant = tenant.clone().or_else(|| call.request.tenant.clone());
        let work = move || {
            // A fleet may share one password, which an earlier job has verified meanwhile.
            let is_right = is_known(&self) || found.account.hash.is_of(self.password());
            if let Some(key) = key.filter(|_| is_right) {
                self.database.verified.remember(key, (), VERIFIED_TTL, self.call.now());
            }
            self.decide(found, is_right)
        };
        let tenant = tenant.as_deref().unwrap_or(DEFAULT_TENANT);
        Answer::Then(Box::new(hashing.check(&call, Some(tenant), key.is_none(), work)))
    }

    fn decide(self, found: Found, is_right: bool) -> Answer {
        let Self { database, call, values, key } = self;
        if !is_right {
            let why = format!("has another password for this user, or hash = \"{}\" is wrong", database.scheme);
            return refuse(&call, Refusal::BadCredentials, why);
        }
        // A refresh since the query has not seen this client.
        if !database.is_current(&found) {
            return Answer::Again;
        }
        database.warn_of_rows(&call, &found.account);
        let answer = grant(&call, &found.account, values);
        if !call.is_trial() {
            database.logins.remember(key, Arc::new(found), database.ttl, call.now());
        }
        answer
    }
}
