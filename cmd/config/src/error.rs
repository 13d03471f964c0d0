//! Configuration errors. Each names the location, the key, the given value and what is allowed.

use std::fmt;

/// One mistake.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConfigError {
    /// The file as given, or the variable or flag that has the mistake.
    pub file: String,
    /// Line of the mistake, from 1; none if there is no single place for it.
    pub line: Option<usize>,
    /// Dotted path of the key, such as `listener[0].backlog`; empty if the text is no TOML.
    pub key: String,
    /// What is wrong, with the given value and the allowed ones.
    pub problem: String,
}

impl ConfigError {
    pub(super) fn in_variable(variable: &str, problem: String) -> Self {
        Self { file: variable.to_owned(), line: None, key: String::new(), problem }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.file)?;
        if let Some(line) = self.line {
            write!(f, ":{line}")?;
        }
        if !self.key.is_empty() {
            write!(f, ": {}", self.key)?;
        }
        write!(f, ": {}", self.problem)
    }
}

/// Every mistake found in one configuration; never empty. One line each.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub struct ConfigErrors(pub Vec<ConfigError>);

impl fmt::Display for ConfigErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&Vec::from_iter(self.0.iter().map(ConfigError::to_string)).join("\n"))
    }
}

impl From<ConfigError> for ConfigErrors {
    fn from(error: ConfigError) -> Self {
        Self(vec![error])
    }
}
