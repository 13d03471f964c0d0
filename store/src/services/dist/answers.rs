//! Answers match requests in the order in which they were made.
//!
//! Two topics are looked up in different sections, and either may finish first. Messages are routed when their
//! answer comes, so without this order one client's messages to new topics would overtake each other.

use bifro_core::ids::ReqId;
use bifro_core::ports::{Completion, Matches};
use std::collections::BTreeMap;
use std::rc::Rc;

/// The open match requests of one shard. Their ids rise.
#[derive(Debug, Default)]
pub(super) struct Answers {
    open: BTreeMap<ReqId, Option<Rc<Matches>>>,
}

impl Answers {
    pub(super) fn expect(&mut self, req: ReqId) {
        self.open.insert(req, None);
    }

    pub(super) fn finish(&mut self, req: ReqId, matches: Rc<Matches>) {
        self.open.insert(req, Some(matches));
    }

    /// The answer to the oldest request, if it has one.
    pub(super) fn pop(&mut self) -> Option<Completion> {
        let mut oldest = self.open.first_entry()?;
        let matches = oldest.get_mut().take()?;
        let (req, _) = oldest.remove_entry();
        Some(Completion::Matched { req, matches })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answered(answers: &mut Answers) -> Vec<u64> {
        let describe = |completion| match completion {
            Completion::Matched { req, .. } => req.0,
            other => panic!("not an answer: {other:?}"),
        };
        std::iter::from_fn(|| answers.pop()).map(describe).collect()
    }

    #[test]
    fn answers_keep_the_order_of_requests() {
        let mut answers = Answers::default();
        (1..=4).for_each(|req| answers.expect(ReqId(req)));
        answers.finish(ReqId(3), Rc::default());
        answers.finish(ReqId(2), Rc::default());
        assert_eq!(answered(&mut answers), [0; 0]);
        answers.finish(ReqId(1), Rc::default());
        assert_eq!(answered(&mut answers), [1, 2, 3]);
    }
}
