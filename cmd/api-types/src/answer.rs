//! What the answers of many routes share.

use crate::Problem;
use bifro_core::ids::NodeId;
use serde::{Deserialize, Serialize};

/// A page of a list.
#[derive(Debug, Serialize, Deserialize)]
pub struct Page<T> {
    pub items: Vec<T>,
    /// None on the last page.
    pub next_cursor: Option<String>,
    pub unanswered: Vec<Unanswered>,
}

/// A part of the cluster that is missing from an answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Unanswered {
    /// The node; none if ranges have no leader.
    pub node: Option<String>,
    /// Why.
    pub reason: String,
    /// The cause is a node that runs an older release.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub older_release: bool,
}

impl Unanswered {
    pub fn new(node: Option<NodeId>, Problem { detail, older_release, .. }: Problem) -> Self {
        Self { node: node.map(|node| node.to_string()), reason: detail, older_release }
    }

    pub fn of(node: NodeId, reason: impl Into<String>) -> Self {
        Self::new(Some(node), Problem::unavailable(reason))
    }
}

/// The outcome of a write that goes to all nodes.
#[derive(Debug, Serialize, Deserialize)]
#[cfg_attr(test, derive(utoipa::ToSchema))]
pub struct Changed {
    /// How many things it has changed.
    pub count: usize,
    /// Nodes that it has not reached.
    pub unanswered: Vec<Unanswered>,
    /// What else the change has done, for people.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub notice: Option<String>,
}

impl Changed {
    pub const fn of(count: usize, unanswered: Vec<Unanswered>) -> Self {
        Self { count, unanswered, notice: None }
    }
}
