//! The target table, as the server's catalogue describes it now.

use super::column::{Column, Form, Kind};
use super::{Postgres, faults};
use crate::Fault;
use tokio_postgres::types::Type;
use tokio_postgres::{Client, Row};

/// The columns of a table. In `base_type`, domains are resolved and lengths are left out. `parts` has the names of
/// the types that a value consists of.
const DESCRIBE: &str = "
    WITH RECURSIVE typed AS (
        SELECT attrelid, attname, atttypid, attnotnull, atthasdef OR attidentity <> '' AS has_default,
            format_type(atttypid, atttypmod) AS full_type
        FROM pg_attribute WHERE attrelid = $1::regclass AND attnum > 0 AND NOT attisdropped
        UNION ALL
        SELECT attrelid, attname, typbasetype, attnotnull OR typnotnull, has_default OR typdefault IS NOT NULL,
            full_type
        FROM typed JOIN pg_type ON oid = atttypid WHERE typtype = 'd')
    SELECT attname AS name, full_type, format_type(atttypid, -1) AS base_type, typcategory = 'A' AS is_array,
        ARRAY (
            WITH RECURSIVE parts (part) AS (
                SELECT atttypid UNION SELECT greatest(typelem, typbasetype) FROM parts JOIN pg_type ON oid = part)
            SELECT typname::text FROM parts JOIN pg_type ON oid = part) AS parts,
        attnotnull AND NOT has_default AS needs_value,
        EXISTS (SELECT FROM pg_trigger WHERE tgrelid = attrelid AND tgtype & 7 = 7) AS has_before_insert_trigger,
        (pg_identify_object('pg_class'::regclass, attrelid, 0)).identity AS table_name
    FROM typed JOIN pg_type ON oid = atttypid WHERE typtype <> 'd'";

#[derive(PartialEq, Eq)]
pub(super) struct Table {
    /// With its schema, as `bifro_positions` names it.
    pub(super) name: String,
    /// Of the columns that have templates, up to the first optional one that the table lacks.
    pub(super) types: Vec<ColumnType>,
}

#[derive(PartialEq, Eq)]
pub(super) struct ColumnType {
    pub(super) form: Form,
    /// As it was declared.
    pub(super) full: String,
    /// For casts. A cast to `varchar(n)` would cut a value, while the insert checks the length.
    pub(super) base: String,
}

impl ColumnType {
    fn of(row: &Row) -> Self {
        let kind = |part: &str| match part {
            "int2" | "int4" | "int8" => Some(Kind::Integer),
            "float4" | "float8" | "numeric" => Some(Kind::Number),
            "timestamp" => Some(Kind::Timestamp),
            "date" | "timestamptz" | "daterange" | "tsrange" | "tstzrange" => Some(Kind::Time),
            "datemultirange" | "tsmultirange" | "tstzmultirange" => Some(Kind::Time),
            _ => None,
        };
        let kind = row.get::<_, Vec<&str>>("parts").into_iter().find_map(kind).unwrap_or(Kind::Other);
        let form = match row.get("base_type") {
            "bytea" => Form::Bytes,
            "json" | "jsonb" => Form::Json,
            _ if row.get("is_array") => Form::Array(kind),
            _ => Form::One(kind),
        };
        Self { form, full: row.get("full_type"), base: row.get("base_type") }
    }
}

impl Table {
    /// Fails if the table would refuse every row. A trigger may fill a column that has no template.
    pub(super) async fn describe(client: &Client, target: &Postgres) -> Result<Self, Fault> {
        let table = &target.table;
        let found = client.query_typed(DESCRIBE, &[(&table, Type::TEXT)]).await.map_err(faults::of)?;
        for row in found.iter().filter(|row| row.get("needs_value")) {
            let (name, may_be_filled): (&str, bool) = (row.get("name"), row.get("has_before_insert_trigger"));
            if !may_be_filled && !target.has_column(name) {
                let remedy = faults::FILL_COLUMN;
                return Err(Fault::Standing(format!("the column \"{name}\" of {table} is NOT NULL: {remedy}")));
            }
        }
        let find = |column: &Column| found.iter().find(|row| row.get::<_, &str>("name") == column.name);
        let (required, optional) = target.columns.split_at(target.required_columns);
        let types = required.iter().chain(optional.iter().take_while(|column| find(column).is_some())).map(|column| {
            find(column).map(ColumnType::of).ok_or_else(|| {
                Fault::Standing(format!("{table} has no column {}: add it, or correct columns", column.quoted))
            })
        });
        Ok(Self { types: types.collect::<Result<_, _>>()?, name: found[0].get("table_name") })
    }
}
