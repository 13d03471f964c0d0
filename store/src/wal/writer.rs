//! The writer thread: merges what all shards have queued into one write and one fdatasync, and reports to each what is
//! durable.
//!
//! It knows the span of every group's log, since the engine would panic on a hole: a batch is checked against the spans
//! as it is merged, and spans that a failed write had changed are put back.

use super::appended::Appended;
use super::batch::{GroupId, Operation};
use super::config::Durability;
use super::error::{WalError, is_no_space};
use super::manifest::Manifest;
use super::port::{Mailbox, Taken, WalEvent};
use super::shared::{Log, Shared};
use super::space::{Space, SpaceGauge};
use super::spans::Spans;
use raft_engine::{Command, LogBatch};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

/// How often the writer refreshes the free space: while it is ample, and while it is short.
const REFRESH_INTERVALS: (Duration, Duration) = (Duration::from_secs(2), Duration::from_millis(100));

/// After a larger write, the buffers are freed instead of being used again.
const REUSED_BYTES: usize = 1 << 20;

/// Each sync writes at least one block again, and costs CPU time. So on a very fast disk, a writer that never rests
/// begins only one small write in this time, and lets more batches gather.
const BUSY_INTERVAL: Duration = Duration::from_millis(1);
/// With fewer entries in a write, a few clients wait for each sync. A pause would only slow them down.
const BUSY_ENTRIES_MIN: u64 = 8;
/// For a write of this size, the cost of the sync no longer matters.
const SMALL_WRITE_BYTES: usize = 64 << 10;

/// The state of the thread.
pub(super) struct Writer {
    shared: Arc<Shared>,
    log: Arc<Log>,
    manifest: Arc<Manifest>,
    gauge: SpaceGauge,
    refreshed_at: Instant,
    spans: Spans,
    mailboxes: Vec<Arc<Mailbox>>,
    taken: Vec<Taken>,
    refused: Vec<(Arc<Mailbox>, WalEvent)>,
    merged: LogBatch,
}

/// What merging counted.
#[derive(Default)]
struct Merged {
    entries: u64,
    entry_bytes: usize,
}

/// How a write ended.
enum Written {
    Done(usize),
    NoSpace,
    Dead,
}

impl Writer {
    pub(super) fn new(
        shared: Arc<Shared>,
        log: Arc<Log>,
        manifest: Arc<Manifest>,
        gauge: SpaceGauge,
        spans: Spans,
    ) -> Self {
        let (mailboxes, taken, refused, merged) = Default::default();
        Self { shared, log, manifest, gauge, refreshed_at: Instant::now(), spans, mailboxes, taken, refused, merged }
    }

    /// The thread. Ends when asked to and nothing is queued, or when the log is dead.
    pub(super) fn run(mut self) {
        self.publish_space();
        loop {
            // Read first: all that was queued before the request to stop is then found.
            let is_stopping = self.shared.is_stopping();
            self.shared.mailboxes(&mut self.mailboxes);
            if self.has_batches(|_| true) {
                self.gather();
                self.take();
                self.turn();
            } else if is_stopping {
                return;
            } else {
                self.rest();
            }
            if self.shared.is_dead() {
                return;
            }
        }
    }

    fn has_batches(&self, is_of: impl Fn(&Mailbox) -> bool) -> bool {
        self.mailboxes.iter().any(|mailbox| !mailbox.submitted.is_empty() && is_of(mailbox))
    }

    /// Waits for more batches, as long as nobody waits for those that are queued.
    fn gather(&self) {
        let is_awaited = || self.shared.is_stopping() || self.has_batches(|of| !of.is_relaxed.load(Ordering::Relaxed));
        if is_awaited() {
            return;
        }
        let until = Instant::now() + self.shared.config.relaxed_delay;
        while !is_awaited()
            && let Some(left) = until.checked_duration_since(Instant::now())
        {
            self.shared.writer.sleep(left, is_awaited);
        }
    }

    /// Takes queued batches from all mailboxes, one from each in turn, up to the byte limit of a write.
    fn take(&mut self) {
        let mut bytes = 0;
        let mut any = true;
        while any && bytes < self.shared.config.turn_bytes {
            any = false;
            for mailbox in &self.mailboxes {
                let Some((token, batch)) = mailbox.submitted.pop() else { continue };
                any = true;
                bytes += batch.bytes();
                self.taken.push(Taken { mailbox: mailbox.clone(), token, batch });
            }
        }
    }

    fn rest(&mut self) {
        let interval = if self.shared.space() == Space::Short { REFRESH_INTERVALS.1 } else { REFRESH_INTERVALS.0 };
        self.shared.writer.sleep(interval, || self.shared.is_stopping() || self.has_batches(|_| true));
        if !self.has_batches(|_| true) {
            self.refresh_if_due();
        }
    }

    fn refresh_if_due(&mut self) {
        let due = if self.shared.space() == Space::Short { REFRESH_INTERVALS.1 } else { REFRESH_INTERVALS.0 };
        if self.refreshed_at.elapsed() >= due {
            self.refreshed_at = Instant::now();
            self.gauge.refresh();
            self.publish_space();
        }
    }

    fn publish_space(&mut self) {
        let space = self.gauge.state();
        self.shared.metrics.wal_space_free_bytes.set(self.gauge.free());
        self.shared.metrics.wal_space_short.set(u64::from(space == Space::Short));
        let spare_bytes = self.gauge.free().saturating_sub(self.shared.config.reserve_bytes);
        self.shared.spare_bytes.store(spare_bytes, std::sync::atomic::Ordering::Relaxed);
        self.shared.set_space(space);
    }

    /// Writes what was taken, syncs, reports.
    fn turn(&mut self) {
        self.refresh_if_due();
        if let Err(error) = self.manifest.cover_term(self.taken.iter().map(|one| one.batch.term()).max().unwrap_or(0)) {
            return self.shared.die(&format!("write-ahead log: recording a term failed: {error}"));
        }
        let counted = self.merge(true);
        let started = Instant::now();
        let mut written = self.write();
        if matches!(written, Written::NoSpace) {
            // The reserve was used up by others. Appends are refused, the rest must go through, however long that
            // takes: a vote or a compaction must not be forgotten.
            self.gauge.exhausted();
            self.publish_space();
            self.merge(false);
            written = self.write_until_there_is_space();
        }
        let Written::Done(bytes) = written else { return };
        let metrics = &self.shared.metrics;
        let took = started.elapsed();
        metrics.wal_write_micros.add(took.as_micros() as u64);
        metrics.wal_sync_seconds.observe(took);
        metrics.wal_write_bytes.add(bytes as u64);
        metrics.wal_writes.add(1);
        metrics.wal_write_batches.add(self.taken.len() as u64);
        metrics.wal_appended_entries.add(counted.entries);
        metrics.wal_append_bytes.add(counted.entry_bytes as u64);
        metrics.wal_refused_appends.add(self.refused.len() as u64);
        self.gauge.wrote(bytes as u64);
        self.publish_space();
        let is_busy = counted.entries >= BUSY_ENTRIES_MIN && self.has_batches(|_| true);
        self.report();
        if is_busy && bytes < SMALL_WRITE_BYTES && self.shared.config.durability == Durability::Fsync {
            std::thread::sleep(BUSY_INTERVAL.saturating_sub(started.elapsed()));
        }
        if bytes > REUSED_BYTES {
            self.merged = LogBatch::default();
        }
    }

    /// Builds the engine's batch from what was taken; without appends if there is no space for any.
    fn merge(&mut self, appends: bool) -> Merged {
        // A successful write has emptied the batch and left its buffers.
        if !self.merged.is_empty() {
            self.merged = LogBatch::default();
        }
        self.spans.roll_back();
        self.refused.clear();
        let mut counted = Merged::default();
        for Taken { mailbox, batch, .. } in &self.taken {
            for step in &batch.steps {
                let refused = add_step(&mut self.merged, &mut self.spans, step, |bytes| {
                    if appends { self.gauge.admit(counted.entry_bytes, bytes) } else { Err(self.gauge.refusal()) }
                });
                match (refused, step) {
                    (Some((group, from, error)), _) => {
                        self.refused.push((mailbox.clone(), WalEvent::Refused { group, from, error }));
                    }
                    (None, Operation::Append { entries, bytes, .. }) => {
                        counted.entries += entries.len() as u64;
                        counted.entry_bytes += bytes;
                    }
                    (None, _) => {}
                }
            }
        }
        counted
    }

    fn write(&mut self) -> Written {
        let sync = self.shared.config.durability == Durability::Fsync;
        let merged = &mut self.merged;
        let result = self.shared.guarded(&self.log, "writing or syncing", |log| log.write(merged, sync));
        match result {
            Some(Ok(bytes)) => Written::Done(bytes),
            Some(Err(error)) if is_no_space(&error) => Written::NoSpace,
            Some(Err(error)) => {
                self.shared.die(&format!("write-ahead log: writing failed: {error}"));
                Written::Dead
            }
            None => Written::Dead,
        }
    }

    fn write_until_there_is_space(&mut self) -> Written {
        loop {
            match self.write() {
                Written::NoSpace if self.shared.is_stopping() => {
                    // These records were never reported durable, so the next start does without them, as after a kill.
                    tracing::warn!(
                        "the disk is full: the node stops without its last records; nothing acknowledged is lost"
                    );
                    self.shared.abandon();
                    return Written::Dead;
                }
                Written::NoSpace => std::thread::park_timeout(REFRESH_INTERVALS.1),
                done_or_dead => return done_or_dead,
            }
            // The engine keeps a batch it could not write as it was; build it again rather than rely on that.
            self.merge(false);
        }
    }

    /// Refusals first, then tokens, then one wake per mailbox.
    fn report(&mut self) {
        self.spans.commit();
        for (mailbox, event) in self.refused.drain(..) {
            mailbox.events.push(event);
        }
        for Taken { mailbox, token, batch } in &self.taken {
            mailbox.submitted_bytes.fetch_sub(batch.bytes(), Ordering::Relaxed);
            mailbox.durable.store(token.0, Ordering::Release);
        }
        self.taken.clear();
        for mailbox in &self.mailboxes {
            if mailbox.durable.load(Ordering::Relaxed) > mailbox.announced.load(Ordering::Relaxed) {
                mailbox.announced.store(mailbox.durable.load(Ordering::Relaxed), Ordering::Relaxed);
                (mailbox.wake)();
            }
        }
    }
}

/// Adds a step to the merged batch, or says which append was refused and why.
fn add_step(
    merged: &mut LogBatch,
    spans: &mut Spans,
    step: &Operation,
    admit: impl FnOnce(usize) -> Result<(), WalError>,
) -> Option<(GroupId, u64, WalError)> {
    match step {
        Operation::Append { group, entries, bytes } => {
            let from = entries[0].index();
            let verdict = if spans.fits(*group, from) { admit(*bytes) } else { Err(WalError::Hole { from }) };
            if let Err(error) = verdict {
                spans.refuse(*group, from);
                return Some((*group, from, error));
            }
            spans.append(*group, from, entries.len() as u64);
            let added = merged.add_entries::<Appended>(group.0, entries);
            added.expect("a write is far below the engine's limit of 2 GiB, and encoding into memory does not fail");
        }
        Operation::Put { group, record, value } => {
            let added = merged.put(group.0, vec![b'r', record.0], value.clone());
            added.expect("our keys do not have the engine's internal prefix");
        }
        Operation::Compact { group, first_kept } => {
            spans.compact(*group, *first_kept);
            merged.add_command(group.0, Command::Compact { index: *first_kept });
        }
        Operation::Delete { group } => {
            spans.delete(*group);
            merged.add_command(group.0, Command::Clean);
        }
    }
    None
}
