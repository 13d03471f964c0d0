//! Fills the [standbys](Standby) of a shard in the background, one after the other.

use super::scanner::{Reader, Scanned, Scanner};
use crate::host::replica::{HostedRange, Ranges, Replacement, Standby, StandbyKeys};
use crate::kv::{KvError, KvMetrics, Page, Priority};
use bifro_core::ids::RangeId;
use litemap::LiteMap;
use std::sync::Arc;

/// Pairs and bytes that one step reads into a standby. Fewer than in a load, because nobody waits for them.
const STANDBY_PAGE: (usize, usize) = if cfg!(test) { (3, 1 << 20) } else { (1_024, 1 << 20) };

/// Which replicas of a shard keep a standby, and which of those are cold.
pub(crate) struct Standbys {
    keys: LiteMap<RangeId, StandbyKeys>,
    /// The replicas whose standby has pages to read, each with its pending read of the base.
    warming: LiteMap<RangeId, Option<u64>>,
    scanner: Scanner,
    metrics: Arc<KvMetrics>,
}

impl Standbys {
    pub(crate) const fn new(metrics: Arc<KvMetrics>) -> Self {
        Self { keys: LiteMap::new(), warming: LiteMap::new(), scanner: Scanner::new(Reader::Standbys), metrics }
    }

    /// From the next [`Self::restart`] on, the replicas of the range keep these keys.
    pub(crate) fn keep(&mut self, id: RangeId, keys: StandbyKeys) {
        self.keys.insert(id, keys);
    }

    /// Starts with an empty standby, because the replica has a new space.
    pub(crate) fn restart(&mut self, id: RangeId, range: &mut HostedRange) {
        if let Some(keys) = self.keys.get(&id) {
            range.standby = Some(Standby::cold(keys.clone(), self.metrics.clone()));
            self.warming.insert(id, None);
        }
    }

    pub(crate) fn forget(&mut self, id: RangeId) {
        self.warming.remove(&id);
    }

    pub(crate) fn is_warming(&self) -> bool {
        !self.warming.is_empty()
    }

    /// The range whose standby can read a page now.
    pub(crate) fn due(&self, ranges: &Ranges) -> Option<RangeId> {
        // A snapshot is installed only when nothing reads the old space.
        let (id, request) = self.warming.iter().find(|(id, _)| ranges[*id].replacement == Replacement::None)?;
        request.is_none().then_some(*id)
    }

    /// Reads the next page, if one is due.
    pub(crate) fn drive(&mut self, ranges: &mut Ranges) {
        let Some(id) = self.due(ranges) else { return };
        let range = ranges.get_mut(&id).expect("a removed range is not warming");
        let scan = range.standby.as_ref().and_then(|standby| standby.next_scan(STANDBY_PAGE));
        let scan = scan.expect("a range is warming only while its standby is cold");
        match self.scanner.scan(&mut range.space, [scan].into(), Priority::Urgent) {
            Scanned::Now(page) => self.add_page(id, range, page),
            Scanned::Later(request) => _ = self.warming.insert(id, Some(request)),
            Scanned::Busy => {}
        }
    }

    /// Handles a completed read of the base, if the range's standby still waits for it.
    pub(crate) fn handle_page(
        &mut self,
        id: RangeId,
        range: &mut HostedRange,
        request: u64,
        page: Result<Page, KvError>,
    ) {
        if self.warming.get(&id) != Some(&Some(request)) {
            return;
        }
        match page {
            Ok(page) => self.add_page(id, range, page),
            // A follower can do without these records, and its vote still counts.
            Err(error) => {
                tracing::error!(range = %id, %error, "this replica cannot be read; the node will exit if it has to lead the range");
                self.forget(id);
            }
        }
    }

    fn add_page(&mut self, id: RangeId, range: &mut HostedRange, page: Page) {
        let standby = range.standby.as_mut().expect("a range that is warming has a standby");
        standby.add_page(page);
        if standby.is_warm() {
            self.forget(id);
        } else {
            self.warming.insert(id, None);
        }
    }
}
