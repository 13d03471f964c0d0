//! Reads files that operators write: configuration, users, rules, keys. They are read whole, up to a size limit, in any
//! supported encoding ([`bifro_core::text`]). Errors say what to do.

mod user;

use bifro_core::text::{self, NotText};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use thiserror::Error;

/// Why a file cannot be used.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{path}{}: {problem}", .line.map_or_default(|line| format!(":{line}")))]
pub struct FileFault {
    /// The path as it was given.
    pub path: String,
    /// The line number, from 1, if the problem is in one line.
    pub line: Option<usize>,
    /// What is wrong with it, and what to do.
    pub problem: String,
}

/// Reads a file of at most `bytes_max` bytes.
///
/// # Errors
/// It cannot be read, or is larger.
pub fn read_bytes(path: &Path, bytes_max: usize) -> Result<Vec<u8>, FileFault> {
    let fault = |problem: String| FileFault { path: path.display().to_string(), line: None, problem };
    let place = resolve(Path::new(""), path);
    let mut bytes = Vec::new();
    let limit = u64::try_from(bytes_max).unwrap_or(u64::MAX).saturating_add(1);
    let read = File::open(&place).and_then(|file| file.take(limit).read_to_end(&mut bytes));
    read.map_err(|error| fault(format!("cannot be read: {}", reason(&place, &error))))?;
    if bytes.len() > bytes_max {
        return Err(fault(format!("larger than {bytes_max} bytes; check that it is the right file")));
    }
    Ok(bytes)
}

/// The file's text.
///
/// # Errors
/// As [`read_bytes`], or the file is not text. That error names the line.
pub fn read_text(path: &Path, bytes_max: usize) -> Result<String, FileFault> {
    text::decode(read_bytes(path, bytes_max)?).map_err(|fault| in_file(path, fault))
}

/// Reads a file for a PEM parser. Text between the items may be in any encoding. DER is returned unchanged.
///
/// # Errors
/// As [`read_text`].
pub fn read_pem(path: &Path, bytes_max: usize) -> Result<Vec<u8>, FileFault> {
    let bytes = read_bytes(path, bytes_max)?;
    if is_der(&bytes) { Ok(bytes) } else { text::plain(bytes).map_err(|fault| in_file(path, fault)) }
}

/// Whether `bytes` look like DER: a SEQUENCE with a long-form length or a leading INTEGER. Text never begins so.
pub const fn is_der(bytes: &[u8]) -> bool {
    matches!(bytes, [0x30, 0x80..=0xFF, ..] | [0x30, _, 0x02, ..])
}

/// The secret in the file: see [`text::secret`].
///
/// # Errors
/// As [`read_bytes`].
pub fn read_secret(path: &Path, bytes_max: usize) -> Result<Vec<u8>, FileFault> {
    read_bytes(path, bytes_max).map(text::secret)
}

/// Resolves `path` against the directory `base`. Expands `~/`, `~user/` and `$HOME/` as a shell would, unless the
/// literal path exists.
pub fn resolve(base: &Path, path: &Path) -> PathBuf {
    let literal = base.join(path);
    let mut parts = path.components();
    let home = match parts.next() {
        Some(Component::Normal(first)) if fs::symlink_metadata(&literal).is_err() => home(first),
        _ => None,
    };
    home.map_or(literal, |home| home.join(parts.as_path()))
}

fn home(part: &OsStr) -> Option<PathBuf> {
    match part.to_str()? {
        "~" | "$HOME" | "${HOME}" => user::own_home(),
        other => user::home_of(other.strip_prefix('~')?),
    }
}

fn in_file(path: &Path, NotText { line, problem }: NotText) -> FileFault {
    FileFault { path: path.display().to_string(), line: Some(line), problem }
}

/// Explains why a file cannot be opened or read.
fn reason(path: &Path, error: &std::io::Error) -> String {
    match error.kind() {
        ErrorKind::NotFound => missing(path),
        ErrorKind::PermissionDenied => forbidden(path),
        ErrorKind::IsADirectory => "it is a directory, and a file is needed".to_owned(),
        _ => error.to_string(),
    }
}

/// Names the first component of the path that does not exist.
fn missing(path: &Path) -> String {
    if let Ok(target) = fs::read_link(path) {
        return format!("it is a link to {}, which does not exist", target.display());
    }
    let whole = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let exists = |dir: &&Path| dir.exists();
    let outermost = whole.ancestors().take_while(|part| !exists(part)).last().unwrap_or(&whole);
    match outermost.parent() {
        Some(parent) if outermost == whole => format!("there is no such file in {}", parent.display()),
        _ => format!("there is no directory {}", outermost.display()),
    }
}

/// Explains a permission error: the process's user, the denied access, and the owner and mode.
fn forbidden(path: &Path) -> String {
    let whole = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let is_closed = |dir: &&Path| {
        fs::symlink_metadata(dir.join(".")).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied)
    };
    let closed = whole.ancestors().skip(1).filter(is_closed).last();
    let (may_not, what) = closed.map_or(("read it", &*whole), |dir| ("enter its directory", dir));
    let whose = fs::metadata(what).map_or_else(
        |error| error.to_string(),
        |found| format!("belongs to {} and has mode {:04o}", user::name(found.uid()), found.mode() & 0o7777),
    );
    format!("the process runs as {}, who may not {may_not}: {} {whose}", user::name(user::effective()), what.display())
}

#[cfg(test)]
mod tests;
