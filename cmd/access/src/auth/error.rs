//! Errors in loading authentication or access rules. After an error the previous configuration stays in use, or the
//! node does not start. Nothing is ever partly loaded.

use super::config::ProviderKind;
use bifro_transport::files::FileFault;
use std::io;
use std::path::Path;

/// A configuration of `[auth]` or `[acl]`, or a file it names, is not usable. Each message says where and what to do.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// A file cannot be read, or its content is wrong. None of it is used.
    #[error(transparent)]
    File(#[from] FileFault),
    /// A configuration key has an invalid value.
    #[error("configuration key {key}: {problem}")]
    Setting {
        /// The key, with its section.
        key: String,
        /// What is wrong with it, and what would be right.
        problem: String,
    },
    /// A listener names a provider that is not configured.
    #[error(
        "listener {listener}: `auth` names \"{provider}\", but there is no [auth.{provider}]; add the section or remove the \
         name"
    )]
    NotConfigured {
        /// Index of the listener.
        listener: usize,
        provider: ProviderKind,
    },
    /// The system's source of randomness failed.
    #[error("the system gives no random numbers; check that getrandom(2) is permitted")]
    Random,
    /// Threads could not be started.
    #[error("password threads cannot be started ({0}); check the limit on processes")]
    Threads(#[source] io::Error),
}

impl LoadError {
    pub fn setting(key: impl Into<String>, problem: impl Into<String>) -> Self {
        Self::Setting { key: key.into(), problem: problem.into() }
    }

    /// A problem in one line of a file.
    pub fn line(path: &Path, line: usize, problem: impl Into<String>) -> Self {
        FileFault { path: path.display().to_string(), line: Some(line), problem: problem.into() }.into()
    }

    pub fn content(path: &Path, problem: impl Into<String>) -> Self {
        FileFault { path: path.display().to_string(), line: None, problem: problem.into() }.into()
    }
}
