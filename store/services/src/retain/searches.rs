//! Searches across the retain ranges of this node.
//!
//! A filter with wildcards first asks all ranges that can have a match, for a few messages each. If no range has more
//! and the result is small, it is sorted by topic. Otherwise the search starts over and reads range after range, in
//! pages.

use super::branches::Reach;
use super::{RetainMessage, RetainService};
use crate::context::{Context, Layout};
use bifro_core::event::{Event, EventKind, Setting};
use bifro_core::ids::{RangeIdx, ReqId, TenantIdx};
use bifro_core::ports::{Completion, RetainAnswer, RetainedMessage, RetainedRest};
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use bifro_range::retain::{Find, FindLimits, Reached};
use hashbrown::HashMap;
use std::sync::Arc;

/// Messages that each range returns when all are asked at once.
const FIRST_PAGE_MESSAGES: usize = 32;

/// The largest result that is sorted. A slow subscriber keeps all of it in memory, but only one page of a larger one.
const SORTED_BYTES_MAX: usize = 1 << 20;

/// Messages in a page of a single range.
const PAGE_MESSAGES: usize = 512;

/// The last page of a search, if it is empty.
const NOTHING: RetainAnswer = RetainAnswer::Found { messages: Vec::new(), rest: None };

/// A range, and the first topic to read in it.
type Cursor = (RangeIdx, Box<str>);

/// The searches that wait for ranges, by request.
#[derive(Debug, Default)]
pub(super) struct Searches(HashMap<ReqId, Search>);

impl RetainService {
    pub(super) fn start_search(
        &mut self,
        cx: &mut Context,
        now: Instant,
        req: ReqId,
        tenant: &TenantCtx,
        filter: &str,
        limits: FindLimits,
    ) {
        let reach = Reach::of(&cx.layout, tenant, filter);
        let shards = self.summaries.shards_to_ask(&cx.layout, now, reach);
        if shards.is_empty() {
            return self.reply(cx, now, req, NOTHING);
        }
        let find = find_page(tenant.idx, filter.into(), "".into(), limits);
        if !has_wildcard(filter) || cx.layout.ranges == 1 {
            return self.searches.ask_range(cx, req, cx.layout.range_of(tenant, filter), find, false);
        }
        let find = Find { most: FIRST_PAGE_MESSAGES, is_all_or_none: true, ..find };
        let ranges = shards.iter().map(|&shard| Layout { shard, ..cx.layout }.local_ranges().count()).sum();
        self.searches.0.insert(req, Search::new(&find, None, ranges));
        for shard in shards {
            cx.out.send(shard, RetainMessage::FindAll { req, reach, find: Box::new(find.clone()) });
        }
    }
}

impl Searches {
    /// Asks for the next page. The range reads it in its next turn.
    pub(super) fn resume(
        &mut self,
        cx: &mut Context,
        req: ReqId,
        tenant: TenantIdx,
        filter: Arc<str>,
        rest: &RetainedRest,
    ) {
        let (from, limits) = (rest.topic.clone(), FindLimits::new(rest.within));
        let range = RangeIdx(rest.range.0.min(cx.layout.ranges - 1));
        self.ask_range(cx, req, range, find_page(tenant, filter, from, limits), true);
    }

    fn ask_range(&mut self, cx: &mut Context, req: ReqId, range: RangeIdx, find: Find, is_later: bool) {
        self.0.insert(req, Search::new(&find, Some(range), 1));
        cx.out.send_to_range(range, RetainMessage::Find { req, range, find: Box::new(find), is_later });
    }

    /// Handles the answer of `ranges` ranges. Returns a page if one is complete.
    pub(super) fn handle_found(
        &mut self,
        cx: &mut Context,
        req: ReqId,
        ranges: usize,
        messages: Vec<RetainedMessage>,
        reached: Reached,
    ) -> Option<RetainAnswer> {
        let search = self.0.get_mut(&req)?;
        search.messages.extend(messages);
        search.awaited -= ranges;
        search.is_limited |= reached == Reached::Limits;
        search.has_more |= matches!(reached, Reached::Topic(_));
        if search.awaited > 0 {
            return None;
        }
        let mut search = self.0.remove(&req)?;
        match search.advance(reached, cx.layout.ranges) {
            Some((range, topic)) if search.messages.is_empty() => {
                let rest = RetainedRest { range, topic, within: search.limits.left() };
                self.resume(cx, req, search.tenant, search.filter, &rest);
                None
            }
            next => Some(search.into_page(cx, next)),
        }
    }

    pub(super) fn validate(&self) {
        assert!(self.0.values().all(|search| search.awaited > 0), "an open search waits for a range");
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[derive(Debug)]
struct Search {
    tenant: TenantIdx,
    filter: Arc<str>,
    limits: FindLimits,
    /// The range that was asked; none if all were.
    range: Option<RangeIdx>,
    /// Ranges that have not answered.
    awaited: usize,
    messages: Vec<RetainedMessage>,
    /// Some range has more within the limits.
    has_more: bool,
    /// Some range has more beyond the limits.
    is_limited: bool,
}

impl Search {
    fn new(find: &Find, range: Option<RangeIdx>, awaited: usize) -> Self {
        let (tenant, filter, limits) = (find.tenant, find.filter.clone(), find.limits);
        Self { tenant, filter, limits, range, awaited, messages: Vec::new(), has_more: false, is_limited: false }
    }

    fn found_bytes(&self) -> usize {
        self.messages.iter().map(|retained| retained.message.footprint_bytes()).sum()
    }

    /// All answers are in. Returns where the search continues.
    fn advance(&mut self, reached: Reached, ranges: u16) -> Option<Cursor> {
        match (self.range, reached) {
            (None, _) if self.has_more || self.found_bytes() > SORTED_BYTES_MAX => {
                self.messages.clear();
                Some((RangeIdx(0), "".into()))
            }
            (None, _) => {
                self.messages.sort_by(|one, other| one.message.topic().cmp(other.message.topic()));
                None
            }
            (Some(range), Reached::Topic(topic)) => Some((range, topic)),
            (Some(range), Reached::End) if has_wildcard(&self.filter) && range.0 + 1 < ranges => {
                Some((RangeIdx(range.0 + 1), "".into()))
            }
            (Some(_), _) => None,
        }
    }

    /// Cuts the messages to the tenant's limits. A page that was cut is the last one.
    fn into_page(self, cx: &mut Context, next: Option<Cursor>) -> RetainAnswer {
        let Self { tenant, filter, mut limits, mut messages, is_limited, .. } = self;
        let Some(tenant) = cx.tenants.get(tenant) else { return NOTHING };
        let found = messages.len();
        let within_limits = messages.iter().take_while(|retained| limits.admit(retained)).count();
        if within_limits < found || is_limited {
            let setting = match limits.left() {
                (0, _) => &Setting::Tenant("retained_matches_max"),
                _ => &Setting::Tenant("retained_match_bytes_max"),
            };
            let event =
                Event::of(EventKind::OutOfTenantResource, None, "retained messages are left out for a subscriber");
            cx.out.complete(Completion::Event(event.on(&filter).in_tenant(&tenant.name).because_of(setting)));
        }
        messages.truncate(within_limits);
        let next = next.filter(|_| within_limits == found);
        let rest = next.map(|(range, topic)| Box::new(RetainedRest { range, topic, within: limits.left() }));
        RetainAnswer::Found { messages, rest }
    }
}

const fn find_page(tenant: TenantIdx, filter: Arc<str>, from: Box<str>, limits: FindLimits) -> Find {
    Find { tenant, filter, from, limits, most: PAGE_MESSAGES, is_all_or_none: false }
}

fn has_wildcard(filter: &str) -> bool {
    filter.split('/').any(|level| level == "+" || level == "#")
}
