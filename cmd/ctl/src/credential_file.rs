//! Atomic edits of a credential file: a reader sees either the whole old file or the whole new one.
//!
//! The new content is written to a lock file in the same directory, synced, and renamed over the original. A new file
//! is readable by its owner only. An existing file keeps its owner, its group and the group's read and write
//! permissions; other users lose access.

use super::error::CtlError;
use bifro_access::auth::LoadError;
use bifro_access::auth::hash::PasswordHash;
use bifro_access::auth::name::parse_login;
use bifro_access::auth::scram::file::Credential;
use bifro_access::auth::source;
use bifro_access::auth::user_file::FILE_BYTES_MAX;
use bifro_transport::files;
use std::ffi::OsString;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

/// What a credential file holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Format {
    /// Password hashes.
    Password,
    /// SCRAM-SHA-256 credentials.
    Scram,
}

/// An edit in progress; dropping it leaves the file unchanged.
#[derive(Debug)]
pub(crate) struct Edit {
    path: PathBuf,
    lock: PathBuf,
    file: File,
    lines: Vec<String>,
}

impl Drop for Edit {
    fn drop(&mut self) {
        // After a commit the lock file no longer exists.
        let _ = fs::remove_file(&self.lock);
    }
}

/// The credential of `login`, if the file has one.
///
/// # Errors
/// [`LoadError`], with file and line.
pub(crate) fn find(path: &Path, login: &str) -> Result<Option<(Format, String)>, LoadError> {
    for (number, line) in source::read_lines(path, FILE_BYTES_MAX)? {
        let (format, found) = parse(&line).map_err(|problem| LoadError::line(path, number, problem))?;
        if found == login {
            return Ok(Some((format, line[found.len() + 1..].to_owned())));
        }
    }
    Ok(None)
}

/// Whether `password` matches the credential that [`find`] returned.
pub(crate) fn is_password(format: Format, rest: &str, password: &[u8]) -> bool {
    match format {
        Format::Password => PasswordHash::parse(rest.trim()).is_ok_and(|hash| hash.is_of(password)),
        Format::Scram => Credential::parse(rest).is_ok_and(|credential| credential.admits(password)),
    }
}

/// Format and login of a line.
fn parse(line: &str) -> Result<(Format, &str), String> {
    let (login, rest) = line.split_once(':').ok_or("expected `user:` and a credential")?;
    parse_login(login)?;
    if rest.contains(':') {
        Credential::parse(rest).map(|_| (Format::Scram, login))
    } else {
        PasswordHash::parse(rest.trim()).map(|_| (Format::Password, login))
    }
}

impl Edit {
    /// Begins to change the file at `path`; it need not exist. All its credentials must be of `format`, if one is
    /// given.
    ///
    /// # Errors
    /// [`CtlError`] if the file is malformed or of another format, or another edit is under way.
    pub(crate) fn begin(path: &Path, format: Option<Format>) -> Result<Self, CtlError> {
        let existing = match fs::metadata(path) {
            Ok(metadata) => Some(metadata),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(CtlError::file(path, "look at it")(error)),
        };
        // Keep a symbolic link and replace its target.
        let path = match existing {
            Some(_) => fs::canonicalize(path).map_err(CtlError::file(path, "follow it"))?,
            None => path.to_owned(),
        };
        let lock = lock_path(&path);
        let created = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&lock);
        let file = created.map_err(|error| match error.kind() {
            ErrorKind::AlreadyExists => CtlError::Busy { lock: lock.clone() },
            _ => CtlError::file(&lock, "create it")(error),
        })?;
        let mut edit = Self { path, lock, file, lines: Vec::new() };
        if let Some(metadata) = existing {
            fchown(&edit.file, Some(metadata.uid()), Some(metadata.gid()))
                .and_then(|()| edit.file.set_permissions(Permissions::from_mode(metadata.mode() & 0o660 | 0o600)))
                .map_err(CtlError::file(&edit.lock, "keep owner and permissions"))?;
            edit.read(format)?;
        }
        Ok(edit)
    }

    fn read(&mut self, format: Option<Format>) -> Result<(), CtlError> {
        for (number, line) in source::read_lines(&self.path, FILE_BYTES_MAX)? {
            let fail = |problem: String| LoadError::line(&self.path, number, problem);
            let (found, _) = parse(&line).map_err(fail)?;
            if format.is_some_and(|format| format != found) {
                let problem = match found {
                    Format::Password => "holds password hashes; use another file for SCRAM credentials",
                    Format::Scram => "holds SCRAM credentials; add --scram, or use another file",
                };
                return Err(fail(problem.to_owned()).into());
            }
        }
        // Comments and blank lines stay, so the lines are kept as they are.
        self.lines = files::read_text(&self.path, FILE_BYTES_MAX)?.lines().map(str::to_owned).collect();
        Ok(())
    }

    /// Sets the credential of `login`. Returns whether it replaced one.
    pub(crate) fn set(&mut self, login: &str, credential: &str) -> bool {
        let line = format!("{login}:{credential}");
        if let Some(old) = self.lines.iter_mut().find(|line| is_of(line, login)) {
            *old = line;
            return true;
        }
        self.lines.push(line);
        false
    }

    /// Removes the credential of `login`. Returns whether there was one.
    pub(crate) fn remove(&mut self, login: &str) -> bool {
        let before = self.lines.len();
        self.lines.retain(|line| !is_of(line, login));
        self.lines.len() < before
    }

    /// Puts the new content in place.
    ///
    /// # Errors
    /// [`CtlError::File`]; the file is as it was then.
    pub(crate) fn commit(mut self) -> Result<(), CtlError> {
        let content: String = self.lines.iter().flat_map(|line| [line, "\n"]).collect();
        let written = self.file.write_all(content.as_bytes()).and_then(|()| self.file.sync_all());
        written.map_err(CtlError::file(&self.lock, "write it"))?;
        fs::rename(&self.lock, &self.path).map_err(CtlError::file(&self.path, "replace it"))?;
        let synced = File::open(self.path.with_file_name(".")).and_then(|directory| directory.sync_all());
        synced.map_err(CtlError::file(&self.path, "sync the directory of it"))
    }
}

fn is_of(line: &str, login: &str) -> bool {
    let line = line.trim_start();
    !line.starts_with('#') && line.split_once(':').is_some_and(|(found, _)| found == login)
}

fn lock_path(path: &Path) -> PathBuf {
    let mut name = OsString::from(".");
    name.push(path.file_name().unwrap_or_default());
    name.push(".edit");
    path.with_file_name(name)
}
