//! The transactions on one connection: creating the tables, and writing batches.

use super::insert::{Insert, Rows};
use super::server::Connection;
use super::{DEFAULT_COLUMNS, DEFAULT_TABLE, Postgres, faults};
use crate::{Context, Fault};
use bifro_core::queue::PartitionEntry;
use futures_util::future::join3;
use std::time::{Duration, Instant};
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error};

const POSITION_COLUMNS: &str = "table_name text, incarnation text, number bigint NOT NULL, previous bigint NOT NULL, \
                                written_at timestamptz NOT NULL, PRIMARY KEY (table_name, incarnation)";

/// The advisory lock under which tables are created: "bifro" in ASCII. `IF NOT EXISTS` alone fails in a race.
const CREATION_LOCK: i64 = 0x62_69_66_72_6f;

/// How long the types of the columns are taken as known.
const FIT_AGE_MAX: Duration = Duration::from_secs(5);

/// A connection on which the tables exist.
pub(super) struct Session {
    connection: Connection,
    insert: Insert,
    fitted_at: Instant,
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

/// Does all that a write does, and takes it back.
pub(super) async fn probe(target: &Postgres, entries: &[PartitionEntry<'_>]) -> Result<(), Fault> {
    let Session { connection: Connection { ref client, .. }, ref insert, .. } = Session::begin(target).await?;
    insert.write(client, &insert.rows(target, entries).map_err(Fault::Standing)?).await.map_err(faults::of)?;
    client.batch_execute("ROLLBACK").await.map_err(faults::of)
}

impl Session {
    pub(super) async fn open(target: &Postgres) -> Result<Self, Fault> {
        let session = Self::begin(target).await?;
        session.connection.client.batch_execute("COMMIT").await.map_err(faults::of)?;
        Ok(session)
    }

    /// Connects, and creates what is missing in a transaction that stays open.
    async fn begin(target: &Postgres) -> Result<Self, Fault> {
        let connection = target.server.connect().await?;
        let client = &connection.client;
        client.batch_execute(&begin(target)).await.map_err(faults::of)?;
        create(client, "bifro_positions", POSITION_COLUMNS).await.map_err(faults::of)?;
        if target.creates_table {
            let columns = DEFAULT_COLUMNS.map(|(name, type_name, _)| format!("{name} {type_name} NOT NULL"));
            create(client, DEFAULT_TABLE, &columns.join(", ")).await.map_err(faults::of)?;
        }
        let insert = Insert::fit(client, target, None).await?;
        Ok(Self { connection, insert, fitted_at: Instant::now() })
    }

    pub(super) fn is_open(&self) -> bool {
        !self.connection.client.is_closed()
    }

    /// Writes entries of one incarnation whose numbers rise, up to the first that cannot be rendered.
    pub(super) async fn write(
        &mut self,
        target: &Postgres,
        context: &Context,
        entries: &[PartitionEntry<'_>],
    ) -> Result<usize, Fault> {
        if self.fitted_at.elapsed() > FIT_AGE_MAX {
            self.refit(target, None).await?;
        }
        loop {
            let (fault, null_column) = match self.insert.rows(target, entries) {
                Err(reason) => (Fault::Bad(reason), None),
                Ok(rows) => match self.commit(target, &rows).await {
                    Ok(inserted) => {
                        (context.skipped)((rows.count() as u64).saturating_sub(inserted));
                        return Ok(rows.count());
                    }
                    Err(error) => {
                        let column = error.as_db_error().and_then(|answer| answer.column()).map(str::to_owned);
                        (self.classify(error, &rows).await, column)
                    }
                },
            };
            // Before an entry becomes a dead letter, make sure that a change of the table is not the cause.
            let is_final = matches!((&fault, entries), (Fault::Bad(_), _) | (Fault::BadAmong(_), [_]));
            if !is_final || !self.refit(target, null_column.as_deref()).await? {
                return Err(fault);
            }
        }
    }

    /// Returns whether the statement has changed.
    async fn refit(&mut self, target: &Postgres, null_column: Option<&str>) -> Result<bool, Fault> {
        let insert = Insert::fit(&self.connection.client, target, null_column).await?;
        let has_changed = insert != self.insert;
        (self.insert, self.fitted_at) = (insert, Instant::now());
        Ok(has_changed)
    }

    /// Sends the whole transaction at once. So the server does not wait for the reader while the position is locked.
    /// After an error, `COMMIT` rolls back.
    async fn commit(&self, target: &Postgres, rows: &Rows<'_>) -> Result<u64, Error> {
        let (client, begin) = (&self.connection.client, begin(target));
        let (begun, written, committed) =
            join3(client.batch_execute(&begin), self.insert.write(client, rows), client.batch_execute("COMMIT")).await;
        begun.and(written).and_then(|inserted| committed.map(|()| inserted))
    }

    async fn classify(&self, error: Error, rows: &Rows<'_>) -> Fault {
        let Some(answer) = error.as_db_error() else { return faults::of(error) };
        let is_bad = if faults::may_blame_value(answer) {
            self.insert.convert(&self.connection.client, rows).await.is_err_and(|again| again.code() == error.code())
        } else {
            faults::blames_row(answer)
        };
        if is_bad { Fault::BadAmong(faults::text(answer)) } else { faults::of(error) }
    }
}
