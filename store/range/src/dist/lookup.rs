//! The questions and answers of a lookup, and how the answers of several sections become one.

use super::summaries::Summary;
use alloc::boxed::Box;
use alloc::rc::Rc;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::ids::{ReqId, ShardId};
use bifro_core::ports::{GroupMatch, Matches};
use bifro_mqtt::topic::filter_matches;
use smallvec::SmallVec;

/// Requests that one lookup serves.
pub type WaitingRequests = SmallVec<[ReqId; 1]>;

/// Questions that the caller must send, each to its section.
pub type Questions = SmallVec<[(ShardId, Question); 1]>;

/// Asks a section for its receivers of a topic.
#[derive(Debug)]
pub struct Question {
    pub(super) topic: Arc<str>,
    /// It goes to the section of the topic. Only that one answers for the filters that every section has.
    pub(super) is_first: bool,
    /// The lengths of the topic's prefixes whose summaries are wanted too.
    pub(super) prefixes: Vec<usize>,
}

impl Question {
    /// For the section of the topic.
    pub(super) fn first(topic: &Arc<str>) -> Self {
        Self { topic: topic.clone(), is_first: true, prefixes: Vec::new() }
    }

    /// For the owner of a prefix, or for an overflow shard.
    pub(super) fn further(topic: &Arc<str>) -> Self {
        Self { is_first: false, ..Self::first(topic) }
    }
}

/// A section's answer to a [`Question`].
#[derive(Debug)]
pub struct Answer {
    pub(super) topic: Arc<str>,
    pub(super) matches: Matches,
    /// Sections that keep further receivers of a crowded filter.
    pub(super) overflows: Vec<ShardId>,
    /// By the length of the prefix.
    pub(super) summaries: Vec<(usize, Summary)>,
}

impl Answer {
    /// The answer of a section without routes to a question without prefixes.
    pub fn empty(topic: Arc<str>) -> Self {
        Self { topic, matches: Matches::default(), overflows: Vec::new(), summaries: Vec::new() }
    }
}

/// The state of a lookup after an answer.
#[derive(Debug)]
pub enum Progress {
    /// More answers are needed. There may be new questions.
    Open(Questions),
    /// All sections have answered.
    Done {
        /// The receivers of the topic.
        matches: Rc<Matches>,
        /// The requests that get them.
        waiting: WaitingRequests,
        /// Requests that came after the lookup was outdated. The caller must ask for them again, with this topic.
        late: Option<(Arc<str>, WaitingRequests)>,
    },
}

/// A lookup that has more than one source.
#[derive(Debug)]
pub(super) struct Parts {
    asked: SmallVec<[ShardId; 8]>,
    awaited: usize,
    pub(super) merged: Matches,
    /// See [`Progress::Done`].
    pub(super) late: WaitingRequests,
}

impl Parts {
    pub(super) fn new(asked: impl Iterator<Item = ShardId>, merged: Matches) -> Self {
        let asked: SmallVec<_> = asked.collect();
        Self { awaited: asked.len(), asked, merged, late: WaitingRequests::new() }
    }

    /// Takes one section's answer. Returns the questions for the overflow shards that were not asked yet.
    pub(super) fn add(&mut self, topic: &Arc<str>, matches: &Matches, overflows: &[ShardId]) -> Questions {
        merge(&mut self.merged, matches);
        let mut questions = Questions::new();
        for &overflow in overflows {
            if !self.asked.contains(&overflow) {
                self.asked.push(overflow);
                questions.push((overflow, Question::further(topic)));
            }
        }
        self.awaited = self.awaited + questions.len() - 1;
        questions
    }

    pub(super) const fn is_complete(&self) -> bool {
        self.awaited == 0
    }
}

/// Adds the receivers of those filters of a summary that match `topic`.
pub(super) fn merge_matching(into: &mut Matches, filters: &[(Box<str>, Matches)], topic: &str) {
    filters.iter().filter(|(filter, _)| filter_matches(filter, topic)).for_each(|(_, matches)| merge(into, matches));
}

/// Adds the receivers that `into` lacks. The order of the result does not depend on the order of the answers.
fn merge(into: &mut Matches, Matches { live, inboxes, nodes, groups }: &Matches) {
    merge_places(&mut into.live, live);
    merge_places(&mut into.inboxes, inboxes);
    into.nodes.extend(nodes);
    into.nodes.sort_unstable();
    into.nodes.dedup();
    into.groups.extend(groups.iter().cloned());
    into.groups.sort_by(|one, other| identity(one).cmp(&identity(other)));
    into.groups.dedup_by(|one, other| identity(one) == identity(other));
}

fn identity(group: &GroupMatch) -> (&str, &str, bool) {
    (&group.filter, &group.group.name, group.group.ordered)
}

/// Merges sorted places by their shard or range.
fn merge_places<H: Copy + Ord, P: Copy + Ord>(into: &mut Vec<(H, Arc<[P]>)>, other: &[(H, Arc<[P]>)]) {
    for (home, places) in other {
        match into.binary_search_by_key(home, |(home, _)| *home) {
            Ok(at) => {
                let mut both = [&*into[at].1, places].concat();
                // The stable sort merges the two sorted runs.
                both.sort();
                both.dedup();
                into[at].1 = both.into();
            }
            Err(at) => into.insert(at, (*home, places.clone())),
        }
    }
}
