//! Makes changes of users, on the [writer](at_writer) of their tenant. Their passwords are hashed already.

use crate::Answer;
use crate::calls::{Call, Peers};
use crate::cells::Phase;
use crate::local::Local;
use crate::records::RecordStore;
use crate::records::accounts::{Writing, at_writer};
use bifro_access::accounts::{Key, Record};
use bifro_access::auth::users::{DisabledBy, StoredUser, generate_secret};
use bifro_api_types::Problem;
use bifro_api_types::keys::Principal;
use bifro_api_types::rules::RuleScope;
use bifro_api_types::users::{GeneratedSecret, UserRow, UsersImported};
use bifro_core::timing::api::LONG_CALL_TIMEOUT;
use bifro_events::clock;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::time::Duration;

/// Earlier passwords of one user that still work. A wrong password is checked against each.
const OLD_PASSWORDS_MAX: usize = 4;

calls! { RecordStore: WriteUsers = "write_users" }

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Change {
    One { row: UserRow, keep_old: Duration, is_new: bool },
    Many { rows: Vec<UserRow>, generate_secrets: bool, dry_run: bool },
    Delete(String),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct WriteUsers {
    who: Principal,
    tenant: String,
    change: Change,
}

pub(crate) async fn write(peers: &Peers, who: &Principal, tenant: &str, change: Change) -> Answer<UsersImported> {
    at_writer(peers, tenant, WriteUsers { who: who.clone(), tenant: tenant.to_owned(), change }).await
}

impl Call for WriteUsers {
    const TIMEOUT: Duration = LONG_CALL_TIMEOUT;
    const IS_SERVED_EARLY: bool = true;
    type Answer = Option<UsersImported>;

    async fn run(self, store: &Arc<RecordStore>) -> Answer<Self::Answer> {
        if store.local.state.readiness.phase() != Phase::Ready {
            return Ok(None);
        }
        let (who, tenant) = (&self.who, &*self.tenant);
        let writing = Writing::begin(store, tenant).await?;
        let mut outcome = UsersImported { room: writing.room(), ..UsersImported::default() };
        let (entries, dry_run) = match self.change {
            Change::One { row, keep_old, is_new } => {
                (vec![one(&store.local, &writing, who, row, keep_old, is_new)?], false)
            }
            Change::Many { rows, generate_secrets, dry_run } => {
                (many(&writing, who, rows, generate_secrets, &mut outcome).await?, dry_run)
            }
            Change::Delete(name) => (deletions(&writing, who, &name)?, false),
        };
        if dry_run || entries.is_empty() {
            outcome.secrets.iter_mut().for_each(|new| new.secret = None);
            return writing.check(&entries).map(|()| Some(outcome));
        }
        Ok(Some(UsersImported { unanswered: writing.commit(entries).await?, ..outcome }))
    }
}

fn one(
    local: &Local,
    writing: &Writing<'_>,
    who: &Principal,
    row: UserRow,
    keep_old: Duration,
    is_new: bool,
) -> Answer<Record> {
    let (Writing { tenant, snapshot, .. }, name) = (writing, &row.user.clone());
    let before = match (snapshot.user(tenant, name), is_new) {
        (Some(_), true) => return Err(Problem::conflict(format!("the tenant has a user {name:?} already")).at("user")),
        (None, false) => return Err(missing(tenant, name)),
        (before, _) => before.unwrap_or_default(),
    };
    let user = changed(who, before, row, keep_old)?;
    if !keep_old.is_zero() && user.kept(clock::now()).count() > OLD_PASSWORDS_MAX {
        local.metrics.records_refused.add(1);
        let remedy = "wait until one expires, or end all of them by a change that keeps none";
        return Err(
            Problem::conflict(format!("{OLD_PASSWORDS_MAX} old passwords still work: {remedy}")).at("keep_old_s")
        );
    }
    Ok(snapshot.stamp(Key::User { tenant, name }, &user, clock::now()))
}

async fn many(
    Writing { tenant, snapshot, .. }: &Writing<'_>,
    who: &Principal,
    rows: Vec<UserRow>,
    generate_secrets: bool,
    outcome: &mut UsersImported,
) -> Answer<Vec<Record>> {
    let mut entries = Vec::new();
    for (at, mut row) in rows.into_iter().enumerate() {
        let (name, here) = (row.user.clone(), in_row(at, row.line));
        let before = snapshot.user(tenant, &name);
        if before.is_none() && row.password_hash.is_none() {
            if !generate_secrets {
                return Err(here(Problem::invalid("password", "a new user needs a password, or a generated secret")));
            }
            outcome.secrets.push(GeneratedSecret { user: name.clone(), secret: Some(generate(&mut row)?) });
        }
        let user = changed(who, before.clone().unwrap_or_default(), row, Duration::ZERO).map_err(here)?;
        if before.as_ref() != Some(&user) {
            *if before.is_some() { &mut outcome.changed } else { &mut outcome.added } += 1;
            entries.push(snapshot.stamp(Key::User { tenant, name: &name }, &user, clock::now()));
        }
        // The admin thread has other work too.
        tokio::task::coop::consume_budget().await;
    }
    Ok(entries)
}

/// The entries that delete a user and its rules.
fn deletions(Writing { tenant, snapshot, .. }: &Writing<'_>, who: &Principal, name: &str) -> Answer<Vec<Record>> {
    let user = snapshot.user(tenant, name).ok_or_else(|| missing(tenant, name))?;
    if who.tenant.is_some() && user.disabled == Some(DisabledBy::Platform) {
        return Err(locked());
    }
    let keys = [Key::User { tenant, name }, Key::Rules { tenant, scope: RuleScope::User, name }];
    let stored = keys.into_iter().filter(|key| snapshot.get(&key.text()).is_some());
    Ok(stored.map(|key| snapshot.stamp(key, &(), clock::now())).collect())
}

pub(crate) fn missing(tenant: &str, name: &str) -> Problem {
    Problem::not_found(format!("the tenant {tenant:?} has no user {name:?}")).at("user")
}

fn locked() -> Problem {
    Problem::forbidden("a key for the whole cluster has disabled this user, and only such a key can undo that")
}

/// Gives a row the hash of a new secret, and returns the secret.
pub(crate) fn generate(row: &mut UserRow) -> Answer<String> {
    let (secret, hash) = generate_secret().map_err(|error| Problem::unavailable(error.to_string()))?;
    row.password_hash = Some(hash);
    Ok(secret)
}

/// The user with the changes of a row, whose password is hashed.
fn changed(who: &Principal, mut user: StoredUser, row: UserRow, keep_old: Duration) -> Answer<StoredUser> {
    let by = if who.tenant.is_some() { DisabledBy::Tenant } else { DisabledBy::Platform };
    match row.disabled {
        Some(true) => user.disabled = user.disabled.max(Some(by)),
        Some(false) if user.disabled > Some(by) => return Err(locked().at("disabled")),
        Some(false) => user.disabled = None,
        None => {}
    }
    if let Some(hash) = row.password_hash {
        user.set_hash(hash, keep_old, clock::now());
    }
    user.roles = row.roles.unwrap_or(user.roles);
    Ok(user)
}

/// Says which row of an import has a problem.
pub(crate) fn in_row(at: usize, line: Option<u64>) -> impl Fn(Problem) -> Problem {
    move |problem| match line {
        Some(line) => Problem { detail: format!("line {line}: {}", problem.detail), field: None, ..problem },
        None => problem.within(&format!("users[{at}]")),
    }
}
