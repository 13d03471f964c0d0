//! Answers match requests in the order in which they were made.
//!
//! Two topics are looked up in different partitions, and either may finish first. Messages are routed when their
//! answer comes, so without this order one client's messages to new topics would overtake each other.

use bifro_core::ids::ReqId;
use bifro_core::ports::{Completion, Matches};
use std::collections::BTreeMap;
use std::rc::Rc;

/// A finished lookup that waits for earlier ones.
#[derive(Debug)]
struct Finished {
    matches: Rc<Matches>,
    /// [`Answers::invalidations`] when it finished; none if it was outdated already.
    current_at: Option<u64>,
}

/// The open match requests of one shard. Their ids rise.
#[derive(Debug, Default)]
pub(super) struct Answers {
    open: BTreeMap<ReqId, Option<Finished>>,
    /// Invalidations of the cache so far. Any of them may concern an answer that waits here.
    invalidations: u64,
}

impl Answers {
    pub(super) fn expect(&mut self, req: ReqId) {
        self.open.insert(req, None);
    }

    pub(super) const fn count_invalidation(&mut self) {
        self.invalidations += 1;
    }

    pub(super) fn finish(&mut self, req: ReqId, matches: Rc<Matches>, is_outdated: bool) {
        self.open.insert(req, Some(Finished { matches, current_at: (!is_outdated).then_some(self.invalidations) }));
    }

    /// The answer to the oldest request, if it has one.
    pub(super) fn pop(&mut self) -> Option<Completion> {
        let mut oldest = self.open.first_entry()?;
        let Finished { matches, current_at } = oldest.get_mut().take()?;
        let (req, _) = oldest.remove_entry();
        Some(Completion::Matched { req, matches, is_outdated: current_at != Some(self.invalidations) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(answers: &mut Answers) -> Vec<(u64, bool)> {
        let describe = |completion| match completion {
            Completion::Matched { req, is_outdated, .. } => (req.0, is_outdated),
            other => panic!("not an answer: {other:?}"),
        };
        std::iter::from_fn(|| answers.pop()).map(describe).collect()
    }

    #[test]
    fn answers_keep_the_order_of_requests_and_an_invalidation_outdates_those_that_wait() {
        let mut answers = Answers::default();
        (1..=4).for_each(|req| answers.expect(ReqId(req)));
        answers.finish(ReqId(3), Rc::default(), false);
        answers.count_invalidation();
        answers.finish(ReqId(2), Rc::default(), false);
        assert_eq!(answered(&mut answers), []);
        answers.finish(ReqId(1), Rc::default(), true);
        assert_eq!(answered(&mut answers), [(1, true), (2, false), (3, true)]);
    }
}
