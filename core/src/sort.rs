//! Stable sorts for code that is not on the path of a message.
//!
//! Each call of a slice's own `sort` compiles the whole algorithm again, which takes about 0.2 s. These functions share
//! one copy, which sorts positions. In return they allocate, and compare through a pointer.

use alloc::vec::Vec;
use core::cmp::Ordering;

/// As [`slice::sort`].
pub fn ascending<T: Ord>(items: &mut [T]) {
    by(items, T::cmp);
}

/// As [`slice::sort_by_key`].
pub fn by_key<T, K: Ord>(items: &mut [T], key: impl Fn(&T) -> K) {
    by(items, |one, other| key(one).cmp(&key(other)));
}

/// As [`slice::sort_by`].
pub fn by<T>(items: &mut [T], compare: impl Fn(&T, &T) -> Ordering) {
    let mut sources = sorted_positions(items.len(), &|one, other| compare(&items[one], &items[other]));
    // Walks each cycle of the permutation once. A position that has its item points to itself.
    for start in 0..sources.len() {
        let mut at = start;
        loop {
            let source = core::mem::replace(&mut sources[at], at);
            if source == start {
                break;
            }
            items.swap(at, source);
            at = source;
        }
    }
}

fn sorted_positions(len: usize, compare: &dyn Fn(usize, usize) -> Ordering) -> Vec<usize> {
    let mut positions = Vec::from_iter(0..len);
    positions.sort_by(|&one, &other| compare(one, other));
    positions
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_list_of_up_to_six_items_is_sorted_as_by_std() {
        for len in 0..=6 {
            for digits in 0..6_u32.pow(len) {
                let mut items = Vec::from_iter((0..len).map(|at| (digits / 6_u32.pow(at) % 6, at)));
                let mut expected = items.clone();
                expected.sort_by_key(|(key, _)| *key);
                by_key(&mut items, |(key, _)| *key);
                assert_eq!(items, expected);
            }
        }
    }
}
