//! SWIM membership without I/O: the member table, failure detection and dissemination.
//!
//! Sources: Das, Gupta, Motivala, "SWIM: Scalable Weakly-consistent Infection-style Process Group Membership Protocol"
//! (cited as SWIM); Dadgar, Phillips, Currey, "Lifeguard: Local Health Awareness for More Accurate Failure Detection"
//! (cited as Lifeguard).
//!
//! # How a host drives it
//! Feed any number of inputs ([`Swim::handle_message`], [`Swim::handle_timeout`] and the commands), then execute the
//! effects from [`Swim::poll_effect`] in order. [`Swim::next_timeout`] says when [`Swim::handle_timeout`] is due.
//! Handle received messages before timeouts, so that a paused process does not suspect healthy members.
//!
//! `now` must be monotonic. Clocks of different nodes are never compared.
//!
//! # Identity
//! A node stores its [`NodeId`](bifro_core::ids::NodeId) and its start count in its data directory. The start count is
//! the high part of its [`Incarnation`], so a new process overrides all rumours about its predecessors, even from a new
//! address. Before a process announces itself, it checks that no other has its identity ([`Claim`]). If two announce
//! themselves anyway, the one that has been running and connected stays, and the other exits ([`Event::Superseded`]).
//! An expelled node cannot refute its removal, and exits when it learns of it ([`Event::Expelled`]).
//!
//! # Dissemination
//! Updates spread as [`Rumour`]s, piggybacked on probes and in dedicated gossip messages. Their retransmission count is
//! logarithmic in the cluster size. Full table exchanges repair what gossip has missed. An exchange starts with a
//! digest, so its cost is constant in a quiet cluster.
//!
//! Table exchanges also carry *records*: small versioned texts that are replicated to all nodes.
//!
//! # Healing a split
//! Dead members, and seeds that are not members, are retried indefinitely, with backoff up to
//! `HEAL_INTERVAL_MAX`. If two sides of a split have declared each other dead, the first successful retry
//! merges them: each node that learns of its own death refutes it.
#![no_std]
extern crate alloc;
#[cfg(test)]
extern crate std;

mod claim;
mod config;
mod effect;
mod gossip;
mod heal;
mod levels;
pub mod limits;
mod member;
mod merge;
mod message;
mod probe;
#[cfg(test)]
#[path = "../../../tests/fixtures/recorded.rs"]
mod recorded;
mod records;
mod suspicion;
mod swim;
mod tenure;
#[cfg(test)]
mod tests;
mod validate;
pub mod wire;

pub use claim::{Claim, Response, Verdict};
pub use config::Config;
pub use effect::{Effect, Event};
pub use levels::levels;
pub use member::{AdminCommand, Announcement, Answer, Health, Incarnation, Load, Member, Status};
pub use message::{Body, Message, Report, Rumour};
pub use records::{Key, Record, Version};
pub use swim::{Peer, Swim};
