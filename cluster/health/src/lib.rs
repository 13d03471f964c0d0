//! Decides which members of a cluster work. SWIM only knows whether a node's membership thread answers, but a publish
//! needs every shard of every node.
//!
//! ```text
//!            its shards answer          an outlier among its peers
//!  Joining ────────────────────► Well ─────────────────────────────► Slow or ShutOut
//!                                 ▲────────── after a probation ──────────┘
//! ```
//! 1. Each node has up to four *witnesses* ([`roster`]). In each *round*, they probe all its shards ([`probes`]). The
//!    node also watches its own shards and its disk ([`vitals`]).
//! 2. A witness compares the node with the others that it probes ([`diagnosis`]). If all are slow, it finds nothing.
//!    Nor is a node slow whose own traffic fills its network.
//! 3. A finding becomes a *complaint*, which lasts for a probation after the fault has ended ([`case`]). It asks to
//!    shut the node out only if the cluster can do without the node ([`spare`]).
//! 4. Each node sends its complaints to all others. All count them in the same way, and so reach the same [`Verdict`].
//!
//! Probes are small, and come from the membership port. A network may pass them and still break the links. So a node
//! also sends *link probes* before it joins, and before it returns from broken links. They go from shard to shard, and
//! are as large as the datagrams that QUIC needs.
//!
//! A verdict only decides who waits for whom. Safety rests on leases and on Raft, also if a verdict is wrong.
//!
//! Silence is counted in rounds. So a pause of this process does not count against other nodes.
#![no_std]
extern crate alloc;
#[cfg(test)]
extern crate std;

mod case;
mod diagnosis;
pub mod limits;
mod message;
mod monitor;
mod probes;
#[cfg(test)]
#[path = "../../../tests/fixtures/recorded.rs"]
mod recorded;
mod roster;
mod spare;
mod stalls;
#[cfg(test)]
mod tests;
mod verdict;
mod vitals;

pub use message::Message;
pub use monitor::{Config, Effect, Monitor};
pub use verdict::{Cause, Verdict, Verdicts};
pub use vitals::Vitals;
