//! Finds a tenant's topics by one of their levels, so that a search for `dev/+/alarm` skips the other topics in `dev`.
//!
//! An index costs memory, and most filters need none. So a level gets one only when a search has visited topics in
//! vain. It is built in steps, and stays for as long as the tenant has topics in the range.

use super::{Metadata, RetainTable, TenantRetained};
use crate::limits::{RETAINED_FIND_STEPS_MAX, RETAINED_LEVELS_INDEXED_MAX};
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bifro_core::ids::{TenantIdx, keyed_hash};
use bifro_core::message::Message;
use core::ops::ControlFlow;

/// Topics that a search visits in a row before it asks the indexes again.
const RUN_STEPS: usize = 16;
/// The memory of an entry, besides the text of its topic.
const ENTRY_BYTES: u64 = 48;

/// The topics that have a level, by the hash of that level. A collision only causes a needless visit.
#[derive(Debug)]
struct Index {
    level: usize,
    topics: BTreeSet<(u32, Box<str>)>,
    /// Until it is complete: the topic at which its building goes on.
    unbuilt: Option<Box<str>>,
}

fn hash(level: &str) -> u32 {
    keyed_hash(0, &[level.as_bytes()]) as u32
}

impl Index {
    /// Returns the change of its memory.
    fn set(&mut self, topic: &str, is_there: bool) -> i64 {
        let Some(entry) = topic.split('/').nth(self.level).map(|level| (hash(level), topic.into())) else { return 0 };
        let bytes = (ENTRY_BYTES + topic.len() as u64) as i64;
        match is_there {
            true => bytes * i64::from(self.topics.insert(entry)),
            false => -bytes * i64::from(self.topics.remove(&entry)),
        }
    }

    /// The first topic from `from` on that may have this text as the level.
    fn seek(&self, text: &str, from: &str) -> Option<&str> {
        let hash = hash(text);
        self.topics.range((hash, from.into())..).next().filter(|(found, _)| *found == hash).map(|(_, topic)| &**topic)
    }
}

/// The indexes of one tenant in one range.
#[derive(Debug, Default)]
pub(super) struct Levels(Vec<Index>);

impl Levels {
    /// Follows a topic that has come or gone. `bytes` is the memory of all indexes of the range.
    pub(super) fn follow(&mut self, topic: &str, is_there: bool, bytes: &mut u64) {
        for index in &mut self.0 {
            *bytes = bytes.saturating_add_signed(index.set(topic, is_there));
        }
    }

    fn of(&self, level: usize) -> Option<&Index> {
        self.0.iter().find(|index| index.level == level)
    }
}

/// The levels of a filter that have text and follow a wildcard.
fn named_levels(filter: &str) -> impl Iterator<Item = (usize, &str)> {
    filter.split('/').enumerate().skip_while(|(_, text)| *text != "+").filter(|(_, text)| !matches!(*text, "+" | "#"))
}

impl TenantRetained {
    /// Calls `found` for the topics that match, from `from` on, until it breaks. Returns where to go on if the steps of
    /// one call do not suffice, and whether another index would have helped.
    pub(super) fn scan(
        &self,
        filter: &str,
        from: &str,
        mut found: impl FnMut(&Arc<Message>, &Metadata) -> ControlFlow<()>,
    ) -> (Option<String>, bool) {
        if named_levels(filter).next().is_none() {
            return (self.topics.scan(filter, from, RETAINED_FIND_STEPS_MAX, found), false);
        }
        let (mut from, mut was_in_vain) = (String::from(from), false);
        for _ in 0..RETAINED_FIND_STEPS_MAX / RUN_STEPS {
            for (level, text) in named_levels(filter) {
                if let Some(index) = self.levels.of(level).filter(|index| index.unbuilt.is_none()) {
                    let Some(next) = index.seek(text, &from) else { return (None, was_in_vain) };
                    from = next.into();
                }
            }
            let mut flow = None;
            let next = self.topics.scan(filter, &from, RUN_STEPS, |topic, it| *flow.insert(found(topic, it)));
            was_in_vain |= flow.is_none() && next.is_some();
            match next {
                Some(next) if flow != Some(ControlFlow::Break(())) => from = next,
                next => return (next, was_in_vain),
            }
        }
        (Some(from), was_in_vain)
    }
}

impl RetainTable {
    /// Begins an index for the next level of a filter that has none, unless one is being built.
    pub(super) fn add_index(&mut self, tenant: TenantIdx, filter: &str) {
        let Some(TenantRetained { levels, .. }) = self.tenants.get_mut(&tenant) else { return };
        let may_add = levels.0.len() < RETAINED_LEVELS_INDEXED_MAX && !self.indexing.contains(&tenant);
        if let Some((level, _)) = named_levels(filter).find(|(level, _)| may_add && levels.of(*level).is_none()) {
            levels.0.push(Index { level, topics: BTreeSet::new(), unbuilt: Some("".into()) });
            self.indexing.push(tenant);
        }
    }

    /// Takes one step of building an index.
    pub(super) fn build_index(&mut self) {
        let Some(tenant) = self.indexing.last() else { return };
        if let Some(TenantRetained { topics, levels, .. }) = self.tenants.get_mut(tenant)
            && let Some(index) = levels.0.last_mut()
            && let Some(from) = index.unbuilt.take()
        {
            let mut rest = topics.entries_from(&from).map(|(message, _)| message.topic());
            let added = rest.by_ref().take(RETAINED_FIND_STEPS_MAX / 4).map(|topic| index.set(topic, true)).sum();
            self.index_bytes = self.index_bytes.saturating_add_signed(added);
            index.unbuilt = rest.next().map(Box::from);
            if index.unbuilt.is_some() {
                return;
            }
        }
        self.indexing.pop();
    }
}
