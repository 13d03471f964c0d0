//! An operator lists, cancels or restores delayed messages.
//!
//! Each operation first reads the records that it concerns. A schedule has one read at a time, so no read finds what
//! another operation has just deleted.

use super::Schedules;
use super::schedule::{Reading, Schedule};
use crate::inbox::effect::InboxEffect;
use crate::inbox::table::InboxTable;
use alloc::vec::Vec;
use bifro_core::changes::Changes;
use bifro_core::delayed::{Delay, DelayedId, DelayedMessage, DelayedOp, DelayedOutcome, DelayedScan, WaitingMessage};
use bifro_core::ids::RangeIdx;
use bifro_core::span::Span;
use bifro_core::tenant::{TenantCtx, TenantName};
use bifro_core::time::{Calendar, Instant};
use bifro_mqtt::topic::filter_matches;
use core::ops::Bound;

#[derive(Debug)]
pub(super) struct Operation {
    /// Comes back in [`InboxEffect::DelayedDone`].
    token: u32,
    op: DelayedOp,
}

impl InboxTable {
    /// About how many messages a tenant has, but 0 only if it has none; and the next tenant that has a schedule.
    pub fn delayed_of(&self, tenant: &TenantName) -> (u64, Option<&TenantName>) {
        let Schedules { by_tenant, all, .. } = &self.schedules;
        let next = by_tenant.range::<TenantName, _>((Bound::Excluded(tenant), Bound::Unbounded)).next();
        // The count omits the messages that are being sent.
        (by_tenant.get(tenant).map_or(0, |index| all[index].waiting.0.max(1)), next.map(|(name, _)| name))
    }

    /// Begins an operation on the delayed messages of a tenant. The table must be durable.
    pub fn operate_on_delayed(
        &mut self,
        now: Instant,
        token: u32,
        tenant: &TenantCtx,
        op: DelayedOp,
        effects: &mut Vec<InboxEffect>,
    ) {
        let schedule = self.schedules.open(tenant, self.accounts.calendar);
        schedule.operations.push_back(Operation { token, op });
        effects.extend(schedule.begin_operation(self.accounts.calendar));
        let index = schedule.index;
        self.schedules.update(now, index);
    }
}

impl Schedule {
    /// Begins the read of the next operation.
    pub(super) fn begin_operation(&mut self, calendar: Calendar) -> Option<InboxEffect> {
        let mut operation = self.operations.pop_front_if(|_| self.reading.is_none())?;
        let (spans, limit) = match &mut operation.op {
            DelayedOp::List(scan) | DelayedOp::Cancel(scan) => self.span_of(scan, self.begun.next()),
            DelayedOp::Export(scan) => self.span_of(scan, self.first_stored()),
            DelayedOp::Restore(all) => {
                all.iter_mut().for_each(|it| it.id.due = self.clock.time(calendar.moment(it.due_at)));
                bifro_core::sort::by_key(all, |it| it.id);
                all.dedup_by_key(|it| it.id);
                (all.iter().map(|it| Span::only(&self.key(it.id))).collect(), usize::MAX)
            }
        };
        self.reading = Some(Reading::Operation(operation));
        Some(InboxEffect::ReadDelayed { schedule: self.index, spans, limit })
    }

    /// The records that a scan reads if it passes over those before `first`, and how many at most.
    fn span_of(&self, scan: &DelayedScan, first: DelayedId) -> (Vec<Span>, usize) {
        let from = scan.from.max(first);
        ([self.keys(from, scan.to.map(|to| to.max(from)))].into(), scan.limit.max(1))
    }

    /// Ends an operation with the messages that it has read. Returns `None` if it must read more.
    pub(super) fn end_operation(
        &mut self,
        (now, calendar, range): (Instant, Calendar, RangeIdx),
        Operation { token, op }: Operation,
        (page, next): (Vec<(DelayedId, DelayedMessage)>, Option<DelayedId>),
        changes: &mut Changes,
    ) -> Option<InboxEffect> {
        let outcome = match op {
            DelayedOp::List(scan) => DelayedOutcome::Done(self.select(calendar, &scan, self.begun, page), next),
            DelayedOp::Export(scan) => {
                DelayedOutcome::Done(self.select(calendar, &scan, DelayedId::default(), page), next)
            }
            DelayedOp::Cancel(scan) => {
                let selected = self.select(calendar, &scan, self.begun, page);
                selected.iter().for_each(|it| self.cancel(it.id, &it.delayed, range, changes));
                DelayedOutcome::Done(selected, next)
            }
            DelayedOp::Restore(mut all) => {
                let rest = next.map_or(Vec::new(), |next| all.split_off(all.partition_point(|it| it.id < next)));
                all.retain(|it| page.binary_search_by_key(&it.id, |(id, _)| *id).is_err());
                let has_room = all.iter().all(|WaitingMessage { id, due_at, delayed }| {
                    let new = self.next_id(now, calendar, Delay::Until(*due_at), range);
                    // An overdue message is due now, and has used up a part of its lifetime.
                    let overdue = calendar.date(now).since(*due_at);
                    let lifetime = delayed.lifetime.map(|lifetime| lifetime.saturating_sub(overdue));
                    let delayed = &DelayedMessage { lifetime, ..delayed.clone() };
                    self.add(if new.due == id.due { *id } else { new }, delayed, range, changes)
                });
                if has_room && !rest.is_empty() {
                    self.operations.push_front(Operation { token, op: DelayedOp::Restore(rest) });
                    return None;
                }
                if has_room { DelayedOutcome::Done(Vec::new(), None) } else { DelayedOutcome::Full }
            }
        };
        Some(InboxEffect::DelayedDone { token, outcome })
    }

    fn select(
        &self,
        calendar: Calendar,
        scan: &DelayedScan,
        after: DelayedId,
        page: Vec<(DelayedId, DelayedMessage)>,
    ) -> Vec<WaitingMessage> {
        let is_meant = |topic: &str| scan.filter.as_deref().is_none_or(|filter| filter_matches(filter, topic));
        let mut selected = Vec::new();
        for (id, delayed) in page {
            if id > after && is_meant(delayed.message.topic()) {
                selected.push(WaitingMessage { id, due_at: calendar.date(self.clock.moment(id.due)), delayed });
            }
        }
        selected.retain(|waiting| scan.selection.as_ref().is_none_or(|selection| selection.has(waiting)));
        selected
    }
}
