//! Queries on PostgreSQL.
//!
//! A pooler may give each transaction to another server process, which other applications use too. So the timeout and
//! the statement of a query end with its transaction.

use super::{Comparison, Queried, QueryError, Table, unfit};
use crate::postgres::{faults, server};
use bytes::BytesMut;
use futures_util::future::join3;
use futures_util::{StreamExt, TryStreamExt};
use std::collections::HashMap;
use std::time::Duration;
use tokio_postgres::types::{Format, FromSql, IsNull, Kind, ToSql, Type, to_sql_checked};
use tokio_postgres::{Column, Error, Row};

type Converted<T> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

pub(super) struct Connection {
    open: server::Connection,
    begin: String,
    shapes: HashMap<String, Shape>,
}

/// What a query takes and returns.
struct Shape {
    parameters: Vec<Type>,
    columns: Vec<String>,
}

pub(super) async fn connect(server: &server::Server, timeout: Duration) -> Result<Connection, QueryError> {
    let open = server.connect().await.map_err(|fault| QueryError::Failed(fault.to_string()))?;
    let begin = format!("BEGIN; SET LOCAL statement_timeout = {}", timeout.as_millis());
    Ok(Connection { open, begin, shapes: HashMap::new() })
}

impl Connection {
    pub(super) async fn query(&mut self, sql: &str, values: &[Option<&str>], rows_max: usize) -> Queried {
        if !self.shapes.contains_key(sql) {
            let shape = self.describe(sql).await?;
            self.shapes.insert(sql.to_owned(), shape);
        }
        let (client, shape) = (&self.open.client, &self.shapes[sql]);
        QueryError::check_parameters(shape.parameters.len(), values.len())?;
        let values = Vec::from_iter(values.iter().map(|value| value.map(Parameter)).zip(shape.parameters.clone()));
        let read = async { client.query_typed_raw(sql, values).await?.take(rows_max).try_collect::<Vec<_>>().await };
        let (begun, rows, ended) = join3(client.batch_execute(&self.begin), read, client.batch_execute("COMMIT")).await;
        let rows = begun.and(rows)?;
        ended?;
        // The table may have changed since the query was described.
        let columns = rows.first().map_or_else(|| shape.columns.clone(), |row| names(row.columns()));
        let comparisons = shape.parameters.iter().map(comparison).collect();
        Ok(Table { columns, rows: rows.iter().map(cells).collect::<Result<_, _>>()?, comparisons })
    }

    /// The library also looks up custom types here. In a query, that lookup would wait behind the unread rows.
    async fn describe(&self, sql: &str) -> Result<Shape, Error> {
        let client = &self.open.client;
        client.batch_execute(&self.begin).await?;
        let statement = client.prepare(sql).await;
        let shape = statement.map(|it| Shape { parameters: it.params().to_vec(), columns: names(it.columns()) });
        client.batch_execute("COMMIT").await.and(shape)
    }
}

fn comparison(of: &Type) -> Comparison {
    let quoted = |name: &str| format!("\"{}\"", name.replace('"', "\"\""));
    match *of {
        Type::TEXT | Type::VARCHAR => Comparison::Exact,
        _ => Comparison::Typed(format!("{}.{}", quoted(of.schema()), quoted(of.name()))),
    }
}

fn names(columns: &[Column]) -> Vec<String> {
    columns.iter().map(|column| column.name().to_lowercase()).collect()
}

fn cells(row: &Row) -> Result<Vec<Option<String>>, QueryError> {
    let cell = |at: usize| match row.try_get::<_, Option<Cell>>(at) {
        Ok(cell) => Ok(cell.map(|Cell(text)| text)),
        Err(_) => Err(QueryError::not_text(row.columns()[at].name())),
    };
    (0..row.len()).map(cell).collect()
}

impl From<Error> for QueryError {
    fn from(error: Error) -> Self {
        // In each language, the context of an error in a parameter has its number, such as `$1`.
        let is_of_parameter = error.as_db_error().and_then(|it| it.where_()).is_some_and(|it| it.contains(" $"));
        match error.as_db_error().map(|answer| (answer.code().code(), answer.message())) {
            Some((state, _)) if state.starts_with("22") && is_of_parameter => Self::Unfit(unfit(state)),
            Some((state, _)) if state.starts_with("22") => Self::Value(unfit(state)),
            Some((state, message)) => Self::Failed(faults::text(state, message)),
            None => Self::Failed(faults::of(error).to_string()),
        }
    }
}

/// The server converts it to the type that the query needs, such as `uuid` or `inet`.
#[derive(Debug)]
struct Parameter<'a>(&'a str);

impl ToSql for Parameter<'_> {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Converted<IsNull> {
        out.extend_from_slice(self.0.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }

    to_sql_checked!();
}

struct Cell(String);

impl FromSql<'_> for Cell {
    fn from_sql(of: &Type, raw: &[u8]) -> Converted<Self> {
        let is_text = <&str as FromSql>::accepts(of) || *of == Type::BYTEA || matches!(of.kind(), Kind::Enum(_));
        Ok(Self(match *of {
            Type::BOOL => u8::from(bool::from_sql(of, raw)?).to_string(),
            Type::INT2 => i16::from_sql(of, raw)?.to_string(),
            Type::INT4 => i32::from_sql(of, raw)?.to_string(),
            Type::INT8 => i64::from_sql(of, raw)?.to_string(),
            // `char(n)` is padded.
            Type::BPCHAR => str::from_utf8(raw)?.trim_end_matches(' ').to_owned(),
            _ if is_text => String::from_sql(of, raw)?,
            _ => return Err("not text".into()),
        }))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}
