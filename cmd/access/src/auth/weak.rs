//! The good logins whose weak hashes wait to be replaced.

use super::users::PASSWORD_BYTES_MAX;
use crate::lock;
use std::collections::VecDeque;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

/// Logins that wait. Their passwords are in memory, so the queue holds only about an hour of work.
const WAITING_MAX: usize = 32_768;

pub struct WeakLogin {
    pub tenant: Box<str>,
    pub user: Box<str>,
    /// The hash that the password has matched.
    pub hash: Box<str>,
    pub password: Box<[u8]>,
}

#[derive(Default)]
pub struct WeakLogins {
    is_enabled: AtomicBool,
    waiting: Mutex<VecDeque<WeakLogin>>,
    postponed: AtomicU64,
}

impl WeakLogins {
    pub(super) fn set_enabled(&self, is_enabled: bool) {
        self.is_enabled.store(is_enabled, Relaxed);
        if !is_enabled {
            lock(&self.waiting).clear();
        }
    }

    pub(super) fn offer(&self, tenant: &str, user: &str, hash: &str, password: &[u8]) {
        // PBKDF2 ignores a final NUL, and Argon2 does not. The user's other devices may send none.
        if !self.is_enabled.load(Relaxed) || password.len() > PASSWORD_BYTES_MAX || password.ends_with(&[0]) {
            return;
        }
        let login =
            WeakLogin { tenant: tenant.into(), user: user.into(), hash: hash.into(), password: password.into() };
        let mut waiting = lock(&self.waiting);
        if waiting.len() < WAITING_MAX {
            waiting.push_back(login);
        } else {
            self.postponed.fetch_add(1, Relaxed);
        }
    }

    /// Removes up to `most` of the oldest logins.
    pub fn take(&self, most: usize) -> Vec<WeakLogin> {
        let mut waiting = lock(&self.waiting);
        std::iter::from_fn(|| waiting.pop_front()).take(most).collect()
    }

    /// Logins that have found the queue full, since the start.
    pub(super) fn postponed(&self) -> u64 {
        self.postponed.load(Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_wait_only_if_that_is_enabled_and_up_to_a_limit() {
        let logins = WeakLogins::default();
        for (is_enabled, expected) in [(false, (0, 0)), (true, (WAITING_MAX, 1))] {
            logins.set_enabled(is_enabled);
            (0..=WAITING_MAX).for_each(|_| logins.offer("t", "u", "h", b"p"));
            assert_eq!((logins.take(usize::MAX).len(), logins.postponed()), expected);
        }
    }
}
