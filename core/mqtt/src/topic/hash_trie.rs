//! Items by a 64-bit hash, in a tree that is copied in constant time.
//!
//! A copy shares all nodes with its original. A change copies the shared nodes on its way, about five in a tree of a
//! million items, and works in place on the others. Unlike a hash table, the tree never moves all its items at once.

use alloc::sync::Arc;
use alloc::vec::Vec;

/// Bits of the hash that choose among the children of a branch, from the highest down.
const BITS: u32 = 4;
/// A leaf with more items becomes a branch.
const LEAF_MAX: usize = 16;
/// A branch with no more items becomes a leaf.
const BRANCH_MIN: usize = LEAF_MAX / 2;

/// Several items may have the same hash. They stay in the order of their insertion.
#[derive(Clone, Debug, Default)]
pub(super) enum HashTrie<T> {
    #[default]
    Empty,
    /// Sorted by hash.
    Leaf(Arc<Vec<(u64, T)>>),
    Branch(Arc<[Self; 1 << BITS]>),
}

const fn child(hash: u64, used_bits: u32) -> usize {
    (hash << used_bits >> (u64::BITS - BITS)) as usize
}

impl<T: Clone> HashTrie<T> {
    #[inline]
    pub(super) fn get(&self, hash: u64) -> impl Iterator<Item = &T> {
        let (mut node, mut used_bits) = (self, 0);
        while let Self::Branch(children) = node {
            (node, used_bits) = (&children[child(hash, used_bits)], used_bits + BITS);
        }
        let items = node.items().unwrap_or_default();
        let first = items.partition_point(|(other, _)| *other < hash);
        items[first..].iter().take_while(move |(other, _)| *other == hash).map(|(_, item)| item)
    }

    /// Passes the first item that `is_it` to `change`, which may also add or remove it.
    pub(super) fn update(
        &mut self,
        hash: u64,
        is_it: impl Fn(&T) -> bool,
        change: impl FnOnce(Option<T>) -> Option<T>,
    ) {
        self.update_leaf(hash, 0, |items| {
            let found = items.iter().position(|(other, item)| *other == hash && is_it(item));
            let at = found.unwrap_or_else(|| items.partition_point(|(other, _)| *other <= hash));
            if let Some(item) = change(found.map(|at| items.remove(at).1)) {
                // Most leaves are small, and doubling would leave a third of their memory unused.
                items.reserve_exact(1);
                items.insert(at, (hash, item));
            }
        });
    }

    fn update_leaf(&mut self, hash: u64, used_bits: u32, change: impl FnOnce(&mut Vec<(u64, T)>)) {
        match self {
            Self::Empty => {
                let mut items = Vec::new();
                change(&mut items);
                *self = Self::leaf(items);
            }
            Self::Leaf(items) => {
                change(Arc::make_mut(items));
                if items.is_empty() {
                    *self = Self::Empty;
                } else if items.len() > LEAF_MAX && used_bits < u64::BITS {
                    let start = |nth| items.partition_point(|(hash, _)| child(*hash, used_bits) < nth);
                    let children = core::array::from_fn(|nth| Self::leaf(items[start(nth)..start(nth + 1)].to_vec()));
                    *self = Self::Branch(Arc::new(children));
                }
            }
            Self::Branch(children) => {
                let changed = &mut Arc::make_mut(children)[child(hash, used_bits)];
                changed.update_leaf(hash, used_bits + BITS, change);
                let count = |sum, child: &Self| Some(sum + child.items()?.len()).filter(|sum| *sum <= BRANCH_MIN);
                if matches!(changed, Self::Empty) && children.iter().try_fold(0, count).is_some() {
                    *self = Self::leaf(children.iter().filter_map(Self::items).flatten().cloned().collect());
                }
            }
        }
    }

    fn leaf(items: Vec<(u64, T)>) -> Self {
        if items.is_empty() { Self::Empty } else { Self::Leaf(Arc::new(items)) }
    }

    /// `None` for a branch.
    fn items(&self) -> Option<&[(u64, T)]> {
        match self {
            Self::Empty => Some(&[]),
            Self::Leaf(items) => Some(items),
            Self::Branch(_) => None,
        }
    }

    pub(super) fn for_each<'a>(&'a self, visit: &mut impl FnMut(&'a T)) {
        match self {
            Self::Empty => {}
            Self::Leaf(items) => items.iter().for_each(|(_, item)| visit(item)),
            Self::Branch(children) => children.iter().for_each(|child| child.for_each(visit)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_with_one_hash_stay_apart_and_in_order() {
        let mut trie = HashTrie::Empty;
        (0..100).for_each(|n| trie.update(7, |item| *item == n, |_| Some(n)));
        assert!(trie.get(7).copied().eq(0..100) && trie.get(6).next().is_none());
        (0..100).for_each(|n| trie.update(7, |item| *item == n, |_| None));
        assert!(matches!(trie, HashTrie::Empty));
    }
}
