//! Answers as text for a terminal. What clients have named stays text there.

use bifro_events::logging::printable;
use serde_json::Value;

/// A longer cell does not widen its column for the other rows.
const WIDTH_MAX: usize = 48;

/// A heading, and what stands below it.
pub(super) type Column<T> = (&'static str, fn(&T) -> Value);

pub(super) fn cell(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) if text.is_empty() => "-".to_owned(),
        Value::String(text) => printable(text),
        Value::Bool(is) => if *is { "yes" } else { "no" }.to_owned(),
        other => printable(&other.to_string()),
    }
}

/// A table that is printed in parts. A later part may widen a column.
pub(super) struct Table<'c, T> {
    columns: &'c [Column<T>],
    /// Empty until the headings are printed.
    widths: Vec<usize>,
}

impl<'c, T> Table<'c, T> {
    pub(super) const fn new(columns: &'c [Column<T>]) -> Self {
        Self { columns, widths: Vec::new() }
    }

    pub(super) const fn is_empty(&self) -> bool {
        self.widths.is_empty()
    }

    pub(super) fn rows(&mut self, items: &[T]) -> String {
        let row = |item: &T| -> Vec<String> { self.columns.iter().map(|(_, value)| cell(&value(item))).collect() };
        let mut rows: Vec<_> = items.iter().map(row).collect();
        if self.is_empty() && !rows.is_empty() {
            rows.insert(0, self.columns.iter().map(|(heading, _)| (*heading).to_owned()).collect());
            self.widths = vec![0; self.columns.len()];
        }
        align(&rows, &mut self.widths)
    }
}

/// Widens the columns for these rows, and returns their lines.
fn align(rows: &[Vec<String>], widths: &mut [usize]) -> String {
    for row in rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().min(WIDTH_MAX).max(*width);
        }
    }
    let line =
        |row: &[String]| String::from_iter(row.iter().zip(&*widths).map(|(cell, width)| format!("{cell:width$}  ")));
    rows.iter().map(|row| line(row).trim_end().to_owned() + "\n").collect()
}

pub(super) fn json_line(value: &Value) -> String {
    printable(&value.to_string()) + "\n"
}

/// One line for each field. Inner objects are indented below their names.
pub(super) fn fields(object: &Value) -> String {
    let all = || object.as_object().into_iter().flatten().filter(|(name, _)| *name != "unanswered");
    let width = all().map(|(name, _)| name.len()).max().unwrap_or(0);
    let field = |(name, value): (&String, &Value)| match value {
        Value::Object(_) => fields(value).lines().fold(format!("{name}\n"), |text, line| format!("{text}  {line}\n")),
        _ => format!("{name:width$}  {}\n", cell(value)),
    };
    all().map(field).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn a_name_can_neither_steer_the_terminal_nor_forge_a_row() {
        let name = "a\u{1b}[2J\n\u{9b}\u{202e}ü";
        let columns: &[Column<(&str, Option<u8>)>] = &[("ID", |row| json!(row.0)), ("N", |row| json!(row.1))];
        let rows = Table::new(columns).rows(&[(name, Some(1)), ("", None)]);
        assert_eq!(
            rows,
            "ID                             N\na\\u001b[2J\\u000a\\u009b\\u202eü  1\n-                              -\n"
        );
        let json = printable(&json!(name).to_string());
        assert_eq!(serde_json::from_str::<String>(&json).ok().as_deref(), Some(name), "JSON stays JSON");
    }
}
