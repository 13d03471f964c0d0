//! The delayed messages of the ranges that this shard serves: their arrival, their reads, and operators' commands.

use super::InboxService;
use super::insertion::refuse_for_space;
use crate::context::Context;
use crate::dist::DistService;
use crate::ranges::inbox_id;
use crate::small::extract;
use bifro_core::admin::Reply;
use bifro_core::delayed::{DelayedOp, DelayedOutcome, ServedSchedules};
use bifro_core::ids::RangeIdx;
use bifro_core::ports::{Insertion, PortError};
use bifro_core::span::{Priority, Span};
use bifro_core::tenant::{TenantCtx, TenantName};
use bifro_core::time::Instant;
use bifro_range::ReplyTo;
use bifro_range::inbox::InboxEffect;
use bifro_range::limits::DELAYED_WINDOW_BYTES;
use bifro_store::host::Read;
use litemap::LiteMap;

/// Marks the read of a schedule in the upper half of a token.
pub(super) const DELAYED: u32 = u32::MAX - 2;

/// The commands that have no answer yet. If the leadership ends first, they may still take effect.
#[derive(Debug, Default)]
pub(super) struct DelayedCommands {
    open: LiteMap<u32, (RangeIdx, Reply<DelayedOutcome>)>,
    last: u32,
}

impl DelayedCommands {
    pub(super) fn answer(&mut self, token: u32, outcome: DelayedOutcome) {
        if let Some((_, reply)) = self.open.remove(&token) {
            reply.send(outcome);
        }
    }

    pub(super) fn abandon(&mut self, range: RangeIdx) {
        for (_, (_, reply)) in extract(&mut self.open, |_, (of, _)| *of == range) {
            reply.send(DelayedOutcome::Elsewhere);
        }
    }
}

/// Carries out [`InboxEffect::ReadDelayed`].
pub(super) fn read(cx: &mut Context, range: RangeIdx, schedule: u32, spans: Vec<Span>, limit: usize) {
    let (token, bytes) = (u64::from(DELAYED) << 32 | u64::from(schedule), DELAYED_WINDOW_BYTES as usize);
    if let Some(host) = &mut cx.host {
        host.read(inbox_id(range), Read { priority: Priority::Bulk, ..Read::new(token, spans, (limit, bytes)) });
    }
}

impl InboxService {
    /// Stores the message in an envelope. It takes room on the disk whatever its QoS is.
    pub(super) fn store_delayed(
        &mut self,
        cx: &mut Context,
        now: Instant,
        dist: &mut DistService,
        to: ReplyTo,
        Insertion { range, tenant, message, origin, .. }: &Insertion,
    ) {
        self.call(cx, dist, *range, |table, cx, effects| match cx.tenants.get(*tenant) {
            None => effects.push(InboxEffect::Inserted { to, result: Err(PortError::Unavailable) }),
            Some(_) if cx.is_short_of_space_for(*tenant) => {
                cx.metrics.delayed_refused.add(1);
                refuse_for_space(to, message, effects);
            }
            Some(tenant) => {
                let is_stored = table.delay(now, to, tenant, (message, *origin), effects);
                cx.metrics.delayed_refused.add((!is_stored).into());
            }
        });
    }

    pub(crate) fn served_schedules(&self, cx: &Context, tenant: &TenantName, can_delay: bool) -> ServedSchedules {
        let served = cx.layout.local_ranges().filter(|&range| self.serves(cx, range));
        let found = served.map(|range| (range, self.table(cx, range).delayed_of(tenant)));
        ServedSchedules {
            placement: cx.layout.placement(),
            can_delay,
            served: found.clone().map(|(range, (waiting, _))| (range, waiting)).collect(),
            next_tenant: found.filter_map(|(_, (_, next))| next).min().cloned(),
        }
    }

    pub(crate) fn operate_on_delayed(
        &mut self,
        cx: &mut Context,
        now: Instant,
        dist: &mut DistService,
        (tenant, range): (&TenantCtx, RangeIdx),
        op: DelayedOp,
        reply: Reply<DelayedOutcome>,
    ) {
        if !self.serves_here(cx, range) || cx.host.is_none() {
            return reply.send(DelayedOutcome::Elsewhere);
        }
        if matches!(op, DelayedOp::Restore(_)) && cx.is_short_of_space() {
            return reply.send(DelayedOutcome::Full);
        }
        let token = self.delayed.last.wrapping_add(1);
        self.delayed.last = token;
        self.delayed.open.insert(token, (range, reply));
        self.call(cx, dist, range, |table, _, effects| table.operate_on_delayed(now, token, tenant, op, effects));
    }
}
