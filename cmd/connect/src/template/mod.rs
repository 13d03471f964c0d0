//! Templates: text with placeholders such as `${topic.2}` or `${json.temperature}`.
//!
//! A template never decides how a value is encoded by what the value contains. Whoever renders it names the encoding.

mod conversion;
mod field;
mod influx;

pub(crate) use conversion::ENCODED_IN_URLS;
pub(crate) use field::{Field, Value};
pub(crate) use influx::{Points, precision_mistake};

use crate::path::{NO_CALCULATIONS, take_path};
use crate::{ConfigError, Record};
use bifro_api_types::connectors::{ConnectorConfig, ConnectorKind};
use conversion::Conversion;
use percent_encoding::{AsciiSet, percent_encode};
use serde_json::value::RawValue;
use std::borrow::Cow;

const NAMES: &str = "id, time, time_ms, time_ns, tenant, client_id, user, topic, topic.N, qos, retain, payload, \
                     payload_base64, json, json.FIELD, item, item.FIELD, index, content_type and property.NAME";

/// These divide the values of a text body, if its template has them.
const SEPARATORS: &[u8] = b",;|&=<>\t";

#[derive(Clone, Debug, PartialEq, Eq)]
struct Placeholder {
    /// As it was written, for messages.
    name: Box<str>,
    field: Field,
    conversion: Option<Conversion>,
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

impl Placeholder {
    /// Takes a placeholder and its `}` off the front of `text`.
    fn take(text: &mut &str, tenant: &str, is_quoted: bool) -> Result<Self, String> {
        let (source, is_raw) = text.strip_prefix("raw.").map_or((*text, false), |rest| (rest, true));
        // A quoted key may contain `}`.
        let mut rest = source.trim_start_matches(char::is_alphabetic);
        take_path(&mut rest);
        *text = rest.split_once('}').ok_or("a `${` lacks its `}`")?.1;
        let whole = &source[..source.len() - text.len() - 1];
        let plain = whole.strip_suffix('?').unwrap_or(whole);
        let converted =
            plain.rsplit_once('|').and_then(|(name, it)| Some((name.trim(), Conversion::parse(it.trim())?)));
        let (name, conversion) = converted.map_or((whole, None), |(name, conversion)| (name, Some(conversion)));
        let (name, is_optional) = name.strip_suffix('?').map_or((name, plain != whole), |name| (name, true));
        let field = Field::parse(name, tenant).ok_or_else(|| match name.trim().contains([' ', '+', '(', '=']) {
            true => format!("${{{name}}} is unknown: {NO_CALCULATIONS}"),
            false => format!("${{{name}}} is unknown: there are {NAMES}"),
        })?;
        Ok(Self { name: name.into(), field, conversion, is_optional, is_quoted, is_raw })
    }

    fn blame(&self, problem: impl std::fmt::Display) -> String {
        format!("${{{}}}: {problem}", self.name)
    }

    fn value<'a>(&'a self, record: &Record<'a>) -> Result<Value<'a>, String> {
        let missing = || format!("the message has no value for ${{{0}}}; ${{{0}?}} would allow that", self.name);
        let value = self.field.value(record).map_err(|problem| self.blame(problem))?;
        let value = value.or(self.is_optional.then_some(Value::Null)).ok_or_else(missing)?;
        match self.conversion {
            // Some targets would store null as 0.
            Some(Conversion::Number) if value == Value::Null && !self.is_optional => Err(missing()),
            Some(conversion) => conversion.apply(value).map_err(|problem| self.blame(problem)),
            None => Ok(value),
        }
    }

    /// Whether a text body must check that the value stays in its place.
    const fn needs_check(&self) -> bool {
        self.field.is_free_text() && !self.is_raw && self.conversion.is_none()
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
            text = after;
            let placeholder =
                Placeholder::take(&mut text, tenant, is_quoted).map_err(|it| ConfigError::new(key, it))?;
            pieces.extend((!before.is_empty()).then(|| Piece::Text(before.to_owned())));
            pieces.push(Piece::Placeholder(placeholder));
        }
        pieces.extend((!text.is_empty()).then(|| Piece::Text(text.to_owned())));
        Ok(Self(pieces))
    }

    /// Whether it has no placeholder.
    pub(crate) fn is_constant(&self) -> bool {
        self.0.iter().all(|piece| matches!(piece, Piece::Text(_)))
    }

    /// The name and the field of each placeholder.
    pub(crate) fn fields(&self) -> impl Iterator<Item = (&str, &Field)> {
        self.0.iter().filter_map(|piece| match piece {
            Piece::Placeholder(placeholder) => Some((&*placeholder.name, &placeholder.field)),
            Piece::Text(_) => None,
        })
    }

    /// The parts outside the placeholders.
    pub(crate) fn texts(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter_map(|piece| if let Piece::Text(text) = piece { Some(&**text) } else { None })
    }

    /// The text, with `value` in place of each placeholder.
    pub(crate) fn outline(&self, value: &str) -> String {
        self.0.iter().map(|piece| if let Piece::Text(text) = piece { text } else { value }).collect()
    }

    /// The text as it is, with each value as `append` writes it.
    fn join(
        &self,
        record: &Record<'_>,
        append: impl Fn(&Placeholder, Value<'_>, &mut String) -> Result<(), String>,
    ) -> Result<String, String> {
        let mut out = String::new();
        for piece in &self.0 {
            match piece {
                Piece::Text(text) => out.push_str(text),
                Piece::Placeholder(placeholder) => append(placeholder, placeholder.value(record)?, &mut out)?,
            }
        }
        Ok(out)
    }

    /// A URL or a header. In each value, the `encoded` characters and all that is not ASCII become `%XX`.
    pub(crate) fn render_encoded(&self, record: &Record<'_>, encoded: &'static AsciiSet) -> Result<String, String> {
        self.join(record, |_, value, out| {
            out.extend(percent_encode(value.as_bytes(), encoded));
            Ok(())
        })
    }

    /// For each piece of a text body, the bytes with which a value could leave its place. The format of the body is
    /// unknown, so they cannot be escaped.
    fn delimiters(&self) -> Vec<Vec<u8>> {
        let (values, text) = (self.fields().count(), String::from_iter(self.texts()).into_bytes());
        let is_one_value = values == 1 && text.trim_ascii().is_empty();
        let separators = Vec::from_iter(SEPARATORS.iter().copied().filter(|byte| text.contains(byte)));
        let last = self.0.iter().rposition(|piece| matches!(piece, Piece::Placeholder(_)));
        let has_single_quote =
            |pieces: &[Piece]| pieces.iter().any(|it| matches!(it, Piece::Text(text) if text.contains('\'')));
        let of_piece = |(at, piece): (usize, &Piece)| match piece {
            Piece::Placeholder(it) if it.needs_check() && !is_one_value => {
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

    /// An MQTT topic. Only `${topic}` and raw values may have levels. Otherwise a publisher could choose where its
    /// message goes.
    pub(crate) fn render_topic(&self, record: &Record<'_>) -> Result<String, String> {
        self.join(record, |placeholder, value, topic| {
            let text = value.as_text()?;
            let Placeholder { name, field, is_optional, is_raw, .. } = placeholder;
            if value == Value::Null && !is_optional || matches!(value, Value::Json(_)) && text.starts_with(['{', '[']) {
                return Err(placeholder.blame("a level of the topic cannot be null, an object or an array"));
            } else if text.contains('/') && *field != Field::Topic && !is_raw {
                return Err(format!("a value for one level of the topic contains /; ${{raw.{name}}} would allow that"));
            }
            topic.push_str(text);
            Ok(())
        })
    }

    /// The whole template as one value. A single placeholder keeps its type, and anything else is text.
    pub(crate) fn value<'a>(&'a self, record: &Record<'a>) -> Result<Value<'a>, String> {
        match &self.0[..] {
            [Piece::Placeholder(only)] => only.value(record),
            [Piece::Text(only)] => Ok(Value::Text(only.into())),
            _ => {
                let text = self.join(record, |_, value, out| value.as_text().map(|text| out.push_str(text)))?;
                Ok(Value::Text(text.into()))
            }
        }
    }

    /// Appends JSON. A value between quotes is escaped, and any other becomes a JSON value.
    pub(crate) fn render_json(&self, record: &Record<'_>, out: &mut Vec<u8>) -> Result<(), String> {
        for piece in &self.0 {
            let (value, is_quoted) = match piece {
                Piece::Text(text) => (Value::Json(text.into()), false),
                Piece::Placeholder(placeholder) => (placeholder.value(record)?, placeholder.is_quoted),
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

/// Each template for outgoing records that can be parsed, with its key.
pub(crate) fn all(config: &ConnectorConfig) -> impl Iterator<Item = (String, Template)> {
    let ConnectorConfig { url, body, topic, key, headers, columns, kind, .. } = config;
    let url = (*kind == ConnectorKind::Http).then_some(url);
    let single = [("url", url), ("body", body.as_ref()), ("topic", topic.as_ref()), ("key", key.as_ref())];
    let tables = [("headers", headers), ("columns", columns)].into_iter();
    let members = tables.flat_map(|(table, all)| all.iter().map(move |(name, text)| (format!("{table}.{name}"), text)));
    let texts = single.into_iter().filter_map(|(key, text)| Some((key.to_owned(), text?))).chain(members);
    texts.filter_map(|(key, text)| Some((key, Template::parse("", text, "").ok()?)))
}

/// The template of a body. One that begins with `{` or `[` is JSON, unless it is like `[alarm] text`.
#[derive(Clone, Debug)]
pub(crate) struct Body {
    template: Template,
    is_json: bool,
    /// See [`Template::delimiters`].
    delimiters: Vec<Vec<u8>>,
}

impl Body {
    pub(crate) fn parse(text: &str, tenant: &str) -> Result<Self, ConfigError> {
        // Some editors begin a file with a byte order mark. It would hide that the body is JSON.
        let text = text.trim_start_matches('\u{feff}');
        let template = Template::parse("body", text, tenant)?;
        let outline = template.outline("null");
        let has_label = outline.split_once("] ").is_some_and(|_| !outline.trim_end().ends_with([']', '}', ',']));
        let is_json = text.trim_start().starts_with('{') || text.trim_start().starts_with('[') && !has_label;
        if is_json {
            serde_json::from_str::<&RawValue>(&outline).map_err(|error| {
                let problem = format!("it begins like JSON, but is not JSON around its values: {error}");
                ConfigError::new(
                    "body",
                    problem + r#". Write it as {"key": ${json.key}}, with one placeholder for a value"#,
                )
            })?;
        }
        Ok(Self { delimiters: template.delimiters(), template, is_json })
    }

    pub(crate) const fn is_json(&self) -> bool {
        self.is_json
    }

    /// Whether it is the payload, and nothing else.
    pub(crate) fn is_payload(&self) -> bool {
        matches!(
            &self.template.0[..],
            [Piece::Placeholder(Placeholder { field: Field::Payload, conversion: None, .. })]
        )
    }

    /// Whether some values make it JSON, as they can with `${payload}`.
    pub(crate) fn may_be_json(&self) -> bool {
        self.is_json || serde_json::from_str::<&RawValue>(&self.template.outline("1")).is_ok()
    }

    /// The template `${payload}` costs no copy.
    pub(crate) fn render<'a>(&'a self, record: &Record<'a>) -> Result<Cow<'a, [u8]>, String> {
        let mut out = Vec::new();
        match self.is_json {
            true => self.template.render_json(record, &mut out)?,
            false if self.is_payload() => return Ok(record.payload.into()),
            false => self.render_text(record, &mut out)?,
        }
        Ok(out.into())
    }

    fn render_text(&self, record: &Record<'_>, out: &mut Vec<u8>) -> Result<(), String> {
        for (piece, delimiters) in self.template.0.iter().zip(&self.delimiters) {
            match piece {
                Piece::Text(text) => out.extend_from_slice(text.as_bytes()),
                Piece::Placeholder(placeholder) => {
                    let (name, value) = (&placeholder.name, placeholder.value(record)?);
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
    use crate::Decoded;
    use bifro_core::queue::PartitionEntry;

    fn body(template: &str, topic: &str, payload: &[u8]) -> Result<String, String> {
        let entry =
            PartitionEntry { client_id: "c\"1", received_at_us: 1_500_000, ..PartitionEntry::new(topic, payload) };
        let body = Body::parse(template, "acme").map_err(|error| error.problem)?;
        body.render(&Decoded::new(entry).whole()).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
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
    fn json_with_a_byte_order_mark_is_json() {
        assert_eq!(body("\u{feff}{\"who\":${client_id}}", "t", b"").unwrap(), r#"{"who":"c\"1"}"#);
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
