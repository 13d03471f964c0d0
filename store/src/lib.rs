//! The broker's services on the shards, and the storage under them.
//!
//! - [`wal`] and [`kv`] store the persistent state, and [`data_dir`] guards the directory they share. They run on plain
//!   threads without an executor. A shard submits work through bounded queues and is woken by a callback.
//! - [`host`] runs the Raft groups of a shard over both.
//! - [`services`] implements the ports. It places bifro-range's state machines on shards, carries effects between them,
//!   and holds back effects that depend on changes which are not durable yet.

pub mod data_dir;
pub mod fatal;
pub mod host;
pub mod kv;
mod parker;
#[cfg(test)]
#[path = "../../tests/fixtures/recorded.rs"]
mod recorded;
pub mod services;
pub mod wal;
