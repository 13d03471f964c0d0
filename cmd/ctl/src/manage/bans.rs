//! `bifroctl ban`.

use super::text::Column;
use super::{Done, Shell, flag, seconds};
use bifro_api_types::bans::{Ban, BanKind, BanQuery, BansQuery, NewBan, route};
use bifro_api_types::request::{Body, Query};
use clap::{Args, Subcommand};
use serde_json::json;

const BANS: &[Column<Ban>] = &[
    ("TENANT", |row| json!(row.tenant)),
    ("KIND", |row| json!(row.kind)),
    ("VALUE", |row| json!(row.value)),
    ("UNTIL", |row| json!(row.until)),
    ("BY", |row| json!(row.created_by)),
    ("REASON", |row| json!(row.reason)),
];

#[derive(Debug, Args)]
pub(crate) struct BanArgs {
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
    /// A user, without its tenant. For the login TENANT/NAME, write --tenant TENANT --user NAME.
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

impl Whom {
    fn kind_and_value(&self) -> (BanKind, String) {
        let kinds = [(BanKind::ClientId, &self.client), (BanKind::User, &self.user), (BanKind::Address, &self.address)];
        kinds.into_iter().find_map(|(kind, value)| Some((kind, value.clone()?))).expect("clap requires one")
    }
}

impl BanArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let tenant = self.tenant.clone();
        match &self.command {
            None | Some(BanCommand::List) => shell.list(route::ListBans, BansQuery { tenant }, None, BANS),
            Some(BanCommand::Add { whom, duration, until, reason }) => {
                let ((kind, value), until) =
                    (whom.kind_and_value(), until.as_deref().map(|text| flag("until", text)).transpose()?);
                let ban = NewBan { tenant, kind, value, until, duration_s: *duration, reason: reason.clone() };
                shell.change(route::AddBan, Body(ban), "bans added")
            }
            Some(BanCommand::Remove(whom)) => {
                let (kind, value) = whom.kind_and_value();
                shell.change(route::RemoveBan, Query(BanQuery { tenant, kind, value }), "bans removed")
            }
        }
    }
}
