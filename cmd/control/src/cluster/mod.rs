//! What operators can see of the cluster and do to it. A command returns a sentence for people.

pub(crate) mod commands;
pub mod drain;
pub(crate) mod intents;
pub mod listeners;
pub(crate) mod moving;
pub mod nodes;
pub mod ranges;
pub mod rebalance;
pub mod recovery;
pub mod status;
pub mod stop;
mod survival;
pub mod traffic;
pub mod upgrade;
pub(crate) mod v0_5;

use self::intents::Intents;
use crate::Answer;
use crate::calls::Peers;
use crate::cells::ClusterCell;
use crate::local::Local;
use bifro_api_types::Problem;
use bifro_cluster::Handle;
use std::sync::Arc;

/// Decides on drains and stops.
pub(crate) struct Maintenance {
    local: Arc<Local>,
    peers: Arc<Peers>,
    intents: Intents,
}

impl Maintenance {
    pub(crate) fn new(peers: &Arc<Peers>) -> Self {
        Self { local: peers.local.clone(), peers: peers.clone(), intents: Intents::default() }
    }
}

fn joined(cell: &ClusterCell) -> Answer<&Handle> {
    cell.handle().ok_or_else(|| Problem::conflict("this node is alone: its configuration has no [cluster]"))
}
