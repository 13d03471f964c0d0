//! What operators can see of the cluster and do to it. A command returns a sentence for people.

mod commands;
pub mod drain;
mod intents;
pub mod listeners;
mod moving;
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
use crate::calls::{self, Peers, Served};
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

pub(crate) fn calls(maintenance: &Arc<Maintenance>) -> Vec<Served> {
    calls::joined([
        commands::calls(&maintenance.local),
        drain::calls(maintenance),
        intents::calls(maintenance),
        listeners::calls(&maintenance.local),
        moving::calls(&maintenance.local),
        stop::calls(maintenance),
        upgrade::calls(&maintenance.peers),
    ])
}

fn joined(cell: &ClusterCell) -> Answer<&Handle> {
    cell.handle().ok_or_else(|| Problem::conflict("this node is alone: its configuration has no [cluster]"))
}
