//! A node that goes on with a finished deletion does not touch the records of the name's new owner. That holds
//! while at most one disk is lost, added or removed. With more, no node of a majority may know of the deletion's end.

use crate::control::cluster::Node;

pub(super) fn check(node: &Node) {
    let ledger = node.cluster.ledger.borrow();
    let tenants = node.cluster.tenants.borrow();
    let protected = tenants.values().filter(|tenant| ledger.disk_changes <= tenant.disk_changes + 1);
    for record in protected.flat_map(|tenant| &tenant.of_new_owner) {
        // The write may have failed, or its only disk may be lost.
        let Some(change) = ledger.changes.get(record.key()).filter(|it| !record.is_newer_than(&it.record)) else {
            continue;
        };
        let table = node.records.table(change.shelf);
        let found = table.get(record.key());
        assert!(found.is_some_and(|it| it.version() == record.version()), "a new owner has lost {record:?}: {found:?}");
    }
}
