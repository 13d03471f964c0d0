//! EMQX's user files in JSON: a list with one object for each user.
//!
//! The messages of the parser are not passed on, because they quote values.

use super::AddUser;
use super::fields::{Column, Fields};
use bifro_core::text::NotText;
use serde_json::value::RawValue;
use serde_json::{Map, Value};

/// The title above a table may begin with a bracket too.
pub(super) fn is_json(text: &str) -> bool {
    text.trim_start_matches(|c: char| c == '[' || c.is_whitespace()).starts_with(['{', ']'])
}

pub(super) fn read(text: &str, add: &mut AddUser<'_>) -> Result<(), NotText> {
    let users: Vec<&RawValue> = serde_json::from_str(text).map_err(|error| NotText {
        line: error.line(),
        problem: format!("expected a list of users in JSON: correct the text at column {}", error.column().max(1)),
    })?;
    let (mut line, mut counted) = (1, 0);
    for user in users.into_iter().map(RawValue::get) {
        let start = user.as_ptr().addr() - text.as_ptr().addr();
        line += text[counted..start].matches('\n').count();
        counted = start;
        fields_of(user).and_then(|fields| add(line, fields)).map_err(|problem| NotText { line, problem })?;
    }
    Ok(())
}

fn fields_of(user: &str) -> Result<Fields, String> {
    let object: Map<_, _> = serde_json::from_str(user).map_err(|_| "expected an object with a user_id")?;
    let mut fields = Fields::default();
    for (key, value) in object {
        let unknown = || format!("this user has an unknown key: remove it, or call it {}", Column::NAMES);
        let column = Column::named(&key).ok_or_else(unknown)?;
        match value {
            Value::Null => {}
            Value::String(text) => fields.set(column, &text)?,
            _ if value.is_boolean() || value.is_u64() => fields.set(column, &value.to_string())?,
            _ => return Err(format!("{}: expected text in double quotes", column.name())),
        }
    }
    Ok(fields)
}
