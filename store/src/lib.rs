//! The broker's services on the shards, and the storage under them.
//!
//! - [`wal`] and [`kv`] store the persistent state, and [`data_dir`] guards the directory they share. They run on plain
//!   threads without an executor. A shard submits work through bounded queues and is woken by a callback.
//! - `blobs` keeps large payloads in files beside them.
//! - [`host`] runs the Raft groups of a shard over these.
//! - [`services`] implements the ports. It places bifro-range's state machines on shards, carries effects between them,
//!   and holds back effects that depend on changes which are not durable yet.

mod aside;
mod blobs;
pub mod data_dir;
pub mod fatal;
#[cfg(test)]
#[path = "../../tests/fixtures/harm.rs"]
mod harm;
pub mod host;
pub mod kv;
mod parker;
mod reading;
#[cfg(test)]
#[path = "../../tests/fixtures/recorded.rs"]
mod recorded;
mod sealed;
pub mod services;
pub mod wal;
mod window;
