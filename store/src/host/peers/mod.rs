//! What a shard sends to the replicas on other nodes. [`Outbox`] collects Raft's messages into frames. The other parts
//! handle catching up, snapshots and removal. The host sends nothing itself: `leaderships` in bifro-services carries
//! the frames to the other node's host.
//!
//! ```text
//!  leader:  Offers ── chunks of a snapshot ─┬─► CatchUps ─► Outbox ─► frames ─►  follower:  Installs, or Raft
//!           Raft ──── old entries ──────────┘
//! ```
//! [`Removals`] follows the replicas that leave their group, or that a message has created.

mod catch_up;
mod incoming;
mod offers;
mod outbox;
mod removal;

pub(super) use catch_up::CatchUps;
pub(super) use incoming::{Incoming, Installs};
pub(super) use offers::Offers;
pub(super) use outbox::Outbox;
pub(super) use removal::{Absent, Removals, answer_non_member, is_removed_by};
