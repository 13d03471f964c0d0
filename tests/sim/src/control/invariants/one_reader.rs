//! Each partition gets exactly one reader, which has the newest epoch and keeps it.

use crate::control::cluster::Cluster;
use std::time::Duration;

const STEADY_FOR: Duration = Duration::from_secs(3);

pub(super) fn check(cluster: &Cluster) {
    for (index, partition) in cluster.partitions.iter().enumerate() {
        let readers = cluster.nodes().into_iter().filter_map(|node| Some(node.readers.borrow().get(&index)?.1.clone()));
        let epochs = Vec::from_iter(readers.map(|reader| reader.epoch.get()));
        assert!(epochs == [Some(partition.epoch.get())], "partition {index} has readers with the epochs {epochs:?}");
        assert!(cluster.now().since(partition.claimed_at.get()) > STEADY_FOR, "partition {index} changes its reader");
    }
}
