//! Reads and writes the retain ranges of this shard, and carries out their effects.

use super::branches::Reach;
use super::conversion::follow_format;
use super::paging::{Item, Purpose};
use super::replication::Replication;
use super::{ListReply, RetainMessage, RetainService};
use crate::context::Context;
use crate::ranges::Machine;
use bifro_core::admin::{RetainedScan, Versioned};
use bifro_core::changes::{Changes, HORIZON_KEY};
use bifro_core::ids::{NodeId, NodeIdx, RangeId, RangeIdx, RangeKind, TenantIdx};
use bifro_core::message::Message;
use bifro_core::ports::{Flush, PortError, RetainAnswer, RetainWrite, RetainedMessage};
use bifro_core::span::Span;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::{Calendar, Instant, earlier};
use bifro_core::timing::RETAINED_POSTPONED_MAX;
use bifro_range::ReplyTo;
use bifro_range::limits::RETAINED_FIND_STEPS_MAX;
use bifro_range::retain::{Find, Reached, RetainEffect, RetainTable, Version, loaded_keys};
use bifro_store::host::{Host, HostError};
use std::sync::Arc;

/// Topics that searches of all ranges may visit in one turn. The remaining ranges are searched later.
const SEARCHED_PER_TURN: usize = 8 * RETAINED_FIND_STEPS_MAX;

/// The least cost of searching a range, in visited topics.
const RANGE_STEPS: usize = 8;

/// Messages that each range gives to a slice at least.
const LISTED_MIN: usize = 4;

/// Topics that a slice looks at, in all ranges of a shard together.
const LISTED_STEPS: usize = 4_096;

/// Bytes that a slice reads from the disk, on one shard.
const LISTED_BYTES: usize = 1 << 20;

/// Bytes of payloads that a range keeps of those that it loads at the start.
const LOADED_CACHE_BYTES: u64 = 64 << 10;

/// With this many bytes, the changes of a range are worth a sync.
const POSTPONED_BYTES_MAX: usize = 64 << 10;

impl Machine for RetainTable {
    type Effect = RetainEffect;

    const KIND: RangeKind = RangeKind::Retain;

    fn changes(&mut self) -> Option<&mut Changes> {
        self.changes()
    }

    fn next_timeout(&self) -> Option<Instant> {
        self.next_timeout()
    }
}

pub(super) fn figures(table: &RetainTable) -> [u64; 5] {
    [table.messages(), table.bytes(), table.cleared_bytes(), table.resident_bytes(), table.cached_bytes()]
}

/// Delays the table's changes until the blob of a message is stored.
pub(super) fn require_blob(table: &mut RetainTable, message: &Message) {
    if let Some((blob, changes)) = message.blob().zip(table.changes()) {
        changes.require(blob);
    }
}

fn has_paged_out(messages: &[RetainedMessage]) -> bool {
    messages.iter().any(|retained| retained.message.payload_bytes() == 0)
}

/// How much of [`SEARCHED_PER_TURN`] is spent.
#[derive(Debug, Default)]
pub(super) struct SearchBudget {
    turn: Instant,
    spent: usize,
}

impl SearchBudget {
    /// Returns whether this many topics of a range may be searched now.
    fn spend(&mut self, now: Instant, topics: u32) -> bool {
        if self.turn != now {
            *self = Self { turn: now, spent: 0 };
        }
        self.spent += (topics as usize).clamp(RANGE_STEPS, RETAINED_FIND_STEPS_MAX);
        self.spent <= SEARCHED_PER_TURN
    }
}

impl RetainService {
    pub(crate) fn table(&self, cx: &Context, range: RangeIdx) -> &RetainTable {
        &self.ranges[cx.layout.local(range)].machine
    }

    /// Reads a range from storage. Blocks.
    pub(crate) fn load(
        &mut self,
        cx: &Context,
        host: &Host,
        range: RangeIdx,
        find_tenant: &dyn Fn(&str) -> Arc<TenantCtx>,
    ) -> Result<(), HostError> {
        let table = &mut self.ranges[cx.layout.local(range)].machine;
        *table = RetainTable::durable();
        follow_format(table, host);
        let id = RangeId::of(RangeKind::Retain, range);
        host.for_each(id, vec![Span::only(HORIZON_KEY)], |_, record| table.load_horizon(record))?;
        host.for_each(id, vec![loaded_keys()], |_, record| {
            table.load(record, find_tenant)?;
            while table.cached_bytes() > LOADED_CACHE_BYTES && table.page_out_next(0) {}
            // The list of new topics would keep their payloads.
            self.branches.follow(range, table);
            Ok(())
        })?;
        table.shrink_to_fit();
        if !table.is_converted() {
            self.conversion.add(host, range);
        }
        Ok(())
    }

    pub(crate) fn doubt_clock(&mut self, now: Instant) {
        self.ranges.change_all(|table| table.doubt_clock(now));
    }

    pub(crate) fn set_calendar(&mut self, calendar: Calendar) {
        self.ranges.change_all(|table| table.set_calendar(calendar));
    }

    pub(crate) fn ranges_timeout(&self) -> Option<Instant> {
        earlier(earlier(self.ranges.next_timeout(), self.conversion.next_timeout()), self.flush_at)
    }

    pub(crate) fn handle_timeout(&mut self, cx: &mut Context, now: Instant) {
        self.convert(cx, now);
        if self.flush_at.take_if(|at| *at <= now).is_some() {
            self.ranges.hasten();
            // All shards have the same tick, so one sync can serve them.
            if let Some(host) = cx.host.as_ref().filter(|_| self.ranges.all().iter().all(|it| it.held_count() == 0)) {
                host.relax();
            }
        }
        for range in self.ranges.due(now) {
            self.read(cx, now, range, |table, effects| table.handle_timeout(now, effects));
        }
    }

    /// Carries out the effects whose changes are durable now.
    pub(crate) fn release(&mut self, cx: &mut Context, now: Instant, range: RangeIdx) {
        let Some(host) = &cx.host else { return };
        self.ranges[cx.layout.local(range)].release(host, &mut self.effects);
        self.carry_out(cx, now);
    }

    /// A node that is being drained is not in sync with the nodes that still lack its blobs.
    pub(crate) fn update_metrics(&mut self, cx: &Context, lacking_blobs: usize) {
        let metrics = &cx.metrics;
        let [messages, bytes, cleared_bytes, resident_bytes, _] = self.ranges.sums();
        metrics.retained_messages.set(messages);
        metrics.retained_bytes.set(bytes);
        metrics.retained_resident_bytes.set(resident_bytes);
        metrics.retained_cleared_bytes.set(cleared_bytes);
        metrics
            .retained_unsynced_links
            .set((cx.links.nodes().others.len().saturating_sub(self.compared.len()) + lacking_blobs) as u64);
    }

    /// One slice of an operator's list. Topics are spread evenly, so a few from each range make a run without gaps.
    pub(super) fn list(&mut self, cx: &mut Context, now: Instant, scan: &RetainedScan, reply: ListReply) {
        let ranges = self.ranges.all();
        let most = 2 * scan.limit / usize::from(cx.layout.ranges) + LISTED_MIN;
        let steps = most.max(LISTED_STEPS / ranges.len().max(1));
        let mut items = Vec::new();
        let mut next = ranges.iter().filter_map(|range| range.machine.list(now, scan, (most, steps), &mut items)).min();
        items.retain(|(it, _)| next.as_deref().is_none_or(|next| it.message.topic() < next));
        items.sort_unstable_by(|(one, _), (other, _)| one.message.topic_bytes().cmp(other.message.topic_bytes()));
        let (tenant, mut bytes) = (cx.tenants.get(scan.tenant), 0);
        let is_beyond = |(retained, _): &Versioned| {
            let (topic, before) = (retained.message.topic(), bytes);
            let paged_out =
                tenant.and_then(|it| self.table(cx, cx.layout.range_of(it, topic)).paged_out(it.idx, topic));
            bytes += paged_out.map_or(0, |(_, bytes)| bytes);
            before >= LISTED_BYTES
        };
        if let Some(end) = items.iter().position(is_beyond) {
            next = items.drain(end..).next().map(|(retained, _)| retained.message.topic().into());
        }
        let item = |(retained, (at, node))| Item::new(scan.tenant, retained, Version { at, node: NodeId(node) });
        self.answer_with(cx, now, items.into_iter().map(item).collect(), Purpose::List(next, reply));
    }

    pub(super) fn store(
        &mut self,
        cx: &mut Context,
        now: Instant,
        to: ReplyTo,
        (range, tenant): (RangeIdx, TenantIdx),
        &RetainWrite { retained: RetainedMessage { ref message, ref publisher }, flush, lost_at }: &RetainWrite,
    ) {
        let mut is_outdated = false;
        self.write(cx, now, range, flush, |table, cx, replication, effects| {
            let result = match cx.tenants.get(tenant) {
                None => Err(PortError::Unavailable),
                Some(_)
                    if message.payload_bytes() > 0 && cx.is_short_of_space_for(tenant) && !message.is_promised() =>
                {
                    Err(PortError::QuotaExceeded)
                }
                Some(tenant) => match lost_at {
                    None => table.set(now, tenant, publisher, message),
                    Some(lost_at) => table.set_late_will(now, lost_at, tenant, publisher, message),
                },
            };
            is_outdated = result == Err(PortError::NotOwner);
            if result.is_ok() {
                require_blob(table, message);
            }
            if result.is_ok()
                && cx.links.is_clustered()
                && let Some(replica) = table.replica(tenant, message.topic())
            {
                let (may_repeat, replica) = (table.may_repeat(now, replica.version), replica.encode(now));
                effects.push(match may_repeat {
                    true => RetainEffect::Changed { to, tenant, replica },
                    false => RetainEffect::Stored { token: replication.start(cx, to, tenant, replica, flush) },
                });
            } else {
                effects.push(RetainEffect::Set { to, result });
            }
        });
        // Live subscribers need not wait for the disk. In a cluster they wait for the copies of the other retain nodes.
        if cx.host.is_some() && !cx.links.is_clustered() && !is_outdated {
            cx.out.send(to.shard, RetainMessage::Answer { req: to.req, answer: RetainAnswer::Visible });
        }
    }

    /// Searches the ranges here that can have a match. All ranges that are done at once share one answer.
    pub(super) fn search_all(&mut self, cx: &mut Context, now: Instant, to: ReplyTo, reach: Reach, find: &Find) {
        let (mut done, mut messages) = (self.ranges.all().len(), Vec::new());
        for (range, topics) in self.branches.ranges(reach) {
            let table = &mut self.ranges[cx.layout.local(range)].machine;
            if self.budget.spend(now, topics) {
                table.find(now, to, find.clone(), &mut self.effects);
            } else {
                table.find_later(to, find.clone());
            }
            let is_done = |effect: &mut RetainEffect| match effect {
                RetainEffect::Found { reached: Reached::End, messages, .. } => !has_paged_out(messages),
                _ => false,
            };
            match self.effects.pop_if(is_done) {
                Some(RetainEffect::Found { messages: found, .. }) => messages.extend(found),
                _ => done -= 1,
            }
        }
        self.carry_out(cx, now);
        if done > 0 {
            cx.out.send(to.shard, RetainMessage::Found { req: to.req, ranges: done, messages, reached: Reached::End });
        }
    }

    /// Changes a range. The effects wait until the change is durable, unless it is postponed.
    pub(super) fn write(
        &mut self,
        cx: &mut Context,
        now: Instant,
        range: RangeIdx,
        flush: Flush,
        call: impl FnOnce(&mut RetainTable, &mut Context, &mut Replication, &mut Vec<RetainEffect>),
    ) {
        let range = &mut self.ranges[cx.layout.local(range)];
        let may_wait = flush == Flush::Postponed && !cx.is_stopping && !range.machine.has_changes();
        call(&mut range.machine, cx, &mut self.replication, &mut self.effects);
        let may_wait = may_wait && !matches!(self.effects.last(), Some(RetainEffect::Changed { .. }));
        match range.machine.changes() {
            Some(changes) if may_wait && changes.len() < POSTPONED_BYTES_MAX && !changes.requires_blobs() => {
                changes.postpone(*self.flush_at.get_or_insert(now.next_tick(RETAINED_POSTPONED_MAX)));
            }
            // The call may have changed nothing, because of a change that is only postponed.
            Some(changes) => changes.hasten(),
            None => {}
        }
        self.branches.follow(range.idx, &mut range.machine);
        if let Some(host) = &cx.host {
            range.gate(host, &mut self.effects);
            if range.held_count() > 0 || range.machine.has_changes() {
                host.hurry();
            }
        }
        self.carry_out(cx, now);
    }

    /// Reads a range. The effects do not wait: a message that a crash undoes was never acknowledged, and with a full
    /// disk the wait would not end.
    pub(super) fn read(
        &mut self,
        cx: &mut Context,
        now: Instant,
        range: RangeIdx,
        call: impl FnOnce(&mut RetainTable, &mut Vec<RetainEffect>),
    ) {
        let table = &mut self.ranges[cx.layout.local(range)].machine;
        call(table, &mut self.effects);
        // The timer removes expired messages.
        self.branches.follow(range, table);
        self.carry_out(cx, now);
    }

    fn carry_out(&mut self, cx: &mut Context, now: Instant) {
        let mut effects = std::mem::take(&mut self.effects);
        for effect in effects.drain(..) {
            match effect {
                RetainEffect::Changed { to, tenant, replica } => {
                    let token = self.replication.start(cx, to, tenant, replica, Flush::Awaited);
                    self.replication.confirm(cx, token, &[NodeIdx::HERE]);
                }
                RetainEffect::Stored { token } => self.replication.confirm(cx, token, &[NodeIdx::HERE]),
                RetainEffect::Merged { to } => cx.out.send(to.shard, RetainMessage::Merged { req: to.req }),
                RetainEffect::Set { to, result } => {
                    cx.out.send(to.shard, RetainMessage::Answer { req: to.req, answer: RetainAnswer::Set(result) });
                }
                RetainEffect::Found { to, tenant, messages, reached } if has_paged_out(&messages) => {
                    let items = messages.into_iter().map(|retained| Item::new(tenant, retained, Version::OLDEST));
                    self.answer_with(cx, now, items.collect(), Purpose::Search(to, reached));
                }
                RetainEffect::Found { to, messages, reached, .. } => {
                    cx.out.send(to.shard, RetainMessage::Found { req: to.req, ranges: 1, messages, reached });
                }
                RetainEffect::Outdated { tenant, replica } => {
                    self.answer_with(cx, now, vec![Item { tenant, replica: Some(replica) }], Purpose::Rewrite);
                }
            }
        }
        self.effects = effects;
    }
}
