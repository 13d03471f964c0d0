//! The recent past of a node, which the dashboard shows.
//!
//! | module | remembers |
//! |---|---|
//! | [`recorder`] | the last hour of traffic and refusals |
//! | [`changes`] | what has happened to nodes and ranges, and what operators have done |

pub(super) mod changes;
pub(super) mod recorder;

use std::sync::Mutex;

/// What a node remembers. All of it is bounded, and lost at a restart.
#[derive(Debug, Default)]
pub struct History {
    pub(super) recording: Mutex<recorder::Recording>,
    pub changes: Mutex<changes::Changes>,
}
