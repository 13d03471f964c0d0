//! The transactions on one connection: creating the tables, and writing batches.

use super::insert::{Insert, Rows};
use super::positions::{self, Positions};
use super::server::Connection;
use super::table::Table;
use super::{Postgres, faults};
use crate::{Fault, Record};
use futures_util::future::{join, join3, join4};
use std::time::{Duration, Instant};
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error};

/// The advisory lock under which tables are created: "bifro" in ASCII. `IF NOT EXISTS` alone fails in a race.
const CREATION_LOCK: i64 = 0x62_69_66_72_6f;

/// How long the types of the columns are taken as known.
const FIT_AGE_MAX: Duration = Duration::from_secs(5);

/// A connection on which the tables exist.
pub(super) struct Session {
    connection: Connection,
    insert: Insert,
    fitted_at: Instant,
    /// The server has refused rows of the last write, so the next write does not try all rows at once.
    expects_errors: bool,
}

/// What a transaction has done with the first `count` records.
pub(super) struct Written {
    pub(super) count: usize,
    /// The position before it.
    pub(super) previous: i64,
    /// Indexes of records, with the reasons.
    pub(super) refused: Vec<(usize, String)>,
    /// New rows, if the server has counted them. A trigger may take a row.
    pub(super) inserted: Option<u64>,
}

/// The end of a transaction that has tried the rows one by one.
enum Sifted {
    Committed(Written),
    /// It was rolled back, because the record at this index may not be to blame for its fault.
    Doubt(usize, Fault),
}

/// Begins a transaction. Its settings are local, so that they do not reach other users of a pooler.
///
/// The server ends it if the reader falls silent, and never waits for the reader to take notices. The commit is
/// durable: only `off` is replaced, because the other values of `synchronous_commit` all wait for the disk.
fn begin(target: &Postgres) -> String {
    let (seconds, half_ms) = (target.timeout.as_secs(), target.timeout.as_millis() / 2);
    format!(
        "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL client_min_messages = error;
         SET LOCAL statement_timeout = '{seconds}s'; SET LOCAL lock_timeout = {half_ms};
         SET LOCAL idle_in_transaction_session_timeout = '{seconds}s';
         SET LOCAL tcp_keepalives_idle = {seconds}; SET LOCAL tcp_keepalives_interval = 1;
         SELECT set_config('synchronous_commit', 'on', true) WHERE current_setting('synchronous_commit') = 'off'"
    )
}

/// Looks first, because `IF NOT EXISTS` needs the right to create even if the table exists.
async fn create(client: &Client, table: &str, columns: &str) -> Result<(), Error> {
    if client.query_typed_one("SELECT to_regclass($1) IS NOT NULL", &[(&table, Type::TEXT)]).await?.get(0) {
        return Ok(());
    }
    let sql = format!("SELECT pg_advisory_xact_lock({CREATION_LOCK}); CREATE TABLE IF NOT EXISTS {table} ({columns})");
    client.batch_execute(&sql).await
}

fn last_number(records: &[Record<'_>]) -> i64 {
    records.last().map_or(-1, |record| record.id.number.cast_signed())
}

/// Does all that a write does, and takes it back.
pub(super) async fn probe(target: &Postgres, connection: Connection, records: &[Record<'_>]) -> Result<(), Fault> {
    let session = Session::begin(target, connection).await?;
    // With its own incarnation, a record that was already written would not be tried.
    let (client, mut rows) = (&session.connection.client, session.insert.rows(target, records));
    "trial".clone_into(&mut rows.incarnation);
    session.positions().advance(&rows.incarnation, last_number(records)).await.map_err(faults::of)?;
    let errors = if records.is_empty() { Vec::new() } else { session.insert.sift(client, &rows).await? };
    client.batch_execute("ROLLBACK").await.map_err(faults::of)?;
    let unrendered = rows.refused.pop().map(|(_, reason)| Fault::Bad(reason));
    unrendered.or_else(|| errors.first().map(|error| error.fault(target))).map_or(Ok(()), Err)
}

impl Session {
    pub(super) async fn open(target: &Postgres, connection: Connection) -> Result<Self, Fault> {
        let session = Self::begin(target, connection).await?;
        session.connection.client.batch_execute("COMMIT").await.map_err(faults::of)?;
        Ok(session)
    }

    /// Creates what is missing, in a transaction that stays open.
    async fn begin(target: &Postgres, connection: Connection) -> Result<Self, Fault> {
        let client = &connection.client;
        client.batch_execute(&begin(target)).await.map_err(faults::of)?;
        create(client, positions::TABLE, positions::COLUMNS).await.map_err(faults::of)?;
        if let Some((table, columns)) = target.created {
            let columns = Vec::from_iter(columns.iter().map(|(name, type_name, _)| format!("{name} {type_name}")));
            create(client, table, &columns.join(", ")).await.map_err(faults::of)?;
        }
        let insert = Insert::fit(client, target, Table::describe(client, target).await?).await?;
        Ok(Self { connection, insert, fitted_at: Instant::now(), expects_errors: false })
    }

    pub(super) fn is_open(&self) -> bool {
        !self.connection.client.is_closed()
    }

    pub(super) fn positions(&self) -> Positions<'_> {
        Positions { client: &self.connection.client, table_name: &self.insert.table.name }
    }

    /// Writes whole messages of one incarnation whose numbers rise. After a fault, the session must be dropped.
    pub(super) async fn write(&mut self, target: &Postgres, mut records: &[Record<'_>]) -> Result<Written, Fault> {
        loop {
            let rows = self.insert.rows(target, records);
            // Before a record becomes a dead letter, make sure that a change of the table is not the cause.
            let may_refuse = self.expects_errors || !rows.refused.is_empty();
            if (may_refuse || self.fitted_at.elapsed() > FIT_AGE_MAX) && self.refit(target).await? {
                continue;
            }
            if !self.expects_errors {
                match self.write_all(target, records, rows).await {
                    Err(error) if faults::may_blame_row(&error) => self.expects_errors = true,
                    written => return written.map_err(faults::of),
                }
                continue;
            }
            match self.sift(target, records, rows).await? {
                Sifted::Committed(written) => return Ok(written),
                Sifted::Doubt(at, fault) => match records.partition_point(|it| it.id.number < records[at].id.number) {
                    0 => return Err(fault),
                    before => records = &records[..before],
                },
            }
        }
    }

    /// Returns whether the table has changed.
    async fn refit(&mut self, target: &Postgres) -> Result<bool, Fault> {
        let table = Table::describe(&self.connection.client, target).await?;
        let has_changed = table != self.insert.table;
        if has_changed {
            self.insert = Insert::fit(&self.connection.client, target, table).await?;
        }
        self.fitted_at = Instant::now();
        Ok(has_changed)
    }

    /// Sends the whole transaction at once. So the server does not wait for the reader while the position is locked.
    async fn write_all(&self, target: &Postgres, records: &[Record<'_>], rows: Rows<'_>) -> Result<Written, Error> {
        let (client, positions, begin) = (&self.connection.client, self.positions(), begin(target));
        let (begun, previous, inserted, committed) = join4(
            client.batch_execute(&begin),
            positions.advance(&rows.incarnation, last_number(records)),
            self.insert.write(client, &rows),
            self.commit(records, &rows),
        )
        .await;
        let (previous, inserted) = (begun.and(previous)?, inserted?);
        committed.map(|()| Written { count: records.len(), previous, refused: rows.refused, inserted })
    }

    /// An error that the table can have caused is blamed on its records only if most rows behind them pass. So a few
    /// late rows do not turn a backlog into dead letters when the partition for a new month is missing.
    async fn sift(&mut self, target: &Postgres, records: &[Record<'_>], mut rows: Rows<'_>) -> Result<Sifted, Fault> {
        let (client, positions, begin) = (&self.connection.client, self.positions(), begin(target));
        let advance = positions.advance(&rows.incarnation, last_number(records));
        let (begun, previous, errors) =
            join3(client.batch_execute(&begin), advance, self.insert.sift(client, &rows)).await;
        let (previous, errors) = (begun.and(previous).map_err(faults::of)?, errors?);
        let mut doubts = Vec::new();
        for error in errors.iter().filter(|error| error.place < records.len()) {
            let fault = error.fault(target);
            rows.refused.push((error.place, fault.to_string()));
            doubts.extend((!matches!(fault, Fault::Bad(_))).then_some((error.place, fault)));
        }
        if let Some((first, fault)) = doubts.first().cloned()
            && records.len() - first <= doubts.len() + rows.refused.iter().filter(|(at, _)| *at >= first).count()
        {
            client.batch_execute("ROLLBACK").await.map_err(faults::of)?;
            return Ok(Sifted::Doubt(first, fault));
        }
        self.commit(records, &rows).await.map_err(faults::of)?;
        self.expects_errors = !errors.is_empty();
        Ok(Sifted::Committed(Written { count: records.len(), previous, refused: rows.refused, inserted: None }))
    }

    /// After an error, `COMMIT` rolls back.
    async fn commit(&self, records: &[Record<'_>], rows: &Rows<'_>) -> Result<(), Error> {
        let (positions, ids) = (self.positions(), rows.refused.iter().map(|(at, _)| records[*at].id));
        let refused = ids.map(|id| (id.to_string(), id.number.cast_signed())).unzip();
        let (remembered, committed) =
            join(positions.remember(&rows.incarnation, refused), self.connection.client.batch_execute("COMMIT")).await;
        remembered.and(committed)
    }
}
