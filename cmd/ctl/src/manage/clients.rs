//! `bifroctl clients` and `bifroctl kick`, and the arguments that name clients.

use super::text::Column;
use super::{Done, Shell, flag, refuse_flag};
use crate::error::CtlError;
use bifro_api_types::clients::{Client, ClientQuery, Disconnect, Refusal, RefusalQuery, Selector, route};
use bifro_api_types::request::{Body, Paging, Query};
use clap::{ArgGroup, Args, Subcommand};
use serde_json::json;

const CLIENTS: &[Column<Client>] = &[
    ("TENANT", |row| json!(row.tenant)),
    ("CLIENT", |row| json!(row.client_id)),
    ("USER", |row| json!(row.user)),
    ("ADDRESS", |row| json!(row.address)),
    ("NODE", |row| json!(row.node)),
    ("MQTT", |row| json!(row.protocol)),
    ("SUBS", |row| json!(row.subscriptions)),
    ("RECEIVED", |row| json!(row.messages_received)),
    ("SENT", |row| json!(row.messages_sent)),
    ("SINCE", |row| json!(row.connected_at)),
];

const REFUSALS: &[Column<Refusal>] = &[
    ("AT", |row| json!(row.at)),
    ("TENANT", |row| json!(row.tenant)),
    ("CLIENT", |row| json!(row.client_id)),
    ("USER", |row| json!(row.user)),
    ("ADDRESS", |row| json!(row.address)),
    ("KIND", |row| json!(row.kind)),
    ("TIMES", |row| json!(row.count)),
    ("TOPIC", |row| json!(row.topic)),
    ("DECIDED BY", |row| json!(row.decided_by)),
    ("DETAIL", |row| json!(row.detail)),
];

// The conditions of a list. Tenant and user also apply to the subcommands.
#[derive(Debug, Args)]
pub(super) struct Conditions {
    /// Only in this tenant. Default: a list has all that the key may see, and a client is one of the key's tenant or of
    /// `default`.
    #[arg(long, global = true)]
    tenant: Option<String>,
    /// Only of this user.
    #[arg(long, global = true)]
    user: Option<String>,
    /// Only this client id.
    #[arg(long = "id", value_name = "ID")]
    client_id: Option<String>,
    /// Only client ids that begin like this.
    #[arg(long, value_name = "PREFIX")]
    id_prefix: Option<String>,
    /// Only from this address or network.
    #[arg(long)]
    address: Option<String>,
    /// Only on this node.
    #[arg(long)]
    node: Option<String>,
    /// Only this version of MQTT.
    #[arg(long, value_parser = ["3.1", "3.1.1", "5", "5.0"])]
    protocol: Option<String>,
    /// Only subscribed to exactly this filter.
    #[arg(long)]
    filter: Option<String>,
    /// Only subscribed to a filter that matches this topic.
    #[arg(long)]
    topic: Option<String>,
    /// Only connected, or only absent.
    #[arg(long, num_args = 0..=1, default_missing_value = "true", value_name = "BOOL")]
    connected: Option<bool>,
    /// Only with at least so many messages queued.
    #[arg(long, value_name = "N")]
    queued_min: Option<usize>,
    /// Stop after so many.
    #[arg(long, global = true, value_name = "N")]
    pub(super) limit: Option<usize>,
}

impl Conditions {
    /// The conditions of a list.
    pub(super) fn selector(&self) -> Result<Selector, CtlError> {
        Ok(Selector {
            tenant: self.tenant.clone(),
            user: self.user.clone(),
            client_id: self.client_id.clone(),
            id_prefix: self.id_prefix.clone(),
            address: self.address.as_deref().map(|text| flag("address", text)).transpose()?,
            node: self.node.clone(),
            protocol: self.protocol.as_deref().map(|text| flag("protocol", text)).transpose()?,
            filter: self.filter.clone(),
            topic: self.topic.clone(),
            connected: self.connected,
            queued_min: self.queued_min,
        })
    }

    /// Names the client of a subcommand that prints a list.
    pub(super) fn list_of(&self, client_id: &str) -> Result<ClientQuery, CtlError> {
        let others = json!(Selector { tenant: None, user: None, ..self.selector()? });
        if let Some((key, _)) = others.as_object().into_iter().flatten().find(|(_, value)| !value.is_null()) {
            return Err(CtlError::Usage(format!("the condition {key} is for the list, not for a subcommand")));
        }
        Ok(ClientQuery { tenant: self.tenant.clone(), user: self.user.clone(), client_id: client_id.to_owned() })
    }

    /// Names the client of any other subcommand.
    pub(super) fn one(&self, client_id: &str) -> Result<ClientQuery, CtlError> {
        refuse_flag("limit", self.limit.is_some())?;
        self.list_of(client_id)
    }
}

#[derive(Debug, Args)]
pub(crate) struct ClientsArgs {
    #[command(subcommand)]
    command: Option<ClientsCommand>,
    #[command(flatten)]
    conditions: Conditions,
}

#[derive(Debug, Subcommand)]
enum ClientsCommand {
    /// Show all that is known of a client, also why it was refused last.
    Show {
        /// The client id.
        client: String,
    },
    /// List the newest refusals.
    Refusals {
        /// Only of this client id.
        client: Option<String>,
    },
}

impl ClientsArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let Self { command, conditions } = self;
        match command {
            None => shell.list(route::ListClients, conditions.selector()?, conditions.limit, CLIENTS),
            Some(ClientsCommand::Show { client }) => shell.show(route::ShowClient, Query(conditions.one(client)?)),
            Some(ClientsCommand::Refusals { client }) => {
                let ClientQuery { tenant, user, .. } = conditions.list_of("")?;
                refuse_flag("user", user.is_some())?;
                shell.print_pages(conditions.limit, REFUSALS, |shell, Paging { limit, .. }| {
                    let query = RefusalQuery { tenant: tenant.clone(), client_id: client.clone(), limit };
                    shell.call(route::ListRefusals, Query(query))
                })
            }
        }
    }
}

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("whom").required(true).multiple(true))]
pub(crate) struct KickArgs {
    /// The client id.
    #[arg(group = "whom")]
    client: Option<String>,
    /// The clients of this user.
    #[arg(long, group = "whom")]
    user: Option<String>,
    /// All clients of the tenant.
    #[arg(long, group = "whom", conflicts_with_all = ["client", "user"])]
    all: bool,
    /// The tenant. Default: the key's, or `default`.
    #[arg(long)]
    tenant: Option<String>,
    /// Why: for the log, and for MQTT 5 clients.
    #[arg(long)]
    reason: Option<String>,
    /// Where MQTT 5 clients should go instead.
    #[arg(long, value_name = "HOST:PORT")]
    server_reference: Option<String>,
    /// They should stay there.
    #[arg(long, requires = "server_reference")]
    permanently: bool,
    /// Do not publish their wills.
    #[arg(long)]
    no_will: bool,
}

impl KickArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let Self { client: client_id, user, all, tenant, reason, server_reference, permanently, no_will } =
            self.clone();
        let asked =
            Disconnect { tenant, client_id, user, all, reason, server_reference, permanently, will: Some(!no_will) };
        shell.change(route::DisconnectClients, Body(asked), "clients disconnected")
    }
}
