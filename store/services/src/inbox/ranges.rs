//! Loads, calls and retires the inbox tables of this shard, and carries out their effects.

use super::admin::PEEK;
use super::delayed::{self, DELAYED};
use super::insertion::{refuse_unled, send_caught_up, send_inserted};
use super::partitions::{PARTITION, read_chunks};
use super::{Caller, Envelope, InboxService};
use crate::context::Context;
use crate::dist::{DistService, Requester, mark};
use crate::mutation::Mutation;
use crate::ranges::{Machine, inbox_id};
use bifro_core::admin::FillingSession;
use bifro_core::changes::Changes;
use bifro_core::ids::{RangeIdx, RangeKind};
use bifro_core::metrics::ShardMetrics;
use bifro_core::ports::{Asker, Completion, DuePublish, InboxAnswer, InsertAnswer, Receiver};
use bifro_core::tenant::TenantCtx;
use bifro_core::time::{Calendar, Instant, earlier};
use bifro_range::dist::Route;
use bifro_range::inbox::{
    Allowance, DelayedTotals, Fetched, InboxEffect, InboxTable, Loader, Retired, SendWindow, Totals, referenced_by,
};
use bifro_store::host::{Gate, Host, HostError, Read, ReadDone};
use std::sync::Arc;

impl Machine for InboxTable {
    type Effect = InboxEffect;

    const KIND: RangeKind = RangeKind::Inbox;

    fn changes(&mut self) -> Option<&mut Changes> {
        self.changes()
    }

    fn may_be_passed(effect: &InboxEffect) -> bool {
        use InboxEffect::{Behind, CaughtUp, Event, Inserted};
        matches!(effect, Inserted { .. } | Behind { .. } | CaughtUp { .. } | Event(_))
    }

    fn has_changes(&mut self) -> bool {
        Self::has_changes(self)
    }

    fn seal(&mut self) {
        self.seal();
    }

    fn next_timeout(&self) -> Option<Instant> {
        self.next_timeout()
    }
}

pub(super) const FIGURES: usize = 15;

pub(super) const fn figures(table: &InboxTable) -> [u64; FIGURES] {
    let Totals { inboxes, messages, bytes, resident_bytes, receiving, .. } = table.totals();
    let [dropped_full, dropped_expired, dropped_ended, refused, abandoned] = counts(table);
    let DelayedTotals { messages: delayed, bytes: delayed_bytes, busy, sending_bytes, held } = table.delayed_totals();
    [
        inboxes,
        messages,
        bytes,
        resident_bytes,
        receiving,
        dropped_full,
        dropped_expired,
        dropped_ended,
        refused,
        abandoned,
        delayed,
        delayed_bytes,
        busy,
        sending_bytes,
        held,
    ]
}

/// The totals of a table that only grow.
pub(super) type Counts = [u64; 5];

const fn counts(table: &InboxTable) -> Counts {
    let Totals { dropped_full, dropped_expired, dropped_ended, refused, abandoned, .. } = table.totals();
    [dropped_full, dropped_expired, dropped_ended, refused, abandoned]
}

impl InboxService {
    pub(crate) fn table(&self, cx: &Context, range: RangeIdx) -> &InboxTable {
        &self.ranges[cx.layout.local(range)].machine
    }

    pub(crate) const fn set_memory_budget(&mut self, bytes: u64) {
        self.budget_bytes = bytes;
    }

    /// For changes that have no effects.
    pub(crate) fn table_mut(&mut self, cx: &Context, range: RangeIdx) -> &mut InboxTable {
        &mut self.ranges[cx.layout.local(range)].machine
    }

    /// The gate that opens when all changes of a range so far are durable.
    pub(crate) fn next_gate(&mut self, cx: &Context, range: RangeIdx) -> Gate {
        cx.host.as_ref().map_or_default(|host| self.ranges[cx.layout.local(range)].next_gate(host))
    }

    /// Reads a range that is not replicated from storage. Blocks.
    pub(crate) fn load(
        &mut self,
        cx: &Context,
        host: &Host,
        now: Instant,
        range: RangeIdx,
        find_tenant: &dyn Fn(&str) -> Arc<TenantCtx>,
    ) -> Result<(), HostError> {
        let id = inbox_id(range);
        let terms = host.load_terms(id).ok_or(HostError::Member { range: id })?;
        let mut loader = Loader::new(InboxTable::durable(range, cx.layout.seed), terms.changed_in);
        loop {
            let spans =
                loader.next_keys().map_err(|source| HostError::Record { range: id, key: Vec::new(), source })?;
            if spans.is_empty() {
                break;
            }
            host.for_each(id, spans, |key, value| loader.load(key, value, find_tenant))?;
        }
        cx.metrics.ranges_recounted.add(loader.has_recounted().into());
        let mut table = loader.finish(now, None, &mut self.effects);
        table.note_interruption(now);
        self.ranges[cx.layout.local(range)].machine = table;
        self.recovered.extend(self.effects.drain(..).map(|effect| (range, effect)));
        Ok(())
    }

    /// Adds the routes of the sessions that [`Self::load`] has found.
    pub(crate) fn restore_routes(&mut self, cx: &mut Context, dist: &mut DistService) {
        for (range, effect) in std::mem::take(&mut self.recovered) {
            self.effects.push(effect);
            self.carry_out(cx, dist, range);
        }
    }

    /// Installs the table of a new leadership, with the effects of loading it. It is not served yet.
    pub(crate) fn install(
        &mut self,
        cx: &mut Context,
        dist: &mut DistService,
        range: RangeIdx,
        table: InboxTable,
        effects: Vec<InboxEffect>,
    ) {
        self.replace_table(cx, range, table);
        // This vector may be large, so it is not kept as scratch space.
        let scratch = std::mem::replace(&mut self.effects, effects);
        self.carry_out(cx, dist, range);
        self.effects = scratch;
    }

    /// Starts accepting insertions, and requests for this term.
    pub(crate) fn serve(&mut self, cx: &Context, range: RangeIdx, term: u64) {
        self.terms[cx.layout.local(range)] = Some(term);
    }

    /// Drops the table of a leadership that has ended, and releases its publishers.
    pub(crate) fn retire(&mut self, cx: &mut Context, range: RangeIdx) {
        let at = cx.layout.local(range);
        self.terms[at] = None;
        self.commands.abandon(range);
        self.operations.abandon(range);
        self.delayed.abandon(range);
        self.abandon_pages(cx, range);
        // Held effects include removals of routes that the table has already dropped.
        let mut effects: Vec<_> = self.ranges[at].take_held().collect();
        self.abandon_unwritten(cx, range, &mut effects);
        self.update_metrics(&cx.metrics);
        let table = self.replace_table(cx, range, InboxTable::new(range, cx.layout.seed));
        for (reported, count) in self.counts_reported.iter_mut().zip(counts(&table)) {
            *reported -= count;
        }
        let members = table.routes().filter(|route| route.group.is_some());
        let mut routes: Vec<_> = members.map(Route::from).collect();
        self.free_later(range, table.retire(&mut effects));
        for effect in effects {
            match effect {
                InboxEffect::Inserted { to, .. } => refuse_unled(cx, to),
                InboxEffect::CaughtUp { to } => send_caught_up(cx, to),
                InboxEffect::RemoveRoute(route) => routes.push(route),
                _ => {}
            }
        }
        self.fanouts.abandon(range).into_iter().for_each(|to| refuse_unled(cx, to));
        // Only the leader learns when a member of a group returns.
        routes.into_iter().filter(|route| route.filter.group.is_some()).for_each(|route| mark(cx, route, false));
    }

    /// Has the timer free a table, one step in a turn.
    pub(crate) fn free_later(&mut self, range: RangeIdx, table: Retired) {
        self.retired.push_back((range, table));
    }

    /// The new table gets the calendar of the old one. The clock may have been set while it was loaded.
    fn replace_table(&mut self, cx: &Context, range: RangeIdx, mut table: InboxTable) -> InboxTable {
        let current = &mut self.ranges[cx.layout.local(range)].machine;
        table.set_calendar(current.calendar());
        std::mem::replace(current, table)
    }

    /// An empty table into which a new leader loads the range.
    pub(crate) fn table_to_load(&mut self, cx: &Context, range: RangeIdx) -> InboxTable {
        // Otherwise the range's sessions would count twice against the quotas.
        let earlier = self.retired.iter().position(|(of, _)| *of == range);
        if let Some((_, mut earlier)) = earlier.and_then(|at| self.retired.remove(at)) {
            while !earlier.free_some() {}
        }
        let mut table = InboxTable::durable(range, cx.layout.seed);
        table.set_calendar(self.table(cx, range).calendar());
        if let Some(before) = self.clock_steps.take(cx.layout.local(range)) {
            table.expect_dates_of(before);
        }
        table
    }

    pub(crate) fn set_calendar(&mut self, calendar: Calendar) {
        for local in 0..self.terms.len() {
            self.clock_steps.note(local, self.ranges[local].machine.calendar(), calendar);
        }
        self.ranges.change_all(|table| table.set_calendar(calendar));
    }

    /// The first timeout of a range. Due at once if a fan-out can run, or a table is to be freed.
    pub(crate) fn next_timeout(&self, cx: &Context) -> Option<Instant> {
        if self.fanouts.is_due() || !self.retired.is_empty() {
            Some(Instant::default())
        } else {
            earlier(self.ranges.next_timeout(), earlier(self.next_write(cx), self.backlogs.check_at))
        }
    }

    /// A node that stops sends delayed messages until it has handed its ranges over. After that it `is_ending`.
    pub(crate) fn handle_timeout(&mut self, cx: &mut Context, now: Instant, dist: &mut DistService, is_ending: bool) {
        self.continue_fanouts(cx, now, dist);
        self.write_overdue(cx, now, dist);
        self.check_pages(cx, now);
        self.retired.pop_front_if(|(_, table)| table.free_some());
        for range in self.ranges.due(now) {
            let window =
                if is_ending { SendWindow::CLOSED } else { self.send_window.with_space(cx.is_short_of_space()) };
            self.call(cx, dist, range, |table, _, effects| {
                table.set_send_window(window);
                table.handle_timeout(now, effects);
            });
        }
    }

    /// Calls a table. Its effects wait until its changes are durable.
    pub(crate) fn call(
        &mut self,
        cx: &mut Context,
        dist: &mut DistService,
        idx: RangeIdx,
        call: impl FnOnce(&mut InboxTable, &Context, &mut Vec<InboxEffect>),
    ) {
        let range = &mut self.ranges[cx.layout.local(idx)];
        range.machine.set_allowance(self.allowance);
        call(&mut range.machine, cx, &mut self.effects);
        let answers_at_once = cx.is_planted(Mutation::AnswerAtOnce);
        if let Some(host) = &mut cx.host {
            if !answers_at_once {
                range.gate(host, &mut self.effects);
            }
            range.record_if_large(host, &cx.metrics);
        }
        self.carry_out(cx, dist, idx);
    }

    /// Sends back the connections that wait for a will, because the next leader publishes it.
    pub(crate) fn send_back_arrivals(&mut self, cx: &mut Context, range: RangeIdx) {
        for to in self.table_mut(cx, range).take_arrivals() {
            self.answer(cx, to, InboxAnswer::AskAgain);
        }
    }

    /// Carries out the effects whose changes are durable now.
    pub(crate) fn release(&mut self, cx: &mut Context, dist: &mut DistService, range: RangeIdx) {
        let Some(host) = &cx.host else { return };
        self.ranges[cx.layout.local(range)].release(host, &mut self.effects);
        self.carry_out(cx, dist, range);
    }

    /// Takes records that were read from disk for a range.
    pub(crate) fn take_read(
        &mut self,
        cx: &mut Context,
        now: Instant,
        dist: &mut DistService,
        range: RangeIdx,
        read: ReadDone,
    ) {
        let is_paced = self.page_read(cx, now, range, &read);
        let ReadDone { range: id, token, page, referenced } = read;
        let fetched = Fetched { records: &page.pairs, next: page.next.as_deref(), referenced: &referenced };
        let mut result = Ok(());
        match (token >> 32) as u32 {
            PEEK => result = self.peeked(cx, token as u32, fetched),
            PARTITION => self.chunks_read(cx, now, token as u32, page.pairs),
            DELAYED => self.call(cx, dist, range, |table, _, effects| {
                result = table.delayed_read(now, token as u32, fetched, effects);
            }),
            _ => self.call(cx, dist, range, |table, _, effects| {
                result = table.fetched(now, token, fetched, effects);
                effects.extend(is_paced.then_some(InboxEffect::PagePushed { id: token }));
            }),
        }
        if let (Err(error), Some(host)) = (result, &cx.host) {
            host.fail(id, &error);
        }
    }

    pub(crate) fn update_metrics(&mut self, metrics: &ShardMetrics) {
        let [inboxes, messages, bytes, resident_bytes, receiving, rest @ ..] = self.ranges.sums();
        let [counts @ .., delayed, delayed_bytes, busy, sending_bytes, held] = rest;
        let delayed = DelayedTotals { messages: delayed, bytes: delayed_bytes, busy, sending_bytes, held };
        self.send_window = SendWindow::of(delayed, self.clock_lead);
        metrics.delayed_messages.set(delayed.messages);
        metrics.delayed_bytes.set(delayed.bytes);
        metrics.delayed_held.set(delayed.held);
        self.allowance = Allowance::of(self.budget_bytes, Totals { resident_bytes, receiving, ..Totals::default() });
        metrics.inboxes_receiving.set(receiving);
        metrics.inboxes.set(inboxes);
        metrics.fanouts_waiting.set(self.fanouts.len() as u64);
        metrics.inbox_messages.set(messages);
        metrics.inbox_bytes.set(bytes);
        metrics.inbox_resident_bytes.set(resident_bytes);
        if self.counts_reported != counts {
            let cells = [
                &metrics.dropped_queue_full,
                &metrics.dropped_expired,
                &metrics.dropped_session_ended,
                &metrics.inbox_refused,
                &metrics.inboxes_abandoned,
            ];
            for (cell, (count, reported)) in cells.into_iter().zip(counts.into_iter().zip(self.counts_reported)) {
                cell.add(count - reported);
            }
            self.counts_reported = counts;
        }
    }

    /// The sessions of this shard that are filling up.
    pub(crate) fn filling(&mut self, cx: &Context) -> Vec<FillingSession> {
        let mut found = Vec::new();
        for range in cx.layout.local_ranges() {
            if self.table(cx, range).has_filling() {
                found.extend(self.table_mut(cx, range).filling(|tenant| Some(&cx.tenants.get(tenant)?.settings)));
            }
        }
        found
    }

    /// Carries out the effects in the scratch space.
    pub(super) fn carry_out(&mut self, cx: &mut Context, dist: &mut DistService, range: RangeIdx) {
        if self.effects.is_empty() {
            return;
        }
        let mut effects = std::mem::take(&mut self.effects);
        for effect in effects.drain(..) {
            self.carry_out_one(cx, dist, range, effect);
        }
        self.effects = effects;
    }

    fn carry_out_one(&mut self, cx: &mut Context, dist: &mut DistService, range: RangeIdx, effect: InboxEffect) {
        match effect {
            InboxEffect::Answer(to, InboxAnswer::Subscribed(result)) if let Some(mut ranges) = dist.ranges(cx) => {
                ranges.confirm(range, (to, result));
            }
            InboxEffect::Answer(to, InboxAnswer::Done(_)) if cx.is_planted(Mutation::ConfirmStepsOfOthers) => {
                self.answer(cx, to, InboxAnswer::Done(Ok(())));
            }
            InboxEffect::Answer(to, answer) => self.answer(cx, to, answer),
            InboxEffect::Tell(conn, announcement, InboxAnswer::Push(messages))
                if let Some(held) = self.resumptions.pushes(conn, announcement) =>
            {
                held.extend(messages);
            }
            InboxEffect::Tell(conn, announcement, answer) => {
                self.send_answer(cx, Caller::of(conn, announcement), Asker::Owner(conn.slot), answer);
            }
            InboxEffect::Resume { to, conn, attached } => self.resumptions.push(to, conn, attached),
            InboxEffect::Inserted { to, result } => send_inserted(cx, to, result),
            InboxEffect::Behind { to } => cx.out.send(to.shard, Envelope::InsertAnswer(InsertAnswer::Behind(to.req))),
            InboxEffect::CaughtUp { to } => send_caught_up(cx, to),
            InboxEffect::Fetch { id, span, priority, window } => {
                let read = Read { priority, ..Read::new(id, vec![span], self.allowance.page(priority, window)) };
                self.fetch_paced(cx, range, read);
            }
            InboxEffect::PagePushed { id } => cx.out.send_to_range(range, Envelope::PagePushed((range, id))),
            InboxEffect::ReadChunks { to, span } => read_chunks(cx, range, to, span),
            InboxEffect::AddRoute(route @ Route { receiver, .. }) => {
                let Receiver::Inbox { inbox, subscription, .. } = receiver else { unreachable!("a table has inboxes") };
                dist.add_route(cx, Requester::Inbox { range, inbox, subscription }, route);
            }
            InboxEffect::RemoveRoute(route) => dist.remove_route(cx, &route),
            InboxEffect::Mark { route, is_away } => mark(cx, route, is_away),
            InboxEffect::ReadDelayed { schedule, spans, limit } => delayed::read(cx, range, schedule, spans, limit),
            InboxEffect::DelayedDone { token, outcome } => self.delayed.answer(token, outcome),
            InboxEffect::Publish(publish) => {
                if let DuePublish::HandBack(message) = &publish {
                    *cx.handed_back.entry(message.tenant).or_default() += 1;
                }
                cx.out.complete(Completion::Due(publish));
            }
            InboxEffect::Event(event) => cx.out.complete(Completion::Event(event)),
        }
    }
}

/// Reads queued messages, and the shared messages that they refer to.
pub(super) fn fetch(cx: &mut Context, range: RangeIdx, read: Read) {
    if let Some(host) = &mut cx.host {
        host.read(inbox_id(range), Read { references: Some(referenced_by), ..read });
    }
}
