//! The state machines of dist, inbox, retain and session dict, without I/O.
//!
//! Each machine is the whole state of one service in one range or shard. A call takes `now` and a request, changes the
//! state and appends effects, which the caller executes. Nothing here reads a clock or iterates over a hash table to
//! decide an order, so equal inputs give equal effects.
//!
//! | machine | owns | divided by |
//! |---|---|---|
//! | [`dict::OwnerTable`] | who owns a client id, who waits for it | tenant, client id |
//! | [`dist::RouteSection`] | routes | tenant, levels before a wildcard |
//! | [`dist::MatchCache`] | one shard's cached matches | nothing: one per shard |
//! | [`inbox::InboxTable`] | persistent sessions | tenant, client id |
//! | [`jobs::Dispatcher`] | the unfinished jobs of a partition | partition |
//! | [`jobs::Supervisor`] | workers, and the jobs that they have | nothing: one per shard |
//! | [`retain::RetainTable`] | retained messages | tenant, topic |
#![no_std]
extern crate alloc;
#[cfg(any(test, feature = "mutations"))]
extern crate std;

mod deadlines;
pub mod dict;
pub mod dist;
pub mod inbox;
pub mod jobs;
mod key;
pub mod limits;
pub mod record;
#[cfg(test)]
#[path = "../../../tests/fixtures/recorded.rs"]
mod recorded;
pub mod retain;
mod slots;

pub use key::{ReplyTo, TenantKey, TenantKeyRef, named_client};
