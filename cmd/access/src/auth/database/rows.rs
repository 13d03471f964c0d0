//! Reads the results of the two queries by the names of their columns.
//!
//! An unknown column is an error, because it may be a misspelt `salt` or `tenant`. Messages never quote a cell.

use super::go_auth::{self, Right};
use crate::auth::grant::{PERMISSIONS_MAX, TOO_MANY};
use crate::auth::hash::{HashScheme, PasswordHash};
use crate::auth::name::check_user;
use crate::auth::permissions;
use crate::auth::terms::Terms;
use bifro_connect::sql::{QueryError, Table};
use bifro_core::plugin::{Action, Effect, Rule};
use bifro_core::tenant::{TenantName, check_name};

/// The rows of one user name, in all tenants together, that are searched for the listener's tenant.
pub(super) const USER_ROWS_MAX: usize = 1_000;

/// What the database says about a login.
pub(super) struct Account {
    pub(super) hash: PasswordHash,
    pub(super) tenant: Option<TenantName>,
    pub(super) user: Box<str>,
    pub(super) is_superuser: bool,
    pub(super) rules: Vec<Rule>,
    /// The first row of the rules that is left out, and why.
    pub(super) left_out: Option<String>,
}

#[derive(Clone, Copy)]
struct Row<'a> {
    columns: &'a [String],
    cells: &'a [Option<String>],
}

/// EMQX accepts both names.
fn canonical(column: &str) -> &str {
    if column == "password" { "password_hash" } else { column }
}

fn rows<'a>(table: &'a Table, required: &[&str], optional: &[&str]) -> Result<Vec<Row<'a>>, QueryError> {
    let names = Vec::from_iter(table.columns.iter().map(|column| canonical(column)));
    let problem = if let Some(name) = names.iter().find(|name| !required.contains(name) && !optional.contains(name)) {
        format!("unknown column {name}: remove it, or rename it to one of {}", [required, optional].concat().join(", "))
    } else if let Some(name) = required.iter().find(|name| !names.contains(name)) {
        format!("the column {name} is missing")
    } else if let Some(at) = (0..names.len()).find(|&at| names[..at].contains(&names[at])) {
        format!("the column {} appears twice", names[at])
    } else {
        return Ok(table.rows.iter().map(|cells| Row { columns: &table.columns, cells }).collect());
    };
    Err(QueryError::Failed(problem))
}

impl<'a> Row<'a> {
    fn place(self, name: &str) -> Option<usize> {
        self.columns.iter().position(|column| canonical(column) == name)
    }

    fn nullable(self, name: &str) -> Option<&'a str> {
        self.cells[self.place(name)?].as_deref()
    }

    fn required(self, name: &str) -> Result<&'a str, String> {
        self.nullable(name).ok_or_else(|| format!("{name} is NULL"))
    }

    /// A column that the query need not have, but that must not be NULL.
    fn optional(self, name: &str) -> Result<Option<&'a str>, String> {
        self.place(name).map(|_| self.required(name)).transpose()
    }

    fn account(self, scheme: HashScheme, user: &str) -> Result<Account, String> {
        let hash = scheme.read(self.required("password_hash")?, self.nullable("salt").unwrap_or_default());
        let hash = hash.map_err(|problem| format!("password_hash, read with hash = \"{scheme}\": {problem}"))?;
        let (tenant, user) = (self.optional("tenant")?, self.optional("username")?.unwrap_or(user));
        tenant.map_or(Ok(()), check_name).map_err(|_| "tenant is not a valid name of a tenant")?;
        check_user(user).map_err(|_| "the user name is empty, or has a control character")?;
        let is_superuser = match self.nullable("is_superuser") {
            None | Some("" | "0" | "false") => false,
            Some("1" | "true") => true,
            Some(_) => return Err("is_superuser must be true, false, 1 or 0".to_owned()),
        };
        Ok(Account {
            hash,
            tenant: tenant.map(TenantName::from),
            user: user.into(),
            is_superuser,
            rules: Vec::new(),
            left_out: None,
        })
    }

    fn add_to(self, rules: &mut Vec<Rule>) -> Result<(), String> {
        let effect = match self.required("permission")? {
            "allow" => Effect::Allow,
            "deny" => Effect::Deny,
            _ => return Err("permission must be allow or deny".to_owned()),
        };
        let action = match self.required("action")? {
            "publish" | "pub" => Some(Action::Publish),
            "subscribe" | "sub" => Some(Action::Subscribe),
            "all" => None,
            _ => return Err("action must be publish, subscribe or all".to_owned()),
        };
        let retain = match self.nullable("retain").filter(|_| action != Some(Action::Subscribe)) {
            None | Some("all") => None,
            Some("0" | "false") => Some(false),
            Some("1" | "true") => Some(true),
            Some(_) => return Err("retain must be true, false, 1, 0 or all".to_owned()),
        };
        let terms = Terms { qos: permissions::qos_term(self.nullable("qos"))?, retain, ..Terms::default() };
        Ok(permissions::add(rules, effect, action, terms, self.required("topic")?)?)
    }
}

/// The only row of a user. If the listener has a `tenant`, rows of other tenants do not count.
pub(super) fn account(
    table: &Table,
    scheme: HashScheme,
    tenant: Option<&str>,
    user: &str,
) -> Result<Option<Account>, QueryError> {
    let mut rows = rows(table, &["password_hash"], &["salt", "is_superuser", "tenant", "username"])?;
    if rows.len() <= USER_ROWS_MAX {
        rows.retain(|row| row.nullable("tenant").zip(tenant).is_none_or(|(own, wanted)| own == wanted));
    }
    match rows[..] {
        [] => Ok(None),
        [row] => row.account(scheme, user).map(Some).map_err(QueryError::Value),
        _ => Err(QueryError::Value("more than one row for this user: make its condition unique".to_owned())),
    }
}

/// The rules, and [`Account::left_out`]. An invalid row that may be a deny is an error: without it, the user could
/// have more rights.
pub(super) fn rules(table: &Table) -> Result<(Vec<Rule>, Option<String>), QueryError> {
    if table.rows.len() > PERMISSIONS_MAX {
        return Err(QueryError::Value(format!("row {}: {TOO_MANY}", PERMISSIONS_MAX + 1)));
    }
    let (mut rules, mut left_out) = (Vec::new(), None);
    let mut leave_out = |number: usize, problem: String| {
        left_out.get_or_insert_with(|| format!("rules_query: row {number} is left out: {problem}"));
    };
    if table.columns.iter().any(|column| column == "rw") {
        let rights = (1..).zip(rows(table, &["topic", "rw"], &[])?).filter_map(|(number, row)| {
            let right = row.required("topic").and_then(|topic| Right::parse(topic, row.required("rw")?));
            right.map_err(|problem| leave_out(number, problem)).ok()
        });
        rules = go_auth::rules(&Vec::from_iter(rights)).map_err(|problem| QueryError::Value(problem.to_owned()))?;
        return Ok((rules, left_out));
    }
    // Queries for EMQX often select the last four, which it ignores too.
    let optional = ["qos", "retain", "id", "ipaddress", "username", "clientid"];
    for (number, row) in (1..).zip(rows(table, &["permission", "action", "topic"], &optional)?) {
        match row.add_to(&mut rules) {
            Ok(()) => {}
            Err(problem) if row.nullable("permission") == Some("allow") => leave_out(number, problem),
            Err(problem) => return Err(QueryError::Value(format!("row {number}: {problem}"))),
        }
    }
    Ok((rules, left_out))
}
