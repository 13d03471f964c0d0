//! The value of one column, in the text form that the server converts to the column's type.

use super::number::{integer, number};
use super::time::{in_utc, unambiguous};
use crate::template::{Template, Value};
use crate::{ConfigError, Record};
use bifro_core::ids::hex;
use serde_json::value::RawValue;
use std::borrow::Cow;

/// PostgreSQL's limit.
const ARRAY_DIMENSIONS_MAX: usize = 6;

/// A value for the server. `None` is NULL.
pub(super) type Cell<'a> = Option<Cow<'a, [u8]>>;

/// What the type of a column expects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Form {
    Bytes,
    Json,
    One(Kind),
    Array(Kind),
}

/// The types for which devices and the server write values differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Integer,
    Number,
    /// A date, with or without a time of day, or a range of dates.
    Time,
    /// A date with a time of day, but without a zone.
    Timestamp,
    Other,
}

impl Kind {
    fn convert(self, text: &str) -> Result<Cow<'_, str>, String> {
        match self {
            Self::Integer => integer(text),
            Self::Number => number(text).map(Cow::Borrowed),
            Self::Time => unambiguous(text),
            Self::Timestamp => in_utc(text),
            Self::Other => Ok(text.into()),
        }
    }
}

/// A column with its template.
pub(super) struct Column {
    pub(super) name: String,
    /// The name for SQL.
    pub(super) quoted: String,
    /// If a type refuses its value for one message, it does so for all.
    pub(super) is_uniform: bool,
    /// It is one of `upsert`.
    pub(super) is_key: bool,
    template: Template,
    /// The template has placeholders, and begins like a JSON object or array.
    builds_json: bool,
}

impl Column {
    pub(super) fn parse(name: &str, text: &str, tenant: &str, is_key: bool) -> Result<Self, ConfigError> {
        let key = format!("columns.{name}");
        let (quoted, template) = (super::quoted(&key, name)?, Template::parse(&key, text, tenant)?);
        let is_uniform = template.is_constant() || ["${id}", "${time}", "${time_ms}", "${tenant}"].contains(&text);
        let builds_json = !template.is_constant() && text.trim_start().starts_with(['{', '[']);
        Ok(Self { name: name.to_owned(), quoted, is_uniform, is_key, template, builds_json })
    }

    /// Fails with the reason for a dead letter.
    pub(super) fn cell<'a>(&'a self, form: Form, entry: &Record<'a>) -> Result<Cell<'a>, String> {
        self.encode(form, entry).map_err(|reason| format!("column {}: {reason}", self.quoted))
    }

    fn encode<'a>(&'a self, form: Form, entry: &Record<'a>) -> Result<Cell<'a>, String> {
        let bytes: Cow<'_, [u8]> = if self.builds_json && matches!(form, Form::Json | Form::Array(_)) {
            let mut json = Vec::new();
            self.template.render_json(entry, &mut json)?;
            json.into()
        } else {
            match self.template.value(entry)? {
                Value::Null if self.is_key => return Err("the key of an upsert cannot be null".to_owned()),
                Value::Null => return Ok(None),
                Value::Text(text) if form == Form::Json && !self.template.is_constant() => {
                    serde_json::to_vec(&text).expect("a string is JSON").into()
                }
                Value::Text(Cow::Borrowed(text)) | Value::Json(Cow::Borrowed(text)) => text.as_bytes().into(),
                Value::Text(Cow::Owned(text)) | Value::Json(Cow::Owned(text)) => text.into_bytes().into(),
                Value::Bytes(bytes) => bytes.into(),
            }
        };
        if form == Form::Bytes {
            return Ok(Some(bytes));
        }
        let text = as_text(&bytes).ok_or("the value has a NUL or is not UTF-8, which only the type bytea can store")?;
        let converted = match form {
            Form::Array(kind) if text.trim_start().starts_with('[') => array_literal(text, kind, 1)?.into(),
            Form::One(kind) | Form::Array(kind @ (Kind::Time | Kind::Timestamp)) => kind.convert(text)?,
            _ => text.into(),
        };
        Ok(Some(if let Cow::Owned(text) = converted { text.into_bytes().into() } else { bytes }))
    }

    /// The value for people. The column's type is not known here.
    pub(super) fn sample(&self, entry: &Record<'_>) -> Result<String, String> {
        let form = if self.builds_json { Form::Json } else { Form::Bytes };
        let Some(bytes) = self.cell(form, entry)? else { return Ok("NULL".to_owned()) };
        Ok(match as_text(&bytes) {
            Some(text) => format!("'{}'", text.replace('\'', "''")),
            None => format!("'\\x{}'", hex(&bytes)),
        })
    }
}

fn as_text(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'))
}

/// Writes a JSON array as PostgreSQL writes arrays.
fn array_literal(json: &str, kind: Kind, dimension: usize) -> Result<String, String> {
    let not_json = |error| format!("the value is not a JSON array: {error}");
    let element = |text: &str| {
        let text = kind.convert(text)?;
        Ok(format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")))
    };
    let items = serde_json::from_str::<Vec<&RawValue>>(json).map_err(not_json)?;
    let items = items.into_iter().map(|item| match item.get() {
        "null" => Ok("NULL".to_owned()),
        inner if inner.starts_with('[') && dimension < ARRAY_DIMENSIONS_MAX => {
            array_literal(inner, kind, dimension + 1)
        }
        string if string.starts_with('"') => element(&serde_json::from_str::<String>(string).map_err(not_json)?),
        other => element(other),
    });
    Ok(format!("{{{}}}", items.collect::<Result<Vec<_>, _>>()?.join(",")))
}
