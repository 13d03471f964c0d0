//! An operator's commands to the persistent sessions that this shard serves.
//!
//! They do not travel to a leader as a client's requests do: the admin thread asks the node that serves the range. If
//! the leadership ends first, the reply is dropped, and the admin thread asks again.

use super::ranges::fetch;
use super::{Caller, InboxService};
use crate::context::Context;
use crate::dist::DistService;
use bifro_core::admin::{HandBacks, Reply, ServedRanges, SessionKey, SessionOp, SessionOutcome};
use bifro_core::changes::RecordError;
use bifro_core::ids::{InboxSeq, NodeIdx, RangeIdx, ReqId, Slot, TenantIdx};
use bifro_core::ports::{InboxAnswer, PortError};
use bifro_core::time::Instant;
use bifro_range::inbox::{Fetched, InboxEffect, queued_keys};
use bifro_range::limits::INBOX_FETCH_BYTES_MAX;
use bifro_store::host::Read;
use litemap::LiteMap;
use std::ops::Range;

/// Marks the operator in a [`Caller`]. No shard counts that many leaders.
pub(super) const OPERATOR: u32 = u32::MAX;

/// Marks a peek in the upper half of a read's token. No fetch has so high a number.
pub(super) const PEEK: u32 = u32::MAX;

/// What a command waits for.
#[derive(Debug)]
enum Awaited {
    /// Its change to be durable, and this many answers that say so.
    Answers(usize, SessionOutcome),
    /// Records of paged-out messages.
    Records { inbox: Slot, from: InboxSeq, limit: usize, needed: Range<InboxSeq> },
}

/// The commands that have no answer yet.
#[derive(Debug, Default)]
pub(super) struct Commands {
    open: LiteMap<u32, (RangeIdx, Awaited, Reply<SessionOutcome>)>,
    last: u32,
}

impl Commands {
    const fn next_id(&mut self) -> u32 {
        self.last = self.last.wrapping_add(1);
        self.last
    }

    /// Takes an answer of a table.
    pub(super) fn answered(&mut self, req: ReqId, answer: &InboxAnswer) {
        let refusal = match *answer {
            InboxAnswer::Subscribed(result) => result.err(),
            InboxAnswer::Done(_) => None,
            _ => return,
        };
        let id = req.0 as u32;
        let Some((_, Awaited::Answers(left, outcome), _)) = self.open.get_mut(&id) else { return };
        *left -= 1;
        if let Some(refusal) = refusal {
            *outcome = SessionOutcome::Refused(refusal);
        }
        if (*left == 0 || matches!(outcome, SessionOutcome::Refused(_)))
            && let Some((_, Awaited::Answers(_, outcome), reply)) = self.open.remove(&id)
        {
            reply.send(outcome);
        }
    }

    /// Drops the commands to a range whose leadership has ended.
    pub(super) fn abandon(&mut self, range: RangeIdx) {
        self.open.retain(|_, (of, ..)| *of != range);
    }
}

impl InboxService {
    pub(crate) fn served_ranges(&self, cx: &Context) -> ServedRanges {
        let served = cx.layout.local_ranges().filter(|&range| self.serves(cx, range));
        ServedRanges {
            total: cx.layout.ranges,
            are_replicated: self.client.is_some(),
            served: served.map(|range| (range, self.table(cx, range).totals().inboxes)).collect(),
        }
    }

    pub(crate) fn hand_backs(&self, cx: &Context, only: Option<TenantIdx>) -> HandBacks {
        let is_wanted = |tenant: TenantIdx| only.is_none_or(|only| only == tenant);
        let offered = cx.handed_back.iter().filter(|(tenant, _)| is_wanted(**tenant)).map(|(_, count)| count).sum();
        let ranges = self.served_ranges(cx);
        let waiting = ranges.served.iter().find_map(|&(range, _)| self.table(cx, range).tenant_handing_back(only));
        HandBacks { offered, waiting_in: waiting.map(Into::into), ranges }
    }

    /// Whether a range, which may be any number, is served by this shard.
    pub(crate) fn serves_here(&self, cx: &Context, range: RangeIdx) -> bool {
        range.0 < cx.layout.ranges && cx.layout.home(range) == cx.layout.shard && self.serves(cx, range)
    }

    pub(crate) fn administer(
        &mut self,
        cx: &mut Context,
        now: Instant,
        dist: &mut DistService,
        key: &SessionKey,
        op: SessionOp,
        reply: Reply<SessionOutcome>,
    ) {
        let range = cx.layout.range_of(&key.tenant, &key.client_id);
        if !self.serves_here(cx, range) {
            return reply.send(SessionOutcome::Elsewhere);
        }
        let id = self.commands.next_id();
        let answers = match &op {
            SessionOp::Peek(from, limit) => return self.peek(cx, range, key, *from, *limit, reply),
            SessionOp::Create(..) | SessionOp::Append(..) | SessionOp::Subscribe(_) if cx.is_short_of_space() => {
                return reply.send(SessionOutcome::Refused(PortError::QuotaExceeded));
            }
            SessionOp::Subscribe(subscriptions) => subscriptions.len(),
            _ => 0,
        };
        let is_read = matches!(op, SessionOp::Report);
        let to =
            Caller { node: NodeIdx::HERE, shard: cx.layout.shard, announcement: OPERATOR }.reply_to(ReqId(id.into()));
        let mut effects = Vec::new();
        let outcome = self.ranges[cx.layout.local(range)].machine.administer(now, to, key, op, &mut effects);
        if is_read || matches!(outcome, SessionOutcome::Missing | SessionOutcome::Ambiguous | SessionOutcome::Connected)
        {
            return reply.send(outcome);
        }
        self.commands.open.insert(id, (range, Awaited::Answers(answers + 1, outcome), reply));
        self.call(cx, dist, range, |_, _, gated| {
            gated.append(&mut effects);
            gated.push(InboxEffect::Answer(to, InboxAnswer::Done(Ok(()))));
        });
    }

    fn peek(
        &mut self,
        cx: &mut Context,
        range: RangeIdx,
        key: &SessionKey,
        from: InboxSeq,
        limit: usize,
        reply: Reply<SessionOutcome>,
    ) {
        let table = self.table(cx, range);
        let inbox = match table.locate(key) {
            Ok(inbox) => inbox,
            Err(outcome) => return reply.send(outcome),
        };
        let Some(needed) = table.needed_to_peek(inbox, from, limit) else {
            return reply.send(table.peek(inbox, from, limit, Default::default()).expect("no record, no damage"));
        };
        let (id, span) = (self.commands.next_id(), queued_keys(inbox, needed.clone()));
        self.commands.open.insert(id, (range, Awaited::Records { inbox, from, limit, needed }, reply));
        fetch(cx, range, Read::new(u64::from(PEEK) << 32 | u64::from(id), vec![span], (limit, INBOX_FETCH_BYTES_MAX)));
    }

    /// Answers a peek with the records that were read for it.
    pub(super) fn peeked(&mut self, cx: &Context, id: u32, page: Fetched<'_>) -> Result<(), RecordError> {
        if let Some((range, Awaited::Records { inbox, from, limit, needed }, reply)) = self.commands.open.remove(&id) {
            reply.send(self.table(cx, range).peek(inbox, from, limit, (needed, page))?);
        }
        Ok(())
    }
}
