//! The way of a change to the disk.
//!
//! ```text
//!  recorded ─► Proposals ─┬─► Raft ────┬─► Log ── durable ─► applied to the space ─► Checkpoints ─► base
//!                  ▲      └─► Bundles ─┘                                                  │
//!                  └──────────────────────── Throttle ◄───────────────────────────────────┘
//! ```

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
