//! What operators can see of the cluster and do to it. Both `/api/v1` and the older routes call these functions. A
//! command returns a sentence for people.

pub mod drain;
pub(super) mod intents;
pub(super) mod moving;
pub mod nodes;
pub mod ranges;
pub mod rebalance;
pub mod recovery;
pub mod stop;
mod survival;
pub mod traffic;
pub mod upgrade;

use crate::cells::ClusterCell;
use bifro_api_types::Problem;
use bifro_cluster::Handle;

fn joined(cell: &ClusterCell) -> Result<&Handle, Problem> {
    cell.handle().ok_or_else(|| Problem::conflict("this node is alone: its configuration has no [cluster]"))
}
