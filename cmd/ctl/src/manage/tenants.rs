//! `bifroctl tenants`.

use super::text::{Column, Table, fields};
use super::{Done, Shell};
use bifro_api_types::request::{Body, Nothing, Query};
use bifro_api_types::tenants::{Setting, Tenant, TenantChange, TenantQuery, route};
use clap::{Args, Subcommand};
use serde_json::{Map, Value, json};

const TENANTS: &[Column<Tenant>] = &[
    ("TENANT", |row| json!(row.name)),
    ("CLIENTS", |row| json!(row.figures.clients)),
    ("SESSIONS", |row| json!(row.figures.sessions)),
    ("SUBS", |row| json!(row.figures.subscriptions)),
    ("QUEUED BYTES", |row| json!(row.figures.queued_bytes)),
    ("RETAINED", |row| json!(row.figures.retained)),
    ("RECEIVED", |row| json!(row.figures.messages_received)),
    ("SENT", |row| json!(row.figures.messages_sent)),
];

const SETTINGS: &[Column<Setting>] = &[
    ("KEY", |row| json!(row.key)),
    ("VALUE", |row| json!(row.value)),
    ("SOURCE", |row| json!(row.source)),
    ("USED", |row| json!(row.used)),
];

#[derive(Debug, Args)]
pub(crate) struct TenantsArgs {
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
            None | Some(TenantsCommand::List) => return shell.list(route::ListTenants, Nothing {}, None, TENANTS),
            Some(TenantsCommand::Show { tenant }) => {
                let answer = shell.call(route::ShowTenant, Query(TenantQuery { tenant: tenant.clone() }))?;
                let settings = Table::new(SETTINGS).rows(&answer.settings);
                return shell.report(&answer, &format!("{}\n{settings}", fields(&json!(answer.figures))));
            }
            Some(TenantsCommand::Set { tenant, settings }) => {
                (tenant, settings.iter().map(|(key, text)| (key.clone(), value(text))).collect())
            }
            Some(TenantsCommand::Unset { tenant, keys }) => {
                (tenant, keys.iter().map(|key| (key.clone(), Value::Null)).collect())
            }
        };
        shell.change(route::SetTenant, Body(TenantChange { tenant: tenant.clone(), settings }), "settings changed")
    }
}
