//! Storage by 32-bit id: half the memory of pointers, one allocation for all, and dropping it takes no recursion.
//!
//! Ids are reused, so an id must not outlive its item.

use alloc::vec::Vec;
use core::ops::{Index, IndexMut};

/// The null id.
pub(super) const NONE: u32 = u32::MAX;

/// Items with ids below [`NONE`]. The most recently freed slot is reused first.
#[derive(Clone, Debug)]
pub(super) struct Arena<T> {
    slots: Vec<Slot<T>>,
    /// First free slot, or [`NONE`].
    free: u32,
    len: usize,
}

#[derive(Clone, Debug)]
enum Slot<T> {
    Free { next: u32 },
    Used(T),
}

impl<T> Arena<T> {
    pub(super) const fn new() -> Self {
        Self { slots: Vec::new(), free: NONE, len: 0 }
    }

    pub(super) const fn len(&self) -> usize {
        self.len
    }

    /// Stores `item` and returns its id.
    ///
    /// # Panics
    /// At 2^32 - 1 items, far beyond the memory of a machine.
    pub(super) fn insert(&mut self, item: T) -> u32 {
        self.len += 1;
        if self.free == NONE {
            let id = u32::try_from(self.slots.len()).ok().filter(|&id| id != NONE);
            self.slots.push(Slot::Used(item));
            return id.expect("an arena holds fewer than 2^32 - 1 things");
        }
        let id = self.free;
        let slot = &mut self.slots[id as usize];
        let Slot::Free { next } = *slot else { unreachable!("slot {id} is on the free list and used") };
        self.free = next;
        *slot = Slot::Used(item);
        id
    }

    /// Removes an item. Its id may be reused.
    pub(super) fn remove(&mut self, id: u32) -> T {
        let slot = core::mem::replace(&mut self.slots[id as usize], Slot::Free { next: self.free });
        let Slot::Used(item) = slot else { unreachable!("slot {id} is freed twice") };
        self.free = id;
        self.len -= 1;
        item
    }

    /// Ids and items, by id.
    pub(super) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        // The cast is exact: `insert` has given the id as a u32.
        self.slots.iter().enumerate().filter_map(|(id, slot)| match slot {
            Slot::Used(item) => Some((id as u32, item)),
            Slot::Free { .. } => None,
        })
    }
}

impl<T> Index<u32> for Arena<T> {
    type Output = T;

    fn index(&self, id: u32) -> &T {
        match &self.slots[id as usize] {
            Slot::Used(item) => item,
            Slot::Free { .. } => unreachable!("slot {id} is free"),
        }
    }
}

impl<T> IndexMut<u32> for Arena<T> {
    fn index_mut(&mut self, id: u32) -> &mut T {
        match &mut self.slots[id as usize] {
            Slot::Used(item) => item,
            Slot::Free { .. } => unreachable!("slot {id} is free"),
        }
    }
}
