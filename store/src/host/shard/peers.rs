//! The host's interface for replication: frames, the creation and removal of replicas, membership and leadership.

use super::Host;
use crate::host::frame::{Frame, Part};
use crate::host::peers::{Absent, answer_non_member, is_removed_by};
use crate::host::replica::{HostedRange, Replacement};
use crate::kv::{Page, SpaceId};
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::ports::Lane;
use bifro_core::time::Instant;
use bifro_raft::{
    Body, ChangeError, Group, Index, LogId, Membership, Message, Restored, SnapshotMeta, Term, TransferError,
    Undelivered, Violation,
};

fn report_violation(range: RangeId, from: NodeId, violation: Violation) {
    tracing::error!(%range, %from, ?violation, "a replica broke the protocol; its message is ignored");
}

impl Host {
    /// Handles this host's share of a peer's frame: see [`Frame::split`]. Frames may be lost, delayed, reordered or
    /// duplicated. Call [`Host::end_turn`] later in the same turn.
    pub fn receive(&mut self, now: Instant, from: NodeId, Frame(parts): Frame) {
        for (range, part) in parts {
            match part {
                Part::Raft(message) if self.lacks_room(range, &message.body) => {}
                Part::Raft(message) => {
                    self.note_message(now, range, from, &message.body);
                    if let Some(message) = self.blobs.admit(range, from, message) {
                        self.deliver(now, from, range, message);
                    }
                }
                Part::Fetch { last, from: key } => {
                    let is_offered = self.offers.handle_request(now, range, from, last, key);
                    if is_offered {
                        self.catch_ups.add(from, range);
                    } else {
                        self.outbox.send(from, range, Part::NoSnapshot { last });
                    }
                }
                Part::Chunk { last, from: key, pairs, next } => {
                    if self.installs.awaited_key(range, from, last) != Some(&key) {
                        continue;
                    }
                    if next.as_ref().is_some_and(|next| *next <= key) {
                        self.fail_install(now, range, &"it does not end");
                    } else {
                        self.installs.write_chunk(now, range, Page { pairs, next }, &self.kv, &mut self.blobs);
                    }
                }
                Part::NoSnapshot { last } => {
                    if self.installs.awaited_key(range, from, last).is_some() {
                        self.fail_install(now, range, &"the leader no longer offers it");
                    }
                }
                Part::IsMember => answer_non_member(range, from, &self.replicas, &mut self.outbox),
                Part::NotMember { since, as_of } => {
                    if self.replicas.multi.group(range).is_some_and(|group| is_removed_by(group, since, as_of)) {
                        self.remove_replica(range, as_of);
                    }
                }
            }
        }
        self.end_batch(now, from);
    }

    /// Whether a message has changes for which a follower has no room.
    fn lacks_room(&mut self, id: RangeId, body: &Body) -> bool {
        let Body::Append { entries, .. } = body else { return false };
        let ranges = &self.replicas.ranges;
        self.proposals.throttle.refuses(entries, ranges.get(&id), self.checkpoints.buffer_bytes(ranges))
    }

    /// Shows a message to the parts that it concerns besides its group.
    fn note_message(&mut self, now: Instant, id: RangeId, from: NodeId, body: &Body) {
        match body {
            Body::PreVote { .. } | Body::Vote { .. } => {
                self.replicas.refills.note_asked(now, id);
                answer_non_member(id, from, &self.replicas, &mut self.outbox);
            }
            Body::SnapshotOffer { meta, .. } => self.installs.note_offer(now, id, from, meta.last),
            _ => {}
        }
    }

    /// Passes a message to its group. Call [`Self::end_batch`] after the last one.
    #[inline]
    pub(super) fn deliver(&mut self, now: Instant, from: NodeId, range: RangeId, message: Message) {
        match self.replicas.multi.handle_message(now, from, range, message) {
            Ok(()) => {}
            Err(Undelivered::Violation(violation)) => report_violation(range, from, violation),
            Err(Undelivered::NoReplica(message)) => self.deliver_to_new(now, range, from, message),
        }
    }

    pub(super) fn end_batch(&mut self, now: Instant, from: NodeId) {
        self.replicas.multi.end_batch(now, from);
        self.carry_out(now);
    }

    /// Creates a replica for the message of a leader or candidate, because this node may have become a member.
    #[cold]
    fn deliver_to_new(&mut self, now: Instant, id: RangeId, from: NodeId, message: Message) {
        if !message.body.is_from_leader() && !matches!(message.body, Body::PreVote { .. } | Body::Vote { .. }) {
            return;
        }
        let Some(group) = self.ensure_replica(now, id) else { return };
        if let Err(violation) = group.handle_message(now, from, message) {
            report_violation(id, from, violation);
        }
        self.removals.note_unproven(id);
    }

    /// Creates an empty replica unless one exists. `None` if the range is not this host's, or if its previous replica
    /// is still being deleted.
    fn ensure_replica(&mut self, now: Instant, id: RangeId) -> Option<&mut Group> {
        if let Some(Absent { hard_state, leaderships_left }) = self.removals.absent(id) {
            let space = match self.kv.open(SpaceId(id.0)) {
                Ok(space) => space,
                Err(error) => {
                    self.fail_engine(id, &error);
                    return None;
                }
            };
            let membership = self.replicas.refills.founders.get(&id).cloned().unwrap_or_default();
            let checkpoint = SnapshotMeta { last: LogId::ZERO, membership };
            let restored = Restored { hard_state, checkpoint: checkpoint.clone(), ..Restored::default() };
            let group = self.replicas.new_group(now, id, restored, []);
            let group = group.expect("a replica without a log has nothing that could contradict it");
            let mut range = HostedRange::new(space, checkpoint, hard_state, leaderships_left);
            self.standbys.restart(id, &mut range);
            self.replicas.insert(group, range);
            self.removals.note_created(id);
        }
        self.replicas.multi.input(id)
    }

    /// Deletes a replica. `removed` is the position that another node reported. Does nothing during the last step of a
    /// snapshot install. The removal is reported again later.
    pub(super) fn remove_replica(&mut self, id: RangeId, removed: LogId) {
        if self.replicas.ranges[&id].replacement == Replacement::Running {
            return;
        }
        let (group, mut range) = self.replicas.remove(id);
        let mut tombstone = group.tombstone();
        tombstone.removed = tombstone.removed.max(removed);
        tracing::info!(range = %id, removed = %tombstone.removed, "this node is no longer a member of the range; its replica is deleted");
        self.end_leadership(id);
        self.installs.abandon(id, &mut range, &self.kv, &mut self.blobs);
        self.standbys.forget(id);
        self.checkpoints.forget(id);
        self.log.delete(id, &tombstone);
        self.removals.begin_deleting(id, range, tombstone);
    }

    /// Gives up the snapshot that a range is receiving.
    pub(super) fn fail_install(&mut self, now: Instant, id: RangeId, why: &dyn std::fmt::Display) {
        tracing::warn!(range = %id, %why, "a snapshot was not installed; the leader offers another");
        self.installs.abandon(id, self.replicas.range_mut(id), &self.kv, &mut self.blobs);
        self.replicas.group_mut(id).handle_snapshot_failed(now);
    }

    /// Takes the outgoing frames. The caller delivers each to the hosts of its ranges on the given node. Call it after
    /// [`Host::poll`], [`Host::end_turn`] and [`Host::receive`].
    pub fn take_frames(&mut self) -> impl Iterator<Item = (NodeId, Lane, Frame)> {
        self.outbox.take()
    }

    /// Whether [`Host::take_frames`] has any.
    pub const fn has_frames(&self) -> bool {
        !self.outbox.is_empty()
    }

    /// The node is about to stop, so no follower may lack entries that it could have. Call [`Host::end_turn`] later.
    pub fn stop_sparing(&mut self) {
        self.replicas.multi.stop_sparing();
    }

    /// Whether this host has a replica of the range that is not being removed.
    #[inline]
    pub fn has_replica(&self, range: RangeId) -> bool {
        self.replicas.multi.group(range).is_some()
    }

    /// Wakes the quiesced groups that depend on a node which the underlay has declared dead. The caller must drop that
    /// node's frames until it is alive again, because a late heartbeat could quiesce a group.
    pub fn node_down(&mut self, now: Instant, node: NodeId) {
        self.replicas.multi.handle_node_down(now, node);
        self.catch_ups.remove_node(node);
        for id in self.installs.waiting_for(node) {
            self.fail_install(now, id, &"its node is gone");
        }
        self.carry_out(now);
    }

    /// See [`Group::prefer_as_first_leader`].
    pub fn prefer_as_first_leader(&mut self, now: Instant, range: RangeId) {
        if let Some(group) = self.replicas.multi.input(range) {
            group.prefer_as_first_leader(now);
        }
    }

    /// Whether this node leads a range, and no other node can have been elected by `now`.
    pub fn has_leader_lease(&self, now: Instant, range: RangeId) -> bool {
        self.replicas.multi.group(range).is_some_and(|group| group.has_leader_lease(now))
            && self.replicas.is_known_to_lead(range)
    }

    /// The known leader of a range.
    pub fn leader(&self, range: RangeId) -> Option<NodeId> {
        self.replicas.multi.group(range)?.leader()
    }

    /// The latest term that this node's replica knows. `None` if there is no replica.
    #[inline]
    pub fn term(&self, range: RangeId) -> Option<u64> {
        Some(self.replicas.multi.group(range)?.term().0)
    }

    /// Whether this node leads a range and has applied all earlier entries, so that `Change::Leads` was queued.
    pub fn leads(&self, range: RangeId) -> bool {
        self.replicas.ranges.get(&range).is_some_and(|hosted| hosted.leadership().is_some())
    }

    /// The latest membership in the range's log, committed or not. `None` if there is no replica.
    #[inline]
    pub fn membership(&self, range: RangeId) -> Option<&Membership> {
        Some(self.replicas.multi.group(range)?.membership())
    }

    /// Whether a leadership transfer is in progress. It lasts at most one election timeout.
    pub fn is_transferring(&self, range: RangeId) -> bool {
        self.replicas.multi.group(range).is_some_and(Group::is_transferring)
    }

    /// See [`Group::lag`]. `None` unless this node leads and `node` is a member that has answered it and is not
    /// catching up. A silent node in a short log, or one that lacks a few large entries, would look nearly up to date.
    pub fn lag(&self, range: RangeId, node: NodeId) -> Option<u64> {
        let group = self.replicas.multi.group(range)?;
        group.lag(node).filter(|_| group.matched(node) > Some(Index::ZERO) && !group.is_behind(node))
    }

    /// Whether this node, as the leader, knows that the replica on `node` needs no refill.
    pub fn is_complete_on(&self, id: RangeId, node: NodeId) -> bool {
        node == self.replicas.node || self.replicas.multi.group(id).is_some_and(|group| group.is_followed_by(node))
    }

    /// Whether this node's replica of the range has lost data, and is not complete yet.
    pub fn is_refilling(&self, id: RangeId) -> bool {
        self.replicas.refills.is_waiting(id)
    }

    /// Starts a membership change to `target`. [`Host::membership`] shows its progress.
    ///
    /// # Errors
    /// As [`bifro_raft::Group::change_membership`]. No change is started then.
    pub fn change_membership(&mut self, now: Instant, range: RangeId, target: Membership) -> Result<(), ChangeError> {
        let group = self.replicas.multi.input(range).ok_or(ChangeError::NotLeader { leader: None })?;
        group.change_membership(now, target.voters, target.learners)?;
        self.carry_out(now);
        Ok(())
    }

    /// Starts a leadership transfer. Recorded changes wait for at most one election timeout.
    ///
    /// # Errors
    /// As [`bifro_raft::Group::transfer_leadership`]. No transfer is started then.
    pub fn transfer_leadership(&mut self, now: Instant, range: RangeId, to: NodeId) -> Result<(), TransferError> {
        let group = self.replicas.multi.input(range).ok_or(TransferError::NotLeader { leader: None })?;
        group.transfer_leadership(now, to)?;
        self.carry_out(now);
        Ok(())
    }

    /// Makes this node the only voter of a range that has permanently lost its quorum, creating an empty replica if
    /// necessary. See [`Group::force_sole_voter`] for the consequences. `newest` is the highest term that any surviving
    /// replica has seen.
    ///
    /// # Errors
    /// The reason why the recovery was not started.
    pub fn force(&mut self, now: Instant, id: RangeId, newest: Term) -> Result<(), String> {
        let Some(group) = self.ensure_replica(now, id) else {
            return Err(format!("this node has no replica of {id}, or is deleting it: try again"));
        };
        let at =
            group.force_sole_voter(now, newest).map_err(|error| format!("{id} cannot be recovered here: {error}"))?;
        tracing::warn!(range = %id, %at, "an operator has forced this replica to continue alone: data that only the lost replicas had is gone");
        self.carry_out(now);
        Ok(())
    }
}
