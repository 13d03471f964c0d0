//! `bifroctl clients` and `bifroctl kick`, and the arguments that name clients.

use super::text::Column;
use super::{Done, Shell};
use crate::ctl::error::CtlError;
use clap::{ArgGroup, Args, Subcommand};
use reqwest::Method;
use serde::Serialize;
use serde_json::{Value, json};

const CLIENTS: &[Column] = &[
    ("TENANT", &["/tenant"]),
    ("CLIENT", &["/client_id"]),
    ("USER", &["/user"]),
    ("ADDRESS", &["/address"]),
    ("NODE", &["/node"]),
    ("MQTT", &["/protocol"]),
    ("SUBS", &["/subscriptions"]),
    ("RECEIVED", &["/messages_received"]),
    ("SENT", &["/messages_sent"]),
    ("SINCE", &["/connected_at"]),
];

const REFUSALS: &[Column] = &[
    ("AT", &["/at"]),
    ("TENANT", &["/tenant"]),
    ("CLIENT", &["/client_id"]),
    ("ADDRESS", &["/address"]),
    ("KIND", &["/kind"]),
    ("TIMES", &["/count"]),
    ("TOPIC", &["/topic"]),
    ("DECIDED BY", &["/decided_by"]),
    ("DETAIL", &["/detail"]),
];

// The conditions of a list. Tenant and user also apply to the subcommands.
#[derive(Debug, Args, Serialize)]
pub(super) struct Selector {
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
    #[serde(skip)]
    pub(super) limit: Option<usize>,
}

impl Selector {
    /// The fields that name one client.
    pub(super) fn one(&self, client_id: Option<&str>) -> Result<Value, CtlError> {
        let mut name = json!(self);
        let is_of_list =
            |(key, value): &(&String, &Value)| !value.is_null() && !matches!(key.as_str(), "tenant" | "user");
        if let Some((key, _)) = name.as_object().into_iter().flatten().find(is_of_list) {
            return Err(CtlError::Usage(format!("the condition {key} is for the list, not for a subcommand")));
        }
        name = json!({ "tenant": self.tenant, "user": self.user, "client_id": client_id });
        Ok(name)
    }
}

#[derive(Debug, Args)]
pub(in crate::ctl) struct ClientsArgs {
    #[command(subcommand)]
    command: Option<ClientsCommand>,
    #[command(flatten)]
    selector: Selector,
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
        let Self { command, selector } = self;
        match command {
            None => shell.list("/clients", json!(selector), selector.limit, CLIENTS),
            Some(ClientsCommand::Show { client }) => shell.show("/client", &selector.one(Some(client))?),
            Some(ClientsCommand::Refusals { client }) => {
                shell.list("/refusals", selector.one(client.as_deref())?, selector.limit, REFUSALS)
            }
        }
    }
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("whom").required(true).multiple(true))]
pub(in crate::ctl) struct KickArgs {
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
        let Self { client, user, all, tenant, reason, server_reference, permanently, no_will } = self;
        let body = json!({
            "client_id": client, "user": user, "all": all, "tenant": tenant, "reason": reason,
            "server_reference": server_reference, "permanently": permanently, "will": !no_will,
        });
        shell.change(Method::POST, "/clients/disconnect", &body, "clients disconnected")
    }
}
