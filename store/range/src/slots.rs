//! A generational slot table. A stale [`Slot`] resolves to nothing, never to a later occupant.

use alloc::vec::Vec;
use bifro_core::ids::Slot;
use core::ops::{Index, IndexMut};

#[derive(Debug)]
struct Place<T> {
    generation: u32,
    occupant: Option<T>,
}

/// Values by [`Slot`]. Memory use follows the peak number of values.
///
/// The generation counter is per table, not per slot, so one stored number prevents reuse after a restart. It wraps
/// after 2^32 insertions.
#[derive(Debug)]
pub(crate) struct SlotTable<T> {
    places: Vec<Place<T>>,
    free: Vec<u32>,
    last_generation: u32,
}

impl<T> Default for SlotTable<T> {
    fn default() -> Self {
        Self { places: Vec::new(), free: Vec::new(), last_generation: 0 }
    }
}

/// For a slot that cannot be stale, because the same call has found or made it.
impl<T> Index<Slot> for SlotTable<T> {
    type Output = T;

    #[track_caller]
    fn index(&self, slot: Slot) -> &T {
        self.occupant(slot).expect("the slot is in use")
    }
}

impl<T> IndexMut<Slot> for SlotTable<T> {
    #[track_caller]
    fn index_mut(&mut self, slot: Slot) -> &mut T {
        self.occupant_mut(slot).expect("the slot is in use")
    }
}

impl<T> SlotTable<T> {
    pub(crate) fn len(&self) -> usize {
        self.places.len() - self.free.len()
    }

    /// # Panics
    /// At 2^32 occupants, which cannot fit in memory.
    pub(crate) fn insert(&mut self, occupant: impl FnOnce(Slot) -> T) -> Slot {
        self.last_generation = self.last_generation.wrapping_add(1);
        let index = self.free.pop().unwrap_or_else(|| {
            self.places.push(Place { generation: 0, occupant: None });
            u32::try_from(self.places.len() - 1).expect("fewer than 2^32 occupants")
        });
        let slot = Slot { index, generation: self.last_generation };
        self.places[index as usize] = Place { generation: slot.generation, occupant: Some(occupant(slot)) };
        slot
    }

    /// Restores a value to its slot. Returns false if the slot is taken. Call [`Self::restored`] after the last one.
    pub(crate) fn restore(&mut self, slot: Slot, occupant: T) -> bool {
        let index = slot.index as usize;
        while self.places.len() <= index {
            self.places.push(Place { generation: 0, occupant: None });
        }
        let place = &mut self.places[index];
        let is_free = place.occupant.is_none();
        if is_free {
            *place = Place { generation: slot.generation, occupant: Some(occupant) };
        }
        is_free
    }

    /// Finishes restoring. `last_generation` is the last one that the earlier process assigned.
    pub(crate) fn restored(&mut self, last_generation: u32) {
        self.last_generation = last_generation;
        let vacant = (0..).zip(&self.places).filter(|(_, place)| place.occupant.is_none());
        self.free = vacant.map(|(index, _)| index).collect();
    }

    /// Indexes in use are below this.
    pub(crate) fn bound(&self) -> u32 {
        u32::try_from(self.places.len()).expect("fewer than 2^32 occupants")
    }

    pub(crate) fn at(&self, index: u32) -> Option<&T> {
        self.places.get(index as usize)?.occupant.as_ref()
    }

    pub(crate) fn at_mut(&mut self, index: u32) -> Option<&mut T> {
        self.places.get_mut(index as usize)?.occupant.as_mut()
    }

    /// Drops the place with the highest index. Only for taking the table apart: it may still be listed as free.
    pub(crate) fn drop_last(&mut self) {
        self.places.pop();
    }

    /// The occupants, by slot.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.places.iter().filter_map(|place| place.occupant.as_ref())
    }

    pub(crate) fn occupant(&self, slot: Slot) -> Option<&T> {
        let place = self.places.get(slot.index as usize)?;
        if place.generation == slot.generation { place.occupant.as_ref() } else { None }
    }

    pub(crate) fn occupant_mut(&mut self, slot: Slot) -> Option<&mut T> {
        let place = self.places.get_mut(slot.index as usize)?;
        if place.generation == slot.generation { place.occupant.as_mut() } else { None }
    }

    pub(crate) fn remove(&mut self, slot: Slot) -> Option<T> {
        let place = self.places.get_mut(slot.index as usize).filter(|place| place.generation == slot.generation)?;
        let occupant = place.occupant.take()?;
        self.free.push(slot.index);
        Some(occupant)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_that_outlives_its_occupant_finds_nobody() {
        let mut table = SlotTable::default();
        let old = table.insert(|_| 'a');
        assert_eq!(table.remove(old), Some('a'));
        let new = table.insert(|_| 'b');
        assert_eq!(new.index, old.index, "the place is used again");
        assert_eq!(table.occupant(old), None);
        assert_eq!(table.occupant_mut(old), None);
        assert_eq!(table.remove(old), None);
        assert_eq!((table.occupant(new), table.len()), (Some(&'b'), 1));
        assert_eq!(table.occupant(Slot { index: 9, generation: 0 }), None);
    }

    #[test]
    fn a_restored_table_gives_out_no_slot_of_the_earlier_process() {
        let mut table = SlotTable::default();
        let slots: Vec<Slot> = (0..3).map(|_| table.insert(|_| ())).collect();
        let mut again = SlotTable::default();
        assert!(again.restore(slots[2], ()) && !again.restore(slots[2], ()));
        again.restored(slots[2].generation);
        let new: Vec<Slot> = (0..3).map(|_| again.insert(|_| ())).collect();
        assert!(new.iter().all(|slot| !slots.contains(slot)), "{new:?}");
        assert_eq!((new[2].index, again.len()), (3, 4), "free places are used first");
    }
}
