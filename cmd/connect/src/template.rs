//! Templates: text with placeholders such as `${topic.2}` or `${json.temperature}`.
//!
//! A template never decides how a value is encoded by what the value contains. Whoever renders it names the encoding.

use crate::ConfigError;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bifro_core::queue::PartitionEntry;
use bifro_mqtt::property::Properties;
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::collections::HashMap;
use std::time::{Duration, UNIX_EPOCH};

const NAMES: &str = "id, time, time_ms, tenant, client_id, user, topic, topic.N, qos, retain, payload, payload_base64, \
                     json, json.FIELD, content_type and property.NAME";

/// These divide the values of a text body, if its template has them.
const SEPARATORS: &[u8] = b",;|&=<>\t";

/// What a placeholder stands for.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Field {
    Id,
    Time,
    TimeMs,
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
    Json(Vec<Box<str>>),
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

#[derive(Clone, Debug, PartialEq, Eq)]
struct Placeholder {
    /// As it was written, for messages.
    name: Box<str>,
    field: Field,
    /// It ends with `?`, so a missing value is null instead of an error.
    is_optional: bool,
    /// In a JSON template, it stands between quotes.
    is_quoted: bool,
    /// It begins with `raw.`, so a text body takes its value unchecked.
    is_raw: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Piece {
    Text(String),
    Placeholder(Placeholder),
}

/// A parsed template. Rendering fails with the reason for a dead letter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Template(Vec<Piece>);

impl Field {
    fn parse(name: &str, tenant: &str) -> Option<Self> {
        Some(match name.split_once('.') {
            Some(("topic", level)) => Self::Level(level.parse().ok().filter(|&level| level > 0)?),
            Some(("json", path)) => Self::Json(path.split('.').map(Box::from).collect()),
            Some(("property", name)) => Self::Property(name.into()),
            Some(_) => return None,
            None => match name {
                "id" => Self::Id,
                "time" => Self::Time,
                "time_ms" => Self::TimeMs,
                "tenant" => Self::Tenant(tenant.into()),
                "client_id" => Self::ClientId,
                "user" => Self::User,
                "topic" => Self::Topic,
                "qos" => Self::Qos,
                "retain" => Self::Retain,
                "payload" => Self::Payload,
                "payload_base64" => Self::PayloadBase64,
                "json" => Self::Json(Vec::new()),
                "content_type" => Self::ContentType,
                _ => return None,
            },
        })
    }

    /// Whether a publisher can choose the characters of the value.
    const fn is_free_text(&self) -> bool {
        !matches!(self, Self::Id | Self::Time | Self::TimeMs | Self::Tenant(_) | Self::PayloadBase64)
    }

    /// `None` if the message has no such value.
    fn value<'a>(&'a self, entry: &PartitionEntry<'a>) -> Result<Option<Value<'a>>, String> {
        let (text, properties) = (|text: &'a str| Value::Text(text.into()), Properties::new(entry.properties));
        let time = UNIX_EPOCH + Duration::from_micros(entry.received_at_us);
        Ok(Some(match self {
            Self::Id => Value::Text(entry.id.to_string().into()),
            Self::Time => Value::Text(humantime::format_rfc3339_micros(time).to_string().into()),
            Self::TimeMs => Value::Json((entry.received_at_us / 1_000).to_string().into()),
            Self::Tenant(tenant) => text(tenant),
            Self::ClientId => text(entry.client_id),
            Self::User => text(entry.user),
            Self::Topic => text(entry.topic),
            Self::Level(level) => return Ok(entry.topic.split('/').nth(level - 1).map(text)),
            Self::Qos => Value::Json(["0", "1", "2"][entry.qos as usize].into()),
            Self::Retain => Value::Json(if entry.retain { "true" } else { "false" }.into()),
            Self::Payload => Value::Bytes(entry.payload),
            Self::PayloadBase64 => Value::Text(STANDARD.encode(entry.payload).into()),
            Self::Json(path) => return json_value(entry.payload, path),
            Self::ContentType => return Ok(properties.content_type().map(text)),
            Self::Property(wanted) => {
                return Ok(properties.user_properties().find(|(name, _)| *name == &**wanted).map(|it| text(it.1)));
            }
        }))
    }
}

/// Numbers stay as they are written, so that none loses digits.
fn json_value<'a>(payload: &'a [u8], path: &[Box<str>]) -> Result<Option<Value<'a>>, String> {
    let not_json = |error| format!("the payload is not JSON: {error}");
    let mut value: &RawValue = serde_json::from_slice(payload).map_err(not_json)?;
    for step in path {
        let inner = match value.get().as_bytes() {
            [b'{', ..] => {
                serde_json::from_str::<HashMap<String, &RawValue>>(value.get()).map(|mut it| it.remove(&**step))
            }
            [b'[', ..] => serde_json::from_str::<Vec<&RawValue>>(value.get())
                .map(|items| step.parse().ok().and_then(|at: usize| items.get(at).copied())),
            _ => Ok(None),
        };
        let Some(inner) = inner.map_err(not_json)? else { return Ok(None) };
        value = inner;
    }
    Ok(Some(match value.get() {
        "null" => Value::Null,
        // The whole payload stays JSON, even if it is a string.
        text if text.starts_with('"') && !path.is_empty() => {
            Value::Text(serde_json::from_str::<String>(text).map_err(not_json)?.into())
        }
        other => Value::Json(other.into()),
    }))
}

impl Placeholder {
    fn value<'a>(&'a self, entry: &PartitionEntry<'a>) -> Result<Value<'a>, String> {
        let missing = || format!("the message has no value for ${{{0}}}; ${{{0}?}} would allow that", self.name);
        self.field.value(entry)?.or(self.is_optional.then_some(Value::Null)).ok_or_else(missing)
    }
}

/// Whether a JSON string is open after `text`.
fn is_quoted_after(text: &str, mut is_quoted: bool) -> bool {
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_quoted = !is_quoted,
            b'\\' => _ = bytes.next(),
            _ => {}
        }
    }
    is_quoted
}

impl Template {
    /// Parses the template in `key`. `$${` stands for the text `${`.
    pub(crate) fn parse(key: &str, mut text: &str, tenant: &str) -> Result<Self, ConfigError> {
        let (mut pieces, mut is_quoted) = (Vec::new(), false);
        while let Some((before, after)) = text.split_once("${") {
            is_quoted = is_quoted_after(before, is_quoted);
            if before.ends_with('$') {
                pieces.push(Piece::Text(format!("{before}{{")));
                text = after;
                continue;
            }
            let (name, rest) = after.split_once('}').ok_or_else(|| ConfigError::new(key, "a `${` lacks its `}`"))?;
            let (name, is_optional) = name.strip_suffix('?').map_or((name, false), |name| (name, true));
            let (name, is_raw) = name.strip_prefix("raw.").map_or((name, false), |name| (name, true));
            let unknown = || ConfigError::new(key, format!("${{{name}}} is unknown: there are {NAMES}"));
            let field = Field::parse(name, tenant).ok_or_else(unknown)?;
            pieces.extend((!before.is_empty()).then(|| Piece::Text(before.to_owned())));
            pieces.push(Piece::Placeholder(Placeholder { name: name.into(), field, is_optional, is_quoted, is_raw }));
            text = rest;
        }
        pieces.extend((!text.is_empty()).then(|| Piece::Text(text.to_owned())));
        Ok(Self(pieces))
    }

    /// Whether it has no placeholder.
    pub(crate) fn is_constant(&self) -> bool {
        self.0.iter().all(|piece| matches!(piece, Piece::Text(_)))
    }

    /// Appends the text as it is, and each value as `encode` writes it.
    pub(crate) fn render(
        &self,
        entry: &PartitionEntry<'_>,
        out: &mut Vec<u8>,
        encode: impl Fn(&Value<'_>, &mut Vec<u8>) -> Result<(), String>,
    ) -> Result<(), String> {
        self.0.iter().try_for_each(|piece| match piece {
            Piece::Text(text) => {
                out.extend_from_slice(text.as_bytes());
                Ok(())
            }
            Piece::Placeholder(placeholder) => encode(&placeholder.value(entry)?, out),
        })
    }

    /// For each piece of a text body, the bytes with which a value could leave its place. The format of the body is
    /// unknown, so they cannot be escaped.
    fn delimiters(&self) -> Vec<Vec<u8>> {
        let texts = self.0.iter().filter_map(|piece| match piece {
            Piece::Text(text) => Some(text.as_bytes()),
            Piece::Placeholder(_) => None,
        });
        let (values, text) = (self.0.len() - texts.clone().count(), Vec::from_iter(texts).concat());
        let is_one_value = values == 1 && text.trim_ascii().is_empty();
        let separators = Vec::from_iter(SEPARATORS.iter().copied().filter(|byte| text.contains(byte)));
        let last = self.0.iter().rposition(|piece| matches!(piece, Piece::Placeholder(_)));
        let has_single_quote =
            |pieces: &[Piece]| pieces.iter().any(|it| matches!(it, Piece::Text(text) if text.contains('\'')));
        let of_piece = |(at, piece): (usize, &Piece)| match piece {
            Piece::Placeholder(it) if it.field.is_free_text() && !it.is_raw && !is_one_value => {
                let mut bytes = b"\r\n".to_vec();
                if it.is_quoted || !separators.is_empty() {
                    bytes.extend(b"\"\\");
                }
                if has_single_quote(&self.0[..at]) && has_single_quote(&self.0[at..]) {
                    bytes.extend(b"'\\");
                }
                if it.is_quoted {
                    // Quotes mean nothing in the body of a web form.
                    bytes.extend(separators.iter().filter(|&&byte| byte == b'&'));
                } else {
                    bytes.extend(&separators);
                    bytes.extend((text.contains(&b' ') && (Some(at) != last || text.contains(&b'='))).then_some(b' '));
                }
                bytes
            }
            _ => Vec::new(),
        };
        self.0.iter().enumerate().map(of_piece).collect()
    }

    /// An MQTT topic. Only `${topic}` may have levels. Otherwise a publisher could choose where its message goes.
    pub(crate) fn render_topic(&self, entry: &PartitionEntry<'_>) -> Result<String, String> {
        let mut topic = String::new();
        for piece in &self.0 {
            match piece {
                Piece::Text(text) => topic.push_str(text),
                Piece::Placeholder(placeholder) => {
                    let value = placeholder.value(entry)?;
                    let text = value.as_text()?;
                    if text.contains('/') && placeholder.field != Field::Topic {
                        return Err("a value for one level of the topic contains /".to_owned());
                    }
                    topic.push_str(text);
                }
            }
        }
        Ok(topic)
    }

    /// The whole template as one value. A single placeholder keeps its type, and anything else is text.
    pub(crate) fn value<'a>(&'a self, entry: &PartitionEntry<'a>) -> Result<Value<'a>, String> {
        match &self.0[..] {
            [Piece::Placeholder(only)] => only.value(entry),
            [Piece::Text(only)] => Ok(Value::Text(only.into())),
            _ => {
                let mut text = Vec::new();
                self.render(entry, &mut text, |value, out| value.as_text().map(|text| out.extend(text.bytes())))?;
                Ok(Value::Text(String::from_utf8(text).expect("all pieces are text").into()))
            }
        }
    }

    /// Appends JSON. A value between quotes is escaped, and any other becomes a JSON value.
    pub(crate) fn render_json(&self, entry: &PartitionEntry<'_>, out: &mut Vec<u8>) -> Result<(), String> {
        for piece in &self.0 {
            let (value, is_quoted) = match piece {
                Piece::Text(text) => (Value::Json(text.into()), false),
                Piece::Placeholder(placeholder) => (placeholder.value(entry)?, placeholder.is_quoted),
            };
            match value {
                Value::Null if !is_quoted => out.extend_from_slice(b"null"),
                Value::Json(json) if !is_quoted => out.extend_from_slice(json.as_bytes()),
                value => {
                    let string = serde_json::to_vec(value.as_text()?).expect("a string is JSON");
                    out.extend_from_slice(if is_quoted { &string[1..string.len() - 1] } else { &string });
                }
            }
        }
        Ok(())
    }
}

/// The template of a body. One that begins with `{` or `[` is JSON.
#[derive(Clone, Debug)]
pub(crate) struct Body {
    template: Template,
    is_json: bool,
    /// See [`Template::delimiters`].
    delimiters: Vec<Vec<u8>>,
}

impl Body {
    pub(crate) fn parse(text: &str, tenant: &str) -> Result<Self, ConfigError> {
        let (template, is_json) = (Template::parse("body", text, tenant)?, text.trim_start().starts_with(['{', '[']));
        if is_json {
            let shape = template.0.iter().map(|piece| match piece {
                Piece::Text(text) => text.as_str(),
                Piece::Placeholder(_) => "null",
            });
            serde_json::from_str::<&RawValue>(&shape.collect::<String>()).map_err(|error| {
                ConfigError::new("body", format!("it begins like JSON, but is not JSON around its values: {error}"))
            })?;
        }
        Ok(Self { delimiters: template.delimiters(), template, is_json })
    }

    pub(crate) const fn is_json(&self) -> bool {
        self.is_json
    }

    /// The template `${payload}` costs no copy.
    pub(crate) fn render<'a>(&'a self, entry: &PartitionEntry<'a>) -> Result<Cow<'a, [u8]>, String> {
        let mut out = Vec::new();
        match &self.template.0[..] {
            [Piece::Placeholder(Placeholder { field: Field::Payload, .. })] => return Ok(entry.payload.into()),
            _ if self.is_json => self.template.render_json(entry, &mut out)?,
            _ => self.render_text(entry, &mut out)?,
        }
        Ok(out.into())
    }

    fn render_text(&self, entry: &PartitionEntry<'_>, out: &mut Vec<u8>) -> Result<(), String> {
        for (piece, delimiters) in self.template.0.iter().zip(&self.delimiters) {
            match piece {
                Piece::Text(text) => out.extend_from_slice(text.as_bytes()),
                Piece::Placeholder(placeholder) => {
                    let (name, value) = (&placeholder.name, placeholder.value(entry)?);
                    if let Some(&byte) = delimiters.iter().find(|byte| value.as_bytes().contains(byte)) {
                        return Err(format!(
                            "${{{name}}} contains {:?}, a separator of the body; ${{raw.{name}}} would allow that",
                            char::from(byte)
                        ));
                    }
                    out.extend_from_slice(value.as_bytes());
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn body(template: &str, topic: &str, payload: &[u8]) -> Result<String, String> {
        let entry =
            PartitionEntry { client_id: "c\"1", received_at_us: 1_500_000, ..PartitionEntry::new(topic, payload) };
        let body = Body::parse(template, "acme").map_err(|error| error.problem)?;
        body.render(&entry).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
    }

    #[test]
    fn placeholders_name_parts_of_the_message() {
        let all = "${tenant} ${topic.2} ${time} ${time_ms} ${qos} ${json.a.1} ${json.s} [${json.none?}] $${id}";
        let expected = "acme b 1970-01-01T00:00:01.500000Z 1500 1 12345678901234567890123.10 x [] ${id}";
        assert_eq!(body(all, "a/b", br#"{"a":[0,12345678901234567890123.10],"s":"x"}"#).unwrap(), expected);
    }

    #[test]
    fn values_stay_data_in_json() {
        let template = r#"{"who":${client_id},"in \"":"<${topic}|${json.o}>","o":${json.o},"n":${json.n?}}"#;
        let rendered = body(template, "a\",\"x\":\"\n", br#"{"o":{"k":"v"}}"#).unwrap();
        let expected = serde_json::json!({
            "who": "c\"1", "in \"": "<a\",\"x\":\"\n|{\"k\":\"v\"}>", "o": { "k": "v" }, "n": null
        });
        assert_eq!(serde_json::from_str::<serde_json::Value>(&rendered).unwrap(), expected);
    }

    #[test]
    fn a_value_cannot_leave_its_place_in_a_text_body() {
        let cases: [(&str, &[&str], &[&str]); 12] = [
            ("INSERT INTO t VALUES ('${payload}')", &["a b"], &["a'),('b", "a\\"]),
            ("Today's alarm: ${payload}", &["it's open"], &[]),
            ("a=\"${payload}\"&b=2", &["x=y"], &["1&c"]),
            ("power,site=x watts=${payload}", &["-1.5", "a;b"], &["1\nb", "1\rb", "1,b", "b=2", "1 17", "\"", "1\\"]),
            ("log text=\"${payload}\"", &["a, b=c"], &["\" x", "a\\", "a\nb"]),
            ("7;${payload};8", &["1,5 kW"], &["1;2", "\"1"]),
            ("a=${payload}&b=2", &["x y"], &["1&c"]),
            ("<v>${payload}</v>", &["x y"], &["</v>"]),
            ("${payload} ${qos}", &["a,b"], &["a 0"]),
            ("Alarm: ${payload}", &["door \"A\", open"], &["a\nb"]),
            ("${payload}\n", &["a b=1\nc d=2"], &[]),
            ("power ${raw.payload},c=3", &["a=1,b=2\n"], &[]),
        ];
        for (template, taken, refused) in cases {
            for value in taken {
                assert!(body(template, "t", value.as_bytes()).is_ok_and(|it| it.contains(value)), "{template} {value}");
            }
            for value in refused {
                assert!(body(template, "t", value.as_bytes()).expect_err(value).contains("${raw.payload}"));
            }
        }
        assert_eq!(body("data=${payload_base64}", "t", b"\n").unwrap(), "data=Cg==");
    }

    #[test]
    fn mistakes_are_named() {
        for (template, payload, cause) in [
            ("${topic.0}", &b""[..], "is unknown"),
            ("${topic", b"", "lacks its"),
            ("{\"a\":${id}", b"", "is not JSON around"),
            ("${topic.3}", b"", "no value for ${topic.3}"),
            ("${json.a?}", b"text", "payload is not JSON"),
            ("[${payload}]", b"\xff", "not UTF-8"),
        ] {
            let error = body(template, "a/b", payload).unwrap_err();
            assert!(error.contains(cause), "{template}: {error}");
        }
    }
}
