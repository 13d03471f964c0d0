//! The kind `postgres`: each entry becomes exactly one row.
//!
//! The table `bifro_positions` has the highest entry number that was written, for each target table and incarnation.
//! One statement locks and advances that position, and inserts the rows that are above its old value. So a batch may be
//! sent any number of times, also by two readers at once.

mod column;
mod faults;
mod insert;
mod server;
mod session;
mod time;

use crate::{ConfigError, Context, Fault, Sink, Target};
use bifro_api_types::connectors::ConnectorConfig;
use bifro_core::queue::PartitionEntry;
use column::Column;
use futures_util::future::BoxFuture;
use server::Server;
use session::Session;
use std::sync::Arc;
use std::time::Duration;

const DEFAULT_TABLE: &str = "mqtt_messages";

/// Name, type and template.
const DEFAULT_COLUMNS: [(&str, &str, &str); 8] = [
    ("id", "text", "${id}"),
    ("time", "timestamptz", "${time}"),
    ("tenant", "text", "${tenant}"),
    ("client_id", "text", "${client_id}"),
    ("topic", "text", "${topic}"),
    ("qos", "smallint", "${qos}"),
    ("retain", "boolean", "${retain}"),
    ("payload", "bytea", "${payload}"),
];

/// PostgreSQL would cut a longer name.
const NAME_BYTES_MAX: usize = 63;

/// Rows of one transaction at most.
const ROWS_MAX: usize = 8_192;

struct Postgres {
    server: Server,
    timeout: Duration,
    /// Quoted for SQL.
    table: String,
    creates_table: bool,
    columns: Vec<Column>,
}

pub(crate) fn target(config: &ConnectorConfig) -> Result<Arc<dyn Target>, ConfigError> {
    if config.table.is_none() && !config.columns.is_empty() {
        return Err(ConfigError::new("table", "name the table that has these columns"));
    }
    let table = config.table.as_deref().unwrap_or(DEFAULT_TABLE);
    let table = table.splitn(2, '.').map(|name| quoted("table", name)).collect::<Result<Vec<_>, _>>()?.join(".");
    let column = |name: &str, template: &str| Column::parse(name, template, crate::target::tenant(config));
    let columns: Result<_, _> = if config.columns.is_empty() {
        DEFAULT_COLUMNS.iter().map(|(name, _, template)| column(name, template)).collect()
    } else {
        config.columns.iter().map(|(name, template)| column(name, template)).collect()
    };
    let (server, timeout) = (Server::parse(config)?, crate::target::timeout(config));
    Ok(Arc::new(Postgres { server, timeout, table, creates_table: config.table.is_none(), columns: columns? }))
}

/// The name in `key` as an SQL identifier.
fn quoted(key: &str, name: &str) -> Result<String, ConfigError> {
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.contains('\0') {
        return Err(ConfigError::new(key, format!("a name must have 1 to {NAME_BYTES_MAX} bytes, and no NUL")));
    }
    Ok(format!("\"{}\"", name.replace('"', "\"\"")))
}

impl Postgres {
    async fn try_rows(&self, entries: &[PartitionEntry<'_>]) -> Result<(), Fault> {
        tokio::time::timeout(self.timeout, session::probe(self, entries)).await.map_err(|_| self.silence())?
    }

    fn silence(&self) -> Fault {
        let seconds = self.timeout.as_secs();
        Fault::passing(format!("PostgreSQL has not answered in {seconds} s: check the server and the network"))
    }
}

impl Target for Postgres {
    fn open(self: Arc<Self>, context: Context) -> Box<dyn Sink> {
        Box::new(Writer { target: self, context, session: None, rows_max: ROWS_MAX })
    }

    fn probe(&self) -> BoxFuture<'_, Result<(), Fault>> {
        Box::pin(self.try_rows(&[]))
    }

    fn rehearse<'a>(&'a self, entry: &'a PartitionEntry<'a>) -> BoxFuture<'a, Option<String>> {
        Box::pin(async { self.try_rows(std::slice::from_ref(entry)).await.err().map(|fault| fault.to_string()) })
    }

    fn sample(&self, entry: &PartitionEntry<'_>) -> Result<String, String> {
        let lines = self.columns.iter().map(|column| Ok(format!("\n  {} = {}", column.quoted, column.sample(entry)?)));
        Ok(format!("a row of {}:{}", self.table, lines.collect::<Result<String, String>>()?))
    }
}

struct Writer {
    target: Arc<Postgres>,
    context: Context,
    session: Option<Session>,
    /// Shrinks while writes take too long, so that a slow server or network still makes progress.
    rows_max: usize,
}

impl Writer {
    async fn write_run(&mut self, entries: &[PartitionEntry<'_>]) -> Result<usize, Fault> {
        let mut session = match self.session.take().filter(Session::is_open) {
            Some(session) => session,
            None => Session::open(&self.target).await?,
        };
        let rows_max = self.rows_max;
        // This stays if the write does not end well.
        self.rows_max = entries.len().div_ceil(2);
        let written = session.write(&self.target, &self.context, entries).await;
        if let Ok(_) | Err(Fault::Bad(_) | Fault::BadAmong(_)) = written {
            (self.session, self.rows_max) = (Some(session), ROWS_MAX.min(2 * rows_max));
        }
        written
    }
}

impl Sink for Writer {
    fn write<'a>(&'a mut self, entries: &'a [PartitionEntry<'a>]) -> BoxFuture<'a, Result<usize, Fault>> {
        // One position must cover all rows. After a restore, a batch may have several incarnations and repeated ids.
        let rises = |a: &PartitionEntry<'_>, b: &PartitionEntry<'_>| {
            a.id.incarnation == b.id.incarnation && a.id.number < b.id.number
        };
        let run = entries[..entries.len().min(self.rows_max)].chunk_by(rises).next().unwrap_or_default();
        Box::pin(async move {
            tokio::time::timeout(self.target.timeout, self.write_run(run)).await.map_err(|_| self.target.silence())?
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn config(url: &str, table: Option<&str>, columns: &[(&str, &str)]) -> ConnectorConfig {
        let columns = columns.iter().map(|&(name, template)| (name.into(), template.into())).collect();
        ConnectorConfig { url: url.into(), table: table.map(Into::into), columns, ..ConnectorConfig::default() }
    }

    #[test]
    fn a_wrong_key_is_named_without_the_password() {
        let url = "postgres://u:hunter2@db/d";
        for (config, expected) in [
            (config("host=db user=u password=hunter2", None, &[]), "url: write it as"),
            (config("postgres://u:x@hunter2@db/d", None, &[]), "url: write it as"),
            (config("postgres://u:x@hunter2/y@db/d", None, &[]), "url: write it as"),
            (config("postgres://u:hunter2@db:x/d", None, &[]), "url: write it as"),
            (config("postgres://u@db/d?password=hunter2", None, &[]), "url: its parameters can be"),
            (config("postgres://db/d", None, &[]), "user: "),
            (config(&format!("{url}?sslmode=hunter2"), None, &[]), "url: sslmode can be"),
            (config(&format!("{url}?sslmode=verify-ca"), None, &[]), "ca_file: "),
            (
                ConnectorConfig { ca_file: Some("f".into()), ..config(&format!("{url}?sslmode=prefer"), None, &[]) },
                "url",
            ),
            (config(url, None, &[("a", "1")]), "table: name the table"),
            (config(url, Some("s."), &[]), "table: a name must have"),
            (config(url, Some("t"), &[("a", "${nothing}")]), "columns.a: "),
        ] {
            let error = target(&config).err().expect(expected).to_string();
            assert!(error.starts_with(expected) && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn a_sample_shows_each_column() {
        let columns = [("a\"b", "${topic}"), ("none", "${topic.2?}"), ("raw", "${payload}")];
        let target = target(&config("postgresql://u@db/d", Some("s.T"), &columns)).unwrap();
        let expected = "a row of \"s\".\"T\":\n  \"a\"\"b\" = 'it''s'\n  \"none\" = NULL\n  \"raw\" = '\\x00ff'";
        assert_eq!(target.sample(&PartitionEntry::new("it's", &[0, 255])).unwrap(), expected);
    }
}
