//! The storage under the services.
//!
//! - [`wal`] and [`kv`] store the persistent state, and [`data_dir`] guards the directory they share. They run on plain
//!   threads without an executor. A shard submits work through bounded queues and is woken by a callback.
//! - [`blobs`] keeps large payloads in files beside them.
//! - [`host`] runs the Raft groups of a shard over these.

mod aside;
pub mod blobs;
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
pub mod wal;
pub mod window;
