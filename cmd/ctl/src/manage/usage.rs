//! `bifroctl usage`.

use super::text::Column;
use super::{Done, Shell, refuse_flag};
use bifro_api_types::request::{Paged, Paging, Query};
use bifro_api_types::usage::{Usage, UsageQuery, route};
use clap::Args;
use serde_json::json;

const USAGE: &[Column<Usage>] = &[
    ("DAY", |row| json!(row.day)),
    ("TENANT", |row| json!(row.tenant)),
    ("RECEIVED", |row| json!(row.messages_received)),
    ("SENT", |row| json!(row.messages_sent)),
    ("BYTES RECEIVED", |row| json!(row.bytes_received)),
    ("BYTES SENT", |row| json!(row.bytes_sent)),
    ("CONNECTION SECONDS", |row| json!(row.connection_seconds)),
    ("STORED BYTE SECONDS", |row| json!(row.stored_byte_seconds)),
];

#[derive(Debug, Args)]
pub(crate) struct UsageArgs {
    /// Only this tenant. Default: all that the key may see.
    #[arg(long)]
    tenant: Option<String>,
    /// The first day in UTC, such as 2030-01-01.
    #[arg(long)]
    from: Option<String>,
    /// The last day in UTC, such as 2030-01-31.
    #[arg(long)]
    to: Option<String>,
    /// Print CSV.
    #[arg(long)]
    csv: bool,
}

impl UsageArgs {
    pub(super) fn run(&self, shell: &mut Shell<'_, '_>) -> Done {
        let query = UsageQuery { tenant: self.tenant.clone(), from: self.from.clone(), to: self.to.clone() };
        if !self.csv {
            return shell.list(route::ListUsage, query, None, USAGE);
        }
        refuse_flag("json", shell.json)?;
        // A table cannot say which nodes have not answered.
        shell.call(route::ListUsage, Paged(query.clone(), Paging { limit: Some(1), cursor: None }))?;
        shell.print(&shell.endpoint.send(route::ExportUsage, &Query(query))?)
    }
}
