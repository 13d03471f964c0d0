//! What can go wrong in `bifroctl`. Each message says what happened, where, and what to do.

use bifro_access::auth::LoadError;
use bifro_mqtt::reason::Reason;
use bifro_transport::files::FileFault;
use bifro_transport::links::CertificateFault;
use std::io;
use std::path::{Path, PathBuf};

fn remedy(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "make room on that disk",
        io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory => "another file is in the way",
        io::ErrorKind::NotFound => "check the path",
        _ => "check the permissions of the file and its directory",
    }
}

/// Why a command failed. `server` is a host with its port.
#[derive(Debug, thiserror::Error)]
pub(crate) enum CtlError {
    /// A file cannot be read.
    #[error(transparent)]
    Read(#[from] FileFault),
    /// A file is malformed or cannot be read.
    #[error(transparent)]
    Load(#[from] LoadError),
    /// A file cannot be written.
    #[error("{path}: cannot {action} ({source}); {}", remedy(source))]
    File { path: PathBuf, action: &'static str, source: io::Error },
    /// Another edit of the file is under way.
    #[error(
        "{lock}: exists, so another bifroctl is changing the file; if none runs, one was killed: remove it and \
         try again"
    )]
    Busy { lock: PathBuf },
    /// An existing file would have to be overwritten.
    #[error("{path}: exists already, and nothing was written; take another --dir or --name, or --force to replace it")]
    Exists { path: PathBuf },
    /// A CA file is unusable, or nodes would reject the new certificate.
    #[error("{file}: {problem}; nothing was written")]
    CertificateFile {
        file: String,
        /// What is wrong with it, and what to do.
        problem: String,
    },
    /// A certificate or key could not be made.
    #[error("no certificate can be made ({0})")]
    Certificate(#[from] rcgen::Error),
    /// There is no such user in the file.
    #[error("{path}: no user {login:?}")]
    NoSuchUser { path: PathBuf, login: String },
    /// The password is not the user's.
    #[error("wrong password for {login:?}")]
    WrongPassword { login: String },
    /// The command line, or what was typed, is not usable.
    #[error("{0}")]
    Usage(String),
    /// Some retained messages were not copied.
    #[error("the copy is incomplete: {0}")]
    Incomplete(String),
    /// Standard input or the terminal could not be read.
    #[error("cannot read {what} ({source})")]
    Input { what: &'static str, source: io::Error },
    /// The reader of standard output has closed it; not a failure.
    #[error("standard output is closed")]
    OutputClosed,
    /// Standard output could not be written.
    #[error("cannot write to standard output ({0})")]
    Output(#[source] io::Error),
    /// An admin endpoint gave no valid response.
    #[error("{server}: {problem}; is this the address in admin.bind of a node?")]
    Admin { server: String, problem: String },
    /// The management API has refused a request.
    #[error("{}", bifro_events::logging::printable(detail))]
    Problem {
        status: u16,
        /// What is wrong, and what to do.
        detail: String,
    },
    /// The command names something that does not exist.
    #[error("{0}")]
    NotFound(String),
    /// The command was carried out, but not on all nodes.
    #[error("incomplete: {0}")]
    Unanswered(String),
    /// No connection.
    #[error("{server}: cannot connect ({source}); check host and port, and that the broker listens there")]
    Connect { server: String, source: io::Error },
    /// TLS cannot be set up.
    #[error("{server}: no TLS connection ({problem}); check the CA, certificate and key, and that the port speaks TLS")]
    Tls { server: String, problem: String },
    /// The connection broke.
    #[error("{server}: connection lost while {doing} ({source})")]
    Lost { server: String, doing: &'static str, source: io::Error },
    /// No answer in time.
    #[error("{server}: no answer while {doing}; check that the port speaks MQTT, or raise --timeout")]
    Timeout { server: String, doing: &'static str },
    /// The broker refused a request.
    #[error("{server}: the broker refused {what}: {reason}{}", detail.as_ref().map_or_default(|it| format!(" ({it})")))]
    Refused {
        server: String,
        what: String,
        reason: Reason,
        /// The broker's explanation, if any.
        detail: Option<String>,
    },
    /// The broker broke the protocol.
    #[error("{server}: the peer does not speak MQTT as asked for ({problem}); check the port and --protocol")]
    Protocol { server: String, problem: String },
}

impl From<CertificateFault> for CtlError {
    fn from(fault: CertificateFault) -> Self {
        Self::CertificateFile { file: fault.file, problem: fault.problem }
    }
}

impl CtlError {
    pub(crate) const fn exit_code(&self) -> u8 {
        match self {
            Self::Problem { status: 404, .. } | Self::NotFound(_) => 3,
            Self::Problem { status: 401 | 403, .. } => 4,
            Self::Unanswered(_) => 5,
            _ => 1,
        }
    }

    /// Whether the same request may succeed later.
    pub(crate) const fn is_temporary(&self) -> bool {
        matches!(self, Self::Problem { status: 502..=504, .. } | Self::Connect { .. } | Self::Admin { .. })
    }

    pub(crate) fn file(path: &Path, action: &'static str) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| Self::File { path, action, source }
    }

    pub(crate) fn output(source: io::Error) -> Self {
        if source.kind() == io::ErrorKind::BrokenPipe { Self::OutputClosed } else { Self::Output(source) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_file_is_not_blamed_on_permissions() {
        let error = CtlError::file(Path::new("old.jsonl"), "read")(io::ErrorKind::NotFound.into());
        assert!(error.to_string().ends_with("; check the path"), "{error}");
    }
}
