//! Finds the paths in a condition. CEL's own parser refuses some of them, such as `json.list.0` and `has(json["a"])`.

use crate::path::{Path, Step};

const ROOTS: [&str; 5] = ["json", "item", "level", "topic", "property"];

/// A path of a condition.
pub(super) struct Found {
    /// As it was written.
    pub(super) text: String,
    pub(super) root: &'static str,
    pub(super) path: Path,
}

/// A condition for CEL's parser.
#[derive(Default)]
pub(super) struct Prepared {
    /// The path number N has become `_N.v`, filled up with `_` so that errors name the right column.
    pub(super) source: String,
    paths: Vec<Found>,
}

fn is_in_key(character: char) -> bool {
    character.is_alphanumeric() || "_@$".contains(character)
}

fn word(text: &str) -> &str {
    &text[..text.find(|character| !is_in_key(character)).unwrap_or(text.len())]
}

/// The length of the string or comment at the front of `text`.
fn literal_bytes(text: &str, is_raw: bool) -> Option<usize> {
    if text.starts_with("//") {
        return Some(text.find('\n').unwrap_or(text.len()));
    }
    let quote = ["\"\"\"", "'''", "\"", "'"].into_iter().find(|quote| text.starts_with(quote))?;
    let mut characters = text.char_indices().skip(quote.len());
    while let Some((at, character)) = characters.next() {
        if text[at..].starts_with(quote) {
            return Some(at + quote.len());
        } else if character == '\\' && !is_raw {
            characters.next();
        }
    }
    Some(text.len())
}

/// Takes the steps off the front of `text`. A name before `(` is a function.
fn take_steps(text: &mut &str) -> Path {
    let mut path = Path::new();
    loop {
        let key = text.strip_prefix('.').map_or_default(word);
        // CEL reads the escapes between single quotes.
        let has_escape =
            text.strip_prefix("['").and_then(|it| it.split("']").next()).is_some_and(|it| it.contains('\\'));
        if !key.is_empty() && !text[1 + key.len()..].trim_start().starts_with('(') {
            path.push(Step::bare(key));
            *text = &text[1 + key.len()..];
        } else if !has_escape && let Some(step) = Step::take_bracket(text) {
            path.push(step);
        } else {
            return path;
        }
    }
}

impl Prepared {
    /// Fails with what to write instead, if a subtraction was probably meant as a key.
    pub(super) fn of(mut rest: &str) -> Result<Self, String> {
        let mut prepared = Self::default();
        while let Some(first) = rest.chars().next() {
            let (name, before) = (word(rest), &prepared.source);
            let root = ROOTS.into_iter().find(|root| *root == name && !before.trim_end().ends_with('.'));
            let mut behind = &rest[name.len()..];
            let path = if root.is_some() { take_steps(&mut behind) } else { Path::new() };
            if let Some(root) = root.filter(|_| !path.is_empty()) {
                prepared.add(Found { text: rest[..rest.len() - behind.len()].to_owned(), root, path }, behind)?;
                rest = behind;
            } else {
                let bytes =
                    literal_bytes(rest, before.ends_with(['r', 'R'])).unwrap_or(name.len().max(first.len_utf8()));
                prepared.source.push_str(&rest[..bytes]);
                rest = &rest[bytes..];
            }
        }
        Ok(prepared)
    }

    fn add(&mut self, found: Found, behind: &str) -> Result<(), String> {
        let more = behind.strip_prefix('-').map(word).filter(|more| !more.is_empty() && !ROOTS.contains(more));
        if let Some(((front, key), more)) = found.text.rsplit_once('.').filter(|(_, key)| *key == word(key)).zip(more) {
            return Err(format!(
                "write a key with a hyphen in brackets, as in {front}[\"{key}-{more}\"], and a minus between blanks"
            ));
        }
        let width = found.text.chars().count() - ".v".len();
        self.source.push_str(&format!("{:_<width$}.v", format!("_{}", self.paths.len())));
        self.paths.push(found);
        Ok(())
    }

    /// Puts the paths back into a message of the parser.
    pub(super) fn restore(&self, message: &str) -> String {
        let original = |piece: &str| match self.path(word(piece)) {
            Some(found) => found.text.clone() + &piece[word(piece).len()..],
            None => piece.to_owned(),
        };
        message.split_inclusive(|character| !is_in_key(character)).map(original).collect()
    }

    /// The path that an identifier stands for.
    pub(super) fn path(&self, identifier: &str) -> Option<&Found> {
        self.paths.get(identifier.strip_prefix('_')?.trim_end_matches('_').parse::<usize>().ok()?)
    }
}
