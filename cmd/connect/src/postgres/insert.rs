//! The statements that write a batch, made to fit the table as it is now.
//!
//! Each column travels as one parameter, an array of byte strings. The server converts them to the column's type.
//! No statement is prepared under a name, so a pooler may give each transaction to another server process.

use super::Postgres;
use super::column::{Cell, Column, Form};
use super::faults::{self, RowError};
use super::positions::PREVIOUS;
use super::table::Table;
use crate::{Decoded, Fault, Record};
use bifro_core::queue::PartitionEntry;
use futures_util::future::join;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error};

/// A time of receipt with as many digits as real ones have.
const TRIAL_TIME_US: u64 = 1_800_000_000_000_000;

/// Records as parameters.
#[derive(Default)]
pub(super) struct Rows<'a> {
    pub(super) incarnation: String,
    /// For each row, the number of its message and the index of its record.
    numbers: Vec<i64>,
    places: Vec<i64>,
    columns: Vec<Vec<Cell<'a>>>,
    /// The indexes of the records that give no row, with the reasons.
    pub(super) refused: Vec<(usize, String)>,
}

pub(super) struct Insert {
    pub(super) table: Table,
    /// Inserts all new rows.
    bulk: String,
    /// Only converts the values.
    conversion: String,
    /// Declares a cursor over the new rows, for the two loops.
    cursor: String,
    /// One statement cannot update a row twice, so an upsert needs a loop.
    upsert_loop: Option<String>,
    /// Gives each row a subtransaction, and collects the errors.
    sifting_loop: String,
}

fn listed(items: impl Iterator<Item = String>) -> String {
    Vec::from_iter(items).join(", ")
}

fn on_conflict(target: &Postgres, table: &Table) -> String {
    let (keys, others): (Vec<&Column>, Vec<_>) =
        target.columns[..table.types.len()].iter().partition(|column| column.is_key);
    let update = |Column { quoted, .. }: &Column| match target.keeps_old_values {
        true => format!("{quoted} = coalesce(excluded.{quoted}, bifro_old.{quoted})"),
        false => format!("{quoted} = excluded.{quoted}"),
    };
    let updates = listed(others.into_iter().map(update));
    match listed(keys.iter().map(|column| column.quoted.clone())) {
        keys if keys.is_empty() => keys,
        keys if updates.is_empty() => format!("ON CONFLICT ({keys}) DO NOTHING"),
        keys => format!("ON CONFLICT ({keys}) DO UPDATE SET {updates}"),
    }
}

/// Runs `step` for each row of the cursor. A block has no parameters and no result, so a local setting has its errors.
fn each_row(step: &str) -> String {
    let block = format!(
        "#variable_conflict use_column
        DECLARE source refcursor := 'bifro_batch'; bifro_row record; errors json[] := '{{}}';
            rule text; field text; culprit int;
        BEGIN
            LOOP FETCH source INTO bifro_row; EXIT WHEN NOT FOUND; {step} END LOOP;
            PERFORM set_config('bifro.errors', to_json(errors)::text, true);
        END"
    );
    format!("DO E'{}'", block.replace('\\', "\\\\").replace('\'', "''"))
}

/// The server's errors about a value do not name its column. So the values are converted once more, one by one.
fn sifting_step(insert: &str, table: &Table, values: &[String]) -> String {
    let trials = table.types.iter().zip(values).enumerate();
    let trials =
        trials.map(|(at, (it, value))| format!("culprit := {at}; DECLARE x {} := {value}; BEGIN END;", it.full));
    let (trials, caught) = (String::from_iter(trials), faults::ROW_CODES.join("' OR SQLSTATE '"));
    format!(
        "BEGIN {insert} EXCEPTION WHEN SQLSTATE '{caught}' THEN
            GET STACKED DIAGNOSTICS rule = CONSTRAINT_NAME, field = COLUMN_NAME;
            BEGIN {trials} culprit := NULL; EXCEPTION WHEN OTHERS THEN END;
            errors := errors || json_build_object('place', bifro_row.place, 'code', SQLSTATE,
                'message', left(SQLERRM, 500), 'constraint', rule, 'column', field, 'culprit', culprit);
        END;"
    )
}

impl Insert {
    /// Fails if the table would refuse every row.
    pub(super) async fn fit(client: &Client, target: &Postgres, table: Table) -> Result<Self, Fault> {
        let values = Vec::from_iter(table.types.iter().enumerate().map(|(at, it)| match it.form {
            Form::Bytes => format!("bifro_row.c{at}"),
            _ => format!("convert_from(bifro_row.c{at}, 'UTF8')::{}", it.base),
        }));
        let arrays = listed((0..values.len()).map(|at| format!("unnest(${}) AS c{at}", at + 5)));
        let all = format!("(SELECT unnest($3) AS number, unnest($4) AS place, {arrays}) AS bifro_row");
        let (new, row) = (format!("{all} WHERE number > ({PREVIOUS})"), values.join(", "));
        let into = format!(
            "INSERT INTO {} AS bifro_old ({})",
            target.table,
            listed(target.columns[..values.len()].iter().map(|it| it.quoted.clone()))
        );
        let one = format!("{into} VALUES ({row}) {};", on_conflict(target, &table));
        let insert = Self {
            bulk: format!("{into} SELECT {row} FROM {new} {}", on_conflict(target, &table)),
            conversion: format!("SELECT count(ROW({row})) FROM {all}"),
            cursor: format!("DECLARE bifro_batch NO SCROLL CURSOR FOR SELECT * FROM {new}"),
            upsert_loop: target.upserts().then(|| each_row(&one)),
            sifting_loop: format!("SET CONSTRAINTS ALL IMMEDIATE; {}", each_row(&sifting_step(&one, &table, &values))),
            table,
        };
        insert.try_uniform_columns(client, target).await?;
        // Even without rows, this needs the permissions and the unique index.
        insert.execute(client, &insert.bulk, &insert.rows(target, &[])).await.map_err(faults::of)?;
        Ok(insert)
    }

    async fn try_uniform_columns(&self, client: &Client, target: &Postgres) -> Result<(), Fault> {
        let unfit = |reason| Fault::Standing(format!("{reason}: a template in columns does not fit its column's type"));
        let message = Decoded::new(PartitionEntry { received_at_us: TRIAL_TIME_US, ..PartitionEntry::new("", &[]) });
        let (record, mut rows) = (message.whole(), Rows::default());
        for (column, it) in target.columns.iter().zip(&self.table.types) {
            rows.columns.push(vec![if column.is_uniform {
                column.cell(it.form, &record).map_err(unfit)?
            } else {
                None
            }]);
        }
        self.execute(client, &self.conversion, &rows).await.map(drop).map_err(|error| match error.as_db_error() {
            Some(answer) if faults::may_blame_row(&error) => {
                unfit(faults::text(answer.code().code(), answer.message()))
            }
            _ => faults::of(error),
        })
    }

    /// Renders records of one incarnation.
    pub(super) fn rows<'a>(&self, target: &'a Postgres, records: &[Record<'a>]) -> Rows<'a> {
        let incarnation = format!("{:016x}", records.first().map_or(0, |record| record.id.incarnation));
        let columns = self.table.types.iter().map(|_| Vec::with_capacity(records.len())).collect();
        let mut rows = Rows { incarnation, columns, ..Rows::default() };
        for (place, record) in records.iter().enumerate() {
            let mut parts = target.columns.iter().zip(&self.table.types).zip(&mut rows.columns);
            match parts.try_for_each(|((column, it), cells)| column.cell(it.form, record).map(|cell| cells.push(cell)))
            {
                Ok(()) => {
                    rows.numbers.push(record.id.number.cast_signed());
                    rows.places.push(place as i64);
                }
                Err(reason) => {
                    rows.columns.iter_mut().for_each(|cells| cells.truncate(rows.numbers.len()));
                    rows.refused.push((place, reason));
                }
            }
        }
        rows
    }

    /// Writes all new rows, or fails. Returns how many rows were inserted, unless it is an upsert.
    pub(super) async fn write(&self, client: &Client, rows: &Rows<'_>) -> Result<Option<u64>, Error> {
        match &self.upsert_loop {
            Some(block) => self.run_loop(client, block, rows).await.map(|()| None),
            None => self.execute(client, &self.bulk, rows).await.map(Some),
        }
    }

    /// Writes the new rows that the server accepts, and returns the errors of the others.
    pub(super) async fn sift(&self, client: &Client, rows: &Rows<'_>) -> Result<Vec<RowError>, Fault> {
        let errors = client.query_typed_one("SELECT current_setting('bifro.errors')", &[]);
        let (ran, errors) = join(self.run_loop(client, &self.sifting_loop, rows), errors).await;
        serde_json::from_str(ran.and(errors).map_err(faults::of)?.get(0))
            .map_err(|error| Fault::Standing(format!("PostgreSQL's list of refused rows is malformed: {error}")))
    }

    async fn run_loop(&self, client: &Client, block: &str, rows: &Rows<'_>) -> Result<(), Error> {
        let (declared, ran) = join(self.execute(client, &self.cursor, rows), client.batch_execute(block)).await;
        declared.and(ran)
    }

    async fn execute(&self, client: &Client, sql: &str, rows: &Rows<'_>) -> Result<u64, Error> {
        let mut parameters: Vec<(&(dyn ToSql + Sync), Type)> = vec![
            (&self.table.name, Type::TEXT),
            (&rows.incarnation, Type::TEXT),
            (&rows.numbers, Type::INT8_ARRAY),
            (&rows.places, Type::INT8_ARRAY),
        ];
        parameters.extend(rows.columns.iter().map(|cells| (cells as _, Type::BYTEA_ARRAY)));
        let result = client.execute_typed(sql, &parameters).await;
        if result.as_ref().is_err_and(|error| error.code().is_none()) {
            // The parameters may have been too large to send. A commit that follows must not advance the position.
            _ = client.batch_execute("ROLLBACK").await;
        }
        result
    }
}
