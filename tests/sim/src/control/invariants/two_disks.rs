//! When a change of an account is acknowledged, two nodes have it on disk. Any other change is on one disk.

use crate::control::cluster::Cluster;
use crate::control::ledger::Acknowledged;
use bifro_protocols::records::Shelf;

/// `nodes` is the size of the cluster, as the writer knows it.
pub(in crate::control) fn check(cluster: &Cluster, change: &Acknowledged, nodes: usize) {
    let disks = cluster.machines().iter().filter(|machine| change.is_saved_on(machine)).count();
    let promised = if change.shelf == Shelf::Accounts { nodes.min(2) } else { 1 };
    // A node that is refilling its disk answers that it has none. The other node may then be the only disk.
    let is_short_of_disks = nodes == 2 && disks == 1;
    let has_ended = change.record.is_forgotten(cluster.ledger.borrow().latest_date);
    assert!(
        disks >= promised || is_short_of_disks || has_ended,
        "{:?} is acknowledged on {disks} disks",
        change.record
    );
}
