//! Which indexes each group's log holds, as of what is written and what is being merged.

use super::batch::GroupId;
use hashbrown::HashMap;

/// A group's log. The default means the same as no log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Span {
    /// First index; meaningless if empty.
    first: u64,
    /// One past the last index; `first` if empty.
    end: u64,
    /// The first index of a refused append: nothing beyond may be appended before it.
    refused: Option<u64>,
}

/// The spans, with an undo list for the write in progress.
#[derive(Debug, Default)]
pub(super) struct Spans {
    groups: HashMap<GroupId, Span>,
    /// What each change has replaced, oldest first.
    before: Vec<(GroupId, Span)>,
}

impl Spans {
    /// At recovery: the group holds `first..end`.
    pub(super) fn recovered(&mut self, group: GroupId, first: u64, end: u64) {
        self.groups.insert(group, Span { first, end, refused: None });
    }

    /// Whether an append joins or replaces what is there. It must not begin beyond the end, or in what was compacted.
    pub(super) fn fits(&self, group: GroupId, from: u64) -> bool {
        let Some(span) = self.groups.get(&group) else { return true };
        let beyond_refused = span.refused.is_some_and(|refused| from > refused);
        let outside = span.first < span.end && !(span.first..=span.end).contains(&from);
        !beyond_refused && !outside
    }

    fn change(&mut self, group: GroupId) -> &mut Span {
        let span = self.groups.entry(group).or_default();
        self.before.push((group, *span));
        span
    }

    pub(super) fn append(&mut self, group: GroupId, from: u64, count: u64) {
        let span = self.change(group);
        let first = if span.first < span.end { span.first } else { from };
        *span = Span { first, end: from + count, refused: None };
    }

    pub(super) fn refuse(&mut self, group: GroupId, from: u64) {
        let span = self.change(group);
        span.refused = Some(span.refused.map_or(from, |refused| refused.min(from)));
    }

    pub(super) fn compact(&mut self, group: GroupId, first_kept: u64) {
        let span = self.change(group);
        span.first = span.first.max(first_kept.min(span.end));
        // A log that is compacted beyond a refused append begins again, after an installed snapshot.
        span.refused = span.refused.filter(|refused| *refused >= first_kept);
    }

    pub(super) fn delete(&mut self, group: GroupId) {
        self.before.extend(self.groups.remove(&group).map(|span| (group, span)));
    }

    /// The write succeeded.
    pub(super) fn commit(&mut self) {
        self.before.clear();
    }

    /// The write failed, or is built again.
    pub(super) fn roll_back(&mut self) {
        self.groups.extend(self.before.drain(..).rev());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(7);

    fn spans(first: u64, end: u64) -> Spans {
        let mut spans = Spans::default();
        spans.recovered(GROUP, first, end);
        spans
    }

    #[test]
    fn an_append_joins_or_replaces_but_leaves_no_hole() {
        let spans = spans(5, 9);
        assert_eq!([4, 5, 8, 9, 10].map(|from| spans.fits(GROUP, from)), [false, true, true, true, false]);
    }

    #[test]
    fn after_a_refusal_only_the_refused_append_or_an_earlier_one_fits() {
        let mut spans = Spans::default();
        spans.refuse(GROUP, 11);
        assert!(!spans.fits(GROUP, 12));
        assert!(spans.fits(GROUP, 11));
        spans.append(GROUP, 11, 2);
        spans.commit();
        assert!(spans.fits(GROUP, 13));
    }

    #[test]
    fn a_log_compacted_beyond_its_end_begins_anywhere() {
        let mut spans = spans(1, 4);
        spans.compact(GROUP, 100);
        assert!(spans.fits(GROUP, 100));
        spans.append(GROUP, 100, 1);
        spans.delete(GROUP);
        spans.roll_back();
        assert!(!spans.fits(GROUP, 100), "the write failed");
    }
}
