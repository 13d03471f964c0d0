//! What the fields in a file of users mean, whatever the format of the file.

use super::{check, separates_roles};
use crate::auth::hash::{HashScheme, Imported};
use crate::auth::users::is_generated;
use bifro_api_types::users::UserRow;
use bifro_core::tenant::{self, DEFAULT_TENANT};
use bifro_core::text::NotText;
use std::collections::{BTreeMap, HashMap};

/// The role that EMQX's superusers get. Like any role, it allows only what its rules say.
pub const SUPERUSER_ROLE: &str = "superuser";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Column {
    User,
    Password,
    PasswordHash,
    Salt,
    Roles,
    Disabled,
    Superuser,
    Namespace,
    Ignored,
}

impl Column {
    pub(super) const NAMES: &str =
        "user, password, password_hash, salt, roles, disabled, is_superuser, namespace or note";

    pub(super) fn named(heading: &str) -> Option<Self> {
        Some(match &*heading.to_lowercase().replace(|c: char| c.is_whitespace() || "_-\"".contains(c), "") {
            "user" | "username" | "userid" => Self::User,
            "password" => Self::Password,
            "passwordhash" => Self::PasswordHash,
            "salt" => Self::Salt,
            "roles" | "role" => Self::Roles,
            "disabled" => Self::Disabled,
            "issuperuser" => Self::Superuser,
            "namespace" => Self::Namespace,
            "note" | "notes" | "comment" => Self::Ignored,
            _ => return None,
        })
    }

    /// Whether an unknown heading may mean one of ours. Leaving that out could enable a user, or lose its password.
    pub(super) fn is_resembled_by(heading: &str) -> bool {
        const PARTS: [&str; 19] = [
            "user",
            "login",
            "pass",
            "pw",
            "secret",
            "hash",
            "salt",
            "role",
            "group",
            "abled",
            "activ",
            "lock",
            "ban",
            "status",
            "state",
            "super",
            "admin",
            "tenant",
            "namespace",
        ];
        let heading = heading.trim().to_lowercase();
        let is_misspelt = |name: &str| strsim::damerau_levenshtein(&heading, name) <= name.len() / 4;
        PARTS.iter().any(|part| heading.contains(part))
            || ["password", "salt", "roles", "disabled"].into_iter().any(is_misspelt)
    }

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::User => "name",
            Self::Password => "password",
            Self::PasswordHash => "password_hash",
            Self::Salt => "salt",
            Self::Roles => "roles",
            Self::Disabled => "disabled",
            Self::Superuser => "is_superuser",
            Self::Namespace => "namespace",
            Self::Ignored => "note",
        }
    }
}

/// One user, as the file has it.
#[derive(Default)]
pub(super) struct Fields {
    row: UserRow,
    salt: String,
    namespace: Option<String>,
}

impl Fields {
    pub(super) fn set(&mut self, column: Column, text: &str) -> Result<(), String> {
        let filled = || (!text.is_empty()).then(|| text.to_owned());
        let flag = || match &*text.to_lowercase() {
            "" => Ok(None),
            "true" | "yes" | "1" => Ok(Some(true)),
            "false" | "no" | "0" => Ok(Some(false)),
            _ => Err(format!("{}: write yes or no", column.name())),
        };
        match column {
            Column::User => self.row.user = text.to_owned(),
            Column::Password => self.row.password = filled(),
            Column::PasswordHash => self.row.password_hash = filled(),
            Column::Salt => self.salt = text.to_owned(),
            Column::Roles => {
                let roles = text.split(separates_roles).filter(|role| !role.is_empty());
                self.row.roles = Some(roles.map(str::to_owned).collect());
            }
            Column::Disabled => self.row.disabled = flag()?,
            Column::Superuser => self.row.is_superuser = flag()?,
            Column::Namespace => self.namespace = filled(),
            Column::Ignored => {}
        }
        Ok(())
    }
}

/// What the file itself does not say.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options<'a> {
    pub scheme: Option<HashScheme>,
    /// All users must belong to this tenant.
    pub tenant: Option<&'a str>,
}

/// The users of a file.
#[derive(Debug, Default)]
pub struct Sheet {
    /// By their tenant, if the file or the options name it.
    pub users: BTreeMap<Option<String>, Vec<UserRow>>,
    has_assumed_scheme: bool,
    /// The numbers of the unknown columns. Their headings could be passwords, if the header is missing.
    pub(super) left_out: Vec<usize>,
}

impl Sheet {
    /// What the operator should check. A wrong scheme shows only at a login.
    pub fn notice(&self) -> Option<String> {
        let columns = self.left_out.iter().map(|number| format!("column {number} is unknown, and is left out"));
        let scheme = self.has_assumed_scheme.then(|| {
            format!(
                "the file does not name its algorithm, so EMQX's default {} is assumed: check one login with \
                 `bifroctl users try`. If that fails, run `bifroctl users import` with --hash",
                HashScheme::default()
            )
        });
        columns.chain(scheme).reduce(|all, next| all + "; " + &next)
    }

    pub(super) fn add(&mut self, line: usize, fields: Fields, options: Options<'_>) -> Result<(), String> {
        let Fields { mut row, salt, namespace } = fields;
        if let Some(name) = &namespace {
            tenant::check_name(name).map_err(|problem| format!("namespace: {problem}"))?;
            if let Some(only) = options.tenant.filter(|only| only != name) {
                return Err(format!("the namespace is not {only:?}: run `bifroctl users import` without --tenant"));
            }
        }
        match &row.password_hash {
            Some(stored) if row.password.is_none() && !is_generated(stored) => {
                let imported = options.scheme.unwrap_or_default().import(stored, &salt);
                match imported.map_err(|problem| format!("password_hash: {problem}"))? {
                    Imported::Unchanged => {}
                    Imported::Hash(hash) => {
                        (row.password_hash, self.has_assumed_scheme) = (Some(hash), options.scheme.is_none())
                    }
                    Imported::Password(plain) => (row.password, row.password_hash) = (Some(plain.to_owned()), None),
                }
            }
            // Otherwise a hash could become the password.
            None if !salt.is_empty() => {
                return Err("there is a salt, but no password_hash: rename the column that has the hash".to_owned());
            }
            _ => {}
        }
        check(&row).map_err(|problem| format!("{}: {}", problem.field.unwrap_or_default(), problem.detail))?;
        let tenant = namespace.or_else(|| options.tenant.map(str::to_owned));
        self.users.entry(tenant).or_default().push(UserRow { line: Some(line as u64), ..row });
        Ok(())
    }

    pub(super) fn check_unique(&self) -> Result<(), NotText> {
        let mut lines = HashMap::new();
        for (tenant, rows) in &self.users {
            for (user, line) in rows.iter().map(|row| (&row.user, row.line.unwrap_or(0) as usize)) {
                if let Some(first) = lines.insert((tenant.as_deref().unwrap_or(DEFAULT_TENANT), user), line) {
                    return Err(NotText {
                        line,
                        problem: format!("{user:?} is in line {first} too: keep one of the rows"),
                    });
                }
            }
        }
        Ok(())
    }
}
