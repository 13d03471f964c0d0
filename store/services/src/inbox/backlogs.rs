//! Paces the backlogs that go to connections on other nodes.
//!
//! Their pushes must keep their order with the other answers of a range, so they share the ordinary lane with all other
//! clients. A fleet that returns would fill that lane for seconds. So the *reads* wait instead: a shard has only a
//! [`Window`] of pages on the way to each node.
//!
//! ```text
//! waiting ─► read from disk ─► pushed, then `PageSent` on the same lane ─► `PageReceived`
//!            └───────────────────────── counts in the window ─────────────────────────┘
//! ```

use super::ranges::fetch;
use super::{Envelope, InboxService};
use crate::context::Context;
use crate::links::Peer;
use crate::ranges::inbox_id;
use bifro_core::ids::{NodeIdx, RangeIdx};
use bifro_core::span::Priority;
use bifro_core::time::Instant;
use bifro_range::limits::INBOX_PACED_BYTES_MIN;
use bifro_store::host::{Read, ReadDone};
use bifro_store::window::Window;
use hashbrown::HashMap;
use litemap::LiteMap;
use std::collections::VecDeque;
use std::time::Duration;

/// The smallest windows of all shards of a node together, and that of one shard.
const NODE_WINDOW_BYTES_MIN: usize = 64 << 10;
const WINDOW_BYTES_MIN: usize = 2 << 10;
/// The longest round trip that counts as distance, until a shorter one is measured.
const DISTANCE_MAX: Duration = Duration::from_millis(200);
/// After this time, a receipt was probably lost with its link. The page leaves the window.
const COUNTED_FOR: Duration = Duration::from_secs(2);
/// How often the pages under way are searched for such receipts.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A queue of pages that was alone for a time owes the other one no more than this.
const LEAD_BYTES_MAX: isize = 256 << 10;

/// A page: its range, and the id of its fetch.
pub(crate) type PageId = (RangeIdx, u64);

#[derive(Clone, Copy, Debug)]
struct UnderWay {
    to: Peer,
    /// An estimate until the page is read.
    bytes: usize,
    is_first: bool,
    pushed_at: Option<Instant>,
}

/// The backlogs for one node.
#[derive(Debug)]
struct Flow {
    window: Window,
    /// The bytes of the pages under way.
    bytes: usize,
    /// The pages of clients that have no message yet. They get half of the bytes, so a fleet is served soon.
    first_pages: VecDeque<(RangeIdx, Read)>,
    later_pages: VecDeque<(RangeIdx, Read)>,
    /// The bytes of first pages that were read, minus those of later ones.
    lead_bytes: isize,
}

impl Flow {
    const fn new(window: Window) -> Self {
        Self { window, bytes: 0, first_pages: VecDeque::new(), later_pages: VecDeque::new(), lead_bytes: 0 }
    }

    const fn is_full(&self) -> bool {
        self.bytes >= self.window.bytes()
    }

    fn has_waiting(&self) -> bool {
        !self.first_pages.is_empty() || !self.later_pages.is_empty()
    }
}

/// The pages that wait or are under way. It does no I/O.
#[derive(Debug)]
pub(super) struct Backlogs {
    first_window: Window,
    flows: LiteMap<NodeIdx, Flow>,
    under_way: HashMap<PageId, UnderWay>,
    /// Set while pages are under way.
    pub(super) check_at: Option<Instant>,
}

impl Backlogs {
    pub(super) fn new(shards: u16) -> Self {
        let first_window =
            Window::new((NODE_WINDOW_BYTES_MIN / usize::from(shards)).max(WINDOW_BYTES_MIN), DISTANCE_MAX);
        Self { first_window, flows: LiteMap::new(), under_way: HashMap::new(), check_at: None }
    }

    fn flow(&mut self, node: NodeIdx) -> &mut Flow {
        self.flows.entry(node).or_insert(Flow::new(self.first_window))
    }

    /// Returns true if the page has to wait.
    fn enqueue(&mut self, node: NodeIdx, range: RangeIdx, read: Read) -> bool {
        let flow = self.flow(node);
        let pages = if read.priority == Priority::Urgent { &mut flow.first_pages } else { &mut flow.later_pages };
        pages.push_back((range, read));
        flow.is_full()
    }

    /// The next page for which there is room. It is cut to about that room, but has at least one message.
    fn next(&mut self, node: NodeIdx) -> Option<(RangeIdx, Read)> {
        let flow = self.flows.get_mut(&node).filter(|flow| !flow.is_full())?;
        let is_first = flow.later_pages.is_empty() || flow.lead_bytes <= 0 && !flow.first_pages.is_empty();
        let (range, mut read) = if is_first { flow.first_pages.pop_front() } else { flow.later_pages.pop_front() }?;
        // Otherwise the pages would become ever smaller.
        let room = (flow.window.bytes() - flow.bytes).max(flow.window.bytes() / 4);
        read.limits.1 = read.limits.1.min(room);
        Some((range, read))
    }

    fn count(&mut self, page: PageId, under_way: UnderWay) {
        self.flow(under_way.to.node).bytes += under_way.bytes;
        self.under_way.insert(page, under_way);
    }

    fn release(&mut self, page: PageId) -> Option<(UnderWay, &mut Flow)> {
        let under_way = self.under_way.remove(&page)?;
        let flow = self.flows.get_mut(&under_way.to.node).expect("a flow outlives its pages");
        flow.bytes -= under_way.bytes;
        Some((under_way, flow))
    }

    fn release_if(&mut self, is_over: impl Fn(PageId, &UnderWay) -> bool) {
        let over = self.under_way.iter().filter(|(page, under_way)| is_over(**page, under_way));
        let mut over = Vec::from_iter(over.map(|(page, _)| *page));
        bifro_core::sort::ascending(&mut over);
        for page in over {
            self.release(page);
        }
    }

    /// Returns the receiver's node, if the page is paced.
    fn note_read(&mut self, now: Instant, page: PageId, bytes: impl FnOnce() -> usize) -> Option<NodeIdx> {
        let (under_way, flow) = self.release(page)?;
        let bytes = bytes();
        let lead = if under_way.is_first { bytes.cast_signed() } else { -bytes.cast_signed() };
        flow.lead_bytes = (flow.lead_bytes + lead).clamp(-LEAD_BYTES_MAX, LEAD_BYTES_MAX);
        self.count(page, UnderWay { bytes, ..under_way });
        self.check_at.get_or_insert(now + CHECK_INTERVAL);
        Some(under_way.to.node)
    }

    /// The time begins only here, because pushes may wait for the disks of their range.
    fn note_pushed(&mut self, now: Instant, page: PageId) -> Option<Peer> {
        let under_way = self.under_way.get_mut(&page)?;
        under_way.pushed_at = Some(now);
        Some(under_way.to)
    }

    fn note_receipt(&mut self, now: Instant, page: PageId) -> Option<NodeIdx> {
        let took = now.since(self.under_way.get(&page)?.pushed_at?);
        let (UnderWay { to, bytes, .. }, flow) = self.release(page)?;
        // A session reads one page at a time. So if it is alone, the window cuts its pages, and none of them waits.
        if flow.has_waiting() || 2 * bytes > flow.window.bytes() {
            flow.window.confirm(bytes, took);
        } else {
            flow.window.confirm_without_growth(bytes, took);
        }
        Some(to.node)
    }

    fn note_round_trip(&mut self, node: NodeIdx, took: Duration) {
        self.flow(node).window.confirm(0, took);
    }

    fn expire(&mut self, now: Instant) {
        self.check_at = (!self.under_way.is_empty()).then_some(now + CHECK_INTERVAL);
        self.release_if(|_, page| page.pushed_at.is_some_and(|at| at + COUNTED_FOR <= now));
    }

    /// The next table of the range uses the same ids for other fetches.
    fn remove_range(&mut self, range: RangeIdx) {
        self.release_if(|(of, _), _| of == range);
        for pages in self.flows.iter_mut().flat_map(|(_, flow)| [&mut flow.first_pages, &mut flow.later_pages]) {
            pages.retain(|(of, _)| *of != range);
        }
    }

    /// Returns the pages that were waiting.
    fn remove_node(&mut self, node: NodeIdx) -> impl Iterator<Item = (RangeIdx, Read)> + use<> {
        self.release_if(|_, page| page.to.node == node);
        self.flows.remove(&node).into_iter().flat_map(|flow| flow.first_pages.into_iter().chain(flow.later_pages))
    }

    pub(super) fn validate(&self) {
        for (node, flow) in &self.flows {
            let pages = self.under_way.values().filter(|page| page.to.node == *node);
            assert_eq!(flow.bytes, pages.map(|page| page.bytes).sum::<usize>());
            assert!(flow.is_full() || !flow.has_waiting(), "a page waits only for room");
        }
    }
}

impl InboxService {
    /// Reads a page, now or when the window of its receiver has room.
    pub(super) fn fetch_paced(&mut self, cx: &mut Context, range: RangeIdx, read: Read) {
        match self.table(cx, range).receiver_of(read.token) {
            Some((conn, bytes)) if bytes >= INBOX_PACED_BYTES_MIN && conn.node != NodeIdx::HERE => {
                cx.metrics.backlog_pages_deferred.add(self.backlogs.enqueue(conn.node, range, read).into());
                self.admit_pages(cx, conn.node);
            }
            _ => fetch(cx, range, read),
        }
    }

    fn admit_pages(&mut self, cx: &mut Context, node: NodeIdx) {
        while let Some((range, read)) = self.backlogs.next(node) {
            // The client may have left meanwhile.
            if let Some((conn, bytes)) = self.table(cx, range).receiver_of(read.token).filter(|it| it.0.node == node) {
                let (to, bytes) = (Peer { node, shard: conn.shard }, bytes.min(read.limits.1 as u64) as usize);
                let is_first = read.priority == Priority::Urgent;
                self.backlogs.count((range, read.token), UnderWay { to, bytes, is_first, pushed_at: None });
            }
            fetch_if_led(cx, range, read);
        }
    }

    fn admit_all_pages(&mut self, cx: &mut Context) {
        Vec::from_iter(self.backlogs.flows.keys().copied()).into_iter().for_each(|node| self.admit_pages(cx, node));
    }

    /// Corrects the estimate for a page. Returns true if its pushes need a receipt.
    pub(super) fn page_read(&mut self, cx: &mut Context, now: Instant, range: RangeIdx, read: &ReadDone) -> bool {
        let pairs = read.page.pairs.iter().chain(&read.referenced);
        let bytes = || pairs.map(|(key, value)| key.len() + value.len()).sum();
        let Some(node) = self.backlogs.note_read(now, (range, read.token), bytes) else { return false };
        self.admit_pages(cx, node);
        true
    }

    /// Asks for a receipt. The request takes the path of the pushes before it.
    pub(super) fn page_pushed(&mut self, cx: &mut Context, now: Instant, page: PageId) {
        if let Some(to) = self.backlogs.note_pushed(now, page) {
            cx.out.send(cx.links.arrives_at(to), Envelope::PageSent { to, page });
        }
    }

    pub(super) fn page_received(&mut self, cx: &mut Context, now: Instant, page: PageId) {
        if let Some(node) = self.backlogs.note_receipt(now, page) {
            self.admit_pages(cx, node);
        }
    }

    pub(super) fn check_pages(&mut self, cx: &mut Context, now: Instant) {
        if self.backlogs.check_at.is_some_and(|at| at <= now) {
            self.backlogs.expire(now);
            self.admit_all_pages(cx);
        }
    }

    pub(super) fn abandon_pages(&mut self, cx: &mut Context, range: RangeIdx) {
        self.backlogs.remove_range(range);
        self.admit_all_pages(cx);
    }

    /// Tells the distance to a node. The first pages cannot, because they meet those of other shards on the cable.
    pub(crate) fn note_round_trip(&mut self, node: NodeIdx, took: Duration) {
        self.backlogs.note_round_trip(node, took);
    }

    /// The link to a node is down. The waiting pages end with one message each, because the link may be back soon.
    pub(crate) fn link_down(&mut self, cx: &mut Context, node: NodeIdx) {
        for (range, read) in self.backlogs.remove_node(node) {
            fetch_if_led(cx, range, Read { limits: (1, read.limits.1), ..read });
        }
    }
}

/// The host may have ended a leadership whose table is not retired yet. The read could then reach the next table.
fn fetch_if_led(cx: &mut Context, range: RangeIdx, read: Read) {
    if cx.host.as_ref().is_some_and(|host| host.leads(inbox_id(range))) {
        fetch(cx, range, read);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::ids::ShardId;

    const NODE: NodeIdx = NodeIdx(1);
    const PROMPT: Duration = Duration::from_millis(1);

    struct Bench {
        backlogs: Backlogs,
        now: Instant,
        sync_time: Duration,
    }

    impl Default for Bench {
        fn default() -> Self {
            Self { backlogs: Backlogs::new(2), now: Instant::default(), sync_time: Duration::ZERO }
        }
    }

    impl Bench {
        fn enqueue(&mut self, range: u16, token: u64, priority: Priority) -> bool {
            let read = Read { priority, ..Read::new(token, Vec::new(), (256, 256 << 10)) };
            self.backlogs.enqueue(NODE, RangeIdx(range), read)
        }

        /// Reads all pages that have room, each to its limit. Returns them with their sizes.
        fn send(&mut self) -> Vec<(PageId, usize)> {
            let mut sent = Vec::new();
            while let Some((range, Read { token, limits: (_, bytes), priority, .. })) = self.backlogs.next(NODE) {
                let (to, is_first) = (Peer { node: NODE, shard: ShardId(0) }, priority == Priority::Urgent);
                self.backlogs.count((range, token), UnderWay { to, bytes: 1, is_first, pushed_at: None });
                assert_eq!(self.backlogs.note_read(self.now, (range, token), || bytes), Some(NODE));
                self.now = self.now + self.sync_time;
                assert_eq!(self.backlogs.note_pushed(self.now, (range, token)), Some(to));
                sent.push(((range, token), bytes));
            }
            self.backlogs.validate();
            sent
        }

        /// Sends a window, and takes its receipts. Returns its KiB.
        fn round(&mut self, took: Duration) -> usize {
            let sent = self.send();
            self.now = self.now + took;
            sent.iter().for_each(|(page, _)| assert_eq!(self.backlogs.note_receipt(self.now, *page), Some(NODE)));
            sent.iter().map(|(_, bytes)| bytes).sum::<usize>() >> 10
        }

        fn tokens(&mut self) -> Vec<u64> {
            self.send().into_iter().map(|((_, token), _)| token).collect()
        }
    }

    #[test]
    fn the_window_grows_while_pages_wait_for_prompt_receipts_and_shrinks_with_late_ones() {
        let mut bench = Bench { sync_time: Duration::from_millis(300), ..Bench::default() };
        bench.backlogs.note_round_trip(NODE, PROMPT);
        for token in 0..10 {
            bench.backlogs.enqueue(NODE, RangeIdx(0), Read::new(token, Vec::new(), (256, 16 << 10)));
            assert_eq!(bench.round(PROMPT), 16, "the window has held nothing back");
        }
        (10..20).for_each(|token| _ = bench.enqueue(0, token, Priority::Bulk));
        assert_eq!([PROMPT; 3].map(|took| bench.round(took)), [32, 48, 72]);
        assert_eq!([Duration::from_millis(100); 4].map(|took| bench.round(took)), [108, 54, 32, 32]);
    }

    #[test]
    fn a_lone_session_gets_larger_pages_while_its_receipts_are_prompt() {
        let mut bench = Bench::default();
        bench.backlogs.note_round_trip(NODE, PROMPT);
        let pages = [1, 1, 1, 100, 100].map(|took_ms| {
            bench.enqueue(0, 1, Priority::Bulk);
            bench.round(Duration::from_millis(took_ms))
        });
        assert_eq!(pages, [32, 48, 72, 108, 54]);
    }

    #[test]
    fn more_shards_send_no_more_at_first() {
        for shards in [1, 4, 32] {
            let mut bench = Bench { backlogs: Backlogs::new(shards), ..Bench::default() };
            bench.enqueue(0, 1, Priority::Urgent);
            assert_eq!(bench.round(PROMPT) * usize::from(shards), 64);
        }
    }

    #[test]
    fn a_queue_that_the_first_page_meets_is_not_taken_for_distance() {
        for (distance_ms, took_ms, windows) in [(1, 150, [32; 3]), (150, 150, [32, 48, 72]), (500, 500, [32; 3])] {
            let mut bench = Bench::default();
            bench.backlogs.note_round_trip(NODE, Duration::from_millis(distance_ms));
            (0..10).for_each(|token| _ = bench.enqueue(0, token, Priority::Bulk));
            assert_eq!([Duration::from_millis(took_ms); 3].map(|took| bench.round(took)), windows);
        }
    }

    #[test]
    fn first_and_later_pages_take_turns_and_a_lost_receipt_frees_its_room_after_a_time() {
        let mut bench = Bench::default();
        assert!(!bench.enqueue(0, 1, Priority::Bulk));
        assert_eq!(bench.tokens(), [1]);
        assert!(bench.enqueue(0, 2, Priority::Bulk) && (3..6).all(|token| bench.enqueue(0, token, Priority::Urgent)));
        for token in [3, 4, 2, 5] {
            for tokens in [&[][..], &[token]] {
                bench.now = bench.backlogs.check_at.expect("a page is under way");
                bench.backlogs.expire(bench.now);
                assert_eq!(bench.tokens(), tokens);
            }
        }
        assert_eq!(bench.backlogs.note_receipt(bench.now, (RangeIdx(0), 1)), None);
    }

    #[test]
    fn the_pages_of_a_range_end_with_its_leadership_and_those_of_a_lost_node_wait_no_longer() {
        let mut bench = Bench::default();
        [(0, 1), (0, 2), (1, 3), (1, 4)].into_iter().for_each(|(range, n)| _ = bench.enqueue(range, n, Priority::Bulk));
        assert_eq!(bench.tokens(), [1]);
        bench.backlogs.remove_range(RangeIdx(0));
        assert_eq!(bench.tokens(), [3]);
        assert_eq!(Vec::from_iter(bench.backlogs.remove_node(NODE).map(|(_, read)| read.token)), [4]);
        assert!(bench.backlogs.under_way.is_empty() && bench.backlogs.flows.is_empty());
    }
}
