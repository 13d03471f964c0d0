//! `bifroctl tenants`.

use super::backup::{BackupArgs, RestoreArgs, has_delayed};
use super::text::{Column, Table, fields};
use super::{Done, Shell};
use crate::endpoint::Endpoint;
use crate::error::CtlError;
use bifro_api_types::request::{Body, Nothing, Query};
use bifro_api_types::tenants::{NewTenant, Setting, Tenant, TenantChange, TenantName, TenantQuery, TenantState, route};
use bifro_events::logging::printable;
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
    ("USERS", |row| json!(row.users)),
    ("PLAN", |row| json!(row.plan)),
    ("STATE", |row| json!(row.state)),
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
    /// Create a tenant. This fails if the name is in use.
    Create {
        /// Its name.
        tenant: String,
        /// Its settings, such as plan=small or quota.total_connections=500.
        #[arg(value_name = "KEY=VALUE", value_parser = pair)]
        settings: Vec<(String, String)>,
    },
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
    /// Disconnect the clients of a tenant, and refuse them and its keys. Its data stays.
    Suspend {
        /// The tenant.
        tenant: String,
    },
    /// End a suspension.
    Resume {
        /// The tenant.
        tenant: String,
    },
    /// Copy all that a tenant has into a file, except its API keys and its plan.
    Export {
        /// The tenant.
        tenant: String,
        #[command(flatten)]
        to: BackupArgs,
    },
    /// Restore a tenant from the file of `export`.
    Import(RestoreArgs),
    /// Delete a tenant with all that it has, its usage included. Its clients are refused until you create it again.
    ///
    /// Run the command again if it was interrupted.
    Delete {
        /// The tenant.
        tenant: String,
        /// Confirm that this cannot be undone.
        #[arg(long)]
        yes: bool,
    },
}

/// Reads `NAME=VALUE`.
pub(super) fn pair(text: &str) -> Result<(String, String), String> {
    let (name, value) = text.split_once('=').ok_or("it has no `=`")?;
    Ok((name.to_owned(), value.to_owned()))
}

/// Values as the file has them, where a text needs no quotes.
pub(super) fn values(settings: &[(String, String)]) -> Map<String, Value> {
    let value = |key: &str, text: &str| match text.parse::<toml::Value>() {
        // The name of a plan may look like a number.
        Ok(value) if key != "plan" || value.is_str() => json!(value),
        _ => text.into(),
    };
    settings.iter().map(|(key, text)| (key.clone(), value(key, text))).collect()
}

/// The changes that take these keys back.
pub(super) fn nulls(keys: &[String]) -> Map<String, Value> {
    keys.iter().map(|key| (key.clone(), Value::Null)).collect()
}

impl TenantsArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let name = |tenant: &String| Body(TenantName { tenant: tenant.clone() });
        let change = |tenant: &String, settings| Body(TenantChange { tenant: tenant.clone(), settings });
        match self.command.as_ref().unwrap_or(&TenantsCommand::List) {
            TenantsCommand::List => shell.list(route::ListTenants, Nothing {}, None, TENANTS),
            TenantsCommand::Create { tenant, settings } => {
                let new = NewTenant { tenant: tenant.clone(), settings: values(settings) };
                shell.change(route::CreateTenant, Body(new), "tenants created")
            }
            TenantsCommand::Show { tenant } => {
                let answer = shell.call(route::ShowTenant, Query(TenantQuery { tenant: tenant.clone() }))?;
                let (mut head, settings) = (json!(answer.figures), Table::new(SETTINGS).rows(&answer.settings));
                (head["state"], head["users"]) = (json!(answer.state), json!(answer.users));
                shell.report(&answer, &format!("{}\n{settings}", fields(&head)))
            }
            TenantsCommand::Set { tenant, settings } => {
                shell.change(route::SetTenant, change(tenant, values(settings)), "settings changed")
            }
            TenantsCommand::Unset { tenant, keys } => {
                shell.change(route::SetTenant, change(tenant, nulls(keys)), "settings changed")
            }
            TenantsCommand::Suspend { tenant } => shell.change(route::SuspendTenant, name(tenant), "tenants suspended"),
            TenantsCommand::Resume { tenant } => shell.change(route::ResumeTenant, name(tenant), "tenants resumed"),
            TenantsCommand::Export { tenant, to } => to.save(shell, Some(tenant)).map(drop),
            TenantsCommand::Import(from) => from.restore(shell, true),
            TenantsCommand::Delete { tenant, yes } => delete(shell, tenant, *yes),
        }
    }
}

/// Opens the name of a tenant that was deleted in this cluster, and is being imported.
pub(super) fn create_if_deleted(endpoint: &Endpoint, tenant: &str) -> Done {
    let shown = endpoint.call(route::ShowTenant, &Query(TenantQuery { tenant: Some(tenant.to_owned()) }))?;
    if shown.state == TenantState::Deleted {
        endpoint.send(route::CreateTenant, &Body(NewTenant { tenant: tenant.to_owned(), settings: Map::new() }))?;
    }
    Ok(())
}

fn delete(shell: &mut Shell<'_, '_>, tenant: &str, is_confirmed: bool) -> Done {
    if !is_confirmed {
        let has = shell.call(route::ShowTenant, Query(TenantQuery { tenant: Some(tenant.to_owned()) }))?;
        let delayed = if has_delayed(shell, tenant)? { "delayed messages, " } else { "" };
        return Err(CtlError::Usage(format!(
            "the tenant {tenant:?} has {delayed}{} users, {} sessions and {} retained messages; add --yes to delete all of it",
            has.users, has.figures.sessions, has.figures.retained
        )));
    }
    loop {
        // The node waits some seconds before it answers that it is not done.
        let deletion = shell.call(route::DeleteTenant, Query(TenantName { tenant: tenant.to_owned() }))?;
        if deletion.done {
            return shell.report(&deletion, "tenants deleted: 1");
        }
        let waiting = deletion.waiting_for.map(|why| format!("waiting: {}", printable(&why)));
        shell.note(waiting.as_deref().unwrap_or("deleting"));
    }
}
