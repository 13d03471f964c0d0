//! Finds sessions by tenant and id. The ids stay in the sessions, so an entry takes 8 bytes.

use super::session::Inbox;
use crate::key::TenantKeyRef;
use crate::slots::SlotTable;
use bifro_core::ids::TenantIdx;
use core::hash::BuildHasher;
use hashbrown::{DefaultHashBuilder, HashTable};

/// A session's index in its [`SlotTable`]. The hash is kept, so that growing the table touches no session.
#[derive(Debug)]
struct Entry {
    hash: u32,
    index: u32,
}

/// A session must be removed before its [`Inbox::id`] changes.
#[derive(Debug, Default)]
pub(super) struct Index {
    hasher: DefaultHashBuilder,
    entries: HashTable<Entry>,
}

/// The table looks at the highest and the lowest bits of 64.
const fn widen(hash: u32) -> u64 {
    (hash as u64) << 32 | hash as u64
}

impl Index {
    pub(super) fn len(&self) -> usize {
        self.entries.len()
    }

    pub(super) fn find<'t>(&self, inboxes: &'t SlotTable<Inbox>, tenant: TenantIdx, id: &str) -> Option<&'t Inbox> {
        let hash = self.hash(tenant, id);
        let candidates = self.entries.iter_hash(widen(hash)).filter(|entry| entry.hash == hash);
        candidates.filter_map(|entry| inboxes.at(entry.index)).find(|inbox| inbox.tenant == tenant && inbox.id() == id)
    }

    /// Adds a session whose id no other has.
    pub(super) fn insert(&mut self, inbox: &Inbox) {
        let entry = Entry { hash: self.hash(inbox.tenant, &inbox.id()), index: inbox.slot.index };
        self.entries.insert_unique(widen(entry.hash), entry, |entry| widen(entry.hash));
    }

    pub(super) fn remove(&mut self, inbox: &Inbox) {
        let hash = widen(self.hash(inbox.tenant, &inbox.id()));
        if let Ok(entry) = self.entries.find_entry(hash, |entry| entry.index == inbox.slot.index) {
            entry.remove();
        }
    }

    fn hash(&self, tenant: TenantIdx, name: &str) -> u32 {
        (self.hasher.hash_one(TenantKeyRef { tenant, name }) >> 32) as u32
    }
}
