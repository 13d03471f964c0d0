//! The underlay: cluster membership over QUIC, without an external registry.
//!
//! [`Underlay`] drives [`bifro_swim::Swim`] and [`bifro_health::Monitor`] on its own tokio thread, away from the
//! shards. They need only a few kilobytes per second, and a node must still be able to report a hung shard. The rest of
//! the process reads a [`View`], which is replaced on every change.
//!
//! ```text
//!   bifro-swim ── effects ──► links ── QUIC datagrams (probes, gossip), one stream per table ──► peers
//!       ▲                       │
//!       └────── messages ◄──────┘      secret: every connection proves it over the TLS exporter;
//!                                      certificates, if there are any, are of the cluster's CA at both ends
//! ```
//! A node starts in two steps. First its [`Entrance`] opens the port and discovers the cluster with
//! [`bifro_genesis::Founding`], because storage cannot be opened before that. Meanwhile a former member checks that no
//! other process has its identity ([`ClaimError`]). Then the node [joins](Entrance::join). Members of different
//! clusters reject each other, even if they share a secret.
//!
//! [`identity`] stores the start count, the known peers and the drain state in the data directory.
mod agent;
mod calls;
mod claiming;

mod discovery;
mod entrance;
mod error;
mod founding;
mod frame;
mod hello;
pub mod identity;
mod links;
mod probing;
#[cfg(test)]
#[path = "../../tests/fixtures/recorded.rs"]
mod recorded;
mod repeats;
mod seeds;
mod shard_ports;
mod view;

pub use agent::{Handle, Settings, SwimChange, Underlay};
pub use bifro_transport::links::{Certificates, Secret};
pub use calls::{CALL_BYTES_MAX, CallHandler};
pub use entrance::{Entrance, Place};
pub use error::{ClaimError, FoundingError, UnderlayError};
pub use founding::{Founding, Keep};
pub use shard_ports::ShardPorts;
pub use view::{UnderlayMetrics, View, ViewCell};
