//! The files that decide who may do what, by [`bifro_net::files`]: whole, bounded, as text however they were saved.

use super::error::LoadError;
use bifro_net::files;
use std::path::Path;

/// The whole of a file, as it is.
///
/// # Errors
/// [`LoadError::File`].
pub(crate) fn read(path: &Path, bytes_max: usize) -> Result<Vec<u8>, LoadError> {
    Ok(files::read_bytes(path, bytes_max)?)
}

/// A text.
///
/// # Errors
/// [`LoadError::File`].
pub(crate) fn read_text(path: &Path, bytes_max: usize) -> Result<String, LoadError> {
    Ok(files::read_text(path, bytes_max)?)
}

/// A file in PEM.
///
/// # Errors
/// [`LoadError::File`].
pub(crate) fn read_pem(path: &Path, bytes_max: usize) -> Result<Vec<u8>, LoadError> {
    Ok(files::read_pem(path, bytes_max)?)
}

/// A password or another secret.
///
/// # Errors
/// [`LoadError::File`].
pub(crate) fn read_secret(path: &Path, bytes_max: usize) -> Result<Vec<u8>, LoadError> {
    Ok(files::read_secret(path, bytes_max)?)
}

/// The lines of a text that say something, with their numbers from 1: no blank lines, no comments (`#` in the first column that is not
/// blank), no blanks at the ends.
///
/// # Errors
/// [`LoadError::File`].
pub(crate) fn read_lines(path: &Path, bytes_max: usize) -> Result<Vec<(usize, String)>, LoadError> {
    let text = read_text(path, bytes_max)?;
    let lines = text.lines().enumerate().map(|(index, line)| (index + 1, line.trim()));
    let telling = lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#'));
    let lines: Vec<_> = telling.map(|(number, line)| (number, line.to_owned())).collect();
    if lines.is_empty() {
        tracing::warn!("{} has no entries, so it admits nobody and allows nothing", path.display());
    }
    Ok(lines)
}
