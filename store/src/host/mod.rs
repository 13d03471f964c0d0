//! Hosts Raft replicas on the node's log and key-value engine. It sits between the services' state machines and the
//! disk.
//!
//! ```text
//! machine ─ changes of a turn ─► Host::record ─► proposals of the range ─► Raft ─► batches of turns ─► log, one sync
//!    ▲                                                                      │
//!    └─ answers that waited for the gate ◄─ gate applied ◄─ entry applied to the range's KvSpace ◄┘ durable, committed
//! ```
//! The leader executes requests and the log carries the results, as in ZooKeeper's Zab (Junqueira, Reed, Serafini
//! 2011). A range's machine on the leader updates its memory immediately and reports which records changed. An entry
//! holds only those changes, so replicas need neither deterministic machines nor a clock. The machine's answers are
//! held until the entry is committed, durable and applied, so no client sees a result that a crash could undo.
//!
//! Invariants:
//! - a range's batches are proposed in the order in which they were recorded, and gates open in that order;
//! - a [`crate::kv::KvSpace`] is never ahead of what its group has committed, and the log is compacted only up to a
//!   durable checkpoint;
//! - a replica that cannot be restored from what the disk holds does not start until it is [repaired](NodeDir::repair).
//!
//! # Leadership
//! A range's machine exists only on the leader. [`Change::Leads`] reports that this node leads and that the space holds
//! all committed state. The *owner* (the host's caller) then loads the space ([`Host::begin_load`]), builds the machine
//! and records its changes. On [`Change::Follows`], the owner drops the machine and its held effects, and the host
//! drops all changes that are recorded but not applied. The closed gates of a past leadership never open ([`Gate`]).
//! Every replica can keep a part of its records in memory, which shortens the load ([`Host::keep_standby`]).
//!
//! # Map
//! A [`Host`] consists of parts that own their state. No part knows the host, and each folder uses only those above
//! it in this table. The files beside this one hold plain types and encodings, except `unused.rs`, which uses a host.
//!
//! | folder | what it does | parts |
//! |---|---|---|
//! | `replica` | holds each range's Raft group, space and gates | `Replicas`, `ReplicaBlobs` |
//! | `write` | takes changes to the log and the base | `Proposals`, `Log`, `Bundles`, `Checkpoints` |
//! | `read` | reads records from the spaces | `Loads`, `Standbys`, `Reads`, `Marking` |
//! | `peers` | serves the replicas on other nodes | `Outbox`, `CatchUps`, `Offers`, `Installs`, `Removals` |
//! | `node` | opens, restores and repairs the storage that all hosts share | [`Node`], [`NodeDir`] |
//! | `shard` | runs a turn, and passes each input to its parts | [`Host`] |

mod cells;
mod change;
mod config;
mod entry;
mod error;
pub mod frame;
mod node;
mod peers;
mod read;
mod replica;
mod shard;
#[cfg(test)]
mod tests;
mod unused;
mod write;

pub use cells::{ScanMetrics, StorageCells};
pub use change::Change;
pub use config::{Replication, StoreConfig};
pub use error::HostError;
pub use frame::Frame;
pub use node::{Disk, Genesis, LedgerFile, Node, NodeDir, Repair, Repaired, random};
pub use read::{Read, ReadDone, References};
pub use replica::{BlobRequest, Gate, StandbyKeys};
pub use shard::Host;
