//! What a node reports: its log, and the events and messages that the API shows. The shards call this code, so it is
//! fully optimised. Each module may use only those below it in this table.
//!
//! | module | job |
//! |---|---|
//! | [`reports`], [`message`], [`selection`] | what the API shows of events, messages and clients |
//! | [`logging`] | the log and its events |
//! | [`clock`], [`beat`] | the cluster's time, a shard's heartbeat |
#![allow(missing_docs, reason = "most items are public only for the control plane")]

pub mod beat;
pub mod clock;
pub mod logging;
pub mod message;
pub mod reports;
pub mod selection;
