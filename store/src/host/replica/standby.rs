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

use super::packed::PackedMap;
use crate::kv::{KvMetrics, Page, Scan};
use bifro_core::changes::Change;
use std::ops::Range;
use std::sync::Arc;

/// The keys that a standby holds.
pub type StandbyKeys = Range<&'static [u8]>;

/// A copy of the records with certain keys.
pub(crate) struct Standby {
    keys: StandbyKeys,
    records: PackedMap,
    /// The first key that has not been read. `None` once it is warm.
    unread: Option<Vec<u8>>,
    metrics: Arc<KvMetrics>,
}

impl Standby {
    pub(crate) fn cold(keys: StandbyKeys, metrics: Arc<KvMetrics>) -> Self {
        metrics.standbys_cold.add(1);
        Self { unread: Some(keys.start.to_vec()), keys, records: PackedMap::default(), metrics }
    }

    pub(crate) const fn is_warm(&self) -> bool {
        self.unread.is_none()
    }

    pub(crate) const fn keys(&self) -> &StandbyKeys {
        &self.keys
    }

    /// The scan for the next page. `None` once it is warm.
    pub(crate) fn next_scan(&self, (limit, bytes_max): (usize, usize)) -> Option<Scan> {
        Some(Scan { from: self.unread.clone()?, to: Some(self.keys.end.to_vec()), limit, bytes_max })
    }

    /// Follows a change of the space.
    #[inline]
    pub(crate) fn apply(&mut self, change: Change<'_>) {
        let (Change::Put { key, .. } | Change::Delete { key }) = change;
        if key < self.unread.as_deref().unwrap_or(self.keys.end) && key >= self.keys.start {
            self.change_records(|records| match change {
                Change::Put { value, .. } => records.put(key, value),
                Change::Delete { .. } => records.delete(key),
            });
        }
    }

    /// A page of a load. It has no successor if it reaches the end of the scan or of the standby.
    pub(crate) fn page(&self, Scan { from, to, limit, bytes_max }: &Scan) -> Page {
        let (mut page, mut bytes) = (Page::default(), 0);
        for (key, value) in self.records.iter_from(from).take_while(|(key, _)| to.as_deref().is_none_or(|to| *key < to))
        {
            if page.pairs.len() == *limit || bytes >= *bytes_max {
                page.next = Some(key.to_vec());
                break;
            }
            bytes += key.len() + value.len();
            page.pairs.push((key.into(), value.into()));
        }
        page
    }

    pub(crate) fn add_page(&mut self, Page { pairs, next }: Page) {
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
