//! A node put together: configuration, authentication, access rules, management API.

pub mod acl;
pub mod admin;
mod api;
pub mod auth;
pub mod cli;
pub mod config;
pub mod logging;
pub mod node;
pub mod selfcheck;
pub mod signals;

pub use api::PREFIX as API_PREFIX;
