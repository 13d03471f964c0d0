//! All nodes end with the same records.

use crate::control::cluster::{Cluster, SHELVES};
use crate::control::ledger::covers;

pub(super) fn check(cluster: &Cluster) {
    let (nodes, latest_date) = (cluster.nodes(), cluster.ledger.borrow().latest_date);
    // Each node has all that the one before it has, round the whole circle.
    for (node, next) in nodes.iter().zip(nodes.iter().cycle().skip(1)) {
        for (own, other) in SHELVES.map(|shelf| (node.records.table(shelf), next.records.table(shelf))) {
            for record in own.below("", "").filter(|record| !record.is_forgotten(latest_date)) {
                let is_there = other.get(record.key()).is_some() && covers(&other, record);
                assert!(is_there, "the records do not converge: {} lacks {record:?}", next.process.id);
            }
        }
    }
}
