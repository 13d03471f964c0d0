//! Anti-entropy: gives another retain node what it lacks, over a link that has just come up.
//!
//! ```text
//!   this shard                                   the other node
//!       ├── Digests of a range ───────────────────────► │
//!       │ ◄──────────────────────── Differing buckets ──┤
//!       ├── Offer: the versions in those buckets ─────► │
//!       │ ◄─────────────── Want: those that are newer ──┤
//!       │ ◄───────── Deleted: those that were deleted ──┤
//!       ├── Retain ───────────────────────────────────► │
//!       ├── RetainedSynced ───────────────────────────► │
//! ```
//! It goes in steps of bounded size. Each ends with `StepSent`, and the next begins at `StepAnswered`, so neither a
//! turn nor the link's queue grows with the number of topics. Later changes are [replicated](super::replication).
//! Steps take the bulk lane. Their size follows a [`Window`], and their messages count against `store.move_mib_per_s`.
//!
//! Equal digests mean equal contents, whichever ranges they come from. So nodes that divide topics differently, as
//! those without storage do, still converge: they offer everything.

use super::paging::{Item, Purpose};
use super::{Offer, ReplicaRequest, RetainService};
use crate::context::Context;
use crate::wire::Remote;
use bifro_core::ids::{NodeIdx, RangeIdx, TenantIdx};
use bifro_core::ports::{Lane, Via};
use bifro_core::roles::Roles;
use bifro_core::time::Instant;
use bifro_range::retain::{BUCKETS, Bookmark, bucket_of};
use bifro_store::window::Window;
use litemap::LiteMap;
use std::collections::VecDeque;
use std::ops::ControlFlow;

/// Ranges whose digests are sent in one step. Few in tests, like the next two, so that other events come in between.
const STEP_RANGES: usize = if cfg!(test) { 1 } else { 16 };
/// Topics that one step looks at.
pub(crate) const STEP_TOPICS: usize = if cfg!(test) { 4 } else { 1_000 };
/// A step ends when its messages and offered topics have this size, or that of the window.
pub(crate) const STEP_BYTES: usize = if cfg!(test) { 1 << 10 } else { 512 << 10 };

/// Buckets of a range whose versions are to be offered.
#[derive(Debug)]
struct Listing {
    range: RangeIdx,
    is_listed: [bool; BUCKETS],
    from: Bookmark,
}

/// What is still to be sent to one node.
#[derive(Debug, Default)]
pub(super) struct Comparison {
    /// Ranges whose digests have not been sent.
    ranges: Vec<RangeIdx>,
    listings: VecDeque<Listing>,
    wanted: VecDeque<(TenantIdx, String)>,
    window: Window,
    /// The size and time of the step that is not answered yet.
    in_flight: Option<(usize, Instant)>,
    /// Set while the next step must wait for `store.move_mib_per_s`.
    resumes_at: Option<Instant>,
}

impl Comparison {
    fn step_bytes(&self, cx: &Context) -> usize {
        self.window.bytes().min(STEP_BYTES).min(cx.host.as_ref().map_or(usize::MAX, |host| host.cells.move_bytes_max()))
    }

    pub(super) fn next_timeout(&self) -> Option<Instant> {
        self.resumes_at.filter(|_| self.in_flight.is_none())
    }
}

impl RetainService {
    pub(super) fn start_comparison(&mut self, cx: &mut Context, now: Instant, node: NodeIdx) {
        let are_retain_nodes = cx.links.has_role(Roles::RETAIN) && cx.links.node_has_role(node, Roles::RETAIN);
        let ranges = self.ranges.all().iter().filter(|range| are_retain_nodes && !range.machine.is_empty());
        let comparison = Comparison { ranges: ranges.map(|range| range.idx).collect(), ..Comparison::default() };
        self.compared.remove(&node);
        self.paging.cancel_step(node);
        self.comparisons.insert(node, comparison);
        self.send_step(cx, now, node);
    }

    /// Returns false if this shard does not have the range.
    pub(super) fn list_buckets(&mut self, cx: &Context, node: NodeIdx, range: RangeIdx, buckets: &[u8]) -> bool {
        let is_here = range.0 < cx.layout.ranges && cx.layout.home(range) == cx.layout.shard;
        if let Some(comparison) = self.comparisons.get_mut(&node).filter(|_| is_here) {
            let mut is_listed = [false; BUCKETS];
            buckets.iter().for_each(|&bucket| is_listed[usize::from(bucket)] = true);
            comparison.listings.push_back(Listing { range, is_listed, from: Bookmark::default() });
        }
        is_here
    }

    pub(super) fn note_wanted(&mut self, node: NodeIdx, tenant: TenantIdx, topics: Vec<String>) {
        if let Some(comparison) = self.comparisons.get_mut(&node) {
            comparison.wanted.extend(topics.into_iter().map(|topic| (tenant, topic)));
        }
    }

    pub(super) fn handle_step_answered(&mut self, cx: &mut Context, now: Instant, node: NodeIdx) {
        let Some(comparison) = self.comparisons.get_mut(&node) else { return };
        let Some((bytes, sent_at)) = comparison.in_flight.take() else { return };
        comparison.window.confirm(bytes, now.since(sent_at));
        if comparison.resumes_at.is_none_or(|at| at <= now) {
            self.send_step(cx, now, node);
        }
    }

    /// Sends the steps that have waited for the limit.
    pub(super) fn resume_comparisons(&mut self, cx: &mut Context, now: Instant) {
        while let Some((&node, _)) =
            self.comparisons.iter().find(|(_, it)| it.next_timeout().is_some_and(|at| at <= now))
        {
            self.send_step(cx, now, node);
        }
    }

    /// Begins the next step, with the messages that the node wants.
    fn send_step(&mut self, cx: &mut Context, now: Instant, node: NodeIdx) {
        let Some(comparison) = self.comparisons.get_mut(&node) else { return };
        comparison.resumes_at = None;
        let (mut items, mut bytes, bytes_max) = (Vec::new(), 0, comparison.step_bytes(cx));
        while bytes < bytes_max
            && let Some((tenant, topic)) = self.comparisons.get_mut(&node).and_then(|it| it.wanted.pop_front())
        {
            let range = cx.tenants.get(tenant).map(|tenant| cx.layout.range_of(tenant, &topic));
            let table = range.filter(|&range| cx.layout.home(range) == cx.layout.shard).map(|it| self.table(cx, it));
            let Some((table, replica)) = table.and_then(|it| Some((it, it.replica(tenant, &topic)?))) else { continue };
            bytes += replica.usual_bytes() + table.paged_out(tenant, &topic).map_or(0, |(_, bytes)| bytes);
            items.push(Item { tenant, replica: Some(replica) });
        }
        self.answer_with(cx, now, items, Purpose::Step(node));
    }

    /// Sends a step whose messages are in memory now.
    pub(super) fn finish_step(&mut self, cx: &mut Context, now: Instant, node: NodeIdx, items: Vec<Item>) {
        let Some(mut comparison) = self.comparisons.remove(&node) else { return };
        let (via, mut bytes, bytes_max) = (Via::To(node), 0, comparison.step_bytes(cx));
        for Item { tenant, replica } in items {
            let Some(replica) = replica.map(|replica| replica.encode(now)) else { continue };
            bytes += replica.len();
            let message = Remote::ReplicaRequest(ReplicaRequest::Retain { token: None, replica });
            cx.send_remote_in(Lane::Bulk, via, Some(tenant), &message);
        }
        comparison.resumes_at = cx.host.as_ref().and_then(|host| host.charge_move(now, bytes));
        if !comparison.listings.is_empty() {
            bytes += self.send_offers(cx, via, &mut comparison.listings, bytes_max.saturating_sub(bytes));
        } else if !comparison.ranges.is_empty() {
            for range in comparison.ranges.split_off(comparison.ranges.len().saturating_sub(STEP_RANGES)) {
                let digests = self.table(cx, range).digests().0.to_vec();
                bytes += size_of_val(&*digests);
                cx.send_remote(via, None, &Remote::ReplicaRequest(ReplicaRequest::Digests { range: range.0, digests }));
            }
        } else if comparison.wanted.is_empty() {
            cx.send_remote(via, None, &Remote::ReplicaRequest(ReplicaRequest::RetainedSynced));
            self.compared.insert(node);
            self.freshness.note_offered(&cx.links, now, node);
            return;
        }
        cx.send_remote(via, None, &Remote::ReplicaRequest(ReplicaRequest::StepSent));
        comparison.in_flight = Some((bytes, now));
        self.comparisons.insert(node, comparison);
    }

    /// Fills the room that is left in a step. Returns the bytes that it has used.
    fn send_offers(&self, cx: &mut Context, via: Via, listings: &mut VecDeque<Listing>, room: usize) -> usize {
        let mut offers: LiteMap<TenantIdx, Vec<Offer>> = LiteMap::new();
        let (mut visited, mut bytes) = (0, 0);
        while let Some(listing) = listings.front_mut() {
            let rest = self.table(cx, listing.range).walk(&listing.from, |tenant, topic, version| {
                if visited == STEP_TOPICS || bytes >= room {
                    return ControlFlow::Break(());
                }
                visited += 1;
                if listing.is_listed[usize::from(bucket_of(topic))] {
                    bytes += topic.len();
                    offers.entry(tenant).or_default().push((topic.to_owned(), version));
                }
                ControlFlow::Continue(())
            });
            if let Some(rest) = rest {
                listing.from = rest;
                break;
            }
            listings.pop_front();
        }
        for (tenant, offers) in offers {
            cx.send_remote(via, Some(tenant), &Remote::ReplicaRequest(ReplicaRequest::Offer { offers }));
        }
        bytes
    }
}
