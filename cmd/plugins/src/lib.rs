//! All code of a node that the shards call for a message or a connection, and the state that it reads.
//!
//! It is apart from `bifro-node`, so that only this part must be fully optimised. A generic function is compiled in
//! the crate that calls it, so the shards reach this crate through trait objects. Each module may use only those below
//! it in this table.
//!
//! | module | job |
//! |---|---|
//! | [`reports`], [`message`], [`selection`] | what the API shows of events, messages and clients |
//! | [`revocations`] | whether the login of a stored session still holds |
//! | [`accounts`] | users, their rules, and the usage of tenants, which all nodes share |
//! | [`directory`] | the other records that all nodes share: bans, keys, plans, settings of tenants |
//! | [`logging`] | the log and its events |
//! | [`acl`] | access rules |
//! | [`journal`] | a file of records that survives a power cut, and notices damage |
//! | [`disk`] | replaces, rereads and sets aside files of the data directory |
//! | [`auth`] | authentication |
//! | [`turns`], [`clock`], [`beat`] | a semaphore that is fair to tenants, the cluster's time, a shard's heartbeat |
#![allow(missing_docs, clippy::len_without_is_empty, reason = "most items are public only for bifro-node")]

pub mod accounts;
pub mod acl;
pub mod auth;
pub mod beat;
pub mod clock;
pub mod directory;
pub mod disk;
pub mod journal;
pub mod logging;
pub mod message;
pub mod reports;
pub mod revocations;
pub mod selection;
pub mod turns;

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Everything behind these locks stays valid if a holder panics.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
