//! A payload as JSON. An object or array is indexed when it is first used, and numbers stay as they are written.
//!
//! Small devices bend the format. A byte order mark and trailing NULs are ignored, and `NaN` or `Infinity` is an error
//! only where the value is used.

use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;
use std::borrow::Cow;
use std::fmt;
use std::ops::Range;
use std::sync::OnceLock;

/// A decimal number as JSON writes it. Devices also write `+2`, `021.5`, `.5` and `5.`.
pub(crate) fn as_number(text: &str) -> Option<Cow<'_, str>> {
    let (text, is_json) = (text.trim(), |text: &str| text.parse::<serde_json::Number>().is_ok());
    if is_json(text) {
        return Some(text.into());
    }
    text.parse::<f64>().ok()?;
    let (sign, unsigned) = (if text.starts_with('-') { "-" } else { "" }, text.trim_start_matches(['+', '-', '0']));
    let (mantissa, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    let zero = if mantissa.is_empty() || mantissa.starts_with('.') { "0" } else { "" };
    let number = [sign, zero, mantissa.trim_end_matches('.'), exponent].concat();
    is_json(&number).then(|| number.into())
}

/// A checked JSON text.
#[derive(Debug)]
pub(crate) struct Document {
    text: String,
    /// The text with a number of the same length in place of each `NaN` and `Infinity`, if it has any.
    repaired: Option<String>,
    root: Node,
}

#[derive(Debug)]
struct Node {
    key: Key,
    span: Range<usize>,
    /// The members of an object are sorted by their keys.
    members: OnceLock<Box<[Self]>>,
}

#[derive(Debug)]
enum Key {
    Span(Range<usize>),
    Unescaped(Box<str>),
}

/// Where `part` lies within `whole`.
fn span(whole: &str, part: &str) -> Range<usize> {
    whole.substr_range(part).expect("the parser borrows from the text").into()
}

impl Node {
    fn new(text: &str, key: Key, value: &RawValue) -> Self {
        Self { key, span: span(text, value.get()), members: OnceLock::new() }
    }

    fn without_key(text: &str, value: &RawValue) -> Self {
        Self::new(text, Key::Span(0..0), value)
    }

    fn key<'a>(&'a self, text: &'a str) -> &'a str {
        match &self.key {
            Key::Span(span) => &text[span.clone()],
            Key::Unescaped(key) => key,
        }
    }
}

impl Document {
    pub(crate) fn parse(payload: &[u8]) -> Result<Self, String> {
        let text = str::from_utf8(payload).map_err(|error| format!("the payload is not JSON: {error}"))?;
        let text = text.trim_start_matches('\u{feff}').trim_end_matches(['\0', '\r', '\n']);
        let root = |text: &str| serde_json::from_str(text).map(|value| Node::without_key(text, value));
        let mut repaired = None;
        let root = root(text).or_else(|_| root(repaired.insert(repair(text))));
        let root = root.map_err(|error| format!("the payload is not JSON: {error}"))?;
        Ok(Self { text: text.to_owned(), repaired, root })
    }

    /// Takes what a decoder has written.
    pub(crate) fn of(text: String) -> Self {
        Self {
            root: Node { key: Key::Span(0..0), span: 0..text.len(), members: OnceLock::new() },
            text,
            repaired: None,
        }
    }

    pub(crate) const fn root(&self) -> Json<'_> {
        Json { document: self, node: &self.root }
    }

    fn valid_text(&self) -> &str {
        self.repaired.as_ref().unwrap_or(&self.text)
    }
}

/// Makes a device's payload as valid as it can, to find one field. Broken text and numbers get other values.
pub(crate) fn lenient_json(payload: &[u8]) -> String {
    let text = String::from_utf8_lossy(payload).replace(|character: char| character.is_ascii_control(), " ");
    repair(text.trim_start_matches('\u{feff}'))
}

fn repair(text: &str) -> String {
    let (mut repaired, mut is_quoted, mut is_escaped) = (String::with_capacity(text.len()), false, false);
    let is_border = |character: char| !character.is_ascii_alphabetic();
    for piece in text.split_inclusive(is_border) {
        let (word, border) = piece.split_at(piece.find(is_border).unwrap_or(piece.len()));
        if !is_quoted && ["nan", "inf", "infinity"].iter().any(|name| word.eq_ignore_ascii_case(name)) {
            repaired.extend(word.chars().map(|_| '1'));
        } else {
            repaired.push_str(word);
        }
        repaired.push_str(border);
        let is_literal = is_escaped && word.is_empty();
        is_quoted ^= border == "\"" && !is_literal;
        is_escaped = border == "\\" && !is_literal;
    }
    repaired
}

/// The content of a JSON string.
fn unquote(string: &str) -> serde_json::Result<Cow<'_, str>> {
    if string.contains('\\') { serde_json::from_str(string) } else { Ok(string[1..string.len() - 1].into()) }
}

/// Lists the members of an object or array within a text.
struct Indexer<'a>(&'a str);

impl<'a> Visitor<'a> for Indexer<'a> {
    type Value = Box<[Node]>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object or an array")
    }

    fn visit_seq<A: SeqAccess<'a>>(self, array: A) -> Result<Self::Value, A::Error> {
        let values = Vec::<&RawValue>::deserialize(serde::de::value::SeqAccessDeserializer::new(array))?;
        Ok(values.into_iter().map(|value| Node::without_key(self.0, value)).collect())
    }

    fn visit_map<A: MapAccess<'a>>(self, mut object: A) -> Result<Self::Value, A::Error> {
        let mut members = Vec::new();
        while let Some((key, value)) = object.next_entry::<&RawValue, _>()? {
            let key = match unquote(key.get()) {
                Ok(Cow::Borrowed(key)) => Key::Span(span(self.0, key)),
                Ok(Cow::Owned(key)) => Key::Unescaped(key.into()),
                // It is not Unicode, so no path can name it.
                Err(_) => continue,
            };
            members.push(Node::new(self.0, key, value));
        }
        members.sort_by(|a, b| a.key(self.0).cmp(b.key(self.0)));
        Ok(members.into())
    }
}

/// A value in a [`Document`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Json<'a> {
    document: &'a Document,
    node: &'a Node,
}

impl<'a> Json<'a> {
    /// The value as the device has written it.
    pub(crate) fn raw(self) -> &'a str {
        &self.document.text[self.node.span.clone()]
    }

    /// The same, if it is valid JSON.
    pub(crate) fn checked(self) -> Result<&'a str, String> {
        match &self.document.repaired {
            Some(repaired) if repaired[self.node.span.clone()] != *self.raw() => {
                Err("it has NaN or Infinity in place of a number".to_owned())
            }
            _ => Ok(self.raw()),
        }
    }

    /// The text, if the value is a string.
    pub(crate) fn string(self) -> Result<Option<Cow<'a, str>>, String> {
        let string = self.raw().starts_with('"').then(|| unquote(self.raw()));
        string.transpose().map_err(|error| format!("it is not Unicode text: {error}"))
    }

    pub(crate) fn is_null(self) -> bool {
        self.raw() == "null"
    }

    pub(crate) fn is_array(self) -> bool {
        self.raw().starts_with('[')
    }

    pub(crate) fn is_object(self) -> bool {
        self.raw().starts_with('{')
    }

    /// Its key, if it is a member of an object.
    pub(crate) fn key(self) -> &'a str {
        self.node.key(&self.document.text)
    }

    fn nodes(self) -> &'a [Node] {
        self.node.members.get_or_init(|| {
            let text = self.document.valid_text();
            let mut parser = serde_json::Deserializer::from_str(&text[self.node.span.clone()]);
            parser.deserialize_any(Indexer(text)).unwrap_or_default()
        })
    }

    /// The values in an object or array. Other values have none.
    pub(crate) fn members(self) -> impl ExactSizeIterator<Item = Self> {
        self.nodes().iter().map(move |node| Self { node, ..self })
    }

    /// Of members with the same key, the last one counts. A negative index counts from the end.
    pub(crate) fn member(self, step: &str) -> Option<Self> {
        let (nodes, text) = (self.nodes(), &self.document.text);
        let node = if self.is_array() {
            let index = step.parse::<isize>().ok()?;
            nodes.get(usize::try_from(index).ok().or_else(|| nodes.len().checked_add_signed(index))?)?
        } else {
            nodes[..nodes.partition_point(|node| node.key(text) <= step)].last().filter(|it| it.key(text) == step)?
        };
        Some(Self { node, ..self })
    }
}
