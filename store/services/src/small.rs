//! Ordered collections for what is bounded by the number of nodes, shards or ranges. They are sorted vectors, which
//! compile to a small part of the code of a B-tree.

use litemap::LiteMap;

/// A set that iterates in ascending order.
#[derive(Clone, Debug)]
pub(crate) struct SmallSet<T>(Vec<T>);

impl<T> Default for SmallSet<T> {
    fn default() -> Self {
        Self(Vec::new())
    }
}

impl<T> std::ops::Deref for SmallSet<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<T: Ord> SmallSet<T> {
    /// Returns whether the item is new.
    pub(crate) fn insert(&mut self, item: T) -> bool {
        let Err(at) = self.0.binary_search(&item) else { return false };
        self.0.insert(at, item);
        true
    }

    pub(crate) fn remove(&mut self, item: &T) {
        if let Ok(at) = self.0.binary_search(item) {
            self.0.remove(at);
        }
    }

    pub(crate) fn contains(&self, item: &T) -> bool {
        self.0.binary_search(item).is_ok()
    }

    pub(crate) fn retain(&mut self, keeps: impl FnMut(&T) -> bool) {
        self.0.retain(keeps);
    }

    pub(crate) fn pop_first(&mut self) -> Option<T> {
        (!self.0.is_empty()).then(|| self.0.remove(0))
    }
}

/// Removes the entries that `is_wanted` chooses, and returns them in the order of their keys.
pub(crate) fn extract<K: Ord, V>(map: &mut LiteMap<K, V>, mut is_wanted: impl FnMut(&K, &V) -> bool) -> Vec<(K, V)> {
    let mut entries = std::mem::take(map).into_tuple_vec();
    let wanted = entries.extract_if(.., |(key, value)| is_wanted(key, value)).collect();
    *map = LiteMap::from_sorted_store_unchecked(entries);
    wanted
}

/// As [`LiteMap::retain`], but `keeps` may change the values.
pub(crate) fn retain_mut<K, V>(map: &mut LiteMap<K, V>, mut keeps: impl FnMut(&K, &mut V) -> bool) {
    let mut entries = std::mem::take(map).into_tuple_vec();
    entries.retain_mut(|(key, value)| keeps(key, value));
    *map = LiteMap::from_sorted_store_unchecked(entries);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_has_each_item_once_and_in_order() {
        let mut set = SmallSet::default();
        assert_eq!([3, 1, 3, 2].map(|item| set.insert(item)), [true, true, false, true]);
        set.remove(&2);
        set.remove(&4);
        assert_eq!((set.contains(&3), set.contains(&2)), (true, false));
        assert_eq!([set.pop_first(), set.pop_first(), set.pop_first()], [Some(1), Some(3), None]);
    }

    #[test]
    fn the_entries_that_are_not_extracted_stay_in_the_map() {
        let mut map = LiteMap::from_iter([(3, 'c'), (1, 'a'), (2, 'b')]);
        assert_eq!(extract(&mut map, |key, _| key % 2 == 1), [(1, 'a'), (3, 'c')]);
        assert_eq!((map.len(), map.get(&2)), (1, Some(&'b')));
    }
}
