//! Users: list, add, change, delete, import.

use super::{Route, serve};
use bifro_access::accounts::sheet::{self, SUPERUSER_ROLE};
use bifro_access::accounts::{AccountEntry, Key, Snapshot, hashing};
use bifro_access::auth::hash::salt_of;
use bifro_access::auth::users::{DisabledBy, StoredUser, is_generated, is_weak};
use bifro_api_types::keys::Principal;
use bifro_api_types::request::{Body, Paged, Query};
use bifro_api_types::users::{
    IMPORT_USERS_MAX, NewUser, User, UserChange, UserChanged, UserImport, UserQuery, UserRow, UsersImported,
    UsersQuery, route,
};
use bifro_api_types::{Access, Changed, Page, Problem, Timestamp};
use bifro_control::api_keys::Permissions;
use bifro_control::costly::Costly;
use bifro_control::operations::Answer;
use bifro_control::operations::user_writer::{Change, in_row, missing, write};
use bifro_control::operations::users::{about_slash, check_not_in_file, hash, joined, notice, write_user};
use bifro_control::{Control, deletion};
use bifro_events::clock;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

/// Passwords that the node hashes for one import. Each takes tens of milliseconds.
const IMPORT_PASSWORDS_MAX: usize = 100;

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

fn shown(entry: &AccountEntry, with_hash: bool) -> Option<User> {
    let Key::User { tenant, name } = entry.key()? else { return None };
    let user: StoredUser = entry.value()?;
    let old_password_until = user.kept(clock::now()).map(|(_, until)| *until).max();
    let StoredUser { hash, roles, disabled, .. } = user;
    Some(User {
        tenant: tenant.to_owned(),
        user: name.to_owned(),
        roles,
        disabled: disabled.is_some(),
        locked: disabled == Some(DisabledBy::Platform),
        generated: is_generated(&hash),
        weak_hash: is_weak(&hash),
        old_password_until,
        changed_at: Timestamp(entry.version()),
        password_hash: with_hash.then_some(hash),
    })
}

async fn list_users(
    control: Arc<Control>,
    who: Principal,
    Paged(query, paging): Paged<UsersQuery>,
) -> Answer<Page<User>> {
    let (tenant, with_hashes) = (who.tenant(query.tenant)?, query.with_hashes.unwrap_or(false));
    if with_hashes {
        who.require(Access::ClusterAdmin).map_err(|problem| problem.at("with_hashes"))?;
    }
    let prefix = Key::User { tenant: &tenant, name: query.prefix.as_deref().unwrap_or_default() }.text();
    let (snapshot, from): (_, String) =
        (control.accounts.snapshot(), control.cursors.read("users", paging.cursor.as_deref())?.unwrap_or_default());
    // Deleted users count towards a page, so that each is quick.
    let mut entries = snapshot.below(&prefix, &from);
    let items = entries
        .by_ref()
        .take(16 * paging.limit())
        .filter_map(|entry| shown(entry, with_hashes))
        .take(paging.limit())
        .collect();
    let next_cursor = entries.next().map(|next| control.cursors.write("users", &next.text()));
    Ok(Page { items, next_cursor, unanswered: Vec::new() })
}

async fn show_user(control: Arc<Control>, who: Principal, Query(query): Query<UserQuery>) -> Answer<User> {
    let (tenant, name) = (&who.tenant(query.tenant)?, &query.user);
    let found =
        control.accounts.snapshot().entry(&Key::User { tenant, name }.text()).and_then(|entry| shown(entry, false));
    found.ok_or_else(|| missing(tenant, name))
}

async fn add_user(control: Arc<Control>, who: Principal, Body(new): Body<NewUser>) -> Answer<UserChanged> {
    let NewUser { tenant, user, password, password_hash, roles, disabled } = new;
    let change = UserChange { tenant, user, password, password_hash, roles, disabled, ..UserChange::default() };
    write_user(&control, &who, change, true).await
}

async fn change_user(control: Arc<Control>, who: Principal, Body(change): Body<UserChange>) -> Answer<UserChanged> {
    write_user(&control, &who, change, false).await
}

async fn delete_user(control: Arc<Control>, who: Principal, Query(query): Query<UserQuery>) -> Answer<Changed> {
    let tenant = who.tenant(query.tenant)?;
    let mut unanswered = write(&control, &who, &tenant, Change::Delete(query.user.clone())).await?.unanswered;
    unanswered.extend(deletion::erase_user(&control, tenant, query.user).await);
    Ok(Changed::of(1, unanswered))
}

fn too_many() -> Problem {
    let most = format!(
        "one request imports {IMPORT_USERS_MAX} users, {IMPORT_PASSWORDS_MAX} of them with a password, or with a weak hash \
         that the broker has replaced"
    );
    Problem::invalid("users", most + ": `bifroctl users import` takes any number")
}

/// The users of an import, and a notice about its file.
fn rows_of(tenant: &str, UserImport { users, csv, hash, .. }: UserImport) -> Answer<(Vec<UserRow>, Option<String>)> {
    let scheme = hash.map(|name| name.parse()).transpose().map_err(|why: String| Problem::invalid("hash", why))?;
    match csv {
        Some(_) if !users.is_empty() => Err(Problem::invalid("csv", "give users or csv, not both")),
        Some(csv) if csv.lines().count().max(csv.matches('{').count()) > 2 * IMPORT_USERS_MAX => Err(too_many()),
        Some(csv) => {
            let sheet = sheet::read(csv.into_bytes(), sheet::Options { scheme, tenant: Some(tenant) })
                .map_err(|error| Problem::invalid("csv", error.to_string()))?;
            let notice = sheet.notice();
            Ok((sheet.users.into_values().flatten().collect(), notice))
        }
        None if scheme.is_some() => Err(Problem::invalid("hash", "this applies only to csv")),
        None => Ok((users, None)),
    }
}

/// Turns `is_superuser` into a change of the roles. The user's other roles stay.
fn resolve_superuser(snapshot: &Snapshot, tenant: &str, row: &mut UserRow) {
    let Some(is_superuser) = row.is_superuser.take() else { return };
    let mut roles = row.roles.clone().or_else(|| Some(snapshot.user(tenant, &row.user)?.roles)).unwrap_or_default();
    match (is_superuser, roles.iter().any(|role| role == SUPERUSER_ROLE)) {
        (true, false) => roles.insert(0, SUPERUSER_ROLE.to_owned()),
        (false, true) => roles.retain(|role| role != SUPERUSER_ROLE),
        _ => return,
    }
    row.roles = Some(roles);
}

fn check_rows(rows: &[UserRow]) -> Result<(), Problem> {
    if rows.len() > IMPORT_USERS_MAX {
        return Err(too_many());
    }
    let mut names = HashSet::new();
    for (at, row) in rows.iter().enumerate() {
        let twice = || Problem::invalid("user", format!("{:?} is named twice", row.user));
        sheet::check(row)
            .and_then(|()| names.insert(&row.user).then_some(()).ok_or_else(twice))
            .map_err(in_row(at, row.line))?;
    }
    Ok(())
}

/// The salts of the stored users that these rows name.
fn salts<'r>(snapshot: &Snapshot, tenant: &str, rows: impl Iterator<Item = &'r UserRow>) -> BTreeMap<String, String> {
    rows.filter_map(|row| Some((row.user.clone(), salt_of(&snapshot.user(tenant, &row.user)?.hash)?.to_owned())))
        .collect()
}

/// Hashes the passwords of an import. A row with its user's present password gets the stored hash.
async fn hash_rows(costly: &Costly, snapshot: &Snapshot, tenant: &str, rows: &mut [UserRow]) -> Result<(), Problem> {
    let replaced = |row: &UserRow| snapshot.user(tenant, &row.user).filter(|user| user.replaced_slow.is_some());
    let is_due = |row: &&UserRow| row.password.is_some() || hashing::needs_salt(row) && replaced(row).is_some();
    let due = Vec::from_iter(rows.iter().filter(is_due));
    if due.len() > IMPORT_PASSWORDS_MAX {
        return Err(too_many());
    }
    let salts = salts(snapshot, tenant, due.into_iter());
    for row in rows {
        let salt = salts.get(&row.user).map(String::as_str);
        hash(costly, tenant, row, salt).await?;
        if let Some(given) = row.slow_fingerprint.take()
            && let Some(user) = replaced(row).filter(|user| user.replaced_slow.as_ref() == Some(&given))
        {
            row.password_hash = Some(user.hash);
        }
    }
    Ok(())
}

async fn import_users(control: Arc<Control>, who: Principal, Body(import): Body<UserImport>) -> Answer<UsersImported> {
    let UserImport { generate_secrets, dry_run, .. } = import;
    let (tenant, snapshot) = (&who.tenant(import.tenant.clone())?, control.accounts.snapshot());
    let (mut rows, about_file) = rows_of(tenant, import)?;
    rows.iter_mut().for_each(|row| resolve_superuser(&snapshot, tenant, row));
    check_rows(&rows)?;
    for (at, row) in rows.iter().enumerate() {
        check_not_in_file(&control.local, &who, tenant, &row.user).map_err(in_row(at, row.line))?;
    }
    hash_rows(&control.costly, &snapshot, tenant, &mut rows).await?;
    let salts = salts(&snapshot, tenant, rows.iter().filter(|row| dry_run && row.password_hash.is_none()));
    let notice =
        joined([notice(&control, tenant), about_file, rows.iter().find_map(|row| about_slash(tenant, &row.user))]);
    Ok(UsersImported {
        salts,
        notice,
        ..write(&control, &who, tenant, Change::Many { rows, generate_secrets, dry_run }).await?
    })
}
