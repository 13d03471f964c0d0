//! Loads the records of a range for the owner, page by page, without blocking.
//!
//! The next page is fetched only when the previous one has been taken, so at most one is in memory. The records
//! of a warm [`Standby`] come from there, and all others from the space.

use super::change::Change;
use super::shard::Host;
use super::standby::{Standby, StandbyKeys};
use crate::kv::{KvError, Outcome, Page, Priority, Scan};
use bifro_core::ids::RangeId;
use bifro_core::span::{LoadTerms, Span};
use std::collections::VecDeque;

/// The maximum number of pairs and bytes in a page.
pub(super) const LOAD_PAGE: (usize, usize) = (4_096, 4 << 20);

/// Ranges that are read at one time. The others wait, so that a node that has won many elections keeps its turns short.
const LOADS_MAX: usize = 2;

/// Spans in one page.
const SPANS_MAX: usize = 1_024;

/// The keys that a load has not read yet: spans that do not overlap, in order.
#[derive(Debug)]
pub(super) struct Unread {
    spans: VecDeque<Span>,
    /// Where the page that is being read ends at the latest.
    page_end: Option<Vec<u8>>,
}

impl Unread {
    pub(super) fn new(spans: Vec<Span>) -> Self {
        Self { spans: spans.into(), page_end: None }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The scans of the next page. They stop at the borders of a standby, because its records have another source.
    pub(super) fn next_scans(&mut self, standby: Option<&StandbyKeys>) -> Vec<Scan> {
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
    pub(super) fn advance(&mut self, next: Option<Vec<u8>>) {
        let Some(next) = next.or(self.page_end.take()) else { return self.spans.clear() };
        while self.spans.pop_front_if(|span| span.to.as_ref().is_some_and(|to| *to <= next)).is_some() {}
        if let Some(first) = self.spans.front_mut().filter(|first| first.from < next) {
            first.from = next;
        }
    }
}

/// A load in progress.
#[derive(Debug)]
pub(super) struct Load {
    unread: Unread,
    /// The pending read of the next page from the base.
    request: Option<u64>,
    /// The owner has not taken the previous page yet.
    is_untaken: bool,
}

impl Host {
    /// What a load of a range must know, if this node leads it.
    pub fn load_terms(&self, range: RangeId) -> Option<LoadTerms> {
        let hosted = self.ranges.get(&range)?;
        let (changed_in, leads_in) = (hosted.changed_in.0, hosted.leadership()?.0);
        Some(LoadTerms { changed_in, leads_in })
    }

    /// Starts to load `spans` of a range that this node leads. They must be in order and must not overlap.
    /// The pages arrive as [`Change::Loaded`]. The owner must not record changes for the range meanwhile.
    ///
    /// If the leadership ends, the load stops and only [`Change::Follows`] is reported. Does nothing on a follower.
    pub fn begin_load(&mut self, range: RangeId, spans: Vec<Span>) {
        let Some(hosted) = self.ranges.get_mut(&range).filter(|hosted| hosted.is_known_to_lead()) else { return };
        hosted.load = Some(Load { unread: Unread::new(spans), request: None, is_untaken: false });
        self.loading.insert(range);
    }

    /// Whether a page can be fetched now, for a load or a standby, or a log can be replayed.
    pub(super) fn has_load_due(&self) -> bool {
        let is_due = |id| {
            let load = self.ranges.get(id).and_then(|range| range.load.as_ref());
            load.is_none_or(|load| load.request.is_none() && !load.is_untaken)
        };
        self.loading.iter().take(LOADS_MAX).any(is_due) || self.standby_due().or_else(|| self.replay_due()).is_some()
    }

    /// The owner has taken its pages.
    pub(super) fn note_loaded_taken(&mut self, id: RangeId) {
        if let Some(load) = self.ranges.get_mut(&id).and_then(|range| range.load.as_mut()) {
            load.is_untaken = false;
        }
    }

    /// Fetches the pages that are due.
    pub(super) fn drive_loads(&mut self) {
        self.drive_standbys();
        for id in self.loading.iter().take(LOADS_MAX).copied().collect::<Vec<_>>() {
            let Some(range) = self.ranges.get_mut(&id) else {
                self.loading.remove(&id);
                continue;
            };
            let Some(load) = &mut range.load else {
                self.loading.remove(&id);
                continue;
            };
            if load.request.is_some() || load.is_untaken {
                continue;
            }
            let standby = range.standby.as_ref().filter(|standby| standby.is_warm());
            let scans = load.unread.next_scans(standby.map(Standby::keys));
            if let Some(standby) =
                standby.filter(|it| scans.first().is_some_and(|first| it.keys().contains(&&*first.from)))
            {
                let page = standby.page(&scans[0]);
                load.unread.page_end.clone_from(&scans[0].to);
                self.kv.metrics().standby_records_loaded.add(page.pairs.len() as u64);
                self.deliver_page(id, Ok(page));
            } else if range.space.is_all_hot() {
                let page = range.space.scan_buffer(&scans);
                self.deliver_page(id, Ok(page));
            } else {
                self.last_request += 1;
                // If too many reads are in progress, retry in the next turn.
                load.request =
                    range.space.scan(self.last_request, scans.into(), Priority::Urgent).then_some(self.last_request);
            }
        }
    }

    /// Handles a completed read of the base.
    pub(super) fn handle_read(&mut self, id: RangeId, outcome: Outcome) {
        let (answered, page) = match outcome {
            Outcome::Scanned { request, page } => (request, Ok(page)),
            Outcome::Failed { request: Some(request), error } => (request, Err(error)),
            _ => return,
        };
        if let Some(marking) = self.marking.as_mut().filter(|marking| marking.awaits(answered)) {
            return marking.handle_read(page);
        }
        if self.is_owners_read(answered) {
            return self.handle_owners_read(answered, page);
        }
        let load = self.ranges.get_mut(&id).and_then(|range| range.load.as_mut());
        if load.is_some_and(|load| load.request == Some(answered)) {
            self.deliver_page(id, page);
        } else {
            self.handle_standby_read(id, answered, page);
        }
    }

    fn deliver_page(&mut self, id: RangeId, page: Result<Page, KvError>) {
        let Some(range) = self.ranges.get_mut(&id) else { return };
        let change = match page {
            Err(error) => {
                range.load = None;
                Change::LoadFailed { range: id, error }
            }
            Ok(Page { pairs, next }) => {
                let Some(load) = &mut range.load else { return };
                load.unread.advance(next);
                (load.request, load.is_untaken) = (None, true);
                let is_last = range.load.take_if(|load| load.unread.is_empty()).is_some();
                Change::Loaded { range: id, pairs, is_last }
            }
        };
        if range.load.is_none() {
            self.loading.remove(&id);
        }
        self.changes.push(change);
    }
}
