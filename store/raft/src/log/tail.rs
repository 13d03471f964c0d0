//! The newest entries, in memory.

use crate::types::{Entries, Entry, Index};
use alloc::collections::VecDeque;

/// A contiguous suffix of the log. Gives the cost of any part in constant time.
#[derive(Clone, Debug, Default)]
pub(super) struct Tail {
    entries: VecDeque<Kept>,
    /// Cost of every entry that was ever dropped from the front.
    dropped: u64,
    /// The same with the entries that are here.
    total: u64,
}

#[derive(Clone, Debug)]
struct Kept {
    entry: Entry,
    /// Cost of this entry and all before it, those dropped included.
    total: u64,
}

impl Tail {
    /// The first entry here, if there is one.
    pub(super) fn first(&self) -> Option<Index> {
        self.entries.front().map(|kept| kept.entry.id.index)
    }

    /// The last entry here, if there is one.
    pub(super) fn last(&self) -> Option<Index> {
        self.entries.back().map(|kept| kept.entry.id.index)
    }

    /// Adds the entry that follows.
    pub(super) fn push(&mut self, entry: Entry) {
        self.total += entry.cost() as u64;
        self.entries.push_back(Kept { total: self.total, entry });
    }

    /// Removes every entry from `index` on.
    pub(super) fn truncate_from(&mut self, index: Index) {
        let keep = self.position(index).unwrap_or(0);
        self.entries.truncate(keep);
        self.total = self.entries.back().map_or(self.dropped, |kept| kept.total);
    }

    /// Removes the first entry.
    pub(super) fn drop_first(&mut self) {
        if let Some(kept) = self.entries.pop_front() {
            self.dropped = kept.total;
        }
    }

    /// Cost of all entries here.
    pub(super) fn cost(&self) -> usize {
        usize::try_from(self.total - self.dropped).expect("the entries are in memory")
    }

    /// The cost of the entries after `index`.
    pub(super) fn cost_after(&self, index: Index) -> usize {
        let Some(first) = self.first() else { return 0 };
        if index < first {
            return self.cost();
        }
        let before = self.position(index).and_then(|at| self.entries.get(at)).map_or(self.total, |kept| kept.total);
        usize::try_from(self.total - before).expect("the entries are in memory")
    }

    /// The entries from `first` to `last`, as many as cost no more than `bytes_max`, but at least one. `None` if
    /// `first` is not here.
    pub(super) fn slice(&self, first: Index, last: Index, bytes_max: usize) -> Option<Entries> {
        let from = self.position(first)?;
        let to = usize::try_from(last.0 + 1 - first.0).expect("the entries are in memory").saturating_add(from);
        let to = to.min(self.entries.len());
        if to <= from + 1 {
            return self.entries.get(from).filter(|_| from < to).map(|kept| Entries::inline([kept.entry.clone()]));
        }
        let before = from.checked_sub(1).map_or(self.dropped, |at| self.entries[at].total);
        let fits = |kept: &&Kept| kept.total - before <= bytes_max as u64;
        let count = self.entries.range(from..to).take_while(fits).count().max(1);
        Some(self.entries.range(from..from + count).map(|kept| kept.entry.clone()).collect())
    }

    /// Where an entry is; `None` before the first one. May be beyond the end.
    fn position(&self, index: Index) -> Option<usize> {
        let first = self.first()?;
        index.0.checked_sub(first.0).and_then(|at| usize::try_from(at).ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::ENTRY_OVERHEAD_BYTES;
    use crate::types::{EntryKind, LogId};
    use alloc::vec::Vec;

    fn entry(index: u64, bytes: usize) -> Entry {
        Entry { id: LogId::new(1, index), kind: EntryKind::Data(alloc::vec![0; bytes].into()) }
    }

    fn tail() -> Tail {
        let mut tail = Tail::default();
        (4..=8).for_each(|index| tail.push(entry(index, 100)));
        tail
    }

    fn indexes(entries: Option<Entries>) -> Option<Vec<u64>> {
        entries.map(|entries| entries.iter().map(|entry| entry.id.index.0).collect())
    }

    #[test]
    fn a_slice_stops_at_its_bytes_but_has_one_entry() {
        let each = 100 + ENTRY_OVERHEAD_BYTES;
        assert_eq!(indexes(tail().slice(Index(5), Index(8), 2 * each)), Some(alloc::vec![5, 6]));
        assert_eq!(indexes(tail().slice(Index(5), Index(8), 1)), Some(alloc::vec![5]));
        assert_eq!(indexes(tail().slice(Index(5), Index(6), usize::MAX)), Some(alloc::vec![5, 6]));
        assert_eq!(indexes(tail().slice(Index(3), Index(6), usize::MAX)), None);
        assert_eq!(indexes(tail().slice(Index(9), Index(9), usize::MAX)), None);
    }

    #[test]
    fn costs_survive_dropping_and_truncating() {
        let each = 100 + ENTRY_OVERHEAD_BYTES;
        let mut tail = tail();
        assert_eq!((tail.cost(), tail.cost_after(Index(6))), (5 * each, 2 * each));
        tail.drop_first();
        tail.truncate_from(Index(8));
        assert_eq!((tail.cost(), tail.cost_after(Index(0)), tail.cost_after(Index(7))), (3 * each, 3 * each, 0));
        tail.truncate_from(Index(0));
        assert_eq!((tail.cost(), tail.first()), (0, None));
        tail.push(entry(9, 100));
        assert_eq!(tail.cost(), each);
    }
}
