//! Prepared queries on PostgreSQL or MySQL, with text for parameters and results. Logins use them.
//!
//! A query takes an idle connection or opens one. So the caller limits the connections by its concurrent queries.

mod mysql;
mod postgres;

use crate::postgres::server::Server as PostgresServer;
use crate::{ConfigError, credentials};
use bifro_api_types::connectors::ConnectorConfig;
use futures_util::future::BoxFuture;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A connection that was idle for longer is not used again, because a firewall may have forgotten it.
const IDLE_MAX: Duration = Duration::from_secs(60);

type Queried = Result<Table, QueryError>;

/// The result of a query.
#[expect(missing_debug_implementations, reason = "it holds password hashes")]
pub struct Table {
    /// The names of the columns, in lower case.
    pub columns: Vec<String>,
    /// `None` is NULL. A boolean is 0 or 1.
    pub rows: Vec<Vec<Option<String>>>,
    /// One for each parameter.
    pub comparisons: Vec<Comparison>,
}

/// How a server compares a parameter with a column.
#[derive(Clone, Debug)]
pub enum Comparison {
    /// Byte by byte.
    Exact,
    /// By the column's collation, which usually ignores case, accents and final blanks.
    Collated,
    /// As a value of this SQL type, which may have several spellings.
    Typed(String),
}

/// Why a query has no result.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    /// A parameter does not fit the type that it is compared with, so no row has it.
    #[error("{0}")]
    Unfit(String),
    /// A row is the cause. Queries with other parameters can succeed.
    #[error("{0}")]
    Value(String),
    /// The server, the network or the query is the cause.
    #[error("{0}")]
    Failed(String),
}

/// The server's own message is left out, because it quotes the value.
fn unfit(state: &str) -> String {
    format!("a value does not fit its SQL type or character set (SQLSTATE {state})")
}

impl QueryError {
    fn not_text(column: &str) -> Self {
        Self::Value(format!("the column {column} is not UTF-8 text, an integer or a boolean: convert it in the query"))
    }

    fn check_parameters(expected: usize, given: usize) -> Result<(), Self> {
        let advice = "write parameters only as ${name}, and not within a string or a comment";
        if expected == given { Ok(()) } else { Err(Self::Failed(advice.to_owned())) }
    }
}

enum Server {
    Postgres(Box<PostgresServer>),
    MySql(Box<mysql::Server>),
}

enum Connection {
    Postgres(Box<postgres::Connection>),
    MySql(mysql::Connection),
}

/// A database and its idle connections.
pub struct Pool {
    server: Server,
    /// The server ends a query after this time. Otherwise queries that wait for a lock would use up its connections.
    timeout: Duration,
    idle: Mutex<Vec<(Instant, Connection)>>,
}

/// Closes the idle connections if a query is given up. After a failover or a firewall's restart all of them are
/// silent, and each would cost another login its whole timeout.
struct Unanswered<'a>(&'a Pool);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        self.0.idle().clear();
    }
}

impl Pool {
    /// Takes the URL, the credentials and the timeout from `config`. It does not connect yet.
    ///
    /// # Errors
    /// The first key that is wrong.
    pub fn new(config: &ConnectorConfig) -> Result<Self, ConfigError> {
        credentials::check(config)?;
        let server = match config.url.split_once("://") {
            Some(("postgres" | "postgresql", _)) => Server::Postgres(PostgresServer::parse(config)?.into()),
            Some(("mysql" | "mariadb", _)) => Server::MySql(mysql::Server::parse(config)?.into()),
            _ => return Err(ConfigError::new("url", "it must begin with postgres://, mysql:// or mariadb://")),
        };
        Ok(Self { server, timeout: crate::target::timeout(config), idle: Mutex::default() })
    }

    /// How a query writes its parameter with this number, counted from 1.
    pub fn parameter(&self, number: usize) -> String {
        match self.server {
            Server::Postgres(_) => format!("${number}"),
            Server::MySql(_) => "?".to_owned(),
        }
    }

    /// As [`Self::parameter`], for a value that no collation applies to.
    pub fn exact_parameter(&self, number: usize) -> String {
        match self.server {
            Server::Postgres(_) => self.parameter(number),
            Server::MySql(_) => "CAST(? AS BINARY)".to_owned(),
        }
    }

    /// Whether the server writes `value` in the same way, as a value of the type in a [`Comparison::Typed`]. A type
    /// that ignores case but keeps it, `citext`, has its usual spelling in lower case.
    ///
    /// # Errors
    /// As [`Self::query`].
    pub async fn is_usual_spelling(&self, kind: &str, value: &str) -> Result<bool, QueryError> {
        let function = if kind.ends_with("\"citext\"") { "lower" } else { "" };
        let table = self.query(&format!("SELECT {function}($1::{kind}::text)"), &[Some(value)], 1).await?;
        Ok(table.rows.iter().flatten().any(|cell| cell.as_deref() == Some(value)))
    }

    /// The hosts that are reached over a network without TLS, or without a check of their certificates.
    pub fn unverified_hosts(&self) -> Vec<String> {
        match &self.server {
            Server::Postgres(server) => server.unverified_hosts(),
            Server::MySql(server) => Vec::from_iter(server.unverified_host()),
        }
    }

    /// Returns the first `rows_max` rows. The query may run twice. Dropping the future closes its connection.
    ///
    /// The future is boxed, because each crate that awaits it would otherwise compile both database drivers again.
    pub fn query<'a>(&'a self, sql: &'a str, values: &'a [Option<&str>], rows_max: usize) -> BoxFuture<'a, Queried> {
        Box::pin(self.run(sql, values, rows_max))
    }

    async fn run(&self, sql: &str, values: &[Option<&str>], rows_max: usize) -> Queried {
        let mut idle = self.take_idle();
        loop {
            let (mut connection, is_new) = match idle.take() {
                Some(connection) => (connection, false),
                None => (Box::pin(self.connect()).await?, true),
            };
            let unanswered = Unanswered(self);
            let result = match &mut connection {
                Connection::Postgres(connection) => connection.query(sql, values, rows_max).await,
                Connection::MySql(connection) => connection.query(sql, values, rows_max).await,
            };
            std::mem::forget(unanswered);
            match result {
                // The server may have restarted, or a table has changed since the query was prepared.
                Err(QueryError::Failed(_)) if !is_new => continue,
                Err(QueryError::Failed(_)) => {}
                Ok(_) | Err(QueryError::Unfit(_) | QueryError::Value(_)) => {
                    self.idle().push((Instant::now(), connection))
                }
            }
            return result;
        }
    }

    async fn connect(&self) -> Result<Connection, QueryError> {
        Ok(match &self.server {
            Server::Postgres(server) => Connection::Postgres(postgres::connect(server, self.timeout).await?.into()),
            Server::MySql(server) => Connection::MySql(server.connect(self.timeout).await?),
        })
    }

    fn take_idle(&self) -> Option<Connection> {
        let (mut idle, now) = (self.idle(), Instant::now());
        idle.retain(|(since, _)| now - *since < IDLE_MAX);
        idle.pop().map(|(_, connection)| connection)
    }

    fn idle(&self) -> MutexGuard<'_, Vec<(Instant, Connection)>> {
        self.idle.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
