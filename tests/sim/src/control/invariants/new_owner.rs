//! A node that goes on with a finished deletion does not touch the records of the name's new owner. That holds as long
//! as any disk has the end of the deletion.

use crate::control::cluster::{Cluster, Node};
use bifro_protocols::deletion::mark_of;
use bifro_protocols::records::Shelf;

/// A disk was lost, added or removed.
pub(in crate::control) fn note_other_disks(cluster: &Cluster) {
    let disks = Vec::from_iter(cluster.machines().iter().filter_map(|machine| machine.saved(Shelf::Directory)));
    for (name, tenant) in cluster.tenants.borrow_mut().iter_mut().filter(|(_, it)| !it.of_new_owner.is_empty()) {
        tenant.is_end_lost |= disks.iter().all(|disk| disk.deleted_at(&mark_of(name)) <= Some(tenant.newest_mark));
    }
}

pub(super) fn check(node: &Node) {
    let ledger = node.cluster.ledger.borrow();
    let tenants = node.cluster.tenants.borrow();
    let protected = tenants.values().filter(|tenant| !tenant.is_end_lost);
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
