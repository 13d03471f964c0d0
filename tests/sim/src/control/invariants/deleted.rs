//! A record that was deleted or replaced does not come back, and neither do the accounts of a deleted tenant.

use crate::control::cluster::Node;
use crate::control::ledger::Acknowledged;
use bifro_protocols::records::{Key, Record, Shelf};

pub(super) fn check(node: &Node) {
    let (ledger, id) = (node.cluster.ledger.borrow(), node.process.id);
    for Acknowledged { shelf, replaced, .. } in ledger.changes.values() {
        let table = node.records.table(*shelf);
        for old in replaced.iter().filter(|old| !old.is_forgotten(ledger.latest_date)) {
            let is_back = table.get(old.key()).is_some_and(|known| !known.is_newer_than(old));
            assert!(!is_back, "the deleted record {old:?} has come back on {id}");
        }
    }
    let gone_at = |tenant: &str| ledger.changes.get(&Key::Gone(tenant).text()).map_or(0, |gone| gone.record.version());
    let accounts = node.records.table(Shelf::Accounts);
    let is_void = |record: &&Record| match record.account() {
        None | Some(Key::Gone(_)) => false,
        Some(key) => record.version() <= gone_at(key.tenant()),
    };
    let back = accounts.below("", "").find(is_void);
    assert!(back.is_none(), "{back:?} of a deleted tenant has come back on {id}");
}
