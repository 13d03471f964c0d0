//! Founds a cluster, without I/O: all nodes agree on one permanent [`ClusterGenesis`].
//!
//! Source: Lamport, "Paxos Made Simple" (cited as Paxos). The nodes in the static seed list are the acceptors and
//! proposers, and every node is a learner. A decision needs a majority of the list, so two sides of a split never
//! create two clusters. A proposer may crash at any point: the next one finds any value that may have been decided.
//!
//! ```text
//! Asking ── this node is a seed, and all seeds answer and are undecided ─────► Preparing
//! Preparing ── all have promised, or a majority has and `GATHER` is over ────► Accepting
//! Accepting ── a majority has accepted ──────────────────────────────────────► Established
//! Preparing, Accepting ── higher ballot, or timeout ─────────────────────────► Asking
//! Asking, Preparing, Accepting ── a seed reports the decided value ──────────► Established
//! Confirming (cluster known at startup) ── a seed agrees, or timeout ────────► Established
//! ```
//!
//! # How a host drives it
//! Report the resolved seeds ([`Founding::set_seat`]), pass in requests and replies, and call
//! [`Founding::handle_timeout`] at [`Founding::next_timeout`]. Execute the effects from [`Founding::poll_effect`] **in
//! order**: an [`Effect::Persist`] must be durable before any later message is sent. `now` must be monotonic. The
//! machine keeps answering requests after the cluster is established.
//!
//! # Assumptions
//! - All founding nodes have the same seed list.
//! - A node does not lose its ledger. If it restarts with an empty directory during founding, it counts as a new
//!   acceptor and has forgotten its earlier promises.
//! - A seed that resolves to several addresses has no vote, because each lookup may yield a different node.
//!
//! A node that has run standalone already has a decided value: its own. If it sees a different decided value, it emits
//! [`Effect::Conflict`].
#![no_std]
extern crate alloc;
#[cfg(test)]
extern crate std;

mod founding;
mod ledger;
pub mod limits;
mod message;
#[cfg(test)]
#[path = "../../../tests/fixtures/recorded.rs"]
mod recorded;
mod seats;
#[cfg(test)]
mod tests;
pub mod wire;

pub use founding::{Draft, Effect, Founding};
pub use ledger::{Ballot, ClusterGenesis, Ledger, Vote};
pub use message::{Answer, Question, Reply};
pub use seats::{Seat, Waiting};
