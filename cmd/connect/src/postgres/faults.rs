//! Which kind of fault an error of the server or of the connection is.

use crate::Fault;
use std::error::Error as _;
use tokio_postgres::Error;
use tokio_postgres::error::DbError;

/// The fault for an error that no entry has caused.
pub(super) fn of(error: Error) -> Fault {
    let Some(answer) = error.as_db_error() else { return of_connection(&error) };
    let remedy = match answer.code().code() {
        // Too many connections, no memory, a lock, and a transaction that was idle for too long.
        "53300" | "53200" | "55P03" | "25P03" => return Fault::passing(text(answer)),
        // A broken connection, a conflict between transactions, and a server that starts, stops or cancels.
        code if matches!(class(answer), "08" | "40" | "57") && code != "08004" => return Fault::passing(text(answer)),
        "28000" | "28P01" => "check the user, the password and pg_hba.conf",
        "3D000" => "create the database, or correct url",
        "3F000" | "42P01" => "create the table, or correct the key table",
        "42501" => "grant INSERT on the table; bifro_positions needs SELECT, INSERT and UPDATE, or must be creatable",
        "25006" => "url must name a primary server that accepts writes",
        "53100" => "make room on the server's disk",
        "23514" => "create the partition, or a default partition",
        _ => "repair the database, or correct the keys table and columns",
    };
    Fault::Standing(format!("{}: {remedy}", text(answer)))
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

/// Whether the values of a row can have caused this answer to an insert.
pub(super) fn blames_row(answer: &DbError) -> bool {
    match answer.code().code() {
        _ if answer.table() == Some("bifro_positions") => false,
        // A sequence is used up.
        "2200H" => false,
        // Without a constraint, the table has no partition for the row.
        "23514" => answer.constraint().is_some(),
        // A value is too large for an index, unless the server has run out of transaction ids.
        "54000" => !answer.routine().is_some_and(|routine| routine.starts_with("GetNew")),
        // A value is nested too deeply, or a trigger has raised an exception.
        "54001" | "P0001" => true,
        // Data, constraints, and the check option of a view.
        _ => matches!(class(answer), "22" | "23" | "44"),
    }
}

/// Some types, such as tsvector and those of PostGIS, refuse a value with a code that also has other meanings.
pub(super) fn may_blame_value(answer: &DbError) -> bool {
    matches!(answer.code().code(), "42601" | "XX000")
}

fn class(answer: &DbError) -> &str {
    answer.code().code().get(..2).unwrap_or_default()
}

pub(super) fn text(answer: &DbError) -> String {
    format!("PostgreSQL: {} (SQLSTATE {})", answer.message(), answer.code().code())
}
