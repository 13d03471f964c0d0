//! All replicas of one shard: finds the group for each input, ends the turn for those that had one, joins messages per
//! peer.

mod outbox;
#[cfg(test)]
mod sparing_tests;
#[cfg(test)]
mod tests;

pub use outbox::HeldMessages;

use crate::effect::Effect;
use crate::error::Violation;
use crate::group::Group;
use crate::message::Message;
use crate::partners::{Fate, Partners};
use crate::types::{Index, WriteId};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::range_map::RangeMap;
use bifro_core::time::{Instant, earlier};
use core::time::Duration;
use litemap::LiteMap;

/// Messages of many groups for one peer, in order.
pub type Batch = Vec<(RangeId, Message)>;

/// Each message from a leader moves the deadline of its follower. A deadline that is further away than this keeps its
/// earlier place, which a later heartbeat corrects in time.
const DEADLINE_NEAR: Duration = Duration::from_millis(400);

/// The replicas of one shard. Feed inputs, end the turn with [`Multi::poll_effects`], send [`Multi::take_messages`].
///
/// The cost of a turn is proportional to the number of groups that had input.
#[derive(Debug, Default)]
pub struct Multi {
    groups: RangeMap<Member>,
    deadlines: BTreeSet<(Instant, RangeId)>,
    /// Groups with inputs since the last turn ended.
    touched: Vec<RangeId>,
    partners: Partners,
    outbox: HeldMessages,
}

#[derive(Debug)]
struct Member {
    group: Group,
    /// The group's entry in `deadlines`. It is not later than the group's timeout.
    deadline: Option<Instant>,
    is_touched: bool,
}

impl Member {
    fn touch(&mut self, touched: &mut Vec<RangeId>) -> &mut Group {
        if !self.is_touched {
            self.is_touched = true;
            touched.push(self.group.identity().range);
        }
        &mut self.group
    }
}

/// A message that found no group or violated the protocol.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Undelivered {
    /// There is no such replica. If the sender is a leader or candidate, the host creates one, from the tombstone if
    /// any, because the node may have become a member whose vote is needed.
    NoReplica(Message),
    /// The peer broke the protocol.
    Violation(Violation),
}

impl Multi {
    /// Adds a replica.
    ///
    /// # Panics
    /// If the group already has a replica here.
    pub fn insert(&mut self, group: Group) {
        let range = group.identity().range;
        let before = self.groups.insert(range, Member { group, deadline: None, is_touched: true });
        assert!(before.is_none(), "a shard has one replica of a group at most");
        self.touched.push(range);
    }

    /// Removes a replica and drops its held messages.
    pub fn remove(&mut self, range: RangeId) -> Option<Group> {
        let member = self.groups.remove(&range)?;
        if let Some(deadline) = member.deadline {
            self.deadlines.remove(&(deadline, range));
        }
        self.touched.retain(|touched| *touched != range);
        self.outbox.forget(range);
        Some(member.group)
    }

    /// The replica of a group.
    #[inline]
    pub fn group(&self, range: RangeId) -> Option<&Group> {
        self.groups.get(&range).map(|member| &member.group)
    }

    /// All replicas, in order.
    pub fn groups(&self) -> impl Iterator<Item = &Group> {
        self.groups.values().map(|member| &member.group)
    }

    /// Borrows a replica for input, and includes it in the next [`Multi::poll_effects`]. `None` if there is none.
    #[inline]
    pub fn input(&mut self, range: RangeId) -> Option<&mut Group> {
        Some(self.groups.get_mut(&range)?.touch(&mut self.touched))
    }

    /// Handles a message from a peer. Call [`Multi::end_batch`] after those that have come together.
    ///
    /// # Errors
    /// If the message is not delivered.
    #[inline]
    pub fn handle_message(
        &mut self,
        now: Instant,
        from: NodeId,
        range: RangeId,
        message: Message,
    ) -> Result<(), Undelivered> {
        match self.input(range) {
            None => Err(Undelivered::NoReplica(message)),
            Some(group) => group.handle_message(now, from, message).map_err(Undelivered::Violation),
        }
    }

    /// Measures how long a peer has taken for the answers that have just been handled.
    pub fn end_batch(&mut self, now: Instant, from: NodeId) {
        let fate = |range, last| self.groups.get(&range).map_or(Fate::Void, |member| member.group.fate(from, last));
        self.partners.note_answers(now, from, fate);
    }

    /// A group's write has been synced. Unknown groups are ignored: they were removed meanwhile.
    pub fn handle_durable(&mut self, now: Instant, range: RangeId, write: WriteId) {
        let Some(member) = self.groups.get_mut(&range) else { return };
        let before = (member.group.role(), member.group.committed());
        member.group.handle_durable(now, write);
        // Most writes only release a follower's answer, or wait for one. The group needs no turn then.
        if (member.group.role(), member.group.committed()) != before || member.group.has_appliable() {
            member.touch(&mut self.touched);
        }
        self.outbox.handle_durable(range, write);
    }

    /// As [`Group::handle_applied`], but the group needs no turn unless it has more entries to hand out.
    pub fn handle_applied(&mut self, now: Instant, range: RangeId, index: Index) {
        let Some(member) = self.groups.get_mut(&range) else { return };
        member.group.handle_applied(now, index);
        if member.group.has_appliable() {
            member.touch(&mut self.touched);
        }
    }

    /// Whether [`Multi::poll_effects`] and [`Multi::take_messages`] would find nothing.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.touched.is_empty() && !self.partners.has_released() && !self.outbox.has_ready()
    }

    /// Reports that the log refused a group's entries from `first` on: see [`Group::handle_refused`]. Call it before
    /// reporting their write as durable.
    pub fn handle_refused(&mut self, now: Instant, range: RangeId, first: Index) {
        if let Some(group) = self.input(range) {
            // A snapshot may have replaced some of the entries.
            let first = first.max(group.durable().next());
            group.handle_refused(now, first);
            self.outbox.handle_refused(range, first);
        }
    }

    /// Wakes the quiet groups that depend on a node which the underlay has declared dead. This is reported only once,
    /// so the caller must drop the node's messages until it is alive again. A late heartbeat could quiesce a group.
    pub fn handle_node_down(&mut self, now: Instant, node: NodeId) {
        for (_, member) in self.groups.iter_mut() {
            if member.group.is_quiet() {
                member.touch(&mut self.touched);
            }
            member.group.handle_node_down(now, node);
        }
        self.partners.remove(node);
    }

    /// The node is about to stop. From now on, every follower gets every entry at once.
    pub fn stop_sparing(&mut self) {
        self.partners.stop();
    }

    /// Runs the timers that are due: see [`Multi::next_timeout`].
    pub fn handle_timeout(&mut self, now: Instant) {
        self.partners.handle_timeout(now);
        while let Some(&(deadline, range)) = self.deadlines.first()
            && deadline <= now
        {
            self.deadlines.pop_first();
            if let Some(member) = self.groups.get_mut(&range) {
                member.deadline = None;
                member.touch(&mut self.touched).handle_timeout(now);
            }
        }
    }

    /// When [`Multi::handle_timeout`] is due. Valid when a turn has ended.
    #[inline]
    pub fn next_timeout(&self) -> Option<Instant> {
        earlier(self.deadlines.first().map(|(deadline, _)| *deadline), self.partners.next_timeout())
    }

    /// Ends the turn of every group that had input. Appends the effects to `out` in order, except messages, which are
    /// batched.
    pub fn poll_effects(&mut self, now: Instant, out: &mut Vec<(RangeId, Effect)>) {
        loop {
            while let Some((range, peer)) = self.partners.pop_released() {
                self.input(range).into_iter().for_each(|group| group.release(peer));
            }
            if self.touched.is_empty() {
                return;
            }
            self.poll_touched(now, out);
        }
    }

    fn poll_touched(&mut self, now: Instant, out: &mut Vec<(RangeId, Effect)>) {
        for range in self.touched.drain(..) {
            let Some(member) = self.groups.get_mut(&range) else { continue };
            member.is_touched = false;
            member.group.poll_effects(now, &mut self.partners, &mut |effect| match effect {
                Effect::Send { to, message, after } => self.outbox.push(range, to, message, after),
                effect => out.push((range, effect)),
            });
            let deadline = member.group.next_timeout();
            let may_stay =
                member.deadline.zip(deadline).is_some_and(|(old, new)| now + DEADLINE_NEAR < old && old < new);
            if deadline != member.deadline && !may_stay {
                if let Some(before) = member.deadline {
                    self.deadlines.remove(&(before, range));
                }
                if let Some(deadline) = deadline {
                    self.deadlines.insert((deadline, range));
                }
                member.deadline = deadline;
            }
        }
    }

    /// Takes the messages that may be sent now, each with its receiver and its group. Their order counts.
    /// `out` must be empty.
    pub fn take_messages(&mut self, out: &mut Vec<(NodeId, RangeId, Message)>) {
        self.outbox.take_messages(out);
    }

    /// The same, as one batch for each peer.
    pub fn take_batches(&mut self) -> impl Iterator<Item = (NodeId, Batch)> + use<> {
        let (mut messages, mut batches) = (Vec::new(), LiteMap::<NodeId, Batch>::new());
        self.take_messages(&mut messages);
        messages.into_iter().for_each(|(to, range, message)| batches.entry(to).or_default().push((range, message)));
        batches.into_iter()
    }
}
