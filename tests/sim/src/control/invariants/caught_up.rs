//! A node that was down or frozen admits no client before it has the changes that all other nodes had at its return.
//! A node that is cut off is exempt, and so is one that knows of no other.

use crate::control::cluster::Node;
use crate::control::ledger::{Acknowledged, covers};

/// What a node must fetch.
pub(in crate::control) struct Missed {
    changes: Vec<Acknowledged>,
    /// With another set of disks, the node may ask only one that lacks the changes.
    disk_changes: u64,
}

pub(in crate::control) fn note_return(node: &Node) {
    let (ledger, mut others) = (node.cluster.ledger.borrow(), node.cluster.machines());
    others.retain(|machine| machine.id != node.process.id);
    let is_missed = |change: &&Acknowledged| {
        let is_lacking = !covers(&node.records.table(change.shelf), &change.record);
        is_lacking && change.record.forget_at().is_none() && others.iter().all(|other| change.is_saved_on(other))
    };
    let changes = Vec::from_iter(ledger.changes.values().filter(is_missed).cloned());
    node.records.missed.replace((!changes.is_empty()).then_some(Missed { changes, disk_changes: ledger.disk_changes }));
}

/// The node admits clients now.
pub(in crate::control) fn check(node: &Node) {
    if node.view.borrow().is_empty() {
        node.records.missed.take();
    }
    let disk_changes = node.cluster.ledger.borrow().disk_changes;
    let Some(missed) = node.records.missed.take().filter(|missed| missed.disk_changes == disk_changes) else { return };
    for Acknowledged { shelf, record, .. } in &missed.changes {
        assert!(covers(&node.records.table(*shelf), record), "{} admits clients without {record:?}", node.process.id);
    }
    node.cluster.report.borrow_mut().catch_ups += 1;
}
