//! Users and their rules from PostgreSQL or MySQL.
//!
//! A login runs both queries on the webhook threads, and then checks the password here. The client keeps its rules, so
//! messages never wait for the database. It also keeps a [`Receipt`], by which a refresh finds out whether the
//! database would still give the same answer.

mod config;
mod drift;
mod go_auth;
mod other_logins;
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
use bifro_connect::sql::{Comparison, Pool, QueryError, Table};
use bifro_core::client::ClientInfo;
use bifro_core::credentials::{Credentials, Fingerprint, Proof, U56};
use bifro_core::plugin::{Effect, Grant, Refusal, Rule};
use bifro_core::tenant::{DEFAULT_TENANT, TenantName};
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// How long a password is known to fit a slow hash.
const VERIFIED_TTL: Duration = Duration::from_secs(300);

/// How long the same warning of an invalid row is not repeated. A whole fleet may have that row.
const WARNED_TTL: Duration = Duration::from_secs(60);

/// The provider.
pub(super) struct Database {
    pool: Pool,
    user_query: Query,
    /// The same, but it compares the user's name byte by byte.
    exact_user_query: Query,
    rules_query: Option<Query>,
    /// The placeholder that names the user. `None` if the database has only rules.
    identifier: Option<&'static str>,
    scheme: HashScheme,
    /// Logins that wait for the database.
    admitted: FairTurns,
    /// Has a turn for each connection.
    queue: CallQueue,
    /// Successful logins only, so that a new user or password works at once.
    logins: AnswerCache<Arc<Found>>,
    /// The rules of clients that other providers have admitted.
    rules: AnswerCache<Arc<other_logins::Rules>>,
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

impl Receipt {
    fn of(client: &ClientInfo) -> Option<Self> {
        serde_json::from_str(notes::find(client, notes::DATABASE)?).ok()
    }

    fn note(&self) -> Rule {
        notes::note(notes::DATABASE, &serde_json::to_string(self).expect("strings and numbers"))
    }
}

/// Of the user, and of its rules. The same on all nodes, because receipts are stored with sessions.
fn digests(Account { hash, tenant, user, rules, .. }: &Account) -> [u64; 2] {
    let login = [hash.secret(), tenant.as_deref().unwrap_or_default().as_bytes(), user.as_bytes()];
    [Fingerprint::of(&login).to_bits(), digest(rules)]
}

fn digest(rules: &[Rule]) -> u64 {
    let kind = |rule: &Rule| [rule.effect as u8, rule.action.map_or(u8::MAX, |action| action as u8)];
    let kinds = Vec::from_iter(rules.iter().flat_map(kind));
    Fingerprint::of(&Vec::from_iter(rules.iter().map(|rule| rule.pattern.as_bytes()).chain([&*kinds]))).to_bits()
}

/// Tells rows that are not usable from a database that has failed.
fn answered<T>(outcome: Result<T, QueryError>) -> Result<Result<T, String>, CallError> {
    match outcome {
        Ok(found) => Ok(Ok(found)),
        Err(QueryError::Unfit(why) | QueryError::Value(why)) => Ok(Err(why)),
        Err(QueryError::Failed(why)) => Err(CallError::Database(why)),
    }
}

impl Database {
    pub(super) fn new(
        config: &DatabaseConfig,
        hashing: Arc<HashPool>,
        before: Option<&Self>,
    ) -> Result<Self, LoadError> {
        let pool = config.pool()?;
        let user_query = Query::parse("user_query", &config.user_query, &pool, None)?;
        let identifier = user_query.identifier();
        let has_only_rules = config.user_query.is_empty() && config.has_rules_for_all_logins();
        if identifier.is_none() && !has_only_rules {
            let advice = "write a query that finds the user by ${username}, ${clientid} or a field of the certificate";
            return Err(LoadError::setting("auth.database.user_query", advice));
        }
        let parse_rules = |text| Query::parse("rules_query", text, &pool, None);
        let timeout = Duration::from_secs(config.timeout_s.into());
        Ok(Self {
            identifier,
            user_query,
            exact_user_query: Query::parse("user_query", &config.user_query, &pool, identifier)?,
            rules_query: config.rules_query.as_deref().map(parse_rules).transpose()?,
            pool,
            scheme: config.hash,
            admitted: FairTurns::new((config.pool_size + config.queue_max).into()),
            queue: CallQueue::new(FairTurns::capped(config.pool_size.into()), timeout),
            logins: AnswerCache::new(config.cache_entries_max)?,
            rules: AnswerCache::new(config.cache_entries_max)?,
            ttl: Duration::from_secs(config.cache_ttl_s.into()),
            epoch: before.map_or_default(|before| before.epoch.clone()),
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

    fn is_current(&self, epoch: u64) -> bool {
        epoch == self.epoch.load(Ordering::SeqCst)
    }

    pub(super) async fn drift(&self, client: &ClientInfo) -> Result<Drift, CallError> {
        // A session from a backup has none, so its password may have changed.
        let Some(Receipt(values, [login, _])) = Receipt::of(client) else { return Ok(Drift::Unconfirmed) };
        if let ([_, ..], rows) = notes::split_at_rows(&client.rules) {
            let found = self.queue.run(&client.tenant, self.look_up_rules(&values)).await?;
            return Ok(found.map_or(Drift::Unconfirmed, |found| Drift::between(rows, &found.rules)));
        }
        let found = self.queue.run(&client.tenant, self.look_up(&values)).await?;
        Ok(match found {
            Ok(None) => Drift::Revoked,
            Ok(Some(found)) if digests(&found.account)[0] == login => {
                Drift::between(&client.rules, &found.account.rules)
            }
            Ok(Some(_)) | Err(_) => Drift::Unconfirmed,
        })
    }

    async fn look_up(&self, values: &Values) -> Result<Lookup, CallError> {
        let epoch = self.epoch.load(Ordering::SeqCst);
        // The box keeps a login small while it waits.
        answered(Box::pin(self.read(values)).await.map(|account| account.map(|account| Found { account, epoch })))
    }

    async fn read(&self, asked: &Values) -> Result<Option<Account>, QueryError> {
        let Some(user) = self.identifier.and_then(|name| asked.get(name)) else { return Ok(None) };
        let (tenant, mut values) = (asked.get(TENANT).map(String::as_str), asked.clone());
        values.insert(TENANT.to_owned(), tenant.unwrap_or(DEFAULT_TENANT).to_owned());
        let mut account = match self.read_account(&values, tenant, user).await {
            Ok(Some(account)) => account,
            // Another provider may know a name that the column cannot hold.
            Ok(None) | Err(QueryError::Unfit(_)) => return Ok(None),
            Err(error) => return Err(error),
        };
        if account.tenant.is_none() && self.user_query.names.contains(&TENANT) {
            account.tenant = tenant.map(Into::into);
        }
        if account.is_superuser {
            account.rules.extend(notes::of_terms(Terms { matching: Matching::Dollar, ..Terms::default() }));
            account.rules.push(Rule { effect: Effect::Allow, action: None, pattern: "#".into() });
        } else {
            values.insert(USERNAME.to_owned(), account.user.to_string());
            values.extend(account.tenant.as_ref().map(|tenant| (TENANT.to_owned(), tenant.to_string())));
            (account.rules, account.left_out) = self.read_rules(&values).await?;
        }
        Ok(Some(account))
    }

    /// A database may find one row under several spellings, such as `ann` and `ANN`, but bans and rules know only one.
    /// So unless the row gives the name, `user` must be spelled as the database stores it.
    async fn read_account(
        &self,
        values: &Values,
        tenant: Option<&str>,
        user: &str,
    ) -> Result<Option<Account>, QueryError> {
        let read = |table: &Table| rows::account(table, self.scheme, tenant, user);
        let inspect = |table: &Table| {
            let comparison =
                self.user_query.comparison(table).filter(|_| !table.columns.iter().any(|it| it == USERNAME));
            Ok((read(table)?, comparison))
        };
        let (account, comparison) = self.user_query.run(&self.pool, values, USER_ROWS_MAX + 1, inspect).await?;
        let exact = match comparison {
            _ if account.is_none() => return Ok(None),
            None | Some(Comparison::Exact) => account,
            Some(Comparison::Collated) => {
                self.exact_user_query.run(&self.pool, values, USER_ROWS_MAX + 1, read).await?
            }
            Some(Comparison::Typed(kind)) => {
                let is_usual = self.pool.is_usual_spelling(&kind, user).await?;
                account.filter(|_| is_usual)
            }
        };
        let misspelt = "user_query: the database spells this user's name differently: to admit every spelling as one \
                        user, select the name as the column username";
        exact.map(Some).ok_or_else(|| QueryError::Value(misspelt.to_owned()))
    }

    /// The rules, and [`Account::left_out`].
    async fn read_rules(&self, values: &Values) -> Result<(Vec<Rule>, Option<String>), QueryError> {
        let Some(query) = &self.rules_query else { return Ok((Vec::new(), None)) };
        let (mut rules, left_out) = query.run(&self.pool, values, PERMISSIONS_MAX + 1, rows::rules).await?;
        if rules.is_empty() {
            rules.push(notes::note(notes::CLOSED, ""));
        }
        Ok((rules, left_out))
    }

    /// A place among the logins that wait, or the refusal.
    fn admit(&self, call: &Call, tenant: Option<&TenantName>) -> Result<Turn, Answer> {
        self.admitted.try_take_many(&tenant.cloned().unwrap_or_default(), call.places()).ok_or_else(|| {
            let why = "too many logins wait for the database: auth.database.queue_max is reached";
            self.fail(call, &CallError::Database(why.to_owned()))
        })
    }

    /// Runs `lookup` in its turn. Returns what it has found, or the refusal.
    async fn ask<T>(
        &self,
        call: &Call,
        place: &Turn,
        lookup: impl Future<Output = Result<Result<T, String>, CallError>>,
    ) -> Result<T, Answer> {
        let asked = async { if call.is_abandoned() { Err(CallError::Abandoned) } else { lookup.await } };
        match self.queue.run(&place.tenant, asked).await {
            Ok(found) => found.map_err(|why| call.refuse(Refusal::NotAuthorized, why)),
            Err(CallError::Abandoned) => Err(Answer::Refused(Refusal::Unavailable)),
            Err(error) => Err(self.fail(call, &error)),
        }
    }

    fn warn_of_rows(&self, call: &Call, user: &str, left_out: Option<&str>) {
        let Some(why) = left_out else { return };
        call.explain(why);
        let key = self.warned.key(&[Some(why.as_bytes())]);
        if self.warned.answer(&key, call.now()).is_none() {
            self.warned.remember(key, (), WARNED_TTL, call.now());
            tracing::warn!(?user, "auth.database.{why}");
        }
    }

    fn fail(&self, call: &Call, error: &CallError) -> Answer {
        self.failures.note(call.now().as_unix_secs(), "auth.database.url", error);
        call.refuse(Refusal::Unavailable, error.to_string())
    }
}

impl Provider for Database {
    fn attempt(self: Arc<Self>, call: &Arc<Call>) -> Attempt {
        let request = &call.request;
        let (Some(password), None, Some(_)) = (&request.password, &request.enhanced, self.identifier) else {
            return Attempt::Now(Answer::NotMine);
        };
        let names = self.rules_query.iter().chain([&self.user_query]).flat_map(|query| &query.names).chain([&TENANT]);
        let values: Values = names.filter_map(|&name| Some((name.to_owned(), query::value(request, name)?))).collect();
        let fields = values.iter().flat_map(|(name, value)| [name.as_bytes(), value.as_bytes()]);
        let key = self.logins.key(&Vec::from_iter(fields.chain([&**password]).map(Some)));
        let cached =
            self.logins.answer(&key, call.now()).filter(|found| self.is_current(found.epoch) && !call.is_trial());
        if let Some(found) = cached {
            return Attempt::Now(grant(call, &found.account, values));
        }
        match self.admit(call, request.tenant.as_ref()) {
            Ok(place) => Attempt::Wait(Box::pin(Login { database: self, call: call.clone(), values, key }.ask(place))),
            Err(refusal) => Attempt::Now(refusal),
        }
    }
}

fn grant(call: &Call, account: &Account, values: Values) -> Answer {
    let rules = account.rules.iter().cloned().chain([Receipt(values, digests(account)).note()]).collect();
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
        match database.ask(call, &place, database.look_up(values)).await {
            Ok(Some(found)) => self.verify(found),
            Ok(None) => call.pass("user_query: no row for this user"),
            Err(refusal) => refusal,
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
            return call.refuse(Refusal::BadCredentials, why);
        }
        // A refresh since the query has not seen this client.
        if !database.is_current(found.epoch) {
            return Answer::Again;
        }
        database.warn_of_rows(&call, &found.account.user, found.account.left_out.as_deref());
        let answer = grant(&call, &found.account, values);
        if !call.is_trial() {
            database.logins.remember(key, Arc::new(found), database.ttl, call.now());
        }
        answer
    }
}
