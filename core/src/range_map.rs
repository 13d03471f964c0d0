//! A map from [`RangeId`] to what a shard has for that range. A lookup is an index, and iteration follows the ids.

use crate::ids::RangeId;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::Index;

/// Its memory follows the highest kind and number in it. So insert only ranges that exist.
#[derive(Debug)]
pub struct RangeMap<T> {
    kinds: Vec<Vec<Option<Box<T>>>>,
    len: usize,
}

impl<T> Default for RangeMap<T> {
    fn default() -> Self {
        Self { kinds: Vec::new(), len: 0 }
    }
}

fn place(id: RangeId) -> (usize, usize) {
    let [kind, nth] = <[u32; 2]>::from(id);
    (kind as usize, nth as usize)
}

fn id(kind: usize, nth: usize) -> RangeId {
    [kind as u32, nth as u32].into()
}

impl<T> RangeMap<T> {
    /// The number of ranges.
    pub const fn len(&self) -> usize {
        self.len
    }

    /// Whether it has no range.
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The value of a range. Any id may be asked for.
    #[inline]
    pub fn get(&self, range: &RangeId) -> Option<&T> {
        let (kind, nth) = place(*range);
        self.kinds.get(kind)?.get(nth)?.as_deref()
    }

    /// As [`Self::get`].
    #[inline]
    pub fn get_mut(&mut self, range: &RangeId) -> Option<&mut T> {
        let (kind, nth) = place(*range);
        self.kinds.get_mut(kind)?.get_mut(nth)?.as_deref_mut()
    }

    /// Returns the value that it replaces.
    pub fn insert(&mut self, range: RangeId, value: T) -> Option<T> {
        let (kind, nth) = place(range);
        self.kinds.resize_with(self.kinds.len().max(kind + 1), Vec::new);
        let values = &mut self.kinds[kind];
        values.resize_with(values.len().max(nth + 1), || None);
        let before = values[nth].replace(Box::new(value));
        self.len += usize::from(before.is_none());
        before.map(|value| *value)
    }

    /// Returns the value that it had.
    pub fn remove(&mut self, range: &RangeId) -> Option<T> {
        let (kind, nth) = place(*range);
        let value = self.kinds.get_mut(kind)?.get_mut(nth)?.take()?;
        self.len -= 1;
        Some(*value)
    }

    /// All ranges with their values, ascending.
    pub fn iter(&self) -> impl Iterator<Item = (RangeId, &T)> {
        self.kinds.iter().enumerate().flat_map(|(kind, values)| {
            values.iter().enumerate().filter_map(move |(nth, value)| Some((id(kind, nth), value.as_deref()?)))
        })
    }

    /// As [`Self::iter`].
    pub fn iter_mut(&mut self) -> impl Iterator<Item = (RangeId, &mut T)> {
        self.kinds.iter_mut().enumerate().flat_map(|(kind, values)| {
            values.iter_mut().enumerate().filter_map(move |(nth, value)| Some((id(kind, nth), value.as_deref_mut()?)))
        })
    }

    /// The values of [`Self::iter`].
    pub fn values(&self) -> impl Iterator<Item = &T> {
        self.iter().map(|(_, value)| value)
    }
}

impl<T> Index<&RangeId> for RangeMap<T> {
    type Output = T;

    fn index(&self, range: &RangeId) -> &T {
        self.get(range).expect("the range is here")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{RangeIdx, RangeKind};

    #[test]
    fn ranges_come_in_the_order_of_their_ids_and_any_id_may_be_asked_for() {
        let ids = [(RangeKind::Retain, 0), (RangeKind::Inbox, 255), (RangeKind::Inbox, 3)];
        let [retain, last, first] = ids.map(|(kind, nth)| RangeId::of(kind, RangeIdx(nth)));
        let mut map = RangeMap::default();
        assert_eq!([retain, last, first, last].map(|id| map.insert(id, id.0)), [None, None, None, Some(last.0)]);
        assert_eq!(
            Vec::from_iter(map.iter().map(|(id, value)| (id, *value))),
            [first, last, retain].map(|id| (id, id.0))
        );
        assert_eq!([last, last, RangeId(u64::MAX)].map(|id| map.remove(&id)), [Some(last.0), None, None]);
        assert_eq!((map.len(), map.get(&last), map.get(&RangeId(u64::MAX))), (2, None, None));
    }
}
