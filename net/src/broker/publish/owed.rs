//! What a retry still owes. If only some ranges have missed a QoS 1 message, only they get it again.
//!
//! A node that stops or drains gives its ranges away one by one. Without this, each of those changes would repeat a
//! whole broadcast, and the repetition would meet the next change.

use super::pending::{Ack, Pending, Waiter};
use super::routing::Publish;
use super::{Driver, Effect, NodeReply, Router};
use crate::broker::Mutation;
use crate::links::LinkVersion;
use bifro_core::ids::{NodeIdx, RangeIdx, ReqId};
use bifro_core::ports::{Matches, PortError};

/// The receivers that have missed the current attempt.
#[derive(Debug)]
pub(super) enum Owed {
    /// The sessions of these ranges. Empty while nothing has failed.
    Ranges(Vec<RangeIdx>),
    /// It is not known who.
    All,
}

impl Default for Owed {
    fn default() -> Self {
        Self::Ranges(Vec::new())
    }
}

/// The persistent sessions of some ranges among the receivers.
pub(super) fn in_ranges(matches: &Matches, ranges: &[RangeIdx]) -> Matches {
    let inboxes = matches.inboxes.iter().filter(|(range, _)| ranges.contains(range)).cloned().collect();
    Matches { inboxes, ..Matches::default() }
}

impl Router {
    /// One part of a publish has failed. It was for these ranges alone.
    pub(super) fn part_missed(&mut self, id: ReqId, ranges: &[RangeIdx], driver: &mut impl Driver) {
        if let Some(Pending { owed: Owed::Ranges(owed), .. }) = self.pending.get_mut(&id) {
            owed.extend(ranges.iter().take(if Mutation::OweOneRange.is_planted() { 1 } else { usize::MAX }));
        }
        self.count_part(id, Err(PortError::Unavailable), driver);
    }

    /// A range here has not stored a message. If another node has forwarded it, that node owes it to the range.
    pub(super) fn insertion_missed(&mut self, id: ReqId, range: RangeIdx, driver: &mut impl Driver) {
        match self.pending.get(&id) {
            Some(&Pending { waiter: Waiter::Node(caller), .. }) if driver.version_of(caller) >= LinkVersion::LOAD => {
                driver.apply(Effect::Reply(caller, NodeReply::Missed(range)));
                self.count_part(id, Ok(()), driver);
            }
            _ => self.part_missed(id, &[range], driver),
        }
    }

    /// Begins an attempt. Returns the ranges that it is for, unless it is for all receivers.
    #[inline]
    pub(super) fn take_owed(&mut self, ack: Ack, driver: &impl Driver) -> Option<Vec<RangeIdx>> {
        let pending = self.pending.get_mut(&ack.id()?)?;
        let Owed::Ranges(ranges) = std::mem::take(&mut pending.owed) else { return None };
        // The notes of an exchange tell who has it. The routes of an earlier release name no range.
        (!ranges.is_empty() && pending.exchange.is_none() && !driver.cluster().has_earlier_release).then_some(ranges)
    }

    /// Hands a message to the ranges that have missed it.
    pub(super) fn dispatch_owed(&mut self, publish: &mut Publish<'_>, owed: &Matches, driver: &mut impl Driver) {
        self.insert_into_inboxes(publish, owed, |lead| lead.node == Some(NodeIdx::HERE), driver);
        self.forward_to_nodes(publish, owed, true, driver);
        self.keep_for_retry(publish);
    }
}
