//! Tracks, on the publisher's node, which shared groups already have a QoS 2 publish that is being retried.
//!
//! ```text
//! Known ──offered to groups──► Unknown ──retried──► Asking ──all have answered──► Known
//!                                                   ▲    │
//!                                                   └────┘ an answer was lost
//! ```
//! The retry is offered only to the groups that the inquiry did not find.
//!
//! A dead node cannot answer. Its ranges' notes survive on other replicas. For its connections without an inbox, the
//! publisher's inbox has recorded the intent to deliver ([`Given`]). Such a group counts as having the publish: the
//! member may have received it, so no other member may [MQTT5-4.8.2-5].

use crate::ids::{NodeIdx, RangeIdx};
use crate::origins::group_id;
use crate::ports::{Given, GroupMatch, Origin};
use alloc::vec::Vec;

/// A request for the groups that have a QoS 2 publish.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inquiry {
    /// The publish. Attempts up to and including this one are fenced off.
    pub origin: Origin,
    /// See [`content_of`](crate::delivered::content_of).
    pub content: u64,
}

/// A receiver that was sent a publish, and may have recorded it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// Connections of this node.
    Live,
    /// Inboxes of a range.
    Range(RangeIdx),
    /// Another node's connections.
    Node(NodeIdx),
}

/// What is known of the groups that have a publish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Groups {
    /// Any group may have the publish.
    Unknown,
    /// An inquiry is in progress.
    Asking {
        /// The groups reported so far.
        found: Vec<u64>,
        /// The nonces of the processes that are queried directly.
        asked: Vec<u64>,
    },
    /// Exactly these groups have the publish.
    Known(Vec<u64>),
}

impl Groups {
    /// The state of a publish that was not offered to any group.
    pub const NONE: Self = Self::Known(Vec::new());

    /// The initial state. `is_repeated` means that the client may have sent the publish before.
    #[must_use]
    pub const fn of(is_repeated: bool) -> Self {
        if is_repeated { Self::Unknown } else { Self::NONE }
    }

    /// Starts an inquiry that includes the processes in `asked`.
    #[must_use]
    pub const fn asking(asked: Vec<u64>) -> Self {
        Self::Asking { found: Vec::new(), asked }
    }

    /// Whether a group is known to have the publish.
    #[must_use]
    pub fn include(&self, group: &GroupMatch) -> bool {
        matches!(self, Self::Known(found) if found.contains(&group_id(&group.filter, &group.group)))
    }

    /// Adds the groups from one response.
    pub fn add_found(&mut self, groups: &[u64]) {
        if let Self::Asking { found, .. } = self {
            found.extend(groups);
        }
    }

    /// Adds an intended delivery, unless its process is queried directly. Returns whether it was added.
    pub fn add_given(&mut self, given: Given) -> bool {
        let Self::Asking { found, asked } = self else { return false };
        let is_assumed = !asked.contains(&given.nonce);
        found.extend(is_assumed.then_some(given.group));
        is_assumed
    }

    /// A response is missing, so an inquiry in progress says nothing.
    pub fn abandon(&mut self) {
        if matches!(self, Self::Asking { .. }) {
            *self = Self::Unknown;
        }
    }

    /// Ends the inquiry after the last response. Returns false if none was in progress.
    pub fn finish(&mut self) -> bool {
        let Self::Asking { found, .. } = self else { return false };
        *self = Self::Known(core::mem::take(found));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ports::GroupName;

    #[test]
    fn groups_have_a_publish_if_somebody_says_so_and_all_have_answered() {
        let group = |name: &str| GroupMatch {
            group: GroupName { name: name.into(), ordered: false },
            filter: "t".into(),
            members: Vec::new(),
            away: Vec::new(),
        };
        let id = |of: &GroupMatch| group_id(&of.filter, &of.group);
        let mut groups = Groups::of(true);
        groups.add_found(&[id(&group("a"))]);
        assert_eq!((groups.finish(), &groups), (false, &Groups::Unknown), "nobody was asked");
        groups = Groups::asking(Vec::new());
        groups.add_found(&[id(&group("a"))]);
        assert!(!groups.include(&group("a")), "another may say so, too");
        assert!(groups.finish() && groups.include(&group("a")) && !groups.include(&group("b")));
        assert!(!groups.finish() && !Groups::of(false).include(&group("a")));
    }

    #[test]
    fn members_that_are_there_are_counted_without_those_that_are_away() {
        let group = GroupName { name: "g".into(), ordered: false };
        let group = GroupMatch { group, filter: "t".into(), members: Vec::new(), away: alloc::vec![0, 3, 4, 7] };
        assert_eq!([0, 1, 2, 3, 4].map(|nth| group.nth_there(nth)), [1, 2, 5, 6, 8]);
        assert_eq!([0, 1, 4, 5].map(|at| group.is_away(at)), [true, false, true, false]);
    }

    #[test]
    fn a_group_has_a_publish_if_whoever_was_to_give_it_to_a_member_cannot_be_asked() {
        let mut groups = Groups::asking(alloc::vec![7]);
        for (group, nonce) in [(1, 7), (2, 8)] {
            groups.add_given(Given { group, nonce });
        }
        assert!(groups.finish());
        assert_eq!(groups, Groups::Known(alloc::vec![2]));
    }
}
