//! Users: list, add, change, delete, import.

use super::{Answer, Route, serve};
use crate::accounts::{Entry, Key, sheet};
use crate::api::access::Permissions;
use crate::api::accounts::Writing;
use crate::api::{Api, clock};
use crate::auth::hash::hash_password;
use crate::auth::users::{DisabledBy, StoredUser, generate_secret, is_generated};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::{Body, Paged, Query};
use bifro_api_types::rules::RuleScope;
use bifro_api_types::users::{
    GeneratedSecret, IMPORT_USERS_MAX, NewUser, User, UserChange, UserChanged, UserImport, UserQuery, UserRow,
    UsersImported, UsersQuery, route,
};
use bifro_api_types::{Access, Changed, Page, Problem, Timestamp};
use bifro_core::tenant::DEFAULT_TENANT;
use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

/// Passwords that the node hashes for one import. Each takes tens of milliseconds.
const IMPORT_PASSWORDS_MAX: usize = 100;
/// The longest time in which an old password still works.
const KEEP_OLD_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);

pub(super) fn routes() -> Vec<Route> {
    vec![
        serve(route::ListUsers, list_users),
        serve(route::AddUser, add_user),
        serve(route::ImportUsers, import_users),
        serve(route::ShowUser, show_user),
        serve(route::ChangeUser, change_user),
        serve(route::DeleteUser, delete_user),
    ]
}

fn shown(entry: &Entry, with_hash: bool) -> Option<User> {
    let (Key::User { tenant, name }, StoredUser { hash, old, roles, disabled }) = (entry.key()?, entry.value()?) else {
        return None;
    };
    Some(User {
        tenant: tenant.to_owned(),
        user: name.to_owned(),
        roles,
        disabled: disabled.is_some(),
        locked: disabled == Some(DisabledBy::Platform),
        generated: is_generated(&hash),
        old_password_until: old.map(|(_, until)| until).filter(|&until| until > clock::now()),
        changed_at: Timestamp(entry.version()),
        password_hash: with_hash.then_some(hash),
    })
}

fn missing(tenant: &str, name: &str) -> Problem {
    Problem::not_found(format!("the tenant {tenant:?} has no user {name:?}")).at("user")
}

fn locked() -> Problem {
    Problem::forbidden("a key for the whole cluster has disabled this user, and only such a key can undo that")
}

async fn list_users(api: Arc<Api>, who: Principal, Paged(query, paging): Paged<UsersQuery>) -> Answer<Page<User>> {
    let (tenant, with_hashes) = (who.tenant(query.tenant)?, query.with_hashes.unwrap_or(false));
    if with_hashes {
        who.require(Access::ClusterAdmin).map_err(|problem| problem.at("with_hashes"))?;
    }
    let prefix = Key::User { tenant: &tenant, name: query.prefix.as_deref().unwrap_or_default() }.text();
    let (book, from): (_, String) =
        (api.accounts.book(), api.cursors.read("users", paging.cursor.as_deref())?.unwrap_or_default());
    // Deleted users count towards a page, so that each is quick.
    let mut entries = book.below(&prefix, &from);
    let items = entries
        .by_ref()
        .take(16 * paging.limit())
        .filter_map(|entry| shown(entry, with_hashes))
        .take(paging.limit())
        .collect();
    let next_cursor = entries.next().map(|next| api.cursors.write("users", &next.text()));
    Ok(Page { items, next_cursor, unanswered: Vec::new() })
}

async fn show_user(api: Arc<Api>, who: Principal, Query(query): Query<UserQuery>) -> Answer<User> {
    let (tenant, name) = (&who.tenant(query.tenant)?, &query.user);
    let found = api.accounts.book().entry(&Key::User { tenant, name }.text()).and_then(|entry| shown(entry, false));
    found.ok_or_else(|| missing(tenant, name))
}

/// Replaces the password of a row with its hash.
async fn hash(api: &Api, tenant: &str, row: &mut UserRow) -> Result<(), Problem> {
    let Some(password) = row.password.take() else { return Ok(()) };
    let _turn = api.turns.hashes.take(&tenant.into(), 1).await;
    let hashed = tokio::task::spawn_blocking(move || hash_password(password.as_bytes()).ok()).await.ok().flatten();
    row.password_hash =
        Some(hashed.ok_or_else(|| Problem::unavailable("the password could not be hashed: try again"))?);
    Ok(())
}

/// Gives a row the hash of a new secret, and returns the secret.
fn generate(row: &mut UserRow) -> Result<String, Problem> {
    let (secret, hash) = generate_secret().map_err(|error| Problem::unavailable(error.to_string()))?;
    row.password_hash = Some(hash);
    Ok(secret)
}

/// The user with the changes of a row, whose password is hashed.
fn changed(who: &Principal, mut user: StoredUser, row: UserRow, keep_old: Duration) -> Result<StoredUser, Problem> {
    let by = if who.tenant.is_some() { DisabledBy::Tenant } else { DisabledBy::Platform };
    match row.disabled {
        Some(true) => user.disabled = user.disabled.max(Some(by)),
        Some(false) if user.disabled > Some(by) => return Err(locked().at("disabled")),
        Some(false) => user.disabled = None,
        None => {}
    }
    if let Some(hash) = row.password_hash.filter(|hash| *hash != user.hash) {
        let old = std::mem::replace(&mut user.hash, hash);
        user.old = (!keep_old.is_zero()).then(|| (old, clock::now().after(keep_old)));
    }
    user.roles = row.roles.unwrap_or(user.roles);
    Ok(user)
}

/// Adds a user if `is_new`, and otherwise changes one.
async fn write_user(api: &Arc<Api>, who: &Principal, change: UserChange, is_new: bool) -> Answer<UserChanged> {
    let UserChange { tenant, user, password, password_hash, generate_secret, keep_old_s, roles, disabled } = change;
    let (tenant, name, keep_old) = (&who.tenant(tenant)?, &user, Duration::from_secs(keep_old_s.unwrap_or(0)));
    let mut row = UserRow { user: user.clone(), password, password_hash, roles, disabled, line: None };
    sheet::check(&row)?;
    let has_password = row.password.is_some() || row.password_hash.is_some();
    if generate_secret && has_password {
        return Err(Problem::invalid("generate_secret", "give a password, or have a secret generated, not both"));
    }
    if keep_old > KEEP_OLD_MAX || keep_old_s.is_some() && !has_password && !generate_secret {
        return Err(Problem::invalid("keep_old_s", "this needs a new password, and is at most 366 days"));
    }
    hash(api, tenant, &mut row).await?;
    let secret = (generate_secret || is_new && !has_password).then(|| generate(&mut row)).transpose()?;
    let writing = Writing::begin(api, tenant).await?;
    let before = match (writing.book.user(tenant, name), is_new) {
        (Some(_), true) => return Err(Problem::conflict(format!("the tenant has a user {name:?} already")).at("user")),
        (None, false) => return Err(missing(tenant, name)),
        (before, _) => before.unwrap_or_default(),
    };
    let entry = writing.book.stamp(Key::User { tenant, name }, &changed(who, before, row, keep_old)?, clock::now());
    let notice = notice(&writing, api, tenant);
    let unanswered = writing.commit(vec![entry]).await?;
    let login = if tenant == DEFAULT_TENANT { name.clone() } else { format!("{tenant}/{name}") };
    Ok(UserChanged { login, secret, notice, unanswered })
}

/// What the operator may not expect of a change of this tenant's users.
fn notice(writing: &Writing<'_>, api: &Api, tenant: &str) -> Option<String> {
    let is_new =
        tenant != DEFAULT_TENANT && writing.book.summary(tenant).bytes == 0 && !api.local.policies.knows(tenant);
    if !api.accounts.is_in_use() {
        Some("no listener of this node asks for these users: add \"users\" to the list `auth` of a listener".to_owned())
    } else if !api.accounts.has_disk() && api.peers.is_alone() {
        Some("store.durability is \"volatile\", so the node forgets its users when it stops".to_owned())
    } else {
        is_new.then(|| {
            format!("the tenant {tenant:?} is new, and has the default settings: check that its name is right")
        })
    }
}

async fn add_user(api: Arc<Api>, who: Principal, Body(new): Body<NewUser>) -> Answer<UserChanged> {
    let NewUser { tenant, user, password, password_hash, roles, disabled } = new;
    let change = UserChange { tenant, user, password, password_hash, roles, disabled, ..UserChange::default() };
    write_user(&api, &who, change, true).await
}

async fn change_user(api: Arc<Api>, who: Principal, Body(change): Body<UserChange>) -> Answer<UserChanged> {
    write_user(&api, &who, change, false).await
}

async fn delete_user(api: Arc<Api>, who: Principal, Query(query): Query<UserQuery>) -> Answer<Changed> {
    let (tenant, name) = (&who.tenant(query.tenant)?, &query.user);
    let writing = Writing::begin(&api, tenant).await?;
    let user = writing.book.user(tenant, name).ok_or_else(|| missing(tenant, name))?;
    if who.tenant.is_some() && user.disabled == Some(DisabledBy::Platform) {
        return Err(locked());
    }
    let keys = [Key::User { tenant, name }, Key::Rules { tenant, scope: RuleScope::User, name }];
    let stored = keys.into_iter().filter(|key| writing.book.entry(&key.text()).is_some());
    let deletions = stored.map(|key| writing.book.stamp(key, &(), clock::now())).collect();
    Ok(Changed::of(1, writing.commit(deletions).await?))
}

/// Says which row of an import has a problem.
fn in_row(at: usize, line: Option<u64>) -> impl Fn(Problem) -> Problem {
    move |problem| match line {
        Some(line) => Problem { detail: format!("line {line}: {}", problem.detail), field: None, ..problem },
        None => problem.within(&format!("users[{at}]")),
    }
}

fn checked_rows(users: Vec<UserRow>, csv: Option<String>) -> Result<Vec<UserRow>, Problem> {
    let rows = match csv {
        Some(_) if !users.is_empty() => return Err(Problem::invalid("csv", "give users or csv, not both")),
        Some(csv) if csv.lines().count() > 2 * IMPORT_USERS_MAX => None,
        Some(csv) => Some(sheet::read(csv.into_bytes()).map_err(|error| Problem::invalid("csv", error.to_string()))?),
        None => Some(users),
    };
    let passwords = |rows: &[UserRow]| rows.iter().filter(|row| row.password.is_some()).count();
    let rows = rows.filter(|rows| rows.len() <= IMPORT_USERS_MAX && passwords(rows) <= IMPORT_PASSWORDS_MAX);
    let rows = rows.ok_or_else(|| {
        let most =
            format!("one request imports {IMPORT_USERS_MAX} users, {IMPORT_PASSWORDS_MAX} of them with a password");
        Problem::invalid("users", most + ": `bifroctl users import` takes any number")
    })?;
    let mut names = HashSet::new();
    for (at, row) in rows.iter().enumerate() {
        let twice = || Problem::invalid("user", format!("{:?} is named twice", row.user));
        sheet::check(row)
            .and_then(|()| names.insert(&row.user).then_some(()).ok_or_else(twice))
            .map_err(in_row(at, row.line))?;
    }
    Ok(rows)
}

async fn import_users(api: Arc<Api>, who: Principal, Body(import): Body<UserImport>) -> Answer<UsersImported> {
    let (tenant, mut rows) = (&who.tenant(import.tenant)?, checked_rows(import.users, import.csv)?);
    for row in &mut rows {
        hash(&api, tenant, row).await?;
    }
    let writing = Writing::begin(&api, tenant).await?;
    let (mut outcome, mut entries) = (
        UsersImported { room: writing.room(), notice: notice(&writing, &api, tenant), ..UsersImported::default() },
        Vec::new(),
    );
    for (at, mut row) in rows.into_iter().enumerate() {
        let (name, here) = (row.user.clone(), in_row(at, row.line));
        let before = writing.book.user(tenant, &name);
        if before.is_none() && row.password_hash.is_none() {
            if !import.generate_secrets {
                return Err(here(Problem::invalid("password", "a new user needs a password, or a generated secret")));
            }
            outcome.secrets.push(GeneratedSecret {
                user: name.clone(),
                secret: Some(generate(&mut row)?).filter(|_| !import.dry_run),
            });
        }
        let user = changed(&who, before.clone().unwrap_or_default(), row, Duration::ZERO).map_err(here)?;
        if before.as_ref() != Some(&user) {
            *if before.is_some() { &mut outcome.changed } else { &mut outcome.added } += 1;
            entries.push(writing.book.stamp(Key::User { tenant, name: &name }, &user, clock::now()));
        }
        // The admin thread has other work too.
        tokio::task::coop::consume_budget().await;
    }
    if import.dry_run || entries.is_empty() {
        return writing.check(&entries).map(|()| outcome);
    }
    Ok(UsersImported { unanswered: writing.commit(entries).await?, ..outcome })
}
