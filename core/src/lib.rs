//! What every bifro-uring crate shares: identities, time, randomness, limits, the owned [`message::Message`], tenant
//! settings, metric cells, typed events, plugin traits and the ports behind which the broker's stateful services live.
//!
//! Nothing here reads a clock, a file or the environment: the crate is `no_std` so that Cargo enforces it.
#![no_std]
extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod absence;
pub mod admin;
pub mod blob;
pub mod changes;
pub mod client;
pub mod config;
pub mod credentials;
pub mod delayed;
pub mod delivered;
pub mod event;
pub mod fair;
pub mod id_table;
pub mod ids;
pub mod inquiry;
pub mod jobs;
pub mod lanes;
pub mod limits;
pub mod message;
pub mod metrics;
pub mod nodes;
pub mod origins;
pub mod overflow;
pub mod pace;
pub mod pause;
pub mod plugin;
pub mod ports;
pub mod queue;
pub mod range_map;
pub mod ranges;
pub mod rng;
pub mod roles;
pub mod round;
pub mod settings;
pub mod sort;
pub mod span;
pub mod sparse;
pub mod spread;
pub mod tenant;
pub mod text;
pub mod time;
pub mod timing;
pub mod traffic;
pub mod version;
pub mod wire;
