//! Seeded work on the real hosts, log and key-value base. Processes exit cleanly, are killed, lose power, or meet a
//! full or broken disk. The next process must find everything that was acknowledged, and continues from there.
//!
//! ```text
//! life ── spawns one process after another in one directory, and checks how each exits
//!   └─ step ── one process: inserts the disk, opens the storage, runs a thread per shard
//!        ├─ seat ── compares its ranges with the model, writes batches, acknowledges them
//!        ├─ served ── instead, for every third seed: clients with sessions and retained messages
//!        ├─ scenario ── instead: a workload and a check for one kind of fault
//!        └─ disk ── intercepts the file calls of raft-engine and fjall
//! ```
//! A seed determines the settings, each range's batches and each process's fault (`plan.rs`). It does not control
//! thread scheduling, so runs of one seed differ slightly.

pub mod disk;
#[path = "../../fixtures/harm.rs"]
mod harm;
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
