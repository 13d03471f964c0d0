//! `bifroctl users`.

use super::text::Column;
use super::trial::TrialArgs;
use super::user_import::ImportArgs;
use super::{Done, Shell, refuse_flag, seconds};
use crate::error::CtlError;
use crate::passwd::new_password;
use bifro_access::accounts::sheet;
use bifro_access::auth::hash::hash_password;
use bifro_api_types::request::{Body, LIMIT_MAX, Paged, Paging, Query};
use bifro_api_types::rules::{Refresh, route::RefreshUsers};
use bifro_api_types::users::{NewUser, User, UserChange, UserChanged, UserQuery, UsersQuery, route};
use bifro_events::logging::printable;
use clap::{Arg, Args, Subcommand};
use serde_json::json;

const USERS: &[Column<User>] = &[
    ("USER", |row| json!(row.user)),
    ("ROLES", |row| json!(row.roles.join(" "))),
    ("DISABLED", |row| if row.locked { json!("by the platform") } else { json!(row.disabled) }),
    ("GENERATED", |row| json!(row.generated)),
    ("OLD PASSWORD UNTIL", |row| json!(row.old_password_until)),
    ("CHANGED", |row| json!(row.changed_at)),
];

#[derive(Debug, Args)]
pub(crate) struct UsersArgs {
    #[command(subcommand)]
    command: Option<UsersCommand>,
    /// The tenant. Default: the key's, or `default`.
    #[arg(long, global = true)]
    tenant: Option<String>,
}

#[derive(Debug, Args)]
struct Credentials {
    /// The user, without its tenant.
    user: String,
    /// Ask for a password, instead of generating a secret.
    #[arg(long)]
    ask_password: bool,
    /// Read a password from the first line of standard input.
    #[arg(long, conflicts_with = "ask_password")]
    password_stdin: bool,
}

#[derive(Debug, Args)]
struct Named {
    /// The user, without its tenant.
    user: String,
}

#[derive(Debug, Subcommand)]
enum UsersCommand {
    /// List the users. This is the default.
    List {
        /// Only those whose names begin with this.
        #[arg(long)]
        prefix: Option<String>,
    },
    /// Show a user.
    Show(Named),
    /// Add a user, and print its generated secret. That is shown only once.
    Add {
        #[command(flatten)]
        credentials: Credentials,
        /// A role; repeat it for more.
        #[arg(long = "role")]
        roles: Vec<String>,
    },
    /// Give a user a new secret or password. Its clients are disconnected, unless --keep-old is given.
    Password {
        #[command(flatten)]
        credentials: Credentials,
        /// How long the old one still works: seconds, or a duration such as 7d.
        #[arg(long, value_parser = seconds)]
        keep_old: Option<u64>,
    },
    /// Replace the roles of a user.
    Roles {
        /// The user, without its tenant.
        user: String,
        /// Its roles, in the order in which their rules are checked.
        roles: Vec<String>,
    },
    /// Disconnect the clients of a user, and refuse them.
    Disable(Named),
    /// Admit a disabled user again.
    Enable(Named),
    /// Delete a user with its rules and its sessions, and disconnect its clients.
    Delete(Named),
    /// Add or change the users in a CSV file, or in a user file of EMQX. If any line is wrong, nothing is imported.
    Import(ImportArgs),
    /// Try a login, and say which provider accepts or refuses it, and why. Exit code 4 if it is refused.
    // This hides the global flag: the user name or the listener decides the tenant.
    #[command(arg = Arg::new("tenant").long("tenant").hide(true))]
    Try(TrialArgs),
    /// Clear the cache of auth.database, and disconnect the clients whose password or rules have changed there.
    Refresh {
        /// Check only the clients of this user. Without --tenant, in all tenants.
        user: Option<String>,
    },
    /// Print the users as CSV, which `import` reads.
    Export {
        /// Include the hashes of the passwords. This needs an admin of the whole cluster.
        #[arg(long)]
        with_hashes: bool,
    },
}

impl Credentials {
    /// The hash of the password, so that the password itself does not travel. `None` if a secret is to be generated.
    fn hash(&self, shell: &mut Shell<'_, '_>) -> Result<Option<String>, CtlError> {
        if !self.ask_password && !self.password_stdin {
            return Ok(None);
        }
        Ok(Some(hash_password(new_password(shell.console, self.password_stdin)?.as_bytes())?))
    }
}

impl UsersArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let tenant = self.tenant.clone();
        let of =
            |user: &String| UserChange { tenant: self.tenant.clone(), user: user.clone(), ..UserChange::default() };
        let query = |Named { user }: &Named| Query(UserQuery { tenant: self.tenant.clone(), user: user.clone() });
        let change = match self.command.as_ref().unwrap_or(&UsersCommand::List { prefix: None }) {
            UsersCommand::List { prefix } => {
                let query = UsersQuery { tenant, prefix: prefix.clone(), with_hashes: None };
                return shell.list(route::ListUsers, query, None, USERS);
            }
            UsersCommand::Show(user) => return shell.show(route::ShowUser, query(user)),
            UsersCommand::Delete(user) => return shell.change(route::DeleteUser, query(user), "users deleted"),
            UsersCommand::Import(args) => return args.run(shell, tenant.as_deref()),
            UsersCommand::Try(args) => return refuse_flag("tenant", tenant.is_some()).and_then(|()| args.run(shell)),
            UsersCommand::Refresh { user } => {
                return shell.change(RefreshUsers, Body(Refresh { tenant, user: user.clone() }), "nodes refreshed");
            }
            UsersCommand::Export { with_hashes } => return export(shell, tenant, *with_hashes),
            UsersCommand::Add { credentials, roles } => {
                let (user, password_hash, roles) =
                    (credentials.user.clone(), credentials.hash(shell)?, Some(roles.clone()));
                let new = NewUser { tenant, user, password: None, password_hash, roles, disabled: None };
                let added = shell.call(route::AddUser, Body(new))?;
                return report(shell, &added, "users added: 1");
            }
            UsersCommand::Password { credentials, keep_old } => {
                let password_hash = credentials.hash(shell)?;
                let generate_secret = password_hash.is_none();
                UserChange { generate_secret, password_hash, keep_old_s: *keep_old, ..of(&credentials.user) }
            }
            UsersCommand::Roles { user, roles } => UserChange { roles: Some(roles.clone()), ..of(user) },
            UsersCommand::Disable(Named { user }) => UserChange { disabled: Some(true), ..of(user) },
            UsersCommand::Enable(Named { user }) => UserChange { disabled: Some(false), ..of(user) },
        };
        let changed = shell.call(route::ChangeUser, Body(change))?;
        report(shell, &changed, "users changed: 1")
    }
}

/// A secret stands alone on standard output, so that a script can take it.
fn report(shell: &mut Shell<'_, '_>, answer: &UserChanged, done: &str) -> Done {
    shell.report(answer, &printable(answer.secret.as_deref().unwrap_or(done)))?;
    if answer.secret.is_some() {
        shell.note(&format!("This is the password for the user name {:?}. It is shown only now.", answer.login));
    }
    answer.notice.iter().for_each(|notice| shell.note(&printable(notice)));
    Ok(())
}

fn export(shell: &mut Shell<'_, '_>, tenant: Option<String>, with_hashes: bool) -> Done {
    refuse_flag("json", shell.json)?;
    let query = UsersQuery { tenant, prefix: None, with_hashes: with_hashes.then_some(true) };
    let columns = if with_hashes { 4 } else { 3 };
    let (mut table, mut cursor) =
        (sheet::row(&["user", "roles", "disabled", "password_hash"][..columns]), Some(String::new()));
    while cursor.is_some() {
        let page = shell.call(route::ListUsers, Paged(query.clone(), Paging { limit: Some(LIMIT_MAX), cursor }))?;
        for User { user, roles, disabled, password_hash, .. } in page.items {
            let disabled = if disabled { "yes" } else { "no" }.to_owned();
            table += &sheet::row(&[user, roles.join(" "), disabled, password_hash.unwrap_or_default()][..columns]);
        }
        shell.print(&std::mem::take(&mut table))?;
        cursor = page.next_cursor;
    }
    Ok(())
}
