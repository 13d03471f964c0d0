//! Positions in input files, and the notes about them that the user has to review.

use super::FILE_BYTES_MAX;
use bifro_access::auth::LoadError;
use bifro_core::text::{self, NotText};
use bifro_transport::files::read_bytes;
use std::collections::BTreeSet;
use std::fmt;
use std::path::Path;
use std::rc::Rc;

/// A line of an input file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Location {
    pub(super) file: Rc<Path>,
    pub(super) line: usize,
}

impl Location {
    pub(super) fn error(&self, problem: impl Into<String>) -> LoadError {
        LoadError::line(&self.file, self.line, problem)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.file.display(), self.line)
    }
}

/// The trimmed lines of a file, without comments and blank lines.
pub(super) fn read_lines(path: &Path) -> Result<Vec<(Location, String)>, LoadError> {
    let file = Rc::<Path>::from(path);
    let not_text = |NotText { line, problem }| LoadError::line(path, line, problem);
    let bytes = text::plain(read_bytes(path, FILE_BYTES_MAX)?).map_err(not_text)?;
    // Comments may be in any encoding.
    let lines = bytes.split(|byte| *byte == b'\n');
    let lines: Vec<_> = lines.map(|line| if line.trim_ascii().starts_with(b"#") { &[] } else { line }).collect();
    let text = text::decode(lines.join(&b'\n')).map_err(not_text)?;
    // Only ASCII blanks are trimmed: to mosquitto, any other is part of a name or topic.
    let lines = text.lines().map(str::trim_ascii).zip(1..);
    let lines = lines.filter(|(text, _)| !text.is_empty());
    Ok(lines.map(|(text, line)| (Location { file: Rc::clone(&file), line }, text.to_owned())).collect())
}

/// Notes, sorted by file and line. They never quote an option's value, which may be a secret.
#[derive(Debug, Default)]
pub(super) struct Report(BTreeSet<(Location, String)>);

impl Report {
    pub(super) fn note(&mut self, at: &Location, text: impl Into<String>) {
        self.0.insert((at.clone(), text.into()));
    }

    pub(super) fn withdraw(&mut self, at: &Location, text: &str) {
        self.0.remove(&(at.clone(), text.to_owned()));
    }

    pub(super) fn count(&self) -> usize {
        self.0.len()
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(at, text)| writeln!(f, "{at}: {text}"))
    }
}
