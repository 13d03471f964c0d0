//! The routes of the management API with their requests and answers. The node serves them and `bifroctl` calls them,
//! both through these types, and a test generates [`OPENAPI`] from them.
//!
//! Each resource has a module, in which `endpoints!` declares its routes.
#![allow(missing_docs, reason = "doc comments become the OpenAPI description, where a clear field name is enough")]

#[macro_use]
mod endpoint;

mod answer;
pub mod backup;
pub mod bans;
pub mod clients;
pub mod cluster;
pub mod connectors;
pub mod delayed;
pub mod keys;
pub mod messages;
pub mod plans;
mod problem;
pub mod queues;
pub mod ranges;
pub mod request;
pub mod retained;
pub mod rules;
pub mod sessions;
pub mod status;
pub mod streams;
pub mod subscriptions;
pub mod tenants;
#[cfg(test)]
mod tests;
mod timestamp;
pub mod usage;
pub mod users;

pub use answer::{Changed, Page, Unanswered};
pub use endpoint::{Access, Endpoint, PREFIX};
pub use problem::Problem;
pub use timestamp::Timestamp;

/// The description of all routes, in OpenAPI 3.1.
pub const OPENAPI: &str = include_str!("../../../docs/openapi.json");
