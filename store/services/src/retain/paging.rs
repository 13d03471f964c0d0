//! Bounds the payloads that the ranges of this shard have in memory, and reads the others when they are needed.
//!
//! An answer with paged-out messages waits here. All other requests go on meanwhile.

use super::{RetainMessage, RetainService};
use crate::context::Context;
use crate::mutation::Mutation;
use bifro_core::admin::{Reply, Slice, Versioned};
use bifro_core::ids::{NodeIdx, RangeId, RangeIdx, RangeKind, TenantIdx};
use bifro_core::ports::RetainedMessage;
use bifro_core::span::Span;
use bifro_core::time::Instant;
use bifro_range::ReplyTo;
use bifro_range::retain::{Reached, Replica, Version};
use bifro_store::host::{Read, ReadDone};
use bifro_store::kv::Priority;
use hashbrown::HashMap;
use litemap::LiteMap;

/// The payloads in memory may use the budget divided by this.
const CACHE_BUDGET_PARTS: u64 = 8;
/// Payloads that one turn looks at, to page them out.
const PAGED_OUT_PER_TURN: usize = 8_192;

/// A message of an answer, or its stand-in.
#[derive(Debug)]
pub(super) struct Item {
    pub(super) tenant: TenantIdx,
    /// `None` if the topic has been cleared meanwhile, and has left no tombstone.
    pub(super) replica: Option<Replica>,
}

impl Item {
    pub(super) const fn new(tenant: TenantIdx, retained: RetainedMessage, version: Version) -> Self {
        Self { tenant, replica: Some(Replica { retained, version }) }
    }
}

/// What the messages are needed for.
#[derive(Debug)]
pub(super) enum Purpose {
    Search(ReplyTo, Reached),
    List(Option<Box<str>>, Reply<Slice<Versioned, Box<str>>>),
    /// A step of the comparison with this node.
    Step(NodeIdx),
    /// Their records are rewritten when they are paged in.
    Rewrite,
}

/// The position of a paged-out item, and its keys.
type Unread = (usize, [Vec<u8>; 2]);

#[derive(Debug)]
struct Waiting {
    items: Vec<Item>,
    /// For each range that has not answered.
    unread: LiteMap<RangeIdx, Vec<Unread>>,
    purpose: Purpose,
}

#[derive(Debug)]
pub(super) struct Paging {
    cached_bytes_max: u64,
    /// The position of the range that gives up a payload next.
    next_range: usize,
    waiting: HashMap<u64, Waiting>,
    last_token: u64,
}

impl Default for Paging {
    fn default() -> Self {
        Self { cached_bytes_max: u64::MAX, next_range: 0, waiting: HashMap::new(), last_token: 0 }
    }
}

impl Paging {
    pub(super) fn set_memory_budget(&mut self, bytes: u64) {
        self.cached_bytes_max = self.cached_bytes_max.min(bytes / CACHE_BUDGET_PARTS);
    }

    /// Drops the step that waits for a node whose comparison has ended.
    pub(super) fn cancel_step(&mut self, node: NodeIdx) {
        self.waiting.retain(|_, waiting| !matches!(waiting.purpose, Purpose::Step(of) if of == node));
    }

    pub(super) fn is_rewriting(&self) -> bool {
        self.waiting.values().any(|waiting| matches!(waiting.purpose, Purpose::Rewrite))
    }

    #[cfg(test)]
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

impl RetainService {
    pub(crate) const fn disable_cache(&mut self) {
        self.paging.cached_bytes_max = 0;
    }

    /// Pages out payloads until the rest fits the cache. Each range gives up one in turn.
    pub(crate) fn trim_cache(&mut self, cx: &Context) {
        let ([_, _, _, _, mut cached], ranges) = (self.ranges.sums(), self.ranges.all().len());
        let (mut steps, mut in_vain) = (0, 0);
        while let Some(host) = &cx.host
            && cached > self.paging.cached_bytes_max
            && steps < PAGED_OUT_PER_TURN
            && in_vain < ranges
        {
            self.paging.next_range = (self.paging.next_range + 1) % ranges;
            in_vain += 1;
            if self.ranges.all()[self.paging.next_range].machine.cached_bytes() == 0 {
                continue;
            }
            let range = &mut self.ranges[self.paging.next_range];
            let (id, before) = (RangeId::of(RangeKind::Retain, range.idx), range.machine.cached_bytes());
            let unapplied = host.recorded(id).0 - host.applied(id).0;
            if range.machine.page_out_next(if cx.is_planted(Mutation::PageOutUnapplied) { 0 } else { unapplied }) {
                (cached, in_vain) = (cached - (before - range.machine.cached_bytes()), 0);
            }
            steps += 1;
        }
    }

    /// Reads the paged-out messages among `items`, and then answers.
    pub(super) fn answer_with(&mut self, cx: &mut Context, now: Instant, items: Vec<Item>, purpose: Purpose) {
        let (mut unread, mut spans) = (LiteMap::<_, Vec<_>>::new(), LiteMap::<_, Vec<_>>::new());
        for (at, Item { tenant, replica }) in items.iter().enumerate() {
            let (Some(Replica { retained, .. }), Some(of)) = (replica, cx.tenants.get(*tenant)) else { continue };
            let Some(topic) = (retained.message.payload_bytes() == 0).then(|| retained.message.topic()) else {
                continue;
            };
            let range = cx.layout.range_of(of, topic);
            if let Some((keys, _)) = self.table(cx, range).paged_out(*tenant, topic) {
                cx.metrics.retained_disk_reads.add(1);
                spans.entry(range).or_default().extend(keys.iter().map(|key| Span::only(key)));
                unread.entry(range).or_default().push((at, keys));
            }
        }
        let Some(host) = cx.host.as_mut().filter(|_| !unread.is_empty()) else {
            return self.answer(cx, now, items, purpose);
        };
        self.paging.last_token += 1;
        let priority = if matches!(purpose, Purpose::Rewrite) { Priority::Background } else { Priority::Urgent };
        for (range, spans) in spans {
            // The caller has bounded the sizes.
            let read = Read::new(self.paging.last_token, spans, (usize::MAX, usize::MAX));
            host.read(RangeId::of(RangeKind::Retain, range), Read { priority, ..read });
        }
        self.paging.waiting.insert(self.paging.last_token, Waiting { items, unread, purpose });
    }

    /// Takes the records that were read from a range.
    pub(crate) fn take_read(&mut self, cx: &mut Context, now: Instant, range: RangeIdx, read: &ReadDone) {
        let Some(Waiting { items, unread, purpose }) = self.paging.waiting.get_mut(&read.token) else { return };
        let is_rewrite = matches!(purpose, Purpose::Rewrite);
        let records: HashMap<&[u8], &[u8]> = read.page.pairs.iter().map(|(key, value)| (&**key, &**value)).collect();
        let table = &mut self.ranges[cx.layout.local(range)].machine;
        for (at, keys) in unread.remove(&range).unwrap_or_default() {
            let Item { tenant, replica } = &mut items[at];
            let Some(Replica { retained: stand_in, .. }) = replica.take() else { continue };
            let found = keys.each_ref().map(|key| records.get(&**key).copied());
            match (table.page_in(*tenant, stand_in.message.topic(), found), &cx.host) {
                (Err(error), Some(host)) => host.fail(read.range, &error),
                (result, _) => *replica = result.ok().flatten(),
            }
            if is_rewrite && cx.is_planted(Mutation::ConvertWithoutBody) {
                table.changes().into_iter().for_each(|changes| changes.delete(&keys[1]));
            }
        }
        if unread.is_empty()
            && let Some(Waiting { items, purpose, .. }) = self.paging.waiting.remove(&read.token)
        {
            self.answer(cx, now, items, purpose);
        }
        if is_rewrite {
            self.note_rewritten(cx, range);
        }
    }

    fn answer(&mut self, cx: &mut Context, now: Instant, items: Vec<Item>, purpose: Purpose) {
        let messages = |items: Vec<Item>| {
            items.into_iter().filter_map(|item| item.replica).filter(|it| it.retained.message.payload_bytes() > 0)
        };
        match purpose {
            Purpose::Search(to, reached) => {
                let messages = messages(items).map(|replica| replica.retained).collect();
                cx.out.send(to.shard, RetainMessage::Found { req: to.req, ranges: 1, messages, reached });
            }
            Purpose::List(next, reply) => {
                let items = messages(items).map(|it| (it.retained, (it.version.at, it.version.node.0))).collect();
                reply.send(Slice { items, next });
            }
            Purpose::Step(node) => self.finish_step(cx, now, node, items),
            Purpose::Rewrite => {}
        }
    }
}
