//! `bifroctl keys`.

use super::text::{Column, cell};
use super::{Done, Shell};
use crate::ctl::error::CtlError;
use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Value, json};

const KEYS: &[Column] = &[
    ("ID", &["/id"]),
    ("NAME", &["/name"]),
    ("ROLE", &["/role"]),
    ("TENANT", &["/tenant"]),
    ("CREATED", &["/created_at"]),
    ("BY", &["/created_by"]),
    ("USED", &["/used_at"]),
];

#[derive(Debug, Args)]
pub(in crate::ctl) struct KeysArgs {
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
        /// Its id, or its name.
        key: String,
    },
}

impl KeysArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        match &self.command {
            None | Some(KeysCommand::List) => shell.list("/keys", json!({}), None, KEYS),
            Some(KeysCommand::Add { name, role, tenant }) => {
                let created =
                    shell.call(Method::POST, "/keys", &json!({ "name": name, "role": role, "tenant": tenant }))?;
                shell.report(&created, |created| cell(&created["key"]))?;
                shell.note("The key is shown only now. bifroctl reads it from BIFROCTL_KEY, or `key` in ~/.config/bifroctl.toml.");
                Ok(())
            }
            Some(KeysCommand::Revoke { key }) => {
                let id = id_of(shell, key)?;
                shell.change(Method::DELETE, "/keys", &json!({ "id": id }), "keys revoked")
            }
        }
    }
}

/// The id of the key with this name; or else the text itself.
fn id_of(shell: &mut Shell<'_, '_>, name: &str) -> Result<Value, CtlError> {
    let (mut ids, mut cursor) = (Vec::new(), json!(""));
    while !cursor.is_null() {
        let mut page = shell.call(Method::GET, "/keys", &json!({ "limit": super::PAGE_ITEMS, "cursor": cursor }))?;
        ids.extend(
            page["items"]
                .as_array()
                .into_iter()
                .flatten()
                .filter(|key| key["name"] == name)
                .map(|key| key["id"].clone()),
        );
        cursor = page["next_cursor"].take();
    }
    match ids.len() {
        0 | 1 => Ok(ids.pop().unwrap_or_else(|| name.into())),
        count => {
            Err(CtlError::Usage(format!("{count} keys are called {name:?}: give the id that `bifroctl keys` shows")))
        }
    }
}
