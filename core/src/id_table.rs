//! A hash index of 32-bit ids. The keys stay in the items that the ids stand for, so an entry takes 8 bytes.

use hashbrown::HashTable;

/// Ids by hash. The hash is kept beside the id, so that growing the table touches none of the items.
#[derive(Clone, Debug, Default)]
pub struct IdTable {
    table: HashTable<HashedId>,
}

#[derive(Clone, Copy, Debug)]
struct HashedId {
    hash: u32,
    id: u32,
}

/// The table needs entropy in the high and low bits of 64. An odd multiplier spreads the 32 bits.
#[inline]
const fn spread(hash: u32) -> u64 {
    (hash as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15)
}

/// The 32 bits of a hash that are kept.
#[inline]
pub const fn fold(hash: u64) -> u32 {
    (hash ^ (hash >> 32)) as u32
}

impl IdTable {
    /// The id with this hash that `is_it` confirms.
    #[inline]
    pub fn find(&self, hash: u32, mut is_it: impl FnMut(u32) -> bool) -> Option<u32> {
        self.table.find(spread(hash), |entry| entry.hash == hash && is_it(entry.id)).map(|entry| entry.id)
    }

    /// Adds an id that is not there yet.
    pub fn insert(&mut self, hash: u32, id: u32) {
        self.table.insert_unique(spread(hash), HashedId { hash, id }, |entry| spread(entry.hash));
    }

    /// Removes an id.
    ///
    /// # Panics
    /// If it was not added with this hash.
    pub fn remove(&mut self, hash: u32, id: u32) {
        let entry = self.table.find_entry(spread(hash), |entry| entry.id == id);
        let Ok(entry) = entry else { unreachable!("id {id} is not under its hash") };
        entry.remove();
    }

    /// The number of ids.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether there is no id.
    pub fn is_empty(&self) -> bool {
        self.table.is_empty()
    }
}
