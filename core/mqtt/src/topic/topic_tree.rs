//! A map from messages to values, ordered by topic and queried by filter: finds a subscription's retained messages.
//!
//! The tree is implicit: topics are stored in one ordered map, sorted by bytes, where every subtree is contiguous, and
//! a filter is answered by stepping from candidate to candidate (`seek.rs`). This takes no memory for inner nodes,
//! leaves nothing behind on removal, and makes each topic's name its own bookmark: a walk can stop anywhere and resume
//! later, even if topics were added or removed in between.
//!
//! **Cost of a match.** Each step looks at one stored topic that was not looked at before, at O(bytes of the topic)
//! plus one search in the map. Steps are matches plus subtrees skipped: `a/#` takes one per match, `+/a` three per
//! distinct first level at most, regardless of the deeper levels. [`TopicTree::scan`] bounds them. Nothing recurses
//! over levels.

use super::seek::{Outcome, first_candidate, step};
use alloc::collections::btree_map::{BTreeMap, Range};
use alloc::string::String;
use alloc::sync::Arc;
use bifro_core::message::Message;
use core::borrow::Borrow;
use core::cmp::Ordering;
use core::ops::Bound::{Included, Unbounded};
use core::ops::ControlFlow;

/// Orders messages by their topics alone.
#[derive(Clone, Debug)]
struct ByTopic(Arc<Message>);

impl Borrow<[u8]> for ByTopic {
    fn borrow(&self) -> &[u8] {
        self.0.topic_bytes()
    }
}

impl Ord for ByTopic {
    fn cmp(&self, other: &Self) -> Ordering {
        self.0.topic_bytes().cmp(other.0.topic_bytes())
    }
}

impl PartialOrd for ByTopic {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for ByTopic {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for ByTopic {}

/// A map that is searched by filters. Its keys are messages, one for each topic, so that a topic is stored once.
#[derive(Clone, Debug)]
pub struct TopicTree<V> {
    topics: BTreeMap<ByTopic, V>,
}

impl<V> TopicTree<V> {
    /// Number of topics.
    pub fn len(&self) -> usize {
        self.topics.len()
    }

    /// No topic at all.
    pub fn is_empty(&self) -> bool {
        self.topics.is_empty()
    }

    /// Adds a topic that the tree does not have. To replace one, remove it first: the tree would keep the old key.
    pub fn add(&mut self, key: Arc<Message>, value: V) {
        let previous = self.topics.insert(ByTopic(key), value);
        debug_assert!(previous.is_none(), "the topic is new");
    }

    /// The key and value of a topic.
    pub fn entry(&self, topic: &str) -> Option<(&Arc<Message>, &V)> {
        self.topics.get_key_value(topic.as_bytes()).map(|(key, value)| (&key.0, value))
    }

    /// The value of a topic, to change in place.
    pub fn get_mut(&mut self, topic: &str) -> Option<&mut V> {
        self.topics.get_mut(topic.as_bytes())
    }

    /// Removes a topic and returns its key and value.
    pub fn remove_entry(&mut self, topic: &str) -> Option<(Arc<Message>, V)> {
        self.topics.remove_entry(topic.as_bytes()).map(|(key, value)| (key.0, value))
    }

    /// Frees unused memory. Topics that are added in their order leave the map's nodes half empty.
    pub fn shrink_to_fit(&mut self) {
        self.topics = core::mem::take(&mut self.topics).into_iter().collect();
    }

    /// Keys and values by topic, beginning at `from`.
    pub fn entries_from(&self, from: &str) -> impl Iterator<Item = (&Arc<Message>, &V)> {
        self.range_from(from).map(|(key, value)| (&key.0, value))
    }

    /// Calls `found` for each topic that `filter` matches, in sorted order, until it breaks or `steps_max` topics are
    /// visited. Starts at the bookmark `from` (empty for the beginning), and returns the next bookmark, or `None` at
    /// the end. A topic that exists throughout is reported exactly once across all pages, despite other changes.
    pub fn scan(
        &self,
        filter: &str,
        from: &str,
        steps_max: usize,
        mut found: impl FnMut(&Arc<Message>, &V) -> ControlFlow<()>,
    ) -> Option<String> {
        let mut target = String::new();
        first_candidate(filter, &mut target);
        // The topics not looked at yet, without those that cannot match.
        let mut ahead = self.range_from(from.max(target.as_str()));
        for _ in 0..steps_max {
            let (ByTopic(key), value) = ahead.next()?;
            match step(filter, key.topic(), &mut target) {
                Outcome::Match if found(key, value).is_break() => break,
                Outcome::Match => {}
                // Often the next topic is the candidate, and no search is needed.
                Outcome::Seek
                    if ahead.clone().next().is_none_or(|(next, _)| next.0.topic_bytes() >= target.as_bytes()) => {}
                Outcome::Seek => ahead = self.range_from(&target),
                Outcome::End => return None,
            }
        }
        ahead.next().map(|(next, _)| String::from(next.0.topic()))
    }

    fn range_from(&self, from: &str) -> Range<'_, ByTopic, V> {
        self.topics.range::<[u8], _>((Included(from.as_bytes()), Unbounded))
    }
}

impl<V> Default for TopicTree<V> {
    fn default() -> Self {
        Self { topics: BTreeMap::new() }
    }
}
