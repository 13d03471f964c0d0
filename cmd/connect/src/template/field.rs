//! The values of a record that templates and conditions can name.

use crate::Record;
use crate::json::Json;
use crate::path::{self, Path, Step, take_path};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use std::borrow::Cow;
use std::time::{Duration, UNIX_EPOCH};

const NO_ELEMENT: &str = "it is known only for an element of an array";

/// The level of a Sparkplug topic that names the device.
const DEVICE_LEVEL: isize = 5;

/// What a placeholder stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Field {
    Id,
    Time,
    TimeMs,
    TimeNs,
    Tenant(Box<str>),
    ClientId,
    User,
    Topic,
    /// Counted from 1, or from -1 at the end.
    Level(isize),
    Qos,
    Retain,
    Payload,
    PayloadBase64,
    Json(Path),
    Item(Path),
    Index,
    ContentType,
    Property(Step),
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
        if let Some(name) = name.strip_prefix("property.") {
            return Some(Self::Property(Step::bare(name)));
        }
        let (root, mut rest) = name.split_at(name.find(['.', '[']).unwrap_or(name.len()));
        let path = take_path(&mut rest);
        Self::at(root, path, tenant).filter(|_| rest.is_empty())
    }

    /// The field with this name and these steps behind it.
    pub(crate) fn at(root: &str, path: Path, tenant: &str) -> Option<Self> {
        Some(match (root, &path[..]) {
            ("json", _) => Self::Json(path),
            ("item", _) => Self::Item(path),
            ("topic" | "level", [level]) => Self::Level(level.key.parse().ok().filter(|&level| level != 0)?),
            ("property", [name]) => Self::Property(name.clone()),
            ("id", []) => Self::Id,
            ("time", []) => Self::Time,
            ("time_ms", []) => Self::TimeMs,
            ("time_ns", []) => Self::TimeNs,
            ("tenant", []) => Self::Tenant(tenant.into()),
            ("client_id", []) => Self::ClientId,
            ("user", []) => Self::User,
            ("topic", []) => Self::Topic,
            ("qos", []) => Self::Qos,
            ("retain", []) => Self::Retain,
            ("payload", []) => Self::Payload,
            ("payload_base64", []) => Self::PayloadBase64,
            ("index", []) => Self::Index,
            ("content_type", []) => Self::ContentType,
            _ => return None,
        })
    }

    /// The keys that it names.
    pub(crate) fn steps(&self) -> &[Step] {
        match self {
            Self::Json(path) | Self::Item(path) => path,
            Self::Property(name) => std::slice::from_ref(name),
            _ => &[],
        }
    }

    /// Whether some messages lack it.
    pub(crate) fn may_be_missing(&self) -> bool {
        !self.steps().is_empty() || matches!(self, Self::Level(_) | Self::ContentType)
    }

    /// Whether a publisher can choose the characters of the value.
    pub(super) const fn is_free_text(&self) -> bool {
        !matches!(self, Self::Id | Self::Time | Self::TimeMs | Self::Tenant(_) | Self::PayloadBase64)
    }

    /// The JSON in which its steps begin.
    fn root<'a>(&self, record: &Record<'a>) -> Result<Option<Json<'a>>, String> {
        Ok(match self {
            Self::Json(path)
                if matches!(&path[..], [only] if &*only.key == "device") && record.stale_device().is_some() =>
            {
                record.item
            }
            Self::Json(_) => Some(record.message.json()?),
            Self::Item(_) => Some(record.item.ok_or(NO_ELEMENT)?),
            _ => None,
        })
    }

    /// The part of the JSON that it names, if there is one.
    pub(crate) fn json<'a>(&self, record: &Record<'a>) -> Result<Option<Json<'a>>, String> {
        Ok(self.root(record)?.and_then(|root| path::follow(root, self.steps())))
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
        if matches!(self, Self::Level(DEVICE_LEVEL))
            && let Some(device) = record.stale_device()
        {
            return self.json_value(record, device).map(Some);
        }
        let (text, properties) = (|text: &'a str| Value::Text(text.into()), record.trusted_properties());
        let time = UNIX_EPOCH + Duration::from_micros(record.received_at_us);
        Ok(Some(match self {
            Self::Id => Value::Text(record.id.to_string().into()),
            Self::Time => Value::Text(humantime::format_rfc3339_micros(time).to_string().into()),
            Self::TimeMs => Value::Json((record.received_at_us / 1_000).to_string().into()),
            Self::TimeNs => Value::Json(record.time_ns().to_string().into()),
            Self::Tenant(tenant) => text(tenant),
            Self::ClientId => text(record.client_id),
            Self::User => text(record.user),
            Self::Topic => text(record.topic),
            Self::Level(level @ 1..) => return Ok(record.topic.split('/').nth(level.unsigned_abs() - 1).map(text)),
            Self::Level(level) => return Ok(record.topic.rsplit('/').nth(level.unsigned_abs() - 1).map(text)),
            Self::Qos => Value::Json(["0", "1", "2"][record.qos as usize].into()),
            Self::Retain => Value::Json(if record.retain { "true" } else { "false" }.into()),
            Self::Payload => Value::Bytes(record.payload),
            Self::PayloadBase64 => Value::Text(STANDARD.encode(record.payload).into()),
            Self::Json(path) | Self::Item(path) => match self.json(record)? {
                Some(json) => self.json_value(record, json)?,
                None => {
                    let length = self.root(record)?.and_then(|root| path::length(root, path));
                    return Ok(length.map(|length| Value::Json(length.to_string().into())));
                }
            },
            Self::Index => Value::Json(record.id.item.ok_or(NO_ELEMENT)?.to_string().into()),
            Self::ContentType => return Ok(properties.content_type().map(text)),
            Self::Property(wanted) => {
                return Ok(properties.user_properties().find(|(name, _)| *name == &*wanted.key).map(|it| text(it.1)));
            }
        }))
    }
}
