//! Which groups have a QoS 2 publish that may have been tried before, as the publisher's node knows it, and who may have noted that.
//!
//! ```text
//! Known ──offered to groups──► Unknown ──tried again──► Asking ──all have answered──► Known: the groups found have it, the others are offered it
//!                                                       ▲    │
//!                                                       └────┘ an answer was lost: asked once more
//! ```
//! Whoever has died cannot answer. What its ranges have noted others know; of connections without an inbox the publisher's own inbox knows that they were about to be given it ([`Given`]). Such a
//! group has it: whether the connection had received it is not known any more, and nobody else may [MQTT5-4.8.2-5].

use crate::ids::{NodeIdx, RangeIdx};
use crate::origins::group_id;
use crate::ports::{Given, GroupMatch, Origin};
use alloc::vec::Vec;

/// Which groups have a QoS 2 publish?
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Inquiry {
    /// Whose it is; tries up to this one are over.
    pub origin: Origin,
    /// See [`content_of`](crate::delivered::content_of).
    pub content: u64,
}

/// Who was given a publish, and may have noted it.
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
    /// Nothing.
    Unknown,
    /// Being asked for.
    Asking {
        /// These do, by the answers so far.
        found: Vec<u64>,
        /// Processes that are asked themselves, by their nonces.
        asked: Vec<u64>,
    },
    /// These do, and no others.
    Known(Vec<u64>),
}

impl Groups {
    /// Of a publish that was offered to none.
    pub const NONE: Self = Self::Known(Vec::new());

    /// Of one whose client may have sent it before, or not.
    #[must_use]
    pub const fn of(is_repeated: bool) -> Self {
        if is_repeated { Self::Unknown } else { Self::NONE }
    }

    /// Everybody is being asked, these processes among them.
    #[must_use]
    pub const fn asking(asked: Vec<u64>) -> Self {
        Self::Asking { found: Vec::new(), asked }
    }

    /// Whether a group is known to have it.
    #[must_use]
    pub fn include(&self, group: &GroupMatch) -> bool {
        matches!(self, Self::Known(found) if found.contains(&group_id(&group.filter, &group.group)))
    }

    /// Somebody has answered that these do.
    pub fn add_found(&mut self, groups: &[u64]) {
        if let Self::Asking { found, .. } = self {
            found.extend(groups);
        }
    }

    /// The publisher's inbox has answered that these were about to have it.
    pub fn add_given(&mut self, given: &[Given]) {
        if let Self::Asking { found, asked } = self {
            found.extend(given.iter().filter(|given| !asked.contains(&given.nonce)).map(|given| given.group));
        }
    }

    /// All have answered. False: nobody was asked.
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
        groups.add_given(&[Given { group: 1, nonce: 7 }, Given { group: 2, nonce: 8 }]);
        assert!(groups.finish());
        assert_eq!(groups, Groups::Known(alloc::vec![2]));
    }
}
