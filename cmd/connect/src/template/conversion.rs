//! What can follow `|` in a placeholder: a number, another form of a time, or the escapes of a format.

use super::Value;
use crate::json::as_number;
use crate::time;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

/// All but the unreserved characters of RFC 3986.
pub(crate) const ENCODED_IN_URLS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conversion {
    Number,
    Rfc3339,
    /// With the nanoseconds of its unit.
    Unix(u64),
    Json,
    Csv,
    Url,
    Xml,
}

impl Conversion {
    pub(super) fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "number" => Self::Number,
            "rfc3339" => Self::Rfc3339,
            "unix_s" => Self::Unix(1_000_000_000),
            "unix_ms" => Self::Unix(1_000_000),
            "unix_us" => Self::Unix(1_000),
            "unix_ns" => Self::Unix(1),
            "json" => Self::Json,
            "csv" => Self::Csv,
            "url" => Self::Url,
            "xml" => Self::Xml,
            _ => return None,
        })
    }

    pub(super) fn apply(self, value: Value<'_>) -> Result<Value<'_>, String> {
        let text = |text: String| Value::Text(text.into());
        Ok(match (self, &value) {
            (Self::Json, Value::Null) => Value::Json("null".into()),
            (_, Value::Null) => value,
            (Self::Number, _) => {
                Value::Json(as_number(value.as_text()?).ok_or("it is not a number")?.into_owned().into())
            }
            (Self::Rfc3339, _) => text(time::exact_rfc3339(time::nanos(value.as_text()?.trim())?)),
            (Self::Unix(unit), _) => Value::Json((time::nanos(value.as_text()?.trim())? / unit).to_string().into()),
            (Self::Json, Value::Json(json)) => Value::Json(json.replace(['\r', '\n'], " ").into()),
            (Self::Json, _) => Value::Json(serde_json::Value::from(value.as_text()?).to_string().into()),
            (Self::Csv, Value::Json(json)) if !json.starts_with(['{', '[', '"']) => value,
            (Self::Csv, _) => text(format!("\"{}\"", value.as_text()?.replace('"', "\"\""))),
            (Self::Url, _) => text(percent_encode(value.as_bytes(), ENCODED_IN_URLS).to_string()),
            (Self::Xml, _) => text(xml(value.as_text()?)?),
        })
    }
}

fn xml(text: &str) -> Result<String, String> {
    text.chars().try_fold(String::new(), |mut escaped, character| {
        match character {
            '<' | '>' | '&' | '"' | '\'' | '\t' | '\r' | '\n' => escaped += &format!("&#{};", u32::from(character)),
            ..' ' | '\u{fffe}' | '\u{ffff}' => return Err(format!("XML cannot have the character {character:?}")),
            _ => escaped.push(character),
        }
        Ok(escaped)
    })
}
