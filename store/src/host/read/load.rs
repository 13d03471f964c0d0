//! Loads the records of a range for the owner, page by page, without blocking.
//!
//! The next page is fetched only when the previous one has been taken, so at most one is in memory. The records
//! of a warm [`Standby`] come from there, and all others from the space.

use super::scanner::{Reader, Scanned, Scanner};
use crate::host::change::Change;
use crate::host::replica::{Ranges, Standby, StandbyKeys};
use crate::kv::{KvError, KvMetrics, Page, Priority, Scan};
use bifro_core::ids::RangeId;
use bifro_core::span::Span;
use litemap::LiteMap;
use std::collections::VecDeque;
use std::sync::Arc;

/// The maximum number of pairs and bytes in a page.
pub(crate) const LOAD_PAGE: (usize, usize) = (4_096, 4 << 20);

/// Ranges that are read at one time. The others wait, so that a node that has won many elections keeps its turns short.
const LOADS_MAX: usize = 2;

/// Spans in one page.
const SPANS_MAX: usize = 1_024;

/// The keys that a load has not read yet: spans that do not overlap, in order.
#[derive(Debug)]
pub(crate) struct Unread {
    spans: VecDeque<Span>,
    /// Where the page that is being read ends at the latest.
    page_end: Option<Vec<u8>>,
}

impl Unread {
    pub(crate) fn new(spans: Vec<Span>) -> Self {
        Self { spans: spans.into(), page_end: None }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The scans of the next page. They stop at the borders of a standby, because its records have another source.
    pub(crate) fn next_scans(&mut self, standby: Option<&StandbyKeys>) -> Vec<Scan> {
        let mut borders = standby.into_iter().flat_map(|keys| [keys.start, keys.end]);
        let border = borders.find(|border| self.spans.front().is_some_and(|first| **border > *first.from));
        let before = self.spans.iter().take_while(|span| border.is_none_or(|border| *span.from < *border));
        let cut = |Span { from, to }: &Span| {
            let to = to.as_deref().into_iter().chain(border).min().map(<[u8]>::to_vec);
            Scan::of(Span { from: from.clone(), to }, LOAD_PAGE)
        };
        let scans: Vec<Scan> = before.take(SPANS_MAX).map(cut).collect();
        self.page_end = scans.last().and_then(|last| last.to.clone());
        scans
    }

    /// That page has been read, up to `next` if it has ended early.
    pub(crate) fn advance(&mut self, next: Option<Vec<u8>>) {
        let Some(next) = next.or(self.page_end.take()) else { return self.spans.clear() };
        while self.spans.pop_front_if(|span| span.to.as_ref().is_some_and(|to| *to <= next)).is_some() {}
        if let Some(first) = self.spans.front_mut().filter(|first| first.from < next) {
            first.from = next;
        }
    }
}

/// A load in progress.
#[derive(Debug)]
struct Load {
    unread: Unread,
    /// The pending read of the next page from the base.
    request: Option<u64>,
    /// The owner has not taken the previous page yet.
    is_untaken: bool,
}

impl Load {
    const fn is_due(&self) -> bool {
        self.request.is_none() && !self.is_untaken
    }
}

/// The loads of a shard. Their pages go to the owner as changes.
pub(crate) struct Loads {
    loads: LiteMap<RangeId, Load>,
    scanner: Scanner,
    metrics: Arc<KvMetrics>,
}

impl Loads {
    pub(crate) const fn new(metrics: Arc<KvMetrics>) -> Self {
        Self { loads: LiteMap::new(), scanner: Scanner::new(Reader::Loads), metrics }
    }

    pub(crate) fn begin(&mut self, id: RangeId, spans: Vec<Span>) {
        self.loads.insert(id, Load { unread: Unread::new(spans), request: None, is_untaken: false });
    }

    pub(crate) fn cancel(&mut self, id: RangeId) {
        self.loads.remove(&id);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.loads.is_empty()
    }

    /// Whether a page can be fetched now.
    pub(crate) fn is_due(&self) -> bool {
        self.loads.values().take(LOADS_MAX).any(Load::is_due)
    }

    /// The owner has taken all pages.
    pub(crate) fn note_taken(&mut self) {
        self.loads.iter_mut().for_each(|(_, load)| load.is_untaken = false);
    }

    /// Fetches the pages that are due.
    pub(crate) fn drive(&mut self, ranges: &mut Ranges, changes: &mut Vec<Change>) {
        let mut pages = Vec::new();
        for (&id, load) in self.loads.iter_mut().take(LOADS_MAX).filter(|(_, load)| load.is_due()) {
            let range = ranges.get_mut(&id).expect("a removal cancels the load");
            let standby = range.standby.as_ref().filter(|standby| standby.is_warm());
            let scans = load.unread.next_scans(standby.map(Standby::keys));
            if let (Some(standby), Some(first)) = (standby, scans.first())
                && standby.keys().contains(&&*first.from)
            {
                let page = standby.page(first);
                load.unread.page_end.clone_from(&first.to);
                self.metrics.standby_records_loaded.add(page.pairs.len() as u64);
                pages.push((id, page));
                continue;
            }
            match self.scanner.scan(&mut range.space, scans.into(), Priority::Urgent) {
                Scanned::Now(page) => pages.push((id, page)),
                Scanned::Later(request) => load.request = Some(request),
                Scanned::Busy => {}
            }
        }
        for (id, page) in pages {
            self.deliver(id, page, changes);
        }
    }

    /// Handles a completed read of the base, if the range's load still waits for it.
    pub(crate) fn handle_page(
        &mut self,
        id: RangeId,
        request: u64,
        page: Result<Page, KvError>,
        changes: &mut Vec<Change>,
    ) {
        if self.loads.get(&id).is_none_or(|load| load.request != Some(request)) {
            return;
        }
        match page {
            Ok(page) => self.deliver(id, page, changes),
            Err(error) => {
                self.cancel(id);
                changes.push(Change::LoadFailed { range: id, error });
            }
        }
    }

    fn deliver(&mut self, id: RangeId, Page { pairs, next }: Page, changes: &mut Vec<Change>) {
        let load = self.loads.get_mut(&id).expect("the page was read for it");
        load.unread.advance(next);
        load.request = None;
        load.is_untaken = true;
        let is_last = load.unread.is_empty();
        if is_last {
            self.loads.remove(&id);
        }
        changes.push(Change::Loaded { range: id, pairs, is_last });
    }
}
