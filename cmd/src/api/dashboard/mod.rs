//! What the dashboard needs of a node. The page itself is in `cmd/dashboard`, and uses `/api/v1` alone.
//!
//! | module | does |
//! |---|---|
//! | [`files`] | serves the page |
//! | [`cookie`] | keeps a browser signed in |
//! | [`recorder`] | remembers the last hour of traffic and refusals |
//! | [`changes`] | remembers what has happened to nodes and ranges, and what operators have done |
//! | [`reconnects`] | finds clients that connect again and again |

pub(super) mod changes;
pub(super) mod cookie;
pub(crate) mod files;
pub(super) mod reconnects;
pub(super) mod recorder;

use std::sync::Mutex;

/// What a node remembers. All of it is bounded, and lost at a restart.
#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) refusals: super::refusals::Refusals,
    pub(super) recording: Mutex<recorder::Recording>,
    pub(super) changes: Mutex<changes::Changes>,
    pub(super) reconnects: reconnects::Reconnects,
}

impl History {
    /// Drops what the next owner of a tenant's name could see.
    pub(super) fn forget(&self, tenant: &str) {
        self.refusals.forget(tenant);
        super::lock(&self.changes).forget(tenant);
        self.reconnects.forget(tenant);
    }
}
