//! A queue with one lane for each tenant. The lanes are served in turn, and each keeps its order.

use alloc::collections::VecDeque;
use core::hash::Hash;
use hashbrown::HashMap;

/// Items of type `T`, for tenants that `K` identifies.
#[derive(Debug)]
pub struct Lanes<K, T> {
    /// No lane is empty.
    lanes: HashMap<K, VecDeque<T>>,
    order: VecDeque<K>,
}

impl<K, T> Default for Lanes<K, T> {
    fn default() -> Self {
        Self { lanes: HashMap::new(), order: VecDeque::new() }
    }
}

impl<K: Clone + Eq + Hash, T> Lanes<K, T> {
    /// Whether nothing waits.
    pub fn is_empty(&self) -> bool {
        self.order.is_empty()
    }

    /// Whether something of this tenant waits.
    pub fn has(&self, tenant: K) -> bool {
        self.lanes.contains_key(&tenant)
    }

    fn lane(&mut self, tenant: K) -> &mut VecDeque<T> {
        self.lanes.entry(tenant).or_insert_with_key(|tenant| {
            self.order.push_back(tenant.clone());
            VecDeque::new()
        })
    }

    /// Appends an item to its lane.
    pub fn push(&mut self, tenant: K, item: T) {
        self.lane(tenant).push_back(item);
    }

    /// Returns an item to the head of its lane. The other lanes still come first.
    pub fn put_back(&mut self, tenant: K, item: T) {
        self.lane(tenant).push_front(item);
    }

    /// Takes the first item of the next lane.
    pub fn pop(&mut self) -> Option<T> {
        let tenant = self.order.pop_front()?;
        let lane = self.lanes.get_mut(&tenant)?;
        let item = lane.pop_front();
        if lane.is_empty() {
            self.lanes.remove(&tenant);
        } else {
            self.order.push_back(tenant);
        }
        item
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;

    #[test]
    fn a_long_lane_does_not_delay_a_short_one() {
        let (mut lanes, loud, quiet) = (Lanes::default(), 1, 2);
        ["a", "b", "c"].into_iter().for_each(|item| lanes.push(loud, item));
        lanes.push(quiet, "x");
        assert_eq!(lanes.pop(), Some("a"));
        lanes.put_back(loud, "rest of a");
        assert_eq!(Vec::from_iter(core::iter::from_fn(|| lanes.pop())), ["x", "rest of a", "b", "c"]);
        assert!(lanes.is_empty() && !lanes.has(loud));
    }
}
