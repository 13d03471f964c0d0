//! One layer of a range's changes in memory: an ordered map in which a put and its delete annihilate if nothing lies
//! below.

use smallvec::SmallVec;
use std::borrow::Borrow;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Bound;

/// The keys of sessions and messages are inside the map's nodes, so a search follows no pointers.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Key(SmallVec<u8, 24>);

impl Ord for Key {
    /// The order of slices. Most keys differ within a few words, and then `memcmp` would cost three times more.
    #[inline]
    fn cmp(&self, other: &Self) -> Ordering {
        let (mut one, mut other) = (&*self.0, &*other.0);
        while let Some(((word, rest), (other_word, other_rest))) =
            one.split_first_chunk().zip(other.split_first_chunk())
        {
            if word != other_word {
                return u64::from_be_bytes(*word).cmp(&u64::from_be_bytes(*other_word));
            }
            (one, other) = (rest, other_rest);
        }
        one.iter().cmp(other)
    }
}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Borrow<[u8]> for Key {
    fn borrow(&self) -> &[u8] {
        &self.0
    }
}

/// The state of a key in a layer.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Slot {
    /// It has this value.
    Put {
        value: Box<[u8]>,
        /// A lower layer may have the key too, so a delete must leave a tombstone.
        covers: bool,
    },
    /// A tombstone.
    Gone,
}

/// Bytes a key costs beside itself and its value: its place in the map's node, and the allocation.
const SLOT_BYTES: usize = 80;

/// A layer.
#[derive(Clone, Debug, Default)]
pub(super) struct WriteBuffer {
    slots: BTreeMap<Key, Slot>,
    bytes: usize,
}

fn cost(key: &[u8], slot: &Slot) -> usize {
    SLOT_BYTES + key.len() + slot.value().map_or(0, <[u8]>::len)
}

impl WriteBuffer {
    /// Sets a key. `below` says whether a lower layer may have it.
    pub(super) fn put(&mut self, key: &[u8], value: &[u8], below: bool) {
        let slot = self.slots.entry(Key(key.into()));
        let covers = match &slot {
            Entry::Occupied(old) => {
                self.bytes -= cost(key, old.get());
                // The new value still shadows whatever the old slot did.
                !matches!(old.get(), Slot::Put { covers: false, .. })
            }
            Entry::Vacant(_) => below,
        };
        self.bytes += cost(key, slot.insert_entry(Slot::Put { value: value.into(), covers }).get());
    }

    /// Deletes a key. True if it annihilated a put.
    pub(super) fn delete(&mut self, key: &[u8], below: bool) -> bool {
        let slot = match self.slots.entry(Key(key.into())) {
            Entry::Occupied(old) => {
                self.bytes -= cost(key, old.get());
                if matches!(old.get(), Slot::Put { covers: false, .. }) {
                    old.remove();
                    return true;
                }
                Entry::Occupied(old)
            }
            Entry::Vacant(_) if !below => return false,
            vacant => vacant,
        };
        self.bytes += cost(key, slot.insert_entry(Slot::Gone).get());
        false
    }

    /// `None`: this layer does not know the key. `Some(None)`: it is gone.
    pub(super) fn find(&self, key: &[u8]) -> Option<Option<&[u8]>> {
        self.slots.get(key).map(Slot::value)
    }

    /// The changes of the keys in `from..to`.
    pub(super) fn range<'a>(
        &'a self,
        from: &[u8],
        to: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + use<'a> {
        let void = to.is_some_and(|to| to <= from);
        let bounds = (Bound::Included(from), to.map_or(Bound::Unbounded, Bound::Excluded));
        let range = (!void).then(|| self.slots.range::<[u8], _>(bounds));
        range.into_iter().flatten().map(|(key, slot)| (&*key.0, slot.value()))
    }

    /// Approximate memory use.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The number of keys, tombstones included.
    pub(super) fn len(&self) -> usize {
        self.slots.len()
    }
}

impl Slot {
    fn value(&self) -> Option<&[u8]> {
        match self {
            Self::Put { value, .. } => Some(value),
            Self::Gone => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn keys_have_the_order_of_their_bytes(
            common in prop::collection::vec(any::<u8>(), 0..30),
            ends in prop::array::uniform2(prop::collection::vec(0..3_u8, 0..12)),
        ) {
            let [one, other] = ends.map(|end| [&common[..], &end].concat());
            prop_assert_eq!(Key(one[..].into()).cmp(&Key(other[..].into())), one.cmp(&other));
        }
    }

    #[test]
    fn a_put_and_its_delete_annihilate_only_if_nothing_lies_below() {
        let mut layer = WriteBuffer::default();
        layer.put(b"new", b"1", false);
        assert!(layer.delete(b"new", false));
        assert_eq!((layer.find(b"new"), layer.bytes(), layer.len()), (None, 0, 0));
        layer.put(b"old", b"1", true);
        assert!(!layer.delete(b"old", true));
        assert_eq!(layer.find(b"old"), Some(None));
    }

    #[test]
    fn a_put_over_a_mark_covers_what_the_mark_covered() {
        let mut layer = WriteBuffer::default();
        layer.delete(b"k", true);
        layer.put(b"k", b"2", false);
        assert!(!layer.delete(b"k", false));
        assert_eq!(layer.find(b"k"), Some(None), "or the value below would come back");
    }

    #[test]
    fn bytes_follow_the_contents() {
        let mut layer = WriteBuffer::default();
        layer.put(b"a", &[0; 100], true);
        let small = layer.bytes();
        layer.put(b"a", &[0; 300], true);
        assert_eq!(layer.bytes(), small + 200);
        layer.delete(b"a", true);
        assert_eq!(layer.bytes(), small - 100);
    }
}
