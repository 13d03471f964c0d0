//! Keeps a part of a replica's records in memory, so that a new leader need not read them from the base.
//!
//! ```text
//!             start, new replica, snapshot installed
//!                              ▼
//!   page by page, in key order: cold ── last page ──► warm
//! ```
//! Invariant: a standby equals the space, from its first key up to the first key that it has not read. A page shows the
//! space at the moment when it is handled. So a change below that key is applied here too, and any other is left to a
//! later page.
//!
//! Leaders keep their standby as well, because they may follow at any moment.

use super::load::LOAD_PAGE;
use super::packed::PackedMap;
use super::shard::Host;
use crate::kv::{KvError, KvMetrics, Page, Priority, Scan};
use bifro_core::changes::Change;
use bifro_core::ids::RangeId;
use litemap::LiteMap;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

/// Pairs and bytes that one step reads into a standby. Fewer than in a load, because nobody waits for them.
const STANDBY_PAGE: (usize, usize) = if cfg!(test) { (3, 1 << 20) } else { (1_024, 1 << 20) };

/// The keys that a standby holds.
pub type StandbyKeys = Range<&'static [u8]>;

/// A copy of the records with certain keys.
pub(super) struct Standby {
    keys: StandbyKeys,
    records: PackedMap,
    /// The first key that has not been read. `None` once it is warm.
    unread: Option<Vec<u8>>,
    /// The pending read of the base.
    request: Option<u64>,
    metrics: Arc<KvMetrics>,
}

impl Standby {
    fn cold(keys: StandbyKeys, metrics: Arc<KvMetrics>) -> Self {
        metrics.standbys_cold.add(1);
        Self { unread: Some(keys.start.to_vec()), keys, records: PackedMap::default(), request: None, metrics }
    }

    pub(super) const fn is_warm(&self) -> bool {
        self.unread.is_none()
    }

    pub(super) const fn keys(&self) -> &StandbyKeys {
        &self.keys
    }

    /// Follows a change of the space.
    #[inline]
    pub(super) fn apply(&mut self, change: Change<'_>) {
        let (Change::Put { key, .. } | Change::Delete { key }) = change;
        if key < self.unread.as_deref().unwrap_or(self.keys.end) && key >= self.keys.start {
            self.change_records(|records| match change {
                Change::Put { value, .. } => records.put(key, value),
                Change::Delete { .. } => records.delete(key),
            });
        }
    }

    /// A page of a load. It has no successor if it reaches the end of the scan or of the standby.
    pub(super) fn page(&self, Scan { from, to, .. }: &Scan) -> Page {
        let ((limit, bytes_max), mut page, mut bytes) = (LOAD_PAGE, Page::default(), 0);
        for (key, value) in self.records.iter_from(from).take_while(|(key, _)| to.as_deref().is_none_or(|to| *key < to))
        {
            if page.pairs.len() == limit || bytes >= bytes_max {
                page.next = Some(key.to_vec());
                break;
            }
            bytes += key.len() + value.len();
            page.pairs.push((key.into(), value.into()));
        }
        page
    }

    fn add_page(&mut self, Page { pairs, next }: Page) {
        self.change_records(|records| pairs.iter().for_each(|(key, value)| records.put(key, value)));
        self.unread = next;
        self.metrics.standbys_cold.sub(self.is_warm().into());
    }

    fn change_records(&mut self, change: impl FnOnce(&mut PackedMap)) {
        let others = self.metrics.standby_bytes.read() - self.records.bytes() as u64;
        change(&mut self.records);
        self.metrics.standby_bytes.set(others + self.records.bytes() as u64);
    }
}

impl Drop for Standby {
    fn drop(&mut self) {
        self.metrics.standby_bytes.sub(self.records.bytes() as u64);
        self.metrics.standbys_cold.sub((!self.is_warm()).into());
    }
}

/// Which replicas of a shard keep a standby.
#[derive(Default)]
pub(super) struct Standbys {
    keys: LiteMap<RangeId, StandbyKeys>,
    /// Ranges whose standby may have pages to read.
    warming: BTreeSet<RangeId>,
}

impl Host {
    /// From now on, every replica of `range` on this host keeps the records with these keys in memory. They are read in
    /// the background, and [`Host::begin_load`] takes them from there.
    pub fn keep_standby(&mut self, range: RangeId, keys: StandbyKeys) {
        self.standbys.keys.insert(range, keys);
        self.restart_standby(range);
    }

    /// Whether some standby is still being read, or some log replayed.
    pub fn is_warming(&self) -> bool {
        !self.standbys.warming.is_empty() || self.replay_due().is_some()
    }

    /// Starts with an empty standby, because the replica has a new space.
    pub(super) fn restart_standby(&mut self, id: RangeId) {
        let (Some(range), Some(keys)) = (self.ranges.get_mut(&id), self.standbys.keys.get(&id)) else { return };
        range.standby = Some(Standby::cold(keys.clone(), self.kv.metrics()));
        self.standbys.warming.insert(id);
    }

    /// The range whose standby reads a page now. They read one after the other, and loads go first.
    pub(super) fn standby_due(&self) -> Option<RangeId> {
        if !self.loading.is_empty() {
            return None;
        }
        // A snapshot is installed only when nothing reads the old space.
        let id = *self.standbys.warming.iter().find(|id| !self.receiving.contains(id))?;
        let standby = self.ranges.get(&id).and_then(|range| range.standby.as_ref());
        standby.is_none_or(|standby| standby.request.is_none()).then_some(id)
    }

    /// Reads the next page, if one is due.
    pub(super) fn drive_standbys(&mut self) {
        let Some(id) = self.standby_due() else { return };
        let found = self.ranges.get_mut(&id).and_then(|range| Some((&mut range.space, range.standby.as_mut()?)));
        let Some((space, standby @ Standby { unread: Some(_), .. })) = found else {
            self.standbys.warming.remove(&id);
            return;
        };
        let (from, (limit, bytes_max)) = (standby.unread.clone().unwrap_or_default(), STANDBY_PAGE);
        let scan = Scan { from, to: Some(standby.keys.end.to_vec()), limit, bytes_max };
        if space.is_all_hot() {
            standby.add_page(space.scan_buffer(&[scan]));
        } else {
            self.last_request += 1;
            // If too many reads are in progress, retry in the next turn.
            standby.request =
                space.scan(self.last_request, [scan].into(), Priority::Urgent).then_some(self.last_request);
        }
    }

    /// Handles a completed read of the base, if the range's standby waits for it.
    pub(super) fn handle_standby_read(&mut self, id: RangeId, request: u64, page: Result<Page, KvError>) {
        let standby = self.ranges.get_mut(&id).and_then(|range| range.standby.as_mut());
        let Some(standby) = standby.filter(|standby| standby.request == Some(request)) else { return };
        standby.request = None;
        match page {
            Ok(page) => standby.add_page(page),
            // A follower can do without these records, and its vote still counts.
            Err(error) => {
                tracing::error!(range = %id, %error, "this replica cannot be read; the node will exit if it has to lead the range");
                self.standbys.warming.remove(&id);
            }
        }
    }
}
