//! The real storage under torture: seeded work on hosts, log and key-value base in a directory, whose processes end in order, are killed, lose their power or
//! find a full or broken disk. Each next one must hold everything that was acknowledged, and goes on from there.
//!
//! ```text
//! life ── spawns one process after the other in one directory, and judges how each ends
//!   └─ step ── a process: disk inserted, storage opened, a thread per shard
//!        ├─ seat ── compares what its ranges hold with the model, records batches, acknowledges
//!        ├─ served ── in its place, for every third seed: clients of the services, with sessions and retained messages
//!        └─ disk ── under raft-engine and fjall, by the C library's names
//! ```
//! A seed decides the settings, the batches of each range, and what befalls each process (`plan.rs`). How the threads take turns is the machine's business, so
//! that a seed runs a little differently each time; the batches of a range are always the same.

pub mod disk;
pub mod ledger;
pub mod life;
pub mod links;
pub mod model;
pub mod payload;
pub mod plan;
pub mod scenario;
pub mod seat;
pub mod served;
pub mod step;
