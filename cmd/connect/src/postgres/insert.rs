//! The statement that writes a batch, made to fit the table as it is now.
//!
//! Each column travels as one parameter, an array of byte strings. The server converts them to the column's type.

use super::column::{Cell, Form};
use super::{Postgres, faults};
use crate::Fault;
use bifro_core::queue::PartitionEntry;
use tokio_postgres::types::{ToSql, Type};
use tokio_postgres::{Client, Error};

/// The columns of a table. Their types have no lengths, and domains are replaced by their base types, because a cast to
/// `varchar(n)` would cut a value. The insert then checks the length.
const DESCRIBE: &str = "
    WITH RECURSIVE typed AS (
        SELECT attrelid, attname, atttypid, attnotnull, atthasdef OR attidentity <> '' AS has_default
        FROM pg_attribute WHERE attrelid = $1::regclass AND attnum > 0 AND NOT attisdropped
        UNION ALL
        SELECT attrelid, attname, typbasetype, attnotnull OR typnotnull, has_default OR typdefault IS NOT NULL
        FROM typed JOIN pg_type ON oid = atttypid WHERE typtype = 'd')
    SELECT attname AS name, format_type(atttypid, -1) AS type, typcategory = 'A' AS is_array,
        EXISTS (
            WITH RECURSIVE parts (part) AS (
                SELECT atttypid UNION SELECT greatest(typelem, typbasetype) FROM parts JOIN pg_type ON oid = part)
            SELECT FROM parts JOIN pg_type ON oid = part
            WHERE typname ~ '^(date|timestamp|timestamptz|(date|ts|tstz)(multi)?range)$') AS has_times,
        attnotnull AND NOT has_default AS needs_value,
        EXISTS (SELECT FROM pg_trigger WHERE tgrelid = attrelid AND tgtype & 7 = 7) AS has_before_insert_trigger,
        (pg_identify_object('pg_class'::regclass, attrelid, 0)).identity AS table_name
    FROM typed JOIN pg_type ON oid = atttypid WHERE typtype <> 'd'";

/// Locks and advances the position. `previous` is a column, because `RETURNING` shows only new values.
const ADVANCE: &str = "
    INSERT INTO bifro_positions AS stored (table_name, incarnation, number, previous, written_at)
    VALUES ($1, $2, $3, -1, now())
    ON CONFLICT (table_name, incarnation)
    DO UPDATE SET previous = stored.number, number = greatest(stored.number, $3), written_at = now()
    RETURNING previous";

/// A time of receipt with as many digits as real ones have.
const TRIAL_TIME_US: u64 = 1_800_000_000_000_000;

/// Entries as parameters.
pub(super) struct Rows<'a> {
    incarnation: u64,
    numbers: Vec<i64>,
    columns: Vec<Vec<Cell<'a>>>,
}

impl Rows<'_> {
    pub(super) const fn count(&self) -> usize {
        self.numbers.len()
    }
}

#[derive(PartialEq, Eq)]
pub(super) struct Insert {
    /// With its schema, as `bifro_positions` names it.
    table_name: String,
    forms: Vec<Form>,
    statement: String,
    /// Takes the same parameters, and only converts the values.
    conversion: String,
}

impl Insert {
    /// Reads the catalogue, and fails if the table would refuse every row.
    ///
    /// A trigger may fill a column that has no template, unless the server has just found it NULL: `null_column`.
    pub(super) async fn fit(client: &Client, target: &Postgres, null_column: Option<&str>) -> Result<Self, Fault> {
        let table = &target.table;
        let found = client.query_typed(DESCRIBE, &[(&table, Type::TEXT)]).await.map_err(faults::of)?;
        for row in found.iter().filter(|row| row.get("needs_value")) {
            let name: &str = row.get("name");
            let may_be_filled = row.get("has_before_insert_trigger") && null_column != Some(name);
            if !may_be_filled && !target.columns.iter().any(|column| column.name == name) {
                let remedy = "add it to columns, or give it a default";
                return Err(Fault::Standing(format!("the column \"{name}\" of {table} is NOT NULL: {remedy}")));
            }
        }
        let (mut forms, mut values) = (Vec::new(), Vec::new());
        for (at, column) in target.columns.iter().enumerate() {
            let row = found.iter().find(|row| row.get::<_, &str>("name") == column.name).ok_or_else(|| {
                Fault::Standing(format!("{table} has no column {}: add it, or correct columns", column.quoted))
            })?;
            let type_name: &str = row.get("type");
            forms.push(match type_name {
                "bytea" => Form::Bytes,
                "json" | "jsonb" => Form::Json,
                _ if row.get("has_times") && row.get("is_array") => Form::Times,
                _ if row.get("has_times") => Form::Time,
                _ if row.get("is_array") => Form::Array,
                _ => Form::Text,
            });
            let converted = format!("convert_from(c{at}, 'UTF8')::{type_name}");
            values.push(if forms[at] == Form::Bytes { format!("c{at}") } else { converted });
        }
        let insert = Self::new(target, found[0].get("table_name"), forms, &values);
        insert.try_uniform_columns(client, target).await?;
        Ok(insert)
    }

    fn new(target: &Postgres, table_name: String, forms: Vec<Form>, values: &[String]) -> Self {
        let list = |item: &dyn Fn(usize) -> String| Vec::from_iter((0..values.len()).map(item)).join(", ");
        let (arrays, aliases) = (list(&|at| format!("${}", at + 5)), list(&|at| format!("c{at}")));
        let batch = format!("unnest($4, {arrays}) WITH ORDINALITY AS batch (number, {aliases}, place)");
        let (table, names, row) = (&target.table, list(&|at| target.columns[at].quoted.clone()), values.join(", "));
        let statement = format!(
            "WITH advanced AS ({ADVANCE}) INSERT INTO {table} ({names}) \
             SELECT {row} FROM {batch} WHERE number > (SELECT previous FROM advanced) ORDER BY place"
        );
        Self { table_name, forms, statement, conversion: format!("SELECT count(ROW({row})) FROM {batch}") }
    }

    async fn try_uniform_columns(&self, client: &Client, target: &Postgres) -> Result<(), Fault> {
        let unfit = |reason| Fault::Standing(format!("{reason}: a template in columns does not fit its column's type"));
        let entry = PartitionEntry { received_at_us: TRIAL_TIME_US, ..PartitionEntry::new("", &[]) };
        let mut rows = Rows { incarnation: 0, numbers: vec![0], columns: Vec::new() };
        for (column, &form) in target.columns.iter().zip(&self.forms) {
            rows.columns.push(vec![if column.is_uniform { column.cell(form, &entry).map_err(unfit)? } else { None }]);
        }
        self.convert(client, &rows).await.map_err(|error| match error.as_db_error() {
            Some(answer) if faults::blames_row(answer) => unfit(faults::text(answer)),
            _ => faults::of(error),
        })
    }

    /// Renders entries of one incarnation, up to the first bad one. Fails if that is the first of all.
    pub(super) fn rows<'a>(&self, target: &'a Postgres, entries: &[PartitionEntry<'a>]) -> Result<Rows<'a>, String> {
        let (mut numbers, mut columns) = (Vec::new(), vec![Vec::new(); self.forms.len()]);
        for entry in entries {
            let mut parts = target.columns.iter().zip(&self.forms).zip(&mut columns);
            match parts.try_for_each(|((column, &form), cells)| column.cell(form, entry).map(|it| cells.push(it))) {
                Ok(()) => numbers.push(entry.id.number.cast_signed()),
                Err(reason) if numbers.is_empty() => return Err(reason),
                Err(_) => break,
            }
        }
        columns.iter_mut().for_each(|cells| cells.truncate(numbers.len()));
        Ok(Rows { incarnation: entries.first().map_or(0, |entry| entry.id.incarnation), numbers, columns })
    }

    /// Returns the number of new rows.
    pub(super) async fn write(&self, client: &Client, rows: &Rows<'_>) -> Result<u64, Error> {
        self.execute(client, &self.statement, rows).await
    }

    pub(super) async fn convert(&self, client: &Client, rows: &Rows<'_>) -> Result<(), Error> {
        self.execute(client, &self.conversion, rows).await.map(drop)
    }

    /// The statement is not prepared under a name, so a pooler may give each transaction to another server process.
    async fn execute(&self, client: &Client, sql: &str, rows: &Rows<'_>) -> Result<u64, Error> {
        let (incarnation, last) = (format!("{:016x}", rows.incarnation), rows.numbers.last().unwrap_or(&-1));
        let mut parameters: Vec<(&(dyn ToSql + Sync), Type)> = vec![
            (&self.table_name, Type::TEXT),
            (&incarnation, Type::TEXT),
            (last, Type::INT8),
            (&rows.numbers, Type::INT8_ARRAY),
        ];
        parameters.extend(rows.columns.iter().map(|cells| (cells as _, Type::BYTEA_ARRAY)));
        client.execute_typed(sql, &parameters).await
    }
}
