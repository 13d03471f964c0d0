//! Which kind of fault an error of the server or of the connection is.

use super::Postgres;
use crate::Fault;
use serde::Deserialize;
use std::error::Error as _;
use std::time::Duration;
use tokio_postgres::Error;

/// The errors that a row can cause. A code that ends in 000 stands for its class: data, constraints, the check option
/// of a view, and limits. The others are a trigger's exception, row security, and what some types say about a value.
pub(super) const ROW_CODES: [&str; 8] = ["22000", "23000", "44000", "54000", "P0001", "42501", "42601", "XX000"];

pub(super) const FILL_COLUMN: &str = "add it to columns, or give it a default";

/// How PgBouncer words a refused login. All its errors have the code of a protocol violation.
const POOLER_REFUSALS: [&str; 6] =
    ["authentication failed", "no such", "not allowed", "login rejected", "SSL required", "unsupported startup"];

/// The error of one row. A name that the server does not give is empty.
#[derive(Deserialize)]
pub(super) struct RowError {
    /// The index of the record.
    pub(super) place: usize,
    code: String,
    message: String,
    constraint: String,
    column: String,
    /// The index of a column whose value does not fit its type.
    culprit: Option<usize>,
}

impl RowError {
    /// A bad record, or a standing fault if the table can be the cause as well.
    pub(super) fn fault(&self, target: &Postgres) -> Fault {
        let text = text(&self.code, &self.message);
        let culprit = self.culprit.and_then(|at| target.columns.get(at)).filter(|_| self.code != "42501");
        if let Some(column) = culprit {
            return Fault::Bad(format!("column {}: {text}", column.quoted));
        }
        let is_doubtful = match &*self.code {
            // Without a constraint, the table has no partition for the row.
            "23514" => self.constraint.is_empty(),
            "23502" => !target.has_column(&self.column),
            // A sequence is used up, a permission is missing, or the server or a trigger has a bug.
            code => matches!(code, "2200H" | "42501" | "42601") || code.starts_with("XX"),
        };
        if is_doubtful { of_answer(&self.code, &self.message) } else { Fault::Bad(text) }
    }
}

/// Whether it is worth trying the rows of a failed write one by one.
pub(super) fn may_blame_row(error: &Error) -> bool {
    error.code().is_some_and(|code| ROW_CODES.iter().any(|it| code.code().starts_with(it.trim_end_matches("000"))))
}

pub(super) async fn within<T>(time: Duration, work: impl Future<Output = Result<T, Fault>>) -> Result<T, Fault> {
    let silence =
        |_| Fault::passing(format!("PostgreSQL has not answered in {time:.0?}: check the server and the network"));
    tokio::time::timeout(time, work).await.map_err(silence)?
}

/// The fault for an error that no record has caused.
pub(crate) fn of(error: Error) -> Fault {
    error
        .as_db_error()
        .map_or_else(|| of_connection(&error), |answer| of_answer(answer.code().code(), answer.message()))
}

fn of_answer(code: &str, message: &str) -> Fault {
    let text = text(code, message);
    let remedy = match code {
        "08P01" if POOLER_REFUSALS.iter().any(|words| message.contains(words)) => {
            "check url, the user and the password against the pooler's settings"
        }
        // Too many connections, no memory, a lock, and a transaction that was idle for too long.
        "53300" | "53200" | "55P03" | "25P03" => return Fault::passing(text),
        // A broken connection, a conflict between transactions, and a server that starts, stops or cancels.
        _ if matches!(code.get(..2), Some("08" | "40" | "57")) && code != "08004" => return Fault::passing(text),
        "28000" | "28P01" => "check the user, the password and pg_hba.conf",
        "3D000" => "create the database, or correct url",
        "3F000" | "42P01" => "create the table, or correct the key table",
        "42501" => "grant INSERT; upsert and bifro_positions also need SELECT and UPDATE; a missing table needs CREATE",
        "42P10" => "create a unique index on the columns of upsert",
        "23502" => FILL_COLUMN,
        "25006" => "url must name a primary server that accepts writes",
        "53100" => "make room on the server's disk",
        "23514" => "create the partition, or a default partition",
        _ => "repair the database, or correct the keys table and columns",
    };
    Fault::Standing(format!("{text}: {remedy}"))
}

fn of_connection(error: &Error) -> Fault {
    let text = error.source().map_or_else(|| error.to_string(), |cause| format!("{error}: {cause}"));
    let io = error.source().and_then(|cause| cause.downcast_ref::<std::io::Error>());
    if error.is_closed() || io.is_some_and(|io| !io.get_ref().is_some_and(|inner| inner.is::<rustls::Error>())) {
        Fault::passing(format!("PostgreSQL: {text}: check the server and the network"))
    } else {
        Fault::Standing(format!("PostgreSQL: {text}: check url, its sslmode, the password and the certificates"))
    }
}

pub(crate) fn text(code: &str, message: &str) -> String {
    format!("PostgreSQL: {message} (SQLSTATE {code})")
}
