//! Lets QoS 1 messages go ahead of the disk, and has them written if their clients do not acknowledge in time.
//!
//! A write also proves that this node still leads the range. A deposed leader could otherwise serve the old connection
//! of a session that has a new one elsewhere. So nothing goes ahead without Raft's leader lease.

use super::InboxService;
use crate::context::Context;
use crate::dist::DistService;
use crate::mutation::Mutation;
use crate::ranges::inbox_id;
use bifro_core::ids::{InboxSeq, RangeIdx, Slot};
use bifro_core::message::QoS;
use bifro_core::ports::Insertion;
use bifro_core::time::Instant;
use bifro_core::timing::ELECTION_TIMEOUT;
use bifro_range::ReplyTo;
use bifro_range::inbox::{InboxEffect, PushedAhead};

/// A message that was pushed and not written. It may have been acknowledged or written since.
#[derive(Clone, Copy, Debug)]
pub(super) struct Unwritten {
    range: RangeIdx,
    inbox: Slot,
    seq: InboxSeq,
    since: Instant,
}

/// Whether a range may push and answer without a write.
pub(super) fn may_go_ahead(cx: &Context, now: Instant, range: RangeIdx) -> bool {
    let Some(host) = &cx.host else { return false };
    if !cx.links.is_clustered() || cx.is_planted(Mutation::GoAheadWithoutLease) {
        return true;
    }
    // The lease is shorter than an election timeout.
    host.has_leader_lease(cx.lease_clock.read(now, ELECTION_TIMEOUT), inbox_id(range))
}

impl InboxService {
    /// Pushes a message at once. Returns false, and does nothing, if it has to be durable first.
    pub(super) fn store_ahead(
        &mut self,
        cx: &mut Context,
        now: Instant,
        dist: &mut DistService,
        to: ReplyTo,
        insertion: &Insertion,
    ) -> bool {
        let &Insertion { range: idx, tenant, ref places, ref message, .. } = insertion;
        let may_repeat = message.qos() == QoS::AtLeastOnce || cx.is_planted(Mutation::SendQos2Ahead);
        let (&[place], Some(tenant)) = (&places[..], cx.tenants.get(tenant)) else { return false };
        if !may_repeat || message.blob().is_some() || !may_go_ahead(cx, now, idx) {
            return false;
        }
        let range = &mut self.ranges[cx.layout.local(idx)];
        let pushed = range.machine.insert_ahead(now, to, &tenant.settings, place, message, &mut self.effects);
        let Some(PushedAhead { push, unwritten }) = pushed else { return false };
        if unwritten.is_some() && cx.is_planted(Mutation::AnswerUnwritten) {
            self.effects.push(InboxEffect::Inserted { to, result: Ok(()) });
        } else if let Some(seq) = unwritten {
            self.unwritten.push_back(Unwritten { range: idx, inbox: place.0, seq, since: now });
        } else if let Some(host) = &mut cx.host {
            range.gate(host, &mut self.effects);
            range.record_if_large(host, &cx.metrics);
        }
        self.effects.extend(if cx.is_planted(Mutation::OvertakeHeldPushes) { Some(push) } else { range.pass(push) });
        self.carry_out(cx, dist, idx);
        true
    }

    /// When the oldest unwritten message is written, if the shard is idle by then.
    pub(super) fn next_write(&self, cx: &Context) -> Option<Instant> {
        self.unwritten.front().map(|oldest| oldest.since + cx.ack_wait.current())
    }

    /// Writes the messages whose wait is over.
    pub(super) fn write_overdue(&mut self, cx: &mut Context, now: Instant, dist: &mut DistService) {
        while let Some(late) = self.unwritten.pop_front_if(|oldest| cx.ack_wait.is_over(now, oldest.since)) {
            if self.is_open(cx, &late) {
                self.call(cx, dist, late.range, |table, _, effects| table.give_up_waiting(late.inbox, effects));
            }
        }
    }

    /// Forgets the oldest messages as far as they are answered, so that no timer wakes the shard for them.
    pub(crate) fn forget_answered(&mut self, cx: &Context) {
        while self.unwritten.front().is_some_and(|oldest| !self.is_open(cx, oldest)) {
            self.unwritten.pop_front();
        }
    }

    /// Adds the outstanding answers of a range to `effects`, because its leadership has ended.
    pub(super) fn abandon_unwritten(&mut self, cx: &Context, range: RangeIdx, effects: &mut Vec<InboxEffect>) {
        let table = &mut self.ranges[cx.layout.local(range)].machine;
        self.unwritten.iter().filter(|it| it.range == range).for_each(|it| table.give_up_waiting(it.inbox, effects));
    }

    fn is_open(&self, cx: &Context, message: &Unwritten) -> bool {
        self.table(cx, message.range).is_unwritten(message.inbox, message.seq)
    }
}
