//! The way of a change to the disk. `Host::end_turn` in `shard/mod.rs` drives it.
//!
//! ```text
//!  recorded ─► Proposals ─┬─► Raft ────┬─► Log ── durable ─► applied to the space ─► Checkpoints ─► base
//!                  ▲      └─► Bundles ─┘                                                  │
//!                  └──────────────────────── Throttle ◄───────────────────────────────────┘
//! ```
//! With Raft, an entry is applied only when a majority has it too. While one round of entries is under way, the next
//! ones wait, so the changes of several turns may share an entry.

mod bundles;
mod checkpoints;
mod log;
mod proposals;
mod rounds;
mod throttle;
mod write_time;

pub(super) use bundles::{Bundles, Claim, entries_of};
pub(super) use checkpoints::Checkpoints;
pub(super) use log::Log;
pub(super) use proposals::Proposals;
