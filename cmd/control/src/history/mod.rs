//! The recent past of a node, which the dashboard shows.
//!
//! | module | remembers |
//! |---|---|
//! | [`recorder`] | the last hour of traffic and refusals |
//! | [`changes`] | what has happened to nodes and ranges, and what operators have done |

pub(crate) mod changes;
pub mod operations;
pub(crate) mod recorder;

use crate::calls::Peers;
use crate::local::Local;
use crate::records::Follower;
use bifro_access::lock;
use std::sync::{Arc, Mutex};

/// What a node remembers. All of it is bounded, and lost at a restart.
pub struct History {
    pub(crate) local: Arc<Local>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) recording: Mutex<recorder::Recording>,
    pub changes: Mutex<changes::Changes>,
}

impl History {
    pub(crate) fn new(peers: &Arc<Peers>) -> Self {
        let local = peers.local.clone();
        Self { local, peers: peers.clone(), recording: Mutex::default(), changes: Mutex::default() }
    }
}

impl Follower for History {
    fn forget(&self, tenant: &str) {
        lock(&self.changes).forget(tenant);
    }
}
