//! The log for the simulator: memory replaces the disk, and explicit steps replace the threads.
//!
//! A write takes all queued batches, and is durable when it finishes. A crash in between loses them all, or keeps a
//! prefix that the simulator chooses. Each batch is atomic, like a record of the real log.

use super::appended::Appended;
use super::batch::{GroupId, Operation, Record, WalBatch, WalEntry, index_of};
use super::config::WalConfig;
use super::error::WalError;
use super::port::{Taken, WalEvent};
use super::shared::{Shared, checked};
use super::{RecoveredGroup, Wal};
use crate::fatal::Fatal;
use litemap::LiteMap;
use protobuf::well_known_types::BytesValue;
use smallvec::SmallVec;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// What a disk holds of the log. Clones share it, as processes started one after the other share a disk.
#[derive(Clone, Debug, Default)]
pub struct MemoryLog(Arc<Mutex<LiteMap<GroupId, Group>>>);

#[derive(Debug, Default)]
struct Group {
    /// In order, without holes.
    entries: VecDeque<BytesValue>,
    records: LiteMap<Record, Vec<u8>>,
}

/// The simulator's replacement for the threads.
pub(super) struct Steps {
    pub(super) disk: MemoryLog,
    under_way: Mutex<Vec<Taken>>,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl MemoryLog {
    fn write(&self, batch: &mut WalBatch) {
        let mut groups = locked(&self.0);
        for step in batch.steps.drain(..) {
            match step {
                Operation::Append { group, entries, .. } => groups.entry(group).or_default().append(entries),
                Operation::Put { group, record, value } => {
                    groups.entry(group).or_default().records.insert(record, value);
                }
                Operation::Compact { group, first_kept } => {
                    let entries = &mut groups.entry(group).or_default().entries;
                    entries.drain(..entries.partition_point(|entry| index_of(entry) < first_kept));
                }
                Operation::Delete { group } => drop(groups.remove(&group)),
            }
        }
    }

    fn read(&self, group: GroupId, range: &Range<u64>, bytes_max: usize) -> Result<Vec<WalEntry>, WalError> {
        let groups = locked(&self.0);
        let Some(entries) = groups.get(&group).map(|group| &group.entries) else { return Err(WalError::NotFound) };
        let Some(first) = entries.front().map(index_of) else { return Err(WalError::NotFound) };
        if range.start < first {
            return Err(WalError::Compacted { first });
        }
        let mut bytes = 0;
        let fits = |entry: &&BytesValue| {
            let before = bytes;
            bytes += entry.value.len();
            before == 0 || bytes <= bytes_max
        };
        let wanted = entries.iter().take((range.end - first) as usize).skip((range.start - first) as usize);
        let found: Vec<_> = wanted.take_while(fits).cloned().collect();
        if found.is_empty() { Err(WalError::NotFound) } else { checked(found, range.start).map_err(WalError::Corrupt) }
    }

    pub(super) fn recovered(&self) -> Vec<RecoveredGroup> {
        let recovered = |(&group, held): (&GroupId, &Group)| {
            let records = held.records.iter().map(|(&record, value)| (record, value.clone())).collect();
            RecoveredGroup { group, entries: held.indexes(), records }
        };
        locked(&self.0).iter().map(recovered).collect()
    }
}

impl Group {
    fn indexes(&self) -> Range<u64> {
        let first = self.entries.front().map_or(0, index_of);
        first..first + self.entries.len() as u64
    }

    fn append(&mut self, entries: SmallVec<Appended, 1>) {
        let (from, held) = (entries[0].index(), self.indexes());
        let fits = held.is_empty() || (held.start..=held.end).contains(&from);
        assert!(fits, "no append is ever refused here, so none leaves a hole: {from} after {held:?}");
        self.entries.truncate((from - held.start) as usize);
        self.entries.extend(entries.iter().map(|entry| WalEntry::from(entry).0));
    }
}

impl Wal {
    /// Opens a log on `disk` that advances only through the methods below.
    pub fn stepped(disk: &MemoryLog, config: WalConfig, fatal: Fatal) -> (Self, Vec<RecoveredGroup>) {
        let mut wal = Self::without_threads(Arc::new(Shared::new(config, fatal)));
        wal.steps = Some(Steps { disk: disk.clone(), under_way: Mutex::default() });
        (wal, disk.recovered())
    }

    /// Whether it has steps in the place of threads.
    pub fn is_stepped(&self) -> bool {
        self.steps.is_some()
    }

    /// Begins to write what is queued, unless a write is under way. False if there is nothing to write, or one is.
    pub fn begin_write(&self) -> bool {
        let Some(mut under_way) = self.steps.as_ref().map(|steps| locked(&steps.under_way)) else { return false };
        if !under_way.is_empty() {
            return false;
        }
        let mut mailboxes = Vec::new();
        self.shared.mailboxes(&mut mailboxes);
        for mailbox in mailboxes {
            while let Some((token, batch)) = mailbox.submitted.pop() {
                under_way.push(Taken { mailbox: mailbox.clone(), token, batch });
            }
        }
        !under_way.is_empty()
    }

    /// Makes the current write durable, and notifies its ports.
    pub fn finish_write(&self) {
        self.cut_write(usize::MAX);
        let written = self.steps.as_ref().map_or_default(|steps| std::mem::take(&mut *locked(&steps.under_way)));
        for Taken { mailbox, token, batch } in written {
            mailbox.submitted_bytes.fetch_sub(batch.bytes(), Ordering::Relaxed);
            mailbox.durable.store(token.0, Ordering::Release);
            (mailbox.wake)();
        }
    }

    /// Persists the first `kept` batches of the current write without notifying any port, as before a crash.
    pub fn cut_write(&self, kept: usize) {
        if let Some(steps) = &self.steps {
            locked(&steps.under_way).iter_mut().take(kept).for_each(|taken| steps.disk.write(&mut taken.batch));
        }
    }

    /// Whether reads wait.
    pub fn has_reads(&self) -> bool {
        !self.shared.reads.is_empty()
    }

    /// Answers the reads that wait. False if there are none.
    pub fn answer_reads(&self) -> bool {
        let Some(steps) = &self.steps else { return false };
        let mut found = false;
        while let Some(ask) = self.shared.reads.pop() {
            let result = steps.disk.read(ask.group, &ask.range, ask.bytes_max);
            ask.mailbox.notify(WalEvent::Entries { request: ask.request, result });
            found = true;
        }
        found
    }
}
