//! Finds sessions by tenant and id.

use super::session::Inbox;
use crate::key::TenantKeyRef;
use crate::slots::SlotTable;
use bifro_core::id_table::{IdTable, fold};
use bifro_core::ids::TenantIdx;
use core::hash::BuildHasher;
use hashbrown::DefaultHashBuilder;

/// Places in a [`SlotTable`]. A session must be removed before its [`Inbox::id`] changes.
#[derive(Debug, Default)]
pub(super) struct Index {
    hasher: DefaultHashBuilder,
    places: IdTable,
}

impl Index {
    pub(super) fn len(&self) -> usize {
        self.places.len()
    }

    pub(super) fn find<'t>(&self, inboxes: &'t SlotTable<Inbox>, tenant: TenantIdx, id: &str) -> Option<&'t Inbox> {
        let is_it = |place| inboxes.at(place).is_some_and(|inbox| inbox.tenant == tenant && inbox.id() == id);
        inboxes.at(self.places.find(self.hash(tenant, id), is_it)?)
    }

    /// Adds a session whose id no other has.
    pub(super) fn insert(&mut self, inbox: &Inbox) {
        self.places.insert(self.hash(inbox.tenant, &inbox.id()), inbox.slot.index);
    }

    pub(super) fn remove(&mut self, inbox: &Inbox) {
        self.places.remove(self.hash(inbox.tenant, &inbox.id()), inbox.slot.index);
    }

    fn hash(&self, tenant: TenantIdx, name: &str) -> u32 {
        fold(self.hasher.hash_one(TenantKeyRef { tenant, name }))
    }
}
