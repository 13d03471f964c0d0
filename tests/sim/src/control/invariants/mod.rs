//! What the control plane promises, one invariant in each file. A violation panics.

pub(super) mod acknowledged;
pub(super) mod caught_up;
mod converged;
mod deleted;
pub(super) mod erased;
mod finished;
pub(super) mod new_owner;
mod one_reader;
pub(super) mod shares;
pub(super) mod two_disks;
mod unused_shares;

use super::cluster::Cluster;

/// Checks what must hold some time after all faults are healed.
pub(super) fn check_healed(cluster: &Cluster) {
    assert_eq!(cluster.serving_nodes().len(), cluster.machines().len(), "a node has not finished its start");
    for node in cluster.nodes() {
        deleted::check(&node);
        acknowledged::check(&node);
        new_owner::check(&node);
        finished::check(&node);
    }
    converged::check(cluster);
    unused_shares::check(cluster);
    one_reader::check(cluster);
}
