//! Loads the records of a range for the owner, page by page, without blocking.
//!
//! The next page is fetched only when the previous one has been taken, so at most one is in memory. The records
//! of a warm [`Standby`] come from there, and all others from the space.

use super::change::Change;
use super::shard::Host;
use super::standby::Standby;
use crate::kv::{KvError, Outcome, Page, Scan};
use bifro_core::ids::{RangeId, RangeKind};
use bifro_range::inbox::UNLOADED_KEYS;

/// The maximum number of pairs and bytes in a page.
pub(super) const LOAD_PAGE: (usize, usize) = (4_096, 4 << 20);

/// Ranges that are read at one time. The others wait, so that a node that has won many elections keeps its turns short.
const LOADS_MAX: usize = 2;

/// The key at which a load ends. The backlogs of queues stay on the disk.
pub(super) fn end_of_load(range: RangeId) -> Option<Vec<u8>> {
    matches!(range.parts(), Some((RangeKind::Inbox, _))).then(|| UNLOADED_KEYS.to_vec())
}

/// A load in progress.
#[derive(Debug)]
pub(super) struct Load {
    /// First key of the next page.
    from: Vec<u8>,
    /// Where that page ends at the latest, because the records from there on have another source.
    to: Option<Vec<u8>>,
    /// The pending read of that page from the base.
    request: Option<u64>,
    /// The owner has not taken the previous page yet.
    is_untaken: bool,
}

impl Host {
    /// Starts to load a range that this node leads. The pages arrive as [`Change::Loaded`]. The owner must not record
    /// changes for the range meanwhile.
    ///
    /// If the leadership ends, the load stops and only [`Change::Follows`] is reported. Does nothing on a follower.
    pub fn begin_load(&mut self, range: RangeId) {
        let Some(hosted) = self.ranges.get_mut(&range).filter(|hosted| hosted.is_known_to_lead()) else { return };
        hosted.load = Some(Load { from: Vec::new(), to: None, request: None, is_untaken: false });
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
            let mut borders = standby.map(Standby::keys).into_iter().flat_map(|keys| [keys.start, keys.end]);
            load.to = borders.find(|border| **border > *load.from).map(<[u8]>::to_vec).or_else(|| end_of_load(id));
            let (limit, bytes_max) = LOAD_PAGE;
            let scan = Scan { from: load.from.clone(), to: load.to.clone(), limit, bytes_max };
            if let Some(standby) = standby.filter(|standby| standby.keys().contains(&&*scan.from)) {
                let page = standby.page(&scan.from);
                self.kv.metrics().standby_records_loaded.add(page.pairs.len() as u64);
                self.deliver_page(id, Ok(page));
            } else if range.space.is_all_hot() {
                let page = range.space.scan_buffer(&scan);
                self.deliver_page(id, Ok(page));
            } else {
                self.last_request += 1;
                // If too many reads are in progress, retry in the next turn.
                load.request = range.space.scan(self.last_request, scan).then_some(self.last_request);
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
                let next = next.or_else(|| range.load.take()?.to.filter(|to| to != UNLOADED_KEYS));
                let is_last = next.is_none();
                range.load = next.map(|from| Load { from, to: None, request: None, is_untaken: true });
                Change::Loaded { range: id, pairs, is_last }
            }
        };
        if range.load.is_none() {
            self.loading.remove(&id);
        }
        self.changes.push(change);
    }
}
