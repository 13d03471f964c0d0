//! The host's interface for replication: frames, membership and leadership.

use super::change::Change;
use super::frame::{Frame, Part};
use super::range::HostedRange;
use super::shard::Host;
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::ports::Lane;
use bifro_core::time::Instant;
use bifro_raft::{Batch, Body, ChangeError, Group, Membership, TransferError};

impl Host {
    /// Handles this host's share of a peer's frame: see [`Frame::split`]. Frames may be lost, delayed, reordered or
    /// duplicated. Call [`Host::end_turn`] later in the same turn.
    pub fn receive(&mut self, now: Instant, from: NodeId, Frame(parts): Frame) {
        let mut batch = Batch::with_capacity(parts.len());
        for (range, part) in parts {
            match part {
                Part::Raft(message) if self.drops_append(range, &message.body) => {}
                Part::Raft(message) => {
                    if matches!(message.body, Body::PreVote { .. } | Body::Vote { .. }) {
                        self.refills.note_asked(now, range);
                        self.answer_non_member(range, from);
                    }
                    if let Body::SnapshotOffer { meta, .. } = &message.body {
                        self.note_offer(now, range, from, meta.last);
                    }
                    if let Some(message) = self.blobs.admit(range, from, message) {
                        batch.push((range, message));
                    }
                }
                Part::Fetch { last, from: key } => self.handle_chunk_request(now, range, from, last, key),
                chunk @ Part::Chunk { .. } => self.handle_chunk(now, range, from, chunk),
                Part::NoSnapshot { last } => self.handle_no_snapshot(now, range, from, last),
                Part::IsMember => self.answer_non_member(range, from),
                Part::NotMember { since, as_of } => self.handle_not_member(range, since, as_of),
            }
        }
        self.handle_batch(now, from, batch);
    }

    pub(super) fn handle_batch(&mut self, now: Instant, from: NodeId, batch: Batch) {
        let mut refused = Vec::new();
        self.multi.handle_batch(now, from, batch, &mut refused);
        for refusal in refused {
            self.handle_refusal(now, from, refusal);
        }
        self.carry_out(now);
    }

    /// Takes the outgoing frames. The caller delivers each to the hosts of its ranges on the given node. Call it after
    /// [`Host::poll`], [`Host::end_turn`] and [`Host::receive`].
    pub fn take_frames(&mut self) -> impl Iterator<Item = (NodeId, Lane, Frame)> + use<> {
        let outgoing = std::mem::take(&mut self.outgoing);
        outgoing.into_iter().flat_map(|((to, lane), frames)| frames.finish().map(move |frame| (to, lane, frame)))
    }

    pub(super) fn send(&mut self, to: NodeId, range: RangeId, part: Part) {
        self.send_in(if part.is_urgent() { Lane::Urgent } else { Lane::Control }, to, range, part);
    }

    pub(super) fn send_in(&mut self, lane: Lane, to: NodeId, range: RangeId, part: Part) {
        self.outgoing.entry((to, lane)).or_default().push(range, part);
    }

    /// Whether this host has a replica of the range that is not being removed.
    pub fn has_replica(&self, range: RangeId) -> bool {
        self.multi.group(range).is_some()
    }

    /// Wakes the quiesced groups that depend on a node which the underlay has declared dead. The caller must drop that
    /// node's frames until it is alive again, because a late heartbeat could quiesce a group.
    pub fn node_down(&mut self, now: Instant, node: NodeId) {
        self.multi.handle_node_down(now, node);
        self.catch_ups.remove_node(node);
        self.fail_incoming_from(now, node);
        self.carry_out(now);
    }

    /// Takes the changes since the last call, in order.
    ///
    /// Gates do not advance from the end of a leadership until the next [`Change::Leads`] is taken. Effects that
    /// [`Host::applied`] had already cleared may still be released, or dropped with the machine. A range accepts
    /// recorded changes from when its [`Change::Leads`] is taken until a [`Change::Follows`] is queued, even if that is
    /// not taken yet.
    pub fn take_changes(&mut self) -> Vec<Change> {
        let changes = std::mem::take(&mut self.changes);
        for change in &changes {
            match change {
                Change::Leads { range, term } => self.mark_reported(*range, Some(*term)),
                Change::Follows { range, .. } => self.mark_reported(*range, None),
                Change::Loaded { range, .. } => self.note_loaded_taken(*range),
                Change::LoadFailed { .. } => {}
            }
        }
        changes
    }

    fn mark_reported(&mut self, range: RangeId, leadership: Option<bifro_raft::Term>) {
        if let Some(hosted) = self.ranges.get_mut(&range) {
            hosted.mark_reported(leadership);
        }
    }

    /// See [`Group::prefer_as_first_leader`].
    pub fn prefer_as_first_leader(&mut self, now: Instant, range: RangeId) {
        self.with_group(range, |group| group.prefer_as_first_leader(now));
    }

    /// Whether this node leads a range, and no other node can have been elected by `now`.
    pub fn has_leader_lease(&self, now: Instant, range: RangeId) -> bool {
        self.multi.group(range).is_some_and(|group| group.has_leader_lease(now))
            && self.ranges.get(&range).is_some_and(HostedRange::is_known_to_lead)
    }

    /// The known leader of a range.
    pub fn leader(&self, range: RangeId) -> Option<NodeId> {
        self.multi.group(range)?.leader()
    }

    /// The latest term that this node's replica knows. `None` if there is no replica.
    pub fn term(&self, range: RangeId) -> Option<u64> {
        Some(self.multi.group(range)?.term().0)
    }

    /// Whether this node leads a range and has applied all earlier entries, so that [`Change::Leads`] was queued.
    pub fn leads(&self, range: RangeId) -> bool {
        self.ranges.get(&range).is_some_and(|hosted| hosted.leadership().is_some())
    }

    /// The latest membership in the range's log, committed or not. `None` if there is no replica.
    pub fn membership(&self, range: RangeId) -> Option<&Membership> {
        Some(self.multi.group(range)?.membership())
    }

    /// Whether a leadership transfer is in progress. It lasts at most one election timeout.
    pub fn is_transferring(&self, range: RangeId) -> bool {
        self.multi.group(range).is_some_and(Group::is_transferring)
    }

    /// How many entries `node` has not acknowledged. `None` unless this node leads and `node` is a member that has
    /// answered it and is not catching up. A silent node in a short log, or one that lacks a few large entries, would
    /// look nearly up to date.
    pub fn lag(&self, range: RangeId, node: NodeId) -> Option<u64> {
        let group = self.multi.group(range)?;
        let matched = group.matched(node).filter(|matched| matched.0 > 0 && !group.is_behind(node))?;
        Some(group.last().index.0.saturating_sub(matched.0))
    }

    /// Starts a membership change to `target`. [`Host::membership`] shows its progress.
    ///
    /// # Errors
    /// As [`bifro_raft::Group::change_membership`]. No change is started then.
    pub fn change_membership(&mut self, now: Instant, range: RangeId, target: Membership) -> Result<(), ChangeError> {
        let group = self.multi.input(range).ok_or(ChangeError::NotLeader { leader: None })?;
        group.change_membership(now, target.voters, target.learners)?;
        self.carry_out(now);
        Ok(())
    }

    /// Starts a leadership transfer. Recorded changes wait for at most one election timeout.
    ///
    /// # Errors
    /// As [`bifro_raft::Group::transfer_leadership`]. No transfer is started then.
    pub fn transfer_leadership(&mut self, now: Instant, range: RangeId, to: NodeId) -> Result<(), TransferError> {
        let group = self.multi.input(range).ok_or(TransferError::NotLeader { leader: None })?;
        group.transfer_leadership(now, to)?;
        self.carry_out(now);
        Ok(())
    }
}
