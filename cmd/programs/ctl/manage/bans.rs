//! `bifroctl ban`.

use super::text::Column;
use super::{Done, Shell, seconds};
use clap::{Args, Subcommand};
use reqwest::Method;
use serde_json::{Value, json};

const BANS: &[Column] = &[
    ("TENANT", &["/tenant"]),
    ("KIND", &["/kind"]),
    ("VALUE", &["/value"]),
    ("UNTIL", &["/until"]),
    ("BY", &["/created_by"]),
    ("REASON", &["/reason"]),
];

#[derive(Debug, Args)]
pub(in crate::ctl) struct BanArgs {
    #[command(subcommand)]
    command: Option<BanCommand>,
    /// The tenant. Default: the key's, or all tenants.
    #[arg(long, global = true)]
    tenant: Option<String>,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct Whom {
    /// A client id.
    client: Option<String>,
    /// A user.
    #[arg(long)]
    user: Option<String>,
    /// An address, or a network such as 10.0.0.0/8.
    #[arg(long)]
    address: Option<String>,
}

#[derive(Debug, Subcommand)]
enum BanCommand {
    /// List the bans in force. This is the default.
    List,
    /// Ban clients, and disconnect them.
    Add {
        #[command(flatten)]
        whom: Whom,
        /// For how long: seconds, or a duration such as 12h. Default: for ever.
        #[arg(long = "for", value_parser = seconds, conflicts_with = "until")]
        duration: Option<u64>,
        /// Until when, such as 2030-01-31T18:00:00Z.
        #[arg(long)]
        until: Option<String>,
        /// Why; for operators.
        #[arg(long)]
        reason: Option<String>,
    },
    /// Remove a ban.
    Remove(Whom),
}

impl BanArgs {
    fn fields(&self, whom: &Whom) -> Value {
        let kinds = [("client_id", &whom.client), ("user", &whom.user), ("address", &whom.address)];
        let (kind, value) = kinds.into_iter().find(|(_, value)| value.is_some()).unzip();
        json!({ "tenant": self.tenant, "kind": kind, "value": value })
    }

    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        match &self.command {
            None | Some(BanCommand::List) => shell.list("/bans", json!({ "tenant": self.tenant }), None, BANS),
            Some(BanCommand::Add { whom, duration, until, reason }) => {
                let mut ban = self.fields(whom);
                (ban["duration_s"], ban["until"], ban["reason"]) = (json!(duration), json!(until), json!(reason));
                shell.change(Method::POST, "/bans", &ban, "bans added")
            }
            Some(BanCommand::Remove(whom)) => shell.change(Method::DELETE, "/bans", &self.fields(whom), "bans removed"),
        }
    }
}
