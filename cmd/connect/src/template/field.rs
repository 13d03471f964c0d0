//! The values of a record that templates and conditions can name.

use crate::Record;
use crate::json::{Json, Path, take_path};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_mqtt::property::Properties;
use std::borrow::Cow;
use std::time::{Duration, UNIX_EPOCH};

const NO_ELEMENT: &str = "it is known only for an element of an array";

/// What a placeholder stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    Id,
    Time,
    TimeMs,
    /// Its last digits come from the id. Otherwise a time series would keep only one of the messages of a burst.
    TimeNs,
    Tenant(Box<str>),
    ClientId,
    User,
    Topic,
    /// Counted from 1.
    Level(usize),
    Qos,
    Retain,
    Payload,
    PayloadBase64,
    Json(Path),
    Item(Path),
    Index,
    ContentType,
    Property(Box<str>),
}

/// The value of a placeholder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value<'a> {
    /// JSON's null, or an optional placeholder without a value.
    Null,
    Text(Cow<'a, str>),
    /// The payload, which may be any bytes.
    Bytes(&'a [u8]),
    /// A number, a boolean, an array or an object, as JSON.
    Json(Cow<'a, str>),
}

impl Value<'_> {
    /// The value without any encoding. Null is empty.
    pub(crate) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Null => &[],
            Self::Text(text) | Self::Json(text) => text.as_bytes(),
            Self::Bytes(bytes) => bytes,
        }
    }

    /// The same as text.
    pub(crate) fn as_text(&self) -> Result<&str, String> {
        str::from_utf8(self.as_bytes()).map_err(|_| "the payload is not UTF-8: use ${payload_base64}".to_owned())
    }
}

impl Field {
    pub(crate) fn parse(name: &str, tenant: &str) -> Option<Self> {
        if let Some((root @ ("json" | "item"), mut rest)) = name.split_at_checked("json".len()) {
            let path = take_path(&mut rest);
            return rest.is_empty().then(|| if root == "json" { Self::Json(path) } else { Self::Item(path) });
        }
        Some(match name.split_once('.') {
            Some(("topic", level)) => Self::Level(level.parse().ok().filter(|&level| level > 0)?),
            Some(("property", name)) => Self::Property(name.into()),
            Some(_) => return None,
            None => match name {
                "id" => Self::Id,
                "time" => Self::Time,
                "time_ms" => Self::TimeMs,
                "time_ns" => Self::TimeNs,
                "tenant" => Self::Tenant(tenant.into()),
                "client_id" => Self::ClientId,
                "user" => Self::User,
                "topic" => Self::Topic,
                "qos" => Self::Qos,
                "retain" => Self::Retain,
                "payload" => Self::Payload,
                "payload_base64" => Self::PayloadBase64,
                "index" => Self::Index,
                "content_type" => Self::ContentType,
                _ => return None,
            },
        })
    }

    /// Whether a publisher can choose the characters of the value.
    pub(super) const fn is_free_text(&self) -> bool {
        !matches!(self, Self::Id | Self::Time | Self::TimeMs | Self::Tenant(_) | Self::PayloadBase64)
    }

    /// The part of the JSON that it names, if there is one.
    pub(crate) fn json<'a>(&self, record: &Record<'a>) -> Result<Option<Json<'a>>, String> {
        Ok(match self {
            Self::Json(path) => record.message.json()?.at(path),
            Self::Item(path) => record.item.ok_or(NO_ELEMENT)?.at(path),
            _ => None,
        })
    }

    fn json_value<'a>(&self, record: &Record<'a>, json: Json<'a>) -> Result<Value<'a>, String> {
        if matches!(self, Self::Json(_)) {
            record.check_repeated(json.raw().len())?;
        }
        // The whole payload stays JSON, even if it is a string.
        let is_payload = matches!(self, Self::Json(path) if path.is_empty());
        Ok(match if is_payload { None } else { json.string()? } {
            Some(text) => Value::Text(text),
            None if json.is_null() => Value::Null,
            None => Value::Json(json.checked()?.into()),
        })
    }

    /// `None` if the message has no such value.
    pub(crate) fn value<'a>(&'a self, record: &Record<'a>) -> Result<Option<Value<'a>>, String> {
        let (text, properties) = (|text: &'a str| Value::Text(text.into()), Properties::new(record.properties));
        let time = UNIX_EPOCH + Duration::from_micros(record.received_at_us);
        Ok(Some(match self {
            Self::Id => Value::Text(record.id.to_string().into()),
            Self::Time => Value::Text(humantime::format_rfc3339_micros(time).to_string().into()),
            Self::TimeMs => Value::Json((record.received_at_us / 1_000).to_string().into()),
            Self::TimeNs => Value::Json(format!("{}{:03}", record.received_at_us, record.id.number % 1_000).into()),
            Self::Tenant(tenant) => text(tenant),
            Self::ClientId => text(record.client_id),
            Self::User => text(record.user),
            Self::Topic => text(record.topic),
            Self::Level(level) => return Ok(record.topic.split('/').nth(level - 1).map(text)),
            Self::Qos => Value::Json(["0", "1", "2"][record.qos as usize].into()),
            Self::Retain => Value::Json(if record.retain { "true" } else { "false" }.into()),
            Self::Payload => Value::Bytes(record.payload),
            Self::PayloadBase64 => Value::Text(STANDARD.encode(record.payload).into()),
            Self::Json(_) | Self::Item(_) => {
                return self.json(record)?.map(|it| self.json_value(record, it)).transpose();
            }
            Self::Index => Value::Json(record.id.item.ok_or(NO_ELEMENT)?.to_string().into()),
            Self::ContentType => return Ok(properties.content_type().map(text)),
            Self::Property(wanted) => {
                return Ok(properties.user_properties().find(|(name, _)| *name == &**wanted).map(|it| text(it.1)));
            }
        }))
    }
}
