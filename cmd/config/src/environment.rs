//! Configuration from environment variables: `BIFRO_NODE__DATA_DIR` sets `node.data_dir`.
//!
//! A name with a double underscore must be a key. Other `BIFRO_` variables belong to scripts or to Kubernetes and are
//! ignored, unless they differ from a key in underscores only.

use super::error::{ConfigError, ConfigErrors};
use super::keys::{Keys, Kind, PREFIX, SEPARATOR, Segment};
use bifro_transport::files::read_text;
use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::path::Path;
use toml::de::DeValue;

/// Largest file with a header's value.
const SECRET_BYTES_MAX: usize = 64 << 10;

/// The `BIFRO_` variables of a process.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Environment(BTreeMap<String, OsString>);

/// Names only, because values may be secrets.
impl fmt::Debug for Environment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_set().entries(self.0.keys()).finish()
    }
}

/// A value that a variable puts in place of the file's.
pub(super) struct Override<'t> {
    pub(super) variable: &'t str,
    pub(super) steps: Vec<Segment>,
    pub(super) value: DeValue<'t>,
}

impl Environment {
    /// The variables of this process.
    pub fn of_process() -> Self {
        Self::from_variables(std::env::vars_os())
    }

    /// These variables. Of two with one name, the later counts.
    pub fn from_variables(variables: impl Iterator<Item = (OsString, OsString)>) -> Self {
        let variables = variables.map(|(name, value)| (name.to_string_lossy().into_owned(), value));
        Self(variables.filter(|(name, _)| name.starts_with(PREFIX)).collect())
    }

    /// The names and the values.
    pub fn variables(&self) -> impl Iterator<Item = (&String, &OsString)> {
        self.0.iter()
    }

    /// The overrides in the order in which they apply: a table before its keys, and array elements by index.
    ///
    /// # Errors
    /// Every variable that is misspelt, has a malformed value, or sets the same key as another.
    pub(super) fn overrides(&self) -> Result<Vec<Override<'_>>, ConfigErrors> {
        let keys = Keys::from_reference();
        let (mut overrides, mut errors) = (Vec::new(), Vec::new());
        for (variable, value) in &self.0 {
            match read(&keys, variable, value) {
                Ok(found) => overrides.extend(found),
                Err(problem) => errors.push(ConfigError::in_variable(variable, problem)),
            }
        }
        bifro_core::sort::by(&mut overrides, |a, b| a.steps.cmp(&b.steps));
        for pair in overrides.windows(2).filter(|pair| pair[0].steps == pair[1].steps) {
            let problem = format!("sets the same key as {}: remove one of them", pair[0].variable);
            errors.push(ConfigError::in_variable(pair[1].variable, problem));
        }
        if errors.is_empty() { Ok(overrides) } else { Err(ConfigErrors(errors)) }
    }
}

/// What a variable sets; `None` if it is not meant for the node.
fn read<'t>(keys: &Keys, variable: &'t str, value: &'t OsStr) -> Result<Option<Override<'t>>, String> {
    let has_levels = variable.contains(SEPARATOR);
    let Some((steps, kind)) = keys.resolve(variable) else {
        if is_service_link(variable) {
            return Ok(None);
        }
        return match keys.closest(variable) {
            Some((0, name)) => Err(format!("levels are separated by two underscores: did you mean {name}?")),
            // A table with its last level missing, such as BIFRO_AUTH_PASSWORD_FILE.
            Some((_, name)) if is_nested_table_of(variable, &name) => Err(format!("unknown key: did you mean {name}?")),
            _ if !has_levels => Ok(None),
            Some((edits, name)) if edits <= variable.len() / 4 => Err(format!("unknown key: did you mean {name}?")),
            _ => Err("unknown key: remove the variable; `bifro-uring --print-config` then shows the keys".to_owned()),
        };
    };
    // A name such as BIFRO_CLUSTER has other uses, so it counts only with a TOML table or array as its value.
    if !has_levels && !value.to_string_lossy().trim_start().starts_with(['[', '{']) {
        return Ok(None);
    }
    let text = value.to_str().ok_or("the value is not UTF-8")?;
    Ok(Some(Override { variable, steps, value: parse(variable, kind, text)? }))
}

/// Whether `variable` spells, with single underscores, the nested table that the variable `key` is in.
fn is_nested_table_of(variable: &str, key: &str) -> bool {
    let table = key.rsplit_once(SEPARATOR).map_or("", |(table, _)| table);
    table.contains(SEPARATOR) && table.replace(SEPARATOR, "_") == variable
}

/// Kubernetes sets these for every Service in the namespace. Two dashes in a Service's name become two underscores.
fn is_service_link(variable: &str) -> bool {
    let service = ["_SERVICE_HOST", "_PORT"].iter().find_map(|marker| variable.rsplit_once(marker));
    let is_table = |table: &&str| variable.starts_with(&format!("{PREFIX}{}{SEPARATOR}", table.to_ascii_uppercase()));
    service.is_some_and(|(service, _)| !service.ends_with('_')) && !super::TABLES.iter().any(is_table)
}

fn is_path(variable: &str, text: &str) -> bool {
    text.starts_with('/') || ["_DIR", "_FILE", "_PATH"].iter().any(|end| variable.ends_with(end))
}

/// Errors do not repeat the value, which may contain a secret.
fn parse<'t>(variable: &str, kind: Kind, text: &'t str) -> Result<DeValue<'t>, String> {
    let (expected, form) = match kind {
        // `docker run --env-file` keeps quotes, and a quoted path would be a relative one.
        Kind::Text if text.strip_prefix(['"', '\'']).is_some_and(|rest| is_path(variable, rest)) => {
            return Err("remove the quotes: they would be part of the path".to_owned());
        }
        Kind::Text | Kind::TextFile if text.ends_with('\r') => {
            return Err("ends with a carriage return: save the file that sets it with Unix line endings".to_owned());
        }
        Kind::Text => return Ok(DeValue::String(text.into())),
        Kind::TextFile => {
            let secret = read_text(Path::new(text), SECRET_BYTES_MAX).map_err(|fault| fault.to_string())?;
            return Ok(DeValue::String(secret.trim_end().to_owned().into()));
        }
        Kind::Boolean => ("boolean", "true or false".to_owned()),
        Kind::Number => ("integer", "a whole number without a unit or a leading 0; octal is written 0o660".to_owned()),
        Kind::List => {
            ("array", r#"a TOML list such as ["one", "two"]; in a shell, put it in single quotes"#.to_owned())
        }
        Kind::Table => {
            ("table", format!(r#"a TOML table such as {{ key = "value" }}; {variable}__<its key> sets one key"#))
        }
        Kind::Tables => {
            ("array", format!(r#"a TOML list such as [{{ key = "value" }}]; {variable}__0__<its key> sets one key"#))
        }
    };
    let value = DeValue::parse(text.trim()).ok().map(toml::Spanned::into_inner);
    value.filter(|value| value.type_str() == expected).ok_or_else(|| format!("expected {form}"))
}
