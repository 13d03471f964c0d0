//! Raft without I/O: [`Group`] is one replica of one group, [`Multi`] all replicas of a shard with their messages
//! joined per peer.
//!
//! Sources: Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm" (cited as Raft), and Ongaro's
//! dissertation "Consensus: Bridging Theory and Practice" (cited as dissertation).
//!
//! # How a host drives a group
//! Feed any number of inputs (`handle_*`, and the commands `propose`, `change_membership`, `transfer_leadership`,
//! `send_piece`, `offer_snapshot`, `compact`), then end the turn with [`Multi::poll_effects`] and execute the effects
//! in order. One turn makes at most one write to the log and one append per peer, so more inputs per turn give larger
//! batches. Afterwards [`Multi::next_timeout`] says when [`Multi::handle_timeout`] is due; `None` means that only an
//! input can change anything.
//!
//! `now` must not go back between calls.
//!
//! # Durability is data
//! [`Effect::Persist`] numbers each write; [`Effect::Send`] names the write that must be durable before the message may
//! leave. The host keeps the message until then ([`HeldMessages`] does that), and reports [`Group::handle_durable`]. A
//! leader sends its entries to a majority at once, and counts itself only when its own log is durable. Entries are
//! handed out to be applied only when they are committed *and* durable here, so a checkpoint of the state machine never
//! gets ahead of the log.
//!
//! # Removing and re-creating a replica
//! A replica that was removed from its group is deleted in one of two cases:
//!
//! - [`Group::is_removed`] returns true.
//! - A leader's host reports a committed membership that excludes the replica, and the replica's latest membership is
//!   from an earlier entry. Otherwise it was added again, or has newer information.
//!
//! The host makes [`Group::tombstone`] durable together with the deletion of the log and the checkpoint. Only then may
//! a new replica of the group start on this node, from that tombstone. It is created when a leader or candidate
//! contacts it ([`Undelivered::NoReplica`]), because no one else may know yet that the node is a member.
//!
//! # The single-voter group
//! It votes for itself in its first turn, leads when that vote is durable, commits whenever its log is durable, always
//! has the lease, and has no timer.
#![no_std]
extern crate alloc;
#[cfg(test)]
extern crate std;

mod config;
mod effect;
mod error;
mod group;
pub mod limits;
mod log;
mod membership;
mod message;
mod multi;
mod mutation;
mod partners;
mod types;

pub use config::Config;
pub use effect::{Effect, FetchId, LogWrite, Role};
pub use error::{ChangeError, FetchError, ForceError, ProposeError, RestoreError, TransferError, Violation};
pub use group::{Backlog, Group, Identity, Restored};
pub use membership::{Membership, Poll};
pub use message::{Body, Message, Round};
pub use multi::{Batch, HeldMessages, Multi, Undelivered};
#[cfg(feature = "mutations")]
pub use mutation::Mutation;
pub use types::{Entries, Entry, EntryKind, HardState, Index, LogId, SnapshotMeta, Term, WriteId};
