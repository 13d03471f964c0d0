//! Users: list, add, change, delete, import.

use super::user_writer::{Change, generate, in_row, missing, write};
use crate::Answer;
use crate::inserted;
use crate::keys::Permissions;
use crate::local::Local;
use crate::messages::delayed::publishers::{after_new_password, after_new_rules, cancel_of_users};
use crate::records::RecordStore;
use crate::tenants::deletion;
use bifro_access::accounts::sheet::{self, SUPERUSER_ROLE};
use bifro_access::accounts::{Key, Record, Snapshot, hashing};
use bifro_access::auth::hash::salt_of;
use bifro_access::auth::users::{DisabledBy, StoredUser, is_generated, is_weak};
use bifro_access::turns::FairTurns;
use bifro_api_types::keys::Principal;
use bifro_api_types::request::Paged;
use bifro_api_types::users::{
    IMPORT_USERS_MAX, NewUser, User, UserChange, UserChanged, UserImport, UserQuery, UserRow, UsersImported, UsersQuery,
};
use bifro_api_types::{Access, Changed, Page, Problem, Timestamp};
use bifro_core::tenant::DEFAULT_TENANT;
use bifro_events::clock;
use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

/// Passwords that the node hashes for one import. Each takes tens of milliseconds.
const IMPORT_PASSWORDS_MAX: usize = 100;
/// The longest time in which an old password still works.
const KEEP_OLD_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);

/// Passwords that a node hashes for the API at one time. Each takes a core, and 19 MiB.
const HASHES_MAX: u64 = 1;

/// What a change of users needs.
pub struct Users {
    store: Arc<RecordStore>,
    hashes: FairTurns,
}

impl Users {
    pub(crate) fn new(store: &Arc<RecordStore>) -> Self {
        Self { store: store.clone(), hashes: FairTurns::new(HASHES_MAX) }
    }
}

fn shown(entry: &Record, with_hash: bool) -> Option<User> {
    let Key::User { tenant, name } = entry.account()? else { return None };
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

pub async fn list_users(
    store: Arc<RecordStore>,
    who: Principal,
    Paged(query, paging): Paged<UsersQuery>,
) -> Answer<Page<User>> {
    let (tenant, with_hashes) = (who.tenant(query.tenant)?, query.with_hashes.unwrap_or(false));
    if with_hashes {
        who.require(Access::ClusterAdmin).map_err(|problem| problem.at("with_hashes"))?;
    }
    let prefix = Key::User { tenant: &tenant, name: query.prefix.as_deref().unwrap_or_default() }.text();
    let (snapshot, from): (_, String) =
        (store.accounts.snapshot(), store.local.cursors.read("users", paging.cursor.as_deref())?.unwrap_or_default());
    // Deleted users count towards a page, so that each is quick.
    let mut entries = snapshot.below(&prefix, &from);
    let users = entries.by_ref().take(16 * paging.limit()).filter_map(|entry| shown(entry, with_hashes));
    let items = users.take(paging.limit()).collect();
    Ok(store.local.cursors.page("users", items, entries.next().map(Record::key)))
}

pub async fn show_user(store: Arc<RecordStore>, who: Principal, query: UserQuery) -> Answer<User> {
    let (tenant, name) = (&who.tenant(query.tenant)?, &query.user);
    let found = store.accounts.snapshot().get(&Key::User { tenant, name }.text()).and_then(|entry| shown(entry, false));
    found.ok_or_else(|| missing(tenant, name))
}

pub async fn add_user(users: Arc<Users>, who: Principal, new: NewUser) -> Answer<UserChanged> {
    let NewUser { tenant, user, password, password_hash, roles, disabled } = new;
    let change = UserChange { tenant, user, password, password_hash, roles, disabled, ..UserChange::default() };
    write_user(&users, &who, change, true).await
}

pub async fn change_user(users: Arc<Users>, who: Principal, change: UserChange) -> Answer<UserChanged> {
    write_user(&users, &who, change, false).await
}

pub async fn delete_user(store: Arc<RecordStore>, who: Principal, query: UserQuery) -> Answer<Changed> {
    let tenant = who.tenant(query.tenant)?;
    let mut unanswered = write(&store.peers, &who, &tenant, Change::Delete(query.user.clone())).await?.unanswered;
    let notice = cancel_of_users(&store.peers, &tenant, [query.user.clone()].into()).await;
    unanswered.extend(deletion::erase_user(&store, tenant, query.user).await);
    Ok(Changed { notice, ..Changed::of(1, unanswered) })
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

fn check_rows(rows: &[UserRow]) -> Answer<()> {
    if rows.len() > IMPORT_USERS_MAX {
        return Err(too_many());
    }
    let mut names = HashSet::new();
    for (at, row) in rows.iter().enumerate() {
        let twice = || Problem::invalid("user", format!("{:?} is named twice", row.user));
        sheet::check(row).and_then(|()| names.insert(&row.user).ok_or_else(twice)).map_err(in_row(at, row.line))?;
    }
    Ok(())
}

/// The salts of the stored users that these rows name.
fn salts<'r>(snapshot: &Snapshot, tenant: &str, rows: impl Iterator<Item = &'r UserRow>) -> BTreeMap<String, String> {
    let salt = |row: &UserRow| Some(salt_of(&snapshot.user(tenant, &row.user)?.hash)?.to_owned());
    inserted(rows.filter_map(|row| Some((row.user.clone(), salt(row)?))))
}

/// Hashes the passwords of an import. A row with its user's present password gets the stored hash.
async fn hash_rows(hashes: &FairTurns, snapshot: &Snapshot, tenant: &str, rows: &mut [UserRow]) -> Answer<()> {
    let replaced = |row: &UserRow| snapshot.user(tenant, &row.user).filter(|user| user.replaced_slow.is_some());
    let is_due = |row: &&UserRow| row.password.is_some() || hashing::needs_salt(row) && replaced(row).is_some();
    let due = Vec::from_iter(rows.iter().filter(is_due));
    if due.len() > IMPORT_PASSWORDS_MAX {
        return Err(too_many());
    }
    let salts = salts(snapshot, tenant, due.into_iter());
    for row in rows {
        let salt = salts.get(&row.user).map(String::as_str);
        hash(hashes, tenant, row, salt).await?;
        if let Some(given) = row.slow_fingerprint.take()
            && let Some(user) = replaced(row).filter(|user| user.replaced_slow.as_ref() == Some(&given))
        {
            row.password_hash = Some(user.hash);
        }
    }
    Ok(())
}

pub async fn import_users(users: Arc<Users>, who: Principal, import: UserImport) -> Answer<UsersImported> {
    let UserImport { generate_secrets, dry_run, .. } = import;
    let (tenant, snapshot) = (&who.tenant(import.tenant.clone())?, users.store.accounts.snapshot());
    let (mut rows, about_file) = rows_of(tenant, import)?;
    rows.iter_mut().for_each(|row| resolve_superuser(&snapshot, tenant, row));
    check_rows(&rows)?;
    for (at, row) in rows.iter().enumerate() {
        check_not_in_file(&users.store.local, &who, tenant, &row.user).map_err(in_row(at, row.line))?;
    }
    hash_rows(&users.hashes, &snapshot, tenant, &mut rows).await?;
    let salts = salts(&snapshot, tenant, rows.iter().filter(|row| dry_run && row.password_hash.is_none()));
    let notice =
        joined([notice(&users.store, tenant), about_file, rows.iter().find_map(|row| about_slash(tenant, &row.user))]);
    let disabled =
        rows.iter().filter(|row| !dry_run && row.disabled == Some(true)).map(|row| row.user.clone()).collect();
    let imported = write(&users.store.peers, &who, tenant, Change::Many { rows, generate_secrets, dry_run }).await?;
    let notice = joined([notice, cancel_of_users(&users.store.peers, tenant, disabled).await]);
    Ok(UsersImported { salts, notice, ..imported })
}

/// Runs [`hashing::hash`] on another thread, if it is due.
async fn hash(hashes: &FairTurns, tenant: &str, row: &mut UserRow, salt: Option<&str>) -> Answer<()> {
    if !hashing::is_due(row, salt) {
        return Ok(());
    }
    let _turn = hashes.take(&tenant.into(), 1).await;
    let (mut taken, salt) = (std::mem::take(row), salt.map(str::to_owned));
    let hashed =
        tokio::task::spawn_blocking(move || hashing::hash(&mut taken, salt.as_deref()).ok().map(|()| taken)).await;
    *row = hashed.ok().flatten().ok_or_else(|| Problem::unavailable("the password could not be hashed: try again"))?;
    Ok(())
}

/// Adds a user if `is_new`, and otherwise changes one.
async fn write_user(users: &Users, who: &Principal, change: UserChange, is_new: bool) -> Answer<UserChanged> {
    let UserChange { tenant, user, password, password_hash, generate_secret, keep_old_s, roles, disabled } = change;
    let (tenant, name, keep_old) = (&who.tenant(tenant)?, &user, Duration::from_secs(keep_old_s.unwrap_or(0)));
    let mut row = UserRow { user: user.clone(), password, password_hash, roles, disabled, ..UserRow::default() };
    sheet::check(&row)?;
    let has_password = row.password.is_some() || row.password_hash.is_some();
    if generate_secret && has_password {
        return Err(Problem::invalid("generate_secret", "give a password, or have a secret generated, not both"));
    }
    if keep_old > KEEP_OLD_MAX || keep_old_s.is_some() && !has_password && !generate_secret {
        return Err(Problem::invalid("keep_old_s", "this needs a new password, and is at most 366 days"));
    }
    hash(&users.hashes, tenant, &mut row, None).await?;
    let secret = (generate_secret || is_new && !has_password).then(|| generate(&mut row)).transpose()?;
    check_not_in_file(&users.store.local, who, tenant, name)?;
    let notice = joined([notice(&users.store, tenant), about_slash(tenant, name).filter(|_| is_new)]);
    let (has_roles, change) = (row.roles.is_some(), Change::One { row, keep_old, is_new });
    let unanswered = write(&users.store.peers, who, tenant, change).await?.unanswered;
    let about_delayed = match disabled {
        _ if is_new => None,
        Some(true) => cancel_of_users(&users.store.peers, tenant, [name.clone()].into()).await,
        _ if has_password || generate_secret => after_new_password(&users.store.peers, tenant, name).await,
        _ if has_roles => after_new_rules(&users.store.peers, tenant).await,
        _ => None,
    };
    let notice = joined([notice, about_delayed]);
    let login = if tenant == DEFAULT_TENANT && !name.contains('/') { name.clone() } else { format!("{tenant}/{name}") };
    Ok(UserChanged { login, secret, notice, unanswered })
}

/// What the operator may not expect of a change of this tenant's users.
fn notice(store: &RecordStore, tenant: &str) -> Option<String> {
    let is_new = tenant != DEFAULT_TENANT
        && store.accounts.snapshot().summary(tenant).bytes == 0
        && !store.local.policies.knows(tenant);
    if !store.accounts.is_in_use() {
        Some("no listener of this node asks for these users: add \"users\" to the list `auth` of a listener".to_owned())
    } else if !store.accounts.has_disk() && store.peers.is_alone() {
        Some("store.durability is \"volatile\", so the node forgets its users when it stops".to_owned())
    } else {
        is_new.then(|| {
            format!("the tenant {tenant:?} is new, and has the default settings: check that its name is right")
        })
    }
}

/// Other listeners take the first part of such a name for the tenant. The operator may have meant that too.
fn about_slash(tenant: &str, name: &str) -> Option<String> {
    name.contains('/').then(|| {
        format!(
            "{name:?} is a user of the tenant {tenant:?}. Clients can send a name with '/' only to a listener that \
             sets `tenant`; elsewhere they must put \"{tenant}/\" before it"
        )
    })
}

fn joined(notices: impl IntoIterator<Item = Option<String>>) -> Option<String> {
    notices.into_iter().flatten().reduce(|one, other| format!("{one}; {other}"))
}

/// Otherwise a customer could give itself the sessions and the rights of a user that the platform has set up.
fn check_not_in_file(local: &Local, who: &Principal, tenant: &str, user: &str) -> Answer<()> {
    if who.tenant.is_some() && local.auth().is_some_and(|auth| auth.has_in_file(tenant, user)) {
        return Err(
            Problem::conflict(format!("the platform has a user {user:?} in a file: choose another name")).at("user")
        );
    }
    Ok(())
}
