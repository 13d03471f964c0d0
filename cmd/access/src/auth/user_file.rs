//! What the password file and the SCRAM file have in common: a line `LOGIN:CREDENTIAL` for each user.

use super::error::LoadError;
use super::name::parse_login;
use super::source;
use bifro_core::credentials::{Credentials, Fingerprint, Proof};
use bifro_core::plugin::{AuthRequest, Grant};
use bifro_core::tenant::{DEFAULT_TENANT, TenantName};
use std::borrow::Cow;
use std::collections::HashMap;
use std::path::Path;

/// Largest file: some 100,000 users.
pub const FILE_BYTES_MAX: usize = 16 << 20;

#[derive(Clone)]
pub(super) struct FileUser {
    pub(super) tenant: Option<TenantName>,
    pub(super) user: Box<str>,
    /// Identifies the line that gives this user its credential.
    pub(super) line: Fingerprint,
    /// The place of that credential in the provider's list.
    pub(super) index: usize,
}

impl FileUser {
    pub(super) fn grant(&self) -> Box<Grant> {
        let credentials = Credentials { proof: Proof::File(self.line), certificate: None };
        Box::new(Grant { tenant: self.tenant.clone(), user: self.user.clone(), credentials, ..Grant::default() })
    }
}

/// The users of one file, by login.
#[derive(Clone)]
pub(super) struct UserFile(HashMap<Box<str>, FileUser>);

impl UserFile {
    /// Loads the file as a whole. `keep` gets the login and the credential of each line, appends the credential to the
    /// provider's list, and returns [`FileUser::line`]. `form` is the problem of a line without a colon.
    ///
    /// # Errors
    /// [`LoadError`], with file and line.
    pub(super) fn load(
        path: &Path,
        form: &str,
        keep: &mut dyn FnMut(&str, &str) -> Result<Fingerprint, String>,
    ) -> Result<Self, LoadError> {
        let mut users = HashMap::new();
        for (index, (number, text)) in source::read_lines(path, FILE_BYTES_MAX)?.into_iter().enumerate() {
            let fail = |problem: String| LoadError::line(path, number, problem);
            let (login, credential) = text.split_once(':').ok_or_else(|| fail(form.to_owned()))?;
            let name = parse_login(login).map_err(fail)?;
            let line = keep(login, credential).map_err(fail)?;
            let user = FileUser { tenant: name.tenant.map(TenantName::from), user: name.user.into(), line, index };
            if users.insert(login.into(), user).is_some() {
                return Err(fail(format!("{login:?} appears a second time; keep one of the lines")));
            }
        }
        Ok(Self(users))
    }

    pub(super) fn get(&self, login: &str) -> Option<&FileUser> {
        self.0.get(login)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &FileUser> {
        self.0.values()
    }

    /// The login that a client means by `username`. The default tenant has two spellings, so the file decides.
    pub(super) fn login<'a>(&self, request: &AuthRequest, username: &'a str) -> Cow<'a, str> {
        match request.tenant.as_deref() {
            None => username.into(),
            Some(DEFAULT_TENANT) if !username.contains('/') && self.0.contains_key(username) => username.into(),
            Some(tenant) => format!("{tenant}/{username}").into(),
        }
    }

    /// Leaves out the users that `older` lacks.
    pub(super) fn keep_among(&mut self, older: &Self) {
        self.0.retain(|login, _| older.0.contains_key(login));
    }

    /// The users that a newer file lacks, or has with another credential.
    pub(super) fn revoked_by(&self, newer: Option<&Self>) -> impl Iterator<Item = &FileUser> {
        let newer_line = move |login: &str| Some(newer?.get(login)?.line);
        self.0.iter().filter(move |(login, user)| newer_line(login) != Some(user.line)).map(|(_, user)| user)
    }
}
