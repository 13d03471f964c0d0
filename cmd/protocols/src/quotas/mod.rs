//! Quotas that hold for the whole cluster. Each node keeps to its part of a limit, so the data path asks nobody.
//!
//! The live node with the lowest id is the [`Coordinator`]. In each [`Round`] it tells the nodes their new parts, and
//! they report the claims that have changed. A [`Claimant`] with news asks for a round, so an idle cluster sends
//! nothing.
//!
//! A coordinator needs a majority. So a node that is cut off keeps its parts, and the majority divides the whole limit.

mod claimant;
mod coordinator;
mod division;

pub use claimant::Claimant;
pub use coordinator::{Coordinator, Divisions};
pub use division::Claim;

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;
use serde::{Deserialize, Serialize};

/// How often a node looks for news.
pub const INTERVAL: Duration = Duration::from_millis(250);
/// The least time between two looks, if clients are being refused.
pub const INTERVAL_MIN: Duration = Duration::from_millis(20);

/// A node's claims for one tenant, by the index of the resource, each with its limit.
type Claims = BTreeMap<usize, (u64, Claim)>;
/// The claims that have changed, by tenant. They are empty for a tenant that has none any more.
pub type News = BTreeMap<String, Claims>;
/// New parts by tenant and the index of the resource.
pub type Parts = BTreeMap<String, Vec<(usize, u64)>>;
/// The answer to a round: the news, and whether the node knows a leader of each range.
pub type Report = (News, bool);

/// Gives a node its new parts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Round {
    /// The nonce of the coordinator.
    coordinator: u64,
    /// Counts the rounds of that process from 1. Release 0.5 does not count them.
    #[serde(default)]
    number: u64,
    /// The coordinator has no claims of this node.
    wants_all: bool,
    /// A tenant without any parts is only to be reported.
    pub parts: Parts,
}
