//! Deletes replicas that were removed from their group, and creates new ones on demand.
//!
//! ```text
//!  replica ── removed ──► tombstone in place of the log ── durable ──► space dropped ── gone ──► absent
//!     ▲                                                                                            │
//!     └────────────── a leader or a candidate contacts it: empty, from the tombstone ◄─────────────┘
//! ```
//! The log is deleted before the space. A space without a log is recognised as a leftover (`restore.rs`), whereas a log
//! without its space would fail to start.
//!
//! A replica learns of its removal from its own log or from another node. The leader notifies it immediately, and any
//! replica that has applied the removal notifies it when it requests votes. Any replica's answer is reliable, because
//! applied entries are committed. A replica that counts towards a quorum must never be deleted. Two facts ensure that:
//! - A replica that was added again, and so counts, has either the entry that added it or no entry after its removal.
//! - If a replica's log ends before an entry that was committed while it was not a member, it was not counted for that
//!   entry or any later one.
//!
//! A removed leader may have entries after its removal that no other replica has. It queries the members until the
//! second condition holds.
//!
//! A delayed message from before the removal may create a replica that is not a member and is never contacted again. A
//! new replica's acknowledgements do not count until its log shows that it is a member. Until then, it is deleted if no
//! leader contacts it for a while. If it was a member after all, the next message creates it again.

use super::frame::Part;
use super::range::HostedRange;
use super::shard::Host;
use super::{Change, restore};
use crate::kv::{KvDone, KvError, KvShard, KvSpace, SpaceId};
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::{REMOVAL_QUERY_INTERVAL, REMOVAL_SILENCE};
use bifro_raft::{Body, Group, HardState, LogId, Membership, Message, Restored, Role, SnapshotMeta, Term, Undelivered};
use litemap::LiteMap;
use std::collections::BTreeSet;

/// A replica that is being deleted.
struct Removal {
    /// The replica's space, until it can be dropped.
    space: Option<KvSpace>,
    absent: Absent,
    is_durable: bool,
}

/// The state that a deleted replica leaves for the next one.
#[derive(Clone, Copy, Debug)]
pub(super) struct Absent {
    pub(super) hard_state: HardState,
    pub(super) leaderships_left: u64,
}

/// The replicas of a shard that are absent, or on their way out.
#[derive(Default)]
pub(super) struct Removals {
    /// Ranges without a local replica, and the state that a new one starts from.
    absent: LiteMap<RangeId, Absent>,
    deleting: LiteMap<RangeId, Removal>,
    /// Replicas that have applied their own removal, and when each next asks the members to confirm it.
    leaving: LiteMap<RangeId, Instant>,
    /// Replicas created on demand that have not learned yet that they are members.
    unproven: BTreeSet<RangeId>,
}

impl Removals {
    /// The range had no replica at the start. If it has a space, a crash has interrupted its removal.
    pub(super) fn restore(&mut self, kv: &mut KvShard, id: RangeId, absent: Absent, space: Option<KvSpace>) {
        if space.is_some() {
            self.deleting.insert(id, Removal { space, absent, is_durable: true });
            self.drop_space(kv, id);
        } else {
            self.absent.insert(id, absent);
        }
    }

    /// The replica's own log shows its removal. It asks the members to confirm that from `at` on.
    pub(super) fn leave(&mut self, id: RangeId, at: Instant) {
        self.leaving.insert(id, at);
    }

    #[cfg(test)]
    pub(super) fn is_absent(&self, id: RangeId) -> bool {
        self.absent.contains_key(&id)
    }

    #[cfg(test)]
    pub(super) fn is_deleting(&self, id: RangeId) -> bool {
        self.deleting.contains_key(&id)
    }

    /// The tombstone is durable.
    pub(super) fn handle_durable(&mut self, kv: &mut KvShard, id: RangeId) {
        if let Some(removal) = self.deleting.get_mut(&id) {
            removal.is_durable = true;
            self.drop_space(kv, id);
        }
    }

    /// Drops the space once the tombstone is durable and no job uses the space.
    fn drop_space(&mut self, kv: &mut KvShard, id: RangeId) {
        let Some(removal) = self.deleting.get_mut(&id).filter(|removal| removal.is_durable) else { return };
        if let Some(space) = removal.space.take_if(|space| space.is_idle()) {
            kv.drop_space(space);
        }
    }

    /// Handles a completed job of a space that is being deleted. Fails if the space could not be dropped.
    pub(super) fn complete(&mut self, kv: &mut KvShard, id: RangeId, done: KvDone) -> Result<(), KvError> {
        let Some(removal) = self.deleting.get_mut(&id) else { return Ok(()) };
        match (done.dropped(), &mut removal.space) {
            (Some(Err(error)), _) => return Err(error.clone()),
            (Some(Ok(())), _) => {
                self.absent.insert(id, removal.absent);
                self.deleting.remove(&id);
            }
            (None, Some(space)) => {
                let _outcome = space.complete(done);
                self.drop_space(kv, id);
            }
            (None, None) => {}
        }
        Ok(())
    }
}

impl Host {
    /// Deletes the replicas whose own log shows their removal.
    pub(super) fn remove_leaving(&mut self, now: Instant) {
        if self.removals.leaving.is_empty() {
            return;
        }
        let node = self.genesis.node;
        for (id, ask_at) in std::mem::take(&mut self.removals.leaving) {
            let Some(group) = self.multi.group(id).filter(|group| !group.membership().contains(node)) else { continue };
            // All entries are applied, so no write to the space is pending.
            if group.is_removed() && group.applied() == group.last().index {
                self.remove_replica(id, LogId::ZERO);
                continue;
            }
            if ask_at > now {
                self.removals.leaving.insert(id, ask_at);
                continue;
            }
            for member in group.membership().members() {
                self.send(member, id, Part::IsMember);
            }
            self.removals.leaving.insert(id, now + REMOVAL_QUERY_INTERVAL);
        }
    }

    /// When a replica created on demand is deleted, unless a leader contacts it first. `None` if it has learned that it
    /// is a member, or no longer exists.
    fn unproven_deadline(&self, id: RangeId) -> Option<Instant> {
        let (group, range) = (self.multi.group(id)?, self.ranges.get(&id)?);
        // Memberships up to its removal are outdated.
        let is_proven = group.last() > range.hard_state.removed && group.membership().contains(self.genesis.node);
        (!is_proven).then(|| group.last_contact().max(self.refills.asked_at(id)).unwrap_or_default() + REMOVAL_SILENCE)
    }

    /// When a replica next asks about its removal, or is deleted for lack of a leader.
    pub(super) fn next_removal(&self) -> Option<Instant> {
        let unproven = self.removals.unproven.iter().filter_map(|id| self.unproven_deadline(*id));
        earlier(self.removals.leaving.values().copied().min(), unproven.min())
    }

    /// Deletes the replicas that were created by a stale message.
    pub(super) fn remove_unproven(&mut self, now: Instant) {
        if self.removals.unproven.is_empty() {
            return;
        }
        for id in std::mem::take(&mut self.removals.unproven) {
            match self.unproven_deadline(id) {
                None => {}
                Some(at) if at > now => drop(self.removals.unproven.insert(id)),
                Some(_) => self.remove_replica(id, LogId::ZERO),
            }
        }
    }

    /// Handles another node's report that this node is not a member as of an entry.
    pub(super) fn handle_not_member(&mut self, id: RangeId, since: LogId, as_of: LogId) {
        let Some(group) = self.multi.group(id) else { return };
        let knows = !group.membership().contains(self.genesis.node);
        // Its own membership may have a higher index and name this node, in an entry that a later term has overwritten.
        let is_behind = group.members_since() < since.index || group.last() < as_of;
        // The log may end with the removal, without the replica knowing that it is committed.
        if is_behind || knows && group.last() == since {
            self.remove_replica(id, as_of);
        }
    }

    /// Deletes a replica. `removed` is the position that another node reported. Does nothing during the last step of a
    /// snapshot install. The removal is reported again later.
    fn remove_replica(&mut self, id: RangeId, removed: LogId) {
        if self.ranges.get(&id).is_none_or(HostedRange::is_being_replaced) {
            return;
        }
        self.abandon(id);
        let (Some(group), Some(range)) = (self.multi.remove(id), self.ranges.remove(&id)) else { return };
        let mut tombstone = group.tombstone();
        tombstone.removed = tombstone.removed.max(removed);
        tracing::info!(range = %id, removed = %tombstone.removed, "this node is no longer a member of the range; its replica is deleted");
        self.unproposed.remove(&id);
        self.cancel_reads(id);
        self.checkpoints.forget(id);
        self.follow_refill(id);
        self.changes.push(Change::Follows { range: id, leader: None, term: tombstone.term });
        self.log.delete(id, &tombstone);
        let absent = Absent { hard_state: tombstone, leaderships_left: range.leaderships_left() };
        self.removals.deleting.insert(id, Removal { space: Some(range.space), absent, is_durable: false });
    }

    /// Handles a message that found no replica or violated the protocol.
    pub(super) fn handle_refusal(&mut self, now: Instant, from: NodeId, refusal: Undelivered) {
        match refusal {
            Undelivered::Violation { range, violation } => {
                tracing::error!(%range, %from, ?violation, "a replica broke the protocol; its message is ignored");
            }
            Undelivered::NoReplica { range, message } => {
                let asks = matches!(message.body, Body::PreVote { .. } | Body::Vote { .. });
                if (asks || message.body.is_from_leader()) && self.make_replica(now, range) {
                    self.removals.unproven.insert(range);
                    self.redeliver(now, range, from, message);
                }
            }
        }
    }

    fn redeliver(&mut self, now: Instant, range: RangeId, from: NodeId, message: Message) {
        let outcome = self.multi.input(range).map(|group| group.handle_message(now, from, message));
        if let Some(Err(violation)) = outcome {
            tracing::error!(%range, %from, ?violation, "a replica broke the protocol; its message is ignored");
        }
    }

    /// Creates an empty replica unless one exists. Returns false if the range is not this host's, or if its previous
    /// replica is still being deleted.
    fn make_replica(&mut self, now: Instant, id: RangeId) -> bool {
        if self.multi.group(id).is_some() {
            return true;
        }
        let Some(Absent { hard_state, leaderships_left }) = self.removals.absent.get(&id).copied() else {
            return false;
        };
        let space = match self.kv.open(SpaceId(id.0)) {
            Ok(space) => space,
            Err(error) => {
                (self.fatal)(&format!("{id}: {error}; {}", error.advice()));
                return false;
            }
        };
        let identity = restore::identity(&self.genesis, id);
        let rng = restore::rng(&self.genesis, id, now);
        let membership = self.refills.founders.get(&id).cloned().unwrap_or_default();
        let checkpoint = SnapshotMeta { last: LogId::ZERO, membership };
        let restored = Restored { hard_state, checkpoint: checkpoint.clone(), ..Restored::default() };
        let group = Group::new(self.replication.raft.clone(), identity, restored, [], rng, now);
        let group = group.expect("a replica without a log has nothing that could contradict it");
        self.removals.absent.remove(&id);
        self.multi.insert(group);
        self.ranges.insert(id, HostedRange::new(space, checkpoint, hard_state, leaderships_left));
        self.restart_standby(id);
        self.follow_refill(id);
        true
    }

    /// Makes this node the only voter of a range that has permanently lost its quorum, creating an empty replica if
    /// necessary. See [`Group::force_sole_voter`] for the consequences. `newest` is the highest term that any surviving
    /// replica has seen.
    ///
    /// # Errors
    /// The reason why the recovery was not started.
    pub fn force(&mut self, now: Instant, id: RangeId, newest: Term) -> Result<(), String> {
        if !self.make_replica(now, id) {
            return Err(format!("this node has no replica of {id}, or is deleting it: try again"));
        }
        let group = self.multi.input(id).expect("it was there, or has been made");
        let at =
            group.force_sole_voter(now, newest).map_err(|error| format!("{id} cannot be recovered here: {error}"))?;
        tracing::warn!(range = %id, %at, "an operator has forced this replica to continue alone: data that only the lost replicas had is gone");
        self.carry_out(now);
        Ok(())
    }

    /// Replies `NotMember` to a vote request or `IsMember` query from a node that is not a member.
    pub(super) fn answer_non_member(&mut self, id: RangeId, from: NodeId) {
        let (Some(range), Some(group)) = (self.ranges.get(&id), self.multi.group(id)) else { return };
        let (since, members) = range.members();
        // Its membership may be long out of date.
        if group.is_refilling() {
            return;
        }
        // A node whose addition is not committed here yet must not get this reply.
        if !members.is_empty() && !members.contains(from) && !group.membership().contains(from) {
            let part = Part::NotMember { since: *since, as_of: range.applied_id() };
            self.send(from, id, part);
        }
    }

    /// Handles a committed membership change. The leader notifies removed nodes, because they no longer receive the
    /// log.
    pub(super) fn notify_removed(&mut self, id: RangeId, entry: LogId, before: &Membership) {
        let Some(group) = self.multi.group(id) else { return };
        let members = group.membership();
        let gone: Vec<NodeId> = before.members().into_iter().filter(|node| !members.contains(*node)).collect();
        let node = self.genesis.node;
        if gone.contains(&node) {
            self.removals.leaving.insert(id, Instant::default());
        }
        if group.role() == Role::Leader {
            for peer in gone.into_iter().filter(|peer| *peer != node) {
                self.send(peer, id, Part::NotMember { since: entry, as_of: entry });
            }
        }
    }
}
