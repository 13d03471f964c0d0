//! Merges environment variables into the parsed file, so that both pass the same checks.
//!
//! Errors find their key by its span. Each value from a variable therefore gets a span of its own beyond the end of the
//! file's text, and built-in values get an empty one.

use super::environment::Override;
use super::keys::Segment;
use bifro_core::config::NodeConfig;
use std::ops::Range;
use toml::Spanned;
use toml::de::{DeArray, DeTable, DeValue};

/// The spans given to variables.
pub(super) struct Overrides<'t> {
    /// Each variable with its first offset, in ascending order.
    variables: Vec<(usize, &'t str)>,
    next_offset: usize,
}

impl<'t> Overrides<'t> {
    pub(super) const fn after(text: &str) -> Self {
        Self { variables: Vec::new(), next_offset: text.len() + 1 }
    }

    /// The variable that `offset` belongs to; `None` within the file.
    pub(super) fn variable_at(&self, offset: usize) -> Option<&'t str> {
        self.variables.iter().rev().find(|(start, _)| *start <= offset).map(|(_, variable)| *variable)
    }

    /// Sets one value in `root`. Tables are merged key by key; all other values are replaced.
    ///
    /// # Errors
    /// An index leaves a gap, a name is ambiguous, or the file has another type on the way to the key.
    pub(super) fn apply(&mut self, root: &mut DeValue<'t>, change: Override<'t>) -> Result<(), String> {
        self.variables.push((self.next_offset, change.variable));
        if let ([Segment::Key(key), Segment::Index(_), ..], DeValue::Table(tables)) =
            (change.steps.as_slice(), &mut *root)
            && key == "listener"
        {
            // Indexes count the listeners that the node would otherwise have.
            tables.entry(Spanned::new(0..0, key.clone().into())).or_insert_with(default_listeners);
        }
        self.set(root, &change.steps, change.value)
    }

    fn set(&mut self, parent: &mut DeValue<'t>, steps: &[Segment], value: DeValue<'t>) -> Result<(), String> {
        let Some((step, rest)) = steps.split_first() else { return self.fill(parent, value) };
        let empty = match rest.first() {
            Some(Segment::Index(_)) => DeValue::Array(DeArray::new()),
            _ => DeValue::Table(DeTable::new()),
        };
        let span = self.next_span();
        let child = match (parent, step) {
            (DeValue::Table(table), Segment::Key(key) | Segment::Name(key)) => {
                let key = if matches!(step, Segment::Name(_)) { spelling(table, key)? } else { key.clone() };
                if rest.is_empty() && !value.is_table() {
                    table.remove(key.as_str());
                }
                table.entry(Spanned::new(span.clone(), key.into())).or_insert(Spanned::new(span, empty))
            }
            (DeValue::Array(array), &Segment::Index(index)) => {
                let length = array.len();
                if index == length {
                    array.push(Spanned::new(span, empty));
                }
                array.get_mut(index).ok_or_else(|| format!("index {index} leaves a gap: the next one is {length}"))?
            }
            (other, _) => {
                return Err(format!("cannot be set inside a value of type {}: check the file", other.type_str()));
            }
        };
        self.set(child.get_mut(), rest, value)
    }

    /// Copies `value` piece by piece, which gives each piece a new span.
    fn fill(&mut self, target: &mut DeValue<'t>, value: DeValue<'t>) -> Result<(), String> {
        match value {
            DeValue::Table(table) => {
                for (key, value) in table {
                    self.set(target, &[Segment::Key(key.into_inner().into_owned())], value.into_inner())?;
                }
            }
            DeValue::Array(array) => {
                *target = DeValue::Array(DeArray::new());
                for (index, value) in array.into_iter().enumerate() {
                    self.set(target, &[Segment::Index(index)], value.into_inner())?;
                }
            }
            scalar => *target = scalar,
        }
        Ok(())
    }

    fn next_span(&mut self) -> Range<usize> {
        self.next_offset += 1;
        self.next_offset - 1..self.next_offset
    }
}

/// The key of `table` that equals `name` apart from case, dashes and dots; `name` itself if there is none.
fn spelling(table: &DeTable<'_>, name: &str) -> Result<String, String> {
    let normal = |name: &str| name.to_ascii_lowercase().replace(['-', '.'], "_");
    let wanted = normal(name);
    let mut matches = table.keys().map(Spanned::get_ref).filter(|key| normal(key) == wanted);
    match (matches.next(), matches.next()) {
        (Some(one), Some(other)) => Err(format!("matches both {one:?} and {other:?}: set the key in the file")),
        (found, _) => Ok(found.map_or_else(|| name.to_owned(), ToString::to_string)),
    }
}

/// The built-in listeners. They lack `auth`, so that one that is moved to a public address has to state it.
fn default_listeners<'t>() -> Spanned<DeValue<'t>> {
    let listeners = NodeConfig::default().listener.into_iter().map(|listener| {
        let bind = listener.bind.map_or_default(|bind| bind.to_string());
        let strings = [("protocol", listener.protocol.name().to_owned()), ("bind", bind)]
            .map(|(key, text)| (Spanned::new(0..0, key.into()), Spanned::new(0..0, DeValue::String(text.into()))));
        Spanned::new(0..0, DeValue::Table(strings.into_iter().collect()))
    });
    Spanned::new(0..0, DeValue::Array(listeners.collect()))
}
