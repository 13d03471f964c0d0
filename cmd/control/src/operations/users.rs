//! Checks users, and hashes their passwords.

use super::Answer;
use super::user_writer::{Change, generate, write};
use crate::Control;
use crate::api_keys::Permissions;
use crate::costly::Costly;
use crate::local::Local;
use bifro_access::accounts::{hashing, sheet};
use bifro_api_types::Problem;
use bifro_api_types::keys::Principal;
use bifro_api_types::users::{UserChange, UserChanged, UserRow};
use bifro_core::tenant::DEFAULT_TENANT;
use std::sync::Arc;
use std::time::Duration;

/// The longest time in which an old password still works.
const KEEP_OLD_MAX: Duration = Duration::from_secs(366 * 24 * 3_600);

/// Runs [`hashing::hash`] on another thread, if it is due.
pub async fn hash(costly: &Costly, tenant: &str, row: &mut UserRow, salt: Option<&str>) -> Result<(), Problem> {
    if !hashing::is_due(row, salt) {
        return Ok(());
    }
    let _turn = costly.hashes.take(&tenant.into(), 1).await;
    let (mut taken, salt) = (std::mem::take(row), salt.map(str::to_owned));
    let hashed =
        tokio::task::spawn_blocking(move || hashing::hash(&mut taken, salt.as_deref()).ok().map(|()| taken)).await;
    *row = hashed.ok().flatten().ok_or_else(|| Problem::unavailable("the password could not be hashed: try again"))?;
    Ok(())
}

/// Adds a user if `is_new`, and otherwise changes one.
pub async fn write_user(
    control: &Arc<Control>,
    who: &Principal,
    change: UserChange,
    is_new: bool,
) -> Answer<UserChanged> {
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
    hash(&control.costly, tenant, &mut row, None).await?;
    let secret = (generate_secret || is_new && !has_password).then(|| generate(&mut row)).transpose()?;
    check_not_in_file(&control.local, who, tenant, name)?;
    let notice = joined([notice(control, tenant), about_slash(tenant, name).filter(|_| is_new)]);
    let change = Change::One { row, keep_old, is_new };
    let unanswered = write(control, who, tenant, change).await?.unanswered;
    let login = if tenant == DEFAULT_TENANT && !name.contains('/') { name.clone() } else { format!("{tenant}/{name}") };
    Ok(UserChanged { login, secret, notice, unanswered })
}

/// What the operator may not expect of a change of this tenant's users.
pub fn notice(control: &Control, tenant: &str) -> Option<String> {
    let is_new = tenant != DEFAULT_TENANT
        && control.accounts.snapshot().summary(tenant).bytes == 0
        && !control.local.policies.knows(tenant);
    if !control.accounts.is_in_use() {
        Some("no listener of this node asks for these users: add \"users\" to the list `auth` of a listener".to_owned())
    } else if !control.accounts.has_disk() && control.peers.is_alone() {
        Some("store.durability is \"volatile\", so the node forgets its users when it stops".to_owned())
    } else {
        is_new.then(|| {
            format!("the tenant {tenant:?} is new, and has the default settings: check that its name is right")
        })
    }
}

/// Other listeners take the first part of such a name for the tenant. The operator may have meant that too.
pub fn about_slash(tenant: &str, name: &str) -> Option<String> {
    name.contains('/').then(|| {
        format!(
            "{name:?} is a user of the tenant {tenant:?}. Clients can send a name with '/' only to a listener that \
             sets `tenant`; elsewhere they must put \"{tenant}/\" before it"
        )
    })
}

pub fn joined(notices: impl IntoIterator<Item = Option<String>>) -> Option<String> {
    notices.into_iter().flatten().reduce(|one, other| format!("{one}; {other}"))
}

/// Otherwise a customer could give itself the sessions and the rights of a user that the platform has set up.
pub fn check_not_in_file(local: &Local, who: &Principal, tenant: &str, user: &str) -> Result<(), Problem> {
    if who.tenant.is_some() && local.auth().is_some_and(|auth| auth.has_in_file(tenant, user)) {
        return Err(
            Problem::conflict(format!("the platform has a user {user:?} in a file: choose another name")).at("user")
        );
    }
    Ok(())
}
