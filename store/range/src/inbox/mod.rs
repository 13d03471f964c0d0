//! Persistent sessions of one range: subscriptions, queue, QoS 2 state, will and expiry.
//!
//! ```text
//!              attach                    detach (expiry > 0)
//!   (none) ────────────► attached ──────────────────────────────► detached
//!                         ▲  │  ▲        attach, no clean start      │ │
//!                         │  │  └─────────────────────────────────────┘ │
//!                         │  │ detach (expiry 0), discard                │ expiry, discard, clean start
//!                         │  └───────────────► ended ◄───────────────────┘
//!                         └─ attach again: a new epoch, the old owner is fenced off
//! ```
//! `will` holds a new connection back until the last one's will is published. Then `table` attaches or resumes the
//! session. `insert` stores messages. `session` and `queue` hold the state of one session, and `accounts` writes its
//! records.
//!
//! Invariants:
//! - A session has at most one owner. Every attach takes a new epoch; a request with an older one changes nothing.
//! - A publisher is answered when its message is durable, or when the client has acknowledged it ([`ahead`]).
//! - A message that was stored for a session stays until its owner commits it, it expires before its delivery began, or
//!   the session ends. Only QoS 0 is dropped to make [`room`].
//! - When a session ends, it releases exactly the quota that it has acquired.
//! - A subscription's number (its *place*) is never reused in a session, so a late answer cannot apply to a newer one.

mod absence;
mod accounts;
mod admin;
mod ahead;
mod allowance;
mod blob_chunk;
mod commit;
mod dates;
mod delayed;
mod effect;
mod ending;
mod exchange;
mod hand_back;
mod handover;
mod index;
mod insert;
mod kept;
mod leadership;
mod load;
mod load_queues;
mod log;
mod mutation;
mod numbers;
mod owed;
mod pace;
mod paged_out;
mod paging;
mod partition;
mod partition_annex;
mod partition_logs;
mod partition_ops;
mod partition_room;
mod postponing;
mod queue;
mod queued_record;
mod retired;
mod room;
mod routes;
mod session;
mod shared;
mod subscriptions;
mod summaries;
mod table;
#[cfg(test)]
mod tests;
mod timers;
mod trailer;
mod transfer;
mod will;

pub use accounts::{SESSION_KEYS, queued_keys};
pub use ahead::{AckWait, PushedAhead};
pub use allowance::Allowance;
pub use blob_chunk::{BlobChunk, within_batch};
pub use delayed::{DelayedTotals, SendWindow};
pub use effect::InboxEffect;
pub use leadership::Grace;
pub use load::Loader;
pub use mutation::Mutation;
pub use paging::Fetched;
pub use partition_ops::{Pending, Reading};
pub use queued_record::referenced_by;
pub use retired::Retired;
pub use routes::InboxRoute;
pub use table::{Applicant, InboxTable, Totals};
pub use will::Arrival;

use bifro_core::message::Message;

/// The size charged to the inbox and the tenant's quota for a queued message, whether or not it is in memory.
pub fn queued_bytes(message: &Message) -> u64 {
    message.footprint_bytes() as u64 + crate::limits::QUEUED_OVERHEAD_BYTES
}
