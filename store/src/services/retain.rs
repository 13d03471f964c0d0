//! Retain's port: a topic's message in one range, a search with wildcards in all of them.

use super::RangeServices;
use super::lookups::Wish;
use super::message::{Message, Retain as RetainMessage};
use super::ranges::{Machine, Service};
use super::tenants::Tenants;
use bifro_core::client::Client;
use bifro_core::event::{Event, EventKind, Setting};
use bifro_core::ids::{NodeIdx, RangeIdx, ReqId, ShardId, TenantIdx};
use bifro_core::message::Message as Published;
use bifro_core::ports::{Completion, PortError, Retain, RetainedMessage, RetainedRest};
use bifro_core::settings::Resource;
use bifro_core::tenant::TenantCtx;
use bifro_core::time::Instant;
use bifro_range::ReplyTo;
use bifro_range::changes::Changes;
use bifro_range::limits::RETAINED_FIND_STEPS_MAX;
use bifro_range::retain::{Find, FindLimits, Reached, RetainEffect, RetainTable};
use hashbrown::HashMap;
use std::sync::Arc;

impl Machine for RetainTable {
    type Effect = RetainEffect;

    const SERVICE: Service = Service::Retain;

    fn changes(&mut self) -> Option<&mut Changes> {
        self.changes()
    }

    fn next_timeout(&self) -> Option<Instant> {
        self.next_timeout()
    }
}

/// Messages that each range is asked for at first. If none has more, all is found, and answered in order of topics.
const FIRST_PART_MESSAGES: usize = 32;

/// Messages that are answered at a time of what is found in one range after the other.
const PART_MESSAGES: usize = 512;

/// Topics that searches of all ranges may have to look at in a turn; the other ranges have their turn later.
const SEARCHED_PER_TURN: usize = 8 * RETAINED_FIND_STEPS_MAX;

/// What asking a range costs, in topics looked at.
const RANGE_STEPS: usize = 8;

/// Searches under way.
#[derive(Debug, Default)]
pub(super) struct Searches {
    open: HashMap<ReqId, Search>,
    /// Topics that may have been looked at at this time.
    searched: (Instant, usize),
}

impl Searches {
    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.open.is_empty()
    }

    /// Whether one more range, which has so many topics, can be searched now.
    fn has_time(&mut self, now: Instant, topics: u64) -> bool {
        if self.searched.0 != now {
            self.searched = (now, 0);
        }
        self.searched.1 += (topics as usize).clamp(RANGE_STEPS, RETAINED_FIND_STEPS_MAX);
        self.searched.1 <= SEARCHED_PER_TURN
    }
}

/// A search that some ranges have not answered yet.
#[derive(Debug)]
struct Search {
    tenant: TenantIdx,
    filter: Arc<str>,
    limits: FindLimits,
    /// The one range that is asked, if not all are.
    range: Option<RangeIdx>,
    unanswered: usize,
    messages: Vec<RetainedMessage>,
    /// Some range has more.
    has_more: bool,
    /// Some range has more, beyond the limits.
    is_limited: bool,
}

impl Search {
    /// A search of one range, or of all.
    fn new(find: &Find, range: Option<RangeIdx>, unanswered: usize) -> Self {
        let (tenant, filter, limits) = (find.tenant, find.filter.clone(), find.limits);
        let (messages, has_more, is_limited) = (Vec::new(), false, false);
        Self { tenant, filter, limits, range, unanswered, messages, has_more, is_limited }
    }
}

impl Retain for RangeServices {
    fn set(&mut self, now: Instant, req: ReqId, tenant: &TenantCtx, publisher: &Client, message: &Arc<Published>) {
        let (publisher, message) = (publisher.clone(), message.clone());
        if !self.keeps_retained() {
            self.look_up(now, req, tenant.idx, Wish::Set { publisher, message });
            return self.settle(now);
        }
        let (range, tenant) = (self.range_of(tenant, message.topic()), tenant.idx);
        let set = RetainMessage::Set { req, range, tenant, publisher, message };
        self.send(self.home(range), Message::Retain(set));
        self.settle(now);
    }

    fn find(&mut self, now: Instant, req: ReqId, tenant: &TenantCtx, filter: &str) {
        if self.keeps_retained() {
            self.search(req, tenant, filter, FindLimits::of(&tenant.settings));
        } else {
            self.look_up(now, req, tenant.idx, Wish::Find { filter: filter.into() });
        }
        self.settle(now);
    }

    fn find_more(&mut self, now: Instant, req: ReqId, tenant: &TenantCtx, filter: &str, rest: &RetainedRest) {
        self.search_on(req, tenant.idx, filter.into(), rest);
        self.settle(now);
    }
}

impl RangeServices {
    /// Asks the ranges here: with a wildcard all at once, for a few messages each.
    pub(super) fn search(&mut self, req: ReqId, tenant: &TenantCtx, filter: &str, limits: FindLimits) {
        let (ranges, range, most) = if !has_wildcard(filter) || self.ranges == 1 {
            let range = self.range_of(tenant, filter);
            (range.0..range.0 + 1, Some(range), PART_MESSAGES)
        } else {
            (0..self.ranges, None, FIRST_PART_MESSAGES)
        };
        let find = Find { tenant: tenant.idx, filter: filter.into(), from: "".into(), limits, most };
        self.searches.open.insert(req, Search::new(&find, range, ranges.len()));
        if let Some(range) = range {
            let find = RetainMessage::Find { req, range, find: Box::new(find), is_later: false };
            return self.send(self.home(range), Message::Retain(find));
        }
        for shard in 0..self.shards.min(self.ranges) {
            let find = RetainMessage::FindAll { req, find: Box::new(find.clone()) };
            self.send(ShardId(shard), Message::Retain(find));
        }
    }

    /// Searches all ranges here. Most clients subscribe to topics of which nothing is retained, and some to thousands of filters.
    fn search_all(&mut self, now: Instant, to: ReplyTo, find: &Find) {
        let mut ranges = 0;
        for at in 0..self.retained.all().len() {
            if !self.retained[at].machine.has_any(find.tenant) {
                ranges += 1;
                continue;
            }
            let (is_later, find) = (!self.searches.has_time(now, self.retained[at].machine.messages()), find.clone());
            self.search_retained(self.retained[at].idx, |table, _, effects| match is_later {
                true => table.find_later(to, find),
                false => table.find(now, to, find, effects),
            });
        }
        if ranges > 0 {
            let found = RetainMessage::Found { req: to.req, ranges, messages: Vec::new(), reached: Reached::End };
            self.send(to.shard, Message::Retain(found));
        }
    }

    /// Asks one range for more, in its next turn.
    pub(super) fn search_on(&mut self, req: ReqId, tenant: TenantIdx, filter: Arc<str>, rest: &RetainedRest) {
        let (from, limits) = (rest.topic.clone(), FindLimits::new(rest.within));
        let range = RangeIdx(rest.range.0.min(self.ranges - 1));
        let find = Find { tenant, filter, from, limits, most: PART_MESSAGES };
        self.searches.open.insert(req, Search::new(&find, Some(range), 1));
        let find = RetainMessage::Find { req, range, find: Box::new(find), is_later: true };
        self.send(self.home(range), Message::Retain(find));
    }

    pub(super) fn handle_retain(&mut self, now: Instant, from: ShardId, message: RetainMessage) {
        let to = |req| ReplyTo { node: NodeIdx::HERE, shard: from, announcement: 0, req };
        match message {
            RetainMessage::Set { req, range, tenant, publisher, message } => {
                let is_refused = !message.payload().is_empty() && self.is_short_of_space();
                let is_replicated = self.cluster.is_some();
                self.with_retained(range, |table, tenants, effects| {
                    let result = match tenants.get(tenant) {
                        Some(tenant) if !is_refused => table.set(now, tenant, &publisher, &message),
                        Some(_) => Err(PortError::QuotaExceeded),
                        None => Err(PortError::Unavailable),
                    };
                    let is_told = is_replicated && result.is_ok();
                    effects.push(match is_told.then(|| table.replica(tenant, message.topic())).flatten() {
                        Some(replica) => RetainEffect::Changed { to: to(req), tenant, replica: replica.encode(now) },
                        None => RetainEffect::Set { to: to(req), result },
                    });
                });
            }
            RetainMessage::Merge { req, range, tenant, replica } => {
                self.with_retained(range, |table, tenants, effects| {
                    if let Some(tenant) = tenants.get(tenant) {
                        table.merge(now, tenant, *replica);
                    }
                    effects.extend(req.map(|req| RetainEffect::Merged { to: to(req) }));
                });
            }
            RetainMessage::Merged { req } => self.handle_merged(req),
            RetainMessage::Offered { node, shard, range, tenant, offers } => {
                self.handle_offered(from, (node, shard), (range, tenant), offers);
            }
            RetainMessage::Wanted { node, shard, tenant, topics } => self.handle_wanted(node, shard, tenant, topics),
            RetainMessage::SetDone { req, result } => self.answer_set(req, result),
            RetainMessage::Find { req, range, find, is_later } => {
                self.search_retained(range, |table, _, effects| {
                    if is_later {
                        table.find_later(to(req), *find);
                    } else {
                        table.find(now, to(req), *find, effects);
                    }
                });
            }
            RetainMessage::FindAll { req, find } => self.search_all(now, to(req), &find),
            RetainMessage::Found { req, ranges, messages, reached } => {
                self.handle_found(now, (req, ranges), messages, reached);
            }
        }
    }

    pub(super) fn handle_retain_timeout(&mut self, now: Instant) {
        for range in self.retained.due(now) {
            self.search_retained(range, |table, _, effects| table.handle_timeout(now, effects));
        }
    }

    /// Calls a range's retained messages for what they hold. The answer waits for no change to be durable: a message that a crash undoes was not acknowledged, and
    /// with a full disk nothing that waits would come.
    fn search_retained(
        &mut self,
        range: RangeIdx,
        call: impl FnOnce(&mut RetainTable, &Tenants, &mut Vec<RetainEffect>),
    ) {
        let at = self.local(range);
        let mut effects = std::mem::take(&mut self.retain_effects);
        call(&mut self.retained[at].machine, &self.tenants, &mut effects);
        self.carry_out_retain(&mut effects);
        self.retain_effects = effects;
    }

    pub(super) fn carry_out_retain(&mut self, effects: &mut Vec<RetainEffect>) {
        for effect in effects.drain(..) {
            let (to, message) = match effect {
                RetainEffect::Changed { to, tenant, replica } => {
                    self.replicate(to, tenant, replica);
                    continue;
                }
                RetainEffect::Merged { to } => (to, RetainMessage::Merged { req: to.req }),
                RetainEffect::Set { to, result } => (to, RetainMessage::SetDone { req: to.req, result }),
                RetainEffect::Found { to, messages, reached } => {
                    (to, RetainMessage::Found { req: to.req, ranges: 1, messages, reached })
                }
            };
            self.send(to.shard, Message::Retain(message));
        }
    }

    /// So many ranges have answered a search.
    fn handle_found(
        &mut self,
        now: Instant,
        (req, ranges): (ReqId, usize),
        messages: Vec<RetainedMessage>,
        reached: Reached,
    ) {
        let Some(search) = self.searches.open.get_mut(&req) else { return };
        search.messages.extend(messages);
        search.unanswered -= ranges;
        search.is_limited |= reached == Reached::Limits;
        search.has_more |= matches!(reached, Reached::Topic(_));
        if search.unanswered > 0 {
            return;
        }
        let Some(mut search) = self.searches.open.remove(&req) else { return };
        let next = match (search.range, reached) {
            // Too many to be put in order: one range after the other, from the beginning.
            (None, _) if search.has_more => {
                search.messages.clear();
                Some((RangeIdx(0), "".into()))
            }
            (None, _) => {
                search.messages.sort_by(|one, other| one.message.topic().cmp(other.message.topic()));
                None
            }
            (Some(range), Reached::Topic(topic)) => Some((range, topic)),
            (Some(range), Reached::End) if has_wildcard(&search.filter) && range.0 + 1 < self.ranges => {
                Some((RangeIdx(range.0 + 1), "".into()))
            }
            (Some(_), _) => None,
        };
        let within = search.limits.left();
        match next {
            Some((range, topic)) if search.messages.is_empty() => {
                self.search_on(req, search.tenant, search.filter, &RetainedRest { range, topic, within });
            }
            next => self.conclude(now, req, search, next),
        }
    }

    /// What was found is cut to the limits and answered, with where the search goes on.
    fn conclude(&mut self, now: Instant, req: ReqId, mut search: Search, next: Option<(RangeIdx, Box<str>)>) {
        let Some(tenant) = self.tenants.get(search.tenant).cloned() else {
            return self.answer_search(now, req, Vec::new(), None);
        };
        let found = search.messages.len();
        let within_limits = search.messages.iter().take_while(|retained| search.limits.admit(retained)).count();
        search.messages.truncate(within_limits);
        if within_limits < found || search.is_limited {
            let setting = if search.limits.left().0 == 0 {
                &Setting::Tenant("retained_matches_max")
            } else {
                &Setting::Tenant("retained_match_bytes_max")
            };
            self.refuse_matches(&tenant, &search.filter, setting);
        }
        let within_rate = (search.messages.iter())
            .take_while(|retained| {
                let bytes = retained.message.footprint_bytes() as u64;
                tenant.quota.spend(Resource::TotalRetainMatchBytesPerSecond, bytes, now)
            })
            .count();
        if within_rate < search.messages.len() {
            search.messages.truncate(within_rate);
            self.refuse_matches(&tenant, &search.filter, Resource::TotalRetainMatchBytesPerSecond.setting());
        }
        let within = search.limits.left();
        let rest = next.filter(|_| search.messages.len() == found);
        let rest = rest.map(|(range, topic)| Box::new(RetainedRest { range, topic, within }));
        self.answer_search(now, req, search.messages, rest);
    }

    fn refuse_matches(&mut self, tenant: &TenantCtx, filter: &str, setting: &'static Setting) {
        let event = Event::of(EventKind::OutOfTenantResource, None, "retained messages are left out for a subscriber");
        self.complete(Completion::Event(event.on(filter).in_tenant(&tenant.name).because_of(setting)));
    }
}

/// Whether the filter may match more than the topic it spells.
fn has_wildcard(filter: &str) -> bool {
    filter.split('/').any(|level| level == "+" || level == "#")
}
