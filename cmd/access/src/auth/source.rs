//! Reads the entries of credential and rule files.

use super::error::LoadError;
use bifro_transport::files;
use std::path::Path;

/// Reads the trimmed lines of a file, numbered from 1. Skips blank lines and those that start with `#`.
///
/// # Errors
/// [`LoadError::File`].
pub fn read_lines(path: &Path, bytes_max: usize) -> Result<Vec<(usize, String)>, LoadError> {
    Ok(entries(path, &files::read_text(path, bytes_max)?))
}

/// The lines that [`read_lines`] returns for a file with this text.
pub(crate) fn entries(path: &Path, text: &str) -> Vec<(usize, String)> {
    let lines = text.lines().enumerate().map(|(index, line)| (index + 1, line.trim()));
    let entries = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let lines: Vec<_> = entries.map(|(number, line)| (number, line.to_owned())).collect();
    if lines.is_empty() {
        tracing::warn!("{} has no entries, so it admits nobody and allows nothing", path.display());
    }
    lines
}
