//! The most recent events, numbered, within a number of bytes.

use std::collections::VecDeque;

/// Bytes that a ring holds at most: some 30,000 events of presence.
const BYTES_MAX: usize = 16 << 20;

/// Numbers may have gaps, where events were dropped before they got here.
#[derive(Debug)]
pub(super) struct Ring<T> {
    /// Number, bytes and item.
    items: VecDeque<(u64, usize, T)>,
    bytes: usize,
    next: u64,
}

impl<T> Default for Ring<T> {
    fn default() -> Self {
        Self { items: VecDeque::new(), bytes: 0, next: 0 }
    }
}

impl<T> Ring<T> {
    /// The number of the next item.
    pub(super) const fn end(&self) -> u64 {
        self.next
    }

    pub(super) const fn skip(&mut self, count: u64) {
        self.next += count;
    }

    pub(super) fn push(&mut self, item: T, bytes: usize) {
        self.items.push_back((self.next, bytes, item));
        (self.next, self.bytes) = (self.next + 1, self.bytes + bytes);
        while self.bytes > BYTES_MAX {
            let (_, bytes, _) = self.items.pop_front().expect("only items have bytes");
            self.bytes -= bytes;
        }
    }

    /// Items from the number `from` on, until they have `bytes_max`; how many are missing among them; and the number
    /// at which to go on.
    pub(super) fn read(&self, from: u64, bytes_max: usize) -> (Vec<&T>, u64, u64) {
        let (mut items, mut bytes, mut end) = (Vec::new(), 0, self.next);
        for (number, size, item) in self.items.range(self.items.partition_point(|(number, ..)| *number < from)..) {
            if bytes >= bytes_max {
                end = *number;
                break;
            }
            items.push(item);
            bytes += size;
        }
        let missing = end.saturating_sub(from) - items.len() as u64;
        (items, missing, end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_learns_how_many_items_were_skipped_or_pushed_out() {
        let mut ring = Ring::default();
        ring.push('a', BYTES_MAX - 1);
        ring.push('b', 1);
        ring.skip(3);
        assert_eq!(ring.read(0, 1), (vec![&'a'], 0, 1));
        assert_eq!(ring.read(1, 1), (vec![&'b'], 3, 5));
        ring.push('c', 1);
        assert_eq!(ring.read(0, 9), (vec![&'b', &'c'], 4, 6));
        assert_eq!(ring.read(99, 9), (vec![], 0, 6));
    }
}
