//! Reads credential and rule files through [`bifro_transport::files`]: whole, with a size limit, in any supported
//! encoding.

use super::error::LoadError;
use bifro_transport::files;
use std::path::Path;

/// Reads a file's raw bytes.
///
/// # Errors
/// [`LoadError::File`].
pub fn read(path: &Path, bytes_max: usize) -> Result<Vec<u8>, LoadError> {
    Ok(files::read_bytes(path, bytes_max)?)
}

/// Reads a text file.
///
/// # Errors
/// [`LoadError::File`].
pub fn read_text(path: &Path, bytes_max: usize) -> Result<String, LoadError> {
    Ok(files::read_text(path, bytes_max)?)
}

/// Reads a PEM file.
///
/// # Errors
/// [`LoadError::File`].
pub fn read_pem(path: &Path, bytes_max: usize) -> Result<Vec<u8>, LoadError> {
    Ok(files::read_pem(path, bytes_max)?)
}

/// Reads a password or another secret.
///
/// # Errors
/// [`LoadError::File`].
pub fn read_secret(path: &Path, bytes_max: usize) -> Result<Vec<u8>, LoadError> {
    Ok(files::read_secret(path, bytes_max)?)
}

/// Reads the trimmed lines of a file, numbered from 1. Skips blank lines and those that start with `#`.
///
/// # Errors
/// [`LoadError::File`].
pub fn read_lines(path: &Path, bytes_max: usize) -> Result<Vec<(usize, String)>, LoadError> {
    Ok(entries(path, &read_text(path, bytes_max)?))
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
