//! A QoS 2 message reaches at most one member of a shared group, despite crashes and retries. It may be redelivered in
//! the same session under the same packet identifier. An acknowledged message reaches a member if all members have
//! sessions and one of them subscribed before it was published.

use super::super::messages::{ConnId, Mark, SESSIONS, is_for};
use crate::queue::Moment;
use std::collections::{BTreeMap, BTreeSet};

/// The member that received a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Member {
    /// A session and the packet identifier used.
    Session(usize, u16),
    Conn(ConnId),
}

/// Checks the guarantees for shared groups.
#[derive(Debug, Default)]
pub(crate) struct Groups {
    /// The recipient of each QoS 2 message, by the group's filter.
    had: BTreeMap<(usize, Mark), Member>,
    /// When the [`SESSIONS`] group got its first member.
    since: Option<Moment>,
    /// Messages that this group has yet to receive.
    owed: BTreeSet<Mark>,
}

impl Groups {
    /// Records a session's SUBACK.
    pub(crate) fn joined(&mut self, filter: usize, since: Moment) {
        if filter == SESSIONS {
            self.since.get_or_insert(since);
        }
    }

    /// A message is published for the first time.
    pub(crate) fn published(&mut self, mark: Mark, at: Moment) {
        if self.since.is_some_and(|since| since <= at) && is_for(mark.topic, SESSIONS) {
            self.owed.insert(mark);
        }
    }

    /// Records that the publish was rejected, so delivery is not required.
    pub(crate) fn refused(&mut self, mark: Mark) {
        self.owed.remove(&mark);
    }

    /// Checks a delivery to a member.
    pub(crate) fn got(&mut self, filter: usize, mark: Mark, member: Member) {
        if filter == SESSIONS {
            self.owed.remove(&mark);
        }
        if !mark.once {
            return;
        }
        let first = *self.had.entry((filter, mark)).or_insert(member);
        assert!(first == member, "{mark:?} comes to {first:?} and {member:?} of one group");
    }

    /// Finds an acknowledged message that no member received.
    pub(crate) fn missed(&self, mut is_acknowledged: impl FnMut(Mark) -> bool) -> Option<Mark> {
        self.owed.iter().copied().find(|mark| is_acknowledged(*mark))
    }
}
