//! The changes that the cluster has acknowledged, as the invariants remember them.

use super::cluster::Machine;
use bifro_api_types::Timestamp;
use bifro_protocols::records::{Record, Shelf, Table};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The newest acknowledged record of a key.
#[derive(Clone)]
pub(super) struct Acknowledged {
    pub(super) shelf: Shelf,
    pub(super) record: Record,
    /// The records that the writers of this key have seen, and have replaced.
    pub(super) replaced: Vec<Record>,
}

#[derive(Default)]
pub(super) struct Ledger {
    pub(super) changes: BTreeMap<String, Acknowledged>,
    /// How often a disk was lost, added or removed.
    pub(super) disk_changes: u64,
    /// The latest time that any wall clock has shown.
    pub(super) latest_date: Timestamp,
}

/// Whether a table has this record, a newer one, or a later deletion of the record's tenant.
pub(super) fn covers(table: &Table, record: &Record) -> bool {
    let is_void = record.account().is_some_and(|key| record.version() <= table.gone_at(key.tenant()));
    is_void || table.get(record.key()).is_some_and(|known| !record.is_newer_than(known))
}

impl Acknowledged {
    pub(super) fn is_saved_on(&self, machine: &Machine) -> bool {
        machine.saved(self.shelf).is_some_and(|table| covers(&table, &self.record))
    }
}

impl Ledger {
    pub(super) fn note_date(&mut self, date: Timestamp) {
        self.latest_date = self.latest_date.max(date);
    }

    pub(super) fn note_change(&mut self, mut change: Acknowledged) {
        if let Some(known) = self.changes.remove(change.record.key()) {
            change.replaced.extend(known.replaced);
            if known.record.is_newer_than(&change.record) {
                change.record = known.record;
            }
        }
        self.changes.insert(change.record.key().to_owned(), change);
    }

    /// The cluster has other disks now. A change that none of them has may be lost.
    pub(super) fn note_other_disks(&mut self, machines: &[Rc<Machine>]) {
        self.disk_changes += 1;
        self.changes.retain(|_, change| machines.iter().any(|machine| change.is_saved_on(machine)));
    }
}
