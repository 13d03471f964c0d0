//! Captures the cause of a fjall failure. Its worker reports the cause only through the `log` facade, which nothing
//! else here uses.

use super::error::KvError;
use log::{Level, LevelFilter, Log, Metadata, Record};
use std::io::ErrorKind;
use std::sync::{Arc, Mutex, PoisonError};

/// Keeps the last error logged: a worker logs the cause as it exits.
struct Complaints(Mutex<Option<String>>);

static COMPLAINTS: Complaints = Complaints(Mutex::new(None));

impl Log for Complaints {
    fn enabled(&self, metadata: &Metadata<'_>) -> bool {
        metadata.level() == Level::Error && ["fjall", "lsm_tree"].iter().any(|name| metadata.target().starts_with(name))
    }

    fn log(&self, record: &Record<'_>) {
        if self.enabled(record.metadata()) {
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(record.args().to_string());
        }
    }

    fn flush(&self) {}
}

/// Installs the logger. If the process already has one, the causes go there.
pub(super) fn listen() {
    if log::set_logger(&COMPLAINTS).is_ok() {
        log::set_max_level(LevelFilter::Error);
    }
}

/// Converts an error after which fjall accepts no more writes. Adds the logged cause, if any.
pub(super) fn failed(error: fjall::Error) -> KvError {
    let said = COMPLAINTS.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
    let reason = match (&error, said) {
        (fjall::Error::Poisoned, Some(said)) => said,
        _ => error.to_string(),
    };
    let is_full = |kind: ErrorKind| reason.contains(&format!("{kind:?}"));
    if is_full(ErrorKind::StorageFull) || is_full(ErrorKind::QuotaExceeded) {
        return KvError::Full { reason };
    }
    KvError::Base { reason, source: Arc::new(error) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_used_up_quota_is_a_full_disk() {
        for code in [libc::ENOSPC, libc::EDQUOT] {
            let error = failed(std::io::Error::from_raw_os_error(code).into());
            assert!(matches!(&error, KvError::Full { .. }), "{error}");
        }
        let error = failed(std::io::Error::from_raw_os_error(libc::EIO).into());
        assert!(matches!(&error, KvError::Base { .. }), "{error}");
    }
}
