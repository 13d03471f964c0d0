//! The leader's side of a planned transfer. When the leader changes, nothing is on the way to or from the range. So
//! nothing is lost, and nothing must be repeated.
//!
//! | stage | waits until |
//! |---|---|
//! | queued | no range is in transfer; else a message for many ranges might never find them all free |
//! | pausing | the wills and handed-back messages that the range has sent have arrived; it sends no more |
//! | holding | all shards of the cluster [hold](super::holds) their messages, and the earlier ones are answered |
//! | writing | all changes are durable, with the queued QoS 0 messages |
//! | flushing | all shards have answered once more, so they have all that the range has pushed |
//! | electing | Raft has made the heir the leader |
//!
//! Pausing comes first, because the range's own messages may be for itself, or for another range in transfer.
//!
//! Safety does not rest on these stages. A transfer that skips them is a failover.

use super::{Announcement, LeadershipMessage};
use crate::context::Context;
use crate::inbox::InboxService;
use crate::mutation::Mutation;
use crate::ranges::inbox_id;
use crate::small::retain_mut;
use bifro_core::ids::{NodeId, RangeIdx};
use bifro_core::time::Instant;
use bifro_core::timing::{LEADERS_BALANCED_AFTER, TRANSFER_PREPARED_WITHIN, TRANSFER_QUEUED_MAX};
use bifro_store::host::Gate;
use litemap::LiteMap;

/// How much a transfer is needed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// It is given up if it cannot be prepared in time, or would drop messages.
    Optional,
    /// It goes ahead even then.
    Required,
    /// It is not prepared, because this node is sick and would make everybody wait.
    Immediate,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Queued,
    Wanted,
    Pausing,
    Holding,
    Writing(Gate),
    Flushing,
    Electing,
}

#[derive(Debug)]
struct Transfer {
    range: RangeIdx,
    heir: NodeId,
    urgency: Urgency,
    stage: Stage,
    deadline: Instant,
    /// The latest request to hold, and the shards that have not answered it.
    round: u64,
    awaited: u16,
    /// QoS 0 messages that the heir will not get.
    dropped: u64,
}

/// The transfers of the ranges that this shard leads.
#[derive(Debug, Default)]
pub(crate) struct Transfers {
    open: LiteMap<RangeIdx, Transfer>,
    last_round: u64,
    /// A transfer has made clients wait in vain. The next one would probably do the same.
    resting_until: Instant,
    /// When the transfer of a range was last given up to save its QoS 0 messages.
    declined_at: LiteMap<RangeIdx, Instant>,
    /// The nonce of the last process of each node that has begun to stop.
    stopping: LiteMap<NodeId, u64>,
}

impl Transfers {
    /// Queues a transfer. One that is under way keeps its heir.
    pub(crate) fn begin(&mut self, now: Instant, range: RangeIdx, heir: NodeId, urgency: Urgency) {
        let (stage, deadline) = (Stage::Queued, now + TRANSFER_QUEUED_MAX);
        let new = Transfer { range, heir, urgency, stage, deadline, round: 0, awaited: 0, dropped: 0 };
        let transfer = self.open.entry(range).or_insert(new);
        transfer.urgency = transfer.urgency.max(urgency);
    }

    pub(crate) fn heir(&self, range: RangeIdx) -> Option<NodeId> {
        self.open.get(&range).map(|transfer| transfer.heir)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Whether a transfer was overdue lately.
    pub(super) fn is_resting(&self, now: Instant) -> bool {
        now < self.resting_until
    }

    /// Whether a range was too full to move lately. It must not take the turn of the others.
    pub(super) fn has_declined(&self, now: Instant, range: RangeIdx) -> bool {
        self.declined_at.get(&range).is_some_and(|&at| now.since(at) < LEADERS_BALANCED_AFTER)
    }

    pub(super) fn handle_stop(&mut self, node: NodeId, nonce: u64) {
        self.stopping.insert(node, nonce);
    }

    /// Whether a node is about to end, or has ended. A range that went there would need an election.
    pub(crate) fn is_leaving(&self, cx: &Context, node: NodeId) -> bool {
        let process = cx.links.nodes().others.iter().find(|other| other.id == node);
        process.is_none_or(|process| self.stopping.get(&node) == Some(&process.nonce))
    }

    /// Gives up the transfers to such nodes.
    pub(super) fn cancel_to_leaving(&mut self, cx: &mut Context, inbox: &mut InboxService) {
        let is_futile = |transfer: &&Transfer| transfer.stage != Stage::Electing && self.is_leaving(cx, transfer.heir);
        for range in Vec::from_iter(self.open.values().filter(is_futile).map(|transfer| transfer.range)) {
            self.open.remove(&range);
            keep(cx, inbox, range);
        }
    }

    pub(super) fn handle_settled(&mut self, range: RangeIdx, round: u64) {
        if let Some(transfer) = self.open.get_mut(&range).filter(|transfer| transfer.round == round) {
            transfer.awaited -= 1;
        }
    }

    /// The leadership has ended. The shards go on holding until they know the next leader.
    pub(super) fn end(&mut self, cx: &Context, range: RangeIdx) {
        cx.metrics.transfers_dropped_qos0.add(self.open.remove(&range).map_or(0, |transfer| transfer.dropped));
    }

    /// Takes each transfer as far as it can go. The queued ones begin together, if they `may_begin`.
    pub(super) fn advance(&mut self, cx: &mut Context, now: Instant, inbox: &mut InboxService, may_begin: bool) {
        retain_mut(&mut self.open, |&range, transfer| {
            if transfer.stage == Stage::Queued && (may_begin || transfer.deadline <= now) {
                (transfer.stage, transfer.deadline) = (Stage::Wanted, now + TRANSFER_PREPARED_WITHIN);
            }
            if transfer.urgency == Urgency::Optional && transfer.would_drop(cx, inbox) {
                cx.metrics.transfers_declined.add(1);
                self.declined_at.insert(range, now);
                keep(cx, inbox, range);
                return false;
            }
            // Answers that are read after the deadline prove nothing, because their holds may end before the election.
            while now < transfer.deadline
                && let Some(next) = transfer.next_stage(cx, now, inbox, &mut self.last_round)
            {
                transfer.stage = next;
            }
            if transfer.stage != Stage::Electing {
                if now < transfer.deadline {
                    return true;
                }
                transfer.report_overdue(cx);
                self.resting_until = now + LEADERS_BALANCED_AFTER;
                if transfer.urgency != Urgency::Optional {
                    transfer.stage = transfer.elect(cx, now);
                }
            }
            let goes_on = cx.host.as_ref().is_some_and(|host| host.is_transferring(inbox_id(range)));
            if !goes_on {
                keep(cx, inbox, range);
            }
            goes_on
        });
    }
}

impl Transfer {
    fn would_drop(&self, cx: &Context, inbox: &InboxService) -> bool {
        let is_beginning = self.stage == Stage::Wanted && inbox.serves(cx, self.range);
        self.dropped > 0 || is_beginning && inbox.table(cx, self.range).would_drop_in_transfer()
    }

    /// Begins the next stage, if this one is over.
    fn next_stage(
        &mut self,
        cx: &mut Context,
        now: Instant,
        inbox: &mut InboxService,
        last_round: &mut u64,
    ) -> Option<Stage> {
        let range = self.range;
        if self.stage == Stage::Holding {
            inbox.send_back_arrivals(cx, range);
        }
        Some(match self.stage {
            Stage::Electing => return None,
            _ if self.urgency == Urgency::Immediate => self.elect(cx, now),
            Stage::Wanted if cx.is_planted(Mutation::TransferUnprepared) => self.elect(cx, now),
            Stage::Wanted if inbox.serves(cx, range) => {
                inbox.table_mut(cx, range).pause_for_transfer();
                Stage::Pausing
            }
            Stage::Pausing if !inbox.table(cx, range).is_sending() => {
                self.ask_to_hold(cx, last_round);
                Stage::Holding
            }
            Stage::Holding if self.awaited == 0 && !inbox.fanouts.has_range(range) => {
                self.dropped = inbox.table_mut(cx, range).write_for_transfer();
                Stage::Writing(inbox.next_gate(cx, range))
            }
            Stage::Writing(gate) if gate <= cx.host.as_ref()?.applied(inbox_id(range)) => {
                self.ask_to_hold(cx, last_round);
                Stage::Flushing
            }
            Stage::Flushing if self.awaited == 0 => self.elect(cx, now),
            _ => return None,
        })
    }

    fn ask_to_hold(&mut self, cx: &mut Context, last_round: &mut u64) {
        *last_round += 1;
        (self.round, self.awaited) = (*last_round, cx.layout.shards);
        cx.out.broadcast(LeadershipMessage::Announcement(Announcement::Hold { range: self.range, round: self.round }));
    }

    fn elect(&self, cx: &mut Context, now: Instant) -> Stage {
        let (id, heir) = (inbox_id(self.range), self.heir);
        if let Some(Err(error)) = cx.host.as_mut().map(|host| host.transfer_leadership(now, id, heir)) {
            tracing::debug!(range = %id, %heir, %error, "the leadership of a range could not be transferred");
        }
        Stage::Electing
    }

    fn report_overdue(&self, cx: &Context) {
        cx.metrics.transfers_overdue.add(1);
        let outcome = if self.urgency == Urgency::Optional {
            "keeps its leader"
        } else {
            "changes its leader as after a failure"
        };
        tracing::warn!(
            range = %inbox_id(self.range),
            stage = ?self.stage,
            "a range could not finish its open work in time, and {outcome}; check for overloaded nodes"
        );
    }
}

/// This node goes on leading a range.
fn keep(cx: &mut Context, inbox: &mut InboxService, range: RangeIdx) {
    inbox.table_mut(cx, range).cancel_transfer();
    cx.out.broadcast(LeadershipMessage::Announcement(Announcement::Release { range }));
}
