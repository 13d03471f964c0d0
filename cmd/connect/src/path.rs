//! Paths to values, such as `json.gateways[0]["PM2.5"]`. Templates, conditions and `each` have the same ones.

use crate::json::{Document, Json, lenient_json};

/// What a key without brackets should not contain, because it looks like a feature that paths do not have.
const MISLEADING: [&str; 10] = ["?", "|", "[", "]", "*", "()", ":-", " + ", " - ", " / "];

pub(crate) const NO_CALCULATIONS: &str =
    "a template does not calculate: leave that to the target, or declare a connector with `when` for each case";

const CONVERSIONS: &str =
    "there can be one conversion: number, rfc3339, unix_s, unix_ms, unix_us, unix_ns, json, csv, url or xml";

/// A key, or an index. A negative index counts from the end.
#[derive(Clone, Debug, Eq)]
pub(crate) struct Step {
    pub(crate) key: Box<str>,
    /// It was written after a dot.
    is_bare: bool,
}

pub(crate) type Path = Vec<Step>;

impl PartialEq for Step {
    fn eq(&self, other: &Self) -> bool {
        self.key == other.key
    }
}

fn is_index(text: &str) -> bool {
    text.parse::<isize>().is_ok()
}

/// Splits `list[0][1]` into `list` and its indexes.
fn split_indexes(mut key: &str) -> (&str, Vec<&str>) {
    let mut indexes = Vec::new();
    while let Some((front, index)) =
        key.strip_suffix(']').and_then(|it| it.rsplit_once('[')).filter(|it| is_index(it.1))
    {
        key = front;
        indexes.push(index);
    }
    indexes.reverse();
    (key, indexes)
}

impl Step {
    pub(crate) fn bare(key: &str) -> Self {
        Self { key: key.into(), is_bare: true }
    }

    pub(crate) fn exact(key: &str) -> Self {
        Self { key: key.into(), is_bare: false }
    }

    /// Takes `["key"]`, `['key']` or `[0]` off the front of `text`.
    pub(crate) fn take_bracket(text: &mut &str) -> Option<Self> {
        let index = || text.strip_prefix('[')?.split_once(']').filter(|(index, _)| is_index(index));
        let (key, rest) = quoted(text).or_else(|| index().map(|(index, rest)| (index.into(), rest)))?;
        *text = rest;
        Some(Self { key, is_bare: false })
    }

    /// PLCs have keys such as `Motor[0]`. So that is an index only where there is no such key.
    fn follow<'a>(&self, value: Json<'a>) -> Option<Json<'a>> {
        value.member(&self.key).or_else(|| {
            let (key, indexes) = split_indexes(Some(&self.key).filter(|key| self.is_bare && key.ends_with(']'))?);
            let array = if key.is_empty() { value } else { value.member(key)? };
            indexes.into_iter().try_fold(array, Json::member)
        })
    }

    /// What to write instead, if it was probably not meant as a key.
    pub(crate) fn mistake(&self) -> Option<String> {
        let (key, indexes) = split_indexes(&self.key);
        let advice = match MISLEADING.into_iter().find(|part| key.contains(part)) {
            _ if !self.is_bare => return None,
            Some(_) if ["default", "??", ":-"].iter().any(|part| key.contains(part)) => {
                "with ? at its end, a missing value is null. For another value, add a connector with `when`"
            }
            Some("|") => CONVERSIONS,
            Some("?") if !key.contains(':') => "one ? at the end makes the whole path optional",
            Some("[" | "]") => "an index is one whole number, and `each` takes all elements",
            Some(_) => NO_CALCULATIONS,
            None if key.trim() != key || key.is_empty() && indexes.is_empty() => "remove the extra dot or blank",
            None => return None,
        };
        let key = serde_json::Value::from(&*self.key);
        Some(format!("{key} would be read as a key: {advice}. If the key has this name, write [{key}]"))
    }
}

/// The path to one value of a payload, for uses outside connectors.
#[derive(Clone, Debug)]
pub struct JsonPath(Path);

impl JsonPath {
    /// Takes a path such as `json.results[0].id`. The `json.` may be omitted.
    ///
    /// # Errors
    /// What to write instead.
    pub fn parse(text: &str) -> Result<Self, String> {
        let steps = match text.strip_prefix("json").filter(|rest| rest.starts_with(['.', '['])) {
            Some(steps) => steps.to_owned(),
            None if text.starts_with('[') => text.to_owned(),
            None => format!(".{text}"),
        };
        let mut rest = &*steps;
        let path = take_path(&mut rest);
        if !rest.is_empty() || text.starts_with(['$', '/']) {
            return Err(r#"write a path such as header.id, results[0].id or ["$id"]"#.to_owned());
        }
        path.iter().find_map(Step::mistake).map_or(Ok(Self(path)), Err)
    }

    /// The value as JSON, even if other parts of the payload are damaged.
    pub fn find(&self, payload: &[u8]) -> Option<String> {
        let document = Document::parse(lenient_json(payload).as_bytes()).ok()?;
        follow(document.root(), &self.0).map(|value| value.raw().to_owned())
    }
}

fn quoted(text: &str) -> Option<(Box<str>, &str)> {
    if let Some(inner) = text.strip_prefix("['") {
        return inner.split_once("']").map(|(key, rest)| (key.into(), rest));
    }
    let inner = text.strip_prefix('[')?;
    let mut strings = serde_json::Deserializer::from_str(inner).into_iter();
    Some((strings.next()?.ok()?, inner[strings.byte_offset()..].strip_prefix(']')?))
}

/// Takes the steps such as `.air["PM2.5"][0]` off the front of `text`. They end before `}`.
pub(crate) fn take_path(text: &mut &str) -> Path {
    let mut path = Path::new();
    loop {
        if let Some(step) = Step::take_bracket(text) {
            path.push(step);
        } else if let Some(rest) = text.strip_prefix('.') {
            let ends = |at: &usize| rest[*at..].starts_with(['.', '}']) || quoted(&rest[*at..]).is_some();
            let end = rest.char_indices().map(|(at, _)| at).find(ends).unwrap_or(rest.len());
            path.push(Step::bare(&rest[..end]));
            *text = &rest[end..];
        } else {
            return path;
        }
    }
}

/// The value at the end of a path. Where `pm2` is missing, `pm2.5` is one key.
pub(crate) fn follow<'a>(mut value: Json<'a>, mut path: &[Step]) -> Option<Json<'a>> {
    while let Some((step, rest)) = path.split_first() {
        (value, path) = step.follow(value).map(|member| (member, rest)).or_else(|| {
            let (digits, rest) =
                rest.split_first().filter(|(next, _)| step.is_bare && next.is_bare && is_index(&next.key))?;
            Some((value.member(&format!("{}.{}", step.key, digits.key))?, rest))
        })?;
    }
    Some(value)
}

/// The length of an array or a text, if the path ends with `.length`.
pub(crate) fn length(from: Json<'_>, path: &[Step]) -> Option<usize> {
    let (_, front) = path.split_last().filter(|(last, _)| last.is_bare && &*last.key == "length")?;
    let value = follow(from, front)?;
    if value.is_array() { Some(value.members().len()) } else { Some(value.string().ok()??.chars().count()) }
}
