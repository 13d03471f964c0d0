//! Decides when a replica is deleted, and remembers what the next replica of its range starts from.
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

use super::outbox::Outbox;
use crate::host::frame::Part;
use crate::host::replica::{HostedRange, Replicas};
use crate::kv::{KvDone, KvError, KvShard, KvSpace};
use bifro_core::ids::{NodeId, RangeId};
use bifro_core::time::{Instant, earlier};
use bifro_core::timing::{REMOVAL_QUERY_INTERVAL, REMOVAL_SILENCE};
use bifro_raft::{Group, HardState, LogId, Membership, Role};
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
pub(crate) struct Absent {
    pub(crate) hard_state: HardState,
    pub(crate) leaderships_left: u64,
}

/// The replicas of a shard that are absent, or on their way out.
#[derive(Default)]
pub(crate) struct Removals {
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
    pub(crate) fn restore(&mut self, kv: &KvShard, id: RangeId, absent: Absent, space: Option<KvSpace>) {
        if space.is_some() {
            self.deleting.insert(id, Removal { space, absent, is_durable: true });
            self.drop_space(kv, id);
        } else {
            self.absent.insert(id, absent);
        }
    }

    /// The replica's own log shows its removal. It asks the members to confirm that from `at` on.
    pub(crate) fn leave(&mut self, id: RangeId, at: Instant) {
        self.leaving.insert(id, at);
    }

    /// What a new replica starts from. `None` if the range is not this host's, has a replica, or is still deleting one.
    pub(crate) fn absent(&self, id: RangeId) -> Option<Absent> {
        self.absent.get(&id).copied()
    }

    /// The range has a replica again.
    pub(crate) fn note_created(&mut self, id: RangeId) {
        self.absent.remove(&id);
    }

    /// A message has created the replica, and may have been stale.
    pub(crate) fn note_unproven(&mut self, id: RangeId) {
        self.unproven.insert(id);
    }

    /// Keeps the space of a removed replica until its tombstone is durable.
    pub(crate) fn begin_deleting(&mut self, id: RangeId, range: HostedRange, tombstone: HardState) {
        let absent = Absent { hard_state: tombstone, leaderships_left: range.leaderships_left() };
        self.deleting.insert(id, Removal { space: Some(range.space), absent, is_durable: false });
    }

    #[cfg(test)]
    pub(crate) fn is_deleting(&self, id: RangeId) -> bool {
        self.deleting.contains_key(&id)
    }

    /// The tombstone is durable.
    pub(crate) fn handle_durable(&mut self, kv: &KvShard, id: RangeId) {
        if let Some(removal) = self.deleting.get_mut(&id) {
            removal.is_durable = true;
            self.drop_space(kv, id);
        }
    }

    /// Drops the space once the tombstone is durable and no job uses the space.
    fn drop_space(&mut self, kv: &KvShard, id: RangeId) {
        let Some(removal) = self.deleting.get_mut(&id).filter(|removal| removal.is_durable) else { return };
        if let Some(space) = removal.space.take_if(|space| space.is_idle()) {
            kv.drop_space(space);
        }
    }

    /// Handles a completed job of a space that is being deleted. Fails if the space could not be dropped.
    pub(crate) fn complete(&mut self, kv: &KvShard, id: RangeId, done: KvDone) -> Result<(), KvError> {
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

    /// Whether no replica is about to be removed.
    pub(crate) fn is_settled(&self) -> bool {
        self.leaving.is_empty() && self.unproven.is_empty()
    }

    /// When a replica next asks about its removal, or is deleted for lack of a leader.
    pub(crate) fn next_timeout(&self, replicas: &Replicas) -> Option<Instant> {
        let unproven = self.unproven.iter().filter_map(|id| unproven_deadline(*id, replicas));
        earlier(self.leaving.values().copied().min(), unproven.min())
    }

    /// Takes the replicas whose own log shows their removal, and asks the members about those that are not sure.
    pub(crate) fn take_left(&mut self, now: Instant, replicas: &Replicas, outbox: &mut Outbox) -> Vec<RangeId> {
        let mut left = Vec::new();
        if self.leaving.is_empty() {
            return left;
        }
        for (id, mut ask_at) in std::mem::take(&mut self.leaving) {
            let group = replicas.multi.group(id);
            let Some(group) = group.filter(|group| !group.membership().contains(replicas.node)) else { continue };
            // All entries are applied, so no write to the space is pending.
            if group.is_removed() && group.applied() == group.last().index {
                left.push(id);
                continue;
            }
            if ask_at <= now {
                ask_at = now + REMOVAL_QUERY_INTERVAL;
                for member in group.membership().members() {
                    outbox.send(member, id, Part::IsMember);
                }
            }
            self.leaving.insert(id, ask_at);
        }
        left
    }

    /// Takes the replicas that were created by a stale message.
    pub(crate) fn take_stale(&mut self, now: Instant, replicas: &Replicas) -> Vec<RangeId> {
        if self.unproven.is_empty() {
            return Vec::new();
        }
        self.unproven.retain(|id| unproven_deadline(*id, replicas).is_some());
        self.unproven.extract_if(.., |id| unproven_deadline(*id, replicas).is_some_and(|at| at <= now)).collect()
    }

    /// Handles a committed membership change. The leader notifies removed nodes, because they no longer receive the
    /// log.
    pub(crate) fn handle_committed(&mut self, group: &Group, entry: LogId, before: &Membership, outbox: &mut Outbox) {
        let identity = group.identity();
        for gone in before.members().into_iter().filter(|node| !group.membership().contains(*node)) {
            if gone == identity.node {
                self.leave(identity.range, Instant::default());
            } else if group.role() == Role::Leader {
                outbox.send(gone, identity.range, Part::NotMember { since: entry, as_of: entry });
            }
        }
    }
}

/// When a replica created on demand is deleted, unless a leader contacts it first. `None` if it has learned that it is
/// a member, or no longer exists.
fn unproven_deadline(id: RangeId, replicas: &Replicas) -> Option<Instant> {
    let (group, range) = replicas.get(id)?;
    // Memberships up to its removal are outdated.
    let is_proven = group.last() > range.hard_state.removed && group.membership().contains(replicas.node);
    (!is_proven).then(|| group.last_contact().max(replicas.refills.asked_at(id)).unwrap_or_default() + REMOVAL_SILENCE)
}

/// Whether a replica must go, because another node reports that it is not a member from `since` up to `as_of`.
pub(crate) fn is_removed_by(group: &Group, since: LogId, as_of: LogId) -> bool {
    let knows = !group.membership().contains(group.identity().node);
    // Its own membership may have a higher index and name this node, in an entry that a later term has overwritten.
    let is_behind = group.members_since() < since.index || group.last() < as_of;
    // The log may end with the removal, without the replica knowing that it is committed.
    is_behind || knows && group.last() == since
}

/// Replies `NotMember` to a vote request or `IsMember` query from a node that is not a member.
pub(crate) fn answer_non_member(id: RangeId, from: NodeId, replicas: &Replicas, outbox: &mut Outbox) {
    // The membership of a damaged replica may be long out of date.
    let Some((group, range)) = replicas.get(id).filter(|(group, _)| !group.is_refilling()) else { return };
    let (since, members) = range.members();
    // A node whose addition is not committed here yet must not get this reply.
    if !members.is_empty() && !members.contains(from) && !group.membership().contains(from) {
        outbox.send(from, id, Part::NotMember { since: *since, as_of: range.applied_id() });
    }
}
