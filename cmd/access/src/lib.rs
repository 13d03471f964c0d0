//! Who may log in, and what each client may do: logins, users, access rules and bans.
//!
//! The shards call this code for a connection or a message, so it is fully optimised. A generic function is compiled
//! in the crate that calls it, so the shards reach this crate through trait objects. Each module may use only those
//! below it in this table.
//!
//! | module | job |
//! |---|---|
//! | [`revocations`] | whether the login of a stored session still holds |
//! | [`accounts`] | users, their rules, and the usage of tenants, which all nodes share |
//! | [`directory`] | the other records that all nodes share: bans, keys, plans, settings of tenants |
//! | [`store`] | the records of either kind, in memory and in a journal |
//! | [`acl`] | access rules |
//! | [`journal`] | a file of records that survives a power cut, and notices damage |
//! | [`disk`] | replaces, rereads and sets aside files of the data directory |
//! | [`auth`] | authentication |
//! | [`turns`] | a semaphore that is fair to tenants |
#![allow(missing_docs, clippy::len_without_is_empty, reason = "most items are public only for the control plane")]

pub mod accounts;
pub mod acl;
pub mod auth;
pub mod directory;
pub mod disk;
pub mod journal;
pub mod revocations;
pub mod store;
pub mod turns;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Everything behind these locks stays valid if a holder panics.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
