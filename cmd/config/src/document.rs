//! A parsed configuration that remembers the line or variable of each key.
//!
//! Two indexes over the same text: the tree, from which sections are taken out and deserialised, and the flat list of
//! [`KeyInFile`]s, by which spans become keys and keys become lines.

use super::environment::Override;
use super::error::{ConfigError, ConfigErrors};
use super::overrides::Overrides;
use serde::de::DeserializeOwned;
use std::ops::Range;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

/// One key of the file, tables included.
#[derive(Clone, Debug)]
pub(super) struct KeyInFile {
    /// Where in the configuration, as an operator would write it: `listener[0].backlog`, `tenant.acme.quota`.
    pub(super) path: String,
    /// The path without array indexes and tenant names: `listener.backlog`, `tenant_defaults.quota`.
    pub(super) pattern: String,
    /// The number, if it is one.
    pub(super) integer: Option<i128>,
    key_span: Range<usize>,
    value_span: Range<usize>,
}

/// A parsed file.
pub(super) struct Document<'t> {
    file: String,
    text: &'t str,
    tree: DeTable<'t>,
    entries: Vec<KeyInFile>,
    overrides: Overrides<'t>,
}

impl<'t> Document<'t> {
    /// Parses `text` and applies `overrides` to it. `file` names it in errors.
    ///
    /// # Errors
    /// The text is not TOML, or an override does not fit it.
    pub(super) fn parse(file: &str, text: &'t str, overrides: Vec<Override<'t>>) -> Result<Self, ConfigErrors> {
        let tree = DeTable::parse(text).map_err(|error| {
            let line = error.span().map(|span| line_of(text, span.start));
            let problem = format!("{}{}", error.message(), lookalike(text, line));
            ConfigError { file: file.to_owned(), line, key: String::new(), problem }
        })?;
        let (mut root, mut applied) = (DeValue::Table(tree.into_inner()), Overrides::after(text));
        for change in overrides {
            let variable = change.variable;
            applied.apply(&mut root, change).map_err(|problem| ConfigError::in_variable(variable, problem))?;
        }
        let DeValue::Table(tree) = root else { unreachable!("overrides change values below the root only") };
        let mut entries = Vec::new();
        index(&tree, "", "", &mut entries);
        Ok(Self { file: file.to_owned(), text, tree, entries, overrides: applied })
    }

    /// Every key of the file.
    pub(super) fn entries(&self) -> &[KeyInFile] {
        &self.entries
    }

    /// Whether the file or a variable sets the key at `path`.
    pub(super) fn has(&self, path: &str) -> bool {
        self.entries.iter().any(|entry| entry.path == path)
    }

    /// Every key's path and line, in the order of the file.
    pub(super) fn lines(&self) -> impl Iterator<Item = (&str, u32)> {
        let is_in_file = |entry: &&KeyInFile| (1..=self.text.len()).contains(&entry.key_span.end);
        let mut entries: Vec<&KeyInFile> = self.entries.iter().filter(is_in_file).collect();
        bifro_core::sort::by_key(&mut entries, |entry| entry.key_span.start);
        let (mut line, mut at) = (1, 0);
        entries.into_iter().map(move |entry| {
            let passed = &self.text.as_bytes()[at..entry.key_span.start];
            line += u32::try_from(passed.iter().filter(|&&byte| byte == b'\n').count()).unwrap_or(u32::MAX);
            at = entry.key_span.start;
            (entry.path.as_str(), line)
        })
    }

    /// The path of every key that a variable sets, with that variable.
    pub(super) fn variables(&self) -> impl Iterator<Item = (&str, &str)> {
        self.entries
            .iter()
            .filter_map(|entry| Some((entry.path.as_str(), self.overrides.variable_at(entry.key_span.start)?)))
    }

    /// Every entry with the offset at which its value ends, in ascending order.
    pub(super) fn value_ends(&self) -> Vec<(usize, &KeyInFile)> {
        let mut ends: Vec<_> = self.entries.iter().map(|entry| (entry.value_span.end, entry)).collect();
        bifro_core::sort::by_key(&mut ends, |(end, _)| *end);
        ends
    }

    /// An error in the variable, or on the line, that `span` belongs to.
    fn error_at(&self, span: &Range<usize>, key: String, problem: String) -> ConfigError {
        if let Some(variable) = self.overrides.variable_at(span.start) {
            return ConfigError { key, ..ConfigError::in_variable(variable, problem) };
        }
        let line = (!span.is_empty()).then(|| line_of(self.text, span.start));
        ConfigError { file: self.file.clone(), line, key, problem }
    }

    /// An error about the key at `path`, or about the nearest table above it that the file has.
    pub(super) fn error(&self, path: &str, problem: impl Into<String>) -> ConfigError {
        let mut at = path;
        let span = loop {
            if let Some(entry) = self.entries.iter().find(|entry| entry.path == at) {
                break entry.key_span.clone();
            }
            match at.rfind(['.', '[']) {
                Some(end) => at = &at[..end],
                None => break 0..0,
            }
        };
        self.error_at(&span, path.to_owned(), problem.into())
    }

    /// Top-level keys that are none of `tables`.
    pub(super) fn unknown_tables(&self, tables: &[&str]) -> Vec<ConfigError> {
        let unknown = self.tree.iter().filter(|(name, _)| !tables.contains(&name.get_ref().as_ref()));
        let errors = unknown.map(|(name, value)| {
            let problem = match value.get_ref() {
                DeValue::Table(_) | DeValue::Array(_) => "unknown table, expected one of",
                _ => "this key is in no table: write it below a line such as [node]. The tables are",
            };
            self.error(name.get_ref(), format!("{problem} {}", tables.join(", ")))
        });
        errors.collect()
    }

    /// Takes a key out of a top-level table. Returns whether the file has it.
    pub(super) fn remove(&mut self, table: &str, key: &str) -> bool {
        match self.tree.get_mut(table).map(Spanned::get_mut) {
            Some(DeValue::Table(table)) => table.remove(key).is_some(),
            _ => false,
        }
    }

    /// Takes the table `name` out of the tree; an empty one if the file has none.
    ///
    /// # Errors
    /// `name` is no table.
    pub(super) fn take_table(&mut self, name: &str) -> Result<DeTable<'t>, ConfigErrors> {
        let Some(value) = self.tree.remove(name) else {
            return Ok(DeTable::new());
        };
        self.expect_table(name, value)
    }

    /// Takes the table `name` out of the tree and reads it.
    ///
    /// # Errors
    /// `name` is no table, or a key in it is unknown, mistyped or missing.
    pub(super) fn take<T: DeserializeOwned>(&mut self, name: &str) -> Result<T, ConfigErrors> {
        let table = self.take_table(name)?;
        self.read(table)
    }

    /// Takes some keys out of the tree and reads them as one table.
    ///
    /// # Errors
    /// A key in them is unknown, mistyped or missing.
    pub(super) fn take_keys<T: DeserializeOwned>(&mut self, names: &[&str]) -> Result<T, ConfigErrors> {
        let table = names.iter().filter_map(|name| self.tree.remove_entry(*name)).collect();
        self.read(table)
    }

    /// `value`, found at `path`, as a table.
    ///
    /// # Errors
    /// The value has another type.
    pub(super) fn expect_table(&self, path: &str, value: Spanned<DeValue<'t>>) -> Result<DeTable<'t>, ConfigErrors> {
        match value.into_inner() {
            DeValue::Table(table) => Ok(table),
            other => Err(self.error(path, format!("expected a table, found a {}", other.type_str())).into()),
        }
    }

    /// Reads what is left of the tree.
    ///
    /// # Errors
    /// A key is unknown, mistyped or missing.
    pub(super) fn read_rest<T: DeserializeOwned>(&mut self) -> Result<T, ConfigErrors> {
        let rest = std::mem::take(&mut self.tree);
        self.read(rest)
    }

    /// Reads a table of this document.
    ///
    /// # Errors
    /// A key is unknown, mistyped or missing.
    pub(super) fn read<T: DeserializeOwned>(&self, table: DeTable<'t>) -> Result<T, ConfigErrors> {
        let deserializer = toml::de::Deserializer::from(Spanned::new(0..0, table));
        T::deserialize(deserializer).map_err(|error| self.explain(&error).into())
    }

    fn explain(&self, error: &toml::de::Error) -> ConfigError {
        let span = error.span().unwrap_or_default();
        let key = self.key_at(&span).map_or_else(String::new, |entry| entry.path.clone());
        // The parser's message includes the value, which may be a secret.
        let is_mistyped = error.message().starts_with("invalid type");
        let problem = match key.rsplit('.').next() {
            _ if key.contains(".headers") => "write headers = { Name = \"value\" }".to_owned(),
            Some("password" | "secret") if is_mistyped => "write the value in quotes".to_owned(),
            _ if is_mistyped => [error.message(), remedy_for_type(error.message())].concat(),
            _ => error.message().to_owned(),
        };
        self.error_at(&span, key, problem)
    }

    /// The innermost entry whose key or value contains `span`.
    fn key_at(&self, span: &Range<usize>) -> Option<&KeyInFile> {
        let covers = |range: &Range<usize>| range.start <= span.start && span.end <= range.end && !span.is_empty();
        let spans = self.entries.iter().flat_map(|entry| [(&entry.key_span, entry), (&entry.value_span, entry)]);
        spans.filter(|(range, _)| covers(range)).min_by_key(|(range, _)| range.len()).map(|(_, entry)| entry)
    }
}

/// The parser names the types of Rust.
fn remedy_for_type(message: &str) -> &'static str {
    match message.rsplit(", expected ").next().unwrap_or_default() {
        "a sequence" if message.starts_with("invalid type: map") => "; write the table's name in two brackets: [[…]]",
        "a sequence" => "; write a list in brackets, even for one value",
        "a boolean" => "; write true or false, without quotes",
        "u8" | "u16" | "u32" | "u64" | "usize" => "; write a whole number, without quotes",
        _ => "",
    }
}

fn line_of(text: &str, offset: usize) -> usize {
    1 + text.as_bytes().iter().take(offset).filter(|&&byte| byte == b'\n').count()
}

/// A hint if the line has a character that only looks like a space or a quote; otherwise empty.
fn lookalike(text: &str, line: Option<usize>) -> String {
    let line = line.and_then(|line| text.lines().nth(line - 1)).unwrap_or_default();
    let is_one = |c: &char| "\u{a0}\u{202f}\u{200b}\u{2018}\u{2019}\u{201c}\u{201d}\u{201e}".contains(*c);
    let hint = |c: char| {
        let code = u32::from(c);
        format!(
            "; the line has U+{code:04X}, which often comes with text copied from a web page: type its blanks and quotes again"
        )
    };
    line.chars().find(is_one).map_or_default(hint)
}

fn index(table: &DeTable<'_>, path: &str, pattern: &str, entries: &mut Vec<KeyInFile>) {
    for (key, value) in table.iter() {
        let name = key.get_ref();
        let join = |parent: &str| if parent.is_empty() { name.to_string() } else { format!("{parent}.{name}") };
        // Each tenant has the keys of the defaults.
        let pattern = if pattern == "tenant" { "tenant_defaults".to_owned() } else { join(pattern) };
        index_value(value, join(path), &pattern, key.span(), entries);
    }
}

fn index_value(
    value: &Spanned<DeValue<'_>>,
    path: String,
    pattern: &str,
    key_span: Range<usize>,
    entries: &mut Vec<KeyInFile>,
) {
    let integer = match value.get_ref() {
        DeValue::Integer(integer) => i128::from_str_radix(integer.as_str(), integer.radix()).ok(),
        _ => None,
    };
    let value_span = value.span();
    match value.get_ref() {
        DeValue::Table(table) => index(table, &path, pattern, entries),
        DeValue::Array(array) => {
            for (place, element) in array.iter().enumerate() {
                index_value(element, format!("{path}[{place}]"), pattern, element.span(), entries);
            }
        }
        _ => {}
    }
    entries.push(KeyInFile { path, pattern: pattern.to_owned(), integer, key_span, value_span });
}
