//! `bifroctl keys`.

use super::text::Column;
use super::{Done, Shell, flag};
use crate::error::CtlError;
use bifro_api_types::keys::{Key, KeyQuery, NewKey, route};
use bifro_api_types::request::{Body, Nothing, Query};
use bifro_events::logging::printable;
use clap::{Args, Subcommand};
use serde_json::json;

const KEYS: &[Column<Key>] = &[
    ("ID", |row| json!(row.id)),
    ("NAME", |row| json!(row.name)),
    ("ROLE", |row| json!(row.role)),
    ("TENANT", |row| json!(row.tenant)),
    ("CREATED", |row| json!(row.created_at)),
    ("BY", |row| json!(row.created_by)),
    ("USED", |row| json!(row.used_at)),
];

#[derive(Debug, Args)]
pub(crate) struct KeysArgs {
    #[command(subcommand)]
    command: Option<KeysCommand>,
}

#[derive(Debug, Subcommand)]
enum KeysCommand {
    /// List the keys. This is the default.
    List,
    /// Make a key, and print it. It is shown only once.
    Add {
        /// Its name in the audit log.
        name: String,
        /// What it may do.
        #[arg(long, value_parser = ["viewer", "operator", "admin"])]
        role: String,
        /// The only tenant that it sees. Default: the whole cluster.
        #[arg(long)]
        tenant: Option<String>,
    },
    /// Revoke a key.
    Revoke {
        /// Its id, or its name. A person's name ends all their sign-ins with OpenID Connect.
        key: String,
    },
}

impl KeysArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        match &self.command {
            None | Some(KeysCommand::List) => shell.list(route::ListKeys, Nothing {}, None, KEYS),
            Some(KeysCommand::Add { name, role, tenant }) => {
                let new = NewKey { name: name.clone(), role: flag("role", role)?, tenant: tenant.clone() };
                let created = shell.call(route::AddKey, Body(new))?;
                shell.report(&created, &printable(&created.key))?;
                shell.note("The key is shown only now. bifroctl reads it from BIFROCTL_KEY, or `key` in ~/.config/bifroctl.toml.");
                Ok(())
            }
            Some(KeysCommand::Revoke { key }) => {
                let id = id_of(shell, key)?;
                shell.change(route::RevokeKey, Query(KeyQuery { id }), "keys revoked")
            }
        }
    }
}

/// The id of the key with this name; or else the text itself.
fn id_of(shell: &mut Shell<'_, '_>, name: &str) -> Result<String, CtlError> {
    let keys = shell.select(route::ListKeys, Nothing {}, usize::MAX, |key| key.name == name)?;
    let mut ids = Vec::from_iter(keys.into_iter().map(|key| key.id));
    match ids.len() {
        0 | 1 => Ok(ids.pop().unwrap_or_else(|| name.to_owned())),
        count => {
            Err(CtlError::Usage(format!("{count} keys are called {name:?}: give the id that `bifroctl keys` shows")))
        }
    }
}
