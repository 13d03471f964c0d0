//! An acknowledged change is not undone by an older one, and reaches every node.

use crate::control::cluster::Node;
use crate::control::ledger::{Acknowledged, covers};

/// At the answer: whatever the clocks show, a change wins against the record that its writer has seen.
pub(in crate::control) fn check_answer(Acknowledged { record, replaced, .. }: &Acknowledged) {
    for old in replaced {
        assert!(record.is_newer_than(old), "the acknowledged change {record:?} is undone by the older {old:?}");
    }
}

pub(super) fn check(node: &Node) {
    let ledger = node.cluster.ledger.borrow();
    for Acknowledged { shelf, record, .. } in ledger.changes.values() {
        let is_there = covers(&node.records.table(*shelf), record) || record.is_forgotten(ledger.latest_date);
        assert!(is_there, "{} lacks the acknowledged change {record:?}", node.process.id);
    }
}
