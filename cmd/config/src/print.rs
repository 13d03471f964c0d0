//! `--print-config`: the effective configuration, with the origin of each value in a comment.

use super::Loaded;
use super::document::Document;

/// Comments start after this column, unless the line is longer.
const COMMENT_COLUMN: usize = 48;

impl Loaded {
    /// [`Loaded::to_toml`] with each value's flag, variable, `file:line` or `default` beside it.
    pub fn to_annotated_toml(&self) -> String {
        let text = self.to_toml();
        let document = Document::parse("", &text, Vec::new()).expect("the serializer writes valid TOML");
        let mut values = document.value_ends().into_iter().peekable();
        let (mut annotated, mut end) = (String::new(), 0);
        for line in text.split_inclusive('\n') {
            end += line.len();
            // The key's own value ends last, after the elements of a list.
            match std::iter::from_fn(|| values.next_if(|(offset, _)| *offset < end)).last() {
                Some((_, entry)) if !line.starts_with('[') => {
                    let origin = self.origin(&entry.path, &entry.pattern).replace(char::is_control, "?");
                    annotated += &format!("{:COMMENT_COLUMN$} # {origin}\n", line.trim_end());
                }
                _ => annotated += line,
            }
        }
        annotated
    }

    fn origin(&self, path: &str, pattern: &str) -> String {
        match path {
            "node.cores" if self.cores_flag.is_some() => "--cores".to_owned(),
            "store.durability" if self.volatile_flag => "--volatile".to_owned(),
            _ => {
                let file = self.source.to_string();
                // The pattern of a tenant's key is the default that it inherits.
                let stated = [path, pattern].into_iter().find_map(|key| self.lines.origin(&file, key));
                stated.unwrap_or_else(|| "default".to_owned())
            }
        }
    }
}
