//! Maps names of environment variables to configuration keys, and suggests a name for a misspelt one.
//!
//! The keys and their types are read from the reference file, which a test keeps complete.

use super::REFERENCE;
use std::collections::BTreeMap;

/// Prefix of every variable.
pub(super) const PREFIX: &str = "BIFRO_";
/// Separates the levels of a key in a variable's name.
pub(super) const SEPARATOR: &str = "__";
/// Suffix of a variable that names the file with a header's value.
const FILE_SUFFIX: &str = "_FILE";

/// How a variable's value is read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A string, taken literally.
    Text,
    /// The path of a file that contains the string.
    TextFile,
    Boolean,
    Number,
    /// A TOML array of strings.
    List,
    /// An inline TOML table.
    Table,
    /// A TOML array of inline tables.
    Tables,
}

/// One level of a key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Segment {
    /// A key of a table.
    Key(String),
    /// A tenant, header or claim written in capitals: it also matches an existing one that is spelt differently.
    Name(String),
    /// An element of an array of tables.
    Index(usize),
}

impl Segment {
    /// A name that the operator chooses. With a lower-case letter in it, it is taken literally.
    fn named(part: &str) -> Self {
        if part.contains(char::is_lowercase) {
            Self::Key(part.to_owned())
        } else {
            Self::Name(part.to_ascii_lowercase())
        }
    }
}

/// Every key and table by its dotted path without indexes. Tenants' keys are under `tenant_defaults`.
pub(super) struct Keys(BTreeMap<String, Kind>);

impl Keys {
    pub(super) fn from_reference() -> Self {
        let is_name = |name: &str| {
            name.starts_with(|c: char| c.is_ascii_lowercase())
                && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_')
        };
        let mut keys = BTreeMap::from([("tenant".to_owned(), Kind::Table)]);
        let mut table = "";
        for line in REFERENCE.lines().map(|line| line.strip_prefix('#').unwrap_or(line)) {
            if line.starts_with('[') {
                table = line.trim_matches(['[', ']']);
                keys.insert(table.to_owned(), if line.starts_with("[[") { Kind::Tables } else { Kind::Table });
            } else if let Some((name, example)) = line.trim_start().split_once(" = ").filter(|(name, _)| is_name(name))
            {
                let kind = match example.chars().next() {
                    Some('"') => Kind::Text,
                    Some('[') => Kind::List,
                    Some('{') => Kind::Table,
                    Some('t' | 'f') => Kind::Boolean,
                    _ => Kind::Number,
                };
                keys.insert(format!("{table}.{name}"), kind);
            }
        }
        keys.retain(|key, _| !key.starts_with("tenant."));
        Self(keys)
    }

    /// The key that `variable` sets, if there is one.
    pub(super) fn resolve(&self, variable: &str) -> Option<(Vec<Segment>, Kind)> {
        let (mut steps, mut pattern, mut kind) = (Vec::new(), String::new(), Kind::Table);
        for part in variable.strip_prefix(PREFIX)?.split(SEPARATOR) {
            let key = part.to_ascii_lowercase();
            let step;
            (step, kind) = match (kind, pattern.as_str()) {
                (Kind::Tables, _) => (Segment::Index(part.parse().ok()?), Kind::Table),
                (Kind::Table, "tenant") => {
                    pattern.push_str("_defaults");
                    (Segment::named(part), Kind::Table)
                }
                (Kind::Table, table) if table.ends_with(".required_claims") => (Segment::named(part), Kind::Text),
                (Kind::Table, "log.events") => (Segment::Key(key), Kind::Text),
                (
                    Kind::Table,
                    "connector.columns" | "listener.tenant_by_server_name" | "auth.certificate.tenant_ca",
                ) => (Segment::named(part), Kind::Text),
                // Their values are secrets.
                (Kind::Table, "auth.http.headers" | "connector.headers") => {
                    let (name, kind) =
                        part.strip_suffix(FILE_SUFFIX).map_or((part, Kind::Text), |name| (name, Kind::TextFile));
                    (Segment::Name(name.to_ascii_lowercase().replace('_', "-")), kind)
                }
                (Kind::Table, _) if !key.contains('.') => {
                    pattern = if pattern.is_empty() { key.clone() } else { format!("{pattern}.{key}") };
                    (Segment::Key(key), *self.0.get(&pattern)?)
                }
                _ => return None,
            };
            steps.push(step);
        }
        Some((steps, kind))
    }

    /// The valid name closest to `variable`, and the number of edits between them, not counting underscores and case.
    pub(super) fn closest(&self, variable: &str) -> Option<(usize, String)> {
        let letters = |name: &str| name.replace('_', "").to_ascii_uppercase();
        let given = letters(variable);
        let index = variable.split('_').find(|word| word.parse::<usize>().is_ok()).unwrap_or("0");
        let separator = if variable.contains(SEPARATOR) { SEPARATOR } else { "_" };
        let tenant = variable.strip_prefix(PREFIX)?.split(separator).nth(1).filter(|name| *name != "DEFAULTS");
        let tenant = format!("TENANT{SEPARATOR}{}", tenant.unwrap_or("NAME"));
        let leaves = self.0.iter().filter(|(_, kind)| !matches!(kind, Kind::Table | Kind::Tables));
        let names = leaves.map(|(pattern, _)| self.variable(pattern, index));
        let names = names.flat_map(|name| [name.clone(), name.replace("TENANT_DEFAULTS", &tenant)]);
        names.map(|name| (strsim::osa_distance(&given, &letters(&name)), name)).min_by_key(|(edits, _)| *edits)
    }

    /// The variable that sets `pattern`, in element `index` of each array on the way.
    fn variable(&self, pattern: &str, index: &str) -> String {
        let Some((table, key)) = pattern.rsplit_once('.') else {
            return format!("{PREFIX}{}", pattern.to_ascii_uppercase());
        };
        let mut parts = vec![self.variable(table, index)];
        parts.extend((self.0.get(table) == Some(&Kind::Tables)).then(|| index.to_owned()));
        parts.push(key.to_ascii_uppercase());
        parts.join(SEPARATOR)
    }
}
