//! Where each key of a configuration was set: on which line of the file, or by which variable.

use std::collections::HashMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::sync::Arc;

/// Origins by key path. Many tenants make hundreds of thousands of paths, so only their hashes are kept.
#[derive(Clone, Debug, Default)]
pub struct Lines {
    lines: Arc<HashMap<u64, u32>>,
    variables: Arc<HashMap<u64, String>>,
}

/// Configurations with equal values are equal wherever those were set.
impl PartialEq for Lines {
    fn eq(&self, _other: &Self) -> bool {
        true
    }
}

impl Lines {
    pub fn new<'a>(
        lines: impl Iterator<Item = (&'a str, u32)>,
        variables: impl Iterator<Item = (&'a str, &'a str)>,
    ) -> Self {
        Self {
            lines: Arc::new(lines.map(|(path, line)| (hash(path), line)).collect()),
            variables: Arc::new(variables.map(|(path, name)| (hash(path), name.to_owned())).collect()),
        }
    }

    /// Whether the file or a variable sets the key at `path`.
    pub fn has(&self, path: &str) -> bool {
        self.origin("", path).is_some()
    }

    /// The variable or the `file:line` that sets the key at `path`, such as `listener[0].backlog`.
    pub fn origin(&self, file: &str, path: &str) -> Option<String> {
        let key = hash(path);
        self.variables.get(&key).cloned().or_else(|| Some(format!("{file}:{}", self.lines.get(&key)?)))
    }
}

fn hash(path: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(path)
}
