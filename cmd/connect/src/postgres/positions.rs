//! The table `bifro_positions`, which makes a repeated write harmless.
//!
//! It has the number of the last message that was written, for each target table and incarnation. A record that was
//! refused has a row too, with its id in place of the incarnation. Without that row, the record would count as written
//! if it came again: after a crash before its dead letter was stored, or from a backup.

use tokio_postgres::types::Type;
use tokio_postgres::{Client, Error};

pub(super) const TABLE: &str = "bifro_positions";

pub(super) const COLUMNS: &str = "table_name text, incarnation text, number bigint NOT NULL, previous bigint NOT NULL, \
                                  written_at timestamptz NOT NULL, PRIMARY KEY (table_name, incarnation)";

/// The position before this transaction, for the table `$1` and the incarnation `$2`.
pub(super) const PREVIOUS: &str = "SELECT previous FROM bifro_positions WHERE table_name = $1 AND incarnation = $2";

/// How long a refused record is remembered.
const REFUSAL_AGE_MAX: &str = "30 days";

/// The rows about one target table.
pub(super) struct Positions<'a> {
    pub(super) client: &'a Client,
    pub(super) table_name: &'a str,
}

impl Positions<'_> {
    /// Locks and advances a position, and returns its old value. That is a column: `RETURNING` shows new values.
    pub(super) async fn advance(&self, incarnation: &str, number: i64) -> Result<i64, Error> {
        let sql = "INSERT INTO bifro_positions AS stored (table_name, incarnation, number, previous, written_at)
            VALUES ($1, $2, $3, -1, now()) ON CONFLICT (table_name, incarnation)
            DO UPDATE SET previous = stored.number, number = greatest(stored.number, $3), written_at = now()
            RETURNING previous";
        let values = [(&self.table_name as _, Type::TEXT), (&incarnation as _, Type::TEXT), (&number as _, Type::INT8)];
        self.client.query_typed_one(sql, &values).await?.try_get(0)
    }

    /// Stores the ids of refused records, unless their numbers were passed before.
    pub(super) async fn remember(
        &self,
        incarnation: &str,
        (ids, numbers): (Vec<String>, Vec<i64>),
    ) -> Result<(), Error> {
        if ids.is_empty() {
            return Ok(());
        }
        let sql = format!(
            "INSERT INTO bifro_positions (table_name, incarnation, number, previous, written_at)
            SELECT $1, id, number, -1, now() FROM unnest($3, $4) AS refused (id, number) WHERE number > ({PREVIOUS})
            ON CONFLICT DO NOTHING"
        );
        let values = [
            (&self.table_name as _, Type::TEXT),
            (&incarnation as _, Type::TEXT),
            (&ids as _, Type::TEXT_ARRAY),
            (&numbers as _, Type::INT8_ARRAY),
        ];
        self.client.execute_typed(&sql, &values).await.map(drop)
    }

    /// Whether each of these records was refused.
    pub(super) async fn recall(&self, ids: Vec<String>) -> Result<Vec<bool>, Error> {
        let sql = "SELECT EXISTS (SELECT FROM bifro_positions WHERE table_name = $1 AND incarnation = id)
            FROM unnest($2) WITH ORDINALITY AS asked (id, place) ORDER BY place";
        let rows = self.client.query_typed(sql, &[(&self.table_name, Type::TEXT), (&ids, Type::TEXT_ARRAY)]).await?;
        rows.iter().map(|row| row.try_get(0)).collect()
    }

    /// Deletes some old refusals, if the user may delete. It never waits for another writer.
    pub(super) async fn forget(&self, count: usize) -> Result<(), Error> {
        let sql = format!(
            "DO $$ BEGIN
                DELETE FROM bifro_positions WHERE (table_name, incarnation) IN (
                    SELECT table_name, incarnation FROM bifro_positions
                    WHERE incarnation LIKE '%-%' AND written_at < now() - interval '{REFUSAL_AGE_MAX}'
                    LIMIT {count} FOR UPDATE SKIP LOCKED);
            EXCEPTION WHEN insufficient_privilege THEN END $$"
        );
        self.client.batch_execute(&sql).await
    }
}
