//! What the dashboard needs of a node. The page itself is in `cmd/dashboard`, and uses `/api/v1` alone.
//!
//! | module | does |
//! |---|---|
//! | [`files`] | serves the page |
//! | [`cookie`] | keeps a browser signed in |
//! | [`recorder`] | remembers the last hour of traffic and refusals |
//! | [`changes`] | remembers what has happened to nodes and ranges, and what operators have done |

pub(super) mod changes;
pub(super) mod cookie;
pub(crate) mod files;
pub(super) mod recorder;

use std::sync::Mutex;

/// What a node remembers. All of it is bounded, and lost at a restart.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) recording: Mutex<recorder::Recording>,
    pub(super) changes: Mutex<changes::Changes>,
}
