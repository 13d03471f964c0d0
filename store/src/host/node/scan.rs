//! The background scan: a thread that reads all files of the storage again and again, slowly. It finds damage
//! in data that nobody reads, while the other copies are still good.

use super::Node;
use crate::aside::Aside;
use crate::fatal::Fatal;
use crate::host::error::HostError;
use crate::reading::ReadRate;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const SCAN_BYTES_PER_S: u64 = 8 << 20;
/// The pause after a round is this many times as long as the round, within these bounds.
const PAUSE_FACTOR: u32 = 20;
const PAUSE: (Duration, Duration) = (Duration::from_secs(10), Duration::from_secs(24 * 3_600));

/// Ends the thread when it is dropped.
pub(super) struct Scan {
    pace: Arc<ReadRate>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for Scan {
    fn drop(&mut self) {
        self.pace.stop();
        // The panic hook has already reported any panic.
        let _ended = self.thread.take().map(JoinHandle::join);
    }
}

impl Node {
    /// Starts the scan. If it or any read finds damage, a repair is ordered for the next start, and the callback
    /// from `restart` is called. If there is none at that time, the damage is only reported.
    ///
    /// # Errors
    /// If the thread cannot be started.
    pub fn watch_for_damage(
        &mut self,
        restart: impl Fn() -> Option<Fatal> + Send + Sync + 'static,
    ) -> Result<(), HostError> {
        let (Some(dir), Some((base, blobs)), Some(log)) = (&self.dir, self.files.clone(), self.wal.scan()) else {
            return Ok(());
        };
        let (data, cells, wal) = (dir.data.path().to_owned(), self.cells(), self.wal.metrics());
        let alarm = alarm(Aside::of(&data), restart);
        base.set_alarm(alarm.clone());
        let pace = Arc::new(ReadRate::of(SCAN_BYTES_PER_S));
        let (stop, aside) = (pace.clone(), Aside::of(&data));
        cells.scan.store_repairs_kept.set(aside.finished().count() as u64);
        let run = move || {
            let (metrics, mut due, mut failures) = (&cells.scan, Instant::now(), 0);
            while pace.pause(PAUSE.0) {
                metrics.store_repairs_kept.set(aside.finished().count() as u64);
                log.check_manifest();
                let begun = Instant::now();
                // A peer may be waiting for an entry that cannot be read.
                let failures_before = failures;
                failures = wal.wal_read_failures.read();
                let has_failed = failures != failures_before;
                // The node would go on confirming entries that it writes to a deleted file.
                let has_shrunk = metrics.store_damaged.read() == 0 && log.looks_short(&data);
                if begun < due && !has_failed && !has_shrunk {
                    continue;
                }
                let in_log = log.run(&data, &pace).map(|damage| damage.to_string());
                let damage = in_log.or_else(|| base.scan_files(&pace).map(|damage| damage.to_string()));
                if let Some(what) = &damage {
                    alarm(what);
                }
                metrics.store_damaged.set(damage.is_some().into());
                blobs.scan(&pace);
                metrics.store_scanned_bytes.add(pace.read_bytes.read() - metrics.store_scanned_bytes.read());
                metrics.store_scans.add(1);
                due = Instant::now() + (begun.elapsed() * PAUSE_FACTOR).min(PAUSE.1);
            }
        };
        let thread =
            std::thread::Builder::new().name("store-scan".to_owned()).spawn(run).map_err(HostError::Threads)?;
        self.scan = Some(Scan { pace: stop, thread: Some(thread) });
        Ok(())
    }
}

fn alarm(aside: Aside, restart: impl Fn() -> Option<Fatal> + Send + Sync + 'static) -> Fatal {
    Arc::new(move |what| match restart().map(|restart| aside.begin().map(|()| restart)) {
        Some(Ok(restart)) => restart(what),
        Some(Err(error)) => {
            tracing::error!(%error, "{what}; it cannot be repaired, because {} cannot be created", aside.path.display())
        }
        None => tracing::error!("{}", HostError::Damage(what.to_owned())),
    })
}
