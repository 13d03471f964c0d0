//! `bifroctl delayed`.

use super::messages::delete_matching;
use super::text::Column;
use super::{Done, Shell, refuse_flag};
use crate::error::CtlError;
use bifro_api_types::delayed::{CancelQuery, Delayed, DelayedQuery, IdQuery, route};
use bifro_api_types::request::Query;
use clap::{Args, Subcommand};
use serde_json::json;

const COLUMNS: &[Column<Delayed>] = &[
    ("ID", |row| json!(row.id)),
    ("DUE", |row| json!(row.due_at)),
    ("TOPIC", |row| json!(row.message.topic)),
    ("QOS", |row| json!(row.message.qos)),
    ("BYTES", |row| json!(row.message.payload_bytes)),
    ("CLIENT", |row| json!(row.client_id)),
    ("USER", |row| json!(row.user)),
    ("PAYLOAD", |row| json!(row.message.payload)),
];

#[derive(Debug, Args)]
pub(crate) struct DelayedArgs {
    #[command(subcommand)]
    command: Option<DelayedCommand>,
    /// The tenant. Default: the key's, or `default`.
    #[arg(long, global = true)]
    tenant: Option<String>,
    /// Only topics that this filter matches. Leave out `$delayed/SECONDS/`.
    #[arg(long, global = true)]
    filter: Option<String>,
    /// Only messages that this user has published.
    #[arg(long, global = true)]
    user: Option<String>,
    /// Stop after so many.
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
}

#[derive(Debug, Subcommand)]
enum DelayedCommand {
    /// Cancel one message, or with --filter or --user all that match.
    Cancel {
        /// The id from the list.
        id: Option<String>,
        /// With --filter or --user: cancel them. Without this they are only counted.
        #[arg(long)]
        yes: bool,
    },
}

impl DelayedArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let (tenant, limit) = (self.tenant.clone(), self.limit);
        refuse_flag("limit", self.command.is_some() && limit.is_some())?;
        let (filter, user) = (self.filter.clone(), self.user.clone());
        match (&self.command, filter.is_some() || user.is_some()) {
            (None, _) => shell.list(route::ListDelayed, DelayedQuery { tenant, filter, user }, limit, COLUMNS),
            (Some(DelayedCommand::Cancel { id: Some(id), .. }), false) => {
                shell.change(route::CancelDelayed, Query(IdQuery { tenant, id: id.clone() }), "messages cancelled")
            }
            (Some(DelayedCommand::Cancel { id: None, yes }), true) => {
                let query = CancelQuery { tenant, filter, user, dry_run: Some(!yes), cursor: None };
                let at_cursor = |cursor| Query(CancelQuery { cursor, ..query.clone() });
                delete_matching(shell, route::CancelMatching, at_cursor, "cancelled")
            }
            _ => Err(CtlError::Usage("give an id, or --filter or --user instead".to_owned())),
        }
    }
}
