//! Counts by key. A key whose count is zero has no entry.

use hashbrown::HashMap;
use hashbrown::hash_map::Entry;
use std::hash::Hash;

/// Returns the new count.
pub(crate) fn count_up<K: Eq + Hash>(counts: &mut HashMap<K, usize>, key: K) -> usize {
    *counts.entry(key).and_modify(|count| *count += 1).or_insert(1)
}

/// Returns the new count.
pub(crate) fn count_down<K: Eq + Hash>(counts: &mut HashMap<K, usize>, key: K) -> usize {
    let Entry::Occupied(mut count) = counts.entry(key) else { unreachable!("only what was counted is taken off") };
    *count.get_mut() -= 1;
    if *count.get() == 0 { count.remove() } else { *count.get() }
}
