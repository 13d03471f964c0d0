//! The kind `postgres`: each record takes effect exactly once, as a new row or as an update.
//!
//! A transaction locks and advances a [position](positions), and writes the rows that are above its old value. So a
//! batch may be sent any number of times, also by two readers at once.

mod column;
pub(crate) mod faults;
mod insert;
mod number;
mod positions;
pub(crate) mod server;
mod session;
mod table;
mod time;
mod url;
mod writer;

use crate::{Attempt, ConfigError, Context, Fault, Record, Sink, Target};
use bifro_api_types::connectors::ConnectorConfig;
use column::Column;
use futures_util::future::BoxFuture;
use server::Server;
use std::sync::Arc;
use std::time::Duration;
use writer::Writer;

const DEFAULT_TABLE: &str = "mqtt_messages";

/// Name, type and template.
type Columns = [(&'static str, &'static str, &'static str)];

const DEFAULT_COLUMNS: &Columns = &[
    ("id", "text NOT NULL", "${id}"),
    ("time", "timestamptz NOT NULL", "${time}"),
    ("tenant", "text NOT NULL", "${tenant}"),
    ("client_id", "text NOT NULL", "${client_id}"),
    ("topic", "text NOT NULL", "${topic}"),
    ("qos", "smallint NOT NULL", "${qos}"),
    ("retain", "boolean NOT NULL", "${retain}"),
    ("payload", "bytea NOT NULL", "${payload}"),
];

const SPARKPLUG_TABLE: &str = "sparkplug_metrics";

const SPARKPLUG_COLUMNS: &Columns = &[
    ("time", "timestamptz NOT NULL", "${item.time}"),
    ("group_id", "text NOT NULL", "${json.group}"),
    ("node", "text NOT NULL", "${json.node}"),
    ("device", "text NOT NULL", "${json.device}"),
    ("name", "text NOT NULL", "${item.name}"),
    ("type", "text NOT NULL", "${item.type}"),
    ("value", "text", "${item.value}"),
    ("number", "float8", "${item.number}"),
    ("message", "text", "${json.message}"),
    ("quality", "text", "${item.quality}"),
    ("untrusted_value", "text", "${item.untrusted_value?}"),
];

/// Further default columns are optional, because the tables that release 0.5 has created lack them.
const REQUIRED_DEFAULT_COLUMNS: usize = 8;

/// PostgreSQL would cut a longer name.
const NAME_BYTES_MAX: usize = 63;

pub(crate) struct Postgres {
    server: Server,
    timeout: Duration,
    /// Quoted for SQL.
    table: String,
    /// The name and the columns of the table, if the connector creates it.
    created: Option<(&'static str, &'static Columns)>,
    /// In an upsert, NULL does not replace a value.
    keeps_old_values: bool,
    columns: Vec<Column>,
    /// The table must have this many of them, from the first on.
    required_columns: usize,
}

pub(crate) fn target(config: &ConnectorConfig) -> Result<Postgres, ConfigError> {
    if config.table.is_none() && !config.columns.is_empty() {
        return Err(ConfigError::new("table", "name the table that has these columns"));
    }
    let default = defaults(config);
    let table = config.table.as_deref().unwrap_or(default.0);
    let table = table.splitn(2, '.').map(|name| quoted("table", name)).collect::<Result<Vec<_>, _>>()?.join(".");
    let column = |name: &str, template: &str| {
        Column::parse(name, template, crate::target::tenant(config), config.upsert.iter().any(|key| key == name))
    };
    let columns: Result<_, _> = templates(config).into_iter().map(|(name, template)| column(name, template)).collect();
    let (server, timeout) = (Server::parse(config)?, crate::target::timeout(config));
    let (created, keeps_old_values) = (config.table.is_none().then_some(default), config.keep_old_values == Some(true));
    let required_columns = if config.columns.is_empty() { REQUIRED_DEFAULT_COLUMNS } else { config.columns.len() };
    let target = Postgres { server, timeout, table, created, keeps_old_values, columns: columns?, required_columns };
    match config.upsert.iter().find(|key| !target.has_column(key)) {
        Some(key) => Err(ConfigError::new("upsert", format!("{key:?} has no template: add it to columns"))),
        None if keeps_old_values && !target.upserts() => Err(ConfigError::new("keep_old_values", "it needs upsert")),
        None if created.is_some() && target.upserts() => Err(ConfigError::new("table", "upsert needs this key")),
        None => Ok(target),
    }
}

fn defaults(config: &ConnectorConfig) -> (&'static str, &'static Columns) {
    if config.is_sparkplug() { (SPARKPLUG_TABLE, SPARKPLUG_COLUMNS) } else { (DEFAULT_TABLE, DEFAULT_COLUMNS) }
}

/// The name and the template of each column.
pub(crate) fn templates(config: &ConnectorConfig) -> Vec<(&str, &str)> {
    if config.columns.is_empty() {
        defaults(config).1.iter().map(|&(name, _, template)| (name, template)).collect()
    } else {
        config.columns.iter().map(|(name, template)| (&**name, &**template)).collect()
    }
}

/// The name in `key` as an SQL identifier.
fn quoted(key: &str, name: &str) -> Result<String, ConfigError> {
    if !(1..=NAME_BYTES_MAX).contains(&name.len()) || name.contains('\0') {
        return Err(ConfigError::new(key, format!("a name must have 1 to {NAME_BYTES_MAX} bytes, and no NUL")));
    }
    Ok(format!("\"{}\"", name.replace('"', "\"\"")))
}

impl Postgres {
    async fn try_rows(&self, records: &[Record<'_>]) -> Result<(), Fault> {
        faults::within(self.timeout, session::probe(self, self.server.connect().await?, records)).await
    }

    fn has_column(&self, name: &str) -> bool {
        self.columns.iter().any(|column| column.name == name)
    }

    fn upserts(&self) -> bool {
        self.columns.iter().any(|column| column.is_key)
    }
}

impl Target for Postgres {
    fn open(self: Arc<Self>, context: Context) -> Box<dyn Sink> {
        Box::new(Writer::new(self, context))
    }

    fn probe(&self) -> Attempt<'_> {
        Box::pin(self.try_rows(&[]))
    }

    fn rehearse<'a>(&'a self, entry: &'a Record<'a>) -> BoxFuture<'a, Option<String>> {
        Box::pin(async { self.try_rows(std::slice::from_ref(entry)).await.err().map(|fault| fault.to_string()) })
    }

    fn sample(&self, entry: &Record<'_>) -> Result<String, String> {
        let lines = self.columns.iter().map(|column| Ok(format!("\n  {} = {}", column.quoted, column.sample(entry)?)));
        Ok(format!("a row of {}:{}", self.table, lines.collect::<Result<String, String>>()?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Decoded;
    use bifro_core::queue::PartitionEntry;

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
            (config("postgres://u@db/d?sslcrl=hunter2", None, &[]), "url: its parameters can be"),
            (config("postgres://db/d", None, &[]), "user: "),
            (config(&format!("{url}?sslmode=hunter2"), None, &[]), "url: sslmode can be"),
            (config(&format!("{url}?sslmode=verify-ca"), None, &[]), "ca_file: "),
            (
                ConnectorConfig { ca_file: Some("f".into()), ..config(&format!("{url}?sslmode=prefer"), None, &[]) },
                "url",
            ),
            (config(url, None, &[("a", "1")]), "table: name the table"),
            (config(&format!("{url}?connect_timeout=hunter2"), None, &[]), "url: the value of connect_timeout"),
            (config(&format!("{url}?sslrootcert=system&sslmode=require"), None, &[]), "url: sslrootcert=system"),
            (ConnectorConfig { upsert: vec!["b".into()], ..config(url, Some("t"), &[("a", "1")]) }, "upsert: "),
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
        assert_eq!(target.sample(&Decoded::new(PartitionEntry::new("it's", &[0, 255])).whole()).unwrap(), expected);
    }
}
