//! The parts of a quota move to the node whose clients need them, and no further.

use super::shares::held;
use crate::control::cluster::Cluster;
use crate::control::drivers::quotas::{LEVEL, RATE};

/// Since the faults were healed, clients have come to one node only.
pub(super) fn check(cluster: &Cluster) {
    let nodes = cluster.nodes();
    let used: u64 = nodes.iter().map(|node| node.quotas.quota().used(LEVEL)).sum();
    let (parts, limit) = held(&nodes, LEVEL);
    assert!(used >= limit, "clients are refused although only {used} of {limit} are connected");
    assert!(parts == used, "the parts allow {parts} clients, although {used} of {limit} are connected");
    let (parts, limit) = held(&nodes, RATE);
    assert!(parts <= limit, "the parts of a rate stay at {parts}, above the limit of {limit}");
}
