//! Storage metrics, readable from any thread, and what other threads set for the shards.

use crate::data_dir::Format;
use crate::kv::KvMetrics;
use crate::wal::WalMetrics;
use bifro_core::ids::RangeId;
use bifro_core::metrics::Kind;
use bifro_core::time;
use bifro_core::timing::MOVE_PAUSE_MAX;
use litemap::LiteMap;
use std::num::NonZeroU64;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// `store.move_mib_per_s` allows a burst of what may be sent in this time.
const MOVE_BURST_US: u64 = 100_000;

bifro_core::metric_cells! {
    /// Written by the thread of the scan.
    ScanMetrics {
        store_scans: Counter, "Finished rounds of the background scan for damage.";
        store_scanned_bytes: Counter, "Bytes that those rounds have read.";
        store_damaged: Gauge, "1 if the last round has found damage that the node cannot repair by itself.";
        store_repairs_kept: Gauge, "Repairs whose damaged files are still in the folder `damaged` of the data directory.";
    }
}

/// The metrics of the log and of all shards' spaces, and the set of leaderless ranges. The default is for a
/// node without storage.
#[derive(Debug, Default)]
pub struct StorageCells {
    wal: Option<Arc<WalMetrics>>,
    format: Arc<Format>,
    pub(super) scan: ScanMetrics,
    kv: Mutex<Vec<Arc<KvMetrics>>>,
    /// Inbox ranges without a leader, as seen by one shard, and when they lost it.
    unled: Mutex<LiteMap<RangeId, Instant>>,
    /// The most ranges that were without a leader at once. That is all of them, because all start so.
    ranges: AtomicUsize,
    /// Bytes per second that the node sends to replicas that are new or behind. Zero is no limit.
    move_limit: AtomicU64,
    /// When all that was sent so far is within that limit, in microseconds.
    moves_paid_at: AtomicU64,
    lacks_settings: AtomicBool,
}

impl StorageCells {
    pub(super) fn new(wal: Arc<WalMetrics>, format: Arc<Format>) -> Self {
        Self { wal: Some(wal), format, ..Self::default() }
    }

    /// The format of the data directory.
    pub fn format(&self) -> &Format {
        &self.format
    }

    /// Ranges that may have records of an earlier format.
    pub fn ranges_unconverted(&self) -> u64 {
        self.kv.lock().unwrap_or_else(PoisonError::into_inner).iter().map(|shard| shard.ranges_unconverted.read()).sum()
    }

    /// Whether the log refuses new proposals because disk space is low.
    pub fn is_space_short(&self) -> bool {
        self.wal.as_ref().is_some_and(|wal| wal.wal_space_short.read() > 0)
    }

    /// The number of writes to the log so far, and the time that they have taken.
    pub fn syncs(&self) -> (u64, Duration) {
        let read = |wal: &WalMetrics| (wal.wal_writes.read(), Duration::from_micros(wal.wal_write_micros.read()));
        self.wal.as_deref().map_or_default(read)
    }

    /// While the node lacks the settings of tenants, it opens no range as its leader. With the default limits, it could
    /// drop messages for which a tenant's sessions have room.
    pub fn set_lacks_settings(&self, lacks_settings: bool) {
        self.lacks_settings.store(lacks_settings, Ordering::Release);
    }

    /// Whether the settings of tenants are lost and not fetched yet.
    pub fn lacks_settings(&self) -> bool {
        self.lacks_settings.load(Ordering::Acquire)
    }

    /// Sets the bytes per second that the node sends to replicas that are new or behind.
    pub fn set_move_limit(&self, bytes_per_s: u64) {
        self.move_limit.store(bytes_per_s, Ordering::Relaxed);
    }

    /// That limit, if there is one.
    pub fn move_limit(&self) -> Option<NonZeroU64> {
        NonZeroU64::new(self.move_limit.load(Ordering::Relaxed))
    }

    /// Bytes that the node has sent of the snapshots which new replicas are still fetching.
    pub fn moving_sent_bytes(&self) -> u64 {
        self.kv.lock().unwrap_or_else(PoisonError::into_inner).iter().map(|shard| shard.moving_sent_bytes.read()).sum()
    }

    /// The largest piece that suits the limit.
    pub fn move_bytes_max(&self) -> usize {
        self.move_limit().map_or(usize::MAX, |limit| (limit.get() * MOVE_BURST_US).div_ceil(1_000_000) as usize)
    }

    /// Reserves the time that `bytes` take at the limit, after all earlier reservations of all shards. Returns its end.
    pub(super) fn reserve_move(&self, now: time::Instant, bytes: usize) -> Option<time::Instant> {
        let micros = NonZeroU64::new(bytes as u64)?.get() * 1_000_000 / self.move_limit()?;
        let (earliest, latest) = (now.as_micros().saturating_sub(MOVE_BURST_US), (now + MOVE_PAUSE_MAX).as_micros());
        let end = |paid_at: u64| (paid_at.max(earliest) + micros).min(latest);
        let before = self.moves_paid_at.update(Ordering::Relaxed, Ordering::Relaxed, end);
        Some(time::Instant::from_micros(end(before)))
    }

    /// The number of inbox ranges, with or without a leader. Zero if they are not replicated.
    pub fn ranges(&self) -> usize {
        self.ranges.load(Ordering::Relaxed)
    }

    /// Inbox ranges without a known leader. They either lack a quorum or are about to get a leader.
    pub fn unled(&self) -> Vec<RangeId> {
        self.unled.lock().unwrap_or_else(PoisonError::into_inner).keys().copied().collect()
    }

    /// The number of ranges that have been leaderless for at least `threshold`, and the longest such time. `None` if
    /// there are no such ranges.
    pub fn unled_for(&self, threshold: Duration) -> Option<(usize, Duration)> {
        let unled = self.unled.lock().unwrap_or_else(PoisonError::into_inner);
        let times = unled.values().map(Instant::elapsed).filter(|time| *time >= threshold);
        times.fold(None, |found, time| Some(found.map_or((1, time), |(count, longest)| (count + 1, time.max(longest)))))
    }

    /// Records whether a range is leaderless. One shard reports this for the whole node.
    pub fn set_unled(&self, range: RangeId, is_unled: bool) {
        let mut unled = self.unled.lock().unwrap_or_else(PoisonError::into_inner);
        if is_unled {
            unled.entry(range).or_insert_with(Instant::now);
            self.ranges.fetch_max(unled.len(), Ordering::Relaxed);
        } else {
            unled.remove(&range);
        }
    }

    /// Registers the metrics of a shard's spaces.
    pub(super) fn add(&self, metrics: Arc<KvMetrics>) {
        self.kv.lock().unwrap_or_else(PoisonError::into_inner).push(metrics);
    }

    /// Name and help of every histogram.
    pub fn histograms(&self) -> impl Iterator<Item = (&'static str, &'static str, &bifro_core::metrics::Histogram)> {
        self.wal.iter().flat_map(|wal| wal.histograms())
    }

    /// Visits every metric with its name, kind, help text and value. Metrics of spaces are summed over the shards.
    pub fn each(&self, mut visit: impl FnMut(&'static str, Kind, &'static str, u64)) {
        if let Some(wal) = &self.wal {
            wal.each(&mut visit);
            self.scan.each(&mut visit);
            visit("data_format", Kind::Gauge, "The format of the data directory.", self.format.number().into());
        }
        // Every shard visits its cells in the same order, so each column is one metric.
        let mut columns: Vec<(&'static str, Kind, &'static str, u64)> = Vec::new();
        for shard in self.kv.lock().unwrap_or_else(PoisonError::into_inner).iter() {
            let mut column = 0;
            shard.each(|name, kind, help, value| {
                match columns.get_mut(column) {
                    Some(sum) => sum.3 += value,
                    None => columns.push((name, kind, help, value)),
                }
                column += 1;
            });
        }
        columns.into_iter().for_each(|(name, kind, help, value)| visit(name, kind, help, value));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bifro_core::ids::{RangeIdx, RangeKind};

    #[test]
    fn ranges_without_a_leader_are_counted_from_when_they_lost_it() {
        let cells = StorageCells::default();
        let range = |nth| RangeId::of(RangeKind::Inbox, RangeIdx(nth));
        assert_eq!(cells.unled_for(Duration::ZERO), None);
        cells.set_unled(range(1), true);
        std::thread::sleep(Duration::from_millis(2));
        // A repeated report does not restart the clock.
        cells.set_unled(range(1), true);
        cells.set_unled(range(2), true);
        let (count, longest) = cells.unled_for(Duration::ZERO).expect("two have none");
        assert!(count == 2 && longest >= Duration::from_millis(2), "{count} {longest:?}");
        assert_eq!(cells.unled_for(Duration::from_secs(60)), None);
        cells.set_unled(range(1), false);
        assert_eq!(cells.unled(), [range(2)]);
        assert_eq!(cells.ranges(), 2);
    }
}
