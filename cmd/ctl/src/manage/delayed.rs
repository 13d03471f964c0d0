//! `bifroctl delayed`.

use super::messages::delete_matching;
use super::text::Column;
use super::{Done, Shell, refuse_flag};
use crate::error::CtlError;
use bifro_api_types::delayed::{Delayed, IdQuery, route};
use bifro_api_types::request::Query;
use bifro_api_types::retained::{DeleteQuery, FilterQuery};
use clap::{Args, Subcommand};
use serde_json::json;

const COLUMNS: &[Column<Delayed>] = &[
    ("ID", |row| json!(row.id)),
    ("DUE", |row| json!(row.due_at)),
    ("TOPIC", |row| json!(row.message.topic)),
    ("QOS", |row| json!(row.message.qos)),
    ("BYTES", |row| json!(row.message.payload_bytes)),
    ("CLIENT", |row| json!(row.client_id)),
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
    /// Stop after so many.
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
}

#[derive(Debug, Subcommand)]
enum DelayedCommand {
    /// Cancel one message, or with --filter all that match.
    Cancel {
        /// The id from the list.
        id: Option<String>,
        /// With --filter: cancel them. Without this they are only counted.
        #[arg(long)]
        yes: bool,
    },
}

impl DelayedArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let (tenant, limit) = (self.tenant.clone(), self.limit);
        refuse_flag("limit", self.command.is_some() && limit.is_some())?;
        match (&self.command, self.filter.clone()) {
            (None, filter) => shell.list(route::ListDelayed, FilterQuery { tenant, filter }, limit, COLUMNS),
            (Some(DelayedCommand::Cancel { id: Some(id), .. }), None) => {
                shell.change(route::CancelDelayed, Query(IdQuery { tenant, id: id.clone() }), "messages cancelled")
            }
            (Some(DelayedCommand::Cancel { id: None, yes }), Some(filter)) => {
                let query = DeleteQuery { tenant, filter, dry_run: Some(!yes), cursor: None };
                delete_matching(shell, route::CancelMatching, &query, "cancelled")
            }
            _ => Err(CtlError::Usage("give an id, or --filter instead".to_owned())),
        }
    }
}
