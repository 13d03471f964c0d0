//! Templates in InfluxDB's line protocol: `measurement,tag=a field=1,other="b" time`. Each place has its own escapes.

use super::{Piece, Template, Value};
use crate::json::as_number;
use crate::{ConfigError, Record, time};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    Measurement,
    Tag,
    Field,
    Time,
}

/// What stands between two separators.
#[derive(Debug)]
struct Part {
    role: Role,
    pieces: Vec<Piece>,
    /// The first piece behind `=`.
    value_at: Option<usize>,
}

/// The lines of a template.
#[derive(Debug)]
pub(crate) struct Points {
    lines: Vec<Vec<Part>>,
    /// The unit in which the server reads times.
    unit_ns: u64,
}

impl Part {
    const fn new(role: Role) -> Self {
        Self { role, pieces: Vec::new(), value_at: None }
    }

    fn push(&mut self, character: char) {
        let begins_value = self.value_at == Some(self.pieces.len());
        match self.pieces.last_mut() {
            Some(Piece::Text(text)) if !begins_value => text.push(character),
            _ => self.pieces.push(Piece::Text(character.into())),
        }
    }

    fn is_complete(&self) -> bool {
        match self.role {
            Role::Measurement | Role::Time => !self.pieces.is_empty(),
            Role::Tag | Role::Field => self.value_at.is_some_and(|at| at < self.pieces.len()),
        }
    }

    /// Returns false if the part must be left out, because the protocol has no null and no empty tag.
    fn render(&self, record: &Record<'_>, unit_ns: u64, out: &mut String) -> Result<bool, String> {
        for (at, piece) in self.pieces.iter().enumerate() {
            let placeholder = match piece {
                Piece::Text(text) => {
                    out.push_str(text);
                    continue;
                }
                Piece::Placeholder(placeholder) => placeholder,
            };
            let (value, is_value) = (placeholder.value(record)?, self.value_at.is_some_and(|first| first <= at));
            let text = value.as_text()?;
            let is_whole_value = self.value_at == Some(at) && at + 1 == self.pieces.len();
            let written = match self.role {
                Role::Tag if text.is_empty() && is_whole_value => return Ok(false),
                Role::Field | Role::Time if value == Value::Null => return Ok(false),
                _ if placeholder.is_raw => {
                    out.push_str(text);
                    Ok(())
                }
                _ if text.contains(['\r', '\n']) => Err("the line protocol cannot have a line end in a value"),
                Role::Field if is_value && placeholder.is_quoted => {
                    escape(text, "\"\\", out);
                    Ok(())
                }
                Role::Field if is_whole_value => number(text, out),
                // A suffix such as `i` follows.
                Role::Field if is_value => integer(text, out),
                Role::Time if self.pieces.len() == 1 => time::nanos(text.trim())
                    .map(|nanos| out.push_str(&(nanos / unit_ns).to_string()))
                    .map_err(|_| "it is neither a Unix time with 10, 13, 16 or 19 digits nor a time with a zone"),
                Role::Time => integer(text, out),
                Role::Measurement => name(text, ", ", out),
                Role::Tag | Role::Field => name(text, ", =", out),
            };
            written.map_err(|problem| placeholder.blame(problem))?;
        }
        Ok(true)
    }
}

fn escape(text: &str, special: &str, out: &mut String) {
    out.extend(text.chars().flat_map(|it| special.contains(it).then_some('\\').into_iter().chain([it])));
}

fn name(text: &str, special: &str, out: &mut String) -> Result<(), &'static str> {
    // The versions of InfluxDB disagree about what these mean.
    if text.contains(|it: char| it == '\\' || it.is_control()) {
        return Err("a name or tag cannot have a backslash or a control character");
    }
    escape(text, special, out);
    Ok(())
}

fn number(text: &str, out: &mut String) -> Result<(), &'static str> {
    let plain = as_number(text).or_else(|| text.trim().parse::<bool>().is_ok().then(|| text.trim().into()));
    if plain
        .as_ref()
        .and_then(|it| it.parse::<i64>().ok())
        .is_some_and(|whole| whole as f64 as i128 != i128::from(whole))
    {
        return Err("a float would change this number: write i behind the placeholder, for an integer field");
    }
    plain.map(|it| out.push_str(&it)).ok_or("it is not a number or a boolean: put a text field between quotes")
}

fn integer(text: &str, out: &mut String) -> Result<(), &'static str> {
    let number = as_number(text).unwrap_or_default();
    let (whole, fraction) = number.split_once('.').unwrap_or((&number, ""));
    let is_whole = whole.parse::<i128>().is_ok() && fraction.bytes().all(|digit| digit == b'0');
    is_whole.then(|| out.push_str(whole)).ok_or("it is not a whole number")
}

fn parts(line: Template) -> Option<Vec<Part>> {
    let (mut parts, mut is_quoted, mut is_escaped) = (vec![Part::new(Role::Measurement)], false, false);
    for piece in line.0 {
        let Piece::Text(text) = piece else {
            parts.last_mut().filter(|_| !is_escaped)?.pieces.push(piece);
            continue;
        };
        for character in text.chars() {
            let part = parts.last_mut()?;
            match (character, part.role) {
                _ if is_quoted || is_escaped => part.push(character),
                (',', Role::Measurement | Role::Tag) => parts.push(Part::new(Role::Tag)),
                (' ', Role::Measurement | Role::Tag) | (',', Role::Field) => parts.push(Part::new(Role::Field)),
                (' ', Role::Field) => parts.push(Part::new(Role::Time)),
                (' ' | ',', Role::Time) => return None,
                ('=', Role::Tag | Role::Field) => {
                    part.push('=');
                    part.value_at.get_or_insert(part.pieces.len());
                }
                _ => part.push(character),
            }
            is_quoted ^= character == '"' && !is_escaped;
            is_escaped = character == '\\' && !is_escaped;
        }
    }
    let has_field = parts.iter().any(|part| part.role == Role::Field);
    (has_field && !is_quoted && parts.iter().all(Part::is_complete)).then_some(parts)
}

fn precision(url: &str) -> Option<&str> {
    url.split(['?', '&']).find_map(|pair| pair.strip_prefix("precision="))
}

/// InfluxDB 1 takes a precision that it does not know for nanoseconds.
pub(crate) fn precision_mistake(url: &str) -> Option<ConfigError> {
    let known = match precision(url).filter(|_| !url.contains("/api/"))? {
        "us" | "microsecond" => "u",
        "millisecond" => "ms",
        "second" => "s",
        _ => return None,
    };
    Some(ConfigError::new("url", format!("InfluxDB 1 would put these points into 1970: write precision={known}")))
}

/// The parameter `precision` of the URL, in the spellings of InfluxDB 1 to 3.
fn unit_ns(url: &str) -> Result<u64, ConfigError> {
    match precision(url) {
        None | Some("n" | "ns" | "nanosecond" | "auto") => Ok(1),
        Some("u" | "us" | "microsecond") => Ok(1_000),
        Some("ms" | "millisecond") => Ok(1_000_000),
        Some("s" | "second") => Ok(1_000_000_000),
        Some(_) => {
            Err(ConfigError::new("url", "its precision can be ns, ms, s, and u for /write or us for /api/v2/write"))
        }
    }
}

impl Points {
    pub(crate) fn parse(text: &str, url: &str, tenant: &str) -> Result<Self, ConfigError> {
        let wrong = || ConfigError::new("body", "write each line as MEASUREMENT,TAG=VALUE FIELD=VALUE TIME");
        let line = |line: &str| parts(Template::parse("body", line.trim(), tenant)?).ok_or_else(wrong);
        Ok(Self { lines: text.trim().split('\n').map(line).collect::<Result<_, _>>()?, unit_ns: unit_ns(url)? })
    }

    /// A line without any field is left out. At least one line must remain. A line without a time gets the time of
    /// receipt, because the server would give all lines of a batch the same, and keep only the last.
    pub(crate) fn render(&self, record: &Record<'_>) -> Result<Vec<u8>, String> {
        let mut out = String::new();
        for line in &self.lines {
            let (line_start, mut has_field, mut has_time) = (out.len(), false, false);
            for part in line {
                let start = out.len();
                out.push_str(match part.role {
                    Role::Measurement => "",
                    Role::Tag => ",",
                    Role::Field if has_field => ",",
                    Role::Field | Role::Time => " ",
                });
                if part.render(record, self.unit_ns, &mut out)? {
                    has_field |= part.role == Role::Field;
                    has_time |= part.role == Role::Time;
                } else {
                    out.truncate(start);
                }
            }
            if !has_field {
                out.truncate(line_start);
            } else if out[line_start..].starts_with(['#', ',', ' ']) {
                return Err("the measurement cannot be empty, or begin with #".to_owned());
            } else if has_time {
                out.push('\n');
            } else {
                out.push_str(&format!(" {}\n", record.time_ns() / self.unit_ns));
            }
        }
        if out.is_empty() { Err("the message has a value for none of the fields".to_owned()) } else { Ok(out.into()) }
    }
}
