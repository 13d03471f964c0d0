//! `bifroctl tenants`.

use super::text::{Column, Table, fields};
use super::{Done, Shell};
use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Map, Value, json};

const TENANTS: &[Column] = &[
    ("TENANT", &["/name"]),
    ("CLIENTS", &["/figures/clients"]),
    ("SESSIONS", &["/figures/sessions"]),
    ("SUBS", &["/figures/subscriptions"]),
    ("QUEUED BYTES", &["/figures/queued_bytes"]),
    ("RETAINED", &["/figures/retained"]),
    ("RECEIVED", &["/figures/messages_received"]),
    ("SENT", &["/figures/messages_sent"]),
];

const SETTINGS: &[Column] =
    &[("KEY", &["/key"]), ("VALUE", &["/value"]), ("SOURCE", &["/source"]), ("USED", &["/used"])];

#[derive(Debug, Args)]
pub(in crate::ctl) struct TenantsArgs {
    #[command(subcommand)]
    command: Option<TenantsCommand>,
}

#[derive(Debug, Subcommand)]
enum TenantsCommand {
    /// List the tenants. This is the default.
    List,
    /// Show the settings and quotas of a tenant, and where each comes from.
    Show {
        /// The tenant. Default: the key's, or `default`.
        tenant: Option<String>,
    },
    /// Change settings on all nodes, across restarts.
    Set {
        /// The tenant.
        tenant: String,
        /// A key of the tenant's table in node.toml, such as maximum_qos=1 or quota.total_connections=500.
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = pair)]
        settings: Vec<(String, String)>,
    },
    /// Take back what `set` has changed.
    Unset {
        /// The tenant.
        tenant: String,
        /// The keys.
        #[arg(required = true)]
        keys: Vec<String>,
    },
}

/// Reads `NAME=VALUE`.
pub(super) fn pair(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("it has no `=`")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// A value as the file has it, where a text needs no quotes.
fn value(text: &str) -> Value {
    text.parse::<toml::Value>().map_or_else(|_| text.into(), |value| json!(value))
}

impl TenantsArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let (tenant, settings): (_, Map<_, _>) = match &self.command {
            None | Some(TenantsCommand::List) => return shell.list("/tenants", json!({}), None, TENANTS),
            Some(TenantsCommand::Show { tenant }) => {
                let answer = shell.call(Method::GET, "/tenant", &json!({ "tenant": tenant }))?;
                let settings = Table::new(SETTINGS).rows(answer["settings"].as_array().map_or(&[], Vec::as_slice));
                return shell.report(&answer, |answer| format!("{}\n{settings}", fields(&answer["figures"])));
            }
            Some(TenantsCommand::Set { tenant, settings }) => {
                (tenant, settings.iter().map(|(key, text)| (key.clone(), value(text))).collect())
            }
            Some(TenantsCommand::Unset { tenant, keys }) => {
                (tenant, keys.iter().map(|key| (key.clone(), Value::Null)).collect())
            }
        };
        shell.change(Method::PATCH, "/tenant", &json!({ "tenant": tenant, "settings": settings }), "settings changed")
    }
}
